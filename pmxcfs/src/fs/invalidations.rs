//! Queue of invalidations, between the threads that find out about changes and those that notify
//! the kernel.
//!
//! Adding an invalidation never blocks. Each kind is a set, so repeated changes of an entry take
//! one place; beyond [`LIMIT`], the tree before the change is stored instead, to be compared with
//! the current one. The order within a kind does not matter: the kernel only drops data and gets no
//! new data.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Condvar, Mutex, MutexGuard},
    time::Duration,
};

use corosync_os::locks::Unpoisoned as _;
use pmxcfs_core::memdb::{Name, Tree};

/// Maximum number of separate invalidations of one kind.
pub(crate) const LIMIT: usize = 16_384;

/// How much of an inode must be invalidated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Invalidation {
    /// Attributes.
    Attributes,
    /// Attributes and cached pages.
    Content,
}

/// Inodes to invalidate.
#[derive(Debug, Default)]
pub(crate) struct InodeBatch {
    /// By inode number, as `stat` shows it.
    pub inodes: BTreeMap<u64, Invalidation>,
    /// If set, also every inode that differs from that tree.
    pub since: Option<Arc<Tree>>,
    /// Whether to invalidate the attributes of every entry as well.
    pub all_attributes: bool,
}

impl InodeBatch {
    fn is_empty(&self) -> bool {
        self.inodes.is_empty() && self.since.is_none() && !self.all_attributes
    }
}

/// Names to invalidate.
#[derive(Debug, Default)]
pub(crate) struct NameBatch {
    /// Inode number of the directory, as `stat` shows it, and name in it.
    pub names: BTreeSet<(u64, Name)>,
    /// If set, every name, or at least those that differ from that tree.
    pub since: Option<Arc<Tree>>,
}

impl NameBatch {
    fn is_empty(&self) -> bool {
        self.names.is_empty() && self.since.is_none()
    }
}

#[derive(Debug, Default)]
struct State {
    inodes: InodeBatch,
    names: NameBatch,
    closed: bool,
}

/// Pending invalidations for the kernel.
#[derive(Debug, Default)]
pub(crate) struct InvalidationQueue {
    state: Mutex<State>,
    changed: Condvar,
    closing: Condvar,
}

impl InvalidationQueue {
    /// An inode changed; `old` is the tree before the change.
    pub(crate) fn inode(&self, ino: u64, stale: Invalidation, old: &Arc<Tree>) {
        let mut state = self.lock();
        let batch = &mut state.inodes;
        // Otherwise the thread was woken for the first one.
        if batch.is_empty() {
            self.changed.notify_all();
        }
        if batch.inodes.len() < LIMIT || batch.inodes.contains_key(&ino) {
            let noted = batch.inodes.entry(ino).or_insert(stale);
            *noted = stale.max(*noted);
        } else if batch.since.is_none() {
            batch.since = Some(Arc::clone(old));
        }
    }

    /// A name was added, removed, or now belongs to another entry; `old` is the tree before the
    /// change.
    pub(crate) fn name(&self, dir: u64, name: Name, old: &Arc<Tree>) {
        let mut state = self.lock();
        let batch = &mut state.names;
        if batch.is_empty() {
            self.changed.notify_all();
        }
        if batch.names.len() < LIMIT {
            batch.names.insert((dir, name));
        } else if batch.since.is_none() {
            batch.since = Some(Arc::clone(old));
        }
    }

    /// Anything may have changed since `old`.
    pub(crate) fn everything(&self, old: &Arc<Tree>) {
        let mut state = self.lock();
        state.inodes.since.get_or_insert_with(|| Arc::clone(old));
        state.names.since.get_or_insert_with(|| Arc::clone(old));
        self.changed.notify_all();
    }

    /// The modes of all entries changed.
    pub(crate) fn all_attributes(&self) {
        self.lock().inodes.all_attributes = true;
        self.changed.notify_all();
    }

    /// Waits for inodes to invalidate; `None` once closed.
    pub(crate) fn next_inodes(&self) -> Option<InodeBatch> {
        self.next(|state| (!state.inodes.is_empty()).then(|| std::mem::take(&mut state.inodes)))
    }

    /// Waits for names to invalidate; `None` once closed.
    pub(crate) fn next_names(&self) -> Option<NameBatch> {
        self.next(|state| (!state.names.is_empty()).then(|| std::mem::take(&mut state.names)))
    }

    /// Waits for that long, or until the queue is closed.
    pub(crate) fn pause(&self, time: Duration) {
        let waited = self
            .closing
            .wait_timeout_while(self.lock(), time, |state| !state.closed);
        drop(waited);
    }

    /// Ends all waits; pending invalidations are dropped.
    pub(crate) fn close(&self) {
        self.lock().closed = true;
        self.closing.notify_all();
        self.changed.notify_all();
    }

    fn next<T>(&self, mut take: impl FnMut(&mut State) -> Option<T>) -> Option<T> {
        let mut state = self.lock();
        loop {
            if state.closed {
                return None;
            }
            if let Some(batch) = take(&mut state) {
                return Some(batch);
            }
            state = self.changed.wait(state).unpoisoned();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalidations_of_one_inode_are_merged() {
        let (invalidations, tree) = (InvalidationQueue::default(), Arc::new(Tree::new()));
        invalidations.inode(7, Invalidation::Content, &tree);
        invalidations.inode(7, Invalidation::Attributes, &tree);
        let batch = invalidations.next_inodes().unwrap();
        assert_eq!(batch.inodes, BTreeMap::from([(7, Invalidation::Content)]));
        assert!(batch.since.is_none() && !batch.all_attributes);
    }

    #[test]
    fn overflow_invalidates_whole_tree() {
        let (invalidations, tree) = (InvalidationQueue::default(), Arc::new(Tree::new()));
        for ino in 0..u64::try_from(LIMIT).unwrap() + 10 {
            invalidations.inode(ino, Invalidation::Content, &tree);
            invalidations.name(ino, Name::from(&b"x"[..]), &tree);
        }
        let batch = invalidations.next_inodes().unwrap();
        assert_eq!(batch.inodes.len(), LIMIT);
        assert!(batch.since.is_some());
        let batch = invalidations.next_names().unwrap();
        assert_eq!(batch.names.len(), LIMIT);
        assert!(batch.since.is_some());
    }

    #[test]
    fn close_ends_wait() {
        let invalidations = InvalidationQueue::default();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| invalidations.next_names());
            invalidations.close();
            assert!(waiting.join().unwrap().is_none());
        });
    }
}
