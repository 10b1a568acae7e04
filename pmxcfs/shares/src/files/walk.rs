//! Walks through a service's directory, without the files that do not belong to the share.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use pmxcfs_client::mount::is_absent;
use rustix::fs::{FileType, Stat};

use super::{
    directory::{Directory, kind_of},
    rules::Rules,
};

/// In a copy, this has new files until all of them are written.
pub(crate) const INCOMING: &str = ".#pmxcfs";
/// In a version of a copy, these have its label, its rules, and the paths of the edits that it has taken over.
pub(crate) const LABEL: &str = ".#revision";
pub(crate) const KEPT_RULES: &str = ".#rules";
pub(crate) const TAKEN_OVER: &str = ".#edits";
pub(crate) const GIT: &str = ".git";

/// Which entries of a directory count. Those that the rules exclude never do.
#[derive(Clone, Copy)]
pub(crate) enum Scope<'a> {
    /// Where files come from. The files of editors are left out.
    Source(&'a Rules),
    /// A copy, or one of its versions. The files of editors count, since a service may read them.
    Copy(&'a Rules),
}

impl Scope<'_> {
    fn ignores(self, parent: &Path, name: &OsStr) -> bool {
        match self {
            Self::Source(_) => is_ignored(name.as_bytes()),
            Self::Copy(_) => {
                let is_ours = [INCOMING, LABEL, KEPT_RULES, TAKEN_OVER]
                    .iter()
                    .any(|ours| name == *ours);
                name == GIT || is_ours && parent.as_os_str().is_empty()
            }
        }
    }
}

/// Visits `top` and everything in it that counts. A directory is visited before it is listed. Returns the excluded
/// paths, without those in an excluded directory.
pub(crate) fn walk(
    top: &Directory,
    scope: Scope<'_>,
    mut visit: impl FnMut(&Path, &Stat) -> Result<()>,
) -> Result<BTreeSet<PathBuf>> {
    let (Scope::Source(rules) | Scope::Copy(rules)) = scope;
    let (mut waiting, mut excluded) = (vec![PathBuf::new()], BTreeSet::new());
    while let Some(path) = waiting.pop() {
        let Some(found) = if_present_in(top, &path, top.stat(&path))? else {
            continue;
        };
        let is_directory = kind_of(&found) == FileType::Directory;
        if rules.excludes_entry(&path, is_directory) {
            excluded.insert(path);
            continue;
        }
        visit(&path, &found)?;
        if is_directory {
            let mut names = if_present_in(top, &path, top.names(&path))?.unwrap_or_default();
            // Paths that come in their order are far quicker to put into a map.
            names.sort_unstable();
            let names = names
                .iter()
                .rev()
                .filter(|name| !scope.ignores(&path, name));
            waiting.extend(names.map(|name| path.join(name)));
        }
    }
    Ok(excluded)
}

/// A file may be deleted while its directory is being read.
pub(crate) fn if_present<T>(result: io::Result<T>, path: &Path) -> Result<Option<T>> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if is_absent(&error) => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read '{}'", path.display())),
    }
}

/// Like [`if_present`], for an entry of `top`.
pub(crate) fn if_present_in<T>(
    top: &Directory,
    path: &Path,
    result: io::Result<T>,
) -> Result<Option<T>> {
    result
        .map(Some)
        .or_else(|error| if_present(Err(error), &top.shown(path)))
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
