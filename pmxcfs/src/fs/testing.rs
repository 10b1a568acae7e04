//! An in-memory backend for tests: applies changes immediately, and can block, fail, and inject
//! changes of other nodes.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Condvar, Mutex, MutexGuard, RwLock, Weak,
        atomic::{AtomicU32, Ordering},
    },
    thread,
};

use bytes::Bytes;
use corosync_os::locks::Unpoisoned as _;
use pmxcfs_core::{
    dcdb::{Applied, Backend, Done, Observer, ProposeError, Step, guard},
    memdb::{Op, OpError, Stamp, Tree},
};

use super::StatusSource;
#[cfg(test)]
use super::{ChangeDone, FsError};

/// Configured behaviour of the backend.
#[derive(Debug, Default)]
struct Orders {
    refuse: Option<ProposeError>,
    has_older_member: bool,
    fail_next: VecDeque<ProposeError>,
    fail_second: Option<ProposeError>,
    blocked: bool,
    disk_held: bool,
    waiting: usize,
    remote_first: Option<Op>,
    replace_first: Option<Op>,
    before_answer: Option<(Option<Op>, Option<ProposeError>)>,
}

/// Where the data of a write goes.
#[derive(Clone, Copy)]
enum Place {
    Offset,
    End,
}

/// A point at which the mount consults its backend while it serves a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The request has arrived.
    Request,
    /// An answer with attributes is ready, and has not been sent.
    Answer,
}

type Hook = Arc<dyn Fn(Moment) + Send + Sync>;

/// An in-memory tree that accepts operations.
#[derive(Default)]
pub struct MemBackend {
    published: RwLock<Arc<Tree>>,
    working: Mutex<Tree>,
    orders: Mutex<Orders>,
    disk: Mutex<()>,
    changed: Condvar,
    observers: Mutex<Vec<Weak<dyn Observer>>>,
    log: Mutex<Vec<Op>>,
    unlocks: Mutex<Vec<Bytes>>,
    syncs: AtomicU32,
    rounds: AtomicU32,
    clock: AtomicU32,
    hook: Mutex<Option<Hook>>,
    me: Weak<Self>,
}

impl std::fmt::Debug for MemBackend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemBackend").finish_non_exhaustive()
    }
}

