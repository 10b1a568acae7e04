//! Small logs of every shape: with holes, forks, states that return, and edges that arrive late and in any segment. Each
//! excerpt must have the chain of the whole log, and so must the index.

use std::{fs::File, io::Write as _, time::SystemTime};

use bytes::Bytes;
use rand_core::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64Mcg;
use tempfile::TempDir;

use super::bytes_read;
use crate::history::{
    chain::Chain,
    edge::{Checksum, Edge, EdgeKind, Log},
    excerpt::{self, Changes},
    index::{self, Index},
    maintenance::{self, Backlog, SavedState},
    record::{Entry, Event, Kind, Record},
    segments::{self, Limits},
};

const PATHS: [&str; 6] = ["a", "b", "c", "d", TEMPORARY, STATUS];
const TEMPORARY: &str = "temporary";
const STATUS: &str = "ha/manager_status";

fn entry(path: &'static str, version: u64) -> Entry {
    let (data, from) = (Bytes::new(), None);
    let record = Record {
        path: path.into(),
        version,
        time: 0,
        node: 1,
        author: None,
        event: Event::Written { data, from },
    };
    Entry::new(record, Kind::Version)
}

/// The log of one node.
struct Files {
    dir: TempDir,
    /// The state of the cluster in each version.
    checksums: Vec<Checksum>,
    segment: u64,
    /// Each edge has its number as its time.
    count: u32,
}

