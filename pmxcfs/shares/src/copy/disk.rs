//! Creates files that only root can open, and makes files durable.

use std::{
    fs::{DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::Path,
};

use nix::unistd::syncfs;

use crate::files::directory::Directory;

/// For more files than this, one sync of the whole file system is quicker, although it also waits for other programs' data.
const SYNCS_MAX: usize = 100;

pub(super) fn private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

pub(super) fn private_file(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create_new(true).mode(0o600).open(path)
}

pub(super) fn sync(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> io::Result<()> {
    sync_with(paths, |path| File::open(path))
}

pub(super) fn sync_file_system(directory: &Directory) -> io::Result<()> {
    Ok(syncfs(directory.file("".as_ref())?)?)
}

/// Makes files and directories of one file system durable.
pub(super) fn sync_with(
    paths: impl IntoIterator<Item = impl AsRef<Path>>,
    open: impl Fn(&Path) -> io::Result<File>,
) -> io::Result<()> {
    let paths = Vec::from_iter(paths);
    if paths.len() > SYNCS_MAX {
        return Ok(syncfs(open(paths[0].as_ref())?)?);
    }
    paths
        .iter()
        .try_for_each(|path| open(path.as_ref())?.sync_all())
}
