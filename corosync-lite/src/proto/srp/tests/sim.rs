//! Simulates a network of ring protocol cores in virtual time, deterministic for a seed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::checker::{Checker, Process};
use crate::proto::srp::random::Random;
use crate::proto::srp::{Config, Destination, Event, Lane, Output, Phase, Srp, Stats};
use crate::wire::srp::{Message, NodeId, RingId};

/// Number of steps shown in a failure report.
const TRACE_LEN: usize = 300;
/// Number of datagrams recorded for replay.
const RECORDED_MAX: usize = 2000;
/// Number of datagrams queued for a suspended process, as in a socket buffer.
const SOCKET_LEN_MAX: usize = 500;

impl Random {
    /// Returns true with a probability of `permille` in 1000.
    pub(super) fn chance(&mut self, permille: u64) -> bool {
        self.below(1000) < permille
    }
}

/// Network faults.
#[derive(Clone, Copy, Debug)]
pub(super) struct NetworkConditions {
    pub(super) loss: u64,
    pub(super) duplicate: u64,
    /// Datagrams that take up to 200 times as long.
    pub(super) slow: u64,
    /// Old datagrams that are replayed.
    pub(super) replay: u64,
    pub(super) delay_us_max: u64,
}

impl NetworkConditions {
    pub(super) const GOOD: Self = Self {
        loss: 0,
        duplicate: 0,
        slow: 0,
        replay: 0,
        delay_us_max: 200,
    };
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Happening {
    Arrival { to: NodeId, datagram: Bytes },
    Wake { node: NodeId },
}

#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) srp: Option<Srp>,
    pub(super) life: u32,
    stored_ring_seq: u64,
    stopped: bool,
    pub(super) socket: VecDeque<Bytes>,
    wake_at: Option<u64>,
    synced: BTreeSet<NodeId>,
    sent: u64,
    pub(super) regular: Option<(RingId, Vec<NodeId>)>,
    pub(super) delivered: u64,
}

impl Node {
    pub(super) fn process(&self, node: NodeId) -> Process {
        let life = self.life;
        Process { node, life }
    }
}

/// The simulated cluster.
#[derive(Debug)]
pub(super) struct Sim {
    base: Instant,
    /// Nanoseconds since `base`.
    pub(super) now: u64,
    pub(super) random: Random,
    pub(super) conditions: NetworkConditions,
    config: Config,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    /// The partition of each node; only nodes with the same number can reach each other.
    pub(super) side: BTreeMap<NodeId, u8>,
    agenda: BinaryHeap<Reverse<(u64, u64, Happening)>>,
    counter: u64,
    /// All datagrams sent so far, up to a limit.
    pub(super) recorded: Vec<Bytes>,
    pub(super) checker: Checker,
    pub(super) trace: VecDeque<String>,
    /// Hash of all events.
    pub(super) digest: u64,
    pub(super) queued_max: usize,
    /// Whether the trace contains every datagram.
    pub(super) is_verbose: bool,
    /// Drops datagrams for which it returns true.
    pub(super) filter: Option<Filter>,
    /// All events with their time in microseconds.
    pub(super) journal: Vec<(u64, NodeId, Event)>,
    /// Number of datagrams sent to other nodes.
    pub(super) sent: u64,
    /// Datagrams per 1000 in which one byte is changed.
    pub(super) mangled: u64,
    /// Disables the checker, because stored numbers were lost or datagrams corrupted.
    pub(super) is_unchecked: bool,
}

/// From, to, datagram.
pub(super) type Filter = fn(NodeId, NodeId, &[u8]) -> bool;

fn fnv(digest: u64, bytes: &[u8]) -> u64 {
    let step = |digest: u64, byte: &u8| (digest ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3);
    bytes.iter().fold(digest, step)
}

