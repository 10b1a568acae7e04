//! Moves the write-ahead log into `config.db` on a separate connection, so that no commit waits for a
//! slow disk to sync.
//!
//! That keeps `config.db` close to the tree, for those who copy it without its log. The C daemon moves
//! its log after about 340 small changes. Ours holds ten times as many, because its pages are smaller,
//! so changes are counted here; and a quiet log is moved by time.
//!
//! The log can only restart from its beginning after three syncs without a commit: of the log, of the
//! database, and of the log's new header. So commits give way to a checkpoint for a moment, which is
//! enough on a fast disk. On a slow one they are appended meanwhile, and the log restarts when it is
//! large and happens to be quiet. They wait to the end only if the log has no more room to grow.
//!
//! Invariant: a checkpoint does not leave the log without a transaction that is still to be moved.
//! Otherwise SQLite would restart it in the next commit, and sync its header there.
//!
//! A checkpoint runs after 300 changes or 4 MiB of log, after a state transfer, and two minutes
//! after the previous one. Changes wait for it for up to 100 ms. They wait until its end only if
//! the log has reached 32 MiB, or less than 16 MiB of the disk would stay free.

use std::{
    error::Error,
    sync::{Arc, Condvar, Mutex, MutexGuard, Weak},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use corosync_os::locks::Unpoisoned as _;
use pmxcfs_client::clock;
use pmxcfs_core::dcdb::SyncSchedule;
use rusqlite::Connection;

use super::{
    LOG_BYTES, Options, SETUP, Store, StoreError, connect, log::Log, rewrite::keep_log_on_close,
    room,
};

/// The log is moved after this many changes.
const CHANGES_MAX: usize = 300;

/// When checkpoints run, and how long commits wait for them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// No change is only in the log for longer.
    pub(super) age: Duration,
    /// How long commits give way to a checkpoint.
    pub(super) pause: Duration,
    /// Size of the log, in bytes, from which they wait for its end.
    pub(super) log_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            age: SyncSchedule::LATEST,
            pause: Duration::from_millis(100),
            log_max: 32 << 20,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Idle,
    /// The thread is about to start a checkpoint.
    Due,
    /// Commits wait until that time, and whenever the log has that many bytes.
    Running {
        until: Instant,
        log_max: u64,
    },
}

/// A store, and the changes that are only in its log.
#[derive(Debug)]
pub(super) struct Logged {
    pub(super) store: Store,
    /// Changes since the last checkpoint began.
    changes: usize,
    phase: Phase,
    is_ended: bool,
    has_thread: bool,
}

impl Logged {
    fn usage(&self) -> room::LogUsage {
        self.store.syncer.log().index.usage().unwrap_or_default()
    }
}

#[derive(Debug)]
struct Shared {
    logged: Mutex<Logged>,
    /// Signals a new phase, and the end.
    changed: Condvar,
    limits: Limits,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Logged> {
        self.logged.lock().unpoisoned()
    }
}

/// A store that is not kept open.
#[derive(Debug)]
pub(super) struct WeakStore(Weak<Shared>);

impl WeakStore {
    /// Does `work` while no checkpoint runs; `None` if the store is closed.
    pub(super) fn between_checkpoints<T>(&self, work: impl FnOnce(&mut Store) -> T) -> Option<T> {
        let shared = self.0.upgrade()?;
        let is_busy = |logged: &mut Logged| logged.phase != Phase::Idle;
        let mut logged = (shared.changed.wait_while(shared.lock(), is_busy)).unpoisoned();
        (!logged.is_ended).then(|| work(&mut logged.store))
    }

    /// Runs a checkpoint, for which the thread closes its connections to files that were replaced.
    pub(super) fn checkpoint(&self) {
        let Some(shared) = self.0.upgrade() else {
            return;
        };
        let is_busy = |logged: &mut Logged| logged.phase != Phase::Idle;
        let mut logged = (shared.changed.wait_while(shared.lock(), is_busy)).unpoisoned();
        if logged.has_thread && !logged.is_ended {
            logged.phase = Phase::Due;
            shared.changed.notify_all();
            drop(shared.changed.wait_while(logged, is_busy));
        }
    }
}

/// Shares a store with the thread that moves its log.
#[derive(Debug)]
pub(super) struct Checkpoints {
    shared: Arc<Shared>,
    /// Without it, SQLite moves a full log during a commit.
    thread: Option<JoinHandle<()>>,
}

impl Checkpoints {
    pub(super) fn new(store: Store, limits: Limits) -> Self {
        let logged = Logged {
            store,
            // The log of a killed daemon is continued.
            changes: 1,
            phase: Phase::Idle,
            is_ended: false,
            has_thread: false,
        };
        let shared = Arc::new(Shared {
            logged: Mutex::new(logged),
            changed: Condvar::new(),
            limits,
        });
        let thread = Checkpointer::start(&shared).inspect_err(|error| {
            tracing::error!(
                "cannot start the thread that moves the log into the database: {error}"
            );
        });
        Self {
            shared,
            thread: thread.ok(),
        }
    }

