//! Atomic replacement of a file.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// What a replacement survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The end of the process. Does not wait for the disk, so after a power failure the file may be
    /// old or empty.
    Cached,
    /// A power failure, too: syncs the file, and its directory after the rename.
    Synced,
}

/// Replaces the file at `path`; readers see either the old or the new content in full.
///
/// `fill` writes to `temporary`, which is created with `mode` less the umask, and may set its owner
/// and mode. An existing `temporary` is opened like any file, so its directory must not be writable
/// by untrusted users; otherwise use [`replace_exclusively`].
///
/// # Errors
/// If writing or renaming fails, the old content is kept and `temporary` is removed. If only the
/// directory cannot be synced, the file has been replaced.
pub fn replace(
    path: &Path,
    temporary: &Path,
    mode: u32,
    durability: Durability,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(mode);
    finish(options.open(temporary), path, temporary, durability, fill)
}

/// Like [`replace`], but removes an existing `temporary` and never writes through it.
///
/// # Errors
/// As for [`replace`]; also if `temporary` exists and cannot be removed.
pub fn replace_exclusively(
    path: &Path,
    temporary: &Path,
    mode: u32,
    durability: Durability,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    // If it stays, creating it fails.
    fs::remove_file(temporary).ok();
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(mode);
    finish(options.open(temporary), path, temporary, durability, fill)
}

fn finish(
    opened: io::Result<File>,
    path: &Path,
    temporary: &Path,
    durability: Durability,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let written = opened.and_then(|mut file| {
        fill(&mut file)?;
        match durability {
            Durability::Cached => Ok(()),
            Durability::Synced => file.sync_all(),
        }
    });
    rename_into_place(written, path, temporary, durability)
}

/// The second half of [`replace`], for a caller that has created and filled `temporary` itself, with the result
/// `written`. Only the directory is synced here.
///
/// # Errors
/// As for [`replace`].
pub fn rename_into_place(
    written: io::Result<()>,
    path: &Path,
    temporary: &Path,
    durability: Durability,
) -> io::Result<()> {
    if let Err(error) = written.and_then(|()| fs::rename(temporary, path)) {
        // It may not have been created.
        fs::remove_file(temporary).ok();
        return Err(error);
    }
    if durability == Durability::Synced {
        File::open(directory_of(path))?.sync_all()?;
    }
    Ok(())
}

/// The directory that a file is in; the current one for a plain name.
#[must_use]
pub fn directory_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn failed_replacement_keeps_old_content() {
        for durability in [Durability::Cached, Durability::Synced] {
            let root = tempfile::tempdir().unwrap();
            let (path, new) = (root.path().join("file"), root.path().join("new"));
            for (content, result) in [("kept", Ok(())), ("lost", Err(io::ErrorKind::StorageFull))] {
                let fill = |file: &mut File| {
                    file.write_all(content.as_bytes())?;
                    Ok(result?)
                };
                let replaced = replace(&path, &new, 0o600, durability, fill);
                assert_eq!(replaced.map_err(|error| error.kind()), result);
                assert_eq!(fs::read_to_string(&path).unwrap(), "kept");
                assert!(!new.exists());
            }
        }
    }

    #[test]
    fn link_at_temporary_name_is_not_followed() {
        let root = tempfile::tempdir().unwrap();
        let [path, new, other] = ["file", "new", "other"].map(|name| root.path().join(name));
        fs::write(&other, "kept").unwrap();
        std::os::unix::fs::symlink(&other, &new).unwrap();
        let fill = |file: &mut File| file.write_all(b"new");
        replace_exclusively(&path, &new, 0o600, Durability::Cached, fill).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::read_to_string(&other).unwrap(), "kept");
    }
}
