//! File attributes: reading them, and setting those that can be set.
//!
//! The inode number is the one in the database plus 1, unless it was renewed (`numbers`); virtual
//! files are at the top of the range.
//! Directories have size 0. Blocks are units of 512 bytes, rounded up. `statfs` reports 32768
//! blocks of 4096 bytes, 262144 files and a name length of 256. Free counts stop at 0.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use pmxcfs_client::access::modes::{dir_mode, link_mode};
use pmxcfs_core::memdb::{
    Inode, MAX_ENTRIES, MAX_FILE_SIZE, MAX_TOTAL_BYTES, Op, Tree, TreeEntry, is_lock_path, join,
};

use super::{
    Fs, FsError, Node, ROOT_INO, Virtual,
    cluster_id::check_entry,
    draft::changes_nothing,
    flush::Occasion,
    ino_of,
    known::{Known, Retired},
    open::OpenFile,
};

/// Block size for `statfs` in bytes.
const BLOCK: u64 = 4096;

/// Type of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Directory.
    Directory,
    /// Regular file.
    File,
    /// Symbolic link.
    Link,
}

/// Attributes of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attr {
    /// Inode number. Together with a name, the number by which the kernel is to know the entry.
    pub ino: u64,
    /// Always 0: a number is not used again while the kernel knows it.
    pub generation: u64,
    /// Type.
    pub kind: Kind,
    /// Size in bytes.
    pub size: u64,
    /// Permission bits.
    pub mode: u16,
    /// Link count: 0 if removed, 2 for a directory.
    pub nlink: u32,
    /// Group; the owner is root.
    pub gid: u32,
    /// Seconds since 1970, for all three times.
    pub mtime: u32,
    /// Whether the kernel may cache the attributes.
    pub lasting: bool,
}

/// A time to be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeChange {
    /// The current time.
    Now,
    /// Seconds since 1970, modulo 2^32.
    At(u32),
}

/// Attributes to set; `None` leaves one unchanged.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SetAttr {
    /// Permission bits, including special bits.
    pub mode: Option<u32>,
    /// Owner.
    pub uid: Option<u32>,
    /// Group.
    pub gid: Option<u32>,
    /// Length in bytes.
    pub size: Option<u64>,
    /// Access time: not stored, so setting it alone has no effect.
    pub atime: Option<TimeChange>,
    /// Modification time.
    pub mtime: Option<TimeChange>,
    /// ID of the calling process; 0 if unknown.
    pub pid: u32,
    /// Whether the process will set another mode right after this one.
    pub is_passing: bool,
    /// Whether the process is a program that copies files with their modes and owners.
    pub is_copying: bool,
}

/// Statistics of the whole file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stats {
    /// Total blocks.
    pub blocks: u64,
    /// Free blocks.
    pub free_blocks: u64,
    /// Maximum number of entries.
    pub files: u64,
    /// Free entries.
    pub free_files: u64,
    /// Block size in bytes.
    pub block_size: u32,
}

impl Fs {
    /// Attributes of an inode.
    ///
    /// # Errors
    /// [`FsError::Stale`] or [`FsError::NotFound`] if it is a directory that was removed, or unknown.
    pub(crate) fn getattr(&self, ino: u64) -> Result<Attr, FsError> {
        match Virtual::from_ino(ino) {
            Some(entry) => Ok(self.virtual_attr(entry, &self.snapshot())),
            None => self.attr_for_kernel(&mut self.known(), ino),
        }
    }

    /// Attributes for an answer whose inode number the kernel stores.
    pub(super) fn attr_for_kernel(&self, known: &mut Known, ino: u64) -> Result<Attr, FsError> {
        let attr = self.attr_in(known, ino)?;
        known.note_number(ino, attr.ino);
        Ok(attr)
    }

