//! The files that belong to a database.

use std::{
    env,
    fs::{self, File, OpenOptions, Permissions},
    io::{self, Read},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt},
    path::{Path, PathBuf},
};

use nix::sys::statvfs::statvfs;
use tempfile::TempDir;

use super::StoreError;

/// Only root may read them.
pub(super) const FILE_MODE: u32 = 0o600;

/// Free bytes that are enough to unpack any backup.
const SCRATCH_ROOM: u64 = 1 << 30;

/// Resolves symbolic links: SQLite keeps its other files next to the real one.
pub(super) fn resolved(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| path.to_path_buf())
}

/// Path of a file that belongs to a database: its name with a suffix.
pub(super) fn sidecar(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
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

/// Makes the names in a directory durable. The parent of a plain file name is an empty path, which
/// means the current directory.
pub(super) fn sync_dir(dir: &Path) -> Result<(), StoreError> {
    let dir = if dir.as_os_str().is_empty() {
        Path::new(".")
    } else {
        dir
    };
    File::open(dir)
        .and_then(|dir| dir.sync_all())
        .map_err(StoreError::io("sync", dir))
}

/// Creates a file that only root can read; returns its length.
pub(super) fn write_new(path: &Path, content: &mut impl Read) -> io::Result<u64> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(FILE_MODE);
    io::copy(content, &mut options.open(path)?)
}

/// A private directory for temporary files. A full disk is a common reason to need a backup, so this
/// is in memory if the usual places have less room.
pub(crate) fn new_scratch() -> io::Result<TempDir> {
    let room = |dir: &PathBuf| {
        let free = statvfs(dir).map(|it| it.blocks_available().saturating_mul(it.fragment_size()));
        free.unwrap_or(0).min(SCRATCH_ROOM)
    };
    let mut places = [env::temp_dir(), "/var/tmp".into(), "/dev/shm".into()];
    places.sort_by_cached_key(|dir| std::cmp::Reverse(room(dir)));
    let mut builder = tempfile::Builder::new();
    builder
        .prefix("pmxcfs-")
        .permissions(Permissions::from_mode(0o700));
    let [first, others @ ..] = &places;
    others.iter().fold(builder.tempdir_in(first), |made, dir| {
        made.or_else(|_| builder.tempdir_in(dir))
    })
}
