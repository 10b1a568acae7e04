//! The published tree, which readers see.

use std::{
    fmt,
    sync::{Arc, OnceLock, RwLock},
};

use corosync_os::locks::Unpoisoned as _;

use super::{Observer, Step};
use crate::memdb::Tree;

/// The last published tree and its observer.
///
/// Invariant: what is published is in the database; in a cluster, in those of a majority. The lock is
/// held only to copy or swap one reference, so readers never wait.
pub struct Published {
    tree: RwLock<Arc<Tree>>,
    observer: OnceLock<Arc<dyn Observer>>,
}

impl Published {
    /// Publishes the tree that the database holds at start.
    #[must_use]
    pub fn new(tree: Tree) -> Self {
        Self {
            tree: RwLock::new(Arc::new(tree)),
            observer: OnceLock::new(),
        }
    }

    /// Sets the observer; only the first call has an effect.
    pub fn observe(&self, observer: Arc<dyn Observer>) {
        drop(self.observer.set(observer));
    }

    /// The last published tree.
    #[must_use]
    pub fn snapshot(&self) -> Arc<Tree> {
        Arc::clone(&self.tree.read().unpoisoned())
    }

    /// Publishes a tree. Called by one thread at a time, in order.
    pub fn publish(&self, tree: Tree, step: Step<'_>) {
        let new = Arc::new(tree);
        let old = {
            let mut current = self.tree.write().unpoisoned();
            std::mem::replace(&mut *current, Arc::clone(&new))
        };
        if let Some(observer) = self.observer.get() {
            observer.published(&old, &new, step);
        }
    }

    /// Calls `done`, on any thread, once all readers see the last published tree.
    pub fn when_seen(&self, done: Box<dyn FnOnce() + Send>) {
        match self.observer.get() {
            Some(observer) => observer.when_seen(done),
            None => done(),
        }
    }

    /// Notifies the observer that changes may now be accepted or rejected.
    pub fn writability_changed(&self) {
        if let Some(observer) = self.observer.get() {
            observer.writability_changed();
        }
    }
}

impl fmt::Debug for Published {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Published")
            .field("root", &self.snapshot().root())
            .finish_non_exhaustive()
    }
}
