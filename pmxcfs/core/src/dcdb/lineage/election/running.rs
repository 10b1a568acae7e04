//! What runs stays where it runs: which guests and locks stand when two trees meet, whichever of them leads.
//!
//! Starting a guest changes no file, so the trees cannot show that. The claims say what runs.

use super::Election;
use crate::{
    dcdb::release::Feature,
    merge::Stakes,
    wire::lineage::{Claim, Lineage, Span},
};

/// Whether a node has been writable since its tree parted from the `other` one. If it was merely isolated, HA has taken
/// its guests on purpose.
fn was_writable_apart(own: &Lineage, other: &Lineage) -> bool {
    let is_apart = |span: &&Span| other.spans.iter().all(|it| it.session != span.session);
    let was_writable = |span: &Span| match span.term {
        // The other tree has had a session with a lower term than its own, even if its spans leave that out.
        Some(_) => (other.term..=own.term).contains(&span.term),
        // Changes that were taken back leave their session behind.
        None => own.offline.is_some(),
    };
    own.was_writable
        || own
            .spans
            .iter()
            .rev()
            .take_while(is_apart)
            .any(was_writable)
}

/// Whether the node with `claim` keeps what runs on it against the changes of the `other` tree.
fn insists(claim: &Claim, other: &Claim) -> bool {
    let is_serving = claim.activity.is_some_and(|it| it.is_serving);
    is_serving || was_writable_apart(&claim.lineage, &other.lineage)
}

impl Election {
    /// What the merge of the member `own` has to respect.
    pub(in crate::dcdb) fn stakes(&self, own: usize) -> Stakes {
        let mut stakes = Stakes::default();
        let Some(mine) = self.claim(own) else {
            return stakes;
        };
        // A member that does not say what runs on it may be running the same guest.
        let is_known = self.oldest.knows(Feature::Running) && self.best_legacy().is_none();
        let winner = self.winner.and_then(|at| self.claim(at));
        if is_known && winner.is_some_and(|winner| insists(mine, winner)) {
            stakes.own = mine.running.clone().unwrap_or_default();
        }
        stakes.is_overruled = self.has_serving_majority();
        stakes.own.guests.retain(|_| !stakes.is_overruled);
        let others = self.claims().filter(|(at, _)| *at != own);
        for (at, other, running) in
            others.filter_map(|(at, it)| Some((at, it, it.running.as_ref()?)))
        {
            // What both sides are using stays as the leader has it.
            stakes.own.guests.retain(|id| !running.guests.contains(id));
            stakes.own.locks.retain(|key| !running.locks.contains(key));
            // A node that has lost its database cannot know whether it has been writable.
            if !running.guests.is_empty() && (insists(other, mine) || self.is_recovering(at)) {
                (stakes.others).extend(running.guests.iter().map(|id| (*id, self.node(at))));
            }
        }
        stakes
    }
}
