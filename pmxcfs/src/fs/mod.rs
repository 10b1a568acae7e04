//! The rules of the mounted file system, independent of the kernel's protocol.
//!
//! Owns: names and inode numbers as the kernel sees them, modes by path, virtual entries, open
//! files with their pending edits, and the queue of invalidations for the kernel. Does not own: the
//! tree (read through [`Backend::snapshot`], changed through [`Backend::propose`]), and any I/O.
//!
//! Invariants:
//! * reads use a published snapshot and never wait for a change;
//! * an appending write is one operation, which is applied when it returns (`write`, `pages`). Other writes are published
//!   with one operation per close or fsync (`flush`);
//! * a program's own temporary file stays on this node until it is renamed, so that its save is one operation (`save`);
//! * the writes to a file take effect in the order in which they were made, through whichever handles (`unpublished`);
//! * a tree is shown, to the kernel and to `pve2`, only when nothing that the kernel has cached can
//!   contradict it (`known`, `observe`). That takes no lock in the kernel, so it never waits.
//!
//! Lock order: `known` before the locks of `open`; `shown` last.
//!
//! These details differ from the C daemon on purpose:
//!
//! - A rewrite that does not change the content sends only the new time. A `utime`, `truncate` or
//!   rewrite that changes neither content nor time sends nothing, except for locks.
//! - `.vmlist` and `.version` are sorted.
//! - Tags, users and backslashes in `.clusterlog` are escaped, so they cannot break the JSON.
//! - `st_blocks` counts 512 bytes instead of 4096, and `statfs` does not wrap below zero.
//! - Inode numbers are stable, unless a descriptor keeps old content (`numbers`), and `readdir` gives
//!   the types of virtual files.
//! - After `rewinddir`, a listing has the current entries instead of the old ones. Entries that are
//!   deleted after the start of a listing are left out.
//! - `utime` with only one of the two times sets the modification time, where the C daemon ignores
//!   the call.
//! - Shared mappings work, where the C daemon fails them with `ENODEV`.
//! - A plain `O_CREAT` that loses a race opens the file instead of failing with `EEXIST`.
//! - An offset or length beyond 32 bits fails with `EFBIG`. In a cluster, the C daemon cuts it short, and
//!   so empties or overwrites the file.
//! - An open file that is replaced or deleted leaves no `.fuse_hidden...` on the nodes.

mod access;
mod answers;
mod attr;
mod change;
mod closes;
mod cluster_id;
mod contest;
mod directory;
mod draft;
mod error;
mod files;
mod flush;
mod gone;
mod invalidations;
mod known;
mod late;
mod link;
mod listing;
mod names;
mod numbers;
mod observe;
mod open;
mod pages;
mod pending_writes;
mod redirection;
mod save;
mod temporary;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod unpublished;
mod virt;
mod write;

use std::{
    fmt,
    sync::{Arc, Condvar, Mutex, MutexGuard, RwLock},
};

pub(crate) use access::Access;
pub(crate) use attr::{Attr, Kind, SetAttr, TimeChange};
pub(crate) use change::ChangeDone;
pub use closes::FlushProbe;
pub(crate) use contest::{Contested, Halt};
pub use error::FsError;
pub(crate) use files::{OpenRequest, Opened};
pub(crate) use flush::{FlushDone, Job};
pub(crate) use gone::NAME_LIFETIME;
pub(crate) use invalidations::{Invalidation, InvalidationQueue, NameBatch};
pub(crate) use known::Kernel;
pub(crate) use observe::{differences, differing_names};
pub(crate) use open::Lookalike;
#[cfg(test)]
use pending_writes::PendingWrites;
pub use virt::StatusSource;
pub(crate) use virt::{Virtual, vmlist};
pub(crate) use write::{Placement, WriteRequest};

use corosync_os::locks::Unpoisoned as _;
use corosync_os::memory::Peak;
use pmxcfs_core::{
    dcdb::Backend,
    memdb::{Inode, Tree},
};

/// Maximum length of a name in bytes.
pub(crate) const MAX_NAME: usize = 1024;

/// Inode number of the root, as the kernel knows it.
pub(crate) const ROOT_INO: u64 = 1;

/// Parameters of a file system.
pub struct FsConfig {
    /// The replicated tree.
    pub backend: Arc<dyn Backend>,
    /// Content of virtual files.
    pub status: Arc<dyn StatusSource>,
    /// Name of this node.
    pub node: String,
    /// Group of the entries that have no access rule.
    pub gid: u32,
    /// Returns the seconds since 1970.
    pub clock: fn() -> u32,
}

/// The mounted file system. Also a [`pmxcfs_core::dcdb::Observer`], to be attached to its backend.
pub struct Fs {
    backend: Arc<dyn Backend>,
    status: Arc<dyn StatusSource>,
    node: String,
    gid: u32,
    access: Arc<Access>,
    clock: fn() -> u32,
    open: open::OpenFiles,
    invalidations: Arc<InvalidationQueue>,
    changing: change::Changing,
    known: Mutex<known::Known>,
    /// Signalled when the last reader of an old version has closed it.
    closed: Condvar,
    /// Signalled for those who wait for the first temporary file, or for the end of the last.
    temporaries_changed: Condvar,
    gone_names: Arc<InvalidationQueue>,
    /// Signalled when the last of those in a directory has been invalidated.
    names_dropped: Condvar,
    /// The last tree that the observer has dealt with, and the temporary files of this node.
    shown: RwLock<Arc<Tree>>,
    is_standalone: bool,
    is_in_local_mode: bool,
    reserved: draft::ReservedNames,
    memory: Peak,
}

