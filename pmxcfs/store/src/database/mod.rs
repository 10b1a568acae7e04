//! The database on disk: keeps the tree across restarts.
//!
//! Owns `config.db`, the only connection that writes to it, and everything that knows SQLite. Does
//! not own the tree: it receives changes that have already been applied, and returns a tree at
//! start.
//!
//! Invariants:
//! - a database that fails its [checks](check()) is never written;
//! - a call stores all of its changes or none, and the store stays usable after a failure;
//! - after a failed sync, nothing is stored until the database has been rewritten from memory;
//! - the table matches the tree row by row, and other implementations of this file system can open
//!   it: same schema, same conventions, in WAL mode.
//!
//! Not durable at once: a commit survives the end of the process; `Syncer::sync` makes it survive
//! a power failure. [`SqliteStorage`] does that automatically, for most commits within seconds.
//!
//! Threads: [`Store`] can move between threads and is used by one at a time. `Syncer` is
//! independent of it, so that waiting for the disk blocks no other work.
//!
//! These details differ from the C daemon on purpose:
//!
//! - A database that is rejected is not switched to WAL mode.
//! - New databases have pages of 1024 bytes instead of 4096, so small changes write less.
//! - A standalone node undoes a change that it cannot store, and tries the next. The C daemon keeps it in
//!   memory, and then fails until a restart.

mod backup;
pub mod check;
mod checkpoint;
mod clean_copy;
mod contents;
pub mod dump;
pub(crate) mod error;
pub(crate) mod files;
pub mod install;
mod ledger;
mod lock;
mod log;
mod mapping;
mod offline;
mod outline;
pub(crate) mod raw;
mod record;
mod replace;
mod rewrite;
mod room;
mod rows;
mod schema;
mod scrub;
mod sqlite_storage;
mod syncer;
mod unsynced;
mod wal_vfs;
mod write;
mod write_out;

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use pmxcfs_core::{
    dcdb::{LedgerEdit, LedgerRow},
    layout,
    memdb::{Change, Content, Inode, LoadIssue, Op, Root, Stamp, Tree, TreeEntry},
};
use rusqlite::{Connection, MAIN_DB, OpenFlags, OptionalExtension};

pub use backup::{LAST_BACKUP, new_backup};
pub use backup::{add_full_backup, rotate_safety_copies};
pub use check::readable_ledger;
pub use check::{Note, Report, check, check_on};
pub use dump::{DumpError, write_dump};
pub use error::{Evidence, Problem, Refusal, StoreError};
pub use files::new_scratch;
pub use install::{finish_install, install, write_tree};
pub use ledger::write_ledger;
pub use lock::{CommandLock, is_served};
pub use lock::{InstanceLock, LockError};
pub use offline::{StoredRows, backup_folder, backups, copy, stored_rows};
pub use outline::Outline;
pub use rows::StoredRow;
pub(crate) use scrub::ScrubError;
pub use scrub::Scrubber;
pub use sqlite_storage::SqliteStorage;
pub(crate) use syncer::Syncer;

use contents::Contents;
use files::{resolved, sidecar, tighten_modes};
use install::Way;
use log::Log;
use record::Recorder;
use room::LogUsage;
pub use rows::{KIND_DIRECTORY, KIND_FILE, VERSION_ROW_NAME};
use write::{Batch, RowWriter};

/// Name of the database in its directory.
pub const DB_FILE: &str = "config.db";

/// Options for opening a database.
#[derive(Clone, Debug)]
pub struct Options {
    /// How long to wait while another process has the database locked.
    pub busy_timeout: Duration,
    /// The host's Corosync configuration: a node that has one had a database.
    pub host_conf: Option<PathBuf>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            busy_timeout: Duration::from_secs(10),
            host_conf: None,
        }
    }
}

/// A database that was just opened.
#[derive(Debug)]
pub struct Opened {
    /// The database.
    pub store: Store,
    /// Its content.
    pub tree: Tree,
    /// Problems that did not prevent loading.
    pub issues: Vec<LoadIssue>,
    /// Other remarks.
    pub notes: Vec<Note>,
    /// Whether it was just created.
    pub fresh: bool,
}

