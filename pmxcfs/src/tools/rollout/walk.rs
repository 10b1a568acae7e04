//! Walks through a service's directory, without the files of editors and Git.

use std::{
    fs::{self, Metadata},
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};

use crate::tools::mount::is_absent;

/// Visits `top` and everything in it that is not ignored, each directory before its entries. Only `top` itself may
/// be a symbolic link that is followed.
pub(super) fn walk(
    top: &Path,
    mut visit: impl FnMut(&Path, &Metadata) -> Result<()>,
) -> Result<()> {
    let mut waiting = vec![PathBuf::new()];
    while let Some(path) = waiting.pop() {
        let full = below(top, &path);
        let metadata = if full == top {
            full.metadata()
        } else {
            full.symlink_metadata()
        };
        let Some(metadata) = if_present(metadata, &full)? else {
            continue;
        };
        visit(&path, &metadata)?;
        if metadata.is_dir() {
            let entries = fs::read_dir(&full).and_then(Iterator::collect::<io::Result<Vec<_>>>);
            let entries = if_present(entries, &full)?.unwrap_or_default();
            let names = entries.iter().map(fs::DirEntry::file_name);
            let names = names.filter(|name| !is_ignored(name.as_bytes()));
            waiting.extend(names.map(|name| path.join(name)));
        }
    }
    Ok(())
}

/// Unlike `join`, this appends no slash for the empty path.
pub(super) fn below(top: &Path, path: &Path) -> PathBuf {
    top.iter().chain(path).collect()
}

/// A file may be deleted while its directory is being read.
pub(super) fn if_present<T>(result: io::Result<T>, path: &Path) -> Result<Option<T>> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if is_absent(&error) => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read '{}'", path.display())),
    }
}

/// Whether a name is Git's, or that of an editor's swap file, backup, lock or probe.
pub(super) fn is_ignored(name: &[u8]) -> bool {
    matches!(
        name,
        b".git"
            | b"4913"
            | [.., b'~']
            | [b'.', .., b'.', b's', b'w', b'a'..=b'z']
            | [b'.', b'#', ..]
            | [b'#', .., b'#']
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_of_editors_are_ignored() {
        for name in [".git", "4913", "a~", ".a.swp", ".a.swo", ".#a", "#a#"] {
            assert!(is_ignored(name.as_bytes()), "{name}");
        }
        for name in ["a.conf", ".htpasswd", "a.git", "movie.swf", "#a", "~a"] {
            assert!(!is_ignored(name.as_bytes()), "{name}");
        }
    }
}