impl Files {
    fn new(checksums: Vec<Checksum>) -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            checksums,
            segment: 0,
            count: 0,
        }
    }

    /// An edge between two versions of the cluster.
    fn edge(&self, kind: EdgeKind, since: usize, version: usize) -> Edge {
        let (before, after) = (self.checksums[since], self.checksums[version]);
        let returns = |at: &usize| {
            self.checksums[*at - 1] != self.checksums[*at]
                && self.checksums[..*at].contains(&self.checksums[*at])
        };
        let left_out =
            (since + 1..version).filter(|at| returns(at) && self.checksums[*at] == before);
        let gaps = left_out.map(|at| entry(TEMPORARY, at as u64).omitted());
        let path = match self.checksums[version - 1] == after {
            true => STATUS,
            false if returns(&version) => TEMPORARY,
            false => PATHS[version % 4],
        };
        let entries = gaps.chain([entry(path, version as u64)]);
        Edge {
            since: since as u64,
            before,
            entries: entries.filter(|_| since < version).collect(),
            ..Edge::at(kind, version as u64, after, 0)
        }
    }

    fn append(&mut self, mut edge: Edge, is_copy: bool) {
        self.count += 1;
        (edge.time, edge.is_copy) = (self.count, is_copy);
        let mut bytes = Vec::new();
        edge.encode(&mut bytes);
        self.last().write_all(&bytes).unwrap();
    }

    fn last(&self) -> File {
        let path = segments::path(self.dir.path(), self.segment);
        let mut options = File::options();
        options.create(true).append(true).open(path).unwrap()
    }

    fn seal(&mut self) {
        self.segment += 1;
        self.last();
    }

    /// Indexes about so many bytes. Returns whether there were any.
    fn index(&self, most: u64) -> bool {
        let dir = self.dir.path();
        let Some(backlog) = Backlog::find(dir).unwrap() else {
            return false;
        };
        if !backlog
            .index_some(dir, &SavedState::default(), most)
            .unwrap()
        {
            index::remove(dir).unwrap();
        }
        true
    }

    fn whole(&self) -> Log {
        let dir = self.dir.path();
        segments::read(dir, &segments::list(dir).unwrap()).unwrap()
    }

    /// Returns whether an excerpt was read.
    fn check(&self, path: &str) -> bool {
        let part = excerpt::read(self.dir.path(), &[path.as_bytes()], Changes::None).unwrap();
        let whole = self.whole();
        let chain = |log: &Log| {
            let chain = Chain::to(log, log.tip().unwrap());
            let is_asked = |edge: &&Edge| {
                let has_path = edge.entries.iter().any(|it| it.record.path == path);
                has_path || !matches!(edge.kind, EdgeKind::Changes | EdgeKind::Note)
            };
            let edges = Vec::from_iter(chain.edges().filter(is_asked).map(|edge| edge.time));
            let start = (chain.floor, chain.start());
            (edges, start, chain.resumptions, chain.holes)
        };
        assert_eq!(chain(&part), chain(&whole), "{path} in\n{}", self.shape());
        part.since > 0
    }

    /// Compares the part that the exchange reads of the versions up to `last` with the whole log.
    fn check_offered(&self, last: u64) {
        let (first, most) = (0, 500);
        let changes = Changes::Offered { first, last, most };
        let part = excerpt::read(self.dir.path(), &[], changes).unwrap();
        let versions = part.since..=last;
        let offered = |log: &Log| {
            let chain = Chain::to(log, log.tip().unwrap());
            let is_about = |edge: &&Edge| {
                let mut shared = edge.entries.iter().filter(|it| it.is_shared());
                !edge.is_idle() && versions.contains(&edge.version)
                    || shared.any(|it| versions.contains(&it.record.version))
            };
            Vec::from_iter(chain.edges().filter(is_about).map(|edge| edge.time))
        };
        let (found, wanted) = (offered(&part), offered(&self.whole()));
        assert_eq!(found, wanted, "{versions:?} in\n{}", self.shape());
    }

    /// Compares the ancestors in a complete index with the chain of its segments.
    fn check_index(&self) {
        let dir = self.dir.path();
        let files = segments::list(dir).unwrap();
        let closed = segments::read(dir, &files[..files.len() - 1]).unwrap();
        let chain = Chain::to(&closed, closed.tip().unwrap());
        let indexed = Index::read(dir).unwrap().edges().unwrap().into_iter();
        let mut past = Vec::from_iter(indexed.filter(|it| it.is_ancestor).map(|it| it.time));
        past.sort_unstable();
        let mut wanted = Vec::from_iter(chain.edges().map(|edge| edge.time));
        wanted.sort_unstable();
        assert_eq!(past, wanted, "in\n{}", self.shape());
    }

    /// A line for each segment.
    fn shape(&self) -> String {
        let edge = |it: &Edge| {
            let (number, kind, copy) = (it.time, it.kind, if it.is_copy { "*" } else { "" });
            let (since, before, version, after) = (it.since, it.before, it.version, it.after);
            format!("#{number}{copy} {kind:?} {since}:{before}-{version}:{after}, ")
        };
        let line = |file| {
            let log = segments::read(self.dir.path(), &[file]).unwrap();
            log.edges.iter().map(edge).collect::<String>() + "\n"
        };
        let files = segments::list(self.dir.path()).unwrap();
        files.into_iter().map(line).collect()
    }
}

struct Node {
    random: Pcg64Mcg,
    files: Files,
    version: usize,
    /// How many questions were asked of a log with an index, and for how many an excerpt was read.
    counts: [usize; 2],
    /// If the log is pruned: how often that has removed edges, how often the index has outlasted that, and how often it
    /// has not although no overlapping edge was thinned.
    prunings: Option<[usize; 3]>,
}

impl Node {
    const VERSIONS: usize = 40;

    fn new(seed: u64) -> Self {
        let mut node = Self {
            random: Pcg64Mcg::seed_from_u64(seed),
            files: Files::new(vec![1, 2, 3]),
            version: 0,
            counts: [0; 2],
            prunings: None,
        };
        for version in 3..Self::VERSIONS + 10 {
            let checksum = match node.below(10) {
                0..3 => node.files.checksums[version - 1],
                3 => {
                    let back = 2 + node.below(2);
                    node.files.checksums[version - back]
                }
                _ => version as u64 + 1,
            };
            node.files.checksums.push(checksum);
        }
        let first = 1 + node.below(12);
        node.record(EdgeKind::Start, first, first);
        node
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random.next_u32() as usize % limit
    }

    fn record(&mut self, kind: EdgeKind, since: usize, version: usize) {
        self.append(self.files.edge(kind, since, version), false);
        self.version = version;
    }

