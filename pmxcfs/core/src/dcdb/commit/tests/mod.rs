//! Scripted scenarios for what the simulator does not check: time limits, which error a caller
//! gets, and what the shell and the administrator are told.

mod absent;
mod answers;
mod cluster_id;
mod direct;
mod disks;
mod dropouts;
mod examples;
mod ha;
mod idle;
mod large_groups;
mod left_out;
mod lost_databases;
mod members;
mod missed_terms;
mod offline;
mod pieces;
mod readiness;
mod receipts;
mod released;
mod repairs;
mod resent;
mod returns;
mod review;
mod running;
mod saves;
mod sick;
mod skipped_rings;
mod slow;
mod too_old;
mod transcript;
mod unproven;
mod unshown;
mod up_to_date;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use self::transcript::Transcript;
use super::*;
use crate::{
    dcdb::{LedgerEdit, StorageError, lineage::Standing},
    dfsm::Dfsm,
    group::{McastError, NodeInfo, NodeList},
    memdb::{Op, Stamp},
    wire::{
        dfsm::Message,
        lineage::{Lineage, OfflineKind},
    },
};

/// An input from the network.
enum Input {
    Members(Vec<MemberId>, Vec<MemberId>),
    Message(MemberId, Bytes),
    Datagram(Bytes),
}

/// A committer with its shell.
struct Node {
    id: u32,
    core: Committer,
    /// The nodes whose daemons it reaches, and the members that it was last told of.
    reaches: Vec<u32>,
    members: Vec<MemberId>,
    /// The result of jobs and syncs; `None` while the disk hangs.
    disk: Option<Result<(), StorageError>>,
    /// After this many more syncs, they hang.
    syncs_left: u32,
    has_slow_readers: bool,
    /// The messages and membership changes that wait while the process is paused.
    paused: Option<Vec<Input>>,
    loses_hellos: bool,
    /// Whether the other members get its claims as those of release 0.1.6.
    is_too_old: bool,
    /// Whether it gets all claims with a level, and so plays a member that works with release 0.1.6.
    accepts_too_old: bool,
    /// Whether all members get its claims as those of release 0.1.7.
    has_older_level: bool,
    /// Outputs that wait for the disk or the readers.
    held: Vec<Output>,
    was_writable: bool,
    /// The message with which it has announced its return.
    last_message: Option<Bytes>,
    shown: Option<Box<Publication>>,
    /// The rows that its jobs have put into the ledger, oldest first.
    rows: Vec<LedgerRow>,
}

impl Node {
    /// Lets it take one step, and returns the messages that it sends instead of delivering them.
    fn step_unheard(&mut self, now: Now) -> Vec<Bytes> {
        let mut sent = Vec::new();
        self.core.advance(now, &mut |message| {
            sent.push(message.clone());
            Ok(())
        });
        sent
    }

    /// One of `count` nodes, whose daemon starts with this database.
    fn new(now: Now, id: u32, count: u32, tree: Tree, rows: &[LedgerRow]) -> Self {
        Self::with_setup(now, id, count, tree, rows, setup())
    }

    fn with_setup(
        now: Now,
        id: u32,
        count: u32,
        tree: Tree,
        rows: &[LedgerRow],
        setup: Setup,
    ) -> Self {
        let seed = u64::from(count * id) + (now.steady << 8);
        let mut core = Committer::new(now, &format!("n{id}"), tree, rows, seed, setup);
        core.handle_connected(now, member(id));
        core.handle_nodes(now, node_list(count));
        Self {
            id,
            core,
            reaches: Vec::new(),
            members: Vec::new(),
            disk: Some(Ok(())),
            syncs_left: u32::MAX,
            has_slow_readers: false,
            paused: None,
            loses_hellos: false,
            is_too_old: false,
            accepts_too_old: false,
            has_older_level: false,
            held: Vec::new(),
            was_writable: false,
            last_message: None,
            shown: None,
            rows: Vec::new(),
        }
    }