impl fmt::Debug for Fs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fs")
            .field("node", &self.node)
            .field("gid", &self.gid)
            .field("open", &self.open)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for FsConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FsConfig")
            .field("node", &self.node)
            .field("gid", &self.gid)
            .finish_non_exhaustive()
    }
}

impl Fs {
    /// Creates a file system on top of a backend.
    #[must_use]
    pub fn new(config: FsConfig) -> Self {
        let (tree, invalidations) = (config.backend.snapshot(), Arc::default());
        Self {
            access: Access::of_mount(config.gid, &tree, &invalidations),
            shown: RwLock::new(tree),
            backend: config.backend,
            status: config.status,
            node: config.node,
            gid: config.gid,
            clock: config.clock,
            open: open::OpenFiles::default(),
            invalidations,
            changing: change::Changing::default(),
            known: Mutex::default(),
            closed: Condvar::new(),
            temporaries_changed: Condvar::new(),
            gone_names: Arc::default(),
            names_dropped: Condvar::new(),
            is_standalone: false,
            is_in_local_mode: false,
            reserved: draft::ReservedNames::default(),
            memory: Peak::default(),
        }
    }

    /// For a backend without other nodes: the kernel may cache more, and for longer.
    #[must_use]
    pub fn standalone(self) -> Self {
        Self {
            is_standalone: true,
            ..self
        }
    }

    pub(crate) fn is_standalone(&self) -> bool {
        self.is_standalone
    }

    /// Connects the kernel before its first request, or disconnects it.
    pub(crate) fn attach(&self, kernel: Option<Arc<dyn Kernel>>) {
        let mut known = self.known();
        if kernel.is_some() {
            // Trees may have been published before this became their observer.
            self.show(&mut known, self.backend.snapshot());
        }
        known.attach(kernel);
    }

    /// Gives new inode numbers to the files among these paths, of which programs have broken descriptors.
    pub(crate) fn renumber_files(&self, paths: impl Iterator<Item = Vec<u8>>) {
        let tree = self.snapshot();
        for path in paths {
            if let Some(file) = tree.find(&path).filter(|entry| !entry.is_dir()) {
                self.known().renumber(file.inode);
            }
        }
    }

    /// See [`Backend::catch_up`].
    pub(crate) fn catch_up(&self) {
        self.backend.catch_up();
    }

    /// See [`Backend::may_cache`].
    pub(crate) fn may_cache(&self) -> bool {
        self.backend.may_cache()
    }

    /// Invalidations for the kernel.
    #[must_use]
    pub(crate) fn invalidations(&self) -> &Arc<InvalidationQueue> {
        &self.invalidations
    }

    /// The last published tree that every access to the mount sees, with the temporary files of this node.
    #[must_use]
    pub(crate) fn snapshot(&self) -> Arc<Tree> {
        Arc::clone(&self.shown.read().unpoisoned())
    }

    /// Stores, publishes and answers submitted changes that are waiting for it.
    pub(crate) fn commit_submitted(&self) {
        self.backend.commit_submitted();
    }

    /// Whether a change of this node is in progress in a directory, so that the kernel holds the
    /// lock of that directory.
    #[must_use]
    pub(crate) fn is_changing(&self, dir: u64) -> bool {
        self.changing.contains(dir)
    }

    /// Handles a FORGET: the kernel has dropped `times` references to an inode.
    pub(crate) fn forget(&self, ino: u64, times: u64) {
        self.known().forget(ino, times);
    }

    fn show(&self, known: &mut known::Known, tree: Arc<Tree>) {
        self.follow_rules(known, &tree);
        let tree = self.with_temporaries(known, tree);
        let mut shown = self.shown.write().unpoisoned();
        let _freed_without_lock = std::mem::replace(&mut *shown, tree);
        drop(shown);
    }

    /// Takes the rules of a tree that is about to be shown, and takes from the kernel the modes that they change.
    fn follow_rules(&self, known: &mut known::Known, tree: &Tree) {
        let Some(old) = self.access.follow(tree) else {
            return;
        };
        self.restore_last_rules(tree);
        let new = self.access.rules();
        for inode in known.entries() {
            let (path, is_dir) = (tree.path_of(inode).unwrap_or_default(), tree.is_dir(inode));
            if old.grant(&path, is_dir) != new.grant(&path, is_dir) {
                let all = known.all_of(inode);
                all.into_iter().for_each(|ino| known.drop_attributes(ino));
            }
        }
    }

    fn known(&self) -> MutexGuard<'_, known::Known> {
        self.known.lock().unpoisoned()
    }

    /// The directory that the kernel knows by this number.
    fn directory(&self, tree: &Tree, ino: u64) -> Result<Inode, FsError> {
        names::directory(&self.known(), tree, ino)
    }

    fn is_writable(&self) -> bool {
        self.backend.writable().is_ok()
    }
}

/// An entry, identified by the kernel's inode number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Node {
    /// The root, a file or a directory of the tree.
    Entry(Inode),
    /// A virtual entry.
    Virtual(Virtual),
}

impl Node {
    fn from_ino(ino: u64) -> Self {
        match Virtual::from_ino(ino) {
            Some(entry) => Self::Virtual(entry),
            None => Self::Entry(Inode(ino.wrapping_sub(1))),
        }
    }
}

/// The inode number that `stat` shows for an entry of the tree, until a descriptor is left behind with
/// old content. The kernel knows the entry by the same number, unless that is in use, or the entry has
/// replaced another.
#[must_use]
pub(crate) fn ino_of(inode: Inode) -> u64 {
    inode.0.wrapping_add(1)
}

#[cfg(test)]
mod tests;