    pub(super) fn attr_in(&self, known: &Known, ino: u64) -> Result<Attr, FsError> {
        match (known.reachable(ino)?, known.retired(ino)) {
            (Node::Virtual(entry), _) => Ok(self.virtual_attr(entry, &self.snapshot())),
            (Node::Entry(Inode::ROOT), _) => Ok(self.root_attr()),
            (Node::Entry(inode), Some(old)) => {
                let mut attr = self.retired_attr(old);
                // Programs such as Postfix open a file again if it has changed or has no link. An append shows in the size.
                let is_latest = |new: &Arc<TreeEntry>| new.data() == old.latest().data();
                let is_linked =
                    inode == old.entry.inode && self.snapshot().get(inode).is_some_and(is_latest);
                attr.nlink *= u32::from(is_linked);
                Ok(attr)
            }
            (Node::Entry(inode), None) => {
                let tree = self.snapshot();
                let mut attr = self.entry_attr(&tree, tree.get(inode).ok_or(FsError::Stale)?);
                attr.ino = known.numbers.of(inode);
                attr.lasting &= !known.get(ino).is_some_and(|known| known.is_shared);
                Ok(attr)
            }
        }
    }

    /// Target of a symbolic link.
    ///
    /// # Errors
    /// [`FsError::Invalid`] if the entry is not a link.
    pub(crate) fn readlink(&self, ino: u64) -> Result<Bytes, FsError> {
        let Node::Virtual(entry) = Node::from_ino(ino) else {
            return Err(FsError::Invalid);
        };
        let target = entry.link_target(&self.node).ok_or(FsError::Invalid)?;
        Ok(Bytes::from(target))
    }

    /// Sets attributes and returns the resulting ones. Blocks if a time or a length is set.
    ///
    /// # Errors
    /// Any error of the change; [`FsError::NotPermitted`] for an owner or a mode that does not
    /// match the path.
    pub(crate) fn setattr(
        self: &Arc<Self>,
        ino: u64,
        handle: Option<u64>,
        set: &SetAttr,
    ) -> Result<Attr, FsError> {
        let now = self.getattr(ino)?;
        let node = self.node_to_change(ino, set.size.is_some())?;
        if let Node::Entry(inode) = node
            && (set.size.is_some() || set.mtime.is_some())
            && let Some(entry) = self.snapshot().get(inode)
        {
            check_entry(entry)?;
        }
        self.check_owner(node, set, &now)?;
        if let Some(mode) = set.mode {
            self.set_mode(node, &now, mode, set)?;
        }
        if set.size.is_none() && (set.uid, set.gid) != (None, None) {
            self.finish_draft(node);
        }
        if let Some(size) = set.size {
            self.set_size(node, handle, size)?;
        } else if let Some(time) = set.mtime {
            let mtime = match time {
                TimeChange::Now => (self.clock)(),
                TimeChange::At(mtime) => mtime,
            };
            let wants_release = set.atime == Some(TimeChange::At(0)) && mtime == 0;
            self.set_mtime(node, &now, mtime, wants_release)?;
        }
        // The change was made, even if a directory has been removed since.
        let mut attr = self.getattr(ino).unwrap_or(now);
        // The kernel accepts this answer even if a newer change has overtaken it.
        attr.lasting = false;
        Ok(attr)
    }

    /// Statistics of the whole file system.
    #[must_use]
    pub(crate) fn statfs(&self) -> Stats {
        let tree = self.snapshot();
        let blocks = MAX_TOTAL_BYTES / BLOCK;
        let used = tree.total_bytes() + self.open.claimed();
        Stats {
            blocks,
            free_blocks: blocks.saturating_sub(used.div_ceil(BLOCK)),
            files: MAX_ENTRIES,
            free_files: MAX_ENTRIES.saturating_sub(tree.entry_count()),
            block_size: u32::try_from(BLOCK).unwrap_or(u32::MAX),
        }
    }

    pub(super) fn root_attr(&self) -> Attr {
        Attr {
            ino: ROOT_INO,
            generation: 0,
            kind: Kind::Directory,
            size: 0,
            mode: dir_mode(b"", true),
            nlink: 2,
            gid: self.gid,
            mtime: 0,
            lasting: true,
        }
    }

    pub(super) fn virtual_attr(&self, entry: Virtual, tree: &Tree) -> Attr {
        let target = entry.link_target(&self.node);
        let (kind, size, mode) = match &target {
            Some(target) => (Kind::Link, target.len(), link_mode(self.is_writable())),
            None => {
                let text = entry.text(&*self.status, tree);
                (Kind::File, text.len(), entry.file_mode())
            }
        };
        Attr {
            ino: entry.ino(),
            generation: 0,
            kind,
            size: size as u64,
            mode,
            nlink: 1,
            gid: self.gid,
            mtime: 0,
            lasting: false,
        }
    }

