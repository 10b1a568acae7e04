//! A simulated node: the daemon's real committer and status group, with models of the threads that
//! drive them.

mod clients;
mod legacy;
mod membership;
mod outputs;
mod witness;

use std::{
    collections::{BTreeMap, VecDeque},
    hash::Hash as _,
    time::{Duration, Instant},
};

use bytes::Bytes;
use pmxcfs::{
    dcdb::{
        Storage as _,
        commit::{Committer, Job, Now, Output, QuorumState, Setup, Summary, Ticket},
    },
    dfsm::{Mode, Replicated},
    group::{self, NodeList},
    memdb::{Root, Tree},
    status::{ClusterConfig, NodeInfo, Status},
    timing::PAUSED,
    wire::MemberId,
};

use self::{clients::Call, legacy::Legacy, membership::Membership};
use super::{
    check::Checker,
    disk::Disk,
    net::{Event, Group, Net, Node, endpoints_of, node_of},
    options::{Defect, Options},
    trace::Trace,
};
use rng::Rng;

const CONNECT_MS: u64 = 1_000;
const TICK_MS: u64 = 1_000;
/// Maximum queue length; a longer queue is a failure.
const QUEUE_MAX: usize = 4_000;
/// Wall-clock time at the start of the simulation, in seconds since 1970.
const EPOCH_SECS: u64 = 1_700_000_000;

/// The state shared by all parts of a simulation.
#[derive(Debug)]
pub(crate) struct Env {
    /// Parameters of the history.
    pub options: Options,
    /// Group communication.
    pub net: Net,
    /// The checkers.
    pub check: Checker,
    /// The random number generator.
    pub rng: Rng,
    /// Recent events, for failure reports.
    pub trace: Trace,
    /// Virtual time in milliseconds since the start.
    pub now_ms: u64,
    /// The last PID assigned.
    pub last_pid: u32,
}

/// The answer to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The change was made.
    Done,
    /// The change was rejected and had no effect.
    Refused,
    /// The change may or may not have been made.
    Unknown,
}

/// What runs in the configuration group.
#[derive(Debug)]
enum Engine {
    Current(Box<Committer>),
    Legacy(Box<Legacy>),
}

/// A process of the daemon.
#[derive(Debug)]
pub(crate) struct Daemon {
    /// Index of the node.
    pub node: Node,
    /// The member ID of this process.
    pub member: MemberId,
    /// The state machine of the status group.
    pub status: Replicated<Status>,
    /// The database.
    pub disk: Disk,
    /// Whether the disk finishes nothing.
    pub disk_hangs: bool,
    /// How long each sync of the disk takes, and when a slow one that is under way ends.
    pub(super) sync_ms: u64,
    pub(super) synced_ms: Option<u64>,
    /// Whether the process is paused.
    pub paused: bool,
    /// Whether the process is running.
    pub is_up: bool,
    /// Whether the cluster refuses its database.
    pub is_refused: bool,
    /// Whether it accepts changes without a majority.
    is_offline: bool,
    /// The root after its last offline change. It may show that tree only after a majority has adopted it.
    made_offline: Option<Root>,
    /// How many seconds the clock of this node is ahead.
    pub clock_ahead: u64,
    /// Answers to clients.
    pub answers: Vec<(usize, Answer)>,
    config: Engine,
    /// Outputs that were polled at a loss of quorum. They are carried out with those of the next step.
    settled: Vec<Output>,
    status_group: Membership,
    /// The instant at which the simulation starts.
    origin: Instant,
    connected: bool,
    pub(super) connect_ms: u64,
    quorate: bool,
    /// Whether it has lacked quorum at some point of this run, and so when an answer was decided. A minority that waits
    /// for the other nodes has none either.
    was_cut_off: bool,
    is_absence_due: bool,
    /// Whether it has acknowledged a change since it started.
    has_joined: bool,
    /// Whether it has done so in a majority's session. Until then, the others may hold a record that leaves it out.
    has_been_in_majority: bool,
    tick_ms: u64,
    has_input: bool,
    /// How many traced changes were acknowledged when it last got quorum, until it shows that.
    returning: Option<usize>,
    /// The barrier for which a reader waits, and how many traced changes were acknowledged before it.
    reader: Option<(u64, usize)>,
    /// When it last found no event waiting.
    drained_ms: u64,
    tickets: Ticket,
    calls: BTreeMap<Ticket, Call>,
    /// Each with whether its tree has offline changes.
    jobs: VecDeque<(Job, bool)>,
    /// Whether the tree has offline changes, in memory or in the database, which may be behind.
    has_offline_changes: bool,
    is_syncing: bool,
    published: Tree,
    /// The last tree that it has stored; `None` once the host has lost its runtime directory.
    stored: Option<Tree>,
    /// The published tree, while the kernel may have an older one.
    unseen: Option<Tree>,
    defect: Option<Defect>,
    /// The message that [`Defect::SwapOrder`] holds back.
    held: Option<(MemberId, Bytes)>,
    view: (u64, u64),
}

