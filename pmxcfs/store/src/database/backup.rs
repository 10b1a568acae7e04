//! Backup copies of the database, made before something overwrites it.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{DirBuilderExt as _, OpenOptionsExt as _},
    },
    path::{Path, PathBuf},
};

use pmxcfs_client::files::directory_of;
use rusqlite::{Connection, types::ValueRef};

use super::{
    Store, StoreError,
    files::{fill_database, remove, rename, sidecar, sync_both, sync_name, write_database},
    ledger, wal_vfs,
};

impl Store {
    /// Copies the database to a directory. With a number in `keep`, the copy is `config-NOW-auto.db`, and
    /// only the newest of that kind are kept; without one, it is `config-NOW.db`, which stays. If there
    /// is such a copy, the new one gets the next free second.
    ///
    /// The copy is consistent, complete as soon as it has its name, and durable on return. It is a
    /// standalone database that can replace `config.db`. Other files in the directory, such as the
    /// compressed dumps that management commands make, are left alone. `now`: seconds since 1970.
    ///
    /// # Errors
    /// [`StoreError`], most likely `StoreError::is_no_space`. No partial copy is left behind.
    pub fn backup(
        &self,
        folder: &Path,
        now: u64,
        keep: Option<usize>,
    ) -> Result<PathBuf, StoreError> {
        self.begin_backup(folder, now, keep)?.finish()
    }

    /// The part of [`Store::backup`] that needs the store. It syncs nothing.
    pub(super) fn begin_backup(
        &self,
        folder: &Path,
        now: u64,
        keep: Option<usize>,
    ) -> Result<PartialBackup, StoreError> {
        create_folder(folder)?;
        if keep.is_some() {
            // Left by a daemon that was killed.
            let suffix = format!("{AUTOMATIC}{PARTIAL}");
            for time in copies(folder, &suffix)? {
                remove(&folder.join(format!("{PREFIX}{time}{suffix}")))?;
            }
        }
        let suffix = if keep.is_some() { AUTOMATIC } else { SUFFIX };
        let (time, target) = free_name(folder, now, suffix);
        let partial = sidecar(&target, PARTIAL);
        let file = fill_database(&partial, || copy_into(&self.conn, &partial));
        if file.is_err() {
            remove(&partial)?;
        }
        Ok(PartialBackup {
            file: file?,
            target,
            time,
            keep,
        })
    }
}

/// A complete copy of the database that is neither synced nor named yet.
#[derive(Debug)]
pub(super) struct PartialBackup {
    file: File,
    target: PathBuf,
    time: u64,
    keep: Option<usize>,
}

impl PartialBackup {
    /// Makes it durable under its name, which it returns.
    pub(super) fn finish(self) -> Result<PathBuf, StoreError> {
        let folder = directory_of(&self.target);
        write_whole(&self.target, |partial| {
            let sync = || self.file.sync_all();
            // The directory may be new.
            sync_both(
                || sync().map_err(StoreError::io("sync", partial)),
                || sync_name(folder),
            )
        })?;
        if let Some(keep) = self.keep {
            prune(folder, AUTOMATIC, self.time, keep)?;
        }
        Ok(self.target)
    }
}

/// Removes all but `keep` backups of one kind. If the clock was set back, the `new` one is not the one
/// with the latest time.
fn prune(folder: &Path, suffix: &str, new: u64, keep: usize) -> Result<(), StoreError> {
    let others = copies(folder, suffix)?
        .into_iter()
        .filter(|time| *time != new);
    for old in others.rev().skip(keep.saturating_sub(1)) {
        remove(&folder.join(format!("{PREFIX}{old}{suffix}")))?;
    }
    Ok(())
}

/// Notes that a command has made this `config-SECONDS.db` before a change, and removes the oldest of that kind. A backup
/// that a user has requested has the same kind of name, so an empty file next to the copy tells them apart.
///
/// # Errors
/// If the directory of the backups cannot be read or changed.
pub fn rotate_safety_copies(new: &Path) -> Result<(), StoreError> {
    let (folder, mark) = (directory_of(new), sidecar(new, UNREQUESTED));
    let mut options = File::options();
    let options = options.create(true).append(true).mode(0o600);
    options
        .open(&mark)
        .map_err(StoreError::io("create", &mark))?;
    let times = copies(folder, &format!("{SUFFIX}{UNREQUESTED}"))?
        .into_iter()
        .rev();
    let others = times.map(|time| folder.join(format!("{PREFIX}{time}{SUFFIX}")));
    for old in others.filter(|copy| copy != new).skip(SAFETY_COPIES - 1) {
        remove(&old)?;
        remove(&sidecar(&old, UNREQUESTED))?;
    }
    Ok(())
}

/// Removes the oldest directories of replaced databases but `new`. Files of other names stay in them.
pub(super) fn rotate_replaced(new: &Path, names: &[&str]) -> Result<(), StoreError> {
    let is_replaced = |path: &PathBuf| {
        let name = path
            .file_name()
            .and_then(|name| name.to_str()?.strip_prefix(REPLACED));
        let is_ours = name.is_some_and(|name| name.split('-').all(|it| it.parse::<u64>().is_ok()));
        is_ours && path != new && path.symlink_metadata().is_ok_and(|it| it.is_dir())
    };
    let others = newest(directory_of(new))?.into_iter().filter(is_replaced);
    for old in others.skip(SAFETY_COPIES - 1) {
        names.iter().try_for_each(|name| remove(&old.join(name)))?;
        fs::remove_dir(old).unwrap_or_default();
    }
    Ok(())
}