    /// The store, for anything but a transaction.
    pub(super) fn lock(&self) -> MutexGuard<'_, Logged> {
        self.shared.lock()
    }

    pub(super) fn downgrade(&self) -> WeakStore {
        WeakStore(Arc::downgrade(&self.shared))
    }

    /// A function that calls [`Store::try_to_recover`], but does not keep the store open.
    pub(super) fn recovery(&self) -> impl Fn() -> bool + use<> {
        let shared = Arc::downgrade(&self.shared);
        move || (shared.upgrade()).is_some_and(|shared| shared.lock().store.try_to_recover())
    }

    /// Runs a transaction with that many changes.
    pub(super) fn write(
        &self,
        count: usize,
        write: impl FnOnce(&mut Store) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut logged = self.give_way();
        write(&mut logged.store)?;
        logged.changes = logged.changes.saturating_add(count);
        let usage = logged.store.remember_log();
        let is_due = logged.changes >= CHANGES_MAX
            || usage.unmoved >= LOG_BYTES.into()
            || usage.bytes >= self.shared.limits.log_max;
        if is_due && logged.phase == Phase::Idle && logged.has_thread {
            logged.phase = Phase::Due;
            self.shared.changed.notify_all();
        }
        Ok(())
    }

    /// Locks the store once a transaction may begin.
    fn give_way(&self) -> MutexGuard<'_, Logged> {
        let (mut logged, changed) = (self.lock(), &self.shared.changed);
        loop {
            logged = match logged.phase {
                Phase::Idle => return logged,
                Phase::Running { until, log_max } if logged.usage().bytes < log_max => {
                    let left = until.saturating_duration_since(clock::monotonic());
                    if left.is_zero() {
                        return logged;
                    }
                    changed.wait_timeout(logged, left).unpoisoned().0
                }
                Phase::Due | Phase::Running { .. } => changed.wait(logged).unpoisoned(),
            };
        }
    }
}

impl Drop for Checkpoints {
    fn drop(&mut self) {
        self.lock().is_ended = true;
        self.shared.changed.notify_all();
        // SQLite removes the log only if the store has the last connection.
        if self.thread.take().is_some_and(|it| it.join().is_err()) {
            tracing::error!("the thread that moves the log into the database panicked");
        }
        let store = &mut self.lock().store;
        store.try_to_recover();
        if store.prepare("close").is_err() {
            // As after a kill, the log stays.
            std::mem::forget(Arc::clone(&self.shared));
        }
    }
}

/// The thread that moves the log.
struct Checkpointer {
    conn: Connection,
    /// Has a read transaction during a checkpoint, which keeps the log from restarting.
    reader: Connection,
    /// The log that these connections use.
    log: Arc<Log>,
}

impl Checkpointer {
    fn connect(store: &Store) -> Result<Self, Box<dyn Error>> {
        let log = store.syncer.log();
        let usage = log.index.usage();
        usage.ok_or("the index of the log is not readable")?;
        let open = || {
            let conn = connect(&store.path, &Options::default())?;
            keep_log_on_close(&conn);
            conn.execute_batch(SETUP).map(|()| conn)
        };
        store.prepare("open")?;
        Ok(Self {
            conn: open()?,
            reader: open()?,
            log,
        })
    }

    fn start(shared: &Arc<Shared>) -> Result<JoinHandle<()>, Box<dyn Error>> {
        let mut logged = shared.lock();
        let store = &logged.store;
        let (checkpointer, shared) = (Self::connect(store)?, Arc::clone(shared));
        let thread = thread::Builder::new().name("pmxcfs-wal".to_owned());
        let thread = thread.spawn(move || checkpointer.run(&shared))?;
        if let Err(error) = store.conn.pragma_update(None, "wal_autocheckpoint", 0) {
            tracing::warn!("commits may wait for checkpoints: {error}");
        }
        logged.has_thread = true;
        Ok(thread)
    }

    fn run(mut self, shared: &Shared) {
        let Shared {
            changed, limits, ..
        } = shared;
        let mut logged = shared.lock();
        loop {
            let is_idle = |logged: &mut Logged| logged.phase == Phase::Idle && !logged.is_ended;
            let waited = changed.wait_timeout_while(logged, limits.age, is_idle);
            logged = waited.unpoisoned().0;
            // Closing would move the log too, but that connection's first sync is a double one: SQLite
            // adds the directory.
            let is_last = logged.is_ended;
            let is_due = logged.changes > 0 || logged.phase == Phase::Due || is_last;
            if self.follow(&logged.store) && is_due {
                logged = self.checkpoint(shared, logged);
                if logged.changes > 0 {
                    // Commits that start no timer rely on the sync of a checkpoint, and this one has not covered all.
                    logged.store.syncer.unsynced.committed();
                }
            }
            logged.phase = Phase::Idle;
            changed.notify_all();
            if is_last {
                if logged.usage().unmoved > 0 {
                    // SQLite would try again, and not report a failed sync.
                    keep_log_on_close(&logged.store.conn);
                }
                return;
            }
        }
    }

