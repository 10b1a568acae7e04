//! Finds what somebody has changed in a copy itself, and saves it before a turn replaces it.
//!
//! New files that have an edit too *take it over*. It stays an edit until they have worked everywhere, since a failure
//! takes them away again.

use std::{
    collections::BTreeSet,
    io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use pmxcfs_client::files;
use rustix::fs::FileType;

use super::{
    disk::{private_dir, private_file, sync},
    listed::Listed,
};
use crate::{
    files::{
        Content, Entry, Listing,
        access::SHARED_WRITE,
        directory::{Directory, kind_of},
        remove,
        rules::Rules,
        walk::{GIT, if_present},
    },
    records::survey::{Edit, How, Inventory},
    source::revision::{describe_access, owners::Owners},
};

/// The paths in which a copy differs from the good files. A directory that is there only for excluded files is no edit.
pub(super) fn edited_paths<'a>(
    present: &'a Listed,
    good: &'a Listing,
) -> impl Iterator<Item = &'a Path> {
    let paths = present.files.differences(good).into_iter();
    paths.filter(|path| good.0.contains_key(*path) || !present.holds_excluded(path))
}

/// How the directory of a copy differs from the `good` files, given the rules of the next deploy.
pub(crate) fn inventory(directory: &Path, good: &Listing, rules: &Rules) -> Result<Inventory> {
    let Some(top) = if_present(Directory::open(directory), directory)? else {
        return Ok(Inventory::default());
    };
    Ok(compare(&Listed::read(top, rules)?, good, rules))
}

/// Like [`inventory`], for a copy that was listed with these rules.
pub(super) fn compare(present: &Listed, good: &Listing, rules: &Rules) -> Inventory {
    let (mut edits, mut owners) = (Vec::new(), Owners::default());
    for path in present.files.differences(good) {
        let (now, before) = (present.files.0.get(path), good.0.get(path));
        let how = match (now, before) {
            (None, Some(before)) if rules.excludes(path, before.content == Content::Directory) => {
                continue;
            }
            (None, _) => How::Deleted,
            (Some(_), None) if present.holds_excluded(path) => How::Holder,
            (Some(_), _) => How::Written,
        };
        let is_link = |entry: &Entry| matches!(entry.content, Content::Link(_));
        let content = now.filter(|now| before.is_none_or(|before| before.content != now.content));
        let access = now
            .filter(|now| !is_link(now) && before.is_none_or(|before| before.access != now.access));
        edits.push(Edit {
            path: path.to_string_lossy().into_owned(),
            how,
            content: content.map(|now| now.content.mark()),
            access: access.map(|Entry { access, .. }| {
                let (user, group) = (
                    owners.user_name(access.user),
                    owners.group_name(access.group),
                );
                describe_access(
                    access.mode & !SHARED_WRITE,
                    &user.unwrap_or_else(|_| access.user.to_string()),
                    &group.unwrap_or_else(|_| access.group.to_string()),
                )
            }),
        });
    }
    let excluded = present
        .excluded
        .iter()
        .map(|path| path.to_string_lossy().into_owned());
    Inventory {
        edits,
        excluded: excluded.collect(),
    }
}

/// The files and links that somebody has put into a copy. `taken_over` are such paths that the `good` files have too.
pub(super) fn written(present: &Listing, good: &Listing, taken_over: Vec<PathBuf>) -> Vec<PathBuf> {
    let mut changed = present.differences(good);
    changed.retain(|path| present.content(path) != good.content(path));
    let changed = changed.into_iter().map(Path::to_owned);
    let mut paths = BTreeSet::from_iter(changed.chain(taken_over));
    paths.retain(|path| is_leaf(present, path));
    paths.into_iter().collect()
}

/// Whether a path has a content of its own that the copy would lose with the `next` files.
pub(super) fn is_endangered(present: &Listing, next: &Listing, path: &Path) -> bool {
    is_leaf(present, path) && present.content(path) != next.content(path)
}

fn is_leaf(files: &Listing, path: &Path) -> bool {
    files
        .content(path)
        .is_some_and(|it| it != Content::Directory)
}

/// The repositories that would go with their directories. No listing has them.
pub(super) fn endangered_repositories(present: &Listed, next: &Listing) -> Vec<PathBuf> {
    let is_directory = |files: &Listing, path| files.content(path) == Some(Content::Directory);
    let mut gone = present.files.differences(next);
    gone.retain(|path| {
        is_directory(&present.files, path)
            && !is_directory(next, path)
            && !present.holds_excluded(path)
    });
    let repositories = gone.into_iter().map(|path| path.join(GIT));
    repositories
        .filter(|git| present.top.stat(git).is_ok())
        .collect()
}

/// Saves paths of a copy below `aside`.
pub(super) fn keep_all(copy: &Directory, paths: &[impl AsRef<Path>], aside: &Path) -> Result<()> {
    paths.iter().map(AsRef::as_ref).try_for_each(|path| {
        keep(copy, path, &aside.join(path))
            .with_context(|| format!("cannot save '{}'", copy.shown(path).display()))
    })
}

/// Saves a file, a symbolic link or a whole directory of the copy. Sockets and the like have no content to keep.
fn keep(copy: &Directory, path: &Path, to: &Path) -> io::Result<()> {
    private_dir(files::directory_of(to))?;
    remove(to)?;
    match kind_of(&copy.stat(path)?) {
        FileType::Symlink => symlink(copy.read_link(path)?, to)?,
        FileType::Directory => {
            for name in copy.names(path)? {
                keep(copy, &path.join(&name), &to.join(&name))?;
            }
        }
        FileType::RegularFile => {
            io::copy(&mut copy.file(path)?, &mut private_file(to)?)?;
            sync([to])?;
        }
        _ => {}
    }
    sync([files::directory_of(to)])
}