/// Has `write` create a full backup in a directory. With a number in `keep`, it is
/// `config-NOW-auto.tar.gz`, and only the newest of that kind are kept once it is complete; without one,
/// it is `config-NOW.tar.gz`, which stays.
///
/// # Errors
/// If `write` fails, or the directory cannot be read or changed.
pub fn add_full_backup<E: From<StoreError>>(
    folder: &Path,
    now: u64,
    keep: Option<usize>,
    write: impl FnOnce(&Path) -> Result<(), E>,
) -> Result<PathBuf, E> {
    let suffix = if keep.is_some() { AUTOMATIC_FULL } else { FULL };
    let (now, path) = free_name(folder, now, suffix);
    write(&path)?;
    keep.map_or(Ok(()), |keep| prune(folder, suffix, now, keep))?;
    Ok(path)
}

/// Path for a backup that a user requests at `now`, seconds since 1970. It is never removed.
#[must_use]
pub fn new_backup(folder: &Path, now: u64) -> PathBuf {
    free_name(folder, now, SUFFIX).1
}

/// The first time from `now` on that no backup in a directory has, and the path for it.
fn free_name(folder: &Path, now: u64, suffix: &str) -> (u64, PathBuf) {
    let mut time = now;
    loop {
        let path = folder.join(format!("{PREFIX}{time}{suffix}"));
        if !path.exists() {
            return (time, path);
        }
        time += 1;
    }
}

/// Copies what a connection sees to a new database file; durable on return.
pub(super) fn write_copy(conn: &Connection, target: &Path) -> Result<(), StoreError> {
    write_database(target, || copy_into(conn, target))
}

fn copy_into(conn: &Connection, target: &Path) -> Result<(), StoreError> {
    vacuum_into(conn, target)
        .and_then(|()| ledger::mark_as_copy(target))
        .map_err(StoreError::sqlite("copy the database to", target))
}

/// Fills an empty file with all rows, without any sync.
pub(super) fn vacuum_into(conn: &Connection, target: &Path) -> rusqlite::Result<()> {
    let name = ValueRef::Text(target.as_os_str().as_bytes());
    wal_vfs::on_new_files(|| conn.execute("VACUUM main INTO ?1", [name])).map(drop)
}

/// Writes a file under a temporary name and renames it once it is complete.
pub(super) fn write_whole(
    target: &Path,
    write: impl FnOnce(&Path) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let partial = sidecar(target, PARTIAL);
    let result = write(&partial).and_then(|()| rename(&partial, target));
    if result.is_err() {
        remove(&partial)?;
        // On a full disk, SQLite leaves this too.
        remove(&sidecar(&partial, "-journal"))?;
    }
    result
}

/// Backups in a directory, newest first: copies, dumps made by `pvecm`, and databases replaced by a
/// repair or a restore.
pub(super) fn newest(folder: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let items = match fs::read_dir(folder) {
        Ok(items) => items,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(StoreError::io("read", folder)(error)),
    };
    let mut found = Vec::new();
    for item in items {
        let path = item.map_err(StoreError::io("read", folder))?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        let time = name.and_then(|name| {
            if let Some(time) = name.strip_prefix(REPLACED) {
                return time.split('-').next()?.parse::<u64>().ok();
            }
            let rest = name.strip_prefix(PREFIX)?;
            let ends = [AUTOMATIC, SUFFIX, DUMP, AUTOMATIC_FULL, FULL];
            let time = ends.iter().find_map(|end| rest.strip_suffix(end))?;
            time.parse::<u64>().ok()
        });
        found.extend(time.map(|time| (time, path)));
    }
    found.sort();
    Ok(found.into_iter().rev().map(|(_, path)| path).collect())
}

pub(super) fn make_folder(folder: &Path) -> Result<(), StoreError> {
    if create_folder(folder)? {
        sync_name(folder)?;
    }
    Ok(())
}

/// Returns whether the directory is new.
fn create_folder(folder: &Path) -> Result<bool, StoreError> {
    match DirBuilder::new().mode(0o700).create(folder) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        Err(error) => Err(StoreError::io("create", folder)(error)),
    }
}

/// Times of the existing automatic copies, ascending.
fn copies(folder: &Path, suffix: &str) -> Result<Vec<u64>, StoreError> {
    let error = || StoreError::io("read", folder);
    let mut times = Vec::new();
    for item in fs::read_dir(folder).map_err(error())? {
        let name = item.map_err(error())?.file_name();
        let time = name
            .to_str()
            .and_then(|name| name.strip_prefix(PREFIX)?.strip_suffix(suffix));
        // Only names in exactly this form are ours to remove, not one with leading zeros.
        if let Some(text) = time
            && let Ok(time) = text.parse::<u64>()
            && time.to_string() == text
        {
            times.push(time);
        }
    }
    times.sort_unstable();
    Ok(times)
}

const PREFIX: &str = "config-";
const SUFFIX: &str = ".db";
const AUTOMATIC: &str = "-auto.db";
/// Suffix of the file that marks a copy as one that no user has requested, and the number of such copies that are kept.
const UNREQUESTED: &str = ".rotated";
const SAFETY_COPIES: usize = 10;
const PARTIAL: &str = ".partial";
const FULL: &str = ".tar.gz";
const AUTOMATIC_FULL: &str = "-auto.tar.gz";
/// Suffix of a compressed SQL dump.
pub(super) const DUMP: &str = ".sql.gz";
/// Directories with the files of a replaced database.
pub(super) const REPLACED: &str = "replaced-";
/// Backup directory, next to the database.
pub(crate) const FOLDER: &str = "backup";
/// Next to the database, this file has the path of the last backup outside the backup directory, and is as old.
pub const LAST_BACKUP: &str = "last-backup";
