//! Three nodes with outages, crashes, new installations, offline changes and a wrong clock. Whatever their
//! histories claim about the past is compared with the trees that there were.

use std::{collections::BTreeSet, sync::Arc};

use pmxcfs_core::{
    dcdb::Author,
    memdb::{Op, Tree},
};
use rand_core::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64Mcg;

use crate::{
    history::{
        changes::{Published, SeenChange, Transition},
        edge::{Log, path_in},
        exchange::{Exchange, Message, Output},
        fuzzing::Memory,
        recorder::Recorder,
        time_index::UnresolvedTime,
        timeline::{Origin, State, Timeline},
    },
    test_support::{create, delete, mkdir, put, rename, stamp, touch},
};

#[derive(Default)]
struct Node {
    disk: Memory,
    /// `None` while it is off.
    recorder: Option<Recorder>,
    exchange: Exchange,
    /// Changes that are not recorded yet, and whether the last edge of the log is open.
    waiting: Vec<SeenChange>,
    is_open: bool,
    lag: u32,
}

impl Node {
    fn start(&mut self, now: u32) {
        let tree = Arc::clone(&self.disk.tree);
        self.recorder = Some(Recorder::new(&self.disk.log, tree, now - self.lag));
        (self.exchange, self.is_open) = (Exchange::default(), false);
        self.waiting.clear();
    }

    fn follow(&mut self, between: Transition, now: u32) {
        let Some(recorder) = &mut self.recorder else {
            return;
        };
        let (old, new) = (Arc::clone(&recorder.tree), Arc::clone(&self.disk.tree));
        recorder.follow(Published { old, new, between }, now.into(), now - self.lag);
        let round = recorder.take_batch();
        if round.edges.is_empty() && round.open.is_none() {
            return;
        }
        let edges = &mut self.disk.log.edges;
        edges.pop_if(|last| self.is_open && !last.is_copy);
        self.is_open = round.open.is_some();
        edges.extend(round.edges.into_iter().chain(round.open));
    }

    fn record(&mut self, now: u32) {
        let made = std::mem::take(&mut self.waiting);
        self.follow(Transition::Changes(made), now);
    }

    /// Runs outside the cluster for a moment.
    fn work_alone(&mut self, ops: &[Op], now: u32) {
        self.start(now);
        for op in ops {
            let seen = now - self.lag;
            let change = Arc::make_mut(&mut self.disk.tree)
                .apply(op, stamp(0, seen))
                .change;
            let author = None;
            self.waiting.extend(change.map(|change| SeenChange {
                change,
                author,
                seen,
            }));
        }
        self.record(now);
        self.recorder = None;
    }
}