impl Sim {
    pub(super) fn new(seed: u64, node_count: u32, config: Config) -> Self {
        let ids = || (1..=node_count).map(NodeId);
        Self {
            base: crate::clock::now(),
            now: 0,
            random: Random(seed),
            conditions: NetworkConditions::GOOD,
            config,
            nodes: ids().map(|id| (id, Node::default())).collect(),
            side: ids().map(|id| (id, 0)).collect(),
            agenda: BinaryHeap::new(),
            counter: 0,
            recorded: Vec::new(),
            checker: Checker::default(),
            trace: VecDeque::new(),
            digest: 0,
            queued_max: 0,
            is_verbose: false,
            filter: None,
            journal: Vec::new(),
            sent: 0,
            mangled: 0,
            is_unchecked: false,
        }
    }

    pub(super) fn time(&self) -> Instant {
        self.base + Duration::from_nanos(self.now)
    }

    fn note(&mut self, line: String) {
        self.digest = fnv(self.digest, line.as_bytes());
        if self.trace.len() == TRACE_LEN {
            self.trace.pop_front();
        }
        self.trace
            .push_back(format!("{:>10} {line}", self.now / 1000));
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    pub(super) fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    pub(super) fn stats(&self, id: u32) -> &Stats {
        self.nodes[&NodeId(id)].srp.as_ref().unwrap().stats()
    }

    pub(super) fn start(&mut self, id: NodeId) -> Result<(), String> {
        let (now, seed, config) = (self.time(), self.random.next(), self.config.clone());
        let node = self.nodes.get_mut(&id).unwrap();
        if node.srp.is_some() {
            return Ok(());
        }
        let mut srp = Srp::new(config, id, node.stored_ring_seq, seed);
        srp.start(now);
        node.life += 1;
        node.srp = Some(srp);
        node.stopped = false;
        node.synced.clear();
        node.regular = None;
        self.note(format!("{id} starts"));
        self.run_outputs(id)
    }

    /// Crashes the process; unsaved state is lost.
    pub(super) fn crash(&mut self, id: NodeId) {
        let node = self.node(id);
        node.srp = None;
        node.socket.clear();
        node.wake_at = None;
        self.note(format!("{id} crashes"));
    }

    pub(super) fn leave(&mut self, id: NodeId) -> Result<(), String> {
        self.note(format!("{id} leaves"));
        if let Some(srp) = self.nodes.get_mut(&id).and_then(|node| node.srp.as_mut()) {
            srp.leave();
        }
        self.run_outputs(id)?;
        self.crash(id);
        Ok(())
    }

    /// Suspends a process without killing it.
    pub(super) fn stop(&mut self, id: NodeId) {
        self.node(id).stopped = true;
        self.note(format!("{id} is stopped"));
    }

    pub(super) fn resume(&mut self, id: NodeId) -> Result<(), String> {
        let timers_first = self.random.chance(500);
        let now = self.time();
        self.note(format!("{id} goes on"));
        let node = self.nodes.get_mut(&id).unwrap();
        node.stopped = false;
        let socket = std::mem::take(&mut node.socket);
        if timers_first && let Some(srp) = &mut node.srp {
            srp.handle_timeout(now);
        }
        self.run_outputs(id)?;
        for datagram in socket {
            self.arrive(id, datagram)?;
        }
        self.run_outputs(id)
    }

    /// Submits a message that contains its sender.
    pub(super) fn submit(&mut self, id: NodeId, len: usize) -> Result<(), String> {
        let now = self.time();
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(srp) = node.srp.as_mut().filter(|_| !node.stopped) else {
            return Ok(());
        };
        let mut frame = format!("M {id} {} {} ", node.life, node.sent).into_bytes();
        frame.resize(frame.len() + len, b'x');
        let frame = Bytes::from(frame);
        if srp.mcast(now, Lane::Ordinary, frame.clone()).is_ok() {
            node.sent += 1;
            self.checker.submitted(node.process(id), frame);
        }
        self.run_outputs(id)
    }

    /// Runs all events within `duration`.
    pub(super) fn run(&mut self, duration: Duration) -> Result<(), String> {
        let end = self.now + u64::try_from(duration.as_nanos()).unwrap();
        while let Some(Reverse((at, _, _))) = self.agenda.peek()
            && *at <= end
        {
            let Some(Reverse((at, _, happening))) = self.agenda.pop() else {
                break;
            };
            self.now = self.now.max(at);
            match happening {
                Happening::Arrival { to, datagram } => self.arrive(to, datagram)?,
                Happening::Wake { node } => self.wake(node)?,
            }
        }
        self.now = end;
        Ok(())
    }

    fn wake(&mut self, id: NodeId) -> Result<(), String> {
        let (now, nanos) = (self.time(), self.now);
        let node = self.nodes.get_mut(&id).unwrap();
        if node.wake_at == Some(nanos) {
            node.wake_at = None;
        }
        let Some(srp) = node.srp.as_mut().filter(|_| !node.stopped) else {
            return Ok(());
        };
        srp.handle_timeout(now);
        self.run_outputs(id)
    }

    /// Delivers a datagram to a node at once.
    pub(super) fn arrive(&mut self, id: NodeId, datagram: Bytes) -> Result<(), String> {
        let now = self.time();
        let Some(node) = self.nodes.get_mut(&id) else {
            return Ok(());
        };
        if node.stopped {
            if node.socket.len() < SOCKET_LEN_MAX {
                node.socket.push_back(datagram);
            }
            return Ok(());
        }
        let Some(srp) = &mut node.srp else {
            return Ok(());
        };
        let result = srp.handle_datagram(now, &datagram);
        if self.is_verbose {
            self.note(format!(
                "{id} < {:?}: {result:?}",
                Message::decode(&datagram)
            ));
        } else {
            let bytes = [
                u8::try_from(id.0).unwrap_or(u8::MAX),
                u8::from(result.is_ok()),
            ];
            self.digest = fnv(fnv(self.digest, &bytes), &datagram);
        }
        self.run_outputs(id)
    }

    /// Executes a node's outputs.
    fn run_outputs(&mut self, id: NodeId) -> Result<(), String> {
        let now = self.time();
        while let Some(node) = self.nodes.get_mut(&id)
            && let Some(srp) = &mut node.srp
        {
            self.queued_max = self.queued_max.max(srp.queued());
            let Some(output) = srp.poll_output() else {
                break;
            };
            match output {
                Output::Persist(seq) => {
                    if seq <= node.stored_ring_seq {
                        return Err(format!("{id}: ring sequence {seq} was used before"));
                    }
                    node.stored_ring_seq = seq;
                }
                Output::Transmit(transmit) => match transmit.to {
                    Destination::Node(to) if to == id => {
                        let result = srp.handle_datagram(now, &transmit.datagram);
                        self.digest = fnv(self.digest, &[u8::from(result.is_ok())]);
                    }
                    Destination::Node(to) => self.send(id, to, &transmit.datagram),
                    Destination::Others => {
                        for to in self.ids() {
                            if to != id {
                                self.send(id, to, &transmit.datagram);
                            }
                        }
                    }
                },
                Output::Event(event) => self.take_event(id, &event)?,
            }
        }
        self.plan_wake(id);
        Ok(())
    }

    fn plan_wake(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(at) = node.srp.as_ref().and_then(Srp::poll_timeout) else {
            return;
        };
        let at = u64::try_from((at - self.base).as_nanos())
            .unwrap()
            .max(self.now);
        if node.wake_at.is_none_or(|planned| at < planned) && !node.stopped {
            node.wake_at = Some(at);
            self.schedule(at, Happening::Wake { node: id });
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, datagram: &Bytes) {
        if self.recorded.len() < RECORDED_MAX {
            self.recorded.push(datagram.clone());
        }
        if self.conditions.replay > 0 && self.random.chance(self.conditions.replay) {
            let old = self.random.below(self.recorded.len() as u64);
            let old = self.recorded[usize::try_from(old).unwrap()].clone();
            self.post(to, old);
        }
        self.sent += 1;
        let is_filtered = self
            .filter
            .is_some_and(|is_lost| is_lost(from, to, datagram));
        let is_cut = self.side.get(&from) != self.side.get(&to) || is_filtered;
        if is_cut || self.random.chance(self.conditions.loss) {
            return;
        }
        if self.random.chance(self.conditions.duplicate) {
            self.post(to, datagram.clone());
        }
        if self.mangled > 0 && self.random.chance(self.mangled) {
            let mut bytes = datagram.to_vec();
            let at = usize::try_from(self.random.below(bytes.len() as u64)).unwrap();
            bytes[at] ^= 1 << self.random.below(8);
            return self.post(to, Bytes::from(bytes));
        }
        self.post(to, datagram.clone());
    }

    /// Deletes the node's stored state.
    pub(super) fn wipe(&mut self, id: NodeId) {
        self.node(id).stored_ring_seq = 0;
    }

    fn post(&mut self, to: NodeId, datagram: Bytes) {
        let mut delay = 20 + self.random.below(self.conditions.delay_us_max);
        if self.random.chance(self.conditions.slow) {
            delay *= 1 + self.random.below(200);
        }
        self.schedule(self.now + delay * 1000, Happening::Arrival { to, datagram });
    }

    fn schedule(&mut self, at: u64, happening: Happening) {
        self.counter += 1;
        self.agenda.push(Reverse((at, self.counter, happening)));
    }

    /// A minimal upper layer: after each configuration every member sends one message, and ordinary
    /// messages continue when those of all members have arrived.
    fn take_event(&mut self, id: NodeId, event: &Event) -> Result<(), String> {
        if !matches!(event, Event::Deliver(_)) {
            self.note(format!("{id} {event:?}"));
        }
        self.journal.push((self.now / 1000, id, event.clone()));
        let now = self.time();
        let node = self.nodes.get_mut(&id).unwrap();
        let process = node.process(id);
        let Some(srp) = &mut node.srp else {
            return Ok(());
        };
        match event {
            Event::Regular { ring, members, .. } => {
                node.synced.clear();
                node.regular = Some((*ring, members.clone()));
                let stale = srp.take_unsent(Lane::Sync);
                if stale.iter().any(|frame| !frame.starts_with(b"S ")) {
                    return Err(format!(
                        "{id}: an ordinary frame was queued for the sync phase"
                    ));
                }
                let frame = Bytes::from(format!("S {ring} {id} {}", node.life));
                srp.mcast(now, Lane::Sync, frame)
                    .map_err(|error| format!("{id}: sync message refused: {error}"))?;
            }
            Event::Deliver(delivered) => {
                node.delivered += 1;
                if let Some((ring, members)) = &node.regular
                    && delivered.frame.starts_with(format!("S {ring} ").as_bytes())
                {
                    node.synced.insert(delivered.sender);
                    if node.synced.len() == members.len() {
                        srp.sync_done(now, *ring);
                    }
                }
            }
            _ => {}
        }
        if self.is_unchecked {
            Ok(())
        } else {
            self.checker.note(process, event)
        }
    }

    /// Whether all nodes are running in one ring and have completed the sync phase.
    pub(super) fn is_whole(&self) -> bool {
        let is_behind = |node: &Node| node.srp.as_ref().is_some_and(|srp| !srp.is_synchronizing());
        self.is_one_ring() && self.nodes.values().all(is_behind)
    }

    /// Whether all nodes are running in one ring.
    pub(super) fn is_one_ring(&self) -> bool {
        let all = self.ids();
        let rings: BTreeSet<_> = self.nodes.values().map(|node| &node.regular).collect();
        let is_ready = |node: &Node| {
            node.srp
                .as_ref()
                .is_some_and(|srp| srp.phase() == Phase::Operational)
        };
        rings.len() == 1
            && rings
                .into_iter()
                .flatten()
                .all(|(_, members)| *members == all)
            && self.nodes.values().all(is_ready)
    }

    /// One status line per node.
    pub(super) fn status(&self) -> String {
        let mut lines = String::new();
        for (id, node) in &self.nodes {
            let srp = node.srp.as_ref();
            let line = srp.map(|srp| (srp.phase(), srp.ring(), srp.queued(), srp.stats().clone()));
            lines.push_str(&format!("{id}: {line:?} {:?}\n", node.regular));
        }
        lines
    }
}