/// The open database, with the only connection that writes to it.
#[derive(Debug)]
pub struct Store {
    conn: Connection,
    path: PathBuf,
    /// Inodes with a row in the table of sparse files.
    sparse: BTreeSet<Inode>,
    contents: Contents,
    syncer: Syncer,
    copies_on_write: bool,
    /// SQLite's `data_version` when this store created the log; `None` after the first transaction.
    new_log: Option<i64>,
    /// Declared after the connection so that it is dropped later. `None` if it could not open the
    /// database.
    recorder: Option<Recorder>,
}

impl Store {
    /// Checks, loads and opens the database in a directory, or creates it.
    ///
    /// `now`, in seconds since 1970, becomes the time of a new version row.
    ///
    /// # Errors
    /// See [`StoreError`]. After [`StoreError::Refused`] nothing has been written.
    pub fn open(dir: &Path, now: u32) -> Result<Opened, StoreError> {
        Self::open_with(dir, now, Options::default())
    }

    /// [`Store::open`] with options.
    ///
    /// # Errors
    /// As for [`Store::open`].
    pub fn open_with(dir: &Path, now: u32, options: Options) -> Result<Opened, StoreError> {
        let path = resolved(&dir.join(DB_FILE));
        let mut opened = Self::open_file(path.clone(), now, &options).inspect_err(|error| {
            if matches!(error, StoreError::Sqlite { source, .. } if log::is_failed_sync(source)) {
                log::mark(&path);
            }
        })?;
        opened.store.try_to_recover();
        Ok(opened)
    }

