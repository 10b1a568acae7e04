//! Syncs commits that nobody asks to sync, so that a power failure loses only the last seconds.

use std::{
    io,
    sync::{Arc, Condvar, Mutex, MutexGuard},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use corosync_os::locks::Unpoisoned as _;

use crate::clock;

/// How long after a commit its sync starts: that leaves the disk one of the promised five seconds.
pub(super) const SYNC_AFTER: Duration = Duration::from_secs(4);

#[derive(Debug, Default)]
struct State {
    /// Time of the first commit after the start of the last sync.
    since: Option<Instant>,
    /// Why a sync failed for which nobody was waiting.
    failure: Option<io::Error>,
    /// Whether the thread sleeps until it is woken.
    is_idle: bool,
    is_ended: bool,
}

/// Whether there are commits that are not on disk.
#[derive(Debug, Default)]
pub(super) struct Unsynced {
    state: Mutex<State>,
    changed: Condvar,
}

impl Unsynced {
    pub(super) fn committed(&self) {
        let mut state = self.lock();
        state.since.get_or_insert_with(clock::monotonic);
        if std::mem::take(&mut state.is_idle) {
            self.changed.notify_one();
        }
    }

    /// Runs a sync for which a caller waits.
    pub(super) fn sync(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.check()?;
        self.lock().since = None;
        // The kernel reports an error to only one of two syncs that run at once.
        sync().and_then(|()| self.check())
    }

    /// Fails once after a sync of the thread has failed.
    pub(super) fn check(&self) -> io::Result<()> {
        self.lock().failure.take().map_or(Ok(()), Err)
    }

    /// Waits until a sync is due; false at the end, if none is needed.
    fn wait(&self, delay: Duration) -> bool {
        let mut state = self.lock();
        loop {
            let left = state
                .since
                .map(|since| (since + delay).saturating_duration_since(clock::monotonic()));
            if state.is_ended || left == Some(Duration::ZERO) {
                return state.since.take().is_some();
            }
            state.is_idle = left.is_none();
            state = match left {
                Some(left) => {
                    let waited = self.changed.wait_timeout(state, left);
                    waited.unpoisoned().0
                }
                None => self.changed.wait(state).unpoisoned(),
            };
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }
}

/// The thread that syncs; it does so a last time when this is dropped.
#[derive(Debug)]
pub(super) struct SyncThread {
    unsynced: Arc<Unsynced>,
    thread: Option<JoinHandle<()>>,
}

impl SyncThread {
    pub(super) fn start(
        unsynced: Arc<Unsynced>,
        delay: Duration,
        sync: impl Fn() -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::clone(&unsynced);
        let run = move || {
            while shared.wait(delay) {
                if let Err(error) = sync() {
                    tracing::error!(
                        "cannot sync the database, a power failure would lose its last changes: {error}"
                    );
                    shared.lock().failure = Some(error);
                }
            }
        };
        let thread = thread::Builder::new().name("pmxcfs-sync".to_owned());
        let thread = Some(thread.spawn(run)?);
        Ok(Self { unsynced, thread })
    }

    /// Starts the last sync, without waiting for it.
    pub(super) fn end(&self) {
        self.unsynced.lock().is_ended = true;
        self.unsynced.changed.notify_one();
    }
}

impl Drop for SyncThread {
    fn drop(&mut self) {
        self.end();
        if self
            .thread
            .take()
            .is_some_and(|thread| thread.join().is_err())
        {
            tracing::error!("the thread that syncs the database panicked");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A thread whose syncs are reported, and fail with `error`.
    fn start(delay: Duration, error: Option<i32>) -> (Arc<Unsynced>, SyncThread, Receiver<()>) {
        let (unsynced, (sender, syncs)) = (Arc::<Unsynced>::default(), channel());
        let sync = move || {
            sender.send(()).unwrap();
            error.map_or(Ok(()), |error| Err(io::Error::from_raw_os_error(error)))
        };
        let thread = SyncThread::start(Arc::clone(&unsynced), delay, sync).unwrap();
        (unsynced, thread, syncs)
    }

    #[test]
    fn later_commits_do_not_put_off_the_sync() {
        let delay = Duration::from_millis(50);
        let (unsynced, _thread, syncs) = start(delay, None);
        let first = clock::monotonic();
        while syncs.recv_timeout(delay / 50).is_err() {
            assert!(clock::monotonic() - first < TIMEOUT);
            unsynced.committed();
        }
        assert!(clock::monotonic() - first >= delay);
    }

    #[test]
    fn end_syncs_only_what_is_unsynced() {
        for (is_synced, expected) in [(false, 1), (true, 0)] {
            let (unsynced, thread, syncs) = start(TIMEOUT, None);
            unsynced.committed();
            if is_synced {
                unsynced.sync(|| Ok(())).unwrap();
            }
            drop(thread);
            assert_eq!(syncs.iter().count(), expected);
        }
    }

    #[test]
    fn failure_is_reported_to_the_next_caller() {
        let (unsynced, thread, _syncs) = start(TIMEOUT, Some(libc::EIO));
        unsynced.committed();
        drop(thread);
        let error = unsynced.sync(|| Ok(())).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::EIO));
        unsynced.check().unwrap();
    }
}
