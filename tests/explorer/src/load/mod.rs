//! A large cluster on one machine, where every message costs CPU time. It shows whether load makes more load.
//!
//! The daemons take turns, and the clock advances by what each turn costs. Every node renews a lock and replaces its
//! status every five seconds, as HA does. For a while, a burst makes the machine slower, or hits some daemons.

mod tally;

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use bytes::Bytes;
use clap::ValueEnum;
use pmxcfs::{
    dcdb::{
        arrival::Arrival,
        commit::{Now, QuorumState, Request},
    },
    group::{GroupEvent, GroupName},
    memdb::{Op, Stamp, Tree},
    timing::PAUSED,
    wire::MemberId,
};
use rng::Rng;

pub use self::tally::Tally;
use crate::{
    daemon::{Daemon, Input, Runtime, Turn, node_id, node_list},
    disk::Disk,
};

/// Time between two rounds of a node.
const INTERVAL: Duration = Duration::from_secs(5);

/// The costs in microseconds, on a machine for 50 nodes. A message in the ring is paid for each member, and includes the
/// rounds of the token. They keep the machine about as busy as two cores are in `bench large`.
const TURN: u64 = 30;
const MESSAGE: u64 = 120;
const DATAGRAM: u64 = 10;
const TRANSACTION: u64 = 100;

/// What happens to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Burst {
    /// The machine is ten times slower
    Slow,
    /// All nodes write without a pause
    Writes,
    /// One daemon hangs
    Hang,
    /// A third of the daemons restarts, one right after the other
    Restarts,
    /// A third of the hosts fail, and boot one each second
    Boots,
}

#[derive(Debug)]
struct Node {
    daemon: Daemon,
    disk: Disk,
    arrival: Arrival,
    /// Whether it is a member of the group of arrivals.
    is_queued: bool,
    ran_at: Duration,
    wakes_at: Duration,
    /// When its round has begun, or the next one begins.
    round_at: Duration,
    /// The rest of that round. The first change is under way.
    round: VecDeque<Op>,
    /// Whether its host is off. It boots when it wakes.
    is_off: bool,
}

/// The cluster and its machine.
#[derive(Debug)]
pub struct Load {
    nodes: Vec<Node>,
    count: usize,
    origin: Instant,
    elapsed: Duration,
    processes: u32,
    burst: Option<Burst>,
    rng: Rng,
    tally: Tally,
}

fn lock_of(node: usize) -> Bytes {
    format!("priv/lock/n{node}").into()
}

fn round_of(node: usize, time: Duration) -> VecDeque<Op> {
    let renew = Op::Mtime {
        path: lock_of(node),
        mtime: u32::MAX,
    };
    let save = Op::Save {
        path: format!("status-{node}").into(),
        data: time.as_micros().to_string().into(),
    };
    [renew, save].into()
}

impl Load {
    /// So many nodes, whose daemons are about to start with the same tree.
    #[must_use]
    pub fn new(count: usize, seed: u64) -> Self {
        let mut tree = Tree::new();
        let dirs = ["priv", "priv/lock"].map(|it| (it.into(), 1)).into_iter();
        for (path, writer) in dirs.chain((0..count).map(|it| (lock_of(it), node_id(it)))) {
            tree.apply(&Op::Mkdir { path }, Stamp { writer, mtime: 1 });
        }
        let mut load = Self {
            nodes: Vec::new(),
            count,
            origin: corosync_os::clock::now(),
            elapsed: Duration::ZERO,
            processes: 0,
            burst: None,
            rng: Rng::new(seed),
            tally: Tally::default(),
        };
        load.nodes = (0..count)
            .map(|at| load.start(at, Disk::new(tree.clone())))
            .collect();
        load.report_ring();
        load
    }

    fn now(&self) -> Now {
        Now {
            at: self.origin + self.elapsed,
            steady: self.elapsed.as_secs(),
            unix: 1,
        }
    }

