//! What has to work while a daemon hangs, for however long.

use std::time::Duration;

use pmxcfs::memdb::LOCK_LIFETIME_SECS;

use super::{Cluster, Host};
use crate::{
    daemon::{Company, Daemon, node_of},
    objects::LOCK,
    oracle::{Verdict, violation},
};

/// The time for a lock to go once it has expired, which includes the wait for the daemon that hangs.
const RELEASE: Duration = Duration::from_secs(6);
const RELEASE_STEP: Duration = Duration::from_millis(200);

impl Cluster {
    fn is_stalled(&self, node: usize) -> bool {
        self.daemon(node).is_some_and(|it| it.is_stalled)
    }

    /// Notes with whom a daemon serves, in a cluster at rest.
    pub(super) fn note_company(&mut self, node: usize) {
        let is_serving = |it: &&mut Daemon| it.has_write_bits() && it.core.is_idle();
        if let Some(daemon) = self.hosts[node].daemon.as_mut().filter(is_serving) {
            let (stayed, left_out) = (daemon.listed.iter())
                .partition(|listed| daemon.core.members().any(|it| it == **listed));
            daemon.company = Company {
                stayed,
                left_out,
                is_unchanged: true,
            };
        }
    }

    /// Whether a node has the right to wait for a daemon that hangs. That is so only in a synchronization, if the others
    /// are no majority, or if none of them can know that the hanging one has no newer tree.
    pub(super) fn may_wait_for_hang(&self, node: usize) -> bool {
        let Some(own) = self.daemon(node).filter(|it| !it.is_stalled) else {
            return true;
        };
        let ring = self.ring(node);
        let (hanging, running): (Vec<usize>, Vec<usize>) = (ring.iter())
            .filter(|it| self.daemon(**it).is_some())
            .partition(|it| self.is_stalled(**it));
        let is_known = |hung: &usize| {
            let knows = |daemon: &Daemon| {
                let Company {
                    stayed, left_out, ..
                } = &daemon.company;
                let stayed = Vec::from_iter(stayed.iter().copied().map(node_of));
                self.oracle.is_majority(&stayed) || left_out.iter().any(|it| node_of(*it) == *hung)
            };
            running.iter().filter_map(|it| self.daemon(*it)).any(knows)
        };
        let can_go_on = own.company.is_unchanged
            || self.oracle.is_majority(&running) && hanging.iter().all(is_known);
        let has_older = ring.iter().any(|it| self.hosts[*it].release.is_some());
        !hanging.is_empty() && (has_older || !can_go_on)
    }

    /// Checks that a node which serves next to a hanging daemon gets rid of a lock that is not refreshed.
    pub(super) fn judge_expiry(&self, node: usize) -> Verdict {
        let has_lock = |it: &Self| {
            let daemon = it.daemon(node);
            daemon.is_some_and(|it| it.shown.find(LOCK.as_bytes()).is_some())
        };
        let has_hang = self.ring(node).iter().any(|it| self.is_stalled(*it));
        if !has_hang
            || !has_lock(self)
            || self.may_wait_for_hang(node)
            || self.served(node).is_none()
        {
            return Ok(());
        }
        let mut later = self.clone();
        later.elapsed += Duration::from_secs(LOCK_LIFETIME_SECS + 2);
        let (now, end) = (later.now(), later.elapsed + RELEASE);
        let daemon = later.hosts[node].daemon.as_mut();
        let Some(core) = daemon.and_then(|it| it.core.ours_mut()) else {
            return Ok(());
        };
        core.request_unlock(now, &LOCK.into()).unwrap_or_default();
        while has_lock(&later) && later.elapsed < end {
            later.run_unjudged();
            later.elapsed += RELEASE_STEP;
        }
        match has_lock(&later) {
            true => violation("locks expire", node, "keeps one while a daemon hangs"),
            false => Ok(()),
        }
    }

    /// Lets the daemons run until all wait. The oracle is not asked, since for it no lock expires.
    fn run_unjudged(&mut self) {
        let now = self.now();
        let daemons = self.hosts.iter_mut().filter_map(|it| it.daemon.as_mut());
        daemons.for_each(|it| it.is_woken = true);
        let is_runnable = |it: &Host| it.daemon.as_ref().is_some_and(Daemon::is_runnable);
        while let Some(host) = self.hosts.iter_mut().find(|it| is_runnable(it))
            && let Some(daemon) = &mut host.daemon
        {
            let turn = daemon.turn(now, &mut host.disk);
            let (from, listed) = (daemon.member, daemon.listed.clone());
            let daemons = self.hosts.iter_mut().filter_map(|it| it.daemon.as_mut());
            turn.transmit(from, &listed, daemons);
        }
    }
}
