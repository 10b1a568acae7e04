//! A cluster that ages on real disks, with the traffic of HA, absences, joins and removals. What its histories say is
//! compared with a plain list of all trees, and each excerpt with the whole log.

mod situations;

use std::{fs, sync::Arc};

use pmxcfs_core::{
    dcdb::Author,
    layout::FORGET_REQUESTS,
    memdb::{Op, Tree},
    merge::paths::is_status,
};
use rand_core::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64Mcg;
use tempfile::TempDir;

use super::bytes_read;
use crate::{
    history::{
        changes::{Published, SeenChange, Transition},
        disk::Disk,
        edge::{Edge, EdgeKind, Log, checksum_of, path_in},
        excerpt::{self, Changes},
        exchange::{EdgeStore as _, Exchange, Message, Output},
        forget::{Needle, Subject},
        index,
        segments::{self, Limits},
        timeline::{ListedVersion, State, Timeline},
    },
    test_support::{create, delete, mkdir, put, rename, stamp, touch},
};

const DAY: u32 = 86_400;
/// Busy files change at this interval, in seconds.
const TICK: u32 = 7200;
const BUSY: [&str; 2] = ["ha/manager_status", "heartbeat"];

fn is_busy(path: &[u8]) -> bool {
    is_status(path) || path == b"heartbeat"
}

struct Node {
    id: u32,
    dir: TempDir,
    tree: Arc<Tree>,
    started: u32,
    /// `None` while it is off.
    daemon: Option<(Disk, Exchange)>,
}

impl Node {
    fn new(id: u32) -> Self {
        let (dir, tree) = (tempfile::tempdir().unwrap(), Arc::default());
        let (started, daemon) = (0, None);
        Self {
            id,
            dir,
            tree,
            started,
            daemon,
        }
    }

    fn start(&mut self, limits: Limits, now: u32) {
        let mut disk = Disk::new(self.dir.path().into(), limits, now);
        disk.begin(disk.read_end(), &self.tree);
        let mut exchange = Exchange::default();
        exchange.node = self.id;
        (self.started, self.daemon) = (now, Some((disk, exchange)));
    }

    /// What the thread of the history does in one round.
    fn follow(&mut self, new: &Arc<Tree>, between: Transition, now: u32) {
        let Some((disk, _)) = &mut self.daemon else {
            return;
        };
        let (old, new) = (
            std::mem::replace(&mut self.tree, Arc::clone(new)),
            Arc::clone(new),
        );
        disk.now = now;
        let (_, written) = disk.record(vec![Published { old, new, between }], now.into());
        written.unwrap();
        while disk.needs_maintenance() {
            disk.maintain().unwrap();
        }
    }
}

struct Cluster {
    random: Pcg64Mcg,
    limits: Limits,
    /// The most bytes of a file that a person writes.
    size: usize,
    now: u32,
    tree: Arc<Tree>,
    nodes: Vec<Node>,
    /// When the node that is off returns.
    return_at: u32,
    /// The oracle: the tree after each command of a person, with its time and the bytes that they had written by then.
    past: Vec<(u32, u64, Arc<Tree>)>,
    written: u64,
    /// How many states were asked for, and for how many an excerpt was read.
    counts: [usize; 2],
}

impl Cluster {
    fn new(seed: u64, limits: Limits, size: usize) -> Self {
        let mut cluster = Self {
            random: Pcg64Mcg::seed_from_u64(seed),
            limits,
            size,
            now: 1_000_000_000,
            tree: Arc::default(),
            nodes: Vec::new(),
            return_at: 0,
            past: Vec::new(),
            written: 0,
            counts: [0; 2],
        };
        cluster.apply(
            0,
            &[
                create("corosync.conf"),
                mkdir("ha"),
                create(BUSY[0]),
                create(BUSY[1]),
            ],
        );
        for id in 1..=3 {
            cluster.nodes.push(Node::new(id));
            cluster.start(cluster.nodes.len() - 1);
        }
        cluster
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random.next_u32() as usize % limit
    }

    fn online(&self) -> Vec<usize> {
        Vec::from_iter((0..self.nodes.len()).filter(|at| self.nodes[*at].daemon.is_some()))
    }

    fn start(&mut self, at: usize) {
        self.nodes[at].start(self.limits, self.now);
        self.nodes[at].follow(&self.tree, Transition::Transfer, self.now);
        self.fetch(at);
    }

    fn apply(&mut self, writer: usize, ops: &[Op]) {
        let (writer, seen) = (self.nodes.get(writer).map_or(1, |it| it.id), self.now);
        let tree = Arc::make_mut(&mut self.tree);
        let changes = Vec::from_iter(
            ops.iter()
                .filter_map(|op| tree.apply(op, stamp(writer, seen)).change),
        );
        for node in &mut self.nodes {
            let author = (node.id == writer).then(|| Author::new(0, b"test"));
            let made = changes.iter().cloned().map(|change| SeenChange {
                change,
                author,
                seen,
            });
            node.follow(&self.tree, Transition::Changes(made.collect()), seen);
        }
    }