struct World {
    random: Pcg64Mcg,
    now: u32,
    tree: Arc<Tree>,
    nodes: [Node; 3],
    /// The tree between two commands, with its time.
    past: Vec<(u32, Arc<Tree>)>,
    /// Whether a node with a correct clock has recorded each change.
    is_timed: bool,
    /// How many points were asked for, and how many of them were known as a whole.
    counts: [usize; 2],
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            random: Pcg64Mcg::seed_from_u64(seed),
            now: 100_000,
            tree: Arc::default(),
            nodes: Default::default(),
            past: Vec::new(),
            is_timed: true,
            counts: [0; 2],
        };
        // Some files are older than the history.
        for (name, text) in [
            ("corosync.conf", "c"),
            ("ca", "key"),
            ("f0", "old"),
            ("f1", "old"),
        ] {
            world.apply(0, &create(name));
            world.apply(0, &put(name, text));
        }
        world.nodes[2].lag = [0, 300][world.below(2)];
        for node in &mut world.nodes {
            node.disk.tree = Arc::clone(&world.tree);
            node.start(world.now);
        }
        world
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random.next_u32() as usize % limit
    }

    fn online(&self) -> Vec<usize> {
        (0..3)
            .filter(|it| self.nodes[*it].recorder.is_some())
            .collect()
    }

    fn apply(&mut self, writer: usize, op: &Op) {
        let (id, time) = (
            u32::try_from(writer + 1).unwrap(),
            self.now - self.nodes[writer].lag,
        );
        let Some(change) = Arc::make_mut(&mut self.tree)
            .apply(op, stamp(id, time))
            .change
        else {
            return;
        };
        for at in self.online() {
            let (ends_round, node) = (self.below(4) == 0, &mut self.nodes[at]);
            node.disk.tree = Arc::clone(&self.tree);
            node.waiting.push(SeenChange {
                change: change.clone(),
                author: (at == writer).then(|| Author::new(id, b"test")),
                seen: self.now - node.lag,
            });
            if ends_round {
                node.record(self.now);
            }
        }
    }

    fn command(&mut self) -> Vec<Op> {
        let [name, other] =
            [(); 2].map(|()| format!("{}f{}", ["", "", "d/"][self.below(3)], self.below(4)));
        let text = self.below(50).to_string();
        match self.below(12) {
            0..4 => vec![create(&name), put(&name, &text)],
            4 | 5 => vec![
                create("tmp"),
                put("tmp", &text),
                rename("tmp", &name),
                delete("tmp"),
            ],
            6 => vec![rename(&name, &other)],
            7 | 8 => vec![delete(&name)],
            9 => vec![create(&name), touch(&name, 7)],
            10 => vec![[mkdir, mkdir, delete][self.below(3)]("d")],
            _ => {
                let writes = (0..self.below(15)).map(|it| put("busy", format!("{text} {it}")));
                [create("busy"), put("busy", "")]
                    .into_iter()
                    .chain(writes)
                    .collect()
            }
        }
    }

    fn step(&mut self) {
        self.now += u32::try_from(self.below(40)).unwrap() + 3;
        let (online, now) = (self.online(), self.now);
        let at = online[self.below(online.len())];
        let off = (0..3).find(|it| !online.contains(it));
        match (self.below(20), off) {
            (0 | 1, None) => {
                let is_crash = self.below(3) == 0;
                if !is_crash {
                    self.nodes[at].record(now);
                }
                self.is_timed &= !is_crash || at == 2;
                self.nodes[at].recorder = None;
            }
            (0 | 1, Some(off)) => self.bring_back(off),
            (2, _) => self.check(at),
            _ => {
                for op in self.command() {
                    self.apply(at, &op);
                }
            }
        }
        self.past.push((now, Arc::clone(&self.tree)));
    }

    fn bring_back(&mut self, at: usize) {
        let (how, ops, now) = (self.below(5), self.command(), self.now);
        let node = &mut self.nodes[at];
        if how == 0 {
            node.disk = Memory::default();
            let own = ["ca", "f0", "f2"].map(|it| [create(it), put(it, "its own")]);
            node.work_alone(&own.concat(), now);
            node.disk.tree = Arc::default();
            self.is_timed &= at == 2;
        } else if how == 1 {
            node.work_alone(
                &[&[put("f0", "offline"), put("ca", "offline")][..], &ops].concat(),
                now,
            );
        }
        node.start(now);
        node.disk.tree = Arc::clone(&self.tree);
        node.follow(Transition::Transfer, now);
        // Until it has fetched, it may know the times of some changes only by the wrong clock.
        match self.below(2) {
            0 => drop(self.fetch(at)),
            _ => self.is_timed &= at == 2 || self.nodes[2].lag == 0,
        }
    }

    /// What a reader on a node sees.
    fn fetch(&mut self, reader: usize) -> Timeline {
        let (online, now) = (self.online(), self.now);
        let id = |at: usize| u32::try_from(at + 1).unwrap();
        for at in &online {
            self.nodes[*at].exchange.node = id(*at);
            let others = online.iter().filter(|it| *it != at);
            self.nodes[*at].record(now);
            self.nodes[*at]
                .exchange
                .set_others(others.map(|it| id(*it)).collect());
        }
        self.nodes[reader].exchange.fetch_now();
        let (mut has_ended, instant) = (false, pmxcfs_client::clock::monotonic());
        while !has_ended {
            let Node { exchange, disk, .. } = &mut self.nodes[reader];
            exchange.advance(Some(disk), instant);
            for from in &online {
                for output in self.nodes[*from].exchange.take_outputs() {
                    let Output::Send(message) = output else {
                        has_ended |= output == Output::Ended(Vec::new());
                        continue;
                    };
                    let is_for = |to: &&usize| *to != from && [0, id(**to)].contains(&message.to);
                    for to in online.iter().filter(is_for) {
                        let Node { exchange, disk, .. } = &mut self.nodes[*to];
                        let message = Message::decode(message.encode().into()).unwrap();
                        exchange.receive(id(*from), message, Some(disk), instant);
                    }
                }
            }
        }
        let mut log = Log::default();
        log.read(self.nodes[reader].disk.log.encode().into());
        Timeline::of_node(&log, &self.tree, Some(id(reader)))
    }

    fn check(&mut self, at: usize) {
        let timeline = self.fetch(at);
        for (time, tree) in &self.past {
            let is_whole = compare(&timeline, tree.root().version, tree);
            self.counts[0] += 1;
            self.counts[1] += usize::from(is_whole);
            if let Some(version) = timeline.version_at(*time).ok().filter(|_| self.is_timed) {
                compare(&timeline, version, tree);
            }
        }
    }

    /// All nodes come back, and must then have the same list.
    fn finish(&mut self) {
        for at in 0..3 {
            if self.nodes[at].recorder.is_none() {
                self.bring_back(at);
            }
        }
        // A node gives its older records only once it has fetched those that link them to the tree.
        let sizes = |world: &Self| world.nodes.each_ref().map(|it| it.disk.log.edges.len());
        for round in 1.. {
            (0..3).for_each(|at| self.check(at));
            let before = sizes(self);
            (0..3).for_each(|at| drop(self.fetch(at)));
            if sizes(self) == before {
                break;
            }
            assert!(round < 3, "the nodes keep fetching");
        }
        let timelines = [0, 1, 2].map(|at| self.fetch(at));
        let [one, two, three] = timelines.each_ref().map(|timeline| {
            let lines = timeline.lines.values().flat_map(|line| &line.listed);
            let own = lines.filter(|it| it.origin == Origin::Own);
            own.map(|it| (&it.entry.record.path, format!("{:?}", it.entry.record)))
                .collect::<BTreeSet<_>>()
        });
        for other in [two, three] {
            if let Some((path, record)) = one.symmetric_difference(&other).next() {
                let lines = timelines.each_ref().map(|it| it.lines.get(*path));
                panic!("only some nodes list {record}: {lines:#?}");
            }
        }
    }
}