/// Starts a committer with the settings of this history.
fn start_committer(
    now: Now,
    name: &str,
    tree: Tree,
    disk: &Disk,
    shown: Option<Tree>,
    env: &mut Env,
) -> Committer {
    let setup = Setup {
        review: Some(super::workload::review),
        spare_id: None,
        shown,
        abandoned: Vec::new(),
        companions: None,
    };
    let (rows, seed) = (disk.ledger().unwrap_or_default(), env.rng.below(u64::MAX));
    let mut committer = Committer::new(now, name, tree, &rows, seed, setup);
    if env.options.has_pieces() {
        committer.use_tiny_pieces();
    }
    committer
}

impl Daemon {
    /// Starts a process with an existing database.
    pub(crate) fn start(node: Node, disk: Disk, env: &mut Env, clock_ahead: u64) -> Self {
        Self::start_showing(node, disk, env, clock_ahead, None)
    }

    /// Starts the process that follows this one.
    #[must_use]
    pub(super) fn successor(&self, env: &mut Env) -> Self {
        let place = |tree: &Tree| (tree.generation(), tree.root().version);
        let is_ahead = |stored: &Tree| {
            place(stored) > place(&self.published)
                && self.disk.load().is_ok_and(|it| it.root() == stored.root())
        };
        let has_record =
            !env.options.is_legacy(self.node) && self.stored.as_ref().is_some_and(is_ahead);
        let shown = has_record.then(|| self.published.clone());
        Self {
            answers: self.answers.clone(),
            sync_ms: self.sync_ms,
            ..Self::start_showing(self.node, self.disk.clone(), env, self.clock_ahead, shown)
        }
    }

    /// The host of this stopped process goes down.
    pub(super) fn lose_runtime_dir(&mut self) {
        self.stored = None;
    }

    /// `shown`: what the last process has shown, if the database is ahead of that.
    fn start_showing(
        node: Node,
        disk: Disk,
        env: &mut Env,
        clock_ahead: u64,
        shown: Option<Tree>,
    ) -> Self {
        env.last_pid += 1;
        let member = MemberId {
            node: u32::try_from(node + 1).unwrap_or(0),
            pid: env.last_pid,
        };
        let mut tree = disk.load().unwrap_or_else(|error| {
            let text = format!("node {} cannot load its database: {error}", node + 1);
            env.check.fail("databases load", text);
            Tree::new()
        });
        shown.iter().for_each(|it| tree.continue_counters(it));
        let origin = corosync_os::clock::now();
        let now = time_of(origin, clock_ahead, env);
        let name = name_of(node);
        let address = format!("10.0.0.{}", node + 1);
        let mut status = Status::new(now.unix, member, &name, Some(&address));
        status.set_cluster(cluster_of(env.options.nodes));
        let config = if env.options.is_legacy(node) {
            Engine::Legacy(Legacy::new(tree.clone(), member, now.steady).into())
        } else {
            let committer = start_committer(now, &name, tree.clone(), &disk, shown.clone(), env);
            Engine::Current(committer.into())
        };
        let published = shown.unwrap_or_else(|| tree.clone());
        // Until a node has synchronized, its tree may be outdated.
        env.check.nodes[node].seen = published.clone();
        Self {
            node,
            member,
            status: Replicated::new(status, member),
            disk,
            disk_hangs: false,
            has_joined: false,
            has_been_in_majority: false,
            sync_ms: 0,
            synced_ms: None,
            paused: false,
            is_up: true,
            is_refused: false,
            is_offline: false,
            made_offline: None,
            clock_ahead,
            answers: Vec::new(),
            config,
            status_group: Membership::default(),
            origin,
            connected: false,
            connect_ms: env.now_ms,
            quorate: false,
            settled: Vec::new(),
            was_cut_off: true,
            is_absence_due: false,
            tick_ms: env.now_ms,
            has_input: false,
            returning: None,
            reader: None,
            drained_ms: env.now_ms,
            tickets: 0,
            calls: BTreeMap::new(),
            jobs: VecDeque::new(),
            has_offline_changes: false,
            is_syncing: false,
            published,
            stored: Some(tree),
            unseen: None,
            defect: (env.options.defect).and_then(|(it, at)| (at == node).then_some(it)),
            held: None,
            view: (0, 0),
        }
    }