    fn start(&mut self, at: usize, disk: Disk) -> Node {
        self.processes += 1;
        let member = MemberId {
            node: node_id(at),
            pid: self.processes,
        };
        let nodes = node_list(self.count, |_| 1);
        let mut arrival = Arrival::default();
        let (quorate, members) = (true, Vec::new());
        let quorum = GroupEvent::Quorum { quorate, members };
        for event in [GroupEvent::NodeList(nodes.clone()), quorum] {
            arrival.handle_event(self.now().at, &event);
        }
        let daemon = Daemon::start(self.now(), nodes, member, &disk, &mut Runtime::default());
        Node {
            daemon,
            disk,
            arrival,
            is_queued: false,
            ran_at: self.elapsed,
            wakes_at: self.elapsed,
            round_at: self.next_slot(at),
            round: VecDeque::new(),
            is_off: false,
        }
    }

    fn quorum(&self) -> Input {
        let hosts = (0..self.count).filter(|at| !self.nodes[*at].is_off);
        Input::Quorum(QuorumState {
            is_quorate: true,
            is_forced: false,
            ring: hosts.map(node_id).collect(),
        })
    }

    fn report_ring(&mut self) {
        let quorum = self.quorum();
        for node in self.nodes.iter_mut().filter(|it| !it.is_off) {
            node.daemon.receive(quorum.clone());
        }
    }

    /// Switches a third of the hosts off, until one second after the other.
    fn fail_third(&mut self) {
        for (node, seconds) in self.nodes[..self.count / 3].iter_mut().zip(1..) {
            (node.is_off, node.wakes_at) = (true, self.elapsed + Duration::from_secs(seconds));
            (node.daemon.is_joined, node.daemon.is_stalled) = (false, true);
        }
        self.report_ring();
        self.regroup();
    }

    /// The rounds of all nodes are spread evenly over the interval.
    fn next_slot(&self, at: usize) -> Duration {
        let mut slot = INTERVAL * node_id(at) / node_id(self.count - 1);
        while slot < self.elapsed {
            slot += INTERVAL;
        }
        slot
    }

    /// Lets so many seconds pass, or as many as the boots take, and returns what has happened in them.
    pub fn run(&mut self, burst: Option<Burst>, seconds: u64) -> Tally {
        let boots = self.count as u64 / 3 * u64::from(burst == Some(Burst::Boots));
        let end = self.elapsed + Duration::from_secs(seconds.max(boots + 1));
        self.burst = burst;
        for at in (0..self.count / 3).filter(|_| burst == Some(Burst::Restarts)) {
            self.nodes[at] = self.start(at, self.nodes[at].disk.clone());
            let quorum = self.quorum();
            self.nodes[at].daemon.receive(quorum);
            self.regroup();
        }
        if burst == Some(Burst::Boots) {
            self.fail_third();
        }
        let running = usize::from(burst == Some(Burst::Hang))..self.count;
        while self.elapsed < end {
            let is_due = |it: &Node| {
                it.daemon.is_runnable() && it.arrival.may_join() || it.wakes_at <= self.elapsed
            };
            let mut due = Vec::from_iter(running.clone().filter(|at| is_due(&self.nodes[*at])));
            if due.is_empty() {
                let timers = running.clone().map(|at| self.nodes[at].wakes_at);
                self.elapsed = timers.fold(end, Duration::min);
            }
            while !due.is_empty() {
                let at = due.swap_remove(self.rng.index(due.len()));
                // No scheduler is quite fair.
                if self.rng.chance(800) {
                    self.turn(at);
                }
            }
        }
        for node in &self.nodes[running] {
            self.tally.round(self.elapsed.saturating_sub(node.round_at));
        }
        std::mem::take(&mut self.tally)
    }

