//! The database of a standalone node.
//!
//! | lock | guards | held |
//! |---|---|---|
//! | `working` | the tree, which is ahead of the database, and the queue of unstored changes | while an operation is applied |
//! | `disk` | the storage | during a transaction |
//!
//! Group commit: a caller applies its operation, queues it and releases `working`. Whichever thread
//! gets `disk` stores everything queued in one transaction and answers all callers; the others
//! leave their changes to it and return. A single caller does all of this without a thread switch.
//!
//! Invariant: while `disk` is free, the queue only holds changes whose submitter has yet to try to store them. No
//! change is left behind: a thread checks the queue after it releases `disk`, and a thread that finds `disk` locked has
//! queued its change before.
//!
//! Lock order: `disk` before `working`.

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, TryLockError},
};

use bytes::Bytes;
use corosync_os::locks::Unpoisoned as _;
use pmxcfs_client::clock;
use pmxcfs_core::{
    dcdb::{
        Applied, Author, Backend, Caller, Closed, Done, Observer, ProposeError, Published, Step,
        Storage, StorageError, Syncer, guard, wait_for,
    },
    memdb::{Change, Digest, LockTable, Op, OpError, Stamp, Tree, is_lock_path},
};

struct Waiting {
    /// As the caller asked for it, since a retry may meet another tree.
    op: Op,
    is_append: bool,
    stamp: Stamp,
    change: Change,
    /// Bytes written.
    written: u32,
    /// Whether the file system proposed it, so that the kernel already knows.
    own: bool,
    author: Option<Author>,
    done: Done,
}

struct Working {
    tree: Tree,
    locks: LockTable,
    queue: Vec<Waiting>,
}

/// The operation to apply to this tree. `is_append`: whether a write goes to the end of the file.
fn prepared(tree: &Tree, mut op: Op, is_append: bool) -> Result<Op, ProposeError> {
    if let (Op::Write { path, offset, .. }, true) = (&mut op, is_append) {
        *offset = tree.find(path).map_or(0, |entry| entry.size());
    }
    guard::checked(tree, op)
}

/// A callback and its result.
type Answer = (Done, Result<u32, ProposeError>);

/// The tree and the database of a node that needs no other one to accept a change.
pub(crate) struct LocalDb {
    working: Mutex<Working>,
    disk: Mutex<Box<dyn Storage>>,
    syncer: Arc<dyn Syncer>,
    published: Published,
}

impl LocalDb {
    /// A database for the tree that the storage holds.
    #[must_use]
    pub(crate) fn new(tree: Tree, storage: Box<dyn Storage>) -> Self {
        let locks = LockTable::default().rebuilt(&tree, clock::steady_seconds());
        let working = Working {
            tree: tree.clone(),
            locks,
            queue: Vec::new(),
        };
        Self {
            working: Mutex::new(working),
            syncer: storage.syncer(),
            disk: Mutex::new(storage),
            published: Published::new(tree),
        }
    }

    /// Sets the observer of the published trees.
    pub(crate) fn observe(&self, observer: Arc<dyn Observer>) {
        self.published.observe(observer);
    }

    /// Closes the storage. Later changes fail.
    pub(crate) fn stop(&self) {
        *Self::lock(&self.disk) = Box::new(Closed);
        self.store();
    }

    fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
        mutex.lock().unpoisoned()
    }

    fn change(&self, op: Op, own: bool, done: Done) {
        match self.apply(op, own, done) {
            None => self.store(),
            Some((done, answer)) => done(answer),
        }
    }

    /// Applies an operation and queues it. Returns the answer if there is nothing to store.
    fn apply(&self, op: Op, own: bool, done: Done) -> Option<Answer> {
        self.apply_at(op, false, own, done)
    }

    /// `is_append`: whether a write goes to the end of the file.
    fn apply_at(&self, op: Op, is_append: bool, own: bool, done: Done) -> Option<Answer> {
        let author = own.then(|| Author::of(&op)).flatten();
        let mut working = Self::lock(&self.working);
        let checked = match prepared(&working.tree, op.clone(), is_append) {
            Ok(checked) => checked,
            Err(error) => return Some((done, Err(error))),
        };
        let stamp = Stamp {
            writer: 0,
            mtime: clock::unix_seconds_u32(),
        };
        let outcome = working.tree.apply(&checked, stamp);
        tracing::debug!("{checked}: {:?}", outcome.result);
        if let Some(effect) = &outcome.lock {
            working.locks.follow(effect, clock::steady_seconds());
        }
        match (outcome.result, outcome.change) {
            (Err(error), _) => Some((done, Err(error.into()))),
            (Ok(written), None) => Some((done, Ok(written))),
            (Ok(written), Some(change)) => {
                working.queue.push(Waiting {
                    op,
                    is_append,
                    stamp,
                    change,
                    written,
                    own,
                    author,
                    done,
                });
                None
            }
        }
    }

    /// Stores everything queued, unless another thread is doing so.
    fn store(&self) {
        while !Self::lock(&self.working).queue.is_empty() {
            let mut disk = match self.disk.try_lock() {
                Ok(disk) => disk,
                Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
                Err(TryLockError::WouldBlock) => return,
            };
            let answers = self.store_batch(&mut **disk);
            drop(disk);
            for (done, answer) in answers {
                done(answer);
            }
        }
    }

    fn store_batch(&self, disk: &mut dyn Storage) -> Vec<Answer> {
        let (batch, tree) = {
            let mut working = Self::lock(&self.working);
            (std::mem::take(&mut working.queue), working.tree.clone())
        };
        let changes: Vec<Change> = batch.iter().map(|waiting| waiting.change.clone()).collect();
        match disk.commit(&changes) {
            Ok(()) => {
                self.publish(tree, &batch);
                batch
                    .into_iter()
                    .map(|waiting| (waiting.done, Ok(waiting.written)))
                    .collect()
            }
            Err(error) => self.undo(disk, batch, &error),
        }
    }

    fn publish(&self, tree: Tree, batch: &[Waiting]) {
        let applied: Vec<Applied> = batch
            .iter()
            .map(|waiting| Applied {
                change: waiting.change.clone(),
                own: waiting.own,
                author: waiting.author,
            })
            .collect();
        self.published.publish(tree, Step::Changes(&applied));
    }

    /// Returns to the stored state after a failed transaction. If the disk was full, retries each
    /// operation separately, so that only those fail for which there is no room; after other
    /// failures a retry would only delay the same answer.
    fn undo(
        &self,
        disk: &mut dyn Storage,
        mut batch: Vec<Waiting>,
        error: &StorageError,
    ) -> Vec<Answer> {
        tracing::error!("the database could not be written: {error}");
        let mut working = Self::lock(&self.working);
        batch.append(&mut working.queue);
        let try_again = batch.len() > 1 && matches!(error, StorageError::NoSpace(_));
        let mut tree = (*self.published.snapshot()).clone();
        let mut answers = Vec::new();
        for mut waiting in batch {
            if !try_again {
                answers.push((waiting.done, Err(ProposeError::from(error.clone()))));
                continue;
            }
            let before = tree.clone();
            let stored = prepared(&tree, waiting.op.clone(), waiting.is_append).and_then(|op| {
                let outcome = tree.apply(&op, waiting.stamp);
                outcome.result?;
                let Some(change) = outcome.change else {
                    return Ok(());
                };
                waiting.change = change.clone();
                Ok(disk.commit(&[change])?)
            });
            let written = waiting.written;
            match &stored {
                Ok(()) => self.publish(tree.clone(), std::slice::from_ref(&waiting)),
                Err(_) => tree = before,
            }
            answers.push((waiting.done, stored.map(|()| written)));
        }
        working.locks = working.locks.rebuilt(&tree, clock::steady_seconds());
        working.tree = tree;
        answers
    }

    /// Releases an expired lock, unless another process has taken it over.
    fn release(&self, path: &Bytes, checksum: Digest) -> Result<u32, ProposeError> {
        let path = path.clone();
        let op = Op::Unlock { path, checksum };
        wait_for(|done| self.change(op, false, done))
    }
}

impl Backend for LocalDb {
    fn snapshot(&self) -> Arc<Tree> {
        self.published.snapshot()
    }

    fn writable(&self) -> Result<(), ProposeError> {
        Ok(())
    }

    fn check_room(&self, len: u64) -> Result<(), ProposeError> {
        Ok(self.syncer.check_room(len)?)
    }

    fn propose(&self, op: Op) -> Result<u32, ProposeError> {
        wait_for(|done| self.change(op, true, done))
    }

    fn submit(&self, op: Op, done: Done) {
        if let Some((done, answer)) = self.apply(op, true, Box::new(Caller::keep(done))) {
            done(answer);
        }
    }

    fn append(&self, _: &Tree, op: Op, done: Done) {
        if let Some((done, answer)) = self.apply_at(op, true, true, Box::new(Caller::keep(done))) {
            done(answer);
        }
    }

    fn commit_submitted(&self) {
        self.store();
    }

    fn sync(&self) -> Result<(), ProposeError> {
        Ok(self.syncer.sync()?)
    }

