//! A copy of the open database that has none of its unused bytes, and takes its place.
//!
//! It is written and synced while changes continue, and then gets those that it has missed. So changes wait only for
//! the last of them and for two small syncs, however large the database is.
//!
//! Invariant: the copy gets the name `config.db-next` only when all commits are synced in it. From then on, the old
//! files take no commit, since the next start would replace them.

use std::{
    collections::BTreeSet,
    fs::File,
    io, mem,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use corosync_os::locks::Unpoisoned as _;
use pmxcfs_core::memdb::Inode;
use rusqlite::{Connection, OpenFlags};

use super::{
    Options, SETUP, Store, StoreError,
    backup::vacuum_into,
    connect,
    contents::Backlog,
    files::{create, remove, sidecar},
    install, ledger,
    log::Log,
    rewrite::keep_log_on_close,
    room,
    rows::KIND_FILE,
    schema,
    write::RowWriter,
    write_out::write_out,
};

/// The copy follows the database until it has missed fewer bytes than this during a sync, but only so often.
const BACKLOG_SMALL: u64 = 1 << 20;
const ROUNDS_MAX: usize = 8;

/// The room that is left to the changes meanwhile, unless the database is smaller.
const MARGIN: u64 = 4 << 20;

const ACTION: &str = "make a clean copy of";

/// Removes what a daemon that was killed has left of a copy.
pub(super) fn discard(database: &Path) {
    let partial = Partial::beside(database);
    let files = ["", "-journal", "-wal", "-shm"].map(|suffix| sidecar(&partial, suffix));
    for file in files.iter().filter(|file| file.exists()) {
        if let Err(error) = remove(file) {
            tracing::warn!("{}", error.chain());
        }
    }
}

/// Removes the copy next to this database when it is dropped, unless that has been renamed.
#[derive(Debug)]
struct Partial(PathBuf);

impl Partial {
    fn beside(database: &Path) -> PathBuf {
        sidecar(database, "-clean")
    }

    fn path(&self) -> PathBuf {
        Self::beside(&self.0)
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        discard(&self.0);
    }
}

/// A copy, and the changes that it may lack.
#[derive(Debug)]
pub(super) struct CleanCopy {
    partial: Partial,
    file: File,
    backlog: Arc<Mutex<Backlog>>,
}

/// The replaced files. Dropping this frees their blocks, which can take long.
#[derive(Debug)]
pub(super) struct Replaced {
    _database: File,
    _log: Arc<Log>,
}

impl Store {
    /// Creates an empty copy, and the connection from which it is to be [filled](CleanCopy::fill).
    pub(super) fn begin_clean_copy(&mut self) -> Result<(CleanCopy, Connection), StoreError> {
        self.prepare(ACTION)?;
        let sql = "SELECT (page_count - freelist_count) * page_size \
                   FROM pragma_page_count, pragma_freelist_count, pragma_page_size";
        let size = self.conn.query_row(sql, [], |row| row.get::<_, i64>(0));
        let size = size
            .map_err(StoreError::sqlite(ACTION, &self.path))?
            .unsigned_abs();
        // A copy that fills the disk would make changes fail.
        if room::free(&self.syncer.log().file).is_some_and(|free| free < size + size.min(MARGIN)) {
            return Err(StoreError::io(ACTION, &self.path)(
                io::ErrorKind::StorageFull.into(),
            ));
        }
        let source = connect(&self.path, &Options::default()).and_then(|conn| {
            keep_log_on_close(&conn);
            conn.execute_batch(SETUP).map(|()| conn)
        });
        let source = source.map_err(StoreError::sqlite(ACTION, &self.path))?;
        let partial = Partial(self.path.clone());
        let copy = CleanCopy {
            file: create(&partial.path()).map_err(StoreError::io(ACTION, &self.path))?,
            backlog: self.contents.start_backlog(),
            partial,
        };
        Ok((copy, source))
    }

    /// Continues on the copy. The next sync makes its name durable; until then, a start would finish the exchange.
    pub(super) fn switch_to(&mut self, copy: CleanCopy) -> Result<Replaced, StoreError> {
        let backlog = mem::take(&mut *copy.backlog.lock().unpoisoned());
        copy.add(&backlog)?;
        let CleanCopy { partial, file, .. } = copy;
        // Closing it later would drop SQLite's locks. So would closing an ordinary descriptor of the old database.
        drop(file);
        let mut options = File::options();
        let old = options
            .read(true)
            .custom_flags(libc::O_PATH)
            .open(&self.path);
        let (old, log) = (
            old.map_err(StoreError::io("open", &self.path))?,
            self.syncer.log(),
        );
        self.continue_on(|store| install::take_over(&partial.path(), &store.path))
            .inspect_err(|error| log.fail(libc::EIO, error.chain()))?;
        Ok(Replaced {
            _database: old,
            _log: log,
        })
    }
}

impl CleanCopy {
    /// Copies all tables, also those of other programs, and follows the changes until few are left.
    pub(super) fn fill(&self, source: Connection) -> Result<(), StoreError> {
        let copied = vacuum_into(&source, &self.partial.path());
        copied.map_err(StoreError::sqlite(ACTION, &self.partial.0))?;
        drop(source);
        write_out(&self.file).map_err(StoreError::io(ACTION, &self.partial.0))?;
        for _ in 0..ROUNDS_MAX {
            let backlog = mem::take(&mut *self.backlog.lock().unpoisoned());
            self.add(&backlog)?;
            if self.backlog.lock().unpoisoned().bytes() < BACKLOG_SMALL {
                break;
            }
        }
        Ok(())
    }

    /// Writes changes, of which it may have the first ones already; durable on return.
    fn add(&self, backlog: &Backlog) -> Result<(), StoreError> {
        let path = self.partial.path();
        write(&path, backlog).map_err(StoreError::sqlite("write to", &path))?;
        self.file.sync_all().map_err(StoreError::io("sync", &path))
    }
}

/// Leaves the file in WAL mode, since switching to that takes the store four syncs.
fn write(path: &Path, backlog: &Backlog) -> rusqlite::Result<()> {
    let conn = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    // After a failure the file is discarded as a whole.
    conn.execute_batch(
        "PRAGMA synchronous = OFF; PRAGMA trusted_schema = OFF; PRAGMA journal_mode = OFF; BEGIN",
    )?;
    let mut writer = RowWriter {
        conn: &conn,
        sparse: sparse_rows(&conn)?,
    };
    for (inode, row) in &backlog.rows {
        match row {
            Some(entry) => writer.put(entry)?,
            None => writer.delete(*inode)?,
        }
    }
    if let Some(root) = backlog.root {
        writer.put_root(root, KIND_FILE)?;
    }
    ledger::write(&conn, &backlog.edits)?;
    conn.execute_batch("COMMIT")?;
    conn.pragma_update(None, "journal_mode", "WAL")?;
    conn.close().map_err(|(_, error)| error)
}

fn sparse_rows(conn: &Connection) -> rusqlite::Result<BTreeSet<Inode>> {
    if schema::kind_of(conn, "pmxcfs_hollow")?.is_none() {
        return Ok(BTreeSet::new());
    }
    let mut statement = conn.prepare("SELECT inode FROM main.pmxcfs_hollow")?;
    let rows = statement.query_map([], |row| Ok(Inode(row.get::<_, i64>(0)?.cast_unsigned())))?;
    rows.collect()
}
