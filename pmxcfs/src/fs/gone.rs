//! Takes from the kernel the cached name of a directory that another node has removed or renamed.
//!
//! Most calls ask for the attributes of such a directory, get `ESTALE`, and look the name up again. But one that
//! wants to write or delete a file of that name gets `EISDIR` from the kernel alone. So the name is invalidated at
//! once. That needs the lock of its parent, which the publishing thread must not wait for. Instead, that thread drops
//! the parent's attributes: every path through the parent then asks for them, and is answered when the name is gone.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use corosync_os::locks::Unpoisoned as _;
use pmxcfs_client::clock;
use pmxcfs_core::{
    memdb::{Inode, Tree, TreeEntry},
    timing::KERNEL_CACHE,
};

use super::{
    Fs, InvalidationQueue, Node, ROOT_INO,
    known::{GoneNames, Known},
};

/// How long the kernel caches a name in a cluster. No call waits longer, since it may hold the parent's lock itself.
pub(crate) const NAME_LIFETIME: Duration = KERNEL_CACHE;

impl Known {
    /// How long a call through a directory may still have to wait.
    pub(super) fn wait_for_names(&self, dir: u64) -> Option<Duration> {
        let until = self.gone.get(&dir)?.until;
        until.checked_duration_since(clock::monotonic())
    }
}

impl Fs {
    /// Names to invalidate at once, by the kernel's inode of their directory.
    pub(crate) fn gone_names(&self) -> &Arc<InvalidationQueue> {
        &self.gone_names
    }

    /// A directory of `tree` has lost its name, which the kernel may have cached.
    pub(super) fn note_gone(&self, known: &mut Known, old: &TreeEntry, tree: &Arc<Tree>) {
        let dir = match old.parent {
            _ if self.is_standalone => None,
            Inode::ROOT => Some(ROOT_INO),
            parent => known.current(parent),
        };
        let Some(dir) = dir else { return };
        let mut names = known
            .gone
            .remove(&dir)
            .map_or_else(BTreeSet::new, |it| it.names);
        names.insert(Arc::clone(&old.name));
        let until = clock::monotonic() + NAME_LIFETIME;
        known.gone.insert(dir, GoneNames { names, until });
        known.drop_attributes(dir);
        self.gone_names.name(dir, Arc::clone(&old.name), tree);
    }

    /// Has `invalidate` called for each such name. It may wait.
    pub(crate) fn drop_gone_names(&self, invalidate: impl Fn(u64, &[u8])) {
        let mut known = self.known();
        while let Some((&dir, gone)) = known.gone.first_key_value() {
            let Some(name) = gone.names.first().cloned() else {
                known.gone.remove(&dir);
                self.names_dropped.notify_all();
                continue;
            };
            // Another directory of that name may be in use, and `ESTALE` leads to it.
            let is_directory = matches!(known.node(dir), Node::Entry(parent)
                if self.snapshot().child(parent, &name).is_some_and(|it| it.is_dir()));
            drop(known);
            if !is_directory {
                invalidate(dir, &name);
            }
            known = self.known();
            if let Some(gone) = known.gone.get_mut(&dir) {
                gone.names.remove(&name);
            }
        }
    }

    /// Blocks until the kernel has no such name in a directory, for [`NAME_LIFETIME`] at most.
    pub(crate) fn await_names(&self, dir: u64) {
        let known = self.known();
        let left = known.wait_for_names(dir).unwrap_or_default();
        let is_pending = |known: &mut Known| known.gone.contains_key(&dir);
        let waited = self
            .names_dropped
            .wait_timeout_while(known, left, is_pending);
        drop(waited.unpoisoned());
    }
}