    fn append(&mut self, edge: Edge, is_copy: bool) {
        self.files.append(edge, is_copy);
        if self.below(6) == 0 {
            self.files.seal();
            self.maintain();
        }
        if self.below(2) == 0 {
            self.ask();
        }
    }

    fn ask(&mut self) {
        let path = PATHS[self.below(PATHS.len())];
        let is_excerpt = self.files.check(path);
        let last = self.files.count as usize * 7 % (self.version + 1);
        self.files.check_offered(last as u64);
        self.counts[0] += usize::from(index::exists(self.files.dir.path()));
        self.counts[1] += usize::from(is_excerpt);
    }

    fn maintain(&mut self) {
        match self.below(8) {
            0 => return,
            1 => index::remove(self.files.dir.path()).unwrap(),
            _ => {}
        }
        for _ in 0..self.below(4) {
            if self.files.index(1) {
                self.ask();
            }
        }
        while self.files.index(u64::MAX) {}
        self.files.check_index();
        if self.prunings.is_some() && self.below(2) == 0 {
            self.prune();
        }
    }

    /// Drops the oldest edges and joins the segments, or thins the samples of a log that is more or less full.
    fn prune(&mut self) {
        let (before, now) = (self.files.whole(), self.files.count);
        let (size, age) = match self.below(2) {
            0 => (1 << 17, 5 + self.below(40)),
            _ => (before.encode().len() * (6 + self.below(12)) / 8, 1 << 30),
        };
        let (size, age) = (size as u64, age as u64);
        let loses_tip =
            maintenance::prune(self.files.dir.path(), Limits { size, age }, now).unwrap();
        let (after, is_indexed) = (self.files.whole(), index::exists(self.files.dir.path()));
        if let Some([all, indexed, needless]) = self.prunings.as_mut().filter(|_| after != before) {
            (*all, *indexed) = (*all + 1, *indexed + usize::from(is_indexed));
            *needless += usize::from(!is_indexed && !has_thinned_overlap(&before, &after));
        }
        if is_indexed {
            self.files.check_index();
        }
        if loses_tip {
            let start = self.files.edge(EdgeKind::Start, self.version, self.version);
            self.files.append(start, false);
        }
        self.ask();
    }

    /// The last version up to which only status files have changed after this one.
    fn last_alike(&self, version: usize) -> usize {
        let checksums = &self.files.checksums[version..Self::VERSIONS.max(version + 1)];
        version
            + checksums
                .iter()
                .take_while(|it| **it == checksums[0])
                .count()
            - 1
    }

    /// Copies what another node has recorded of some versions.
    fn fetch(&mut self) {
        let mut since = self.below(self.version);
        let (end, mut edges) = (self.version.min(since + 1 + self.below(12)), Vec::new());
        while since < end {
            let version = self.version.min(since + [1, 1, 1, 2, 3][self.below(5)]);
            edges.push(match self.below(16) {
                0 => self.files.edge(EdgeKind::Jump, since, end),
                1 => self.files.edge(EdgeKind::Start, version, version),
                2 => self.files.edge(EdgeKind::Note, version, version),
                _ => self.files.edge(EdgeKind::Changes, since, version),
            });
            since = version;
        }
        if self.below(3) > 0 {
            edges.reverse();
        }
        edges.into_iter().for_each(|edge| self.append(edge, true));
    }

    /// Makes a change that the cluster never had, and then gets one of the cluster's trees.
    fn fork(&mut self) {
        let mut edge = (self.files).edge(EdgeKind::Changes, self.version, self.version + 1);
        edge.after += 100 * u64::from(self.files.count);
        self.append(edge, false);
        let version = (self.version + self.below(7)).saturating_sub(2).max(1);
        self.record(EdgeKind::Start, version, version);
    }

