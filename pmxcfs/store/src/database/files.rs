//! The files that belong to a database.

use std::{
    env,
    ffi::OsString,
    fs::{self, File, OpenOptions, Permissions},
    io::{self, Read},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt},
    panic::resume_unwind,
    path::{Path, PathBuf},
    thread,
};

use nix::sys::statvfs::statvfs;
use pmxcfs_client::files::{directory_of, free_bytes};
use tempfile::TempDir;

use super::StoreError;
use crate::sweeper;
pub(super) use pmxcfs_client::files::sidecar;

/// Only root may read them.
pub(super) const FILE_MODE: u32 = 0o600;

/// Free bytes that are enough to unpack any backup.
const SCRATCH_ROOM: u64 = 1 << 30;

/// Resolves symbolic links: SQLite keeps its other files next to the real one.
pub(super) fn resolved(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| path.to_path_buf())
}

/// A file of ours next to a database. Its name does not start like those of SQLite's files, so it stays when
/// those are moved away.
pub(super) fn hidden(database: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(".");
    name.push(database.file_name().unwrap_or_default());
    name.push(suffix);
    database.with_file_name(name)
}

/// Makes the database and its log readable only by root.
pub(super) fn tighten_modes(path: &Path) -> Result<(), StoreError> {
    for suffix in ["", "-wal", "-shm"] {
        let file = sidecar(path, suffix);
        match fs::metadata(&file) {
            Ok(meta) if meta.permissions().mode() & 0o7777 != FILE_MODE => {
                fs::set_permissions(&file, Permissions::from_mode(FILE_MODE))
                    .map_err(StoreError::io("change the mode of", &file))?;
            }
            _ => {}
        }
    }
    Ok(())
}

pub(super) fn remove(path: &Path) -> Result<(), StoreError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(StoreError::io("remove", path)(error))
        }
        _ => Ok(()),
    }
}

/// Makes the name of a file durable.
pub(super) fn sync_name(path: &Path) -> Result<(), StoreError> {
    let dir = directory_of(path);
    File::open(dir)
        .and_then(|dir| dir.sync_all())
        .map_err(StoreError::io("sync", dir))
}

/// Renames a file; durable on return.
pub(super) fn rename(from: &Path, to: &Path) -> Result<(), StoreError> {
    fs::rename(from, to).map_err(StoreError::io("create", to))?;
    sync_name(to)
}

/// Creates an empty file that only root can read, for SQLite to `fill`; durable on return.
pub(super) fn write_database(
    path: &Path,
    fill: impl FnOnce() -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let file = fill_database(path, fill)?;
    file.sync_all().map_err(StoreError::io("sync", path))
}

/// Like [`write_database`], but leaves the sync to the caller.
pub(super) fn fill_database(
    path: &Path,
    fill: impl FnOnce() -> Result<(), StoreError>,
) -> Result<File, StoreError> {
    // SQLite writes into an existing file if it is empty, and keeps its mode.
    let file = create(path).map_err(StoreError::io("create", path))?;
    fill()?;
    Ok(file)
}

/// Runs two syncs at once, which takes a slow disk about as long as one.
pub(super) fn sync_both<E: Send>(
    first: impl FnOnce() -> Result<(), E>,
    second: impl Fn() -> Result<(), E> + Sync,
) -> Result<(), E> {
    thread::scope(|scope| {
        let other = thread::Builder::new().spawn_scoped(scope, &second);
        first()?;
        match other {
            Ok(other) => other.join().unwrap_or_else(|panic| resume_unwind(panic)),
            Err(_) => second(),
        }
    })
}

/// Creates or empties a file that only root can read.
pub(super) fn create(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true);
    options.mode(FILE_MODE).open(path)
}

/// Creates a file that only root can read; returns its length.
pub(crate) fn write_new(path: &Path, content: &mut impl Read) -> io::Result<u64> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(FILE_MODE);
    io::copy(content, &mut options.open(path)?)
}

/// A private directory for temporary files. A full disk is a common reason to need a backup, so this
/// is in memory if the usual places have less room.
///
/// # Errors
/// If it cannot be created anywhere.
pub fn new_scratch() -> io::Result<TempDir> {
    let room = |dir: &PathBuf| statvfs(dir).map_or(0, free_bytes).min(SCRATCH_ROOM);
    let mut places = [env::temp_dir(), "/var/tmp".into(), "/dev/shm".into()];
    places.sort_by_cached_key(|dir| std::cmp::Reverse(room(dir)));
    let mut builder = tempfile::Builder::new();
    builder
        .prefix("pmxcfs-")
        .permissions(Permissions::from_mode(0o700));
    let [first, others @ ..] = &places;
    let made = others.iter().fold(builder.tempdir_in(first), |made, dir| {
        made.or_else(|_| builder.tempdir_in(dir))
    });
    made.inspect(|dir| sweeper::add(dir.path()))
}