    fn command(&mut self, at: usize) {
        // Some files change daily, and others hardly ever.
        let [name, other] = [(); 2].map(|()| {
            let count = 1 + self.below(30);
            format!("f{}", self.below(count))
        });
        let text = format!(
            "{} {}",
            self.now,
            "x".repeat(self.random.next_u32() as usize % self.size)
        );
        // It may have to be recorded again when it is replaced or moved.
        self.written += 2 * self.size as u64;
        let ops = match self.below(10) {
            0 => vec![delete(&name)],
            1 => vec![rename(&name, &other)],
            2 => vec![touch(&name, 7)],
            _ => vec![create(&name), put(&name, text)],
        };
        self.apply(at, &ops);
        self.past
            .push((self.now, self.written, Arc::clone(&self.tree)));
    }

    fn tick(&mut self) {
        self.now += TICK - 10;
        let online = self.online();
        let at = online[self.below(online.len())];
        for path in BUSY {
            self.apply(at, &[put(path, format!("{:2000}", self.now))]);
        }
        self.now += 10;
        if self.below(3) == 0 {
            self.command(at);
        }
        let off = (0..self.nodes.len()).find(|it| !online.contains(it));
        match (self.below(100), off) {
            (_, Some(off)) if self.now >= self.return_at => {
                self.start(off);
                online.into_iter().for_each(|at| self.check(at));
            }
            (0 | 1, None) => {
                let age = u32::try_from(self.limits.age).unwrap();
                self.return_at = self.now + [0, DAY, age / 3, age / 3 * 4][self.below(4)];
                self.nodes[at].daemon = None;
            }
            // It is removed, and a new node gets its ID.
            (2, None) => {
                self.nodes[at] = Node::new(self.nodes[at].id);
                self.start(at);
                self.check(at);
            }
            (3 | 4, _) => self.check(at),
            _ => {}
        }
    }

    /// Fetches for a reader. Returns the bytes of all messages.
    fn fetch(&mut self, reader: usize) -> usize {
        let ids = Vec::from_iter(self.online().into_iter().map(|at| self.nodes[at].id));
        let reader = ids
            .iter()
            .position(|id| *id == self.nodes[reader].id)
            .unwrap();
        let mut daemons = Vec::from_iter(self.nodes.iter_mut().filter_map(|it| it.daemon.as_mut()));
        for (_, exchange) in &mut daemons {
            exchange.set_others(
                ids.iter()
                    .copied()
                    .filter(|id| *id != exchange.node)
                    .collect(),
            );
        }
        daemons[reader].1.fetch_now();
        let (mut has_ended, mut bytes, now) = (false, 0, pmxcfs_client::clock::monotonic());
        while !has_ended {
            let (disk, exchange) = &mut *daemons[reader];
            exchange.advance(Some(disk), now);
            for (from, id) in ids.iter().enumerate() {
                for output in daemons[from].1.take_outputs() {
                    let Output::Send(message) = output else {
                        has_ended |= output == Output::Ended(Vec::new());
                        continue;
                    };
                    bytes += message.encode().len();
                    for (disk, exchange) in &mut daemons {
                        if exchange.node != *id && [0, exchange.node].contains(&message.to) {
                            let message = Message::decode(message.encode().into()).unwrap();
                            exchange.receive(*id, message, Some(disk), now);
                        }
                    }
                }
            }
        }
        let (disk, _) = &mut *daemons[reader];
        while disk.needs_maintenance() {
            disk.maintain().unwrap();
        }
        bytes
    }

    fn read(&self, at: usize, paths: &[&[u8]], changes: Changes<'_>) -> (Log, Timeline) {
        let log = excerpt::read(self.nodes[at].dir.path(), paths, changes).unwrap();
        let timeline = Timeline::of_node(&log, &self.tree, Some(self.nodes[at].id));
        (log, timeline)
    }