impl MemBackend {
    /// Creates a backend with an empty tree.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            ..Self::default()
        })
    }

    /// Adds an observer.
    pub fn observe(&self, observer: &Arc<impl Observer + 'static>) {
        let observer: Arc<dyn Observer> = observer.clone();
        lock(&self.observers).push(Arc::downgrade(&observer));
    }

    /// Rejects changes with that error, or accepts them again.
    pub fn refuse(&self, reason: Option<ProposeError>) {
        lock(&self.orders).refuse = reason;
        for observer in self.observers() {
            observer.writability_changed();
        }
    }

    /// Lets a member join that does not know [`Op::Save`].
    #[cfg(test)]
    pub(crate) fn add_older_member(&self) {
        lock(&self.orders).has_older_member = true;
    }

    /// Makes the next change fail.
    pub fn fail_next(&self, error: ProposeError) {
        lock(&self.orders).fail_next.push_back(error);
    }

    /// Makes the change after the next one fail.
    #[cfg(test)]
    pub(crate) fn fail_second(&self, error: ProposeError) {
        lock(&self.orders).fail_second = Some(error);
    }

    /// Applies another node's change just before the next local one.
    #[cfg(test)]
    pub(crate) fn remote_first(&self, op: Op) {
        lock(&self.orders).remote_first = Some(op);
    }

    /// Replaces the tree by one with this change just before the next write is submitted.
    #[cfg(test)]
    pub(crate) fn replace_first(&self, op: Op) {
        lock(&self.orders).replace_first = Some(op);
    }

    /// After the next local change is published, applies that of another node, and answers with an
    /// error.
    pub fn before_answer(&self, remote: Option<Op>, error: Option<ProposeError>) {
        lock(&self.orders).before_answer = Some((remote, error));
    }

    /// Blocks local changes until [`Self::unblock`].
    pub fn block(&self) {
        lock(&self.orders).blocked = true;
    }

    /// Unblocks local changes.
    pub fn unblock(&self) {
        lock(&self.orders).blocked = false;
        self.changed.notify_all();
    }

    /// Blocks the disk until [`Self::release_disk`].
    pub fn hold_disk(&self) {
        lock(&self.orders).disk_held = true;
    }

    /// Unblocks the disk.
    pub fn release_disk(&self) {
        lock(&self.orders).disk_held = false;
        self.changed.notify_all();
    }

    /// Waits until `count` threads are blocked by [`Self::block`] or [`Self::hold_disk`].
    pub fn wait_blocked(&self, count: usize) {
        let mut orders = lock(&self.orders);
        while orders.waiting < count {
            orders = self.changed.wait(orders).unpoisoned();
        }
    }

    /// Has the mount call `hook` at each [`Moment`], in place of an earlier one. It may block.
    pub fn intercept(&self, hook: impl Fn(Moment) + Send + Sync + 'static) {
        *lock(&self.hook) = Some(Arc::new(hook));
    }

    /// Applies a change of another node.
    ///
    /// # Panics
    /// If the tree rejects it.
    pub fn remote(&self, op: Op) {
        let result = self.apply(&op, false);
        assert!(result.is_ok(), "{op:?}: {result:?}");
    }

    /// Applies a change of another node that may be rejected.
    ///
    /// # Errors
    /// Why the tree rejected it.
    pub fn try_remote(&self, op: &Op) -> Result<u32, ProposeError> {
        self.apply(op, false)
    }

    /// Writes a file as another node would; creates it if needed.
    pub fn remote_write(&self, path: &str, data: &[u8]) {
        let path = Bytes::from(path.to_owned());
        if self.snapshot().find(&path).is_none() {
            self.remote(Op::Create { path: path.clone() });
        }
        self.remote(Op::Write {
            path,
            offset: 0,
            data: Bytes::copy_from_slice(data),
            truncate: true,
        });
    }

    /// Appends to a file as another node would.
    ///
    /// # Panics
    /// If the tree rejects it.
    pub fn remote_append(&self, path: &str, data: &[u8]) {
        let op = Op::Write {
            path: Bytes::from(path.to_owned()),
            offset: 0,
            data: Bytes::copy_from_slice(data),
            truncate: false,
        };
        let result = self.apply_at(op, false, Place::End);
        assert!(result.is_ok(), "{path}: {result:?}");
    }

    /// Replaces the whole tree with the result of `change`.
    pub fn replace(&self, change: impl FnOnce(&mut Tree)) {
        let mut working = lock(&self.working);
        change(&mut working);
        let (old, new) = self.swap(&working);
        for observer in self.observers() {
            observer.published(&old, &new, Step::Replaced);
        }
    }

    /// Content of a file.
    #[must_use]
    pub fn content(&self, path: &str) -> Option<Bytes> {
        let tree = self.snapshot();
        tree.find(path.as_bytes()).map(|entry| entry.data())
    }

    /// Takes the local operations so far.
    pub fn take_log(&self) -> Vec<Op> {
        std::mem::take(&mut lock(&self.log))
    }

    /// Takes the locks whose release was requested so far.
    pub fn take_unlocks(&self) -> Vec<Bytes> {
        std::mem::take(&mut lock(&self.unlocks))
    }

    /// How often a sync was requested.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn syncs(&self) -> u32 {
        self.syncs.load(Ordering::Relaxed)
    }

    /// Takes the number of rounds that were made without a change.
    pub fn take_rounds(&self) -> u32 {
        self.rounds.swap(0, Ordering::Relaxed)
    }

    fn propose_at(&self, op: Op, place: Place) -> Result<u32, ProposeError> {
        self.writable()?;
        if matches!(op, Op::Save { .. }) && !self.takes_saves() {
            return Err(OpError::Unsupported.into());
        }
        self.pass_gate()?;
        lock(&self.log).push(op.clone());
        let op = guard::checked(&self.snapshot(), op)?;
        let written = self.apply_at(op, true, place)?;
        let (remote, error) = lock(&self.orders).before_answer.take().unwrap_or_default();
        if let Some(op) = remote {
            self.remote(op);
        }
        error.map_or(Ok(written), Err)
    }

    fn submit_at(&self, op: Op, place: Place, done: Done) {
        match self.me.upgrade() {
            Some(me) if lock(&self.orders).blocked => {
                thread::spawn(move || done(me.propose_at(op, place)));
            }
            _ => done(self.propose_at(op, place)),
        }
    }

    /// Whether the tree was replaced since it was `seen`.
    fn is_outdated(&self, seen: &Tree) -> bool {
        let first = lock(&self.orders).replace_first.take();
        if let Some(first) = first {
            self.replace(|tree| {
                let old = tree.clone();
                let stamp = Stamp {
                    writer: 1,
                    mtime: 0,
                };
                tree.apply(&first, stamp);
                tree.continue_counters(&old);
            });
        }
        seen.generation() != self.snapshot().generation()
    }

    fn apply(&self, op: &Op, own: bool) -> Result<u32, ProposeError> {
        self.apply_at(op.clone(), own, Place::Offset)
    }

    fn apply_at(&self, mut op: Op, own: bool, place: Place) -> Result<u32, ProposeError> {
        let mut working = lock(&self.working);
        if let (
            Op::Write {
                path,
                offset,
                truncate,
                ..
            },
            Place::End,
        ) = (&mut op, place)
        {
            (*offset, *truncate) = (working.find(path).map_or(0, |entry| entry.size()), false);
        }
        let stamp = Stamp {
            writer: u32::from(!own),
            mtime: 1_000_000 + self.clock.fetch_add(1, Ordering::Relaxed),
        };
        let outcome = working.apply(&op, stamp);
        if let Some(change) = outcome.change {
            let (old, new) = self.swap(&working);
            let published = [Applied {
                change,
                own,
                author: None,
            }];
            for observer in self.observers() {
                observer.published(&old, &new, Step::Changes(&published));
            }
        }
        Ok(outcome.result?)
    }

    fn swap(&self, working: &Tree) -> (Arc<Tree>, Arc<Tree>) {
        let new = Arc::new(working.clone());
        let mut published = self.published.write().unpoisoned();
        (std::mem::replace(&mut *published, Arc::clone(&new)), new)
    }

    fn observers(&self) -> Vec<Arc<dyn Observer>> {
        let observers = lock(&self.observers);
        observers.iter().filter_map(Weak::upgrade).collect()
    }

    fn reach(&self, moment: Moment) {
        let hook = lock(&self.hook).clone();
        if let Some(hook) = hook {
            hook(moment);
        }
    }

    fn pass_gate(&self) -> Result<(), ProposeError> {
        let mut orders = lock(&self.orders);
        if orders.blocked {
            orders.waiting += 1;
            self.changed.notify_all();
            while orders.blocked {
                orders = self.changed.wait(orders).unpoisoned();
            }
            orders.waiting -= 1;
        }
        if let Some(error) = orders.fail_next.pop_front() {
            return Err(error);
        }
        let second = orders.fail_second.take();
        orders.fail_next.extend(second);
        let remote = orders.remote_first.take();
        drop(orders);
        if let Some(op) = remote {
            self.remote(op);
        }
        Ok(())
    }
}