/// Checks all that is claimed about a version. Returns whether that is all but the busy file.
fn compare(timeline: &Timeline, version: u64, tree: &Tree) -> bool {
    let mut is_whole = timeline.unknown_range(version).is_none();
    for entry in tree.entries().values().filter(|_| is_whole) {
        let path = path_in(tree, entry).unwrap();
        let is_known = timeline.lines.get(&path).is_some_and(|line| line.is_own());
        assert!(is_known, "{path:?} in version {version} is unheard of");
    }
    for (path, line) in timeline.lines.iter().filter(|it| it.1.is_own()) {
        let claimed = match timeline.state(line, version) {
            // The removal of a directory proves that it was there.
            State::Present(record) => Some(record.event.content().cloned().unwrap_or_default()),
            State::Absent => None,
            State::Lost | State::Unknown => {
                is_whole &= path == "busy";
                continue;
            }
        };
        let found = tree.find(path).map(|entry| entry.data());
        assert_eq!(claimed, found, "{path:?} in version {version}: {line:#?}");
    }
    is_whole
}

#[test]
fn past_is_exact_or_unknown_and_the_same_on_all_nodes() {
    run(0..12);
}

#[test]
fn file_whose_time_was_set_has_the_same_versions_on_all_nodes() {
    play(3_873_610_622_174);
}

#[test]
fn file_that_came_and_went_has_the_same_versions_on_all_nodes() {
    play(3_523_195_822_238);
}

#[test]
fn clock_that_was_outvoted_does_not_time_a_change_alone() {
    play(1_221_362_104_081);
}

