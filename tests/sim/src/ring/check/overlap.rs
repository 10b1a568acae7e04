//! Measures for how long two partitions are quorate together: a running node calls itself quorate
//! although a later quorate ring has gone on without it.

use corosync_lite::wire::NodeId;

/// What a running node that calls itself quorate knows.
#[derive(Debug)]
pub(in crate::ring) struct Claim {
    pub(in crate::ring) node: NodeId,
    /// Sequence number and members of the ring whose votes it has counted last.
    pub(in crate::ring) seq: u64,
    pub(in crate::ring) members: Vec<NodeId>,
}

/// The overlaps of a history; times are in nanoseconds.
#[derive(Debug, Default)]
pub(in crate::ring) struct Overlap {
    /// When the present one began.
    since: Option<u64>,
    longest: u64,
    went_on_at: Option<u64>,
}

impl Overlap {
    /// Forgets what happened so far.
    pub(in crate::ring) fn restart(&mut self) {
        *self = Self::default();
    }

    /// Notes the claims that hold from `now` on, in a cluster of this size.
    pub(in crate::ring) fn note(&mut self, now: u64, claims: &[&Claim], nodes: usize) {
        let is_left_behind = |claim: &&Claim| {
            let mut later = claims.iter().filter(|other| other.seq >= claim.seq);
            later.any(|other| !other.members.contains(&claim.node))
        };
        if let Some(since) = self.since {
            self.longest = self.longest.max(now - since);
        }
        let overlaps = claims.iter().any(is_left_behind);
        self.since = overlaps.then(|| self.since.unwrap_or(now));
        if claims.iter().any(|claim| claim.members.len() < nodes) {
            self.went_on_at.get_or_insert(now);
        }
    }

    /// The longest overlap that has ended.
    pub(in crate::ring) fn longest(&self) -> u64 {
        self.longest
    }

    /// When a quorate ring first lacked a node.
    pub(in crate::ring) fn went_on_at(&self) -> Option<u64> {
        self.went_on_at
    }
}
