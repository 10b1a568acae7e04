//! The machine of all tests of changes, in a temporary directory. It can break a command at any
//! call.

mod file_system;
mod joining;
mod parts;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

pub(crate) use joining::{ADDRESS, KEYS};

use crate::change::step::Node;
use crate::error::{CommandError, CommandResult};
use crate::host::stop::interrupted;
use crate::host::system::{Machine, Network, Ring, Services};
use crate::host::test_node::{TestNode, Tree, tree};
use crate::host::undo::{journal, rollback::recover};
use crate::test_support::AssertText as _;

/// What happens at the point with this number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Break {
    #[default]
    Never,
    Fails(usize),
    /// The call fails for lack of quorum.
    Refuses(usize),
    Signal(usize),
    Killed(usize),
}

/// The kinds of points at which a command can break.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Point {
    /// Between two steps.
    Checkpoint,
    BeforeService,
    AfterService,
    /// Before the node's files in the cluster are created.
    Files,
    /// Before the nodes apply a new configuration.
    Version,
    Other,
}

pub(crate) struct Fake {
    pub host: TestNode,
    /// Progress messages.
    pub said: RefCell<Vec<String>>,
    /// Commands of the service manager, updates of files and applied versions, in order.
    pub calls: RefCell<Vec<String>>,
    /// The points that count for `break_at`; all if none is named.
    pub counted: &'static [Point],
    pub points: Cell<usize>,
    /// The methods that the command must not call.
    pub forbidden: &'static [&'static str],
    break_at: Cell<Break>,
    pub interrupted: Cell<bool>,
    /// What a verb of the service manager does to files and daemons.
    effect: fn(&Self, &str, &[&str]) -> CommandResult,
    is_in_local_mode: Cell<bool>,
    /// A configuration that another process writes while the node's files are created.
    pub concurrent_conf: RefCell<Option<String>>,
    /// One that it writes before the next step.
    pub edited_conf: RefCell<Option<String>>,
    pub ring: FakeRing,
    pub network: parts::FakeNetwork,
    pub cluster: joining::Cluster,
}

#[derive(Default)]
pub(crate) struct FakeRing {
    pub runs: Cell<bool>,
    /// The node ID of this machine.
    pub id: u32,
    pub joined: RefCell<BTreeSet<u32>>,
    /// The configuration version that the nodes have applied last.
    applied: Cell<u64>,
    /// Corosync does not apply new configurations.
    pub lags: Cell<bool>,
    /// Links on which no other node is reachable.
    pub down: RefCell<BTreeSet<u8>>,
    /// Addresses of this node by link, as far as known.
    pub addresses: RefCell<BTreeMap<u8, IpAddr>>,
    /// The votes that were given, with their node ID.
    pub votes: RefCell<Vec<(u32, u32)>>,
    /// Nodes that are to get their votes once they are online.
    pub awaited: RefCell<Vec<String>>,
}

impl Fake {
    /// Node n1, before its file system starts.
    pub(crate) fn new() -> Self {
        let directories = [
            "etc/pve",
            "etc/cron.d",
            "etc/ssh",
            "root/.ssh",
            "var/lib/pve-cluster",
            "var/lock",
        ];
        Self::on(TestNode::new("n1", &directories), &["10.0.0.1", "10.0.0.9"])
    }

    fn on(host: TestNode, addresses: &[&str]) -> Self {
        Self {
            said: RefCell::default(),
            calls: RefCell::default(),
            counted: &[],
            points: Cell::new(0),
            forbidden: &[],
            break_at: Cell::default(),
            interrupted: Cell::new(false),
            effect: Self::control_file_system,
            is_in_local_mode: Cell::new(false),
            concurrent_conf: RefCell::default(),
            edited_conf: RefCell::default(),
            ring: FakeRing {
                id: 1,
                applied: Cell::new(4),
                ..FakeRing::default()
            },
            network: parts::FakeNetwork::new(host.name.as_str(), addresses),
            cluster: joining::Cluster::default(),
            host,
        }
    }

    /// Makes it a node of Proxmox VE on which HA and the firewall run.
    pub(crate) fn install_proxmox_ve(&self) {
        for file in [
            "usr/bin/pveproxy",
            "run/pve-ha-lrm.pid",
            "run/pve-ha-crm.pid",
            "run/lock/pvefw.lck",
        ] {
            self.host.write(file, "");
        }
    }

    pub(crate) fn node(&self) -> Node<'_> {
        Node::new(&self.host, self)
    }

    /// Prepares for the next command, whose points are counted from 0.
    pub(crate) fn break_at(&self, at: Break) {
        self.break_at.set(at);
        self.points.set(0);
        self.interrupted.set(false);
        self.ring.lags.set(false);
    }

    /// Counts a point, and breaks the command if it is the chosen one.
    pub(crate) fn pass(&self, kind: Point) -> CommandResult {
        if !self.counted.is_empty() && !self.counted.contains(&kind) {
            return Ok(());
        }
        let point = self.points.replace(self.points.get() + 1);
        match self.break_at.get() {
            Break::Fails(at) if at == point => return Err(CommandError::failed("broken")),
            Break::Refuses(at) if at == point => return Err(CommandError::no_quorum("broken")),
            Break::Killed(at) if at == point => resume_unwind(Box::new("killed")),
            Break::Signal(at) if at == point => self.interrupted.set(true),
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn said(&self) -> String {
        self.said.borrow().join("\n")
    }

    #[track_caller]
    pub(crate) fn assert_said(&self, part: &str) {
        self.said().assert_contains(part);
    }

    /// All files and directories of the node, with mode and content.
    pub(crate) fn tree(&self) -> Tree {
        tree(&self.host.paths.at(""))
    }

    /// The files except for locks, and whether Corosync runs.
    pub(crate) fn state(&self) -> (Tree, bool) {
        let mut tree = self.tree();
        let locks = self.host.paths.at("var/lock").display().to_string();
        tree.retain(|path, _| !path.starts_with(&locks));
        (tree, self.ring.runs.get())
    }

    /// Runs a command until it returns or is killed; returns nothing if it was killed.
    pub(crate) fn run<T>(&self, command: impl FnOnce() -> T) -> Option<T> {
        catch_unwind(AssertUnwindSafe(command)).ok()
    }

    /// Does what the next command does first; returns whether there was something to roll back.
    pub(crate) fn recover(&self) -> bool {
        self.break_at(Break::Never);
        if self.is_in_local_mode.take() {
            self.unmount();
        }
        let control = |verb: &str, units: &[&str]| self.control_uninterrupted(verb, units);
        let recovered = recover(&journal::directory(&self.host.paths), &control).unwrap();
        let recovered = recovered.inspect(|it| assert_eq!(it.failures, [""; 0]));
        recovered.is_some()
    }
}

impl Machine for Fake {
    fn services(&self) -> &dyn Services {
        self
    }

    fn ring(&self) -> &dyn Ring {
        self
    }

    fn network(&self) -> &dyn Network {
        &self.network
    }

    fn report(&self, line: &str) {
        self.said.borrow_mut().push(line.to_owned());
    }

    fn is_interrupted(&self) -> bool {
        self.interrupted.get()
    }

    fn checkpoint(&self) -> CommandResult {
        if let Some(text) = self.edited_conf.take() {
            self.host.write("etc/pve/corosync.conf", text);
        }
        self.pass(Point::Checkpoint)?;
        match self.is_interrupted() {
            true => Err(interrupted()),
            false => Ok(()),
        }
    }

    fn time_limit(&self, _: Duration) -> Duration {
        Duration::ZERO
    }
}
