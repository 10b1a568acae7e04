//! The membership rules of other daemons, for the members of simulated rings. A daemon never uses them.
//!
//! Ours differ from Corosync's on purpose, so a simulator has to run both to show how they interact. A test
//! sends the same join messages to these rules and to the installed Corosync, and compares the answers.

use std::collections::BTreeSet;
use std::time::Instant;

use super::timer::Timer;
use super::{Discard, GatherReason, Srp, State};
use crate::wire::srp::{MembJoin, NodeId};

/// Whose membership rules a node follows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rules {
    /// Those of this daemon.
    #[default]
    Own,
    /// Those of Corosync 3.1.
    Corosync,
}

impl Srp {
    /// Makes a node that is not started yet follow other rules.
    pub fn follow(&mut self, rules: Rules) {
        self.rules = rules;
    }

    /// Handles a plausible join message of another node.
    pub(super) fn handle_join_as_corosync(
        &mut self,
        now: Instant,
        join: &MembJoin,
        proc: &BTreeSet<NodeId>,
        failed: &BTreeSet<NodeId>,
    ) -> Result<(), Discard> {
        let from = join.system_from;
        self.ring_seq_max = self.ring_seq_max.max(join.ring_seq);
        let is_overtaken = join.ring_seq < self.ring.seq;
        let is_member = self.installed_members.contains(&from);
        let (is_dropped, interrupts) = match self.state {
            State::Operational => (
                failed.contains(&self.node) || is_member && is_overtaken,
                None,
            ),
            State::Gather => (false, None),
            State::Commit | State::Recovery(_) => (
                is_overtaken || !self.ring_order.contains(&from),
                Some(match self.state {
                    State::Commit => GatherReason::JoinInCommit,
                    _ => GatherReason::JoinInRecovery,
                }),
            ),
            State::Stopped => (true, None),
        };
        if is_dropped {
            return Err(Discard::Stale);
        }
        self.process_join_as_corosync(now, join, proc, failed);
        if let Some(reason) = interrupts {
            self.enter_gather(now, reason);
        } else if matches!(self.state, State::Operational) {
            self.enter_gather(now, GatherReason::JoinInOperational);
        }
        Ok(())
    }

    fn process_join_as_corosync(
        &mut self,
        now: Instant,
        join: &MembJoin,
        proc: &BTreeSet<NodeId>,
        failed: &BTreeSet<NodeId>,
    ) {
        let (from, own) = (join.system_from, &mut self.membership);
        if (proc, failed) == (&own.proc, &own.failed) {
            // An agreement counts even if the node withdraws it later.
            if !join.is_leave() {
                own.consensus.insert(from, join.ring_seq);
            }
            // It sends a new commit token even if it is past that state.
            if !matches!(self.state, State::Operational) {
                self.commit_if_agreed(now);
            }
            return;
        }
        let is_known = proc.is_subset(&own.proc) && failed.is_subset(&own.failed);
        if is_known || own.failed.contains(&from) {
            return;
        }
        let before = (own.proc.len(), own.failed.len());
        own.proc.extend(proc);
        if failed.contains(&self.node) {
            own.failed.insert(from);
        } else if self.installed_members.contains(&from) {
            own.failed.extend(failed);
        }
        let has_learned = before != (own.proc.len(), own.failed.len());
        match self.state {
            State::Gather if !has_learned => {}
            State::Gather | State::Operational => {
                return self.enter_gather(now, GatherReason::JoinNews);
            }
            // The caller starts another gather at once.
            _ => {}
        }
        // It starts over even if it has learned nothing. Corosync also answers at once, so that two such
        // nodes flood each other as fast as they can; here the answer is left to the join timer.
        own.consensus.retain(|node, _| *node == self.node);
        *self
            .stats
            .gathers
            .entry(GatherReason::JoinNews)
            .or_default() += 1;
        self.timers.stop(Timer::Token);
        self.timers
            .start(Timer::Consensus, now, self.config.consensus);
    }
}