    fn receive(&mut self, now: Now, event: Input) {
        match (&mut self.paused, event) {
            (Some(missed), event) => missed.push(event),
            (None, Input::Members(all, new)) => self.core.handle_membership(now, &all, &new),
            (None, Input::Datagram(datagram)) => self.core.handle_datagram(&datagram),
            (None, Input::Message(from, message)) => self.core.handle_message(now, from, &message),
        }
    }

    fn shows(&self, path: &str) -> bool {
        let tree = self.shown.as_ref().map(|it| &it.tree);
        tree.is_some_and(|it| it.find(path.as_bytes()).is_some())
    }

    /// Carries out the outputs, and adds those of interest to `events`. False if there were none.
    fn serve(&mut self, now: Now, events: &mut Vec<String>) -> bool {
        let (mut outputs, core) = (std::mem::take(&mut self.held), &mut self.core);
        outputs.extend(std::iter::from_fn(|| core.poll()));
        let count = outputs.len();
        let mut note = |text: &str| events.push(format!("n{} {text}", self.id));
        if std::mem::replace(&mut self.was_writable, core.writable().is_ok()) != self.was_writable {
            note(if self.was_writable { "rw" } else { "ro" });
        }
        for output in outputs {
            match (output, self.disk.clone()) {
                (Output::Publish(it), _) if !self.has_slow_readers => {
                    core.handle_seen(it.tree.generation(), it.tree.root().version);
                    self.shown = Some(it);
                }
                (Output::Store(job), Some(result)) => {
                    job.keeps_copy.then(|| note("copy"));
                    self.rows.extend(written(job.edits));
                    core.handle_stored(now, result);
                }
                (Output::Sync, Some(result)) if self.syncs_left > 0 => {
                    self.syncs_left -= 1;
                    core.handle_synced(now, result);
                }
                (Output::Answer(_, Ok(_)), _) => note("done"),
                (Output::Answer(_, Err(error)), _) => {
                    note(&format!("{:?}", nix::Error::from_raw(error.errno())));
                }
                (Output::Conf(_, reload), _) => note(if reload { "reload" } else { "conf" }),
                (Output::Leave(last), _) => {
                    self.last_message = last.filter(|_| core.member.readiness.refusal().is_none());
                    note("leaves");
                }
                (Output::Synchronized, _) => note("session"),
                (Output::Log(Severity::DaemonLog, _), _) => {}
                (Output::Log(severity, _), _) => note(&format!("{severity:?}")),
                (output, _) => self.held.push(output),
            }
        }
        self.held.len() < count
    }

    fn lineage(&self) -> &Lineage {
        self.core.member.participant.standing().lineage()
    }
}

/// Nodes on a network that has no delay, unless a test sets one.
struct Cluster {
    nodes: Vec<Node>,
    now: Now,
    /// What the messaging daemons answer to a message, and whether they then drop it.
    sending: Result<(), McastError>,
    is_dropping: bool,
    /// Whether they are too busy for the entries of the leader's tree.
    refuses_updates: bool,
    messages: usize,
    /// How many of them were states.
    states: usize,
    /// The length of the longest message.
    longest: usize,
    /// The node to which no datagram gets through.
    blocked: Option<u32>,
    datagrams: usize,
    /// How long a datagram takes, and those that are under way.
    latency: Duration,
    under_way: VecDeque<(Instant, Datagram)>,
    /// The speed of the ring, if it is limited, and the messages in it with their times of arrival.
    bytes_per_ms: Option<u64>,
    in_ring: VecDeque<(Instant, MemberId, Bytes)>,
    transcript: Option<Transcript>,
}

/// How a daemon starts, unless a test says otherwise.
fn setup() -> Setup {
    Setup {
        review: Some(review::review),
        spare_id: None,
        shown: None,
        abandoned: Vec::new(),
        companions: None,
    }
}

/// The start after a daemon that was killed while it showed this tree.
fn showing(tree: &Tree) -> Setup {
    let shown = Some(tree.clone());
    Setup { shown, ..setup() }
}

