//! Checks a database without changing it, and decides whether it may be opened for writing.
//!
//! Invariant: neither the database nor its write-ahead log is written, not even to switch the
//! journal mode, to checkpoint the log, or to clean up afterwards. How the database is read depends
//! on the files next to it:
//!
//! | next to the database | read through |
//! |---|---|
//! | no log, or an empty one | the file opened as immutable: no lock, no other file is touched |
//! | a write-ahead log (after a crash, or in use) | a read-only connection; it creates the `-shm` index, which is scratch data, or keeps it in memory if the disk is full |
//! | a rollback journal (another program crashed) | a private copy of both, where SQLite rolls back |
//!
//! # Verdicts
//!
//! A missing file gives a new database, with a warning if the node had one. An empty file or table gives one too, but
//! is rejected if the node had a database or the log has content. These are rejected as well:
//!
//! - a file that is not SQLite, has damaged or unlinked pages, or no usable table;
//! - a log (`-wal`) or rollback journal (`-journal`) of another database, as after a backup was copied over
//!   `config.db`;
//! - inode 0 with another name, a missing or impossible name, an unknown type, a directory with data, or an inode above
//!   the version of the tree;
//! - a parent that is missing or is a file, a cycle, or two rows with the same parent and name.
//!
//! These are loaded with a warning:
//!
//! - an entry with a version above that of the version row, which stays the tree's;
//! - a log with intact changes after a damaged part. They are left out, and the files are first copied to the backup
//!   directory;
//! - a duplicate VMID, a file at `nodes/X/qemu-server`, `lxc` or `openvz`, or an entry with the name of a virtual file.
//!
//! If the version row is missing, or its version is lower than an inode, the version is calculated from the entries.
//! Files and trees over their limits are loaded.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::unix::{ffi::OsStrExt as _, fs::DirBuilderExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use pmxcfs_core::{
    dcdb::LedgerRow,
    memdb::{Inode, LoadIssue, Root, Tree},
};
use rusqlite::{Connection, ErrorCode, OpenFlags, config::DbConfig};

use super::{
    backup,
    error::{Evidence, Problem, Refusal, StoreError, is_full},
    files::{new_scratch, resolved, sidecar},
    ledger, lock,
    raw::pages::MAGIC,
    record,
    record::{LogState, Record},
    rows,
    schema::{self, Schema},
};

/// A remark about a database that is still usable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// The version row is missing, or behind the entries; the next start corrects it.
    Version {
        /// The stored version.
        stored: Option<u64>,
        /// The version derived from the entries.
        used: u64,
    },
    /// No database was found, although this node had one.
    Missing(Evidence),
    /// SQLite's check reported something harmless, in SQLite's words.
    Integrity(String),
    /// An entry has this version, above that of the tree.
    Ahead(u64),
    /// SQLite ignores the last transactions of the write-ahead log, because they follow a damaged
    /// part.
    DamagedLog,
}

impl std::fmt::Display for Note {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Version { stored: None, used } => {
                write!(
                    f,
                    "the version row is missing; version {used} was derived from the entries"
                )
            }
            Self::Version {
                stored: Some(stored),
                used,
            } => write!(
                f,
                "the version row says {stored}, but entries are at {used}; counting continues from there"
            ),
            Self::Missing(evidence) => write!(
                f,
                "no database found, starting with an empty one; this node had one: {evidence}"
            ),
            Self::Integrity(what) => write!(f, "harmless: {what}"),
            Self::Ahead(version) => write!(
                f,
                "an entry says version {version}, above that of the tree, which stays as it is"
            ),
            Self::DamagedLog => f.write_str(
                "the write-ahead log (-wal) is damaged: the changes after the damaged part are missing",
            ),
        }
    }
}

/// Content of a usable database.
#[derive(Debug)]
pub struct Report {
    /// The tree; empty at version 1 for a new database.
    pub tree: Tree,
    /// Problems that did not prevent loading.
    pub issues: Vec<LoadIssue>,
    /// Other remarks.
    pub notes: Vec<Note>,
    /// Whether there is no table yet: no file, an empty file, or an interrupted creation.
    pub is_new: bool,
    /// The version row as stored.
    pub(super) stored_root: Option<Root>,
    /// Version of the tree when this node last used the database.
    pub(super) last_version: Option<u64>,
    /// Version of the tree without the write-ahead log, if there is a log.
    pub(super) version_without_log: Option<u64>,
}

impl Report {
    /// Whether there is neither a version row nor an entry.
    pub(super) fn is_blank(&self) -> bool {
        self.stored_root.is_none() && self.tree.entries().is_empty()
    }

