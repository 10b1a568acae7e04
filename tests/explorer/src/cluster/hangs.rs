//! What has to work while a daemon hangs, for however long.

use std::time::Duration;

use pmxcfs::{
    dcdb::{
        ProposeError,
        commit::{Committer, Request},
    },
    dfsm::Mode,
    memdb::{LOCK_LIFETIME_SECS, Op},
};

use super::{Cluster, Host};
use crate::{
    daemon::{Company, Daemon, node_of},
    objects::LOCK,
    oracle::{Verdict, violation},
};

/// The time for a change, or for an expired lock to go. It includes the wait for the daemon that hangs.
const ANSWER: Duration = Duration::from_secs(6);
const ANSWER_STEP: Duration = Duration::from_millis(200);

impl Cluster {
    fn is_stalled(&self, node: usize) -> bool {
        self.daemon(node).is_some_and(|it| it.is_stalled)
    }

    /// Whether a daemon hangs on a host that this node reaches.
    pub(super) fn meets_hang(&self, node: usize) -> bool {
        self.ring(node).iter().any(|it| self.is_stalled(*it))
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

    /// Whether a node has the right to wait for a daemon that hangs. That is so only in a synchronization: next to a C
    /// daemon, if the others are no majority, or if none of them can know that the hanging one has no
    /// newer tree, and is no C daemon.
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
                // Daemons are excluded one after the other, and each then counts as gone.
                let counts = |it: &usize| it == hung || !hanging.contains(it);
                let stayed = Vec::from_iter(stayed.iter().copied().map(node_of).filter(counts));
                self.oracle.is_majority(&stayed) || left_out.iter().any(|it| node_of(*it) == *hung)
            };
            running.iter().filter_map(|it| self.daemon(*it)).any(knows)
        };
        let can_go_on = own.company.is_unchanged
            || self.oracle.is_majority(&running) && hanging.iter().all(is_known);
        let is_synchronizing = |daemon: &Daemon| daemon.core.mode() != Mode::Synced;
        let is_stuck = match ring.iter().any(|it| self.hosts[*it].runs_c_daemon) {
            true => (running.iter().filter_map(|it| self.daemon(*it))).any(is_synchronizing),
            false => !can_go_on,
        };
        !hanging.is_empty() && (is_stuck || self.names_stranger(node))
    }

    /// Whether a node says that it waits for a hanging process from which no running one has ever heard. That may be a
    /// C daemon, which would not notice its exclusion.
    fn names_stranger(&self, node: usize) -> bool {
        let ring = self.ring(node);
        let daemons = || ring.iter().filter_map(|it| self.daemon(*it));
        let is_stranger = |hung: &&Daemon| {
            let has_heard = |it: &Daemon| !it.is_stalled && it.heard.contains(&hung.member);
            hung.is_stalled && !daemons().any(has_heard)
        };
        let core = self.daemon(node).and_then(|it| it.core.ours());
        let named = core.map(Committer::awaited_nodes).unwrap_or_default();
        (daemons().filter(is_stranger)).any(|it| named.contains(&it.member.node))
    }

    /// Checks that a node saves a change, although it holds one that a hanging daemon has yet to confirm.
    pub(super) fn judge_saving(&self, node: usize) -> Verdict {
        let is_unsettled = self.daemon(node).is_some_and(|it| !it.core.is_idle());
        let served = self.served(node).filter(|_| is_unsettled);
        let Some(tree) = served.filter(|_| self.meets_hang(node) && !self.may_wait_for_hang(node))
        else {
            return Ok(());
        };
        let request = Request::Change(Op::Mkdir { path: "new".into() }, tree.generation());
        let mut later = self.clone();
        let (now, end) = (later.now(), later.elapsed + ANSWER);
        if let Some(daemon) = &mut later.hosts[node].daemon {
            daemon.core.handle_request(now, request);
        }
        while later.elapsed < end {
            match later.run_unjudged(node) {
                Some(Ok(_)) => return Ok(()),
                Some(Err(_)) => break,
                None => later.elapsed += ANSWER_STEP,
            }
        }
        violation("heals", node, "saves nothing while a daemon hangs")
    }

    /// Checks that a node which serves next to a hanging daemon gets rid of a lock that is not refreshed.
    pub(super) fn judge_expiry(&self, node: usize) -> Verdict {
        let has_lock = |it: &Self| {
            let daemon = it.daemon(node);
            daemon.is_some_and(|it| it.shown.find(LOCK.as_bytes()).is_some())
        };
        if !self.meets_hang(node)
            || !has_lock(self)
            || self.may_wait_for_hang(node)
            || self.served(node).is_none()
        {
            return Ok(());
        }
        let mut later = self.clone();
        later.elapsed += Duration::from_secs(LOCK_LIFETIME_SECS + 2);
        let (now, end) = (later.now(), later.elapsed + ANSWER);
        let daemon = later.hosts[node].daemon.as_mut();
        let Some(core) = daemon.and_then(|it| it.core.ours_mut()) else {
            return Ok(());
        };
        core.request_unlock(now, &LOCK.into()).unwrap_or_default();
        while has_lock(&later) && later.elapsed < end {
            later.run_unjudged(node);
            later.elapsed += ANSWER_STEP;
        }
        match has_lock(&later) {
            true => violation("locks expire", node, "keeps one while a daemon hangs"),
            false => Ok(()),
        }
    }

    /// Lets the daemons run until all wait, and returns the answer that a caller on this node has got. The oracle is not
    /// asked, since it knows of no such caller, and of no lock that expires.
    fn run_unjudged(&mut self, node: usize) -> Option<Result<u32, ProposeError>> {
        let (now, mut answer) = (self.now(), None);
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
            answer = answer.or(turn.answer.filter(|_| node_of(from) == node));
        }
        answer
    }
}
