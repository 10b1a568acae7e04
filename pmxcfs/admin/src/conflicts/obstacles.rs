//! What is in the way of an offline version if one side has a file where the other has a directory. The cluster's entry
//! need not be a conflict of its own.

use std::collections::BTreeSet;

use anyhow::Result;
use pmxcfs_client::mount::Mount;
use pmxcfs_core::merge::record::{Record, Version};

/// The file that the cluster has in place of a directory on the way to this offline version.
fn file_above<'a>(record: &'a Record, mount: &Mount<'_>) -> Option<&'a [u8]> {
    let path = &record.path[..];
    let slashes = (0..path.len()).filter(|at| path[*at] == b'/');
    let mut parents = slashes.map(|at| &path[..at]);
    parents.find(|parent| record.kept != Version::Absent && mount.at(parent).is_file())
}

/// The files that are in the way of these offline versions, and have no conflict among them.
pub(super) fn unlisted_files<'a>(records: &[&'a Record], mount: &Mount<'_>) -> BTreeSet<&'a [u8]> {
    let listed = BTreeSet::from_iter(records.iter().map(|record| &record.path[..]));
    let files = records
        .iter()
        .filter_map(|record| file_above(record, mount));
    files.filter(|file| !listed.contains(file)).collect()
}

/// The paths at which these offline versions put a file in place of a directory, or the other way round.
pub(super) fn swapped<'a>(records: &[&'a Record], mount: &Mount<'_>) -> BTreeSet<&'a [u8]> {
    let is_swapped = |record: &&Record| match record.kept {
        Version::File(_) => mount.at(&record.path).is_dir(),
        Version::Directory => mount.at(&record.path).is_file(),
        Version::Absent => false,
    };
    let swapped = records.iter().copied().filter(is_swapped);
    swapped.map(|record| &record.path[..]).collect()
}

/// What has to be deleted before an offline version is written, in that order. If a file is to replace a directory that
/// still has files, that is nothing: the admin has to decide on those.
pub(super) fn to_delete(record: &Record, mount: &Mount<'_>) -> Result<Vec<Vec<u8>>> {
    if let Some(file) = file_above(record, mount) {
        return Ok(vec![file.to_vec()]);
    }
    if !matches!(record.kept, Version::File(_)) {
        return Ok(Vec::new());
    }
    let mut directories = Vec::new();
    let mut unread = mount.list(&record.path)?;
    while let Some(path) = unread.pop() {
        if !mount.at(&path).is_dir() {
            return Ok(Vec::new());
        }
        unread.extend(mount.list(&path)?);
        directories.push(path);
    }
    directories.reverse();
    Ok(directories)
}