    /// Kills the process.
    pub(crate) fn crash(&mut self, env: &mut Env) {
        self.is_up = false;
        self.paused = false;
        env.net.kill_process(self.member);
        env.check.nodes[self.node].has_lease = false;
        env.check.missed.quorum(self.node, &QuorumState::default());
        let calls = std::mem::take(&mut self.calls).into_values();
        self.answers
            .extend(calls.map(|call| (call.client, Answer::Unknown)));
    }

    fn now(&self, env: &Env) -> Now {
        time_of(self.origin, self.clock_ahead, env)
    }

    /// The working tree.
    #[must_use]
    pub(crate) fn tree(&self) -> &Tree {
        match &self.config {
            Engine::Current(committer) => committer.tree(),
            Engine::Legacy(legacy) => legacy.dfsm.app().tree(),
        }
    }

    /// The state of the process in the configuration group.
    #[must_use]
    pub(crate) fn mode(&self) -> Mode {
        match &self.config {
            Engine::Current(committer) => committer.mode(),
            Engine::Legacy(legacy) => legacy.dfsm.mode(),
        }
    }

    /// Whether it has offline changes, and is still busy with them or with its session.
    pub(super) fn is_amid_offline_changes(&self) -> bool {
        self.has_offline_changes && matches!(&self.config, Engine::Current(it) if !it.is_idle())
    }

    pub(super) fn members(&self) -> Vec<MemberId> {
        match &self.config {
            Engine::Current(committer) => committer.members().collect(),
            Engine::Legacy(legacy) => legacy.dfsm.members().collect(),
        }
    }

    /// Returns whether the process has something to do now.
    #[must_use]
    pub(crate) fn is_runnable(&self, env: &Env) -> bool {
        let is_due = || self.has_input || self.next_ms(env) <= env.now_ms;
        let has_events = env.net.has_events(self.node) || env.net.has_datagrams(self.node);
        self.is_up && !self.paused && (has_events || is_due())
    }

    /// Returns when the process next has something to do without an event.
    #[must_use]
    pub(crate) fn next_ms(&self, env: &Env) -> u64 {
        if !self.connected {
            return self.tick_ms.min(self.connect_ms);
        }
        let status = env.options.status.then(|| self.status_group.next_ms());
        let legacy = match &self.config {
            Engine::Current(_) => None,
            Engine::Legacy(legacy) => Some(legacy.membership.next_ms()),
        };
        status
            .into_iter()
            .chain(legacy)
            .fold(self.tick_ms, u64::min)
    }

    /// Returns whether the process is synchronized and has no pending work.
    #[must_use]
    pub(crate) fn is_settled(&self, env: &Env) -> bool {
        let is_idle = match &self.config {
            Engine::Current(it) => {
                let is_merged = |summary: Summary| summary.unmerged == 0 && !summary.is_offline;
                it.is_idle() && it.writable().is_ok() && is_merged(it.summary())
            }
            Engine::Legacy(it) => it.membership.outbox.is_empty(),
        };
        let has_status = self.status.mode() == Mode::Synced
            && self.status_group.outbox.is_empty()
            && self.status.members().count() == env.options.nodes;
        self.is_up
            && self.quorate
            && is_idle
            && self.calls.is_empty()
            && self.mode() == Mode::Synced
            && self.members().len() == env.options.nodes
            && (has_status || !env.options.status)
    }

