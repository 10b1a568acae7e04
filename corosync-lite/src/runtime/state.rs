//! Stores the node's state on a thread of its own: a disk that hangs must not hold up the ring.
//!
//! Invariant: when a call returns, the next process on this host would load the number. It is pending
//! in memory until the thread has stored it; where that is not possible, the call waits for the disk.

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use corosync_os::locks::Unpoisoned as _;

use crate::clock;
use crate::names::Addresses;
use crate::store::{StateStore, StoreError};

/// Beyond this, the disk is called slow.
const SLOW: Duration = Duration::from_millis(100);

/// How long the end of the daemon waits for the disk.
const END_LIMIT: Duration = Duration::from_secs(2);

/// What the thread has to store; a newer value replaces an older one.
#[derive(Debug, Default)]
struct Values {
    ring: Option<u64>,
    votes: Option<u32>,
    names: Option<Addresses>,
}

impl Values {
    fn is_empty(&self) -> bool {
        self.ring.is_none() && self.votes.is_none() && self.names.is_none()
    }
}

#[derive(Debug, Default)]
struct State {
    next: Values,
    is_writing: bool,
    /// Why a ring number was not stored.
    failure: Option<StoreError>,
    /// Whether that has ever happened; numbers then stay pending, for the next process.
    has_failed: bool,
    is_ended: bool,
}

impl State {
    fn is_busy(&mut self) -> bool {
        self.is_writing || !self.next.is_empty()
    }
}

#[derive(Debug)]
struct Shared {
    store: StateStore,
    state: Mutex<State>,
    changed: Condvar,
}

/// Hands values to the thread that writes the state files.
#[derive(Debug)]
pub(super) struct StateWriter(Arc<Shared>);

impl StateWriter {
    pub(super) fn start(store: StateStore) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            store,
            state: Mutex::default(),
            changed: Condvar::new(),
        });
        let writer = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name("state".to_owned());
        thread.spawn(move || writer.run())?;
        Ok(Self(shared))
    }

    /// After an error, the number must not be used: the disk has refused this one or an earlier one.
    pub(super) fn store_ring(&self, sequence: u64) -> Result<(), StoreError> {
        let mut state = self.0.lock();
        state.next.ring = Some(sequence);
        let mut state = self.hand_over(state, |pending| pending.store_ring(sequence));
        state.failure.take().map_or(Ok(()), Err)
    }

    pub(super) fn store_expected_votes(&self, votes: u32) {
        let mut state = self.0.lock();
        state.next.votes = Some(votes);
        drop(self.hand_over(state, |pending| pending.store_expected_votes(votes)));
    }

    pub(super) fn store_names(&self, names: Addresses) {
        self.0.lock().next.names = Some(names);
        self.0.changed.notify_all();
    }

    fn hand_over<'a>(
        &self,
        state: MutexGuard<'a, State>,
        note: impl FnOnce(&StateStore) -> Result<(), StoreError>,
    ) -> MutexGuard<'a, State> {
        self.0.changed.notify_all();
        if self
            .0
            .store
            .pending()
            .is_some_and(|pending| note(pending).is_ok())
        {
            return state;
        }
        let waited = self.0.changed.wait_while(state, State::is_busy);
        waited.unpoisoned()
    }
}

impl Drop for StateWriter {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_ended = true;
        self.0.changed.notify_all();
        drop(
            self.0
                .changed
                .wait_timeout_while(state, END_LIMIT, State::is_busy),
        );
    }
}

impl Shared {
    fn run(&self) {
        loop {
            let is_idle = |state: &mut State| state.next.is_empty() && !state.is_ended;
            let waited = self.changed.wait_while(self.lock(), is_idle);
            let mut state = waited.unpoisoned();
            let values = std::mem::take(&mut state.next);
            if values.is_empty() {
                return;
            }
            state.is_writing = true;
            drop(state);
            let failure = self.write(values).err();
            let mut state = self.lock();
            state.is_writing = false;
            state.has_failed |= failure.is_some();
            state.failure = failure.or(state.failure.take());
            if state.next.is_empty() && !state.has_failed {
                self.store.clear_pending();
            }
            self.changed.notify_all();
        }
    }

    fn write(&self, values: Values) -> Result<(), StoreError> {
        if let Some(Err(error)) = values
            .votes
            .map(|votes| self.store.store_expected_votes(votes))
        {
            tracing::error!(target: "VOTEQ", "{error}");
        }
        if let Some(Err(error)) = values.names.map(|names| self.store.store_names(&names)) {
            tracing::warn!(
                target: "TOTEM",
                "{error}; after a power cut this node may have to wait for a name server"
            );
        }
        let Some(sequence) = values.ring else {
            return Ok(());
        };
        let before = clock::now();
        let stored = self.store.store_ring(sequence);
        let took = clock::now().saturating_duration_since(before);
        if took > SLOW {
            tracing::warn!(
                target: "TOTEM",
                "storing the ring id took {} ms: the disk of the state directory is slow",
                took.as_millis()
            );
        }
        stored.inspect_err(|error| tracing::error!(target: "TOTEM", "{error}"))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use nix::sys::stat::Mode;

    use super::*;
    use crate::wire::NodeId;

    #[test]
    fn numbers_are_kept_while_the_disk_hangs() {
        let dir = tempfile::tempdir().unwrap();
        let open = |disk: &str| {
            let store = StateStore::open(&dir.path().join(disk), NodeId(1)).unwrap();
            store.with_pending(&dir.path().join("pending"), NodeId(1))
        };
        let writer = StateWriter::start(open("disk")).unwrap();
        // Opening it for writing waits for a reader.
        let pipe = dir.path().join("disk/ringid_1.new");
        nix::unistd::mkfifo(&pipe, Mode::S_IRWXU).unwrap();
        for sequence in [8, 12] {
            writer.store_ring(sequence).unwrap();
        }
        writer.store_expected_votes(5);
        // What a successor finds if none of it reaches the disk.
        let stored = open("other").load().unwrap();
        assert_eq!((stored.ring_seq, stored.expected_votes), (12, Some(5)));
        assert_eq!(fs::read(pipe).unwrap().len(), 8);
    }

    #[test]
    fn nothing_is_pending_after_the_end() {
        let dir = tempfile::tempdir().unwrap();
        let pending = dir.path().join("pending");
        let store = StateStore::open(dir.path(), NodeId(1)).unwrap();
        let writer = StateWriter::start(store.with_pending(&pending, NodeId(1))).unwrap();
        writer.store_ring(8).unwrap();
        drop(writer.0.changed.wait_while(writer.0.lock(), State::is_busy));
        assert!(!pending.exists());
        assert_eq!(
            fs::read(dir.path().join("ringid_1")).unwrap(),
            8u64.to_ne_bytes()
        );
    }
}