    fn turn(&mut self, at: usize) {
        if self.nodes[at].is_off {
            self.nodes[at] = self.start(at, self.nodes[at].disk.clone());
            self.report_ring();
        }
        self.queue(at);
        let (now, node) = (self.now(), &mut self.nodes[at]);
        let queued_until = (node.arrival.deadline()).map_or(Duration::MAX, |it| it - self.origin);
        if !node.arrival.may_join() {
            node.wakes_at = queued_until;
            return;
        }
        if self.elapsed - std::mem::replace(&mut node.ran_at, self.elapsed) > PAUSED {
            node.daemon.core.handle_pause();
        }
        let was_joined = node.daemon.is_joined;
        let turn = node.daemon.turn(now, &mut node.disk);
        node.wakes_at = queued_until.min(node.daemon.core.deadline(now) - self.origin);
        let has_regrouped = node.daemon.is_joined != was_joined;
        let (from, members) = (node.daemon.member, node.daemon.listed.clone());
        turn.transmit(
            from,
            &members,
            self.nodes.iter_mut().map(|it| &mut it.daemon),
        );
        if has_regrouped {
            self.regroup();
        }
        self.call(at, &turn);
        self.pay(&turn);
    }

    /// Lets a daemon join or leave the group of arrivals.
    fn queue(&mut self, at: usize) {
        let (now, node) = (self.now().at, &mut self.nodes[at]);
        node.arrival.advance(now, node.daemon.has_write_bits());
        let is_queued = node.arrival.is_in_queue();
        if std::mem::replace(&mut node.is_queued, is_queued) != is_queued {
            let left = Vec::from_iter((!is_queued).then_some(node.daemon.member));
            self.report_members(GroupName::Arrivals, |it| it.is_queued, left);
        }
    }

    /// Tells the members of a group who they are, and returns them.
    fn report_members(
        &mut self,
        group: GroupName,
        is_member: fn(&Node) -> bool,
        left: Vec<MemberId>,
    ) -> Vec<MemberId> {
        let members = self.nodes.iter().filter(|it| is_member(it));
        let (now, members) = (
            self.now().at,
            Vec::from_iter(members.map(|it| it.daemon.member)),
        );
        let event = GroupEvent::Confchg {
            group,
            members: members.clone(),
            left,
            joined: Vec::new(),
        };
        for node in self.nodes.iter_mut().filter(|it| is_member(it)) {
            node.arrival.handle_event(now, &event);
        }
        members
    }

    /// Makes the next change of a node's round, if that is due.
    fn call(&mut self, at: usize, turn: &Turn) {
        let (now, slot) = (self.now(), self.next_slot(at));
        let node = &mut self.nodes[at];
        let mut may_call = turn.answer.is_some();
        if may_call && node.round.pop_front().is_some() && node.round.is_empty() {
            self.tally.round(self.elapsed - node.round_at);
            node.round_at = if self.burst == Some(Burst::Writes) {
                self.elapsed
            } else {
                slot
            };
        }
        if node.round_at > self.elapsed {
            node.wakes_at = node.wakes_at.min(node.round_at);
        } else if node.round.is_empty() && node.daemon.has_write_bits() {
            (node.round, may_call) = (round_of(at, self.elapsed), true);
        }
        if let Some(op) = node.round.front().filter(|_| may_call) {
            let request = Request::Change(op.clone(), node.daemon.shown.generation());
            node.daemon.core.handle_request(now, request);
            node.daemon.is_woken = true;
        }
    }

    /// Advances the clock. The usual work grows with the square of the nodes, and so does the machine.
    fn pay(&mut self, turn: &Turn) {
        let count = self.count as u64;
        let cost = TURN
            + MESSAGE * (count - 1) * turn.messages.len() as u64
            + DATAGRAM * turn.datagrams.len() as u64
            + TRANSACTION * u64::from(turn.has_acted);
        let slowness = if self.burst == Some(Burst::Slow) {
            10
        } else {
            1
        };
        self.elapsed += Duration::from_nanos(1000 * cost * slowness * 50 * 50 / (count * count));
        self.tally.count(turn);
    }

    fn regroup(&mut self) {
        let all = self.report_members(GroupName::Config, |it| it.daemon.is_joined, Vec::new());
        self.nodes.iter_mut().for_each(|it| it.daemon.list(&all));
    }
}