    fn step(&mut self) {
        let (version, far) = (self.version, self.version + 2 + self.below(7));
        match self.below(24) {
            0..4 => self.record(EdgeKind::Jump, version, far),
            4 => self.record(EdgeKind::Gap, version, far),
            5 => self.fork(),
            6..11 => self.fetch(),
            11..14 => self.record(EdgeKind::Changes, version, version + 2),
            14..18 => {
                let since = self.last_alike(version);
                self.record(EdgeKind::Changes, since, since + 1);
            }
            _ => self.record(EdgeKind::Changes, version, version + 1),
        }
    }
}

fn run(seeds: std::ops::Range<u64>) {
    let [mut asked, mut partly] = [0; 2];
    for seed in seeds {
        println!("seed {seed}");
        let mut node = Node::new(seed);
        while node.version < Node::VERSIONS {
            node.step();
        }
        (0..3).for_each(|_| node.fetch());
        (asked, partly) = (asked + node.counts[0], partly + node.counts[1]);
    }
    println!("{partly} excerpts for {asked} questions");
    assert!(partly * 4 > asked * 3, "{partly} of {asked}");
}

#[test]
fn excerpt_has_chain_of_whole_log() {
    run(0..30);
}

/// Whether an edge with only samples has changed or gone that has some of its versions in common with another.
fn has_thinned_overlap(before: &Log, after: &Log) -> bool {
    let changes = || {
        before
            .edges
            .iter()
            .filter(|it| it.kind == EdgeKind::Changes)
    };
    let mut thinned = changes().filter(|it| it.is_idle() && !after.edges.contains(it));
    thinned.any(|one| {
        let mut others = changes().filter(|it| (it.since, it.version) != (one.since, one.version));
        others.any(|it| it.since < one.version && one.since < it.version)
    })
}

/// Returns how many prunings there were, and how many of them the index has outlasted.
fn run_pruned(seeds: impl Iterator<Item = u64>) -> (usize, usize) {
    let [mut all, mut indexed, mut needless] = [0; 3];
    for seed in seeds {
        println!("seed {seed}");
        let mut node = Node::new(seed);
        node.prunings = Some([0; 3]);
        while node.version < Node::VERSIONS {
            node.step();
        }
        let prunings = node.prunings.unwrap();
        (all, indexed) = (all + prunings[0], indexed + prunings[1]);
        needless += prunings[2];
    }
    println!(
        "the index has outlasted {indexed} of {all} prunings, and was lost without an overlap in {needless}"
    );
    assert!(needless * 20 < all, "{needless} of {all}");
    (all, indexed)
}

#[test]
fn pruned_index_has_chain_of_whole_log() {
    // In these three, an idle edge leaves that is the only way to others, a new edge bypasses a thinned one, and a
    // bridge is needed again.
    let (all, indexed) =
        run_pruned((0..30).chain([775_566_073_011, 775_566_073_430, 958_321_765_148]));
    assert!(indexed * 4 > all * 3, "{indexed} of {all}");
}

#[test]
#[ignore = "takes two minutes"]
fn pruned_index_has_chain_of_whole_log_with_new_seeds() {
    let seed: u64 = std::env::var("PMXCFS_TEST_SEED").map_or(1, |it| it.parse().unwrap());
    run_pruned(seed * 1000..seed * 1000 + 600);
}

#[test]
#[ignore = "takes two minutes"]
fn excerpt_has_chain_of_whole_log_with_new_seeds() {
    let seed: u64 = std::env::var("PMXCFS_TEST_SEED").map_or(1, |it| it.parse().unwrap());
    run(seed * 1000..seed * 1000 + 600);
}

/// A log of so many changes, each in a segment of its own.
fn long_log(count: usize) -> Files {
    let mut files = Files::new(Vec::from_iter(0..=count as u64));
    for version in 1..=count {
        let mut edge = files.edge(EdgeKind::Changes, version - 1, version);
        let (data, from) = (vec![b'x'; 4000].into(), None);
        edge.entries[0].record.event = Event::Written { data, from };
        // With such pauses, no version is only a sample.
        files.count += 10_000;
        files.append(edge, false);
        files.seal();
    }
    files
}