    fn new_database() -> Self {
        Self {
            tree: Tree::new(),
            issues: Vec::new(),
            notes: Vec::new(),
            is_new: true,
            stored_root: None,
            last_version: None,
            version_without_log: None,
        }
    }
}

/// Checks the database at `path` and loads its tree. Changes nothing.
///
/// Not for a database that this process has open: closing the descriptors used here would drop the
/// locks of the open connection.
///
/// # Errors
/// [`StoreError::Refused`] lists what is wrong with the content; other errors say why it could not
/// be read.
pub fn check(path: &Path) -> Result<Report, StoreError> {
    check_on(path, None)
}

/// Like [`check`]. `host_conf` is the host's Corosync configuration, which exists only on members
/// of a cluster.
///
/// # Errors
/// As for [`check`].
pub fn check_on(path: &Path, host_conf: Option<&Path>) -> Result<Report, StoreError> {
    let is_served = path.parent().is_some_and(lock::is_served);
    let path = &resolved(path);
    let exists = size_of(path)?.is_some();
    let mut report = check_files(path, is_served)?;
    let record = Record::read(path).map_err(StoreError::io("read the record of", path))?;
    report.last_version = record.map(|record| record.version);
    if !report.is_blank() {
        return Ok(report);
    }
    match evidence(path, report.last_version, host_conf)? {
        Some(evidence) if exists => Err(refuse(path, vec![Problem::Emptied(evidence)])),
        // Moving the database away is the documented way to start afresh.
        Some(Evidence::HostConf(_)) | None => Ok(report),
        Some(_) if is_joining(path, host_conf)? => Ok(report),
        Some(evidence) => {
            report.notes.push(Note::Missing(evidence));
            Ok(report)
        }
    }
}

/// Whether a join has just removed the database. Both `pvecm`s stop the daemon, write the host's
/// configuration, and dump the database last.
fn is_joining(path: &Path, host_conf: Option<&Path>) -> Result<bool, StoreError> {
    let changed = |file: &Path| file.metadata().and_then(|found| found.modified()).ok();
    let backups = backup::newest(&path.with_file_name(backup::FOLDER))?;
    let dump = backups
        .iter()
        .find(|file| file.to_string_lossy().ends_with(backup::DUMP));
    let dumped = dump.and_then(|dump| changed(dump));
    let configured = host_conf.and_then(changed);
    Ok(configured.is_some() && dumped >= configured.max(changed(&record::path_of(path))))
}

/// Evidence that this node had a database with content.
fn evidence(
    path: &Path,
    last_version: Option<u64>,
    host_conf: Option<&Path>,
) -> Result<Option<Evidence>, StoreError> {
    if let Some(version) = last_version.filter(|version| *version > 1) {
        return Ok(Some(Evidence::Record(version)));
    }
    let folder = path.with_file_name(backup::FOLDER);
    if let Some(copy) = backup::newest(&folder)?.into_iter().next() {
        return Ok(Some(Evidence::Backup(copy)));
    }
    let conf = host_conf.filter(|conf| conf.exists());
    Ok(conf.map(|conf| Evidence::HostConf(conf.to_path_buf())))
}

fn check_files(path: &Path, is_served: bool) -> Result<Report, StoreError> {
    let refused = |problem| Err(refuse(path, vec![problem]));
    let log = size_of(&sidecar(path, "-wal"))?;
    match size_of(path)? {
        None | Some(0) => {
            return match log {
                Some(bytes) if bytes > 0 => refused(Problem::LogWithoutDatabase(bytes)),
                _ => Ok(Report::new_database()),
            };
        }
        Some(_) => {}
    }
    let header = header(path)?;
    if !header.starts_with(MAGIC) {
        return refused(Problem::NotADatabase("it does not start as one".into()));
    }
    let Some(&[write_version, read_version]) = header.get(18..20) else {
        return refused(Problem::NotADatabase("it is truncated".into()));
    };
    if write_version > WAL_VERSION || read_version > WAL_VERSION {
        return refused(Problem::NotADatabase("its format is a newer one".into()));
    }
    let log_state = log_state(path, is_served)?;
    match log_state {
        Some(LogState::Foreign) => return refused(Problem::ForeignLog),
        Some(LogState::ForeignJournal) => return refused(Problem::ForeignJournal),
        _ => {}
    }
    let mut report = look(path, inspect)?.map_err(|problems| refuse(path, problems))?;
    if log_state == Some(LogState::Damaged) {
        report.notes.push(Note::DamagedLog);
    }
    if log_state.is_some() {
        // Without its log, the file can be halfway between two states.
        let root = look_alone(path, rows::read_root).ok();
        report.version_without_log = root.map(|root| root.version);
    }
    match log {
        Some(bytes) if report.is_new && bytes > CREATION_LOG_BYTES => {
            refused(Problem::LogWithoutDatabase(bytes))
        }
        _ => Ok(report),
    }
}

