//! A node and a cluster in memory, for the tests of the merge.

mod access;
mod adoption;
mod identity;
mod limits;
mod once;
mod random;
mod reassigned;
mod table;
mod volatile;
mod waiting;

use std::collections::BTreeMap;

use bytes::Bytes;

use super::change::write;
use super::paths::ancestors;
use super::record::{self, DATA_SUFFIX, Record};
use super::{
    Context, Divergence, InUse, MergeQueue, Outcome, ReturningNode, Rows, Scope, Step, Stretch,
    Uncertainty,
};
use crate::layout::CONFLICTS;
use crate::memdb::{Op, Stamp, Tree};
use crate::numbers::{SessionId, TreeVersion};

/// Node ID of the node that returns, n3.
const OWN: u32 = 3;

fn bytes(path: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(path.as_ref())
}

/// Changes a tree as one writer.
struct Editor<'a>(&'a mut Tree, u32);

impl Editor<'_> {
    fn attempt(&mut self, op: &Op) -> bool {
        let (writer, mtime) = (self.1, 7);
        self.0.apply(op, Stamp { writer, mtime }).result.is_ok()
    }

    fn run(&mut self, op: &Op) -> &mut Self {
        assert!(self.attempt(op), "{op}");
        self
    }

    fn parents(&mut self, path: &[u8]) {
        for dir in ancestors(path) {
            self.attempt(&Op::Mkdir { path: bytes(dir) });
        }
    }

    fn mkdir(&mut self, path: &str) -> &mut Self {
        self.parents(path.as_bytes());
        self.run(&Op::Mkdir { path: bytes(path) })
    }

    fn put(&mut self, path: impl AsRef<[u8]>, data: impl AsRef<[u8]>) -> &mut Self {
        let path = bytes(path);
        self.parents(&path);
        self.attempt(&Op::Create { path: path.clone() });
        self.run(&write(path, bytes(data)))
    }

    fn mv(&mut self, from: &str, to: &str) -> &mut Self {
        self.parents(to.as_bytes());
        let (from, to) = (bytes(from), bytes(to));
        self.run(&Op::Rename { from, to })
    }

    /// Like `rm -r`.
    fn rm(&mut self, path: &str) -> &mut Self {
        let inode = self.0.find(path.as_bytes()).unwrap().inode;
        for name in self.0.children(inode).cloned().unwrap_or_default().keys() {
            self.rm(&format!("{path}/{}", String::from_utf8_lossy(name)));
        }
        self.run(&Op::Delete { path: bytes(path) })
    }
}

/// Both sides of a partition, and the state of the merge.
#[derive(Clone)]
struct World {
    base: Tree,
    own: Tree,
    cluster: Tree,
    queue: MergeQueue,
    rows: BTreeMap<u64, Bytes>,
    log: Vec<String>,
    doubt: Uncertainty,
    caution: Option<super::Caution>,
    /// The session of the offline changes, if they have one.
    session: Option<u64>,
    /// Those before it, if there are several.
    earlier: Vec<Stretch>,
    /// Those before the fork.
    before: Vec<Stretch>,
    node: u32,
    returning_node: ReturningNode,
    /// Counts how often the node was restored from an image.
    copy: u64,
    /// The sessions that made the cluster's tree.
    past: Vec<Stretch>,
}

impl World {
    fn new(base: Tree) -> Self {
        Self {
            own: base.clone(),
            cluster: base.clone(),
            base,
            queue: MergeQueue::default(),
            rows: BTreeMap::new(),
            log: Vec::new(),
            doubt: Uncertainty::default(),
            caution: None,
            session: None,
            earlier: Vec::new(),
            before: Vec::new(),
            node: OWN,
            returning_node: ReturningNode {
                id: OWN,
                members: vec![1, 2, OWN],
                in_use: InUse {
                    has_serving_majority: true,
                    ..InUse::default()
                },
                now: 1000,
                ..ReturningNode::default()
            },
            copy: 0,
            past: Vec::new(),
        }
    }

