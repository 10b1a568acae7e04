//! What the oracle knows, as far as it distinguishes one state of a cluster from another.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use pmxcfs::memdb::Tree;

use super::{Changes, Oracle, each};
use crate::objects::Object;

/// The changes that some node lacks or does not know of, without the names of nodes and guests.
pub(crate) struct Outline {
    changes: u64,
    /// By node: which of them it has made, stored and known, and its floor.
    nodes: Vec<u64>,
}

impl Outline {
    pub(crate) fn hash_in(&self, order: &[usize], hasher: &mut DefaultHasher) {
        self.changes.hash(hasher);
        order.iter().for_each(|node| self.nodes[*node].hash(hasher));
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
            self.is_linear,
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
            hasher.finish()
        };
        Outline {
            changes: hasher.finish(),
            nodes: (0..trees.len()).map(of_node).collect(),
        }
    }
}
