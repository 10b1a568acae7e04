//! The operations that one step of a merge submits together.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::{
    memdb::{GuestPath, Op, Tree},
    merge::{
        change::{OfflineChange, State},
        companions::is_companion,
        decide::Attempt,
        paths::{HA_LOCK, ancestors},
        record::Version,
    },
    numbers::TreeVersion,
};

/// Most changes in a chunk.
pub(super) const CHUNK: usize = 256;
/// A chunk ends when its contents have this many bytes.
pub(super) const CHUNK_BYTES: u64 = 4 << 20;
/// Or its paths this many: the receipt names them.
const CHUNK_PATH_BYTES: usize = 8 << 10;

#[derive(Clone, Debug)]
pub(super) struct Planned {
    pub(super) op: Op,
    pub(super) condition: Option<TreeVersion>,
    /// The row that the outcome matters to.
    pub(super) row: Option<u64>,
    /// Whether success finishes the row.
    pub(super) is_last: bool,
    /// What to log then.
    pub(super) line: Option<String>,
}

/// The operations of a chunk. All are planned against one tree, so none may depend on another.
#[derive(Default)]
pub(super) struct Chunk {
    pub(super) ops: Vec<Planned>,
    pub(super) paths: BTreeSet<Bytes>,
    /// The directories that lead to `paths`.
    parents: BTreeSet<Bytes>,
    guests: BTreeSet<u32>,
    pub(super) bytes: u64,
    path_bytes: usize,
    has_deletion: bool,
}

impl Chunk {
    pub(super) fn admits(&self, change: &OfflineChange) -> bool {
        let path = &change.path;
        self.bytes < CHUNK_BYTES
            && self.path_bytes < CHUNK_PATH_BYTES
            // `Batch::vanished` could not tell these deletions from that of the new file.
            && (!self.has_deletion || change.expected != State::Absent)
            && !self.paths.contains(path)
            // It can take two operations to stop the HA manager, which must not see the changes that follow.
            && !self.paths.contains(HA_LOCK)
            && !self.parents.contains(path)
            && !ancestors(path).any(|dir| self.paths.contains(dir))
            && guest_of(change).is_none_or(|guest| !self.guests.contains(&guest))
            && (self.guests.is_empty() || !is_companion(path))
    }

    /// Notes a path, and creates the directories that lead to it.
    pub(super) fn prepare(&mut self, tree: &Tree, path: &Bytes) {
        for dir in ancestors(path) {
            let dir = path.slice_ref(dir);
            if self.parents.insert(dir.clone()) && tree.find(&dir).is_none() {
                self.push(Op::Mkdir { path: dir });
            }
        }
        self.paths.insert(path.clone());
        self.guests.extend(GuestPath::parse(path).map(|g| g.id));
    }

    /// Adds the next operation of a change.
    pub(super) fn attempt(
        &mut self,
        tree: &Tree,
        row: u64,
        change: &OfflineChange,
        attempt: Attempt,
    ) {
        self.prepare(tree, attempt.op.path());
        self.prepare(tree, &change.path);
        self.bytes += change.wanted.data().len() as u64;
        self.path_bytes += change.path.len();
        self.has_deletion |= change.wanted == Version::Absent;
        self.ops.push(Planned {
            op: attempt.op,
            condition: Some(attempt.seen),
            row: Some(row),
            is_last: attempt.is_last,
            line: None,
        });
    }

    /// Adds an operation whose outcome shows in that of a later one.
    pub(super) fn push(&mut self, op: Op) {
        self.ops.push(Planned {
            op,
            condition: None,
            row: None,
            is_last: false,
            line: None,
        });
    }
}

pub(super) fn guest_of(change: &OfflineChange) -> Option<u32> {
    GuestPath::parse(&change.path).map(|guest| guest.id)
}