    fn offline(&mut self) -> Editor<'_> {
        Editor(&mut self.own, 0)
    }

    fn online(&mut self) -> Editor<'_> {
        Editor(&mut self.cluster, 1)
    }

    fn add(&mut self, scope: Scope, has_base: bool) {
        let end = self.own.version();
        let stretch = self.session.map(|id| Stretch::new(SessionId(id), end));
        let sessions = [&self.earlier, stretch.as_slice()].concat();
        self.returning_node.past = [&self.before[..], &sessions].concat();
        let trees = Divergence {
            own: &self.own,
            cluster: &self.cluster,
            fork: self.base.version(),
            doubt: self.doubt,
            base: has_base.then_some(&self.base),
            scope,
            sessions: &sessions,
            caution: self.caution,
            node: &self.returning_node,
        };
        self.queue.add(&trees);
        let rows = self.queue.take_unsaved();
        self.save(rows);
    }

    fn save(&mut self, rows: Rows) {
        for (row, data) in rows {
            match data {
                Some(data) => self.rows.insert(row, data),
                None => self.rows.remove(&row),
            };
        }
    }

    fn next(&mut self) -> Step {
        let node = Context {
            id: self.node,
            name: "n3".to_owned(),
            members: ["n1", "n2.example.org", "n3"].map(str::to_owned).into(),
            now: 1000,
            nonce: u64::from(self.node) << 48 | self.copy << 32,
            past: self.past.clone(),
            lost_receipts: None,
        };
        self.queue.next(&self.cluster, &node)
    }

    fn apply(&mut self, op: &Op, condition: Option<TreeVersion>) -> Outcome {
        let version = self.cluster.find(op.path()).map_or(0, |e| e.version);
        if condition.is_none_or(|c| c == TreeVersion(version))
            && Editor(&mut self.cluster, self.node).attempt(op)
        {
            return Outcome::Done;
        }
        Outcome::Refused("no".to_owned())
    }

    /// Runs a step without faults; false if there was nothing to do.
    fn run(&mut self, step: Step) -> bool {
        match step {
            Step::Save(rows) => self.save(rows),
            Step::Submit(ops) => {
                let size = |op: &Op| match op {
                    Op::Write { data, .. } => data.len(),
                    _ => 0,
                };
                // A chunk ends with the file that takes it to 4 MiB.
                assert!(ops.iter().map(|(op, _)| size(op)).sum::<usize>() < 5 << 20);
                let outcomes = ops.iter().map(|(op, c)| self.apply(op, *c)).collect();
                self.queue.submitted(outcomes);
            }
            Step::Sync => {}
            Step::Log { text, .. } => self.log.push(text),
            Step::Idle => return false,
        }
        true
    }

    fn run_steps(&mut self, count: usize) {
        for _ in 0..count {
            let step = self.next();
            self.run(step);
        }
    }

    fn restart_after(&mut self, steps: usize) {
        self.run_steps(steps);
        self.queue = MergeQueue::load(self.rows.clone());
    }

    fn finish(&mut self) {
        for _ in 0..100_000 {
            let step = self.next();
            if !self.run(step) {
                assert_eq!(self.queue.len(), self.rows.len());
                return;
            }
        }
        panic!("the merge does not end");
    }

    fn merge(&mut self, scope: Scope, has_base: bool) {
        self.add(scope, has_base);
        self.finish();
        assert!(self.queue.is_empty());
    }

    fn text(&self, path: &str) -> Option<String> {
        let data = self.cluster.file(path.as_bytes())?;
        Some(String::from_utf8_lossy(&data).into_owned())
    }

    fn records(&self) -> Vec<Record> {
        let dir = self.cluster.find(CONFLICTS.as_bytes());
        let names = dir.and_then(|dir| self.cluster.children(dir.inode));
        let ids = names.into_iter().flatten().map(|(name, _)| name);
        let read = |name: String| self.cluster.file(format!("{CONFLICTS}/{name}").as_bytes());
        ids.filter(|name| record::is_id(name))
            .map(|id| {
                let id = String::from_utf8_lossy(id);
                let data = read(format!("{id}{DATA_SUFFIX}"));
                Record::parse(&id, &read(id.to_string()).unwrap(), data).unwrap()
            })
            .collect()
    }

    /// The conflicts as sorted lines: change, path and content.
    fn conflicts(&self) -> Vec<String> {
        let line = |record: &Record| {
            let (path, data) = (
                record.path.escape_ascii(),
                record.kept.data().escape_ascii(),
            );
            let line = format!("{} {path} {data}", record.kept.verb());
            line.trim_end().to_owned()
        };
        let mut lines: Vec<_> = self.records().iter().map(line).collect();
        lines.sort();
        lines
    }
}