    /// Connects to the new files of a database that was rewritten. Returns whether their log may be moved.
    fn follow(&mut self, store: &Store) -> bool {
        let log = store.syncer.log();
        if !(log.has_failed() || Arc::ptr_eq(&log, &self.log)) {
            match Self::connect(store) {
                Ok(new) => *self = new,
                Err(error) => tracing::debug!("the changes stay in the write-ahead log: {error}"),
            }
        }
        !self.log.has_failed()
    }

    /// Moves the log; the store is unlocked meanwhile.
    fn checkpoint<'a>(
        &self,
        shared: &'a Shared,
        mut logged: MutexGuard<'a, Logged>,
    ) -> MutexGuard<'a, Logged> {
        let (usage, limits) = (logged.usage(), shared.limits);
        logged.changes = usize::from(usage.unmoved > 0);
        if usage.unmoved == 0 || logged.store.prepare("write to").is_err() {
            return logged;
        }
        if let Err(error) = self.reader.execute_batch("BEGIN; PRAGMA schema_version") {
            tracing::debug!("the changes stay in the write-ahead log: {error}");
            self.end_read();
            return logged;
        }
        // Another program may have restarted the log.
        logged.store.remember_log();
        let room = usage.bytes + room::spare(&self.log.file);
        let (until, log_max) = (clock::monotonic() + limits.pause, limits.log_max.min(room));
        (logged.changes, logged.phase) = (0, Phase::Running { until, log_max });
        drop(logged);
        shared.changed.notify_all();

        let is_done = self.move_log();
        let is_fast = clock::monotonic() < until;

        let mut logged = shared.lock();
        // A reader or a full disk has held back a part: the timer tries again.
        logged.changes = logged.changes.max((!is_done).into());
        if is_fast || usage.bytes >= log_max.min(LOG_BYTES.into()) {
            self.end_read();
        }
        // This restarts the log, or, while the reader is there, continues it.
        if logged.usage().unmoved == 0
            && !(logged.is_ended || self.log.has_failed())
            && let Err(error) = logged.store.touch_log()
        {
            tracing::debug!("the next change restarts the write-ahead log: {error}");
        }
        self.end_read();
        logged
    }

    /// Returns whether all that the log had at the start is in the database.
    fn move_log(&self) -> bool {
        let is_all = |row: &rusqlite::Row<'_>| {
            let (is_busy, pages, moved): (bool, i64, i64) = row.try_into()?;
            Ok(!is_busy && pages == moved)
        };
        let sql = "PRAGMA wal_checkpoint(PASSIVE)";
        self.conn
            .query_row(sql, [], is_all)
            .unwrap_or_else(|error| {
                self.log.observe(&error);
                tracing::debug!("the changes stay in the write-ahead log: {error}");
                false
            })
    }

    fn end_read(&self) {
        if !self.reader.is_autocommit()
            && let Err(error) = self.reader.execute_batch("ROLLBACK")
        {
            tracing::warn!("cannot end a read of the database, so its log grows: {error}");
        }
    }
}

impl Store {
    /// Adds a transaction that changes nothing to the log. It needs no sync, and does not wait for
    /// other programs: one that has the database locked is about to write itself.
    pub(super) fn touch_log(&mut self) -> Result<(), StoreError> {
        let touched = self.without_waiting(|store| {
            store.run_transaction("write to", |writer, _| writer.touch().map(Ok))
        });
        self.remember_log();
        touched
    }

    /// Does `work`, which fails at once if another program has the database locked.
    pub(super) fn without_waiting<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let timeout = self
            .conn
            .pragma_query_value(None, "busy_timeout", |row| row.get::<_, u32>(0))
            .map_err(StoreError::sqlite("write to", &self.path))?;
        self.set_busy_timeout(Duration::ZERO);
        let result = work(self);
        self.set_busy_timeout(Duration::from_millis(timeout.into()));
        result
    }
}

#[cfg(test)]
impl Checkpoints {
    /// Waits until no checkpoint runs, and, if `is_timed`, until one has moved all changes.
    pub(super) fn wait_until_idle(&self, is_timed: bool) -> MutexGuard<'_, Logged> {
        let is_busy = |it: &mut Logged| it.phase != Phase::Idle || (is_timed && it.changes > 0);
        let timeout = Duration::from_secs(60);
        let waited = (self.shared.changed).wait_timeout_while(self.lock(), timeout, is_busy);
        let (logged, result) = waited.unpoisoned();
        assert!(!result.timed_out(), "no checkpoint has ended");
        logged
    }
}