#[test]
fn many_segments_are_joined() {
    let (files, size, age) = (long_log(300), 64 << 20, 1 << 30);
    let (dir, whole) = (files.dir.path(), files.whole());
    while files.index(u64::MAX) {}
    maintenance::prune(dir, Limits { size, age }, 1000).unwrap();
    assert_eq!(segments::list(dir).unwrap().len(), 3);
    assert!(files.whole() == whole);
}

/// A full log of 200 segments with its index, and limits under which it loses a sixteenth.
fn full_log() -> (Files, Limits) {
    let files = long_log(200);
    while files.index(u64::MAX) {}
    let (size, age) = (files.whole().encode().len() as u64, 1 << 30);
    (files, Limits { size, age })
}

#[test]
fn pruning_reads_only_what_it_removes() {
    let (files, limits) = full_log();
    let dir = files.dir.path();
    // The first one joins all segments.
    maintenance::prune(dir, limits, files.count).unwrap();
    while files.index(u64::MAX) {}
    let (size, before) = (limits.size / 16 * 15 - 2000, bytes_read());
    maintenance::prune(dir, Limits { size, ..limits }, files.count).unwrap();
    while files.index(u64::MAX) {}
    let read = bytes_read() - before;
    assert!(read < size / 2, "{read} of {size}");
    assert!(files.whole().edges.len() < 180);
    files.check_index();
    assert!(files.check("a"));
}

#[test]
fn damage_that_pruning_drops_leaves_a_hole() {
    let (files, limits) = full_log();
    let path = segments::path(files.dir.path(), 100);
    let segment = File::options().write(true).open(path).unwrap();
    let modified = segment.metadata().unwrap().modified().unwrap();
    (&segment).write_all(b"rot").unwrap();
    segment.set_modified(modified).unwrap();
    maintenance::prune(files.dir.path(), limits, files.count).unwrap();
    while files.index(u64::MAX) {}
    files.check_index();
}

/// A standalone daemon has no other thread that would say so.
#[test]
fn indexing_tells_readers_of_its_progress() {
    let files = long_log(2);
    let dir = File::open(&files.dir).unwrap();
    assert!(files.index(1));
    dir.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    assert!(files.index(1));
    assert!(dir.metadata().unwrap().modified().unwrap() > SystemTime::UNIX_EPOCH);
}

/// The changes that a node has missed come newest first, and a segment is closed in between.
#[test]
fn hole_is_filled_across_two_segments() {
    let mut files = Files::new(Vec::from_iter(1..=9));
    files.append(files.edge(EdgeKind::Changes, 0, 1), false);
    files.append(files.edge(EdgeKind::Jump, 1, 7), false);
    for version in (2..=7).rev() {
        files.append(files.edge(EdgeKind::Changes, version - 1, version), true);
        if version == 4 {
            files.seal();
        }
    }
    while files.index(u64::MAX) {}
    assert!(PATHS.into_iter().all(|path| files.check(path)));
}

/// Only status files have changed from version 1 to 3. The edge that fills the hole begins before the note.
#[test]
fn note_leaves_the_past_with_its_bridge() {
    let mut files = Files::new(vec![1, 2, 2, 2, 3]);
    files.append(files.edge(EdgeKind::Changes, 0, 1), false);
    files.append(files.edge(EdgeKind::Note, 3, 3), true);
    files.append(files.edge(EdgeKind::Jump, 3, 4), false);
    files.seal();
    while files.index(u64::MAX) {}
    files.check_index();
    files.append(files.edge(EdgeKind::Changes, 2, 4), true);
    files.seal();
    while files.index(u64::MAX) {}
    files.check_index();
}

/// The node gets another tree before it has made a change.
#[test]
fn note_leaves_the_past_with_its_start() {
    let mut files = Files::new(vec![1, 2, 3]);
    files.append(files.edge(EdgeKind::Start, 1, 1), false);
    files.append(files.edge(EdgeKind::Note, 1, 1), true);
    files.seal();
    while files.index(u64::MAX) {}
    files.append(files.edge(EdgeKind::Start, 2, 2), false);
    files.seal();
    while files.index(u64::MAX) {}
    files.check_index();
}
