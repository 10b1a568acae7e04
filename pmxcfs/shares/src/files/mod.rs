//! Lists a service's files, in the mount or on the local disk, and computes their digest.

pub(crate) mod access;
mod digest;
pub(crate) mod directory;
mod pattern;
pub(crate) mod rules;
pub(crate) mod walk;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::ffi::{OsStrExt as _, OsStringExt as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use corosync_os::text::hex;
use pmxcfs_client::mount::is_absent;
use rustix::fs::{FileType, Stat};
use sha2::{Digest as _, Sha256};

use self::{
    access::Access,
    directory::{Directory, below, kind_of},
    rules::Rules,
    walk::{Scope, if_present, if_present_in, is_hidden, walk},
};

pub(crate) use self::digest::Digest;

/// Stored digests leave files of this name out of their first part.
const LEFT_OUT: &str = "4913";
/// In a digest, this comes before the hash of those files, if there are any.
pub(crate) const MORE: char = '+';
/// The size of the largest revision, and so of the largest file that a share can have.
pub(crate) const SIZE_MAX: usize = 20 << 20;

/// Is passed each entry of a listing, with the very bytes that were hashed. Those of a link are its target.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(&Path, &Entry, &[u8]) -> Result<()>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Directory,
    /// With the hash of its bytes.
    File([u8; 32]),
    /// With the hash of its target.
    Link([u8; 32]),
    /// What no share can hold, such as a socket in a copy.
    Foreign,
}

impl Content {
    pub(crate) fn of_file(data: &[u8]) -> Self {
        Self::File(Sha256::digest(data).into())
    }

    pub(crate) fn of_link(target: &[u8]) -> Self {
        Self::Link(Sha256::digest(target).into())
    }

    /// A text that is the same only for the same content.
    pub(crate) fn mark(self) -> String {
        match self {
            Self::Directory => "directory".to_owned(),
            Self::File(hash) => format!("file {}", hex(&hash)),
            Self::Link(hash) => format!("link {}", hex(&hash)),
            Self::Foreign => "other".to_owned(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) content: Content,
    pub(crate) access: Access,
}

/// A directory and everything in it, by relative path. The directory itself has the empty path, and each directory
/// sorts before its entries. The listing of a directory that does not exist is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Listing(pub(crate) BTreeMap<PathBuf, Entry>);

impl Listing {
    pub(crate) fn read(top: &Path) -> Result<Self> {
        Self::read_with(top, |_, _, _| Ok(()))
    }

    /// Lists a copy or one of its versions. Also returns the paths that the rules exclude.
    pub(crate) fn of_copy(
        top: &Directory,
        rules: &Rules,
        visit: Visit<'_>,
    ) -> Result<(Self, BTreeSet<PathBuf>)> {
        Self::of_with(top, Scope::Copy(rules), Access::of, visit)
    }

    /// Also passes each entry to `visit`; see [`Visit`].
    pub(crate) fn read_with(
        top: &Path,
        mut visit: impl FnMut(&Path, &Entry, &[u8]) -> Result<()>,
    ) -> Result<Self> {
        Self::open_with(top, Access::of, &mut visit)
    }

    /// Lists a directory of the mount as its copy will be.
    pub(crate) fn read_shared(top: &Path, visit: Visit<'_>) -> Result<Self> {
        Self::open_with(top, Access::of_shared, visit)
    }

    fn open_with(top: &Path, access: fn(&Stat) -> Access, visit: Visit<'_>) -> Result<Self> {
        match if_present(Directory::open(top), top)? {
            Some(top) => {
                Ok(Self::of_with(&top, Scope::Source(&Rules::default()), access, visit)?.0)
            }
            None => Ok(Self::default()),
        }
    }

    fn of_with(
        top: &Directory,
        scope: Scope<'_>,
        access: fn(&Stat) -> Access,
        visit: Visit<'_>,
    ) -> Result<(Self, BTreeSet<PathBuf>)> {
        let mut listing = Self::default();
        let excluded = walk(top, scope, |path, found| {
            let Some((content, data)) = if_present_in(top, path, read_entry(top, path, found))?
            else {
                return Ok(());
            };
            let access = access(found);
            let entry = Entry { content, access };
            listing.0.insert(path.to_owned(), entry);
            visit(path, &entry, &data)
        })?;
        Ok((listing, excluded))
    }

    /// The listing of a directory that these contents were written to. This reads no file.
    pub(crate) fn with_access_in(mut self, top: &Directory) -> Result<Self> {
        self.0.retain(|_, entry| entry.content != Content::Foreign);
        for (path, entry) in &mut self.0 {
            let unread = || format!("cannot read '{}'", top.shown(path).display());
            entry.access = Access::of(&top.stat(path).with_context(unread)?);
        }
        Ok(self)
    }

    pub(crate) fn content(&self, path: &Path) -> Option<Content> {
        self.0.get(path).map(|entry| entry.content)
    }

    /// Whether it has no files, apart from hidden ones.
    pub(crate) fn is_bare(&self) -> bool {
        self.0
            .iter()
            .all(|(path, entry)| entry.content == Content::Directory || is_hidden(path))
    }

    /// The paths whose entries are not the same in both listings.
    pub(crate) fn differences<'a>(&'a self, other: &'a Self) -> Vec<&'a Path> {
        differences(&self.0, &other.0)
    }

    /// Differs if names or bytes differ. Times, groups and modes do not count. `name` is that of the shared directory.
    ///
    /// Nodes of all releases compare this value, so the order and the separators are fixed.
    pub(crate) fn digest(&self, name: &str) -> Digest {
        let mut entries = Vec::from_iter(&self.0);
        // Each directory comes before its entries, and those are in descending order.
        entries.sort_by_cached_key(|(path, _)| Vec::from_iter(path.iter().map(Reverse)));
        let is_left_out = |(path, _): &(&PathBuf, _)| path.iter().any(|name| name == LEFT_OUT);
        let (more, usual): (Vec<_>, Vec<_>) = entries.into_iter().partition(is_left_out);
        Digest::new(match hash(name, &usual) {
            digest if more.is_empty() => digest,
            digest => format!("{digest}{MORE}{}", hash(name, &more)),
        })
    }
}

/// The paths whose entries are not the same in both maps, in their order. Comparing two paths is slow, so this walks along
/// both instead of looking each path up.
pub(crate) fn differences<'a, T: PartialEq>(
    one: &'a BTreeMap<PathBuf, T>,
    other: &'a BTreeMap<PathBuf, T>,
) -> Vec<&'a Path> {
    let (mut ones, mut others) = (one.iter().peekable(), other.iter().peekable());
    let mut found = Vec::new();
    loop {
        let differing = match (ones.peek().copied(), others.peek().copied()) {
            (None, None) => return found,
            (Some(one), Some(other)) if one.0 == other.0 => {
                others.next();
                ones.next().filter(|_| one.1 != other.1)
            }
            (Some(one), other) if other.is_none_or(|other| one.0 < other.0) => ones.next(),
            _ => others.next(),
        };
        found.extend(differing.map(|(path, _)| path.as_path()));
    }
}

