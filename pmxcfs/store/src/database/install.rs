//! Replaces a database as a whole.
//!
//! A database consists of up to three files, but only one name can be replaced at a time. The new
//! database is written next to the old one and is complete once it is called `config.db-next`; from
//! then on every start finishes the exchange. Whenever the power fails, one of the two is there,
//! whole, and the replaced files are in the backup directory.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};

use pmxcfs_core::memdb::Tree;

use super::{
    DB_FILE, StoreError,
    backup::{FOLDER, REPLACED, make_folder, rotate_replaced, write_whole},
    contents::Contents,
    files::{remove, rename, resolved, sidecar, sync_name, write_database},
    record,
};

/// Suffixes of the files that SQLite keeps next to a database.
const SIDECARS: [&str; 3] = ["-wal", "-shm", "-journal"];

/// Writes a new database with `write` and replaces `path` with it; no process may have that open.
///
/// Returns the directory where the replaced files are kept, if there were any. `now`: seconds since
/// 1970.
///
/// # Errors
/// [`StoreError`]. The old database is still there, or the next start finishes the exchange.
pub fn install(
    path: &Path,
    now: u64,
    write: impl FnOnce(&Path) -> Result<(), StoreError>,
) -> Result<Option<PathBuf>, StoreError> {
    let path = &resolved(path);
    finish_install(path, now)?;
    let (ready, next) = (sidecar(path, "-new"), sidecar(path, "-next"));
    write_whole(&ready, write)?;
    if path.exists() {
        rename(&ready, &next)?;
        let kept = keep(path, now, Way::Link);
        if kept.is_err() {
            remove(&next)?;
        }
        let kept = kept?;
        exchange(path)?;
        return Ok(kept);
    }
    // A log left without its database must not be applied to the new one.
    let kept = keep(path, now, Way::Link)?;
    for suffix in SIDECARS {
        remove(&sidecar(path, suffix))?;
    }
    rename(&ready, path)?;
    Ok(kept)
}

/// Finishes an interrupted exchange: if a new database is ready, it replaces `path`. Returns where
/// the old one is kept.
///
/// The old files are linked into the backup directory only now, when no process writes to them any
/// more.
///
/// # Errors
/// As for [`install`].
pub fn finish_install(path: &Path, now: u64) -> Result<Option<PathBuf>, StoreError> {
    let path = &resolved(path);
    let next = sidecar(path, "-next");
    if !next.exists() {
        return Ok(None);
    }
    if !path.exists() {
        // The database was moved away since: whoever did that does not want this one.
        set_aside(&next)?;
        return Ok(None);
    }
    let kept = keep(path, now, Way::Link)?;
    exchange(path)?;
    Ok(kept)
}

/// Replaces a database with a new one that has all of its `contents`, so the old one is not kept.
pub(super) fn overwrite(path: &Path, contents: &Contents) -> Result<(), StoreError> {
    write_whole(&sidecar(path, "-next"), |partial| {
        write_first(partial, contents)
    })?;
    exchange(path)
}

/// Replaces a database with a synced file that has all of its rows. The caller syncs the directory.
pub(super) fn take_over(ready: &Path, path: &Path) -> Result<(), StoreError> {
    rename(ready, &sidecar(path, "-next"))?;
    move_into_place(path)
}

/// Moves the new database into place; durable on return.
fn exchange(path: &Path) -> Result<(), StoreError> {
    move_into_place(path)?;
    sync_name(path)
}

fn move_into_place(path: &Path) -> Result<(), StoreError> {
    for suffix in SIDECARS {
        remove(&sidecar(path, suffix))?;
    }
    fs::rename(sidecar(path, "-next"), path).map_err(StoreError::io("create", path))
}

/// Renames a file that must not be used, if it exists.
pub(super) fn set_aside(path: &Path) -> Result<(), StoreError> {
    if path.exists() {
        rename(path, &sidecar(path, "-unused"))?;
    }
    Ok(())
}

/// How to keep files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// As hard links, which take no space, for files that no process writes to any more.
    Link,
    Copy,
}

/// Keeps the files of a database in the backup directory. Returns where, if there are any.
pub(super) fn keep(path: &Path, now: u64, way: Way) -> Result<Option<PathBuf>, StoreError> {
    let backups = path.with_file_name(FOLDER);
    let mut files = ["", "-wal", "-journal"]
        .map(|suffix| (sidecar(path, suffix), format!("{DB_FILE}{suffix}")))
        .to_vec();
    if !files.iter().any(|(file, _)| file.exists()) {
        return Ok(None);
    }
    make_folder(&backups)?;
    let mut folder = backups.join(format!("{REPLACED}{now}"));
    let mut number = 1;
    while folder.exists() {
        number += 1;
        folder = backups.join(format!("{REPLACED}{now}-{number}"));
    }
    make_folder(&folder)?;
    // The record shows whether the log belongs to the database, wherever the two are.
    let record = record::path_of(path);
    files.push((
        record,
        record::path_of(Path::new(DB_FILE)).display().to_string(),
    ));
    for (file, name) in files.iter().filter(|(file, _)| file.exists()) {
        let copy = folder.join(name);
        // Fails if the backup directory is on another file system, or this one has no hard links.
        if way == Way::Link && fs::hard_link(file, &copy).is_ok() {
            continue;
        }
        write_whole(&copy, |partial| {
            fs::copy(file, partial)
                .and_then(|_| File::open(partial)?.sync_all())
                .map_err(StoreError::io("copy", file))
        })?;
    }
    sync_name(&folder.join(DB_FILE))?;
    sync_name(&folder)?;
    let names = Vec::from_iter(files.iter().map(|(_, name)| name.as_str()));
    if let Err(error) = rotate_replaced(&folder, &[&names[..], &["config.db-shm"]].concat()) {
        tracing::warn!("cannot remove an old backup: {error}");
    }
    Ok(Some(folder))
}

/// Writes a tree to a new database file; durable on return.
///
/// # Errors
/// [`StoreError`].
pub fn write_tree(target: &Path, tree: &Tree) -> Result<(), StoreError> {
    write_database(target, || {
        let filled = Contents::new(tree, Vec::new()).fill(target).map(drop);
        filled.map_err(StoreError::sqlite("write to", target))
    })
}

/// Like [`write_tree`], for the database that is opened next. It is in WAL mode already, since
/// switching to that takes four syncs.
pub(super) fn write_first(target: &Path, contents: &Contents) -> Result<(), StoreError> {
    write_database(target, || {
        contents
            .fill(target)
            .and_then(|conn| conn.pragma_update(None, "journal_mode", "WAL"))
            .map_err(StoreError::sqlite("write to", target))
    })
}
