//! Creates the file of a backup: whole or not at all, and compressed if its name says so.

use std::{
    ffi::OsStr,
    fs::File,
    io::{self, BufWriter, Write},
    path::Path,
};

use anyhow::{Context as _, Result, bail};
use flate2::{Compression, write::GzEncoder};

use crate::files::directory_of;

/// Extensions of formats that are not written.
const OTHER_FORMATS: [&str; 10] = [
    "7z", "bz2", "lz4", "lzo", "tbz2", "txz", "tzst", "xz", "zip", "zst",
];

/// Whether the name of a file asks for gzip. Fails if it asks for another compression.
pub(super) fn is_compressed(file: &Path) -> Result<bool> {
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

/// Creates a new file that only root can read, since it contains keys; durable on return.
pub(super) fn create(file: &Path, write: impl FnOnce(&mut dyn Write) -> Result<()>) -> Result<()> {
    let is_compressed = is_compressed(file)?;
    let dir = directory_of(file);
    let failed = || format!("cannot create '{}'", file.display());
    if file.exists() {
        bail!("{}: the file exists", failed());
    }
    let partial = tempfile::Builder::new().suffix(".partial").tempfile_in(dir);
    let partial = partial.with_context(failed)?;
    fill(partial.as_file(), is_compressed, write)
        .with_context(|| format!("cannot write '{}'", file.display()))?;
    let named = partial.persist(file).map_err(io::Error::from);
    named
        .and_then(|_| File::open(dir)?.sync_all())
        .with_context(failed)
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
