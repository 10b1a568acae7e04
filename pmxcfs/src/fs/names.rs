//! Looks up names.

use std::sync::Arc;

use bytes::Bytes;
use pmxcfs_core::memdb::{Content, Inode, Tree, TreeEntry, is_lock_path, join};

use super::{
    Attr, Fs, FsError, Halt, Kind, MAX_NAME, Node, ROOT_INO, Virtual,
    known::{Known, Retired},
};

/// An empty directory of this age in seconds is likely to stay, such as `firewall` on most clusters.
const SETTLED_AFTER: u32 = 600;

/// Result of a lookup in a snapshot.
pub(super) enum Found<'a> {
    Virtual(Virtual),
    Entry(&'a Arc<TreeEntry>),
}

impl Fs {
    /// Looks up a name for the thread `pid`; `None` if it does not exist. Also returns whether the name may
    /// get a lifetime.
    ///
    /// The kernel then holds a reference to the entry, until [`Fs::forget`].
    ///
    /// # Errors
    /// [`FsError::Stale`] or [`FsError::NotFound`] if the directory was removed.
    pub(crate) fn lookup_name(
        &self,
        dir: u64,
        name: &[u8],
        pid: u32,
    ) -> Result<Option<(Attr, bool)>, Halt> {
        let mut known = self.known();
        let tree = self.snapshot();
        let entry = tree.child(directory(&known, &tree, dir)?, name);
        let current = entry.and_then(|entry| known.current(entry.inode));
        if let Some(ino) = current.filter(|ino| known.is_contested(*ino)) {
            return Err(Halt::Contested(ino));
        }
        let Some(attr) = self.lookup_in(&mut known, dir, name)? else {
            return Ok(None);
        };
        let attr = known
            .check_pages(attr.ino, attr)
            .inspect_err(|_| known.forget(attr.ino, 1))?;
        known.tell(attr.ino, pid);
        known.found_by_name(attr.ino, pid);
        let lasts = match known.node(attr.ino) {
            Node::Virtual(_) => true,
            Node::Entry(_) if self.is_standalone => true,
            // The name of a file could only be taken back under the lock of its directory.
            Node::Entry(inode) => self.is_settled_directory(&tree, inode),
        };
        if lasts {
            known.name(attr.ino);
        }
        self.collect_answers(known, attr.ino, pid);
        Ok(Some((attr, lasts)))
    }

    /// Whether an entry is a directory that does not come and go. A call that finds a cached name gone is repeated
    /// only once. Only empty directories are removed or renamed, and locks are all the time.
    fn is_settled_directory(&self, tree: &Tree, inode: Inode) -> bool {
        let is_old =
            |entry: &Arc<TreeEntry>| (self.clock)().saturating_sub(entry.mtime) >= SETTLED_AFTER;
        let is_lock = || tree.path_of(inode).is_none_or(|path| is_lock_path(&path));
        tree.children(inode).is_some_and(|children| {
            !children.is_empty() || tree.get(inode).is_some_and(is_old) && !is_lock()
        })
    }

    pub(super) fn lookup_in(
        &self,
        known: &mut Known,
        dir: u64,
        name: &[u8],
    ) -> Result<Option<Attr>, FsError> {
        check_name(name)?;
        let tree = self.snapshot();
        let parent = directory(known, &tree, dir)?;
        let inode = match name {
            b"." => parent,
            b".." => tree.get(parent).map_or(Inode::ROOT, |entry| entry.parent),
            _ => match find(&tree, parent, name) {
                None => return Ok(None),
                Some(Found::Virtual(entry)) => return Ok(Some(self.virtual_attr(entry, &tree))),
                Some(Found::Entry(entry)) => entry.inode,
            },
        };
        if let Some(ino) = known.current(inode).filter(|ino| known.is_contested(*ino)) {
            self.leave_to_readers(known, ino);
        }
        let ino = match inode {
            Inode::ROOT => ROOT_INO,
            inode => known.introduce(inode),
        };
        let attr = self
            .attr_in(known, ino)
            .inspect_err(|_| known.forget(ino, 1))?;
        // The kernel shows the number in this reply until it asks again. And it would keep the
        // attributes although they were dropped before it knew the inode.
        // On a standalone node, only a new access rule must not be missed, and the top directory guards the rest.
        let is_known = match tree.is_dir(inode) {
            true => self.is_standalone && parent != Inode::ROOT,
            false => self.is_standalone || known.is_confirmed(ino),
        };
        let lasting = attr.lasting && attr.ino == ino && is_known;
        Ok(Some(Attr {
            ino,
            lasting,
            ..attr
        }))
    }

    /// Looks up an entry that this node has made. If another node has removed it before the caller is
    /// answered, that gets a removed one: the call has succeeded all the same.
    pub(super) fn find_made(&self, known: &mut Known, dir: u64, name: &[u8], kind: Kind) -> Attr {
        match self.lookup_in(known, dir, name) {
            Ok(Some(attr)) if attr.kind == kind => return attr,
            Ok(Some(other)) => known.forget(other.ino, 1),
            Ok(None) | Err(_) => {}
        }
        let content = match kind {
            Kind::Directory => Content::Directory,
            Kind::File | Kind::Link => Content::File(Bytes::new()),
        };
        let inode = known.spare_entry();
        let entry = TreeEntry::new(
            inode,
            Inode::ROOT,
            0,
            0,
            (self.clock)(),
            name.into(),
            content,
        );
        let old = Retired {
            is_removed: true,
            ..Retired::new(&Arc::new(entry), name.to_vec())
        };
        let (ino, attr) = (known.introduce(inode), self.retired_attr(&old));
        known.retire(ino, old);
        known.unlist(ino);
        Attr {
            ino,
            kind,
            nlink: 1,
            ..attr
        }
    }
}

/// The directory with this inode number.
pub(super) fn directory(known: &Known, tree: &Tree, ino: u64) -> Result<Inode, FsError> {
    let Node::Entry(dir) = known.reachable(ino)? else {
        return Err(FsError::NotDirectory);
    };
    if tree.is_dir(dir) {
        return Ok(dir);
    }
    match tree.get(dir) {
        Some(_) => Err(FsError::NotDirectory),
        None => Err(FsError::Stale),
    }
}

/// Finds a name; virtual entries hide those of the tree.
pub(super) fn find<'a>(tree: &'a Tree, dir: Inode, name: &[u8]) -> Option<Found<'a>> {
    let computed = (dir == Inode::ROOT).then(|| Virtual::from_name(name));
    match computed.flatten() {
        Some(entry) => Some(Found::Virtual(entry)),
        None => tree.child(dir, name).map(Found::Entry),
    }
}

/// Path of a name in a directory, in the form used by operations.
pub(super) fn path_in(tree: &Tree, dir: Inode, name: &[u8]) -> Result<Bytes, FsError> {
    let dir = tree.path_of(dir).ok_or(FsError::Stale)?;
    Ok(Bytes::from(join(&dir, name)))
}

pub(super) fn check_name(name: &[u8]) -> Result<(), FsError> {
    if name.len() > MAX_NAME {
        return Err(FsError::NameTooLong);
    }
    Ok(())
}
