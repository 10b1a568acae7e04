//! Status messages that the cluster thread has yet to send.
//!
//! Whoever sets a key must not wait, even if Corosync does not respond for hours. The queue remains
//! small: only the newest value of a key matters, and the numbers of log entries and of samples for the
//! statistics are limited.

use std::collections::VecDeque;

use pmxcfs_core::{
    status::Outgoing,
    wire::{clusterlog, kv},
};

/// Maximum number of log entries. The next synchronization sends those that were dropped.
const LOG_ENTRIES_MAX: usize = 1000;

/// With fewer messages than this, a sample does not replace an earlier one: the other nodes store all.
const SAMPLES_MAX: usize = 4096;

/// Messages in the order in which they must be sent.
#[derive(Debug, Default)]
pub(super) struct Unsent(VecDeque<Outgoing>);

impl Unsent {
    /// Adds a message in place of those that it makes obsolete.
    pub(super) fn push(&mut self, message: Outgoing) {
        if message.subtype == kv::SUBTYPE {
            if message.payload.starts_with(b"rrd/") && self.0.len() < SAMPLES_MAX {
                return self.0.push_back(message);
            }
            let is_same = |old: &Outgoing| {
                old.payload.get(..kv::KEY_FIELD_LEN) == message.payload.get(..kv::KEY_FIELD_LEN)
            };
            self.0
                .retain(|old| old.subtype != kv::SUBTYPE || !is_same(old));
        } else {
            let is_log = |message: &&Outgoing| message.subtype == clusterlog::SUBTYPE;
            if self.0.iter().filter(is_log).count() >= LOG_ENTRIES_MAX {
                let oldest = self.0.iter().position(|message| is_log(&message));
                oldest.map(|oldest| self.0.remove(oldest));
            }
        }
        self.0.push_back(message);
    }

    /// Takes all messages.
    pub(super) fn take(&mut self) -> VecDeque<Outgoing> {
        std::mem::take(&mut self.0)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn key(key: &'static str, value: &'static str) -> Outgoing {
        let (key, value) = (Bytes::from(key), Bytes::from(value));
        Outgoing {
            subtype: kv::SUBTYPE,
            payload: kv::KvUpdate { key, value }.encode(),
        }
    }

    fn entry(number: usize) -> Outgoing {
        Outgoing {
            subtype: clusterlog::SUBTYPE,
            payload: number.to_string().into(),
        }
    }

    #[test]
    fn newest_value_replaces_older_ones() {
        let mut unsent = Unsent::default();
        for message in [
            key("a", "1"),
            key("ab", "1"),
            entry(1),
            key("a", "2"),
            key("a", ""),
        ] {
            unsent.push(message);
        }
        assert_eq!(unsent.take(), [key("ab", "1"), entry(1), key("a", "")]);
        assert_eq!(unsent.take(), []);
    }

    #[test]
    fn samples_are_all_sent_while_there_is_room() {
        let mut unsent = Unsent::default();
        let samples = ["1:5", "2:6", "3:7"].map(|line| key("rrd/pve2-node/n1", line));
        samples.iter().for_each(|it| unsent.push(it.clone()));
        assert_eq!(unsent.take(), samples);
        for _ in 0..2 * SAMPLES_MAX {
            unsent.push(samples[0].clone());
        }
        assert!(unsent.take().len() <= SAMPLES_MAX);
    }

    #[test]
    fn oldest_log_entries_are_dropped() {
        let mut unsent = Unsent::default();
        unsent.push(key("a", "1"));
        for number in 0..LOG_ENTRIES_MAX + 2 {
            unsent.push(entry(number));
        }
        let left = unsent.take();
        assert_eq!(left.len(), LOG_ENTRIES_MAX + 1);
        assert_eq!((&left[0], &left[1]), (&key("a", "1"), &entry(2)));
    }
}
