//! Backups of a joining node's old database, as text in the format of `sqlite3 config.db .dump |
//! gzip`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

pub(crate) use pmxcfs_store::database::write_dump as dump;

use crate::error::CommandResult;
use crate::host::files::failed;
use crate::host::undo::transaction::Transaction;

/// Files of an SQLite database.
pub(crate) const FILES: [&str; 3] = ["config.db", "config.db-wal", "config.db-shm"];
/// Number of backups to keep.
const KEPT: usize = 10;
/// Readable only by root: the database contains keys.
const DIRECTORY_MODE: u32 = 0o700;

/// Name of a backup, for a time in seconds since 1970.
#[must_use]
pub(crate) fn copy_name(seconds: u64) -> String {
    format!("config-{seconds}.sql.gz")
}

/// Creates the directory for backups, which only root can read.
///
/// # Errors
/// Names the directory.
pub(crate) fn make_directory(path: &Path, transaction: &mut Transaction) -> CommandResult {
    transaction.make_directory(path)?;
    let set = fs::set_permissions(path, fs::Permissions::from_mode(DIRECTORY_MODE));
    set.map_err(|error| failed("set the mode of", path, &error))
}

/// Removes all but the newest backups; returns the removed ones.
pub(crate) fn prune(directory: &Path) -> Vec<PathBuf> {
    let mut copies: Vec<PathBuf> = fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| {
            let name = entry.file_name();
            let name = name.to_string_lossy();
            let number = name
                .strip_prefix("config-")
                .and_then(|rest| rest.strip_suffix(".sql.gz"));
            number.is_some_and(|number| number.bytes().all(|digit| digit.is_ascii_digit()))
        })
        .map(|entry| entry.path())
        .collect();
    copies.sort();
    let old = copies.len().saturating_sub(KEPT);
    copies.truncate(old);
    copies.retain(|copy| fs::remove_file(copy).is_ok());
    copies
}

/// When the last backup of a database was made, since 1970, and its path. One in another directory is not looked at: it
/// may have been moved away since, or be on a server that hangs.
pub(crate) fn last_backup(database: &Path) -> Option<(Duration, PathBuf)> {
    let made = |path: &Path| {
        // The directories have what a repair has replaced.
        let file = fs::metadata(path).ok();
        let file = file.filter(|it| it.is_file() && it.len() > 0)?;
        file.modified().ok()?.duration_since(UNIX_EPOCH).ok()
    };
    let note = database.with_file_name(pmxcfs_store::database::LAST_BACKUP);
    let noted = fs::read_to_string(&note).ok();
    let elsewhere = made(&note).zip(noted.map(|line| PathBuf::from(line.trim_end())));
    let usual = pmxcfs_store::database::backups(database).unwrap_or_default();
    let usual = usual
        .into_iter()
        .filter_map(|path| Some((made(&path)?, path)));
    usual.chain(elsewhere).max()
}

/// When a database was created, since 1970.
pub(crate) fn created(database: &Path) -> Option<Duration> {
    let created = fs::metadata(database).ok()?.created().ok()?;
    created.duration_since(UNIX_EPOCH).ok()
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn prune_keeps_ten_backups() {
        let directory = tempfile::tempdir().unwrap();
        for seconds in 100..115 {
            fs::write(directory.path().join(copy_name(seconds)), "").unwrap();
        }
        fs::write(directory.path().join("config-mine.sql.gz"), "").unwrap();
        assert_eq!(prune(directory.path()).len(), 5);
        assert!(!directory.path().join(copy_name(104)).exists());
        assert!(directory.path().join(copy_name(105)).exists());
        assert!(directory.path().join("config-mine.sql.gz").exists());
    }
}
