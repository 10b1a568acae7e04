//! Lists a service's files, in the mount or on the local disk, and computes their digest.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    io::Read as _,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use anyhow::Result;
use corosync_os::text::hex;
use pmxcfs_core::memdb::MAX_FILE_SIZE;
use rustix::fs::FileType;
use sha2::{Digest as _, Sha256};

use super::{
    access::{Access, is_own},
    directory::{Directory, below, kind_of},
    walk::{if_present, walk},
};

/// Release 0.1.6 leaves files of this name out of its digest.
const LEFT_OUT: &str = "4913";
/// In a digest, this comes before the hash of those files, if there are any.
pub(super) const MORE: char = '+';

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Directory,
    /// With the hash of its bytes.
    File([u8; 32]),
    /// What the mount cannot hold, such as a symbolic link in a copy, or a file of another user.
    Foreign,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) content: Content,
    pub(super) access: Access,
}

/// A directory and everything in it, by relative path. The directory itself has the empty path, and each directory
/// sorts before its entries. The listing of a directory that does not exist is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Listing(pub(super) BTreeMap<PathBuf, Entry>);

impl Listing {
    pub(super) fn read(top: &Path) -> Result<Self> {
        Self::read_with(top, |_, _, _| Ok(()))
    }

    pub(super) fn of(top: &Directory) -> Result<Self> {
        Self::of_with(top, |_, _, _| Ok(()))
    }

    /// Also passes each entry to `visit`, with the very bytes that were hashed.
    pub(super) fn read_with(
        top: &Path,
        visit: impl FnMut(&Path, &Entry, &[u8]) -> Result<()>,
    ) -> Result<Self> {
        match if_present(Directory::open(top), top)? {
            Some(top) => Self::of_with(&top, visit),
            None => Ok(Self::default()),
        }
    }

    fn of_with(
        top: &Directory,
        mut visit: impl FnMut(&Path, &Entry, &[u8]) -> Result<()>,
    ) -> Result<Self> {
        let mut listing = Self::default();
        walk(top, |path, found| {
            let mut data = Vec::new();
            let fits = u32::try_from(found.st_size).is_ok_and(|size| size <= MAX_FILE_SIZE);
            let content = match kind_of(found) {
                FileType::Directory => Content::Directory,
                FileType::RegularFile if fits && is_own(found.st_uid) => {
                    let read = top
                        .file(path)
                        .and_then(|mut file| file.read_to_end(&mut data));
                    if if_present(read, &top.shown(path))?.is_none() {
                        return Ok(());
                    }
                    Content::File(Sha256::digest(&data).into())
                }
                _ => Content::Foreign,
            };
            let access = Access::of(found);
            let entry = Entry { content, access };
            listing.0.insert(path.to_owned(), entry);
            visit(path, &entry, &data)
        })?;
        Ok(listing)
    }

    pub(super) fn content(&self, path: &Path) -> Option<Content> {
        self.0.get(path).map(|entry| entry.content)
    }

    /// Whether it has no files, apart from those with a dot at the start of a name, which `rm *` leaves.
    pub(super) fn is_bare(&self) -> bool {
        let is_hidden = |path: &Path| path.iter().any(|name| name.as_bytes().starts_with(b"."));
        self.0
            .iter()
            .all(|(path, entry)| entry.content == Content::Directory || is_hidden(path))
    }

    /// The paths whose entries are not the same in both listings.
    pub(super) fn differences<'a>(&'a self, other: &'a Self) -> BTreeSet<&'a Path> {
        let paths = self.0.keys().chain(other.0.keys()).map(PathBuf::as_path);
        paths
            .filter(|path| self.0.get(*path) != other.0.get(*path))
            .collect()
    }

    /// Differs if names or bytes differ. Times, groups and modes do not count. `name` is that of the shared directory.
    ///
    /// Nodes of all releases compare this value, so the order and the separators are fixed.
    pub(super) fn digest(&self, name: &str) -> String {
        let mut entries = Vec::from_iter(&self.0);
        // Each directory comes before its entries, and those are in descending order.
        entries.sort_by_cached_key(|(path, _)| Vec::from_iter(path.iter().map(Reverse)));
        let is_left_out = |(path, _): &(&PathBuf, _)| path.iter().any(|name| name == LEFT_OUT);
        let (more, usual): (Vec<_>, Vec<_>) = entries.into_iter().partition(is_left_out);
        match hash(name, &usual) {
            digest if more.is_empty() => digest,
            digest => format!("{digest}{MORE}{}", hash(name, &more)),
        }
    }
}

fn hash(name: &str, entries: &[(&PathBuf, &Entry)]) -> String {
    let mut hash = Sha256::new();
    for (path, entry) in entries {
        hash.update(below(Path::new(name), path).as_os_str().as_bytes());
        match entry.content {
            Content::Directory => hash.update(b"/\0"),
            Content::File(data) => hash.update([&b"\0"[..], &data].concat()),
            Content::Foreign => hash.update(b"\0"),
        }
    }
    hex(&hash.finalize())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// The digest is from a record that 0.1.5 wrote for these files.
    #[test]
    fn digest_is_that_of_the_release() {
        let top = tempfile::tempdir().unwrap();
        fs::create_dir_all(top.path().join("a/empty")).unwrap();
        for name in ["a/x", "a/y", "a.conf", "a-b", "b", "b~"] {
            fs::write(top.path().join(name), name).unwrap();
        }
        let digest = Listing::read(top.path()).unwrap().digest("mixed");
        assert_eq!(
            digest,
            "b2603becc19c5547c0193f373ea26b5fcd95279f1bd696109f7380f99adb9af2"
        );
        fs::write(top.path().join("a/4913"), "").unwrap();
        let longer = Listing::read(top.path()).unwrap().digest("mixed");
        assert_eq!(longer.split_once(MORE).unwrap().0, digest);
    }
}
