//! Which members are expected back, because they have left only to start a synchronization over.
//!
//! Such a member may have changes that the others lack, and has not stopped. A daemon that has died is not waited for.
//!
//! The member announces its return, and is expected for `timing::AWAY`, as long as its node stays in the ring. Meanwhile a
//! minority accepts no offline changes, and no member becomes writable. A majority that is writable already continues.

use std::{collections::BTreeMap, time::Instant};

use crate::{dcdb::commit::member::LocalMember, timing::AWAY};

/// By node, until when its daemon is expected.
#[derive(Clone, Debug, Default)]
pub(in crate::dcdb::commit) struct Absent(BTreeMap<u32, Instant>);

impl Absent {
    pub(super) fn handle_ring(&mut self, ring: &[u32]) {
        self.0.retain(|node, _| ring.contains(node));
    }

    /// The daemon on this node has announced that it leaves and joins again.
    pub(crate) fn expect(&mut self, now: Instant, node: u32) {
        self.0.insert(node, now + AWAY);
    }

    /// A writable majority has won an election, so it continues without the absent members.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// This node is writable in its session, so it has the changes of all members that have returned.
    pub(crate) fn forget_returned(&mut self, own: &LocalMember) {
        self.0.retain(|node, _| is_away(own, *node));
    }

    /// Whether a daemon is expected back that may have changes which the members lack.
    pub(crate) fn expects_any(&self, now: Instant, own: &LocalMember) -> bool {
        let mut absent = self.0.iter();
        absent.any(|(node, until)| now < *until && is_away(own, *node))
    }
}

fn is_away(own: &LocalMember, node: u32) -> bool {
    own.members().all(|member| member.node != node)
}
