//! Nodes that have all lost their databases take themselves for a new cluster, and begin a term. That shows when a node
//! with the old tree arrives: it knows them, and they have never met it.

use super::{Candidate, Election};
use crate::{numbers::TreeVersion, wire::lineage::Claim};

/// Up to this version, such a tree has little more than what services write at their start. A later one may hold months of
/// work, which a forgotten node must not overrule.
const FRESH_MAX: TreeVersion = TreeVersion(1000);

impl Election {
    /// Whether a member has only just started over, and C daemons would prefer the old tree.
    fn has_started_over(&self, at: usize, own: &Claim) -> bool {
        let is_old = |(other, old): (usize, &Claim)| {
            self.knows_as_another(old, at, own)
                && !own.lineage.nodes.contains(&self.node(other))
                && own.conf == old.conf
                && own.version < old.version
        };
        own.lineage.began_blank() && own.version <= FRESH_MAX && self.claims().any(is_old)
    }

    /// Takes their term from such members, so that they lose and merge their files, even if they are serving.
    pub(super) fn revoke_terms(&mut self) {
        for at in 0..self.members.len() {
            if self
                .claim(at)
                .is_some_and(|it| self.has_started_over(at, it))
                && let Some((_, Candidate::Claim(claim))) = self.members.get_mut(at)
            {
                (claim.lineage.term, claim.lineage.was_writable) = (None, true);
                claim.continuous_members.clear();
            }
        }
    }
}
