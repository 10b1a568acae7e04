//! What the fuzz targets run: the readers of the log, and the exchange.

use std::{io, sync::Arc};

use bytes::Bytes;
use pmxcfs_core::{
    dcdb::Author,
    memdb::{Op, Stamp, Tree},
};

use super::{
    changes::{Published, SeenChange, Transition},
    edge::{Edge, Log, checksum_of},
    exchange::{
        Body, Capacity, Catalog, EdgeStore, Exchange, Horizon, Message, Output, Want, Window,
    },
    extent::{Compared, Extent},
    record::{Entry, Kind},
    recorder::Recorder,
    timeline::Timeline,
};

/// A log in memory, and its tree.
#[derive(Debug, Default)]
pub(super) struct Memory {
    pub(super) log: Log,
    pub(super) tree: Arc<Tree>,
    pub(super) compared: Compared,
}

impl EdgeStore for Memory {
    fn catalog(&mut self, node: u32, _: Option<Window>) -> Option<Catalog> {
        let checksum = checksum_of(&self.tree);
        Some(Catalog::new(&self.log, &self.tree, checksum, node))
    }

    fn room(&self) -> Capacity {
        Capacity::new(64 << 20, 0, 0, &self.compared)
    }

    fn store(&mut self, edges: &[Edge]) -> io::Result<()> {
        self.log.edges.extend_from_slice(edges);
        Ok(())
    }

    fn compared(&mut self) -> &Compared {
        &self.compared
    }

    fn set_compared(&mut self, extents: Vec<(u32, Extent)>) {
        self.compared.extend(extents);
    }
}

/// A node on which a file was written, moved and removed.
fn node() -> Memory {
    let [path, to, data] = ["user.cfg", "other", "a\n"].map(Bytes::from);
    let ops = [
        Op::Create { path: path.clone() },
        Op::Write {
            path: path.clone(),
            offset: 0,
            data,
            truncate: true,
        },
        Op::Mkdir { path: "d".into() },
        Op::Rename {
            from: path,
            to: to.clone(),
        },
        Op::Delete { path: to },
    ];
    let mut node = Memory::default();
    let mut recorder = Recorder::new(&node.log, Arc::default(), 1000);
    for (op, mtime) in ops.iter().zip(1001..) {
        let mut tree = (*node.tree).clone();
        let made = tree.apply(op, Stamp { writer: 1, mtime }).change;
        let made = made.map(|change| SeenChange {
            change,
            author: Some(Author::new(0, b"sh")),
            seen: mtime,
        });
        let (old, new) = (Arc::clone(&node.tree), Arc::new(tree));
        node.tree = Arc::clone(&new);
        let between = Transition::Changes(Vec::from_iter(made));
        recorder.follow(Published { old, new, between }, 0, mtime);
    }
    node.log.edges = recorder.close().edges;
    node
}

/// Asks for all that the commands ask for.
fn examine(log: &Log, tree: &Tree) {
    let timeline = Timeline::of_node(log, tree, Some(1));
    for Entry { record, .. } in log.entries() {
        let then = timeline.version_at(record.time).ok();
        let then = then.or(timeline.version_by(record.time, &[record.version]).ok());
        for version in then.into_iter().chain([record.version]) {
            timeline.unknown_range(version);
            for line in timeline.lines.values() {
                timeline.state(line, version);
                timeline.lacks_versions(line);
            }
        }
    }
}

/// A file of the log. Returns the kinds of its records, and the number of its edges.
///
/// # Panics
/// If the code under test has a defect.
pub fn segment(content: Bytes) -> (Vec<Kind>, usize) {
    let (mut log, mut again) = (Log::default(), Log::default());
    log.read(content);
    again.read(log.encode().into());
    assert_eq!(log, again);
    let tree = node().tree;
    examine(&log, &tree);
    Catalog::new(&log, &tree, checksum_of(&tree), 1);
    (log.entries().map(|it| it.kind).collect(), log.edges.len())
}

/// The frames of a log, one by one: loose records, and edges with theirs.
pub fn segment_seeds() -> Vec<Vec<u8>> {
    let mut log = node().log;
    log.loose = log.entries().cloned().collect();
    log.loose.push(log.loose[0].clone().omitted());
    let encoded = log.encode();
    let mut rest = &encoded[..];
    let mut frames = Vec::new();
    while let Some(&[_, _, _, _, a, b, c, d]) = rest.first_chunk() {
        let frame;
        (frame, rest) = rest.split_at(12 + u32::from_le_bytes([a, b, c, d]) as usize);
        frames.push(frame.to_vec());
    }
    frames
}

/// Messages to a node that is fetching. Returns whether each had an effect.
///
/// # Panics
/// If the code under test has a defect.
pub fn exchange(messages: impl Iterator<Item = Bytes>) -> Vec<bool> {
    let (mut node, mut exchange) = (node(), Exchange::default());
    exchange.set_others([2].into());
    let mut effects = Vec::new();
    let start = pmxcfs_client::clock::monotonic();
    for (bytes, seconds) in messages.zip(0..) {
        let now = start + std::time::Duration::from_secs(seconds);
        exchange.advance(Some(&mut node), now);
        let Ok(message) = Message::decode(bytes) else {
            continue;
        };
        assert_eq!(
            Message::decode(message.encode().into()).as_ref(),
            Ok(&message)
        );
        exchange.receive(2, message, Some(&mut node), now);
        let outputs = exchange.take_outputs();
        for output in &outputs {
            if let Output::Send(answer) = output {
                assert!(Message::decode(answer.encode().into()).is_ok());
            }
        }
        effects.push(!outputs.is_empty());
    }
    examine(&node.log, &node.tree);
    effects
}

/// One message of each kind, in an order in which each has an effect.
pub fn exchange_seeds() -> Vec<Vec<u8>> {
    let edges = Bytes::from(node().log.encode());
    let want = Want {
        window: (0, u64::MAX),
        below: u64::MAX,
        keys: vec![1],
        forgotten: vec![("other".into(), 9)],
        room: 8,
        ..Want::default()
    };
    let messages = [
        (1, Body::Extent(Extent::default())),
        (1, Body::Offer(vec![0])),
        (0, Body::Busy),
        (2, Body::Part(edges.slice(..8))),
        (2, Body::Give(edges.slice(8..), 3)),
        (1, Body::Ask(Horizon::default(), vec![(0, 1), (4, 1)])),
        (2, Body::Want(want)),
        (2, Body::More(1 << 10)),
        (0, Body::Notes(edges)),
    ];
    let encode = |(number, body)| Message::new(1, number, body).encode();
    messages.map(encode).into()
}
