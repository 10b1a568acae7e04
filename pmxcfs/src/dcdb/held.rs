//! The changes that this node holds, and the reads that wait for them.
//!
//! The writer of a held change may have answered its caller, although this node does not show the change yet. So a read
//! that the change affects waits until it is shown or released. The commit rules decide what is held, and for how long.
//!
//! A read waits only for what was held when it arrived, so constant writes cannot starve it. It occupies no thread.

use std::{
    fmt,
    ops::RangeInclusive,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
};

use corosync_os::locks::Unpoisoned as _;
use pmxcfs_core::timing::BARRIER_WAIT;

use super::commit::HeldChange;
use crate::memdb::{Tree, TreeEntry};

/// Lets a read go on. It may be called on any thread, and must not block.
pub(crate) type Wake = Box<dyn FnOnce() + Send>;

/// The versions for which a read waits.
pub(crate) type Awaited = RangeInclusive<u64>;

/// Whatever answers reads from the published trees.
pub(crate) trait Readers: Send + Sync {
    /// Adds a change to [`Self::held`], unless some read could get past that. Never blocks.
    fn hold(&self, change: HeldChange) -> bool;

    fn held(&self) -> &HeldReads;
}

/// Whether a change alters the entry that `find` looks for.
pub(crate) fn alters(change: &HeldChange, find: impl Fn(&Tree) -> Option<&Arc<TreeEntry>>) -> bool {
    find(&change.before).map(Arc::as_ptr) != find(&change.after).map(Arc::as_ptr)
}

/// Whether a change alters a guest, or another of the counters in `.version`.
pub(crate) fn alters_counters(HeldChange { before, after, .. }: &HeldChange) -> bool {
    before.guests().version() != after.guests().version() || before.observed() != after.observed()
}

fn version_of(change: &HeldChange) -> u64 {
    change.after.root().version
}

struct Waiter {
    awaited: Awaited,
    /// For how long it has waited. A pause of the process counts as one second.
    seconds: u64,
    wake: Wake,
}

#[derive(Default)]
struct State {
    /// Oldest first.
    changes: Vec<HeldChange>,
    waiters: Vec<Waiter>,
    /// Whether reads have stopped waiting for these changes.
    has_given_up: bool,
}

impl State {
    fn blocks(&self, awaited: &Awaited) -> bool {
        let mut versions = self.changes.iter().map(version_of);
        !self.has_given_up && versions.any(|version| awaited.contains(&version))
    }

    fn take_free(&mut self) -> Vec<Wake> {
        let waiters = std::mem::take(&mut self.waiters).into_iter();
        let (blocked, free): (_, Vec<_>) = waiters.partition(|it| self.blocks(&it.awaited));
        self.waiters = blocked;
        free.into_iter().map(|waiter| waiter.wake).collect()
    }
}

/// See the module.
#[derive(Default)]
pub(crate) struct HeldReads {
    state: Mutex<State>,
    /// Whether the state has any change. It spares most reads the lock.
    has_changes: AtomicBool,
}

impl fmt::Debug for HeldReads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeldReads").finish_non_exhaustive()
    }
}