/// How the log or journal next to a database fits it; `None` without one, or if a daemon writes to it.
pub(super) fn log_state(path: &Path, is_served: bool) -> Result<Option<LogState>, StoreError> {
    let has_content = |file: &Path| -> Result<bool, StoreError> {
        Ok(size_of(file)?.is_some_and(|bytes| bytes > 0))
    };
    let (log, journal) = (sidecar(path, "-wal"), sidecar(path, "-journal"));
    // A database whose header is lost cannot be compared.
    if is_served || !header(path)?.starts_with(MAGIC) {
        return Ok(None);
    }
    let failed = || StoreError::io("compare the log with", path);
    if has_content(&journal)? && record::is_journal_foreign(path, &journal).map_err(failed())? {
        return Ok(Some(LogState::ForeignJournal));
    }
    if !has_content(&log)? {
        return Ok(None);
    }
    let state = record::log_state(path, &log).map_err(failed())?;
    Ok(Some(state))
}

/// The start of a database file, as far as there is one.
fn header(path: &Path) -> Result<Vec<u8>, StoreError> {
    let mut header = Vec::with_capacity(HEADER_SIZE);
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(header),
        file => {
            let read = |file: File| file.take(HEADER_SIZE as u64).read_to_end(&mut header);
            file.and_then(read).map_err(StoreError::io("read", path))?;
            Ok(header)
        }
    }
}

/// The ledger of a database that may be damaged; empty if it cannot be read.
pub fn readable_ledger(path: &Path) -> Vec<LedgerRow> {
    look(&resolved(path), ledger::read).unwrap_or_default()
}

/// Opens a connection for reading, in one of the ways that change nothing.
pub(super) fn look<T>(
    path: &Path,
    read: impl FnOnce(&Connection) -> rusqlite::Result<T>,
) -> Result<T, StoreError> {
    let log = size_of(&sidecar(path, "-wal"))?.filter(|bytes| *bytes > 0);
    if let (None | Some(0), Some(bytes)) = (size_of(path)?, log) {
        // SQLite would delete the log, even on a read-only connection.
        return Err(refuse(path, vec![Problem::LogWithoutDatabase(bytes)]));
    }
    let read = |conn| read_from(conn, path, read);
    if size_of(&sidecar(path, "-journal"))?.is_some_and(|bytes| bytes > 0) {
        return look_at_copy(path, read);
    }
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | NO_MUTEX;
    // If a log exists, even an empty one, another process may be writing it.
    let is_shared = size_of(&sidecar(path, "-wal"))?.is_some() || !is_in_wal_mode(path)?;
    if !is_shared {
        return read(open_alone(path));
    }
    let conn = Connection::open_with_flags(path, flags);
    match conn.as_ref().is_ok_and(lacks_index) {
        true => {
            drop(conn);
            read(open_without_index(path))
        }
        false => read(conn),
    }
}

/// Whether the index of the log cannot be created, because the disk is full or read-only. Then no
/// process has the database open.
fn lacks_index(conn: &Connection) -> bool {
    let read = conn
        .set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)
        .and_then(|_| conn.query_row("PRAGMA schema_version", [], |_| Ok(())));
    read.is_err_and(|error| {
        is_full(&error) || error.sqlite_error_code() == Some(ErrorCode::CannotOpen)
    })
}

/// In exclusive mode, SQLite keeps the index of the log in memory. It takes no locks here, since a
/// read-only file cannot have an exclusive one.
fn open_without_index(path: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | NO_MUTEX;
    let conn = Connection::open_with_flags_and_vfs(path, flags, "unix-none")?;
    conn.execute_batch("PRAGMA locking_mode = EXCLUSIVE")?;
    Ok(conn)
}

/// Like [`look`], for the database file without its log or journal.
pub(super) fn look_alone<T>(
    path: &Path,
    read: impl FnOnce(&Connection) -> rusqlite::Result<T>,
) -> Result<T, StoreError> {
    read_from(open_alone(path), path, read)
}

pub(super) fn open_alone(path: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | NO_MUTEX | OpenFlags::SQLITE_OPEN_URI;
    Connection::open_with_flags(immutable_uri(path), flags)
}

