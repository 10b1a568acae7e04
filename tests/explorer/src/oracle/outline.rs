//! What the oracle knows, as far as it distinguishes one state of a cluster from another.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use pmxcfs::memdb::Tree;

use super::{Changes, Nodes, Oracle, each};
use crate::objects::Object;

/// The changes that some node lacks or does not know of, without the names of nodes and guests.
pub(crate) struct Outline {
    changes: u64,
    /// By node: which of them it has made, stored and known, and its floor.
    nodes: Vec<u64>,
    /// By node, the sets of nodes that concern its guests and its lock.
    sets: Vec<[Nodes; 3]>,
}

impl Outline {
    pub(crate) fn hash_in(&self, order: &[usize], hasher: &mut DefaultHasher) {
        self.changes.hash(hasher);
        let in_order = |set: Nodes| {
            order
                .iter()
                .fold(0, |bits, node| bits << 1 | set >> node & 1)
        };
        for node in order {
            (self.nodes[*node], self.sets[*node].map(in_order)).hash(hasher);
        }
    }
}

impl Oracle {
    /// `trees`: by node, the one in its database.
    pub(crate) fn outline(&self, trees: &[&Tree]) -> Outline {
        let stored = Vec::from_iter(trees.iter().map(|it| self.pasts(self.values_in(it))));
        let shared = stored.iter().fold(Changes::MAX, |all, it| all & it);
        let open = Vec::from_iter(each(self.all(|it| it.node.is_some()) & !shared));
        let packed = |set: Changes| {
            open.iter()
                .fold(0, |bits: Changes, at| bits << 1 | set >> at & 1)
        };
        let mut hasher = DefaultHasher::new();
        (
            [self.real, self.committed, self.void, self.broken].map(packed),
            [self.legacy, self.forgotten, self.outranked, self.yielded].map(packed),
            self.is_surely_serving,
            self.is_linear,
            (self.is_divided, packed(self.passed_over)),
        )
            .hash(&mut hasher);
        for change in open.iter().map(|at| &self.changes[*at]) {
            let kind = std::mem::discriminant::<Object>(&change.object);
            (kind, change.value.is_some(), packed(change.past)).hash(&mut hasher);
        }
        let lowest = self.floors.iter().map(|it| it.version).min().unwrap_or(0);
        let of_node = |node: usize| {
            let mut hasher = DefaultHasher::new();
            let (made, floor) = (self.all(|it| it.node == Some(node)), self.floors[node]);
            let sets = [
                made,
                stored[node],
                self.pasts(self.known[node]),
                floor.changes,
            ];
            let queued = self.queued[node].map(|it| packed(it.changes));
            (sets.map(packed), floor.version - lowest, queued).hash(&mut hasher);
            if let Some(image) = self.images.get(node) {
                let (runner, holder) = (&self.runners[node], self.holders[node]);
                let had = self.pasts(image.known);
                let work = self.all(|it| it.node.is_some() && it.object.is_work());
                let sets = [runner.may.changes, runner.must.changes, runner.lacks, had];
                (sets.map(packed), runner.at_home.is_empty()).hash(&mut hasher);
                (work & shared & !had != 0, image.memory, self.memories[node]).hash(&mut hasher);
                // Grants and releases may have come and gone since a lock was left.
                let releases = self.with_value(Object::Lock, &None) & !self.local;
                let left = holder.left.map(|(_, had)| releases & !had != 0);
                (
                    holder.is_running,
                    left,
                    [self.serving, self.unlisted].map(|it| it >> node & 1),
                )
                    .hash(&mut hasher);
            }
            hasher.finish()
        };
        Outline {
            changes: hasher.finish(),
            nodes: (0..trees.len()).map(of_node).collect(),
            sets: (self.runners.iter().zip(&self.holders))
                .map(|(it, holder)| [it.may.parted, it.must.parted, holder.shown_by.unwrap_or(0)])
                .collect(),
        }
    }
}
