//! The extended events: what runs on a host, and what becomes of its disk.

use std::collections::BTreeSet;

use pmxcfs::memdb::Tree;

use super::{Cluster, Host, waits::Seniority};
use crate::{
    daemon::Daemon,
    disk::Disk,
    event::{Action, Event},
    objects::{FIRST_NEW, blank_tree, first_tree, owner},
    oracle::Verdict,
};

/// The disk of a host at an earlier time.
#[derive(Clone, Debug)]
pub(crate) struct Image {
    pub(crate) disk: Disk,
    /// Whether an event has taken it, and none has restored it yet.
    pub(crate) is_unused: bool,
}

/// How far a sequence has come. Some events can only begin one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Era {
    Beginning,
    /// Only C daemons have run.
    Legacy,
    Later,
}

impl Host {
    /// The VMIDs of the guests that run on this host, wherever their files are.
    pub(crate) fn running_guests(&self) -> BTreeSet<u32> {
        self.guests.clone()
    }

    /// Whether its database differs from that in its image.
    pub(crate) fn has_left_image(&self) -> bool {
        let (now, then) = (&self.disk.stored, self.image.as_ref());
        then.map(|it| &it.disk.stored)
            .is_some_and(|it| it.tree.root() != now.tree.root() || it.ledger != now.ledger)
    }

    fn take_image(&mut self, is_unused: bool) {
        let disk = self.disk.clone();
        self.image = Some(Image { disk, is_unused });
    }
}

impl Cluster {
    /// Adds the extended events, and the rules that judge them. Each host gets an image of its disk.
    #[must_use]
    pub fn extended(mut self) -> Self {
        self.era = Some(Era::Beginning);
        self.hosts.iter_mut().for_each(|it| it.take_image(false));
        self.oracle.begins_with(&self.hosts[0].disk.stored.tree);
        self.note_serving();
        self
    }

    pub(crate) fn is_extended(&self) -> bool {
        self.era.is_some()
    }

    /// The tree that a node's readers get at once, with write bits.
    pub(super) fn served(&self, node: usize) -> Option<&Tree> {
        let is_serving = |it: &&Daemon| it.has_write_bits() && !it.core.is_catching_up();
        self.daemon(node).filter(is_serving).map(|it| &it.shown)
    }

    /// The lowest VMID that a node serves as its own, of those with which the cluster began.
    pub(super) fn first_guest(&self, node: usize) -> Option<u32> {
        let tree = self.served(node)?;
        let mut ids = tree.guests().iter().map(|(id, _)| id);
        ids.find(|id| *id < FIRST_NEW && owner(tree, *id) == Some(node))
    }

    /// The guests that a node can start.
    fn startable(&self, node: usize) -> BTreeSet<u32> {
        let Some(tree) = self.served(node) else {
            return BTreeSet::new();
        };
        let ids = tree.guests().iter().map(|(id, _)| id);
        let own = BTreeSet::from_iter(ids.filter(|id| owner(tree, *id) == Some(node)));
        &own - &self.hosts[node].guests
    }

    pub(super) fn allows_extended(&self, Event { action, node, .. }: Event) -> bool {
        let host = &self.hosts[node];
        let is_at_beginning = self.era == Some(Era::Beginning);
        match action {
            _ if !self.is_extended() => false,
            Action::Run => !self.startable(node).is_empty(),
            Action::Halt => !host.guests.is_empty(),
            Action::Idle | Action::Lock => self.caller.is_none() && self.served(node).is_some(),
            Action::Edit => self.caller.is_none() && self.first_guest(node).is_some(),
            Action::Ha => is_at_beginning && node == 0 && !self.oracle.is_managed,
            Action::Outage => node == 0 && self.hosts.iter().any(|it| it.quorum.is_some()),
            Action::Alone => true,
            Action::Wipe => host.daemon.is_none(),
            Action::Image | Action::Restore => host.has_left_image(),
            // Such a past begins with the first tree, which has no guest under HA.
            _ if action.is_legacy() && self.oracle.is_managed => false,
            Action::CWork | Action::CIdle => self.era != Some(Era::Later),
            Action::CWithout => is_at_beginning && self.hosts.len() > 2,
            _ => is_at_beginning && !host.runs_c_daemon,
        }
    }

