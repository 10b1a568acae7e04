//! The inodes that the kernel knows, and what it may have cached of each.
//!
//! The kernel keeps one size and one set of pages per inode, for all of its readers. So when another
//! node changes a file, its inode is *retired*: it keeps the old version for those who have it open
//! or are about to, and the next lookup gets a new one. Nothing has to be taken out of the kernel's
//! cache for that, except a name with a lifetime. `stat` shows the same number for both.
//!
//! An inode through which this node writes cannot be retired. It becomes *shared* instead: its
//! attributes get no lifetime, and new readers bypass its pages.
//!
//! Invariants:
//! * an inode is recorded before the reply that introduces it, under the same lock under which
//!   trees are shown: a reply is either of the new tree, or its inode is dealt with;
//! * a retired file cannot be reached by a call that begins afterwards. So whoever asks for it has
//!   found it before, and gets the old version instead of an error.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use super::{
    FsError, Node, ino_of,
    open::{FileHandle, OpenFile, can_write},
};
use crate::{
    clock,
    memdb::{Inode, TreeEntry},
};

/// Numbers for further inodes of an entry count down from here, below those of virtual entries.
const SPARE_MAX: u64 = u64::MAX - 1024;

/// After so many lookups of one version, the name of a file gets a lifetime. Taking one back costs the
/// kernel all its names, which is not worth it for a file that changes about as often as it is read.
const BUSY_LOOKUPS: u64 = 4;

/// How long a name may be cached after the reply. Far beyond its lifetime, which only starts when the
/// process that asked is scheduled again.
const NAME_CACHED_MAX: Duration = Duration::from_secs(60);

/// Notifications that take no lock in the kernel for which a caller of the file system could wait.
pub(crate) trait Kernel: fmt::Debug + Send {
    /// Drops the attributes of an inode, and ignores those in replies that are under way.
    fn drop_attributes(&self, ino: u64);
    /// Drops all names, those in replies that are under way too; false if the kernel cannot.
    fn drop_names(&self) -> bool;
}

/// What a retired inode shows.
#[derive(Clone, Debug)]
pub(super) struct Retired {
    pub(super) entry: Arc<TreeEntry>,
    pub(super) mode: u16,
    /// Whether the entry is gone from the tree.
    pub(super) is_removed: bool,
    /// The open file, if it was removed while it was written: that has the content.
    pub(super) written: Option<Weak<OpenFile>>,
    /// A longer version, which is read already. Its length is shown once the kernel has dropped the
    /// last page, whose end it has filled with zeros.
    pub(super) longer: Option<Arc<TreeEntry>>,
}

impl Retired {
    pub(super) fn new(entry: &Arc<TreeEntry>, mode: u16) -> Self {
        Self {
            entry: Arc::clone(entry),
            mode,
            is_removed: false,
            written: None,
            longer: None,
        }
    }

    /// The version to read.
    pub(super) fn latest(&self) -> &Arc<TreeEntry> {
        self.longer.as_ref().unwrap_or(&self.entry)
    }
}

/// An inode of the kernel.
#[derive(Debug)]
pub(super) struct KnownInode {
    pub(super) inode: Inode,
    /// How often it was returned to the kernel, minus what that has forgotten.
    lookups: u64,
    pub(super) handles: usize,
    /// Those of the handles that can write.
    pub(super) writers: usize,
    /// Those that read its pages.
    pub(super) page_readers: usize,
    pub(super) retired: Option<Retired>,
    pub(super) is_shared: bool,
    /// When its name last got a lifetime, and how often all names had been dropped by then.
    named: Option<(Instant, u64)>,
}

/// The kernel's inodes, by number and by the entry that they stand for.
#[derive(Debug, Default)]
pub(super) struct Known {
    inodes: BTreeMap<u64, KnownInode>,
    /// The inodes of each entry that is in the tree.
    of_entry: BTreeSet<(Inode, u64)>,
    /// The one of them that lookups get.
    current: BTreeMap<Inode, u64>,
    spares: u64,
    kernel: Option<Box<dyn Kernel>>,
    can_drop_names: bool,
    names_dropped: u64,
}

impl Known {
    pub(super) fn attach(&mut self, kernel: Option<Box<dyn Kernel>>) {
        self.can_drop_names = kernel.as_ref().is_some_and(|kernel| kernel.drop_names());
        self.kernel = kernel;
    }

    pub(super) fn get(&self, ino: u64) -> Option<&KnownInode> {
        self.inodes.get(&ino)
    }

    pub(super) fn get_mut(&mut self, ino: u64) -> Option<&mut KnownInode> {
        self.inodes.get_mut(&ino)
    }

    pub(super) fn retired(&self, ino: u64) -> Option<&Retired> {
        self.get(ino)?.retired.as_ref()
    }

    /// What an inode stands for, retired or not.
    pub(super) fn node(&self, ino: u64) -> Node {
        let known = self.get(ino).map(|known| Node::Entry(known.inode));
        known.unwrap_or_else(|| Node::from_ino(ino))
    }

    /// Like [`Self::node`], but a retired directory is an error.
    pub(super) fn reachable(&self, ino: u64) -> Result<Node, FsError> {
        match self.retired(ino) {
            // The call may have come by a cached name, and must look that up again.
            Some(old) if old.entry.is_dir() && self.was_named(ino) => Err(FsError::Stale),
            Some(old) if old.entry.is_dir() => Err(FsError::NotFound),
            _ => Ok(self.node(ino)),
        }
    }

    /// The inode that lookups of an entry get, if the kernel has it.
    pub(super) fn current(&self, inode: Inode) -> Option<u64> {
        self.current.get(&inode).copied()
    }

