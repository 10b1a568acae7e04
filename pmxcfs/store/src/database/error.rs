//! Errors of the database, and how an administrator can recover.

use std::{
    borrow::Cow,
    error::Error,
    fmt, io,
    path::{Path, PathBuf},
};

use corosync_os::text::ShellCommand;
use pmxcfs_core::memdb::{LoadIssue, OpError, RowRef};
use rusqlite::{ErrorCode, ffi};
use thiserror::Error;

use super::lock;

/// Failure of the database.
#[derive(Debug, Error)]
pub enum StoreError {
    /// A file operation failed.
    #[error("cannot {action} '{}'", .path.display())]
    Io {
        /// What was attempted, as a verb.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// SQLite failed. The transaction was rolled back.
    #[error("cannot {action} '{}'{}", .path.display(), hint(.source, .path))]
    Sqlite {
        /// What was attempted, as a verb.
        action: &'static str,
        /// The database.
        path: PathBuf,
        /// The cause.
        #[source]
        source: rusqlite::Error,
    },
    /// The database failed its checks. It was not changed.
    #[error(transparent)]
    Refused(#[from] Box<Refusal>),
    /// The version row changed between the check and the opening.
    #[error(
        "'{}' was changed by another program while it was being checked; end {} and start again",
        .path.display(),
        user(.path)
    )]
    ChangedMeanwhile {
        /// The database.
        path: PathBuf,
    },
    /// The rows read back differ from the tree that was to be stored. Rolled back.
    #[error("'{}': the rows read back differ from the received tree: {detail}", .path.display())]
    Mismatch {
        /// The database.
        path: PathBuf,
        /// First difference.
        detail: String,
    },
    /// The cluster configuration of this host cannot be imported.
    #[error("cannot import '{conf}': {reason}; correct or remove that file and start again")]
    Import {
        /// Name of the file in the tree.
        conf: &'static str,
        /// Why the tree rejects it.
        reason: OpError,
    },
}

impl StoreError {
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io {
            action,
            path: path.to_path_buf(),
            source,
        }
    }

    pub(super) fn sqlite(
        action: &'static str,
        path: &Path,
    ) -> impl FnOnce(rusqlite::Error) -> Self {
        move |source| Self::Sqlite {
            action,
            path: path.to_path_buf(),
            source,
        }
    }

    /// Whether the disk, a quota or the database is full: writing works again once there is space.
    #[must_use]
    pub(crate) fn is_no_space(&self) -> bool {
        match self {
            Self::Io { source, .. } => matches!(
                source.kind(),
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
            ),
            Self::Sqlite { source, .. } => is_full(source),
            _ => false,
        }
    }

    /// Whether another process held the database for longer than the busy timeout.
    #[must_use]
    pub(crate) fn is_busy(&self) -> bool {
        matches!(
            self.code(),
            Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked)
        )
    }

    /// Whether the disk failed, or the file system rejects writes.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn is_io(&self) -> bool {
        if self.is_no_space() {
            return false;
        }
        matches!(self, Self::Io { .. })
            || matches!(
                self.code(),
                Some(
                    ErrorCode::SystemIoFailure
                        | ErrorCode::ReadOnly
                        | ErrorCode::CannotOpen
                        | ErrorCode::PermissionDenied
                        | ErrorCode::FileLockingProtocolFailed
                )
            )
    }

    /// Whether the content of the database is damaged.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn is_corrupt(&self) -> bool {
        matches!(self, Self::Refused(_))
            || matches!(
                self.code(),
                Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase)
            )
    }

    /// The message followed by those of all causes, on one line.
    #[must_use]
    pub fn chain(&self) -> String {
        let mut text = self.to_string();
        let mut cause = self.source();
        while let Some(error) = cause {
            text.push_str(&format!(": {error}"));
            cause = error.source();
        }
        text
    }

    fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Sqlite { source, .. } => source.sqlite_error_code(),
            _ => None,
        }
    }
}

pub(super) fn is_full(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::DiskFull)
        || error
            .sqlite_error()
            // The index of the log could not grow, which happens only on a full file system.
            .is_some_and(|error| error.extended_code.get() == ffi::SQLITE_IOERR_SHMSIZE)
}

/// What to do about an error, where SQLite's own message does not say it.
fn hint(error: &rusqlite::Error, path: &Path) -> Cow<'static, str> {
    if is_full(error) {
        return " (free space on that file system; nothing was changed)".into();
    }
    let hint = match error.sqlite_error_code() {
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => {
            return format!(" (another program keeps it locked; end {})", user(path)).into();
        }
        Some(ErrorCode::ReadOnly) => " (file or file system is read-only)",
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => " (run 'pmxcfs check')",
        _ => "",
    };
    hint.into()
}

/// The program that uses a database, as the object of "end".
fn user(path: &Path) -> Cow<'static, str> {
    lock::user(path).map_or("that program".into(), Into::into)
}

/// Why the database of this node should not be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// The record next to the database; the tree version it has seen.
    Record(u64),
    /// A copy of the database in the backup directory.
    Backup(PathBuf),
    /// The host is configured as a member of a cluster.
    HostConf(PathBuf),
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Record(version) => write!(f, "its last known version is {version}"),
            Self::Backup(path) => write!(f, "'{}' is a copy of it", path.display()),
            Self::HostConf(path) => {
                write!(f, "'{}' makes it a member of a cluster", path.display())
            }
        }
    }
}