#[test]
fn records_that_only_other_nodes_link_to_the_tree_reach_all() {
    play(4_005_163_363_028);
}

/// A wrong clock is noticed whether its node writes, only records, or reads the history.
#[test]
fn two_clocks_outvote_one() {
    for (seed, lag) in [(1, 50_000), (2, 7)] {
        let mut world = World::new(seed);
        world.nodes[2].lag = lag;
        let mut points = Vec::new();
        for round in 0..12 {
            world.now += 5;
            let (name, now) = (format!("f{}", round % 2), world.now);
            world.apply(round % 3, &put(&name, round.to_string()));
            world.nodes.iter_mut().for_each(|node| node.record(now));
            points.push((now, world.tree.root().version));
        }
        // This world announces nothing, so each node learns of the disputes by a fetch.
        (0..3).for_each(|reader| drop(world.fetch(reader)));
        for reader in 0..3 {
            let timeline = world.fetch(reader);
            for (time, version) in &points {
                assert_eq!(timeline.version_at(time + 1), Ok(*version), "{reader}");
            }
        }
    }
}

#[test]
fn one_clock_does_not_outvote_another() {
    let mut world = World::new(1);
    (world.nodes[1].recorder, world.nodes[2].lag) = (None, 300);
    for writer in [0, 2] {
        world.now += 1000;
        world.apply(writer, &put("f0", writer.to_string()));
        let version = world.tree.root().version;
        for reader in [0, 2, 0] {
            let found = world.fetch(reader).version_at(world.now - 100);
            assert_eq!(found, Err(UnresolvedTime::Disputed(version, version)));
        }
    }
}

/// Node 3 returns after the others have dropped the first changes that it has missed.
#[test]
fn jump_hides_nothing_that_others_have_recorded() {
    for seed in 0..20 {
        let mut world = World::new(seed);
        world.nodes[2].lag = 0;
        world.nodes[2].start(world.now);
        let work = |world: &mut World| {
            for _ in 0..10 {
                world.now += 5;
                world.command().iter().for_each(|op| world.apply(0, op));
                world.past.push((world.now, Arc::clone(&world.tree)));
            }
            world.fetch(0)
        };
        work(&mut world);
        world.nodes[2].recorder = None;
        let left = world.past.len();
        work(&mut world);
        let resumed = world.past.len();
        for node in &mut world.nodes[..2] {
            node.disk.log = Log::default();
            node.start(world.now);
        }
        let before = work(&mut world);
        let returning = &mut world.nodes[2];
        returning.start(world.now + 100);
        returning.disk.tree = Arc::clone(&world.tree);
        returning.follow(Transition::Transfer, world.now + 100);
        let own = Timeline::of_node(&returning.disk.log, &world.tree, Some(3));
        for reader in 0..3 {
            let after = world.fetch(reader);
            for (at, (time, tree)) in world.past.iter().enumerate() {
                let version = tree.root().version;
                let is_whole = compare(&after, version, tree);
                let earlier = if at < left { &own } else { &before };
                assert!(is_whole || !compare(earlier, version, tree), "{seed} {at}");
                if at >= resumed {
                    assert_eq!(after.version_at(*time), before.version_at(*time));
                }
            }
        }
    }
}

#[test]
#[ignore = "takes several minutes"]
fn past_is_exact_or_unknown_with_new_seeds() {
    let seed: u64 = std::env::var("PMXCFS_TEST_SEED").map_or(1, |it| it.parse().unwrap());
    run(seed * 1000..seed * 1000 + 300);
}

fn play(seed: u64) -> World {
    let mut world = World::new(seed);
    (0..120).for_each(|_| world.step());
    world.finish();
    world
}

fn run(seeds: std::ops::Range<u64>) {
    let [mut asked, mut whole] = [0; 2];
    for seed in seeds {
        println!("seed {seed}");
        let world = play(seed);
        (asked, whole) = (asked + world.counts[0], whole + world.counts[1]);
    }
    println!("{whole} of {asked} points were known as a whole");
    assert!(whole * 10 > asked * 8, "{whole} of {asked}");
}
