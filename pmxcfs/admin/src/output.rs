//! Creates the file of a backup: whole or not at all, and compressed if its name says so.

use std::{
    ffi::OsStr,
    fs::{self, File, Permissions},
    io::{self, BufWriter, Write},
    os::unix::{ffi::OsStrExt as _, fs::PermissionsExt as _},
    path::Path,
};

use anyhow::{Context as _, Result, bail};
use flate2::{Compression, write::GzEncoder};
use pmxcfs_client::{
    access::Rules,
    files::{directory_of, is_standard_stream},
    typed_paths::in_mount,
};
use pmxcfs_store::sweeper;
use tempfile::TempDir;

/// Extensions of formats that are not written.
const OTHER_FORMATS: [&str; 10] = [
    "7z", "bz2", "lz4", "lzo", "tbz2", "txz", "tzst", "xz", "zip", "zst",
];

/// Whether the name of a file asks for gzip. Fails if it asks for another compression.
fn is_compressed(file: &Path) -> Result<bool> {
    let extension = file.extension().and_then(OsStr::to_str).unwrap_or_default();
    if OTHER_FORMATS.contains(&extension) {
        bail!(
            "cannot create '{}': only gzip is written; end the name in .gz, or compress the file \
             afterwards",
            file.display()
        );
    }
    Ok(matches!(extension, "gz" | "tgz"))
}

/// Creates a new file that only root can read, since it contains keys; durable on return. The file `-` is
/// `out`.
pub(super) fn create(
    file: &Path,
    out: &mut dyn Write,
    write: impl FnOnce(&mut dyn Write) -> Result<()>,
) -> Result<()> {
    if is_standard_stream(file) {
        let written = write(out).and_then(|()| Ok(out.flush()?));
        return written.context("cannot write to standard output");
    }
    let is_compressed = is_compressed(file)?;
    let dir = directory_for(file)?;
    let failed = || format!("cannot create '{}'", file.display());
    let partial = tempfile::Builder::new().suffix(".partial").tempfile_in(dir);
    let partial = partial.with_context(failed)?;
    sweeper::add(partial.path());
    fill(partial.as_file(), is_compressed, write)
        .with_context(|| format!("cannot write '{}'", file.display()))?;
    let named = partial.persist(file).map_err(io::Error::from);
    named
        .and_then(|_| File::open(dir)?.sync_all())
        .with_context(failed)
}

/// Whether a file is written as it is, so that it can be moved into place.
pub(super) fn is_plain(file: &Path) -> Result<bool> {
    Ok(!is_standard_stream(file) && !is_compressed(file)?)
}

/// A private directory in which SQLite can write `file`, on the disk that is to hold it.
pub(super) fn scratch_beside(file: &Path) -> Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    builder
        .suffix(".partial")
        .permissions(Permissions::from_mode(0o700));
    let dir = builder.tempdir_in(directory_for(file)?);
    let dir = dir.with_context(|| format!("cannot create '{}'", file.display()))?;
    sweeper::add(dir.path());
    Ok(dir)
}

/// Gives a synced file in a [`scratch_beside`] its name; durable on return.
pub(super) fn rename(written: &Path, file: &Path) -> Result<()> {
    fs::rename(written, file)
        .and_then(|()| File::open(directory_of(file))?.sync_all())
        .with_context(|| format!("cannot create '{}'", file.display()))
}

/// The directory of a new backup, if it may be created there.
fn directory_for(file: &Path) -> Result<&Path> {
    let failed = || format!("cannot create '{}'", file.display());
    if file.exists() {
        bail!("{}: the file exists", failed());
    }
    let dir = directory_of(file);
    let real = dir.canonicalize().with_context(failed)?;
    let is_exposed = |path: &Path| {
        let mountpoint = real.ancestors().nth(path.components().count());
        let rules = mountpoint.and_then(|it| Rules::read(it).ok());
        !rules
            .unwrap_or_default()
            .is_private(path.as_os_str().as_bytes())
    };
    if in_mount(&real).is_some_and(is_exposed) {
        bail!(
            "{}: it has keys, and the web server can read that directory of the cluster's files; use \
             one such as /root",
            failed()
        );
    }
    Ok(dir)
}

fn fill(
    file: &File,
    is_compressed: bool,
    write: impl FnOnce(&mut dyn Write) -> Result<()>,
) -> Result<()> {
    let mut buffer = BufWriter::new(file);
    if is_compressed {
        let mut encoder = GzEncoder::new(&mut buffer, Compression::default());
        write(&mut encoder)?;
        encoder.finish()?;
    } else {
        write(&mut buffer)?;
    }
    buffer.flush()?;
    Ok(file.sync_all()?)
}