    /// Whether its readers would notice that it has not read its messages for too long.
    #[must_use]
    pub(crate) fn was_paused(&self, env: &Env) -> bool {
        Duration::from_millis(env.now_ms - self.drained_ms) > PAUSED
    }

    /// Runs one iteration of the main loop.
    pub(crate) fn run(&mut self, env: &mut Env) {
        (self.has_input, self.was_cut_off) = (false, !self.quorate);
        if self.was_paused(env) {
            self.drained_ms = env.now_ms;
            self.with_committer(env, |committer, _| committer.handle_pause());
        }
        self.connect(env);
        self.join(env);
        for _ in 0..=env.rng.below(3) {
            self.take_event(env);
        }
        while let Some(datagram) = env.net.next_datagram(self.node, &mut env.rng) {
            self.with_committer(env, |committer, _| committer.handle_datagram(&datagram));
        }
        if !env.net.has_events(self.node) {
            self.drained_ms = env.now_ms;
        }
        let now = self.now(env);
        self.status.handle_tick(now.steady);
        if let Engine::Legacy(legacy) = &mut self.config {
            legacy.dfsm.handle_tick(now.steady);
        }
        self.advance(env);
        let group = (Group::Status, self.member);
        self.status_group.drain(env, group, &mut self.status, drop);
        self.tick_ms = env.now_ms + TICK_MS;
        if let Engine::Current(committer) = &self.config {
            let pause = committer.deadline(now).saturating_duration_since(now.at);
            pause.hash(env.trace.hasher(env.now_ms, self.node));
            self.tick_ms = env.now_ms + u64::try_from(pause.as_millis()).unwrap_or(TICK_MS).max(1);
        }
        self.check_limits(env);
    }

    fn connect(&mut self, env: &mut Env) {
        if self.connected || env.now_ms < self.connect_ms {
            return;
        }
        self.connect_ms = env.now_ms + CONNECT_MS;
        self.connected = env.net.connect(self.node);
        if self.connected {
            let member = self.member;
            self.with_committer(env, |committer, now| {
                committer.handle_connected(now, member);
                committer.handle_nodes(now, node_list(&env.options));
                if env.options.direct.is_some() {
                    let secret = [member.pid.to_le_bytes()[0]; 32];
                    committer.handle_endpoints(secret, endpoints_of(node_of(member)));
                }
            });
        }
    }

    fn join(&mut self, env: &mut Env) {
        if !self.connected {
            return;
        }
        let now = self.now(env);
        match &mut self.config {
            Engine::Current(committer) if committer.wants_join(now) => {
                committer.handle_join(now, env.net.join(Group::Config, self.member));
            }
            Engine::Current(_) => {}
            Engine::Legacy(legacy) => legacy.membership.join(env, Group::Config, self.member),
        }
        if env.options.status {
            self.status_group.join(env, Group::Status, self.member);
        }
    }