/// The start after a C daemon that was writable, and alone.
fn after_c_daemon() -> Setup {
    let companions = Some(Vec::new());
    Setup {
        companions,
        ..setup()
    }
}

/// The rows that edits leave in an empty ledger.
fn written(edits: Vec<LedgerEdit>) -> Vec<LedgerRow> {
    let rows = edits.into_iter().filter_map(|edit| match edit {
        LedgerEdit::Put(row) => Some(row),
        _ => None,
    });
    rows.collect()
}

fn member(node: u32) -> MemberId {
    MemberId { node, pid: 1 }
}

fn node_list(count: u32) -> NodeList {
    let node = |id| NodeInfo {
        id,
        name: format!("n{id}"),
        votes: 1,
        ring0_addr: None,
    };
    NodeList {
        config_version: count.into(),
        nodes: (1..=count).map(node).collect(),
        ..NodeList::default()
    }
}

impl Cluster {
    /// Nodes 1 to `count`, synchronized.
    fn new(count: u32) -> Self {
        let now = Now {
            at: corosync_os::clock::now(),
            steady: 0,
            unix: 1,
        };
        let node = |id| Node::new(now, id, count, Tree::new(), &[]);
        let nodes = (1..=count).map(node).collect();
        let mut cluster = Self {
            nodes,
            now,
            sending: Ok(()),
            is_dropping: false,
            refuses_updates: false,
            messages: 0,
            states: 0,
            longest: 0,
            blocked: None,
            datagrams: 0,
            latency: Duration::ZERO,
            under_way: VecDeque::new(),
            bytes_per_ms: None,
            in_ring: VecDeque::new(),
            transcript: None,
        };
        let all: Vec<u32> = (1..=count).collect();
        cluster.form(&all, &all).wait(1);
        cluster
    }

    fn node(&mut self, id: u32) -> &mut Node {
        &mut self.nodes[id as usize - 1]
    }

    /// The daemons of `ids` meet, on the hosts of `ring`.
    fn form(&mut self, ids: &[u32], ring: &[u32]) -> &mut Self {
        let quorum = QuorumState {
            is_quorate: 2 * ring.len() > self.nodes.len(),
            is_forced: false,
            ring: ring.to_vec(),
        };
        for node in self.nodes.iter_mut().filter(|it| ids.contains(&it.id)) {
            node.reaches = ids.to_vec();
            node.core.handle_quorum(self.now, quorum.clone());
        }
        self
    }

    /// Restarts a daemon that has stored everything. In between, `edit` changes its database.
    fn restart(&mut self, id: u32, edit: impl FnOnce(&mut Tree, &mut Standing)) -> &mut Committer {
        self.restart_with(id, setup(), edit)
    }

    fn restart_with(
        &mut self,
        id: u32,
        setup: Setup,
        edit: impl FnOnce(&mut Tree, &mut Standing),
    ) -> &mut Committer {
        let (now, count) = (self.now, self.nodes.len().try_into().unwrap());
        let node = self.node(id);
        let app = &node.core.member.participant;
        let (mut tree, mut standing) = (app.tree().clone(), app.standing().clone());
        edit(&mut tree, &mut standing);
        let (_, edits) = Ledger::load(tree.clone(), &[]).0.next(&tree, &standing);
        *node = Node::with_setup(now, id, count, tree, &written(edits), setup);
        &mut node.core
    }

    /// Gives n1 a second vote, in all daemons that are running.
    fn favor_first(&mut self) -> &mut Self {
        let mut list = node_list(self.nodes.len().try_into().unwrap());
        list.nodes[0].votes = 2;
        for node in &mut self.nodes {
            node.core.handle_nodes(self.now, list.clone());
        }
        self
    }

    /// Lets a node find that it may have missed changes, and overrules that.
    #[track_caller]
    fn overrule(&mut self, id: u32) -> &mut Self {
        self.wait(4);
        let now = self.now;
        assert!(self.node(id).core.stop_waiting(now), "n{id} does not wait");
        self
    }

