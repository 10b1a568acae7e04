//! Keeps `config.db` close to the tree, for those who copy it without its write-ahead log.
//!
//! The C daemon moves its log into the database after about 340 small changes. Ours holds ten times as
//! many, because its pages are smaller, so changes are counted here; and a quiet log is moved by time.

use std::{
    io,
    sync::{
        Arc, Mutex, MutexGuard,
        mpsc::{RecvTimeoutError, Sender, channel},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use corosync_os::locks::Unpoisoned as _;

use super::Store;

/// The log is moved after this many changes.
const CHANGES_MAX: usize = 300;
/// No change is only in the log for longer.
pub(super) const AGE_MAX: Duration = Duration::from_secs(120);

/// A store, and the changes that are only in its log.
#[derive(Debug)]
pub(super) struct Logged {
    pub(super) store: Store,
    changes: usize,
}

impl Logged {
    /// To be called after a commit.
    pub(super) fn changed(&mut self, count: usize) {
        self.changes = self.changes.saturating_add(count);
        if self.changes >= CHANGES_MAX {
            self.checkpoint();
        }
    }

    fn checkpoint(&mut self) {
        let sql = "PRAGMA wal_checkpoint(PASSIVE)";
        let is_all = |row: &rusqlite::Row<'_>| Ok(row.get::<_, i64>(1)? == row.get::<_, i64>(2)?);
        let run = || self.store.conn.query_row(sql, [], is_all);
        let is_done = self.store.prepare("write to").is_ok()
            && run().unwrap_or_else(|error| {
                tracing::debug!("the changes stay in the write-ahead log: {error}");
                false
            });
        // A reader or a full disk has held back a part: the timer tries again.
        self.changes = usize::from(!is_done);
    }
}

/// Shares a store with the thread that moves a quiet log.
#[derive(Debug)]
pub(super) struct Checkpoints {
    logged: Arc<Mutex<Logged>>,
    /// The thread ends when the sender is dropped.
    timer: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Checkpoints {
    pub(super) fn new(store: Store, age: Duration) -> Self {
        let logged = Arc::new(Mutex::new(Logged {
            store,
            // The log of a killed daemon is continued.
            changes: 1,
        }));
        let timer = start_timer(Arc::clone(&logged), age).inspect_err(|error| {
            tracing::error!(
                "cannot start the thread that moves the log into the database: {error}"
            );
        });
        Self {
            logged,
            timer: timer.ok(),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Logged> {
        self.logged.lock().unpoisoned()
    }
}

fn start_timer(
    logged: Arc<Mutex<Logged>>,
    age: Duration,
) -> io::Result<(Sender<()>, JoinHandle<()>)> {
    let (alive, end) = channel();
    let run = move || {
        while end.recv_timeout(age) == Err(RecvTimeoutError::Timeout) {
            let mut logged = logged.lock().unpoisoned();
            if logged.changes > 0 {
                logged.checkpoint();
            }
        }
    };
    let thread = thread::Builder::new().name("pmxcfs-wal".to_owned());
    Ok((alive, thread.spawn(run)?))
}

impl Drop for Checkpoints {
    fn drop(&mut self) {
        // The store is closed only when the thread has let go of it.
        if let Some((alive, thread)) = self.timer.take() {
            drop(alive);
            if thread.join().is_err() {
                tracing::error!("the thread that moves the log into the database panicked");
            }
        }
        if self.lock().store.prepare("close").is_err() {
            // As after a kill, the log stays.
            std::mem::forget(Arc::clone(&self.logged));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{
        clock,
        memdb::Tree,
        store::{DB_FILE, check::look_alone, rows::read_root},
        test_support::{apply_all, create, stamp},
    };

    fn open(dir: &Path, age: Duration) -> (Checkpoints, Tree) {
        let opened = Store::open(dir, 1).unwrap();
        (Checkpoints::new(opened.store, age), opened.tree)
    }

    /// Makes a change; returns how many the file alone lacks.
    fn change(logged: &mut Logged, tree: &mut Tree) -> u64 {
        let op = create(&tree.root().version.to_string());
        let changes = apply_all(tree, stamp(0, 0), &[op]);
        logged.store.commit(&changes).unwrap();
        logged.changed(1);
        behind(logged.store.path(), tree)
    }

    fn behind(path: &Path, tree: &Tree) -> u64 {
        tree.root().version - look_alone(path, read_root).unwrap().version
    }

    #[test]
    fn file_alone_lacks_fewer_changes_than_with_the_c_daemon() {
        let dir = tempfile::tempdir().unwrap();
        let (checkpoints, mut tree) = open(dir.path(), Duration::from_secs(3600));
        let mut logged = checkpoints.lock();
        let most = (0..2000).map(|_| change(&mut logged, &mut tree)).max();
        assert!(most < Some(340), "{most:?}");
    }

    #[test]
    fn quiet_log_is_moved_by_time() {
        let dir = tempfile::tempdir().unwrap();
        let (checkpoints, mut tree) = open(dir.path(), Duration::from_millis(10));
        let start = clock::monotonic();
        assert_eq!(change(&mut checkpoints.lock(), &mut tree), 1);
        while checkpoints.lock().changes > 0 {
            assert!(clock::monotonic() - start < Duration::from_secs(60));
            thread::yield_now();
        }
        assert_eq!(behind(&dir.path().join(DB_FILE), &tree), 0);
    }
}
