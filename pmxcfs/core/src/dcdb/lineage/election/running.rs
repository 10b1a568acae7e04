//! What runs stays where it runs: which guests and locks stand when two trees meet, whichever of them leads.
//!
//! Starting a guest changes no file, so the trees cannot show that. The claims say what runs.

use super::{Candidate, Election, has_shown_offline};
use crate::{
    dcdb::lineage::ledger::sum_of_index,
    merge::InUse,
    numbers::TreeVersion,
    wire::lineage::{Claim, Lineage, Running, Span},
};

/// Whether the spans show that a node has been writable since its tree parted from the `other` one.
fn was_writable_apart(own: &Lineage, other: &Lineage) -> bool {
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
    apart.any(was_writable)
}

impl Election {
    /// Whether the member `at` keeps what runs on it against the changes of the `other` one: it has been writable since
    /// their trees parted. If it was merely isolated, HA has taken its guests on purpose. A legacy member does not say.
    fn insists(&self, at: usize, other: usize) -> bool {
        let (Some(claim), Some(theirs)) = (self.claim(at), self.claim(other)) else {
            return true;
        };
        let was_with_it =
            |holder: usize| holder == at || claim.running.partners.contains(&self.node(holder));
        let mut holders = (0..self.members.len()).filter(|it| self.have_same_tree(*it, other));
        claim.activity.is_serving
            || claim.lineage.was_writable && !holders.all(was_with_it)
            || was_writable_apart(&claim.lineage, &theirs.lineage)
    }

    /// Whether the member `at` gives up the same tree as the one with this claim, and so has taken part in its changes.
    fn loses_with(&self, at: usize, (own, claim): (usize, &Claim)) -> bool {
        let is_same = match &self.members[at].1 {
            Candidate::Claim(_) => self.have_same_tree(at, own),
            Candidate::Legacy(it) => (it.version, sum_of_index(it)) == (claim.version.0, claim.sum),
        };
        is_same && !self.leads(own)
    }

    /// `None` for a legacy member.
    fn running(&self, at: usize) -> Option<&Running> {
        self.claim(at).map(|claim| &claim.running)
    }

    fn has_serving_majority(&self) -> bool {
        self.winner.is_some_and(|at| self.is_serving_majority(at))
    }

    /// The version by which C daemons would judge the tree of a member.
    fn version(&self, at: usize) -> TreeVersion {
        match &self.members[at].1 {
            Candidate::Claim(claim) => claim.version,
            Candidate::Legacy(index) => TreeVersion(index.version),
        }
    }

    /// Whether the guests of the member `own` give way to the winner's tree. A legacy leader does not say what it runs. It may
    /// have started those that it has taken, so they stay where C daemons would leave them.
    fn is_overruled(&self, own: usize) -> bool {
        let is_higher = |version| version > self.version(own);
        match self.winner {
            Some(_) => self.has_serving_majority(),
            None => (self.best_legacy()).is_some_and(|it| is_higher(TreeVersion(it.version))),
        }
    }

    /// What runs on the member `own` alone, and stands against the winner's tree.
    pub(super) fn insisted(&self, own: usize) -> Running {
        let insists = |mine: &Claim| match self.winner {
            Some(winner) => self.insists(own, winner),
            None => {
                mine.activity.is_serving || mine.lineage.was_writable || has_shown_offline(mine)
            }
        };
        let insisted = self
            .running(own)
            .filter(|_| self.claim(own).is_some_and(insists));
        let mut insisted = insisted.cloned().unwrap_or_default();
        if self.is_overruled(own) {
            insisted.guests.clear();
        }
        for at in (0..self.members.len()).filter(|at| *at != own) {
            match self.running(at) {
                // What both sides are using stays as the leader has it.
                Some(theirs) => {
                    insisted.guests.retain(|id| !theirs.guests.contains(id));
                    insisted.locks.retain(|key| !theirs.locks.contains(key));
                }
                // It may hold any lock, which it keeps unless C daemons would drop its tree.
                None if self.has_serving_majority() || self.version(at) > self.version(own) => {
                    insisted.locks.clear();
                }
                None => {}
            }
        }
        insisted
    }

    /// What the merge of the member `own` has to respect.
    pub(in crate::dcdb) fn in_use(&self, own: usize) -> InUse {
        let Some(mine) = self.claim(own) else {
            return InUse::default();
        };
        let mut in_use = InUse {
            own: self.insisted(own),
            has_serving_majority: self.has_serving_majority(),
            ..InUse::default()
        };
        let own_side = (0..self.members.len()).filter(|at| self.have_same_tree(*at, own));
        in_use.on_own_side = own_side.flat_map(|at| self.insisted(at).guests).collect();
        let said = (0..self.members.len()).filter_map(|at| self.running(at));
        in_use.used.guests = said.flat_map(|it| it.guests.clone()).collect();
        for at in (0..self.members.len()).filter(|at| *at != own) {
            let Some(running) = self.running(at) else {
                if !self.loses_with(at, (own, mine)) && self.insists(at, own) {
                    in_use.silent.push(self.node(at));
                }
                continue;
            };
            in_use.used.locks.extend(&running.locks);
            // A node that has lost its database cannot know whether it has been writable.
            if !running.guests.is_empty() && (self.insists(at, own) || self.is_recovering(at)) {
                (in_use.others).extend(running.guests.iter().map(|id| (*id, self.node(at))));
                // This member's own tree is the winner's if a legacy member has overruled it.
                if self.leads(at) && !self.leads(own) {
                    in_use.on_leader.extend(&running.guests);
                }
            }
        }
        in_use
    }
}
