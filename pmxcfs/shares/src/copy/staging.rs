//! Writes a new version beside the good one. The two have the files that do not change in common, as hard links.

use std::{
    collections::{BTreeSet, HashMap},
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, Write as _},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{DirEntryExt as _, symlink},
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context as _, Result};
use pmxcfs_client::mount::is_absent;

use super::disk::{private_dir, private_file};
use crate::files::{
    Content, Entry, Listing, Visit,
    directory::{Directory, below},
    remove,
    rules::Rules,
};

/// What one version has. It is empty if the version does not exist.
#[derive(Default)]
pub(crate) struct Version {
    pub(crate) files: Listing,
    pub(crate) rules: Rules,
}

/// What staging has found out, for the later steps of a turn. The contents stay true. The groups and modes may not,
/// since a stricter rule applies at once.
pub(crate) struct Staged {
    pub(crate) files: Listing,
    pub(crate) rules: Rules,
    /// The files to which the turn would go back.
    pub(crate) good: Arc<Version>,
    /// Files that are only checked need not reach the disk.
    pub(super) unsynced: Vec<PathBuf>,
    /// The host's files that are among the staged ones for the check.
    pub(super) lent: Vec<PathBuf>,
    /// The edits of the copy that these files have too.
    pub(super) taken_over: Vec<PathBuf>,
}

/// Gives `staged` just the files that `read` visits, whatever it has now. `known` is what the directory `good` has.
pub(super) fn stage(
    staged: &Path,
    (good, known): (&Path, Arc<Version>),
    rules: &Rules,
    read: impl FnOnce(Visit<'_>) -> Result<Listing>,
) -> Result<Staged> {
    let unwritten = |path: &Path| format!("cannot write '{}'", below(staged, path).display());
    let begin = || {
        private_dir(staged)?;
        io::Result::Ok((Directory::open(staged)?, keep_links(staged, good)?))
    };
    let (top, left) = begin().with_context(|| unwritten("".as_ref()))?;
    let (mut left, mut unsynced) = (BTreeSet::from_iter(left), Vec::new());
    let mut write = |path: &Path, entry: &Entry, data: &[u8]| {
        let before = known.files.0.get(path);
        let is_linkable = matches!(entry.content, Content::File(_)) && before == Some(entry);
        if left.remove(path.as_os_str()) {
            if is_linkable {
                return Ok(());
            }
            if entry.content != Content::Directory || !staged.join(path).is_dir() {
                top.remove(path)?;
            }
        }
        let target = below(staged, path);
        let file = match entry.content {
            Content::Foreign => return Ok(()),
            Content::Link(_) => return symlink(OsStr::from_bytes(data), &target),
            Content::Directory => private_dir(&target).and_then(|()| File::open(&target))?,
            // A link costs neither space nor a sync.
            Content::File(_) if is_linkable => return fs::hard_link(good.join(path), &target),
            Content::File(_) => private_file(&target)?,
        };
        (&file).write_all(data)?;
        unsynced.push(target);
        entry.access.apply(&file)
    };
    let files =
        read(&mut |path, entry, data| write(path, entry, data).with_context(|| unwritten(path)))?;
    // A directory above one of these may be a link by now, which this does not follow.
    for path in left.iter().map(Path::new) {
        top.remove(path).with_context(|| unwritten(path))?;
    }
    Ok(Staged {
        files,
        rules: rules.clone(),
        good: known,
        unsynced,
        lent: Vec::new(),
        taken_over: Vec::new(),
    })
}

/// Deletes all from `directory` but the very files that `good` has at the same paths, and the directories of both.
/// Returns what is left. It reads only directories, which have the numbers of the inodes.
pub(super) fn keep_links(directory: &Path, good: &Path) -> io::Result<Vec<OsString>> {
    let (mut waiting, mut left) = (vec![PathBuf::new()], Vec::new());
    while let Some(parent) = waiting.pop() {
        let mut wanted = HashMap::new();
        match fs::read_dir(good.join(&parent)) {
            Err(error) if is_absent(&error) => {}
            entries => {
                for entry in entries? {
                    let entry = entry?;
                    wanted.insert(entry.file_name(), (entry.file_type()?, entry.ino()));
                }
            }
        }
        for entry in fs::read_dir(directory.join(&parent))? {
            let entry = entry?;
            let (name, kind) = (entry.file_name(), entry.file_type()?);
            let path = parent.join(&name);
            match wanted.get(&name) {
                Some((other, _)) if kind.is_dir() && other.is_dir() => waiting.push(path.clone()),
                Some(other) if kind.is_file() && *other == (kind, entry.ino()) => {}
                _ => {
                    remove(&entry.path())?;
                    continue;
                }
            }
            left.push(path.into_os_string());
        }
    }
    Ok(left)
}
