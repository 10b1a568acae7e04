//! The events of a patient cluster: restarts in good order, and hosts that stand still.

use pmxcfs::dcdb::commit::QuorumState;

use super::Cluster;
use crate::{
    daemon::{Input, node_id},
    event::{Action, Event, Shape},
    oracle::Verdict,
    quorum::Quorum,
};

impl Cluster {
    pub(super) fn allows_restart(&self, Event { action, node, .. }: Event) -> bool {
        let host = &self.hosts[node];
        let is_stalled = host.daemon.as_ref().map(|it| it.is_stalled);
        match action {
            _ if !self.is_patient || self.is_extended() || self.may_remove_nodes() => false,
            Action::Freeze => host.quorum.is_some() && is_stalled != Some(true),
            Action::Thaw => host.frozen_in.is_some(),
            _ => is_stalled == Some(false),
        }
    }

    pub(super) fn begin_restart(&mut self, Event { action, node, .. }: Event) -> Verdict {
        match action {
            Action::Freeze => self.freeze(node),
            Action::Thaw => self.thaw(node),
            Action::RestartCorosync => self.restart_messaging(node)?,
            Action::Restart => {
                self.end_daemon(node, true);
                self.rest_midway()?;
                self.start_daemon(node);
            }
            _ => {
                self.end_daemon(node, true);
                self.rest_midway()?;
                self.switch_off(node, true);
                self.rest_midway()?;
                self.boot(node);
            }
        }
        Ok(())
    }

    /// Lets the other nodes notice one part of an event before the next begins.
    fn rest_midway(&mut self) -> Verdict {
        self.rest()?;
        self.proofs.begin(Action::Restart);
        (self.began_at, self.moved_at) = (self.elapsed, self.elapsed);
        Ok(())
    }

    fn restart_messaging(&mut self, node: usize) -> Verdict {
        let host = &mut self.hosts[node];
        host.seniority.is_unbroken = false;
        if let Some(daemon) = &mut host.daemon {
            (daemon.is_joined, daemon.is_connected) = (false, false);
            daemon.receive(Input::Disconnected);
        }
        self.oracle.departs(node, false);
        self.rewire(|hosts| hosts[node].quorum = None);
        self.rest_midway()?;
        if let Some(daemon) = &mut self.hosts[node].daemon {
            daemon.receive(Input::Connected(daemon.member));
        }
        let quorum = Quorum::new(self.shape);
        self.rewire(|hosts| hosts[node].quorum = Some(quorum));
        Ok(())
    }

    fn freeze(&mut self, node: usize) {
        let ring = self.ring(node);
        (self.hosts[node].daemon.iter_mut()).for_each(|it| it.is_stalled = true);
        self.oracle.departs(node, true);
        self.rewire(|hosts| hosts[node].frozen_in = Some(ring));
    }

    /// The others have given it up, so it leaves its old ring before it joins theirs.
    fn thaw(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        let others = host.frozen_in.iter().flatten().filter(|it| **it != node);
        let others = Vec::from_iter(others.copied().map(node_id));
        host.seniority.is_unbroken = false;
        if let Some(daemon) = &mut host.daemon {
            if !others.is_empty() || self.shape == Shape::Voter {
                daemon.receive(Input::Absence);
            } else if self.shape.device_votes() > 0 {
                // Its ring has not changed, but the server has closed the connection.
                daemon.receive(Input::Quorum(QuorumState {
                    ring: vec![node_id(node)],
                    ..QuorumState::default()
                }));
            }
        }
        self.tell_group_first(node, &others);
        self.rewire(|hosts| hosts[node].frozen_in = None);
        if let Some(daemon) = &mut self.hosts[node].daemon {
            daemon.resume();
        }
        self.oracle.resumes(node);
    }
}
