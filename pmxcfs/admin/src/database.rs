//! The database or backup that a command works on.

use std::{
    ffi::{OsStr, OsString},
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Result, anyhow};
use pmxcfs_client::{address::node_name, conf_check::HOST_FILE, files, root_keys};
use pmxcfs_store::{
    backups::Need,
    database::{self, CommandLock, DB_FILE, InstanceLock, LockError, Report, StoreError},
};

/// Default database of a node.
pub(crate) const OWN_DATABASE: &str = "/var/lib/pve-cluster/config.db";

/// The database that a command works on.
#[derive(Debug)]
pub struct Database {
    pub(crate) path: PathBuf,
    /// Whether it is the default database of this node.
    pub(crate) is_own: bool,
    /// Name of this node.
    pub(crate) node: String,
    /// If it is an archive: the place in it that the user has named, and what the command needs.
    pub(crate) place: Option<OsString>,
    pub(crate) need: Need,
}

impl Database {
    /// The database in a file or directory; without one, that of this node.
    #[must_use]
    pub fn new(named: Option<&Path>) -> Self {
        let path = match named {
            Some(path) if path.is_dir() && !files::is_standard_stream(path) => path.join(DB_FILE),
            Some(path) => path.to_path_buf(),
            None => OWN_DATABASE.into(),
        };
        Self {
            is_own: path == Path::new(OWN_DATABASE),
            path,
            node: node_name().unwrap_or_else(|_| "localhost".to_owned()),
            place: None,
            need: Need::Anything,
        }
    }

    /// A database or backup to read from. `place` chooses among several in an archive.
    #[must_use]
    pub fn backup(named: Option<&Path>, place: Option<&OsStr>, need: Need) -> Self {
        Self {
            place: place.map(OsStr::to_owned),
            need,
            ..Self::new(named)
        }
    }

    pub(crate) fn check(&self) -> Result<Report, StoreError> {
        let host_conf = self.is_own.then_some(Path::new(HOST_FILE));
        database::check_on(&self.path, host_conf)
    }

    pub(crate) fn is_in_directory_of_a_daemon(&self) -> bool {
        self.is_own
            || self.dir().join(InstanceLock::FILE).exists()
            || database::is_served(self.dir())
    }

    /// Whether a daemon starts with this file. Any other is a backup.
    pub(crate) fn is_of_a_daemon(&self) -> bool {
        self.path.ends_with(DB_FILE) && self.is_in_directory_of_a_daemon()
    }

    /// Locks the database, so that no daemon uses it. `action` is a verb for the error message.
    pub(crate) fn lock(&self, action: &str) -> Result<Option<CommandLock>> {
        // No lock file is created for a copy elsewhere: no daemon serves it.
        if !self.is_in_directory_of_a_daemon() {
            return Ok(None);
        }
        self.lock_anywhere(action).map(Some)
    }

    /// Like [`Database::lock`], for commands that add to a database: two at once would lose changes.
    pub(crate) fn lock_anywhere(&self, action: &str) -> Result<CommandLock> {
        CommandLock::acquire(self.dir()).map_err(|error| match error {
            LockError::Held { holder, .. } => {
                let by = holder.map_or("another process".to_owned(), |pid| format!("process {pid}"));
                anyhow!(
                    "cannot {action} '{}': {by} is using it; if that is the daemon, run 'systemctl stop \
                     pve-cluster' first",
                    self.path.display()
                )
            }
            error @ LockError::Io { .. } => error.into(),
        })
    }

    pub(crate) fn dir(&self) -> &Path {
        files::directory_of(&self.path)
    }
}

/// Root's `authorized_keys` in a database; if that is damaged, this host's copy of it.
pub(super) fn stored_root_keys(database: &Database) -> Vec<u8> {
    match database.check() {
        Ok(report) => report
            .tree
            .file(root_keys::PATH)
            .unwrap_or_default()
            .to_vec(),
        Err(_) if database.is_of_a_daemon() => {
            fs::read("/root/.ssh/authorized_keys").unwrap_or_default()
        }
        Err(_) => Vec::new(),
    }
}
