//! The nodes that wait for changes which they may have missed: when they may, and the administrator who overrules them.

use pmxcfs::memdb::Tree;

use super::{Cluster, Host};
use crate::{
    daemon::{Daemon, node_of},
    oracle::{Verdict, violation},
};

/// Why a host must not wait.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct Seniority {
    /// Its daemon has served, and has lost neither quorum nor its group since.
    pub(super) is_unbroken: bool,
    /// It has served alone, the other nodes are no majority, and it has met none of them since.
    pub(super) has_worked_last: bool,
}

impl Cluster {
    /// Lets nodes wait for as long as they want. Otherwise an administrator overrules each wait at once, so that
    /// the sides diverge and have to be merged.
    #[must_use]
    pub fn patient(mut self) -> Self {
        self.is_patient = true;
        self
    }

    pub(crate) fn is_waiting(&self, node: usize) -> bool {
        let core = self.daemon(node).and_then(|it| it.core.ours());
        core.is_some_and(|it| !it.is_quorate() && !it.summary().waits_for.is_empty())
    }

    /// Notes what a node knows, in a cluster at rest.
    pub(super) fn note_seniority(&mut self, node: usize) {
        if self.served(node).is_none() || self.meets_hang(node) {
            return;
        }
        let others = (0..self.shape.listed_nodes()).filter(|it| *it != node);
        let host = &self.hosts[node];
        let has_worked_last = self.members(node) == [node]
            && !self.shape.is_majority(others)
            && !host.runs_c_daemon
            && host.quorum.is_some_and(|it| !it.is_forced(self.shape));
        let seniority = &mut self.hosts[node].seniority;
        seniority.is_unbroken = true;
        seniority.has_worked_last |= has_worked_last;
        let is_ours = self.hosts.iter().all(|it| !it.runs_c_daemon);
        if is_ours && self.peers(node).len() == self.hosts.len() {
            self.oracle.unites();
        }
    }

    /// A daemon that hangs before it has served with the `writer` may keep a record that leaves the writer out. A
    /// degraded session does not wait for it, so it can begin without this change if it is killed.
    pub(super) fn note_old_record(&mut self, hung: usize, writer: usize, change: Option<usize>) {
        let knows_writer = |it: &Daemon| it.company.stayed.iter().any(|it| node_of(*it) == writer);
        if let Some(change) = change
            && !self.has_majority(writer)
            && !self.daemon(hung).is_some_and(knows_writer)
        {
            self.oracle.passes_over(change);
        }
    }

    /// Judges the nodes of a patient cluster at rest, in both directions. One that never lost its write bits has had no
    /// beginning, but may have missed changes as well.
    pub(super) fn judge_minorities(&mut self) -> Verdict {
        if self.is_patient && self.is_judged {
            for node in 0..self.hosts.len() {
                if let Some(tree) = self.served(node).cloned() {
                    self.judge_beginning(node, &tree)?;
                }
            }
            self.judge_proofs()?;
        }
        self.note_proofs();
        Ok(())
    }

    /// A majority has begun once it is in sync, even if the next event comes before its write bits.
    pub(super) fn note_majorities(&mut self) -> Verdict {
        for node in 0..self.hosts.len() {
            let is_quorate = self.hosts[node].quorum.is_some_and(|it| it.is_quorate);
            if self.is_patient
                && is_quorate
                && self.has_majority(node)
                && let Some(daemon) = self.daemon(node).filter(|it| !it.has_write_bits())
            {
                self.judge_beginning(node, &daemon.core.tree().clone())?;
            }
        }
        Ok(())
    }

    /// Judges the tree with which a node gets its write bits.
    pub(super) fn judge_beginning(&mut self, node: usize, tree: &Tree) -> Verdict {
        if !self.is_judged {
            return Ok(());
        }
        let is_forced = |host: &Host| host.quorum.is_some_and(|it| it.is_forced(self.shape));
        if self.hosts.iter().any(is_forced) {
            self.oracle.divides();
        }
        (self.oracle).has_missed_nothing(node, tree, &self.members(node))
    }

    /// Judges a daemon that may have begun to wait in its turn.
    pub(super) fn judge_wait(&mut self, node: usize) -> Verdict {
        let members = self.members(node).len();
        let host = &mut self.hosts[node];
        host.seniority.has_worked_last &= members <= 1;
        host.seniority.is_unbroken &= host.daemon.as_ref().is_some_and(|it| it.is_joined);
        if !self.is_waiting(node) {
            return Ok(());
        }
        let (now, host) = (self.now(), &mut self.hosts[node]);
        // The quorum in its queue is not the one for which it waits.
        let has_read_all = host.daemon.as_ref().is_some_and(|it| it.inbox.is_empty());
        if self.is_judged && has_read_all && host.seniority.is_unbroken {
            violation("a survivor continues", node, "waits")?;
        }
        let is_forced = host.quorum.is_some_and(|it| it.is_forced_here(self.shape));
        if self.is_judged && has_read_all && is_forced {
            violation("forced quorum ends a wait", node, "waits")?;
        }
        if self.is_judged && host.seniority.has_worked_last {
            violation("the node that has worked last begins again", node, "waits")?;
        }
        if let Some(daemon) = host.daemon.as_mut().filter(|_| !self.is_patient)
            && daemon
                .core
                .ours_mut()
                .is_some_and(|it| it.stop_waiting(now))
        {
            daemon.is_woken = true;
            self.moved_at = self.elapsed;
            self.oracle.divides();
            self.overruled.push(node);
        }
        Ok(())
    }
}
