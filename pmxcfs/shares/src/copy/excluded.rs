//! The files in a copy that belong to its host, because the rules exclude them.

use std::{
    collections::BTreeSet,
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};
use pmxcfs_client::mount::is_absent;
use rustix::fs::FileType;

use crate::files::{
    Content, Listing,
    access::copy_access,
    directory::{Directory, kind_of},
    rules::Rules,
    walk::{Scope, walk},
};

/// Finds them, and reads no file.
pub(super) fn find(copy: &Directory, rules: &Rules) -> Result<BTreeSet<PathBuf>> {
    walk(copy, Scope::Copy(rules), |_, _| Ok(()))
}

/// Those that a copy would lose if it got the `wanted` files.
pub(super) fn in_the_way<'a>(
    excluded: &'a BTreeSet<PathBuf>,
    wanted: &Listing,
) -> Vec<&'a PathBuf> {
    let is_replaced = |path: &Path| {
        wanted
            .content(path)
            .is_some_and(|it| it != Content::Directory)
    };
    let is_lost =
        |path: &&PathBuf| wanted.0.contains_key(*path) || path.ancestors().any(is_replaced);
    excluded.iter().filter(is_lost).collect()
}

pub(super) fn check_room(
    copy: &Directory,
    excluded: &BTreeSet<PathBuf>,
    wanted: &Listing,
) -> Result<()> {
    if let Some(path) = in_the_way(excluded, wanted).first() {
        bail!(
            "'{}' is excluded, but the new files would replace it or its directory; move it away",
            copy.shown(path).display()
        );
    }
    Ok(())
}

/// Gives `to` what it lacks of a path in `from`, and of the directories above it. Only root can write to `to`. Returns
/// the highest path that is new.
pub(super) fn duplicate(from: &Directory, to: &Directory, path: &Path) -> Result<Option<PathBuf>> {
    let steps = Vec::from_iter(path.ancestors());
    let lacks = |step: &&&Path| to.stat(step).is_err_and(|error| is_absent(&error));
    let missing = Vec::from_iter(steps.iter().rev().filter(lacks));
    let copy = || {
        for above in missing.iter().filter(|above| ***above != path) {
            to.create_dir(above)?;
            copy_access(&from.file(above)?, &to.file(above)?)?;
        }
        fill(from, to, path)
    };
    copy().with_context(|| format!("cannot copy '{}'", from.shown(path).display()))?;
    Ok(missing.first().map(|highest| highest.to_path_buf()))
}

/// A directory gets its owner last, so that root writes through none that another user can change.
fn fill(from: &Directory, to: &Directory, path: &Path) -> io::Result<()> {
    let is_new = to.stat(path).is_err();
    let copy = || match kind_of(&from.stat(path)?) {
        FileType::Directory => {
            let (original, names) = (from.file(path)?, from.names(path)?);
            if is_new {
                to.create_dir(path)?;
            }
            for name in names {
                fill(from, to, &path.join(name))?;
            }
            match is_new {
                true => copy_access(&original, &to.file(path)?),
                false => Ok(()),
            }
        }
        FileType::RegularFile if is_new => {
            let (mut original, mut file) = (from.file(path)?, to.create_file(path)?);
            io::copy(&mut original, &mut file)?;
            copy_access(&original, &file)
        }
        FileType::Symlink if is_new => {
            to.create_link(path, from.read_link(path)?.as_os_str().as_bytes())
        }
        _ => Ok(()),
    };
    match copy() {
        // The service may be deleting its files meanwhile.
        Err(error) if is_absent(&error) => Ok(()),
        copied => copied,
    }
}
