//! The rule that what was deleted or overwritten, by a caller who saw it, never comes back.
//!
//! Clients create empty files whose names are used once, and later delete or fill those that they see.
//! In the end such a file is not there as it was created or seen, unless a conflict says so. That holds for as
//! long as the nodes whose disks have forgotten the change are no majority.

use std::collections::BTreeSet;

use bytes::Bytes;
use pmxcfs::memdb::{Op, Tree};

use super::{check::Checker, disk::mentions, net::Node, votes::Votes, workload::TRACED};
use crate::{report::Failure, rng::Rng};

/// First letter of the names of these files.
const PREFIX: u8 = b'U';

/// A change of one of these files.
#[derive(Clone, Debug)]
pub(crate) struct Drawn {
    pub(super) op: Op,
    /// The content that its client has seen. A merge creates a file before it fills it.
    seen: Bytes,
}

/// An acknowledged change that has undone the creation of a file.
#[derive(Clone, Debug)]
struct Undoing {
    change: Drawn,
    node: Node,
    /// The nodes whose disks have it.
    holders: BTreeSet<Node>,
}

/// The changes that have to stand.
#[derive(Debug, Default)]
pub(crate) struct Undone {
    changes: Vec<Undoing>,
    files: u64,
    contents: u64,
}

impl Undone {
    /// Draws the creation of a file, or a change of one that this tree shows.
    pub(super) fn draw(&mut self, rng: &mut Rng, tree: &Tree) -> Drawn {
        let dir = tree.find(TRACED.as_bytes());
        let names = dir.and_then(|dir| tree.children(dir.inode));
        let names = names.into_iter().flatten().map(|(name, _)| name);
        let seen = rng.choose(names.filter(|name| name.first() == Some(&PREFIX)));
        let path = |name: &[u8]| Bytes::from([TRACED.as_bytes(), b"/", name].concat());
        let op = match seen.map(|name| path(name)) {
            Some(path) if rng.chance(400) => Op::Delete { path },
            Some(path) if rng.chance(250) => {
                self.contents += 1;
                let data = format!("{:06}", self.contents).into();
                match self.contents % 2 {
                    0 => Op::Save { path, data },
                    _ => Op::Write {
                        path,
                        offset: 0,
                        data,
                        truncate: true,
                    },
                }
            }
            _ => {
                self.files += 1;
                let name = format!("{0}{1}{0}", char::from(PREFIX), self.files);
                let path = path(name.as_bytes());
                Op::Create { path }
            }
        };
        let seen = tree.file(op.path()).unwrap_or_default();
        Drawn { op, seen }
    }

    /// The disk of one of `nodes` nodes may have lost anything.
    pub(super) fn forget(&mut self, node: Node, nodes: usize, votes: Votes) {
        self.changes.retain_mut(|change| {
            !change.holders.remove(&node)
                || !votes.is_majority((0..nodes).filter(|it| !change.holders.contains(it)), nodes)
        });
    }

    /// Whether some disks may lack a change.
    pub(super) fn is_spreading(&self, nodes: usize) -> bool {
        let mut changes = self.changes.iter();
        changes.any(|change| change.holders.len() < nodes)
    }

    /// All nodes have the same tree, and nothing left to merge.
    pub(super) fn spread(&mut self, nodes: usize) {
        for change in &mut self.changes {
            change.holders.extend(0..nodes);
        }
    }

    /// Checks the final tree. Returns the number of changes that stand.
    pub(super) fn conclude(&self, tree: &Tree) -> Result<u64, Failure> {
        for Undoing { change, node, .. } in &self.changes {
            let op = &change.op;
            let Some(content) = tree.file(op.path()) else {
                continue;
            };
            let is_back = content.is_empty() || content == change.seen;
            let is_listed = || tree.entries().values().any(|it| mentions(it, op.path()));
            if is_back && !is_listed() {
                let text = format!("node {} acknowledged {op}", node + 1);
                return Err(Failure::new("what was undone never comes back", text));
            }
        }
        Ok(self.changes.len() as u64)
    }
}

impl Checker {
    /// A change from `Undone::draw` was acknowledged on a node, by `members` with this version.
    pub(crate) fn acknowledged_undoing(
        &mut self,
        node: Node,
        change: Drawn,
        members: &[Node],
        version: u64,
    ) {
        let has = |member: &Node| {
            // A member may have been repaired between its note and this answer, which `forget` has not seen.
            let other = &self.nodes[*member];
            other.disk.version() >= version && (*member == node || !other.is_repaired)
        };
        let holders: BTreeSet<Node> = members.iter().copied().filter(has).collect();
        if !matches!(change.op, Op::Create { .. }) && !holders.is_empty() {
            self.undone.changes.push(Undoing {
                change,
                node,
                holders,
            });
        }
    }
}