    fn open_file(path: PathBuf, now: u32, options: &Options) -> Result<Opened, StoreError> {
        finish_install(&path, now.into())?;
        let mut report = check_on(&path, options.host_conf.as_deref())?;
        let fresh = report.is_new;
        if !path.exists() {
            report.create(&path, now)?;
        }
        tighten_modes(&path)?;
        clean_copy::discard(&path);
        let has_damaged_log = report.notes.contains(&Note::DamagedLog);
        if has_damaged_log && let Some(kept) = install::keep(&path, now.into(), Way::Copy)? {
            tracing::warn!(
                "the files with the damaged log are kept in '{}'",
                kept.display()
            );
        }
        let had_log = sidecar(&path, "-wal").exists();
        let conn = connect(&path, options).map_err(StoreError::sqlite("open", &path))?;
        configure(&conn, &path, report.is_new)?;
        let opened = begin(&conn, &report, now).map_err(StoreError::sqlite("open", &path))?;
        if !opened {
            return Err(StoreError::ChangedMeanwhile { path });
        }
        if has_damaged_log {
            // SQLite would write the next changes between the ignored ones.
            conn.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |_| Ok(()))
                .map_err(StoreError::sqlite("open", &path))?;
        }
        let log = Log::open(&path, Arc::default())?;
        let is_log_new = !had_log && log.file.metadata().is_ok_and(|log| log.len() == 0);
        let version = report.tree.root().version;
        if !fresh && report.last_version.is_some_and(|last| last > version) {
            tracing::warn!("the database was replaced by an older one, of version {version}");
        }
        if let Some(before) = report
            .version_without_log
            .filter(|before| *before < version)
        {
            tracing::info!(
                "the last daemon was killed: its log brings the database from version {before} to \
                 {version}"
            );
        }
        let recorder = warn_on_error(&path, Recorder::begin(&path, &log.file, version));
        let store = Self {
            new_log: is_log_new.then(|| data_version(&conn)).flatten(),
            // A cluster member reads the ledger itself, and does not start if that fails.
            contents: Contents::new(&report.tree, ledger::read(&conn).unwrap_or_default()),
            conn,
            sparse: sparse_inodes(&report.tree),
            copies_on_write: room::copies_on_write(&log.file),
            syncer: Syncer::new(log),
            recorder,
            path,
        };
        Ok(Opened {
            store,
            tree: report.tree,
            issues: report.issues,
            notes: report.notes,
            fresh,
        })
    }

    /// Path of the database.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Stores changes in one transaction: all of them or none.
    ///
    /// # Errors
    /// [`StoreError::Sqlite`]; a later commit may succeed.
    pub fn commit(&mut self, changes: &[Change]) -> Result<(), StoreError> {
        self.commit_with(changes, &[])?;
        self.remember_log();
        Ok(())
    }

    /// Like [`Store::commit`], and changes the ledger in the same transaction. [`Store::remember_log`] must follow.
    fn commit_with(&mut self, changes: &[Change], edits: &[LedgerEdit]) -> Result<(), StoreError> {
        if changes.is_empty() && edits.is_empty() {
            return Ok(());
        }
        self.transaction("write to", |writer, _| {
            if let Some(batch) = Batch::new(changes) {
                batch.write(writer)?;
            }
            ledger::write(writer.conn, edits).map(Ok)
        })?;
        self.syncer.unsynced.schedule(|schedule, now| {
            schedule.stored(now, &self.contents.entries, changes);
            for change in changes {
                self.contents.change(change);
            }
            schedule.edited(now, self.contents.root.version, edits);
        });
        self.contents.edit(edits);
        self.remember(self.contents.root.version);
        Ok(())
    }

    /// To be called before SQLite is used: even a read writes to the index of the log.
    fn prepare(&self, action: &'static str) -> Result<(), StoreError> {
        if self.copies_on_write {
            mapping::prepare(&self.conn).map_err(StoreError::io(action, &self.path))?;
        }
        Ok(())
    }

    fn ledger(&self) -> Result<Vec<LedgerRow>, StoreError> {
        self.prepare("read")?;
        ledger::read(&self.conn).map_err(StoreError::sqlite("read", &self.path))
    }

    /// Notes the version for the record next to the database.
    pub(super) fn remember(&mut self, version: u64) {
        if let Some(recorder) = &mut self.recorder {
            recorder.set_version(version);
        }
    }

    /// Writes that record if the log was restarted. Returns how much of the log is in use.
    fn remember_log(&mut self) -> LogUsage {
        let log = self.syncer.log();
        let usage = log.index.usage();
        if let Some(recorder) = &mut self.recorder
            && !usage.is_some_and(|usage| recorder.has_salt(usage.salt))
        {
            // After a failure, the next log gets a record again.
            warn_on_error(&self.path, recorder.follow(&log.file));
        }
        usage.unwrap_or_default()
    }

    /// Reads the tree back from the stored rows.
    ///
    /// # Errors
    /// [`StoreError::Refused`] if they do not form a tree, [`StoreError::Sqlite`].
    #[cfg(test)]
    pub(crate) fn reload(&self) -> Result<Tree, StoreError> {
        self.prepare("read")?;
        let rows = rows::read(&self.conn).map_err(StoreError::sqlite("read", &self.path))?;
        match check::build(rows, Vec::new()) {
            Ok(report) => Ok(report.tree),
            Err(problems) => Err(check::refuse(&self.path, problems)),
        }
    }

    /// Sets how long to wait while another process has the database locked.
    pub(crate) fn set_busy_timeout(&self, timeout: Duration) {
        if let Err(error) = self.conn.busy_timeout(timeout) {
            tracing::warn!(%error, "the busy timeout of the database stays as it was");
        }
    }

    /// Tests whether the database is writable: stores the version row again, unchanged.
    ///
    /// # Errors
    /// [`StoreError::Sqlite`].
    pub(crate) fn probe(&mut self) -> Result<(), StoreError> {
        self.transaction("write to", |writer, _| writer.touch().map(Ok))?;
        self.syncer.unsynced.committed();
        Ok(())
    }

    /// Makes `corosync.conf` with that content the only file of a new database, in one transaction. An ID that a standalone
    /// daemon has made goes, since the other members recognize a new database by its version.
    ///
    /// # Errors
    /// [`StoreError::Import`] if the tree rejects it. After any error, `tree` is unchanged.
    pub fn import_conf(
        &mut self,
        tree: &mut Tree,
        content: &Bytes,
        now: u32,
    ) -> Result<(), StoreError> {
        let path = Bytes::from_static(layout::CONF.as_bytes());
        let stamp = Stamp {
            writer: 0,
            mtime: now,
        };
        let ops = [
            Op::Create { path: path.clone() },
            Op::Write {
                path,
                offset: 0,
                data: content.clone(),
                truncate: false,
            },
        ];
        let mut working = Tree::new();
        for op in &ops {
            let outcome = working.apply(op, stamp);
            outcome.result.map_err(|reason| StoreError::Import {
                conf: layout::CONF,
                reason,
            })?;
        }
        self.replace(tree, &working)?;
        *tree = working;
        Ok(())
    }

    /// Makes everything committed so far survive a power failure.
    ///
    /// # Errors
    /// As for [`Syncer::sync`].
    #[cfg(test)]
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        self.syncer.sync()
    }

    /// A handle that makes everything committed so far survive a power failure, without the store.
    #[must_use]
    pub(crate) fn syncer(&self) -> Syncer {
        self.syncer.clone()
    }

    /// Closes the database: moves the log into it and removes the log.
    ///
    /// Dropping does the same, but cannot report a failure. Nothing is lost if it fails.
    ///
    /// # Errors
    /// [`StoreError::Sqlite`].
    pub fn close(mut self) -> Result<(), StoreError> {
        self.recover()?;
        if let Err(error) = self.prepare("close") {
            // As after a kill, the log stays.
            std::mem::forget(self);
            return Err(error);
        }
        // The recorder has the database open as well, and must not close it first.
        let Self {
            conn,
            path,
            recorder,
            ..
        } = self;
        conn.flush_prepared_statement_cache();
        let closed = conn
            .close()
            .map_err(|(_, error)| StoreError::sqlite("close", &path)(error));
        drop(recorder);
        closed
    }

    /// Runs `body` in a transaction; the inner error is for failures that SQLite does not detect.
    fn transaction(
        &mut self,
        action: &'static str,
        body: impl FnOnce(&mut RowWriter<'_>, &Path) -> rusqlite::Result<Result<(), StoreError>>,
    ) -> Result<(), StoreError> {
        self.recover()?;
        self.run_transaction(action, body)
    }

    /// Like [`Store::transaction`], but it does not rewrite the database after a failed sync.
    fn run_transaction(
        &mut self,
        action: &'static str,
        body: impl FnOnce(&mut RowWriter<'_>, &Path) -> rusqlite::Result<Result<(), StoreError>>,
    ) -> Result<(), StoreError> {
        self.prepare(action)?;
        let run = |sql: &str| self.conn.prepare_cached(sql)?.execute([]).map(|_| ());
        run("BEGIN IMMEDIATE").map_err(StoreError::sqlite(action, &self.path))?;
        let mut writer = RowWriter {
            conn: &self.conn,
            sparse: self.sparse.clone(),
        };
        // The version changes if another program has written to the log since.
        let is_log_new =
            (self.new_log.take()).is_some_and(|it| Some(it) == data_version(&self.conn));
        let write = || match body(&mut writer, &self.path) {
            Ok(Ok(())) => wal_vfs::in_one_piece(|| run("COMMIT"))
                .map_err(StoreError::sqlite(action, &self.path)),
            Ok(Err(error)) => Err(error),
            Err(error) => Err(StoreError::sqlite(action, &self.path)(error)),
        };
        let done = match is_log_new {
            true => wal_vfs::on_new_files(write),
            false => write(),
        };
        let sparse = writer.sparse;
        if let Err(error) = done {
            if let StoreError::Sqlite { source, .. } = &error {
                self.syncer.log().observe(source);
            }
            // SQLite has already rolled back after some errors. If the rollback fails, the next
            // transaction makes up for it, because it overwrites the tail of the log.
            if !self.conn.is_autocommit()
                && let Err(rollback) = run("ROLLBACK")
            {
                tracing::warn!(error = %rollback, "rollback of the database failed");
            }
            return Err(error);
        }
        self.sparse = sparse;
        Ok(())
    }
}

/// Logs a failure to write the record, which is only a hint.
fn warn_on_error<T>(path: &Path, result: io::Result<T>) -> Option<T> {
    result
        .inspect_err(|error| {
            tracing::warn!("cannot write the record of '{}': {error}", path.display());
        })
        .ok()
}

impl Report {
    /// Creates a new database: the whole of it or nothing.
    fn create(&mut self, path: &Path, now: u32) -> Result<(), StoreError> {
        // SQLite would roll the new database back to the one that the journal belongs to.
        install::set_aside(&sidecar(path, "-journal"))?;
        let mut tree = self.tree.clone();
        tree.touch(now);
        let contents = Contents::new(&tree, Vec::new());
        backup::write_whole(path, |partial| install::write_first(partial, &contents))?;
        self.stored_root = Some(tree.root());
        self.is_new = false;
        Ok(())
    }
}

fn connect(path: &Path, options: &Options) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let conn = match wal_vfs::layer() {
        Some(layer) => Connection::open_with_flags_and_vfs(path, flags, layer)?,
        None => Connection::open_with_flags(path, flags)?,
    };
    conn.busy_timeout(options.busy_timeout)?;
    Ok(conn)
}