fn read_from<T>(
    conn: rusqlite::Result<Connection>,
    path: &Path,
    read: impl FnOnce(&Connection) -> rusqlite::Result<T>,
) -> Result<T, StoreError> {
    conn.and_then(|conn| {
        conn.busy_timeout(READ_TIMEOUT)?;
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
        conn.execute_batch(INSPECT_SETUP)?;
        read(&conn)
    })
    .map_err(|error| unreadable(path, error))
}

fn is_in_wal_mode(path: &Path) -> Result<bool, StoreError> {
    Ok(header(path)?.get(19) == Some(&WAL_VERSION))
}

/// Reads a copy, in which SQLite may complete or roll back what another program left unfinished.
fn look_at_copy<T>(
    path: &Path,
    read: impl FnOnce(rusqlite::Result<Connection>) -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    let scratch = new_scratch().map_err(StoreError::io("copy", path))?;
    let copy = copy_to(path, &scratch.path().join("copy"))?;
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | NO_MUTEX;
    read(Connection::open_with_flags(&copy, flags))
}

/// Copies a database, its journal and its log to a new directory.
pub(super) fn copy_to(path: &Path, folder: &Path) -> Result<PathBuf, StoreError> {
    fs::DirBuilder::new()
        .mode(0o700)
        .create(folder)
        .map_err(StoreError::io("create", folder))?;
    let copy = folder.join("copy.db");
    for suffix in ["", "-journal", "-wal"] {
        let from = sidecar(path, suffix);
        match fs::copy(&from, sidecar(&copy, suffix)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => {
                result.map_err(StoreError::io("copy", &from))?;
            }
        }
    }
    Ok(copy)
}

fn inspect(conn: &Connection) -> rusqlite::Result<Result<Report, Vec<Problem>>> {
    let mut notes = Vec::new();
    let problems = quick_check(conn, &mut notes)?;
    if !problems.is_empty() {
        return Ok(Err(problems));
    }
    match schema::check(conn)? {
        Schema::Missing => return Ok(Ok(Report::new_database())),
        Schema::Unusable(problem) => return Ok(Err(vec![problem])),
        Schema::Usable => {}
    }
    Ok(build(rows::read(conn)?, notes))
}

/// Separates damaged content from system failures.
fn unreadable(path: &Path, error: rusqlite::Error) -> StoreError {
    let text = error.to_string();
    let problem = match error.sqlite_error_code() {
        Some(ErrorCode::NotADatabase) => Problem::NotADatabase(text),
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::TooBig) => Problem::Damaged(text),
        // `Unknown` is a plain SQL error. The statements are constant, so only an odd schema causes
        // one.
        Some(ErrorCode::Unknown) => Problem::Schema(text),
        Some(_) => return StoreError::sqlite("check", path)(error),
        None => Problem::Schema(text),
    };
    refuse(path, vec![problem])
}

/// Runs SQLite's check of pages, cells and constraints; returns the problems that are not harmless.
pub(super) fn quick_check(
    conn: &Connection,
    notes: &mut Vec<Note>,
) -> rusqlite::Result<Vec<Problem>> {
    let mut problems = Vec::new();
    let mut statement = conn.prepare("PRAGMA main.quick_check")?;
    let mut lines = statement.query([])?;
    // SQLite checks structure before constraints, so a long list of the latter hides nothing.
    while let Some(row) = lines.next()? {
        let text: String = row.get(0)?;
        for line in text.lines().filter(|line| *line != "ok") {
            if is_harmless(line) {
                notes.push(Note::Integrity(line.to_owned()));
            } else {
                problems.push(Problem::Damaged(line.to_owned()));
            }
        }
    }
    Ok(problems)
}

/// Values that do not fit their declaration are judged row by row later, or are in tables that do
/// not matter. (On a read-only connection SQLite skips the checks of the table.) A page that is
/// never used is not harmless: its rows are missing from the table, because a link was lost.
fn is_harmless(line: &str) -> bool {
    line.starts_with("CHECK constraint failed in ")
        || line.contains(" value in ")
        || line.starts_with("*** in database")
}

