//! The rule for members that are too old: more than one [level](crate::wire::level) of the protocol behind this one.
//!
//! The two would elect by different rules, so this member skips that synchronization: it sends no state, and promises
//! nothing. To the others, it looks like a member that has paused after its claim. Then one side has to leave:
//!
//! | the nodes that are known to be too old have | who leaves |
//! |---|---|
//! | less than half of the votes | they do |
//! | exactly half | they do, unless one of them is writable and this node is not |
//! | more than half | this member; it is read-only, and tries again after [`TOO_OLD_PAUSE`](crate::timing::TOO_OLD_PAUSE) |
//!
//! So an old node that returns does not drive out the others, and a node that was upgraded too early does not drive out
//! a cluster that works.
//!
//! The members that are present do not decide. After a cold start of three nodes, each upgraded one could otherwise meet
//! the old one alone, and leave, and they would never meet each other. For the same reason, an old node still counts
//! while it is out of the group.
//!
//! An old member is asked to leave with an exclusion that only its target obeys. The others see an ordinary change of
//! membership, which C daemons follow too. It joins again after at most 32 s, and is asked again. Release 0.1.0 ignores
//! exclusions, so changes wait until its daemon is stopped.

use std::collections::BTreeSet;

use super::{
    Outputs, Severity, group::GroupMembership, liveness::checksum, member::LocalMember,
    readiness::Refusal,
};
use crate::{
    dcdb::lineage::candidacy::TooOld,
    wire::{control::Control, level::OLDEST_RELEASE},
};

/// What this member does after it has met members that are too old.
#[derive(Debug)]
pub(super) enum Verdict {
    Stay,
    /// It leaves the group to them, and is read-only for this reason.
    GiveWay(Refusal),
}

/// The nodes whose daemons were too old when this member last met them, as long as their hosts stay in the ring.
#[derive(Clone, Debug, Default)]
pub(super) struct TooOldNodes(BTreeSet<u32>);

impl TooOldNodes {
    pub(super) fn handle_ring(&mut self, ring: &[u32]) {
        self.0.retain(|node| ring.contains(node));
    }

    /// Forgets the nodes of the present members, whose daemons may have been upgraded.
    pub(super) fn forget_members(&mut self, own: &LocalMember) {
        self.0
            .retain(|node| own.members().all(|member| member.node != *node));
    }

    pub(super) fn names(&self, own: &LocalMember) -> Vec<String> {
        self.0.iter().map(|node| own.name_of(*node)).collect()
    }

    /// Whether it is this member that has to leave. `is_old_writable`: whether one of the old members is writable.
    fn must_give_way(&self, own: &LocalMember, is_old_writable: bool) -> bool {
        let votes = own.participant.votes();
        let others = votes.0.keys().filter(|node| !self.0.contains(node));
        if votes.is_majority(others.copied()) {
            return false;
        }
        let is_writable = own.is_ready() && own.readiness.refusal().is_none();
        votes.is_majority(self.0.iter().copied()) || is_old_writable && !is_writable
    }

    /// Decides who leaves, now that this member has met the `old` ones. If they must, this asks them to.
    pub(super) fn meet(
        &mut self,
        own: &LocalMember,
        old: &TooOld,
        group: &mut GroupMembership,
        out: &mut Outputs,
    ) -> Verdict {
        let known = self.0.clone();
        self.forget_members(own);
        self.0.extend(old.members.iter().map(|member| member.node));
        if self.must_give_way(own, old.is_serving) {
            return Verdict::GiveWay(Refusal::TooOldNodes(format!(
                "pmxcfs on {} is older than {OLDEST_RELEASE}, so this node stays out of the cluster; \
                 upgrade it there, or install {OLDEST_RELEASE} here until all nodes have that",
                self.names(own).join(", ")
            )));
        }
        for &member in &old.members {
            // No group has these members, so all but the target ignore the note, and the target never finds it outdated.
            let among = checksum([member, member].into_iter());
            group.send_control(Control::Exclude { member, among });
            if own.readiness.has_given_way() || !known.contains(&member.node) {
                let text = format!(
                    "pmxcfs on {} is older than {OLDEST_RELEASE}, and is turned away; upgrade it there, or \
                     stop pve-cluster there until you can",
                    own.name_of(member.node)
                );
                out.log(Severity::Error, text);
            }
        }
        Verdict::Stay
    }
}