/// Configures what the file does not store, and what a new file needs.
fn configure(conn: &Connection, path: &Path, is_new: bool) -> Result<(), StoreError> {
    let error = || StoreError::sqlite("open", path);
    let is_readonly = conn.is_readonly(MAIN_DB).map_err(error())?;
    if is_readonly {
        // SQLite would open a read-only file and fail only at the first change.
        return Err(StoreError::io("open for writing", path)(
            io::ErrorKind::ReadOnlyFilesystem.into(),
        ));
    }
    if is_new {
        conn.pragma_update(None, "page_size", NEW_PAGE_SIZE)
            .map_err(error())?;
    }
    let mode: String = conn
        .pragma_update_and_check(None, "journal_mode", "WAL", |row| row.get(0))
        .map_err(error())?;
    if !mode.eq_ignore_ascii_case("wal") {
        let why = io::Error::other("this file system cannot hold a database in WAL mode");
        return Err(StoreError::io("open for writing", path)(why));
    }
    conn.execute_batch(SETUP).map_err(error())?;
    let page_size: u32 = conn
        .pragma_query_value(None, "page_size", |row| row.get(0))
        .map_err(error())?;
    for (pragma, bytes) in [
        ("wal_autocheckpoint", LOG_BYTES),
        ("cache_spill", SPILL_BYTES),
    ] {
        conn.pragma_update(None, pragma, bytes / page_size.max(1))
            .map_err(error())?;
    }
    Ok(())
}