/// The content of an entry, and the bytes that were hashed.
pub(crate) fn read_entry(
    top: &Directory,
    path: &Path,
    found: &Stat,
) -> io::Result<(Content, Vec<u8>)> {
    let size = usize::try_from(found.st_size).unwrap_or(usize::MAX);
    Ok(match kind_of(found) {
        FileType::Directory => (Content::Directory, Vec::new()),
        FileType::RegularFile if size <= SIZE_MAX => {
            let data = top.read(path, size)?;
            (Content::of_file(&data), data)
        }
        FileType::Symlink => {
            let target = top.read_link(path)?.into_os_string().into_vec();
            (Content::of_link(&target), target)
        }
        _ => (Content::Foreign, Vec::new()),
    })
}

fn hash(name: &str, entries: &[(&PathBuf, &Entry)]) -> String {
    let mut hash = Sha256::new();
    for (path, entry) in entries {
        hash.update(below(Path::new(name), path).as_os_str().as_bytes());
        match entry.content {
            Content::Directory => hash.update(b"/\0"),
            Content::File(data) => hash.update([&b"\0"[..], &data].concat()),
            Content::Link(target) => hash.update([&b"/@"[..], &target].concat()),
            Content::Foreign => hash.update(b"\0"),
        }
    }
    hex(&hash.finalize())
}

/// Deletes a file or a whole directory, if it exists.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if is_absent(&error) => Ok(()),
        Err(error) => Err(error),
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
            digest.as_str(),
            "b2603becc19c5547c0193f373ea26b5fcd95279f1bd696109f7380f99adb9af2"
        );
        fs::write(top.path().join("a/4913"), "").unwrap();
        let longer = Listing::read(top.path()).unwrap().digest("mixed");
        assert_eq!(longer.as_str().split_once(MORE).unwrap().0, digest.as_str());
    }
}