    fn take_event(&mut self, env: &mut Env) {
        if !self.connected {
            return;
        }
        if env.net.is_disconnected(self.node) {
            return self.disconnected(env);
        }
        while let Some(mut quorum) = env.net.next_quorum(self.node) {
            let data = [quorum.is_quorate.into(), quorum.ring.len() as u64];
            env.trace.add(env.now_ms, self.node, "quorum", data);
            if quorum.is_quorate && !self.quorate {
                self.returning = Some(env.check.traced());
            }
            env.check.missed.quorum(self.node, &quorum);
            let was_quorate = std::mem::replace(&mut self.quorate, quorum.is_quorate);
            self.was_cut_off |= !self.quorate;
            quorum.is_quorate |= self.defect == Some(Defect::IgnoreQuorum);
            let now = self.now(env);
            match &mut self.config {
                Engine::Current(committer) => committer.handle_quorum(now, quorum),
                Engine::Legacy(legacy) => legacy.dfsm.app_mut().set_quorate(quorum.is_quorate),
            }
            if was_quorate && !self.quorate {
                self.take_settled();
            }
        }
        let groups = if env.rng.chance(500) {
            Group::ALL
        } else {
            [Group::Status, Group::Config]
        };
        let next = |group| Some((group, env.net.next_event(self.node, group)?));
        match groups.into_iter().find_map(next) {
            Some((Group::Config, event)) => {
                let (old, mode) = (self.tree().clone(), self.mode());
                self.handle_config(env, event);
                if (mode, self.mode()) == (Mode::StartSync, Mode::Synced)
                    && self.members().len() > 1
                {
                    env.check.elected(self.tree());
                }
                if old.generation() != self.tree().generation() {
                    let is_adopted = (mode, self.mode()) == (Mode::Update, Mode::Synced);
                    env.check
                        .replaced(self.node, &old, (!is_adopted).then(|| self.tree()));
                }
            }
            Some((Group::Status, event)) => self.handle_status(env, event),
            None => {}
        }
    }

    fn disconnected(&mut self, env: &mut Env) {
        env.trace.add(env.now_ms, self.node, "disconnected", [0, 0]);
        self.connected = false;
        self.connect_ms = env.now_ms;
        self.was_cut_off = true;
        self.with_committer(env, Committer::handle_disconnected);
        env.check.missed.quorum(self.node, &QuorumState::default());
        if std::mem::take(&mut self.quorate) {
            self.take_settled();
        }
        if let Engine::Legacy(legacy) = &mut self.config {
            legacy.dfsm.app_mut().set_quorate(false);
            legacy.dfsm.restart();
            legacy.membership = Membership::default();
            legacy.abort();
        }
        self.status.restart();
        self.status.app_mut().disconnected();
        self.status_group = Membership::default();
    }

    fn handle_status(&mut self, env: &mut Env, event: Event) {
        let now = self.now(env).steady;
        match event {
            Event::Deliver { from, payload } => self.status.handle_message(now, from, &payload),
            Event::Members {
                members, joined, ..
            } => self
                .status
                .handle_membership(now, &members, !joined.is_empty()),
            _ => {}
        }
    }

    fn handle_config(&mut self, env: &mut Env, event: Event) {
        let (now, before) = (self.now(env), self.mode());
        match event {
            Event::Members {
                members,
                joined,
                view,
            } => {
                let data = [members.len() as u64, joined.len() as u64];
                env.trace.add(env.now_ms, self.node, "members", data);
                self.view = (view, 0);
                // What is answered in the old group is checked against its members.
                self.advance(env);
                if std::mem::take(&mut self.is_absence_due) {
                    self.with_committer(env, |it, _| it.handle_absence());
                }
                match &mut self.config {
                    Engine::Current(it) => it.handle_membership(now, &members, &joined),
                    Engine::Legacy(it) => {
                        it.dfsm
                            .handle_membership(now.steady, &members, !joined.is_empty());
                    }
                }
            }
            // It has no place in the order of messages, at which the trees could be compared.
            Event::SkippedRing => return self.with_committer(env, Committer::handle_skipped_ring),
            Event::BrokenRing => return self.with_committer(env, Committer::handle_broken_ring),
            Event::Absence => {
                // The real shell passes it on together with the change of members.
                self.is_absence_due = env.net.has_change_next(self.node);
                return self.with_committer(env, |it, _| it.handle_absence());
            }
            Event::Reported => return,
            Event::Breaking => {
                // From here on, the node may receive other messages than the rest, so it gets its
                // own view.
                let mixed = self.view.0.wrapping_mul(0x9E37_79B9_7F4A_7C15);
                self.view = (mixed.wrapping_add(self.member.pid.into()), 0);
            }
            Event::Deliver { from, payload } => {
                self.view.1 += 1;
                self.deliver(env, from, payload);
            }
        }
        // After a change of membership that was left out, members may differ until they are verified.
        if self.mode() == Mode::Synced && !env.options.omits_changes {
            let (view, at) = self.view;
            env.check.in_sync(self.node, view, at, self.tree());
        }
        if before != self.mode() {
            let data = [self.mode() as u64, self.tree().root().version];
            env.trace.add(env.now_ms, self.node, "mode", data);
        }
    }