    fn check(&mut self, at: usize) {
        self.fetch(at);
        let (log, whole) = self.read(at, &[], Changes::All);
        self.check_limits(&self.nodes[at], &log);
        let (path, ..) = whole
            .lines
            .iter()
            .nth(self.below(whole.lines.len()))
            .unwrap();
        let (_, part) = self.read(at, &[path], Changes::None);
        let answer = |it: &Timeline| (it.is_current, it.start, it.lacks_versions(&it.lines[path]));
        assert_eq!(answer(&part), answer(&whole), "{path:?} on node {at}");
        let [found, wanted] = [&part, &whole].map(|it| &it.lines[path].listed);
        if let Some(line) =
            (0..found.len().max(wanted.len())).find(|it| found.get(*it) != wanted.get(*it))
        {
            let brief = |it: &ListedVersion| (it.entry.record.version, it.entry.kind, it.origin);
            let [found, wanted] = [found, wanted].map(|it| it.get(line).map(brief));
            panic!("line {line} of {path:?} on node {at} differs: {found:?}, not {wanted:?}");
        }
        let chosen = self.past.len().saturating_sub(1 + self.below(100));
        for (index, (time, written, tree)) in self.past.iter().enumerate().rev().take(500) {
            let (version, days) = (tree.root().version, (self.now - time) / DAY);
            let is_whole = compare(&whole, version, tree);
            let is_promised = u64::from(self.now - time) <= self.limits.age
                && self.written - written <= self.limits.size / 3;
            if is_promised {
                assert!(
                    is_whole,
                    "node {at} has lost version {version} after {days} days"
                );
                let then = whole.version_at(*time + 1).unwrap();
                assert!(then == version || compare(&whole, then, tree));
            }
            if index == chosen {
                let (log, part) = self.read(at, &[], Changes::Undone(version, &*self.tree));
                assert_eq!(compare(&part, version, tree), is_whole, "version {version}");
                self.counts = [
                    self.counts[0] + 1,
                    self.counts[1] + usize::from(log.since > 0),
                ];
            }
        }
    }

    fn check_limits(&self, node: &Node, log: &Log) {
        let dir = node.dir.path();
        let size: u64 = segments::list(dir).unwrap().iter().map(|it| it.len).sum();
        assert!(size <= self.limits.size + 2 * self.size as u64, "{size}");
        let samples = log.entries().filter(|it| is_busy(&it.record.path));
        let sampled: usize = samples
            .filter_map(|it| Some(it.record.event.content()?.len()))
            .sum();
        assert!(sampled as u64 <= self.limits.size / 4, "{sampled}");
        // A node that returns cannot tell its absence from a wrong clock at once.
        let is_sure = u64::from(self.now - node.started) > 2 * self.limits.period();
        for edge in log
            .edges
            .iter()
            .filter(|it| is_sure && it.kind == EdgeKind::Changes)
        {
            let age = u64::from(self.now - edge.seen);
            assert!(
                age <= self.limits.age / 4 * 5,
                "{} days",
                age / u64::from(DAY)
            );
        }
    }
}

/// Checks all that is claimed about a version. Returns whether that is all but the busy files.
fn compare(timeline: &Timeline, version: u64, tree: &Tree) -> bool {
    let mut is_whole = timeline.unknown_range(version).is_none();
    for entry in tree.entries().values().filter(|_| is_whole) {
        let path = path_in(tree, entry).unwrap();
        let is_known = timeline.lines.get(&path).is_some_and(|line| line.is_own());
        assert!(is_known, "{path:?} in version {version} is unheard of");
    }
    let lines = timeline.lines.iter();
    for (path, line) in lines.filter(|(path, line)| line.is_own() && !is_status(path)) {
        let claimed = match timeline.state(line, version) {
            // The removal of a directory proves that it was there.
            State::Present(record) => Some(record.event.content().cloned().unwrap_or_default()),
            State::Absent => None,
            State::Lost | State::Unknown => {
                is_whole &= is_busy(path);
                continue;
            }
        };
        let found = tree.find(path).map(|entry| entry.data());
        assert!(claimed == found, "{path:?} in version {version}");
    }
    is_whole
}

/// `size`: the most bytes of a file that a person writes.
fn age(seed: u64, days: u32, limits: Limits, size: usize) {
    println!("seed {seed}, {limits:?}");
    let mut cluster = Cluster::new(seed, limits, size);
    (0..days * DAY / TICK).for_each(|_| cluster.tick());
    let [asked, partly] = cluster.counts;
    assert!(partly * 2 > asked, "{partly} excerpts for {asked} states");
}

const fn limits(kilobytes: u64, days: u64) -> Limits {
    let (size, age) = (kilobytes << 10, days * DAY as u64);
    Limits { size, age }
}

#[test]
fn changes_last_until_the_age_limit() {
    age(1, 40, limits(2048, 15), 300);
}

#[test]
fn changes_last_until_the_size_limit() {
    age(2, 20, limits(2048, 90), 60_000);
}

#[test]
#[ignore = "takes several minutes"]
fn changes_last_for_years_with_new_seeds() {
    let seed = std::env::var("PMXCFS_TEST_SEED").map_or(1, |it| it.parse().unwrap());
    age(seed, 3 * 365, limits(4096, 90), 300);
    age(seed, 2 * 365, limits(4096, 90), 30_000);
}