/// One reason to reject a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem {
    /// Neither empty nor a regular SQLite file.
    NotADatabase(String),
    /// There is no table, but a log that has held data; its size in bytes.
    LogWithoutDatabase(u64),
    /// The database is empty, although this node had one with content.
    Emptied(Evidence),
    /// The write-ahead log next to it was written for another database.
    ForeignLog,
    /// The rollback journal next to it was written for another database.
    ForeignJournal,
    /// Pages are damaged, in SQLite's words.
    Damaged(String),
    /// The table cannot be used as it is declared.
    Schema(String),
    /// The row with inode 0 has this name instead of that of the version row.
    VersionRowName(RowRef),
    /// A row has no name.
    NoName(RowRef),
    /// A row is neither a file nor a directory; its type.
    BadType(RowRef, i64),
    /// A directory has data; its length in bytes.
    DirectoryWithData(RowRef, usize),
    /// The rows do not form a tree.
    Tree(LoadIssue),
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotADatabase(why) => write!(f, "not a database: {why}"),
            Self::LogWithoutDatabase(bytes) => write!(
                f,
                "no table is in it, yet its write-ahead log (-wal) has {bytes} bytes that cannot be \
                 read"
            ),
            Self::Emptied(evidence) => {
                write!(f, "empty, but this node had a database: {evidence}")
            }
            Self::ForeignLog => f.write_str(
                "replaced after a crash: the write-ahead log (-wal) next to it belongs to the database \
                 that was there before, and would overwrite this one",
            ),
            Self::ForeignJournal => f.write_str(
                "replaced after a crash: the rollback journal (-journal) next to it belongs to the \
                 database that was there before, and would overwrite this one",
            ),
            Self::Damaged(what) => write!(f, "damaged: {what}"),
            Self::Schema(what) => write!(f, "table tree: {what}"),
            Self::VersionRowName(row) => {
                write!(f, "{row}: the version row must be named '__version__'")
            }
            Self::NoName(row) => write!(f, "{row}: has no name"),
            Self::BadType(row, kind) => {
                write!(
                    f,
                    "{row}: type {kind} is neither 4 (directory) nor 8 (file)"
                )
            }
            Self::DirectoryWithData(row, len) => {
                write!(f, "{row}: a directory with {len} bytes of data")
            }
            Self::Tree(issue) => issue.fmt(f),
        }
    }
}

impl Problem {
    /// The affected row, if the problem is that of a single row.
    #[must_use]
    pub fn row(&self) -> Option<&RowRef> {
        match self {
            Self::VersionRowName(row)
            | Self::NoName(row)
            | Self::BadType(row, _)
            | Self::DirectoryWithData(row, _) => Some(row),
            Self::Tree(issue) => Some(&issue.row),
            _ => None,
        }
    }
}

/// Why a database was rejected: everything that is wrong with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The database.
    pub path: PathBuf,
    /// What is wrong; at least one.
    pub problems: Vec<Problem>,
    /// The newest backup next to it.
    pub backup: Option<PathBuf>,
}

impl Error for Refusal {}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "'{}' was rejected and not changed:", self.path.display())?;
        for problem in self.problems.iter().take(PROBLEMS_SHOWN) {
            writeln!(f, "  - {problem}")?;
        }
        if let Some(more) = self.problems.len().checked_sub(PROBLEMS_SHOWN + 1) {
            writeln!(f, "  - and {} more", more + 1)?;
        }
        f.write_str(&self.recovery())
    }
}

impl Refusal {
    /// How to recover, with commands that can be pasted.
    #[must_use]
    pub fn recovery(&self) -> String {
        let repair = self.command("pmxcfs repair");
        let restore = self.command("pmxcfs restore");
        let restore = match &self.backup {
            Some(backup) => restore.arg(backup),
            None => restore.words("BACKUP"),
        };
        format!(
            "To recover, stop the daemon and run one of these, which keep the current files:\n    {}\n    \
             {}\nTo start empty, move config.db, config.db-wal, config.db-shm and config.db-journal out \
             of {}; in a cluster the other nodes send their content",
            repair.as_str(),
            restore.as_str(),
            self.path.parent().unwrap_or(Path::new("")).display()
        )
    }

    /// A command for this database, which is named unless it is the default one.
    fn command(&self, words: &'static str) -> ShellCommand {
        let command = ShellCommand::new(words);
        if self.path == Path::new(OWN_DATABASE) {
            return command;
        }
        command.words("--database").arg(&self.path)
    }
}

/// The default database of a node.
const OWN_DATABASE: &str = "/var/lib/pve-cluster/config.db";
/// A damaged database can have a problem in every row.
const PROBLEMS_SHOWN: usize = 20;

/// The error for an oversized backup. `what` is the start of a sentence that ends with the limit.
pub(crate) fn too_large(what: &str, most: u64) -> io::Error {
    let text = format!(
        "{what} more than {} MiB, which no backup of /etc/pve does; if it has other files too, \
         unpack it and use only /etc/pve or config.db",
        most >> 20
    );
    io::Error::new(io::ErrorKind::FileTooLarge, text)
}