    fn deliver(&mut self, env: &mut Env, from: MemberId, payload: Bytes) {
        let is_change = payload.starts_with(&[0, 0]);
        if is_change {
            let data = [self.tree().root().version, u64::from(from.node)];
            env.trace.add(env.now_ms, self.node, "change", data);
        }
        let swaps = self.defect == Some(Defect::SwapOrder) && is_change && self.held.is_none();
        if swaps && self.view.1.is_multiple_of(7) {
            self.held = Some((from, payload));
            return;
        }
        let now = self.now(env);
        for (from, payload) in [(from, payload)].into_iter().chain(self.held.take()) {
            match &mut self.config {
                Engine::Current(it) => it.handle_message(now, from, &payload),
                Engine::Legacy(it) => it.dfsm.handle_message(now.steady, from, &payload),
            }
        }
    }

    fn check_limits(&self, env: &mut Env) {
        let unsent = match &self.config {
            Engine::Current(committer) => committer.unsent(),
            Engine::Legacy(legacy) => legacy.dfsm.queued() + legacy.membership.outbox.len(),
        };
        let lens = [unsent, self.status.queued(), self.status_group.outbox.len()];
        if lens.iter().any(|len| *len > QUEUE_MAX) {
            let text = format!("node {}: queue lengths {lens:?}", self.node + 1);
            env.check.fail("queues are bounded", text);
        }
        if matches!(self.mode(), Mode::Error | Mode::VersionError) {
            env.check
                .fail("no node gives up", format!("node {} did", self.node + 1));
        }
    }

    /// Describes the node in one line.
    #[must_use]
    pub(crate) fn describe(&self, env: &Env) -> String {
        let members: Vec<String> = self.members().iter().map(MemberId::to_string).collect();
        let rules = match &self.config {
            Engine::Current(it) => format!("idle={} {:?}", u8::from(it.is_idle()), it.summary()),
            Engine::Legacy(_) => "legacy".to_owned(),
        };
        format!(
            "n{} {} up={} paused={} mode={:?} status={:?} quorate={} members=[{}] version={} \
             published={} entries={} calls={} {rules} | {}",
            self.node + 1,
            self.member,
            u8::from(self.is_up),
            u8::from(self.paused),
            self.mode(),
            self.status.mode(),
            u8::from(self.quorate),
            members.join(" "),
            self.tree().root().version,
            self.published.root().version,
            self.tree().entry_count(),
            self.calls.len(),
            env.net.describe(self.node),
        )
    }
}

fn time_of(origin: Instant, clock_ahead: u64, env: &Env) -> Now {
    let seconds = EPOCH_SECS + clock_ahead + env.now_ms / 1000;
    Now {
        at: origin + Duration::from_millis(env.now_ms),
        steady: seconds,
        unix: u32::try_from(seconds).unwrap_or(u32::MAX),
    }
}

fn node_list(options: &Options) -> NodeList {
    let node = |node: NodeInfo| group::NodeInfo {
        id: node.id,
        name: node.name,
        votes: options.votes.of([node.id as usize - 1]),
        ring0_addr: None,
    };
    NodeList {
        cluster_name: "sim".into(),
        config_version: 1,
        nodes: cluster_of(options.nodes)
            .nodes
            .into_iter()
            .map(node)
            .collect(),
    }
}

/// Returns the name of a node.
#[must_use]
pub(crate) fn name_of(node: Node) -> String {
    format!("n{}", node + 1)
}

fn cluster_of(nodes: usize) -> ClusterConfig {
    let node = |at: Node| NodeInfo {
        id: u32::try_from(at + 1).unwrap_or(0),
        name: name_of(at),
        votes: Some(1),
    };
    ClusterConfig {
        name: "sim".into(),
        version: 1,
        nodes: (0..nodes).map(node).collect(),
    }
}