impl HeldReads {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.has_changes.load(Ordering::SeqCst)
    }

    /// Adds the change that follows those which are still held.
    pub(crate) fn add(&self, change: HeldChange) {
        let mut state = self.lock();
        (state.changes).retain(|earlier| version_of(earlier) < version_of(&change));
        state.changes.push(change);
        self.has_changes.store(true, Ordering::SeqCst);
    }

    /// What a read has to wait for, if a held change `affects` it. That includes all later ones: after a rename, the read
    /// may be about another entry than `affects` has looked at.
    pub(crate) fn awaited(&self, affects: impl Fn(&HeldChange) -> bool) -> Option<Awaited> {
        if self.is_empty() {
            return None;
        }
        let state = self.lock();
        let first = state.changes.iter().find(|change| affects(change))?;
        Some(version_of(first)..=version_of(state.changes.last()?))
    }

    /// Calls `wake` once none of these versions is held.
    pub(crate) fn wait(&self, awaited: Awaited, wake: Wake) {
        let mut state = self.lock();
        if !state.blocks(&awaited) {
            drop(state);
            return wake();
        }
        let seconds = 0;
        state.waiters.push(Waiter {
            awaited,
            seconds,
            wake,
        });
    }

    /// Keeps the changes after the version `shown`, up to `held`. Returns the reads that may go on.
    pub(crate) fn retain(&self, shown: u64, held: u64) -> Vec<Wake> {
        let mut state = self.lock();
        (state.changes).retain(|change| shown < version_of(change) && version_of(change) <= held);
        let has_changes = !state.changes.is_empty();
        state.has_given_up &= has_changes;
        self.has_changes.store(has_changes, Ordering::SeqCst);
        state.take_free()
    }

    /// To be called once a second. Gives up if a read has waited as long as one without a lease would, or if this node
    /// `is_cut_off` from its messaging daemon. Returns the reads that then go on.
    pub(crate) fn tick(&self, is_cut_off: bool) -> Vec<Wake> {
        let mut state = self.lock();
        let mut gives_up = false;
        for waiter in &mut state.waiters {
            waiter.seconds += 1;
            gives_up |= is_cut_off || waiter.seconds >= BARRIER_WAIT.as_secs();
        }
        state.has_given_up |= gives_up;
        state.take_free()
    }

    /// Whether reads get the old state of a held change, so that the node must be read-only.
    pub(crate) fn has_given_up(&self) -> bool {
        !self.is_empty() && self.lock().has_given_up
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;
    use crate::test_support::{create, stamp};

    /// Holds the creation of these files. Returns the version before them.
    fn holding(held: &HeldReads, tree: &mut Tree, names: &[&str]) -> u64 {
        let shown = tree.root().version;
        for name in names {
            let before = tree.clone();
            let change = tree.apply(&create(name), stamp(1, 1)).change.unwrap();
            let after = tree.clone();
            held.add(HeldChange {
                before,
                after,
                change,
            });
        }
        shown
    }

    fn read(held: &HeldReads, name: &str) -> Option<Receiver<()>> {
        let awaited = held.awaited(|change| alters(change, |tree| tree.find(name.as_bytes())))?;
        let (sender, woken) = channel();
        held.wait(awaited, Box::new(move || sender.send(()).unwrap()));
        Some(woken)
    }

    fn run(woken: Vec<Wake>) {
        woken.into_iter().for_each(|wake| wake());
    }

    #[test]
    fn read_waits_for_what_was_held_when_it_arrived() {
        let (held, mut tree) = (HeldReads::default(), Tree::new());
        let shown = holding(&held, &mut tree, &["a", "b"]);
        assert!(read(&held, "c").is_none());
        let woken = read(&held, "a").unwrap();
        holding(&held, &mut tree, &["c"]);
        run(held.retain(shown + 1, shown + 3));
        assert!(woken.try_recv().is_err());
        run(held.retain(shown + 2, shown + 3));
        assert!(woken.try_recv().is_ok());
    }

    #[test]
    fn release_frees_only_the_readers_of_later_changes() {
        let (held, mut tree) = (HeldReads::default(), Tree::new());
        let shown = holding(&held, &mut tree, &["a", "b"]);
        let woken = ["a", "b"].map(|name| read(&held, name).unwrap());
        run(held.retain(shown, shown + 1));
        assert_eq!(
            woken.each_ref().map(|it| it.try_recv().is_ok()),
            [false, true]
        );
    }

    #[test]
    fn node_is_read_only_from_giving_up_until_nothing_is_held() {
        let (held, mut tree) = (HeldReads::default(), Tree::new());
        let shown = holding(&held, &mut tree, &["a"]);
        run(held.tick(true));
        assert!(!held.has_given_up(), "no read has waited");
        let woken = read(&held, "a").unwrap();
        (1..BARRIER_WAIT.as_secs()).for_each(|_| run(held.tick(false)));
        assert!(woken.try_recv().is_err() && !held.has_given_up());
        run(held.tick(false));
        assert!(woken.try_recv().is_ok() && held.has_given_up());
        assert!(read(&held, "a").unwrap().try_recv().is_ok());
        run(held.retain(shown + 1, 0));
        assert!(!held.has_given_up());
    }
}
