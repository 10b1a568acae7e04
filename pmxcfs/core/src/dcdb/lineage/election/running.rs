//! What runs stays where it runs: which guests and locks stand when two trees meet, whichever of them leads.
//!
//! Starting a guest changes no file, so the trees cannot show that. The claims say what runs.

use super::Election;
use crate::{
    merge::Stakes,
    wire::lineage::{Lineage, Span},
};

/// Whether a node has been writable since its tree parted from the `other` one, which this `node` has. If it was merely
/// isolated, HA has taken its guests on purpose.
fn was_writable_apart(own: &Lineage, other: &Lineage, node: u32) -> bool {
    let is_apart = |span: &&Span| other.spans.iter().all(|it| it.session != span.session);
    // The other tree has had the terms up to its own, even if its spans leave that out, but not one that it has just
    // inherited. A node that has gone back to an image begins a term again.
    let had = other.term.min(other.promised);
    let is_reused = |span: &Span| other.spans.iter().any(|it| it.term == span.term);
    let was_writable = |span: &Span| match span.term {
        Some(_) => span.term <= own.term && (span.term > had || is_reused(span)),
        // Changes that were taken back leave their session behind.
        None => own.offline.is_some(),
    };
    let mut apart = own.spans.iter().rev().take_while(is_apart);
    own.was_writable && !own.partners.contains(&node) || apart.any(was_writable)
}

impl Election {
    /// Whether the member `at` keeps what runs on it against the changes of the `other` one. A legacy member does not say
    /// whether it has been writable.
    fn insists(&self, at: usize, other: usize) -> bool {
        let (Some(claim), Some(theirs)) = (self.claim(at), self.claim(other)) else {
            return true;
        };
        claim.activity.is_some_and(|it| it.is_serving)
            || was_writable_apart(&claim.lineage, &theirs.lineage, self.node(other))
    }

    /// What the merge of the member `own` has to respect.
    pub(in crate::dcdb) fn stakes(&self, own: usize) -> Stakes {
        let running = |at| self.claim(at)?.running.as_ref();
        let mut stakes = Stakes::default();
        if self.winner.is_some_and(|winner| self.insists(own, winner)) {
            stakes.own = running(own).cloned().unwrap_or_default();
        }
        stakes.is_overruled = self.has_serving_majority();
        stakes.own.guests.retain(|_| !stakes.is_overruled);
        let said = (0..self.members.len()).filter_map(running);
        stakes.used.guests = said.flat_map(|it| it.guests.clone()).collect();
        for at in (0..self.members.len()).filter(|at| *at != own) {
            let Some(running) = running(at) else {
                stakes.own.locks.clear();
                // A member that gives up the same tree has taken part in these changes.
                let is_partner = !self.leads(own) && self.have_same_tree(at, own);
                if !is_partner && self.insists(at, own) {
                    stakes.silent.push(self.node(at));
                }
                continue;
            };
            stakes.used.locks.extend(&running.locks);
            // What both sides are using stays as the leader has it.
            stakes.own.guests.retain(|id| !running.guests.contains(id));
            stakes.own.locks.retain(|key| !running.locks.contains(key));
            // A node that has lost its database cannot know whether it has been writable.
            if !running.guests.is_empty() && (self.insists(at, own) || self.is_recovering(at)) {
                (stakes.others).extend(running.guests.iter().map(|id| (*id, self.node(at))));
            }
        }
        stakes
    }
}