    fn pause(&mut self, id: u32) -> &mut Self {
        self.node(id).paused.get_or_insert_default();
        self
    }

    fn resume(&mut self, id: u32) -> &mut Self {
        let (now, node) = (self.now, self.node(id));
        node.core.handle_pause();
        for event in node.paused.take().unwrap_or_default() {
            node.receive(now, event);
        }
        self
    }

    /// The ticket of a caller is the ID of its node.
    fn ask(&mut self, id: u32, request: Request) -> &mut Self {
        let now = self.now;
        self.node(id).core.handle_request(now, id.into(), request);
        self
    }

    fn change(&mut self, id: u32, op: Op) -> &mut Self {
        let generation = self.node(id).core.tree().generation();
        self.ask(id, Request::Change(op, generation))
    }

    fn mkdir(&mut self, id: u32, path: &'static str) -> &mut Self {
        self.change(id, Op::Mkdir { path: path.into() })
    }

    fn create(&mut self, id: u32, path: &'static str) -> &mut Self {
        self.change(id, Op::Create { path: path.into() })
    }

    /// Gives each node a turn, and delivers what was sent. False if nothing has happened.
    fn step(&mut self, events: &mut Vec<String>) -> bool {
        let joined = self.nodes.iter().filter(|it| it.core.group.is_joined());
        let joined: Vec<MemberId> = joined.map(|it| member(it.id)).collect();
        let (now, mut sent, mut has_moved) = (self.now, Vec::new(), false);
        for node in &mut self.nodes {
            let mut members = joined.clone();
            members.retain(|it| node.core.group.is_joined() && node.reaches.contains(&it.node));
            if members != node.members {
                let mut new = members.clone();
                new.retain(|it| !node.members.contains(it));
                node.receive(now, Input::Members(members.clone(), new));
                node.members = members;
            }
            if node.paused.is_some() {
                continue;
            }
            node.core.advance(now, &mut |message| {
                if self.refuses_updates && Message::is_update(message) {
                    return Err(McastError::Backpressure);
                }
                let is_hello = message.len() == 35 && message[32] == 4;
                if self.sending.is_ok() && !(node.loses_hellos && is_hello) {
                    let older = saves::with_older_level(message).filter(|_| node.has_older_level);
                    sent.push((member(node.id), older.unwrap_or_else(|| message.clone())));
                }
                self.sending.clone()
            });
            assert_eq!(node.core.validate(), Ok(()));
            if let Some(transcript) = &mut self.transcript {
                let outputs = Vec::from_iter(std::iter::from_fn(|| node.core.poll()));
                transcript.turn(node, &sent, &outputs);
                node.held.extend(outputs);
            }
            has_moved |= node.serve(now, events);
            sent.extend(node.last_message.take().map(|last| (member(node.id), last)));
            if node.core.wants_join(now) {
                node.core.handle_join(now, true);
                has_moved = true;
            }
        }
        self.messages += sent.len();
        self.states += sent.iter().filter(|it| it.1.starts_with(&[2, 0])).count();
        let lengths = sent.iter().map(|(_, message)| message.len());
        self.longest = lengths.fold(self.longest, usize::max);
        has_moved |= !sent.is_empty();
        has_moved |= self.pass_messages(sent);
        self.pass_datagrams() || has_moved
    }