    pub(super) fn begin_extended(&mut self, Event { action, node, .. }: Event) -> Verdict {
        let nodes = self.hosts.len();
        match action {
            Action::Run => self.start_guests(node),
            Action::Halt => self.set_guests(node, BTreeSet::new()),
            Action::Idle | Action::Edit | Action::Lock => self.begin_calls(node, action),
            Action::Ha => {
                self.oracle.is_managed = true;
                self.begin_calls(node, action);
            }
            Action::Outage => self.switch_all_off(),
            Action::Alone => {
                self.switch_all_off();
                self.boot(node);
                if self.hosts[node].quorum.is_some_and(|it| !it.is_quorate) {
                    self.force(node);
                }
            }
            Action::Wipe => self.wipe(node),
            Action::Image => {
                self.hosts[node].take_image(true);
                self.oracle.takes_image(node);
            }
            Action::Restore => self.restore(node)?,
            Action::CWork => self.run_legacy(node, Action::Work, &[node])?,
            Action::CIdle => self.run_legacy(node, Action::Idle, &[node])?,
            Action::CWithout => {
                let others = Vec::from_iter((0..nodes).filter(|it| *it != node));
                self.run_legacy((node + 1) % nodes, Action::Work, &others)?;
            }
            Action::CDaemon => self.run_c_daemon(node),
            _ => {}
        }
        Ok(())
    }

    pub(super) fn set_guests(&mut self, node: usize, guests: BTreeSet<u32>) {
        self.hosts[node].guests = guests;
        self.oracle.runs(node, self.hosts[node].running_guests());
    }

    fn start_guests(&mut self, node: usize) {
        self.set_guests(node, &self.hosts[node].guests | &self.startable(node));
        // A member that hangs has not parted from this node.
        let members = self.members(node);
        if let Some(daemon) = &self.hosts[node].daemon {
            self.oracle.is_active(node, &daemon.shown, &members);
        }
    }

    /// All hosts shut down at the same moment. One whose daemon hangs loses power.
    fn switch_all_off(&mut self) {
        for node in 0..self.hosts.len() {
            if self.hosts[node].quorum.is_some() {
                self.switch_off(node, self.daemon(node).is_none_or(|it| !it.is_stalled));
            }
        }
    }

    fn wipe(&mut self, node: usize) {
        let blank = blank_tree();
        self.oracle.loses_database(node, &blank);
        self.hosts[node].disk = Disk::new(blank);
        self.hosts[node].seniority = Seniority::default();
        match self.hosts[node].quorum {
            Some(_) => self.start_daemon(node),
            None => self.boot(node),
        }
    }

    fn restore(&mut self, node: usize) -> Verdict {
        if self.hosts[node].quorum.is_some() {
            self.switch_off(node, false);
            self.rest()?;
            self.moved_at = self.elapsed;
        }
        let host = &mut self.hosts[node];
        if let Some(image) = &mut host.image {
            (host.disk, image.is_unused) = (image.disk.clone(), false);
        }
        host.seniority = Seniority::default();
        self.oracle.restores_image(node);
        self.boot(node);
        Ok(())
    }

    /// All hosts are off, and have the first tree as C daemons would have left it.
    pub(super) fn go_back_to_c_daemons(&mut self) {
        self.switch_all_off();
        for host in &mut self.hosts {
            host.disk = Disk::new(first_tree(self.shape));
            host.seniority = Seniority::default();
            host.take_image(false);
        }
    }

    /// Only these `peers` are on, with C daemons and quorum, and one of them works. Then they shut down.
    fn run_legacy(&mut self, node: usize, action: Action, peers: &[usize]) -> Verdict {
        if self.era == Some(Era::Beginning) {
            self.go_back_to_c_daemons();
        }
        self.work_on_legacy(node, action)?;
        self.oracle
            .has_run_legacy(node, peers, &self.hosts[node].disk.stored.tree);
        self.switch_off(node, true);
        for peer in peers {
            self.hosts[*peer].disk = self.hosts[node].disk.clone();
        }
        Ok(())
    }

    fn run_c_daemon(&mut self, node: usize) {
        self.end_daemon(node, true);
        self.hosts[node].runs_c_daemon = true;
        self.oracle.runs_c_daemon(node);
        self.start_daemon(node);
    }

    /// Tells the oracle which nodes serve in a cluster at rest.
    pub(super) fn note_serving(&mut self) {
        let nodes = 0..self.hosts.len();
        let peers = Vec::from_iter(nodes.clone().map(|node| self.peers(node)));
        let mut writable = peers.clone();
        for group in &mut writable {
            self.oracle.recovers(group);
            group.retain(|it| self.served(*it).is_some());
        }
        self.oracle.counts_serving(&writable);
        for node in nodes {
            let (is_serving, host) = (self.served(node).is_some(), &self.hosts[node]);
            let Some(daemon) = &host.daemon else {
                continue;
            };
            // A daemon that hangs while the others leave may never lose its write bits.
            let is_apart = daemon.listed.len() <= 1 && host.quorum.is_some_and(|it| it.is_quorate);
            if is_serving {
                self.oracle.is_serving(node, &daemon.shown, &peers[node]);
            } else if is_apart && daemon.core.writable().is_ok() {
                self.oracle.is_writable(node, &daemon.shown, &[]);
            }
        }
    }
}