    /// Attributes of an entry of `tree`.
    pub(super) fn entry_attr(&self, tree: &Tree, entry: &TreeEntry) -> Attr {
        let kind = if entry.is_dir() {
            Kind::Directory
        } else {
            Kind::File
        };
        let given = self.permissions(&Self::path_of(tree, entry), entry.is_dir());
        let mut attr = Attr {
            ino: ino_of(entry.inode),
            generation: 0,
            kind,
            size: u64::from(entry.size()),
            mode: given.mode,
            nlink: if kind == Kind::Directory { 2 } else { 1 },
            gid: given.gid,
            mtime: entry.mtime,
            lasting: given.is_settled,
        };
        if kind == Kind::File
            && let Some(open) = self.open.find(entry.inode)
        {
            let state = open.state();
            if let Some(draft) = state.draft.as_ref().filter(|draft| draft.left.is_some()) {
                attr.mode = draft.mode(attr.mode);
                attr.lasting = false;
            }
            if state.is_dirty() {
                attr.size = state.len() as u64;
                attr.mtime = state.mtime;
                attr.lasting = false;
            }
        }
        attr
    }

    pub(super) fn retired_attr(&self, old: &Retired) -> Attr {
        let written = old.written.as_ref().and_then(Weak::upgrade);
        let size = written.map(|open| open.state().len() as u64);
        let given = self.permissions(&old.path, old.entry.is_dir());
        Attr {
            ino: old.number,
            generation: 0,
            kind: Kind::File,
            size: size.unwrap_or(old.entry.size().into()),
            mode: given.mode,
            nlink: u32::from(!old.is_removed),
            gid: given.gid,
            mtime: old.entry.mtime,
            lasting: false,
        }
    }

    /// The path of an entry, which need not be in the tree any more.
    pub(super) fn path_of(tree: &Tree, entry: &TreeEntry) -> Vec<u8> {
        join(&tree.path_of(entry.parent).unwrap_or_default(), &entry.name)
    }

    /// The entry that attributes are set for.
    fn node_to_change(&self, ino: u64, sets_size: bool) -> Result<Node, FsError> {
        let mut known = self.known();
        match (known.retired(ino), known.get(ino)) {
            (Some(old), Some(it)) if old.is_removed && it.handles == 0 => Err(FsError::Stale),
            (Some(old), _) if sets_size && !old.is_removed => {
                self.revive(&mut known, ino);
                Ok(known.node(ino))
            }
            _ => Ok(known.node(ino)),
        }
    }

    /// Whether a mode or owner merely comes along with the content, so that nobody relies on its effect.
    fn is_incidental(&self, node: Node, set: &SetAttr) -> bool {
        let Node::Entry(inode) = node else {
            return false;
        };
        let is_writing = |open: Arc<OpenFile>| {
            let mut state = open.state();
            let handle = state.draft().map(|draft| draft.handle);
            let used = handle.and_then(|handle| state.handles.get(&handle));
            used.is_some_and(|it| it.opener == set.pid && !it.is_closed)
        };
        set.is_copying || self.open.find(inode).is_some_and(is_writing)
    }

    fn check_owner(&self, node: Node, set: &SetAttr, now: &Attr) -> Result<(), FsError> {
        let uid_ok = set.uid.is_none_or(|uid| uid == 0);
        let would_lose_readers = now.mode & 0o044 == 0o040;
        let gid_ok = set.gid.is_none_or(|gid| match gid {
            _ if gid == now.gid => true,
            0 => !would_lose_readers || self.is_incidental(node, set),
            // The C daemon accepts its group on every path.
            _ => gid == self.gid,
        });
        if uid_ok && gid_ok {
            return Ok(());
        }
        Err(FsError::NotPermitted)
    }

