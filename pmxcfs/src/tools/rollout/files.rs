//! Lists a service's files, in the mount or on the local disk, and computes their digest.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fs,
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
};

use anyhow::Result;
use sha2::{Digest as _, Sha256};

use super::{
    access::Access,
    walk::{below, if_present, walk},
};
use crate::memdb::MAX_FILE_SIZE;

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

#[cfg(test)]
mod tests {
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
    }
}
