//! Walks through a service's directory, without the files of editors and Git.

use std::{
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use pmxcfs_client::mount::is_absent;
use rustix::fs::{FileType, Stat};

use super::directory::{Directory, kind_of};

/// Visits `top` and everything in it that is not ignored. A directory is visited before it is listed.
pub(crate) fn walk(
    top: &Directory,
    mut visit: impl FnMut(&Path, &Stat) -> Result<()>,
) -> Result<()> {
    let mut waiting = vec![PathBuf::new()];
    while let Some(path) = waiting.pop() {
        let shown = top.shown(&path);
        let Some(found) = if_present(top.stat(&path), &shown)? else {
            continue;
        };
        visit(&path, &found)?;
        if kind_of(&found) == FileType::Directory {
            let names = if_present(top.names(&path), &shown)?.unwrap_or_default();
            let names = names.iter().filter(|name| !is_ignored(name.as_bytes()));
            waiting.extend(names.map(|name| path.join(name)));
        }
    }
    Ok(())
}

/// A file may be deleted while its directory is being read.
pub(crate) fn if_present<T>(result: io::Result<T>, path: &Path) -> Result<Option<T>> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if is_absent(&error) => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read '{}'", path.display())),
    }
}

/// Whether a name is Git's, or that of an editor's swap file, backup or lock. Vim's probe `4913` is gone long
/// before a turn begins, so a file of that name is meant.
pub(crate) fn is_ignored(name: &[u8]) -> bool {
    matches!(
        name,
        b".git"
            | [.., b'~']
            | [b'.', .., b'.', b's', b'w', b'a'..=b'z']
            | [b'.', b'#', ..]
            | [b'#', .., b'#']
    )
}

/// Whether a name on this path begins with a dot, so that `rm *` leaves it.
pub(crate) fn is_hidden(path: &Path) -> bool {
    path.iter().any(|name| name.as_bytes().starts_with(b"."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_of_editors_are_ignored() {
        for name in [".git", "a~", ".a.swp", ".a.swo", ".#a", "#a#"] {
            assert!(is_ignored(name.as_bytes()), "{name}");
        }
        for name in [
            "a.conf",
            "4913",
            ".htpasswd",
            "a.git",
            "movie.swf",
            "#a",
            "~a",
        ] {
            assert!(!is_ignored(name.as_bytes()), "{name}");
        }
    }
}