    fn request_unlock(&self, path: &Bytes) -> Result<(), ProposeError> {
        let expired = {
            let mut working = Self::lock(&self.working);
            let entry = working.tree.find(path);
            let lock = entry.filter(|entry| entry.is_dir() && is_lock_path(path));
            let Some(checksum) = lock.map(|entry| entry.lock_checksum()) else {
                return Ok(());
            };
            let now = clock::steady_seconds();
            let expired = working.locks.expired(path, &checksum, now);
            expired.then_some(checksum)
        };
        let Some(checksum) = expired else {
            return Ok(());
        };
        self.release(path, checksum)?;
        Err(OpError::NotFound.into())
    }
}

impl fmt::Debug for LocalDb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalDb")
            .field("published", &self.published)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{bytes, create, delete, mkdir, put, touch};
    use pmxcfs_core::dcdb::BusyTimeout;

    /// A disk that can be full, and records what is stored.
    #[derive(Default)]
    struct Memory {
        rows: Vec<Change>,
        room: Option<usize>,
        /// So many more transactions find the disk full.
        refusals: u32,
        slow: Arc<Slow>,
    }

    /// A disk whose sync blocks while the test holds the second lock.
    #[derive(Default)]
    struct Slow(Mutex<u32>, Mutex<()>);

    impl Syncer for Slow {
        fn sync(&self) -> Result<(), StorageError> {
            *LocalDb::lock(&self.0) += 1;
            drop(LocalDb::lock(&self.1));
            Ok(())
        }
    }

    #[derive(Clone, Default)]
    struct Shared(Arc<Mutex<Memory>>);

    impl Storage for Shared {
        fn set_busy_timeout(&mut self, _: BusyTimeout) {}

        fn commit(&mut self, changes: &[Change]) -> Result<(), StorageError> {
            let mut memory = LocalDb::lock(&self.0);
            if memory.refusals > 0 || memory.room.is_some_and(|room| changes.len() > room) {
                memory.refusals = memory.refusals.saturating_sub(1);
                return Err(StorageError::NoSpace("full".into()));
            }
            memory.room = memory.room.map(|room| room - changes.len());
            memory.rows.extend_from_slice(changes);
            Ok(())
        }

        fn replace(&mut self, _: &Tree, _: &Tree) -> Result<(), StorageError> {
            Err(StorageError::Failed("not in local mode".into()))
        }

        fn syncer(&self) -> Arc<dyn Syncer> {
            Arc::clone(&LocalDb::lock(&self.0).slow) as Arc<dyn Syncer>
        }

        fn backup(&mut self) -> Result<(), StorageError> {
            Ok(())
        }

        fn probe(&mut self) -> Result<(), StorageError> {
            Ok(())
        }
    }

    fn start() -> (Shared, LocalDb) {
        let disk = Shared::default();
        (disk.clone(), LocalDb::new(Tree::new(), Box::new(disk)))
    }

    const LOCK: &str = "priv/lock/x";

    fn with_lock() -> LocalDb {
        let (_, db) = start();
        for path in ["priv", "priv/lock", LOCK] {
            db.propose(mkdir(path)).unwrap();
        }
        db
    }

    #[test]
    fn parallel_writers_all_succeed() {
        let (disk, db) = start();
        std::thread::scope(|scope| {
            for writer in 0..8 {
                let db = &db;
                scope.spawn(move || {
                    for path in (0..50).map(|i| format!("f{writer}.{i}")) {
                        db.propose(create(&path)).unwrap();
                        assert!(db.snapshot().find(path.as_bytes()).is_some());
                    }
                });
            }
        });
        assert_eq!(db.snapshot().entry_count(), 401);
        let stored = LocalDb::lock(&disk.0);
        let versions: Vec<u64> = stored.rows.iter().map(|it| it.root.version).collect();
        assert_eq!(versions, Vec::from_iter(2..=401), "in order, each once");
    }

    #[test]
    fn full_disk_fails_only_current_operation() {
        let (disk, db) = start();
        db.propose(create("a")).unwrap();
        LocalDb::lock(&disk.0).room = Some(0);
        let error = db.propose(create("b")).unwrap_err();
        assert_eq!(error.errno(), libc::ENOSPC);
        assert!(db.snapshot().find(b"b").is_none());
        assert!(db.snapshot().find(b"a").is_some());
        LocalDb::lock(&disk.0).room = None;
        db.propose(create("b")).unwrap();
        let last = LocalDb::lock(&disk.0).rows.last().unwrap().root.version;
        assert_eq!((last, db.snapshot().root().version), (3, 3));
    }

    #[test]
    fn oversized_batch_is_stored_in_parts() {
        let (disk, db) = start();
        // Two operations are queued while the disk is busy, and only one fits.
        let results = std::thread::scope(|scope| {
            let busy = LocalDb::lock(&db.disk);
            LocalDb::lock(&disk.0).room = Some(1);
            let threads = ["a", "b"].map(|name| {
                let db = &db;
                scope.spawn(move || db.propose(create(name)))
            });
            while LocalDb::lock(&db.working).queue.len() < 2 {
                std::thread::yield_now();
            }
            drop(busy);
            db.store();
            threads.map(|thread| thread.join().unwrap())
        });
        assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 1);
        assert_eq!(db.snapshot().entry_count(), 2);
        assert_eq!(LocalDb::lock(&disk.0).rows.len(), 1);
    }

    #[test]
    fn change_queued_during_failed_batch_is_retried() {
        let (disk, db) = start();
        let answers = Arc::new(Mutex::new(Vec::new()));
        let submit = |name| {
            let answers = Arc::clone(&answers);
            db.submit(
                create(name),
                Box::new(move |answer| LocalDb::lock(&answers).push(answer.is_ok())),
            );
        };
        submit("a");
        let batch = std::mem::take(&mut LocalDb::lock(&db.working).queue);
        submit("b");
        LocalDb::lock(&disk.0).room = Some(1);
        let full = StorageError::NoSpace("full".into());
        for (done, answer) in db.undo(&mut disk.clone(), batch, &full) {
            done(answer);
        }
        assert_eq!(*LocalDb::lock(&answers), [true, false]);
    }

    #[test]
    fn append_leaves_no_gap_for_an_earlier_one_that_found_no_room() {
        let (disk, db) = start();
        db.propose(create("log")).unwrap();
        for text in ["first", "second"] {
            let op = Op::Write {
                path: bytes("log"),
                offset: 0,
                data: bytes(text),
                truncate: false,
            };
            db.append(&db.snapshot(), op, Box::new(|_| {}));
        }
        // The batch and its first change fail; then another program frees some space.
        LocalDb::lock(&disk.0).refusals = 2;
        db.store();
        assert_eq!(db.snapshot().file(b"log"), Some(bytes("second")));
    }

    #[test]
    fn change_in_callback_has_author_of_first_one() {
        struct Authors(Mutex<Vec<Option<u32>>>);
        impl Observer for Authors {
            fn published(&self, _: &Arc<Tree>, _: &Arc<Tree>, step: Step<'_>) {
                if let Step::Changes(changes) = step {
                    let users = changes.iter().map(|it| it.author.map(|author| author.uid));
                    LocalDb::lock(&self.0).extend(users);
                }
            }
            fn writability_changed(&self) {}
        }
        let db = Arc::new(start().1);
        let authors = Arc::new(Authors(Mutex::default()));
        db.observe(Arc::clone(&authors) as Arc<dyn Observer>);
        let pid = std::process::id();
        let user = |uid, request: &dyn Fn()| Caller::serve(Some(Caller { uid, pid }), request);
        user(1, &|| {
            let (then, op) = (Arc::clone(&db), put("a", "x"));
            let fill = move |_| then.submit(op, Box::new(|_| {}));
            db.submit(create("a"), Box::new(fill));
        });
        // Stores the changes of the first user as well.
        user(2, &|| drop(db.propose(create("b"))));
        let users = LocalDb::lock(&authors.0).clone();
        assert_eq!(users, [None, None, Some(1)]);
    }

    #[test]
    fn lock_that_was_taken_over_is_not_released() {
        let (db, path) = (with_lock(), bytes(LOCK));
        let old = db.snapshot().find(&path).unwrap().lock_checksum();
        db.propose(delete(LOCK)).unwrap();
        db.propose(mkdir(LOCK)).unwrap();
        assert_eq!(db.release(&path, old), Err(OpError::Access.into()));
        assert!(db.snapshot().find(&path).is_some());
    }

    #[test]
    fn writers_do_not_wait_for_other_syncs() {
        let (disk, db) = start();
        let slow = Arc::clone(&LocalDb::lock(&disk.0).slow);
        std::thread::scope(|scope| {
            let held = LocalDb::lock(&slow.1);
            let sync = scope.spawn(|| db.sync());
            while *LocalDb::lock(&slow.0) == 0 {
                std::thread::yield_now();
            }
            let (done, answer) = std::sync::mpsc::channel();
            scope.spawn({
                let db = &db;
                move || done.send(db.propose(create("meanwhile")))
            });
            let answer = answer.recv_timeout(std::time::Duration::from_secs(60));
            assert!(!sync.is_finished());
            drop(held);
            assert_eq!(answer, Ok(Ok(0)));
        });
    }

    #[test]
    fn fresh_lock_is_not_released() {
        let db = with_lock();
        assert_eq!(db.request_unlock(&bytes(LOCK)), Ok(()));
        let refused = db.propose(touch(LOCK, 0));
        assert_eq!(refused, Err(OpError::Access.into()));
    }
}
