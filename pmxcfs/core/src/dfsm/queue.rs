//! Messages that wait for the end of a synchronization.
//!
//! Invariant: the order in which the queue is processed depends only on the messages, so it is the
//! same on all members. It is *not* the order of arrival: sequence numbers of different senders are
//! compared with each other, as in Proxmox VE's pmxcfs.
//!
//! There are two queues. The message queue is filled outside `Synced`, and has the order above. The
//! sync queue is filled in `Update` by members that are in sync, and keeps the order of arrival.
//!
//! The message queue is drained when its member becomes `Synced`: messages from members in sync are
//! applied, messages from other members stay until `UPDATE_COMPLETE`, and messages from processes
//! that have left are dropped. On entering `Update`, messages from members in sync move to the sync
//! queue. After the leader's tree is adopted, the sync queue is applied first.
//!
//! If a member joins while messages are waiting, each member sends its own messages again,
//! unchanged, and all members empty the queue. Later messages may then arrive first, which does not
//! mean that an earlier one was lost. A queue holds 65536 messages; beyond that the member leaves.
//!
//! Without legacy members, all drop the message queue when they evaluate the states. A member that
//! keeps its tree sends its changes again; one whose tree is replaced answers `EBUSY`. So no change
//! is applied twice.

use std::cmp::Ordering;

use super::NormalMessage;

/// Compares sequence numbers by the low 32 bits of their difference, taken as signed.
fn compare(left: u64, right: u64) -> Ordering {
    let low = left.wrapping_sub(right) & u64::from(u32::MAX);
    match low {
        0 => Ordering::Equal,
        1..0x8000_0000 => Ordering::Greater,
        _ => Ordering::Less,
    }
}

/// Messages sorted by sequence number; equal ones stay in order of arrival.
#[derive(Clone, Debug, Default)]
pub(super) struct MessageQueue(Vec<NormalMessage>);

impl MessageQueue {
    pub(super) fn insert(&mut self, message: NormalMessage) {
        let after =
            |queued: &NormalMessage| compare(queued.count, message.count) != Ordering::Greater;
        let at = self.0.partition_point(after);
        self.0.insert(at, message);
    }

    pub(super) fn take(&mut self) -> Vec<NormalMessage> {
        std::mem::take(&mut self.0)
    }

    /// Puts back the remaining messages, in their previous order.
    pub(super) fn keep(&mut self, messages: Vec<NormalMessage>) {
        self.0 = messages;
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::wire::MemberId;

    fn message(node: u32, count: u64) -> NormalMessage {
        NormalMessage {
            from: MemberId { node, pid: 1 },
            count,
            subtype: 1,
            time: 0,
            payload: Bytes::new(),
            raw: Bytes::new(),
        }
    }

    #[test]
    fn queue_sorts_by_count_and_is_stable() {
        let mut queue = MessageQueue::default();
        for (node, count) in [(2, 25), (1, 19), (3, 19), (1, 20)] {
            queue.insert(message(node, count));
        }
        let order: Vec<_> = queue
            .take()
            .iter()
            .map(|m| (m.from.node, m.count))
            .collect();
        assert_eq!(order, [(1, 19), (3, 19), (1, 20), (2, 25)]);
    }

    #[test]
    fn counts_wrap_at_32_bits() {
        assert_eq!(compare(1, u64::from(u32::MAX)), Ordering::Greater);
        assert_eq!(compare(0x1_0000_0001, 1), Ordering::Equal);
    }
}