/// First access: creates what is missing and verifies that the rows are still those that were
/// checked. Returns false if they are not.
fn begin(conn: &Connection, report: &Report, now: u32) -> rusqlite::Result<bool> {
    if !report.is_new && stored_root(conn)? != report.stored_root {
        return Ok(false);
    }
    let mut root = report.tree.root();
    if report.stored_root.map(|stored| stored.version) == Some(root.version) {
        return Ok(true);
    }
    conn.execute_batch("BEGIN IMMEDIATE")?;
    if report.is_new {
        conn.execute_batch(schema::CREATE_TREE)?;
    }
    if report.is_blank() {
        root.mtime = now;
    }
    let sparse = BTreeSet::new();
    RowWriter { conn, sparse }.put_root(root, KIND_FILE)?;
    conn.execute_batch("COMMIT")?;
    Ok(true)
}

fn data_version(conn: &Connection) -> Option<i64> {
    let version = conn.pragma_query_value(None, "data_version", |row| row.get(0));
    version.ok()
}

fn stored_root(conn: &Connection) -> rusqlite::Result<Option<Root>> {
    rows::read_root(conn).optional()
}

fn sparse_inodes(tree: &Tree) -> BTreeSet<Inode> {
    let is_sparse = |entry: &&Arc<TreeEntry>| matches!(entry.content, Content::Sparse(_));
    let sparse = tree.entries().values().filter(is_sparse);
    sparse.map(|entry| entry.inode).collect()
}

/// A small change dirties two pages, and each goes to the log as a whole: small pages mean less to
/// write. Existing databases keep their page size.
const NEW_PAGE_SIZE: u32 = 1024;
/// Size of the log, in bytes, at which it is moved into the database.
const LOG_BYTES: u32 = 4 << 20;
/// A transaction is kept in memory up to this size in bytes: pages that are written early can get
/// dirty again and are then written twice.
const SPILL_BYTES: u32 = 4 << 20;
/// The tree already holds all data, so SQLite's cache only has to hold interior pages. The size
/// limit returns the log's space after a large transaction.
const SETUP: &str = "PRAGMA synchronous = NORMAL; PRAGMA temp_store = MEMORY; \
    PRAGMA trusted_schema = OFF; PRAGMA cache_size = -128; PRAGMA journal_size_limit = 8388608";

#[cfg(test)]
mod tests;