    /// Accepts a mode that promises nothing which the path does not give, or a more private one while no
    /// other node has the content of the file.
    fn set_mode(&self, node: Node, now: &Attr, mode: u32, set: &SetAttr) -> Result<(), FsError> {
        // The kernel includes the file type.
        let mode = mode & 0o7777;
        let tree = self.snapshot();
        let (inode, path) = match node {
            Node::Virtual(_) => (Inode::ROOT, Vec::new()),
            Node::Entry(inode) => (inode, tree.path_of(inode).unwrap_or_default()),
        };
        let root = tree.root_entry();
        let entry = tree.get(inode).map_or(&root, |entry| &**entry);
        let is_noted = self.reserved.has(entry, set.pid);
        let (rules, is_dir) = (self.access.rules(), now.kind == Kind::Directory);
        let changes_execution =
            !is_dir && (mode ^ u32::from(rules.grant(&path, false).mode)) & 0o111 != 0;
        if changes_execution && !is_noted && !self.is_incidental(node, set) {
            return Err(FsError::NotPermitted);
        }
        let changes_nothing = changes_nothing(&rules, &path, is_dir, mode);
        if let Some(open) = self.open.find(inode)
            && let Some(draft) = open.state().draft()
            && (changes_nothing || !draft.is_finished)
            && let Ok(bits) = u16::try_from(mode & 0o777)
            && mode & !0o777 == 0
        {
            draft.left = (!changes_nothing).then_some(bits);
            return Ok(());
        }
        if changes_nothing {
            return Ok(());
        }
        match now.kind {
            Kind::Directory if set.is_passing && !is_noted => {
                // Only once: any mode set after this one is meant to last.
                self.reserved.add(entry, set.pid);
                Ok(())
            }
            Kind::File if is_noted && inode != Inode::ROOT => Ok(()),
            _ => Err(FsError::NotPermitted),
        }
    }

    fn finish_draft(&self, node: Node) {
        if let Node::Entry(inode) = node
            && let Some(open) = self.open.find(inode)
            && let Some(draft) = open.state().draft()
        {
            draft.is_finished = true;
        }
    }

    fn set_mtime(
        self: &Arc<Self>,
        node: Node,
        now: &Attr,
        mtime: u32,
        wants_release: bool,
    ) -> Result<(), FsError> {
        let Node::Entry(inode) = node else {
            return Err(FsError::Immutable);
        };
        if inode == Inode::ROOT {
            // It has none; copies into the mount set it, and nothing depends on it.
            return Ok(());
        }
        let open = self.open.find(inode);
        if open.is_some_and(|open| open.state().keep_mtime(mtime)) {
            return Ok(self.backend.writable()?);
        }
        let path = self.snapshot().path_of(inode).map(Bytes::from);
        let Some(path) = path else {
            // The file was removed and is still open: the time is lost with the last handle.
            return Ok(());
        };
        let is_lock = now.kind == Kind::Directory && is_lock_path(&path);
        if !is_lock && mtime == now.mtime {
            return Ok(());
        }
        if is_lock && wants_release {
            self.backend.request_unlock(&path)?;
        }
        self.wait_for(|done| self.submit(Op::Mtime { path, mtime }, done))?;
        Ok(())
    }

    fn set_size(
        self: &Arc<Self>,
        node: Node,
        handle: Option<u64>,
        size: u64,
    ) -> Result<(), FsError> {
        let inode = match node {
            Node::Virtual(Virtual::Debug) => return Ok(()),
            Node::Virtual(_) => return Err(FsError::VirtualFile),
            Node::Entry(inode) => inode,
        };
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        if let Some(handle) = handle {
            return self.truncate_open(handle, size);
        }
        self.backend.writable()?;
        if size > MAX_FILE_SIZE as usize {
            return Err(FsError::TooLarge);
        }
        self.truncate_path(inode, size)
    }

    /// `truncate(2)`: one operation, which has the unpublished writes of the file too.
    fn truncate_path(self: &Arc<Self>, inode: Inode, size: usize) -> Result<(), FsError> {
        if let Some(open) = self.open.find(inode) {
            return self.publish(open, Occasion::Truncation(size));
        }
        let tree = self.snapshot();
        let entry = tree.get(inode).ok_or(FsError::Stale)?;
        if entry.is_dir() {
            return Err(FsError::IsDirectory);
        }
        let path = Bytes::from(tree.path_of(inode).ok_or(FsError::Stale)?);
        let mtime = (self.clock)();
        if entry.size() as usize != size {
            let op = Op::Write {
                path,
                offset: u32::try_from(size).map_err(|_| FsError::TooLarge)?,
                data: Bytes::new(),
                truncate: true,
            };
            self.wait_for(|done| self.submit(op, done))?;
        } else if entry.mtime != mtime {
            self.wait_for(|done| self.submit(Op::Mtime { path, mtime }, done))?;
        }
        Ok(())
    }
}
