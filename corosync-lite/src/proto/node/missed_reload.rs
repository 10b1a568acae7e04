//! Catches up with a key change whose reload message was lost.
//!
//! Corosync uses a new key at once, also for the retransmission of the very message that asks for the
//! reload. So a node that lacks a message and cannot decrypt a member reads its file unasked. It applies
//! the file only if the key in it decrypts what has arrived, which shows that the cluster has loaded it.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::log::Level;
use super::surface::Output;
use super::{Node, settings};
use crate::config::Reload;

/// The file is read unasked at most this often.
const INTERVAL: Duration = Duration::from_millis(500);

/// Whether the file is being read unasked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Reading {
    #[default]
    No,
    Unasked,
    /// A reload was asked for in the meantime, possibly after a change of the file.
    Overtaken,
}

/// The attempts to catch up.
#[derive(Debug, Default)]
pub(super) struct MissedReload {
    reading: Reading,
    last: Option<Instant>,
}

impl Node {
    /// No key decrypts a datagram from this address.
    pub(super) fn suspect_missed_reload(&mut self, now: Instant, from: IpAddr) {
        let missed = &self.missed_reload;
        let is_idle = missed.reading == Reading::No && !self.cfg.is_reloading();
        let is_due = missed.last.is_none_or(|last| now >= last + INTERVAL);
        let is_member = |node| self.members.contains(&node);
        if is_idle
            && is_due
            && self.srp.lacks_messages()
            && self.node_with(from).is_some_and(is_member)
        {
            self.missed_reload = MissedReload {
                reading: Reading::Unasked,
                last: Some(now),
            };
            self.outputs.push_back(Output::Reload);
        }
    }

    /// Has the file read for a reload that was asked for.
    pub(super) fn read_file(&mut self) {
        match self.missed_reload.reading {
            Reading::No => self.outputs.push_back(Output::Reload),
            _ => self.missed_reload.reading = Reading::Overtaken,
        }
    }

    /// The file has been read; `reload` is `None` if it was refused. Returns whether the result counts.
    pub(super) fn accepts_file(&mut self, reload: Option<&Reload>) -> bool {
        match std::mem::take(&mut self.missed_reload.reading) {
            Reading::No => true,
            Reading::Overtaken => {
                self.read_file();
                false
            }
            Reading::Unasked => {
                let reload = reload.filter(|reload| reload.keys_changed());
                let suite = reload.and_then(|reload| settings::suite(&reload.plan.config).ok());
                let both = self.transport.knet().zip(suite);
                let is_in_use = both.is_some_and(|(knet, suite)| knet.has_datagrams_of(suite));
                if is_in_use {
                    let text = "reload: a member already uses the key in the file; loading it";
                    self.log_line((Level::Info, text.to_owned()));
                    self.cfg.keys_loaded();
                }
                is_in_use
            }
        }
    }
}