impl Backend for MemBackend {
    fn snapshot(&self) -> Arc<Tree> {
        let published = self.published.read();
        Arc::clone(&published.unpoisoned())
    }

    fn writable(&self) -> Result<(), ProposeError> {
        lock(&self.orders).refuse.clone().map_or(Ok(()), Err)
    }

    fn takes_saves(&self) -> bool {
        !lock(&self.orders).has_older_member
    }

    fn propose(&self, op: Op) -> Result<u32, ProposeError> {
        self.propose_at(op, Place::Offset)
    }

    fn submit(&self, op: Op, done: Done) {
        self.submit_at(op, Place::Offset, done);
    }

    fn submit_for(&self, seen: &Tree, op: Op, done: Done) {
        if self.is_outdated(seen) {
            return done(Err(ProposeError::Outdated));
        }
        self.submit(op, done);
    }

    fn append(&self, seen: &Tree, op: Op, done: Done) {
        if self.is_outdated(seen) {
            return done(Err(ProposeError::Outdated));
        }
        self.submit_at(op, Place::End, done);
    }

    fn edit(&self, seen: &Tree, op: Op, done: Done) {
        let first = lock(&self.orders).remote_first.take();
        first.into_iter().for_each(|it| self.remote(it));
        if self.snapshot().find(op.path()) != seen.find(op.path()) {
            return done(Err(OpError::Exists.into()));
        }
        self.submit_for(seen, op, done);
    }