    /// All inodes of an entry.
    pub(super) fn all_of(&self, inode: Inode) -> Vec<u64> {
        let range = self.of_entry.range((inode, 0)..=(inode, u64::MAX));
        range.map(|(_, ino)| *ino).collect()
    }

    /// All entries of the tree that the kernel knows.
    pub(super) fn entries(&self) -> BTreeSet<Inode> {
        self.of_entry.iter().map(|(inode, _)| *inode).collect()
    }

    /// Whether an entry is open for writing.
    pub(super) fn is_written(&self, inode: Inode) -> bool {
        let mut range = self.of_entry.range((inode, 0)..=(inode, u64::MAX));
        range.any(|(_, ino)| self.get(*ino).is_some_and(|known| known.writers > 0))
    }

    /// Records that an entry is about to be returned to the kernel; returns its inode.
    pub(super) fn introduce(&mut self, inode: Inode) -> u64 {
        let ino = self.current(inode).unwrap_or_else(|| self.add(inode));
        if let Some(known) = self.get_mut(ino) {
            known.lookups += 1;
        }
        ino
    }

    /// An inode for an entry that is in no tree.
    pub(super) fn spare_entry(&mut self) -> Inode {
        self.spares += 1;
        Inode(SPARE_MAX - self.spares)
    }

    fn add(&mut self, inode: Inode) -> u64 {
        let mut ino = ino_of(inode);
        while self.inodes.contains_key(&ino) {
            ino = SPARE_MAX - self.spares;
            self.spares += 1;
        }
        let known = KnownInode {
            inode,
            lookups: 0,
            handles: 0,
            writers: 0,
            page_readers: 0,
            retired: None,
            // The kernel does not know what is written through another inode.
            is_shared: self.is_written(inode),
            named: None,
        };
        self.inodes.insert(ino, known);
        self.of_entry.insert((inode, ino));
        self.current.insert(inode, ino);
        ino
    }

    /// The kernel has dropped references to an inode.
    pub(super) fn forget(&mut self, ino: u64, times: u64) {
        let Some(known) = self.get_mut(ino) else {
            return;
        };
        known.lookups = known.lookups.saturating_sub(times);
        if known.lookups == 0 && known.handles == 0 {
            self.unlist(ino);
            self.inodes.remove(&ino);
        }
    }

    pub(super) fn opened(&mut self, handle: &FileHandle) {
        if let Some(known) = self.get_mut(handle.ino) {
            known.handles += 1;
            known.writers += usize::from(can_write(handle.flags));
            known.page_readers += usize::from(handle.reads_pages);
        }
    }

    pub(super) fn closed(&mut self, handle: &FileHandle) {
        if let Some(known) = self.get_mut(handle.ino) {
            known.handles = known.handles.saturating_sub(1);
            known.writers = known.writers.saturating_sub(can_write(handle.flags).into());
            known.page_readers = known.page_readers.saturating_sub(handle.reads_pages.into());
        }
        self.forget(handle.ino, 0);
    }

    /// From here on the inode shows `old`, and lookups get another one.
    pub(super) fn retire(&mut self, ino: u64, old: Retired) {
        if let Some(known) = self.inodes.get_mut(&ino) {
            known.retired.get_or_insert(old);
        }
        self.supersede(ino);
    }

    /// From here on lookups get another inode.
    pub(super) fn supersede(&mut self, ino: u64) {
        if let Some(known) = self.inodes.get(&ino)
            && self.current.get(&known.inode) == Some(&ino)
        {
            self.current.remove(&known.inode);
        }
    }

    /// The inode has nothing to do with an entry of the tree any more.
    pub(super) fn unlist(&mut self, ino: u64) {
        if let Some(known) = self.inodes.get(&ino) {
            self.of_entry.remove(&(known.inode, ino));
        }
        self.supersede(ino);
    }

    /// The content of an entry differs from what the kernel has seen being written.
    pub(super) fn share(&mut self, inode: Inode) {
        for ino in self.all_of(inode) {
            if let Some(known) = self.get_mut(ino)
                && known.retired.is_none()
                && !std::mem::replace(&mut known.is_shared, true)
            {
                self.drop_attributes(ino);
            }
        }
    }

    /// Whether the name of a file can and should get a lifetime.
    pub(super) fn is_busy(&self, ino: u64) -> bool {
        let is_busy = |known: &KnownInode| known.lookups >= BUSY_LOOKUPS && !known.is_shared;
        self.can_drop_names && self.get(ino).is_some_and(is_busy)
    }

    /// The name of an inode is about to get a lifetime.
    pub(super) fn name(&mut self, ino: u64) {
        let named = (clock::monotonic(), self.names_dropped);
        if let Some(known) = self.get_mut(ino) {
            known.named = Some(named);
        }
    }

    /// Whether the kernel may find an inode by name without asking.
    pub(super) fn is_named(&self, ino: u64) -> bool {
        let named = self.get(ino).and_then(|known| known.named);
        named.is_some_and(|(_, dropped)| dropped == self.names_dropped) && self.was_named(ino)
    }

    /// Whether a call that is under way may have done so.
    pub(super) fn was_named(&self, ino: u64) -> bool {
        let named = self.get(ino).and_then(|known| known.named);
        named.is_some_and(|(at, _)| clock::monotonic() - at < NAME_CACHED_MAX)
    }

    /// Makes sure that the kernel asks before it finds a file by name again.
    pub(super) fn drop_name(&mut self, ino: u64) {
        if self.is_named(ino) && self.kernel.as_ref().is_some_and(|it| it.drop_names()) {
            self.names_dropped += 1;
        }
    }

    pub(super) fn drop_attributes(&self, ino: u64) {
        if let Some(kernel) = &self.kernel {
            kernel.drop_attributes(ino);
        }
    }
}
