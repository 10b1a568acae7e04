//! Syncs commits that nobody asks to sync, so that a power failure loses only the last seconds.
//!
//! [`SyncSchedule`] says which commits start the timer. The others are synced with those, or by the next checkpoint.

use std::{
    io,
    sync::{Arc, Condvar, Mutex, MutexGuard},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use corosync_os::locks::Unpoisoned as _;
use pmxcfs_client::clock;
use pmxcfs_core::dcdb::SyncSchedule;

/// How long after a commit its sync starts: that leaves the disk one of the promised five seconds.
pub(super) const SYNC_AFTER: Duration = Duration::from_secs(4);

#[derive(Debug, Default)]
pub(crate) struct State {
    schedule: SyncSchedule,
    /// Whether there has been a commit since the start of the last sync.
    has_commits: bool,
    /// Whether the thread sleeps until it is woken.
    is_idle: bool,
    is_ended: bool,
}

impl State {
    /// Returns whether there is anything to sync.
    fn begin_sync(&mut self) -> bool {
        self.schedule.begin_sync();
        std::mem::take(&mut self.has_commits)
    }
}

/// Whether there are commits that are not on disk.
#[derive(Debug, Default)]
pub(super) struct Unsynced {
    state: Mutex<State>,
    changed: Condvar,
}

impl Unsynced {
    /// Starts the timer, for a commit of any kind.
    pub(super) fn committed(&self) {
        self.schedule(SyncSchedule::start);
    }

    /// Lets `describe` tell the schedule what has just been committed.
    pub(super) fn schedule(&self, describe: impl FnOnce(&mut SyncSchedule, Instant)) {
        let mut state = self.lock();
        describe(&mut state.schedule, clock::monotonic());
        state.has_commits = true;
        if state.schedule.since().is_some() && std::mem::take(&mut state.is_idle) {
            self.changed.notify_one();
        }
    }

    /// A sync begins for which a caller waits.
    pub(super) fn begin_sync(&self) {
        self.lock().begin_sync();
    }

    #[cfg(test)]
    pub(super) fn is_timed(&self) -> bool {
        self.lock().schedule.since().is_some()
    }

    /// Waits until a sync is due; false at the end, if none is needed.
    fn wait(&self, delay: Duration) -> bool {
        let mut state = self.lock();
        loop {
            let left = (state.schedule.since())
                .map(|since| (since + delay).saturating_duration_since(clock::monotonic()));
            if state.is_ended || left == Some(Duration::ZERO) {
                return state.begin_sync();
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
    /// `sync` returns whether it has succeeded; if not, it is repeated after `delay`.
    pub(super) fn start(
        unsynced: Arc<Unsynced>,
        delay: Duration,
        sync: impl Fn() -> bool + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::clone(&unsynced);
        let run = move || {
            while shared.wait(delay) {
                if !(sync() || shared.lock().is_ended) {
                    shared.committed();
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

    /// A thread whose syncs are reported, and have this result.
    fn start(delay: Duration, succeeds: bool) -> (Arc<Unsynced>, SyncThread, Receiver<()>) {
        let (unsynced, (sender, syncs)) = (Arc::<Unsynced>::default(), channel());
        let sync = move || {
            sender.send(()).unwrap();
            succeeds
        };
        let thread = SyncThread::start(Arc::clone(&unsynced), delay, sync).unwrap();
        (unsynced, thread, syncs)
    }

    #[test]
    fn later_commits_do_not_put_off_the_sync() {
        let delay = Duration::from_millis(50);
        let (unsynced, _thread, syncs) = start(delay, true);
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
            let (unsynced, thread, syncs) = start(TIMEOUT, true);
            unsynced.committed();
            if is_synced {
                unsynced.begin_sync();
            }
            drop(thread);
            assert_eq!(syncs.iter().count(), expected);
        }
    }

    #[test]
    fn failed_sync_is_repeated_until_the_end() {
        let (unsynced, thread, syncs) = start(Duration::from_millis(1), false);
        unsynced.committed();
        assert_eq!(syncs.iter().take(3).count(), 3);
        drop(thread);
    }
}
