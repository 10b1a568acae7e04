//! Lists a service's files, in the mount or on the local disk, and computes their digest.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fs::{self, Metadata},
    io,
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use sha2::{Digest as _, Sha256};

use super::access::Access;
use crate::{memdb::MAX_FILE_SIZE, tools::mount::is_absent};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Directory,
    /// With the hash of its bytes.
    File([u8; 32]),
    /// What the mount cannot hold, such as a symbolic link that an admin has put into a copy.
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

    /// Also passes each entry to `visit`, with the very bytes that were hashed.
    pub(super) fn read_with(
        top: &Path,
        mut visit: impl FnMut(&Path, &Entry, &[u8]) -> Result<()>,
    ) -> Result<Self> {
        let mut listing = Self::default();
        walk(top, |path, metadata| {
            let (full, mut data) = (below(top, path), Vec::new());
            let content = if metadata.is_dir() {
                Content::Directory
            } else if metadata.is_file() && metadata.size() <= MAX_FILE_SIZE as u64 {
                let Some(read) = if_present(fs::read(&full), &full)? else {
                    return Ok(());
                };
                data = read;
                Content::File(Sha256::digest(&data).into())
            } else {
                Content::Foreign
            };
            let access = Access::of(metadata);
            let entry = Entry { content, access };
            listing.0.insert(path.to_owned(), entry);
            visit(path, &entry, &data)
        })?;
        Ok(listing)
    }

    pub(super) fn content(&self, path: &Path) -> Option<Content> {
        self.0.get(path).map(|entry| entry.content)
    }

    /// Differs if names or bytes differ. Times, groups and modes do not count. `name` is that of the shared directory.
    ///
    /// Nodes of all releases compare this value, so the order and the separators are fixed.
    pub(super) fn digest(&self, name: &str) -> String {
        let mut entries = Vec::from_iter(&self.0);
        // Each directory comes before its entries, and those are in descending order.
        entries.sort_by_cached_key(|(path, _)| Vec::from_iter(path.iter().map(Reverse)));
        let mut hash = Sha256::new();
        for (path, entry) in entries {
            hash.update(below(Path::new(name), path).as_os_str().as_bytes());
            match entry.content {
                Content::Directory => hash.update(b"/\0"),
                Content::File(data) => hash.update([&b"\0"[..], &data].concat()),
                Content::Foreign => hash.update(b"\0"),
            }
        }
        let bytes = hash.finalize();
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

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
fn if_present<T>(result: io::Result<T>, path: &Path) -> Result<Option<T>> {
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
    }
}