    /// Puts these messages into the ring, and delivers those that have arrived. False if none has.
    fn pass_messages(&mut self, sent: Vec<(MemberId, Bytes)>) -> bool {
        let now = self.now;
        for (from, message) in sent.into_iter().filter(|_| !self.is_dropping) {
            let ms = self.bytes_per_ms.map_or(0, |it| message.len() as u64 / it);
            let start = self.in_ring.back().map_or(now.at, |(at, ..)| *at);
            let arrival = start + Duration::from_millis(ms);
            self.in_ring.push_back((arrival, from, message));
        }
        let due = self.in_ring.partition_point(|(at, ..)| *at <= now.at);
        for (_, from, message) in &Vec::from_iter(self.in_ring.drain(..due)) {
            let is_too_old = self.node(from.node).is_too_old;
            let old = is_too_old
                .then(|| too_old::without_level(message))
                .flatten();
            for node in self.nodes.iter_mut().filter(|it| it.members.contains(from)) {
                let message = old
                    .as_ref()
                    .filter(|_| !node.accepts_too_old)
                    .unwrap_or(message);
                node.receive(now, Input::Message(*from, message.clone()));
            }
        }
        due > 0
    }

    /// The address of a node is its ID.
    fn pass_datagrams(&mut self) -> bool {
        let cores = self.nodes.iter_mut().map(|node| &mut node.core);
        let sent = cores.flat_map(|core| std::iter::from_fn(|| core.poll_datagram()));
        let (sent, now): (Vec<Datagram>, _) = (sent.collect(), self.now);
        self.datagrams += sent.len();
        if let Some(transcript) = &mut self.transcript {
            transcript.end_round(now.at, &sent, self.blocked);
        }
        let arrival = now.at + self.latency;
        let sent = sent.into_iter().map(|datagram| (arrival, datagram));
        self.under_way.extend(sent);
        let due = self.under_way.partition_point(|(at, _)| *at <= now.at);
        for (_, datagram) in Vec::from_iter(self.under_way.drain(..due)) {
            let std::net::IpAddr::V4(address) = datagram.to.ip() else {
                continue;
            };
            if self.blocked != Some(address.into()) {
                let event = Input::Datagram(datagram.bytes.clone());
                self.node(address.into()).receive(now, event);
            }
        }
        due > 0
    }

    /// Runs for some seconds. Returns what has happened, and after how many milliseconds.
    fn wait(&mut self, seconds: u64) -> String {
        self.run(Duration::from_secs(seconds))
    }

    fn run(&mut self, time: Duration) -> String {
        let (start, steady, mut lines) = (self.now.at, self.now.steady, Vec::new());
        let end = start + time;
        (self.messages, self.states, self.datagrams) = (0, 0, 0);
        loop {
            let (elapsed, mut events) = (self.now.at - start, Vec::new());
            self.now.steady = steady + elapsed.as_secs();
            while self.step(&mut events) {}
            if !events.is_empty() {
                lines.push(format!("{}: {}", elapsed.as_millis(), events.join(", ")));
            }
            if self.now.at == end {
                return lines.join("; ");
            }
            let deadlines = self
                .nodes
                .iter()
                .filter(|it| it.paused.is_none())
                .map(|it| it.core.deadline(self.now));
            let deadlines = deadlines.chain(self.under_way.front().map(|(at, _)| *at));
            let deadlines = deadlines.chain(self.in_ring.front().map(|(at, ..)| *at));
            self.now.at = deadlines.fold(end, Instant::min);
        }
    }

    #[track_caller]
    fn expect(&mut self, seconds: u64, events: &str) {
        assert_eq!(self.wait(seconds), events);
    }
}

const CONF: &str = "quorum {\nprovider: corosync_votequorum\n}\ntotem {\ncluster_name: c\nversion: 2\n\
                    config_version: 1\n}\nnodelist {\nnode {\nname: n1\nnodeid: 1\nring0_addr: 10.0.0.1\n}\n\
                    node {\nname: n2\nnodeid: 2\nring0_addr: 10.0.0.2\n}\n\
                    node {\nname: n3\nnodeid: 3\nring0_addr: 10.0.0.3\n}\n}\n";

fn write_conf(text: &str) -> Op {
    Op::Write {
        path: "corosync.conf".into(),
        offset: 0,
        data: text.to_owned().into(),
        truncate: true,
    }
}

const FULL: Option<Result<(), StorageError>> = Some(Err(StorageError::NoSpace(String::new())));
