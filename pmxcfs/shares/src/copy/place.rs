//! Where a copy may be: at a path whose meaning only root can change.
//!
//! A path is checked from its top down, so no step that has passed can be changed afterwards.

use std::{
    ffi::OsStr,
    fs::{self, DirBuilder, Metadata},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{self, Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};

use crate::files::{
    access::{SHARED_WRITE, is_own},
    directory::Directory,
    walk::if_present,
};

/// As many as Linux follows.
const LINKS_MAX: usize = 40;
const STICKY: u32 = 0o1000;

/// Returns the path without symbolic links. It need not exist. Fails if another user can replace any part of it.
pub(crate) fn resolve(path: &Path) -> Result<PathBuf> {
    follow(path, |_| Ok(()))
}

/// Like [`resolve`], and opens the directory. It creates what is missing.
pub(crate) fn open(path: &Path) -> Result<Directory> {
    let create = |step: &Path| match DirBuilder::new().mode(0o755).create(step) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created,
    };
    let real = follow(path, create)?;
    ensure!(real.is_dir(), "'{}' is not a directory", real.display());
    Directory::open(&real).with_context(|| format!("cannot open '{}'", real.display()))
}

/// `create` is called for each step that is missing.
fn follow(path: &Path, create: impl Fn(&Path) -> io::Result<()>) -> Result<PathBuf> {
    let steps = |path: &Path| Vec::from_iter(path.iter().rev().map(OsStr::to_owned));
    let look = |path: &Path| if_present(path.symlink_metadata(), path);
    let (mut real, mut waiting, mut links) = (PathBuf::new(), steps(&path::absolute(path)?), 0);
    while let Some(name) = waiting.pop() {
        match name.to_str() {
            Some("/") => real = name.into(),
            Some(".") => {}
            Some("..") => _ = real.pop(),
            _ => {
                let (next, parent) = (real.join(name), look(&real)?);
                let check = |entry: Option<&Metadata>| {
                    ensure!(
                        parent.as_ref().is_none_or(|parent| protects(parent, entry)),
                        "a user other than root can replace '{}'; let only root own and write '{}', or put the copy \
                         elsewhere, such as below /etc",
                        next.display(),
                        real.display()
                    );
                    Ok(())
                };
                if look(&next)?.is_none() {
                    check(None)?;
                    create(&next).with_context(|| format!("cannot create '{}'", next.display()))?;
                }
                let entry = look(&next)?;
                check(entry.as_ref())?;
                if let Some(link) = entry.filter(Metadata::is_symlink) {
                    // It may be from the time when that user could write the directory.
                    ensure!(
                        is_own(link.uid()),
                        "'{}' is a symbolic link that a user other than root has made; delete it",
                        next.display()
                    );
                    links += 1;
                    ensure!(links <= LINKS_MAX, "'{}' is in a loop", next.display());
                    waiting.extend(steps(&fs::read_link(&next)?));
                } else {
                    real = next;
                }
            }
        }
    }
    Ok(real)
}

/// Whether a directory keeps other users from renaming this entry, or one that root will create.
fn protects(directory: &Metadata, entry: Option<&Metadata>) -> bool {
    let is_sticky = directory.mode() & STICKY != 0;
    is_own(directory.uid())
        && (directory.mode() & SHARED_WRITE == 0
            || is_sticky && entry.is_none_or(|entry| is_own(entry.uid())))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::{
        fs::Permissions,
        os::unix::fs::{PermissionsExt as _, symlink},
    };

    use tempfile::TempDir;

    use super::*;

    /// A place for copies, whatever the umask is.
    pub(crate) fn private_tempdir() -> TempDir {
        let root = tempfile::tempdir().unwrap();
        fs::set_permissions(&root, Permissions::from_mode(0o700)).unwrap();
        root
    }

    #[test]
    fn each_step_is_checked_also_behind_links() {
        let root = private_tempdir();
        let at = |path| root.path().canonicalize().unwrap().join(path);
        for (name, mode) in [("safe", 0o755), ("open", 0o775), ("sticky", 0o1777)] {
            fs::create_dir(at(name)).unwrap();
            fs::set_permissions(at(name), Permissions::from_mode(mode)).unwrap();
        }
        for (link, target) in [
            ("safe/up", "../sticky"),
            ("open/back", "../safe"),
            ("through", "open/back"),
            ("loop", "loop"),
        ] {
            symlink(target, at(link)).unwrap();
        }
        assert_eq!(resolve(&at("safe/up/a/b")).unwrap(), at("sticky/a/b"));
        assert!(!at("sticky/a").exists());
        open(&at("safe/up/a/b")).unwrap();
        assert!(at("sticky/a/b").is_dir());
        for path in ["open/copy", "open/back/copy", "through/copy", "loop"] {
            open(&at(path)).expect_err(path);
        }
        assert!(!at("open/copy").exists() && !at("safe/copy").exists());
    }
}