/// Builds the tree from the rows, or says why they do not form one.
pub(super) fn build(rows: rows::Rows, mut notes: Vec<Note>) -> Result<Report, Vec<Problem>> {
    let mut problems = rows.problems;
    let numbers = rows.entries.iter().map(|it| (it.inode, it.version));
    let root = whole_state(rows.root, numbers);
    if rows.root.map(|stored| stored.version) != Some(root.version) && problems.is_empty() {
        notes.push(Note::Version {
            stored: rows.root.map(|stored| stored.version),
            used: root.version,
        });
    }
    let highest = rows.entries.iter().map(|entry| entry.version).max();
    if let Some(version) = highest.filter(|version| *version > root.version) {
        notes.push(Note::Ahead(version));
    }
    let loaded = Tree::load(root, rows.entries.into_iter().map(Arc::new).collect());
    let (tree, issues) = match loaded {
        Ok((tree, issues)) => (Some(tree), issues),
        Err(issues) => (None, issues),
    };
    let (fatal, issues): (Vec<_>, Vec<_>) = issues.into_iter().partition(LoadIssue::needs_repair);
    problems.extend(fatal.into_iter().map(Problem::Tree));
    match tree {
        Some(tree) if problems.is_empty() => Ok(Report {
            tree,
            issues,
            notes,
            is_new: false,
            stored_root: rows.root,
            last_version: None,
            version_without_log: None,
        }),
        _ => Err(problems),
    }
}

/// State of the whole tree. New entries take their inode numbers from its version, so it must not
/// be behind any of these: if the version row is missing or outdated, the newest entry decides.
/// Otherwise the row is right, whatever version an entry has: a damaged one would make this tree win
/// over those of healthy nodes.
///
/// `numbers`: inode and version of all entries.
pub(super) fn whole_state(
    stored: Option<Root>,
    numbers: impl Iterator<Item = (Inode, u64)>,
) -> Root {
    let mut root = stored.unwrap_or(Root {
        version: 0,
        writer: 0,
        mtime: 0,
    });
    let (mut highest, mut newest) = (0, 0);
    for (inode, version) in numbers {
        highest = highest.max(inode.0.cast_signed());
        newest = newest.max(version.cast_signed());
    }
    if root.version == 0 || highest.cast_unsigned() > root.version {
        root.version = root.version.max(newest.cast_unsigned());
    }
    root.version = root.version.max(1);
    root
}

pub(super) fn refuse(path: &Path, problems: Vec<Problem>) -> StoreError {
    let backups = backup::newest(&path.with_file_name(backup::FOLDER));
    let refusal = Refusal {
        path: path.to_path_buf(),
        problems,
        // Files that a repair has replaced are not worth suggesting.
        backup: backups
            .unwrap_or_default()
            .into_iter()
            .find(|backup| backup.is_file()),
    };
    Box::new(refusal).into()
}

/// Size of a file, `None` if there is none.
fn size_of(path: &Path) -> Result<Option<u64>, StoreError> {
    match fs::metadata(path) {
        Ok(meta) if meta.is_file() => Ok(Some(meta.len())),
        Ok(_) => {
            let problem = Problem::NotADatabase(format!("{} is not a file", path.display()));
            Err(refuse(path, vec![problem]))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StoreError::io("look at", path)(error)),
    }
}

fn immutable_uri(path: &Path) -> String {
    const RESERVED: &AsciiSet = &CONTROLS.add(b'%').add(b'?').add(b'#');
    // In a relative path, the first component would be taken for a host name.
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf());
    let path = percent_encode(path.as_os_str().as_bytes(), RESERVED);
    format!("file://{path}?immutable=1")
}

/// Covers the magic and the format versions.
const HEADER_SIZE: usize = 20;
/// Format version of a database in WAL mode.
const WAL_VERSION: u8 = 2;
/// More than an interrupted creation of the table can leave in the log. A log of this size has held
/// data; if there is no table, that data cannot be read, and must not be lost.
const CREATION_LOG_BYTES: u64 = 16 << 10;
const NO_MUTEX: OpenFlags = OpenFlags::SQLITE_OPEN_NO_MUTEX;
/// How long another program may hold the file while it is checked.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const INSPECT_SETUP: &str = "PRAGMA query_only = ON; PRAGMA trusted_schema = OFF; \
    PRAGMA cell_size_check = ON; PRAGMA temp_store = MEMORY; PRAGMA cache_size = -1024; BEGIN";

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use super::*;

    #[test]
    fn database_opens_alone_under_any_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(OsStr::from_bytes(b"a ?#%41\t\xc3\xa4\xff"));
        let made = Connection::open(&path).unwrap();
        made.execute_batch("CREATE TABLE marker (x)").unwrap();
        let alone = open_alone(&path).unwrap();
        alone.execute_batch("DROP TABLE marker").unwrap_err();
        alone.prepare("SELECT x FROM marker").unwrap();
    }
}