    fn make_round(&self, done: Done) {
        self.rounds.fetch_add(1, Ordering::Relaxed);
        done(Ok(0));
    }

    fn catch_up(&self) {
        self.reach(Moment::Request);
    }

    fn may_cache(&self) -> bool {
        self.reach(Moment::Answer);
        true
    }

    fn commit_submitted(&self) {
        let Ok(_disk) = self.disk.try_lock() else {
            return;
        };
        let mut orders = lock(&self.orders);
        if !orders.disk_held {
            return;
        }
        orders.waiting += 1;
        self.changed.notify_all();
        while orders.disk_held {
            orders = self.changed.wait(orders).unpoisoned();
        }
        orders.waiting -= 1;
    }

    fn sync(&self) -> Result<(), ProposeError> {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn request_unlock(&self, path: &Bytes) -> Result<(), ProposeError> {
        lock(&self.unlocks).push(path.clone());
        match self.snapshot().find(path) {
            Some(_) => Ok(()),
            None => Err(OpError::NotFound.into()),
        }
    }
}

/// Fixed content for virtual files.
#[derive(Debug, Default)]
pub struct FixedStatus {
    texts: Mutex<(String, bool)>,
    losses: Mutex<Vec<String>>,
}

impl FixedStatus {
    /// Sets the content of `.members`, `.rrd` and `.clusterlog`.
    pub fn set(&self, text: &str) {
        lock(&self.texts).0 = text.to_owned();
    }

    /// Takes the reports of lost writes so far.
    #[cfg(test)]
    pub(crate) fn take_losses(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.losses))
    }

    fn text(&self) -> Bytes {
        Bytes::from(lock(&self.texts).0.clone())
    }
}

impl StatusSource for FixedStatus {
    fn version(&self, tree: &Tree) -> Bytes {
        Bytes::from(format!("{{\n\"version\": {}\n}}\n", tree.root().version))
    }

    fn members(&self) -> Bytes {
        self.text()
    }

    fn rrd(&self) -> Bytes {
        self.text()
    }

    fn cluster_log(&self) -> Bytes {
        self.text()
    }

    fn debug(&self) -> bool {
        lock(&self.texts).1
    }

    fn set_debug(&self, on: bool) {
        lock(&self.texts).1 = on;
    }

    fn report_lost_write(&self, text: &str) {
        lock(&self.losses).push(text.to_owned());
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unpoisoned()
}

/// Starts a change and waits for its result.
///
/// # Errors
/// The error of the change.
///
/// # Panics
/// If there is no answer.
#[cfg(test)]
pub(crate) fn wait<T: Send + 'static>(start: impl FnOnce(ChangeDone<T>)) -> Result<T, FsError> {
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    start(Box::new(move |result| drop(sender.send(result))));
    receiver.recv().expect("each change is answered")
}
