//! Makes a copy like one of its versions, given the listings of both.

use std::{
    collections::BTreeSet,
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use anyhow::{Context as _, Result};
use corosync_os::clock::since_1970;

use super::{disk::sync_with, listed::Listed};
use crate::files::{Content, Entry, Listing, directory::Directory, walk::INCOMING};

/// Makes `target` like `source`, and reads only the files that differ. Directories keep their inodes, and unchanged
/// files their times. Nothing changes until all new files are on the disk, so a full one leaves `target` whole.
/// Its excluded paths stay, with the directories that hold them; none may be in the way of `source`.
pub(super) fn mirror(source: (&Directory, &Listing), target: &Listed) -> Result<()> {
    let (top, incoming) = (&target.top, Path::new(INCOMING));
    top.remove(incoming)?;
    let mirrored =
        write_new(source, target, incoming).and_then(|moves| exchange(source.1, target, &moves));
    top.remove(incoming)?;
    mirrored.with_context(|| format!("cannot update '{}'", top.shown("".as_ref()).display()))
}

/// Writes what `target` lacks into `incoming`. Returns where each entry is, and where it belongs.
fn write_new<'a>(
    (source, wanted): (&Directory, &'a Listing),
    target: &Listed,
    incoming: &Path,
) -> Result<Vec<(PathBuf, &'a Path)>> {
    let (present, target) = (&target.files, &target.top);
    // One time for all, so that no generated file looks older than its source.
    let now = UNIX_EPOCH + since_1970();
    let (mut moves, mut written) = (Vec::new(), Vec::new());
    target.create_dir(incoming)?;
    let different = present.differences(wanted).into_iter();
    for (path, entry) in different.filter_map(|path| wanted.0.get_key_value(path)) {
        if present
            .0
            .get(path)
            .is_some_and(|old| can_become(old, entry))
        {
            continue;
        }
        let new = incoming.join(moves.len().to_string());
        moves.push((new.clone(), path.as_path()));
        let file = match entry.content {
            Content::Link(_) => {
                target.create_link(&new, source.read_link(path)?.as_os_str().as_bytes())?;
                continue;
            }
            Content::Directory => target.create_dir(&new).and_then(|()| target.file(&new))?,
            Content::File(_) | Content::Foreign => {
                let mut file = target.create_file(&new)?;
                io::copy(&mut source.file(path)?, &mut file)?;
                file.set_modified(now)?;
                file
            }
        };
        entry.access.apply(&file)?;
        written.push(new);
    }
    sync_with(written, |path| target.file(path))?;
    Ok(moves)
}

/// Removes and adjusts the present entries, and moves the new ones into their places.
fn exchange(wanted: &Listing, present: &Listed, moves: &[(PathBuf, &Path)]) -> Result<()> {
    let target = &present.top;
    let (mut changed, mut adjusted) = (BTreeSet::new(), Vec::new());
    let different = present.files.differences(wanted).into_iter().rev();
    for (path, old) in different.filter_map(|path| present.files.0.get_key_value(path)) {
        let is_directory = |content| content == Content::Directory;
        match wanted.0.get(path) {
            Some(new) if can_become(old, new) => {
                // A directory must not open while it has old files, nor stay open for new ones.
                old.access
                    .limited_by(new.access)
                    .apply(&target.file(path)?)?;
                adjusted.push((path, new.access));
                changed.insert(path.as_path());
            }
            // The rename replaces it.
            Some(new) if !is_directory(new.content) && !is_directory(old.content) => {}
            None if present.holds_excluded(path) => {}
            _ => {
                target.remove(path)?;
                changed.remove(path.as_path());
                changed.extend(path.parent());
            }
        }
    }
    for (new, path) in moves {
        target.rename(new, path)?;
        changed.extend(path.parent());
    }
    for (path, access) in adjusted {
        access.apply(&target.file(path)?)?;
    }
    Ok(sync_with(changed, |path| target.file(path))?)
}

/// Whether an entry of a copy needs at most another group or mode. A file that changes its owner is replaced, since the
/// old one may have it open for writing.
fn can_become(old: &Entry, new: &Entry) -> bool {
    old.content == new.content
        && (old.content == Content::Directory || old.access.user == new.access.user)
}
