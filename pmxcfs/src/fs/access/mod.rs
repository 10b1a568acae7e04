//! Who may read and execute: the rules of the tree that is shown, with this host's numbers for their groups.
//!
//! | module | task |
//! |---|---|
//! | `last` | keeps the last rules in the tree while their file is missing or empty |
//! | `groups` | looks up groups without stalling the daemon |
//!
//! Invariant: new rules apply, and the kernel has dropped the modes that they change, before their tree is shown.
//! So whoever takes a tree first and asks here afterwards never judges it by older rules.

mod groups;
mod last;
#[cfg(test)]
mod tests;

use std::sync::{Arc, RwLock};

use bytes::Bytes;
use corosync_os::locks::Unpoisoned as _;
use pmxcfs_client::access::modes::masked;
use pmxcfs_client::access::{Rules, find_group};
use pmxcfs_core::{
    access_rules::{Grant, is_blank, text_of},
    layout::{LAST_RULES, RULES},
    memdb::{Tree, TreeEntry},
};

use self::groups::{Find, Groups};
pub(super) use self::last::is_copy;
use super::{Fs, InvalidationQueue, Node};

/// The group and mode that this host shows for a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Permissions {
    pub(super) gid: u32,
    pub(super) mode: u16,
    /// Whether its group is known, so that the kernel may cache it.
    pub(super) is_settled: bool,
}

#[derive(Debug, Default)]
struct Loaded {
    /// The file of the rules and the copy of the last ones, in a tree of this generation.
    files: [Option<Arc<TreeEntry>>; 2],
    generation: u64,
    /// What `rules` was read from.
    text: Bytes,
    /// Whether that is not the content of their file.
    is_last: bool,
    rules: Arc<Rules>,
    changes: u64,
}

/// Decides who may read, for the mount, `pve2` and the watchers.
#[derive(Debug)]
pub(crate) struct Access {
    /// The group of paths without a rule.
    gid: u32,
    loaded: RwLock<Loaded>,
    groups: Arc<Groups>,
}

impl Access {
    /// Without rules, until [`Self::follow`] finds some.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn new(gid: u32) -> Arc<Self> {
        Self::with(gid, Box::new(find_group), Arc::default())
    }

    pub(super) fn of_mount(gid: u32, tree: &Tree, kernel: &Arc<InvalidationQueue>) -> Arc<Self> {
        let access = Self::with(gid, Box::new(find_group), Arc::clone(kernel));
        access.follow(tree);
        access
    }

    fn with(gid: u32, find: Find, kernel: Arc<InvalidationQueue>) -> Arc<Self> {
        Arc::new(Self {
            gid,
            loaded: RwLock::default(),
            groups: Groups::new(find, Box::new(move || kernel.all_attributes())),
        })
    }

    /// Takes the rules of a tree. Returns the earlier ones if their file has changed. Never waits.
    pub(crate) fn follow(&self, tree: &Tree) -> Option<Arc<Rules>> {
        let files = [RULES, LAST_RULES].map(|path| tree.find(path.as_bytes()));
        let loaded = self.loaded.read().unpoisoned();
        let is_continued = loaded.generation == tree.generation();
        let [has_same_file, has_same_copy] = [0, 1]
            .map(|at| files[at].map(Arc::as_ptr) == loaded.files[at].as_ref().map(Arc::as_ptr));
        if has_same_file && has_same_copy && (is_continued || loaded.text == text_of(tree)) {
            drop(loaded);
            if !is_continued {
                self.loaded.write().unpoisoned().generation = tree.generation();
            }
            return None;
        }
        let is_missing = files[0].is_none_or(|file| is_blank(&file.data()));
        let mut text = text_of(tree);
        // An older daemon removes the file without making a copy.
        if is_missing && is_continued && (has_same_copy || is_blank(&text)) && loaded.changes > 0 {
            text = loaded.text.clone();
        }
        let was_last = loaded.is_last;
        drop(loaded);
        let rules = Arc::new(Rules::parse(&text));
        let is_last = is_missing && !rules.0.is_empty();
        if is_last && !was_last {
            tracing::warn!("'{RULES}' is missing or empty; the last access rules apply");
        } else if was_last && !is_missing {
            tracing::info!("'{RULES}' has content again");
        }
        let names = rules.0.iter().map(|(_, rule)| &*rule.group);
        self.groups.reload(&names.collect());
        let mut loaded = self.loaded.write().unpoisoned();
        let new = Loaded {
            files: files.map(Option::<&_>::cloned),
            generation: tree.generation(),
            text,
            is_last,
            rules,
            changes: loaded.changes + 1,
        };
        Some(std::mem::replace(&mut *loaded, new).rules)
    }

    pub(crate) fn gid(&self) -> u32 {
        self.gid
    }

    pub(super) fn rules(&self) -> Arc<Rules> {
        Arc::clone(&self.loaded.read().unpoisoned().rules)
    }

    /// A number that changes whenever an answer of [`Self::may_read`] may have changed.
    pub(crate) fn changes(&self) -> u64 {
        let of_rules = self.loaded.read().unpoisoned().changes;
        of_rules + self.groups.changes()
    }

    /// Whether a user other than root who is in these groups may read a path. Waits, for a second at most, if its
    /// rule is new and the group is still being looked up.
    pub(crate) fn may_read(&self, path: &[u8], is_dir: bool, groups: &[u32]) -> bool {
        let rules = self.rules();
        let grant = rules.grant(path, is_dir);
        if let Some(name) = grant.group {
            self.groups.wait_once(name);
        }
        let Permissions { gid, mode, .. } = self.resolve(grant);
        mode & if groups.contains(&gid) { 0o040 } else { 0o004 } != 0
    }

    fn resolve(&self, Grant { group, mode }: Grant<'_>) -> Permissions {
        let gid = group.map_or(Some(self.gid), |name| self.groups.id(name));
        // In place of a missing group comes root's, with no more than everybody has.
        let without_group = mode & 0o707 | (mode & 0o007) << 3;
        Permissions {
            gid: gid.unwrap_or(0),
            mode: gid.map_or(without_group, |_| mode),
            is_settled: gid.is_some(),
        }
    }
}

impl Fs {
    pub(crate) fn access(&self) -> &Arc<Access> {
        &self.access
    }

    /// The group and mode that a path has now.
    pub(super) fn permissions(&self, path: &[u8], is_dir: bool) -> Permissions {
        let given = self.access.resolve(self.access.rules().grant(path, is_dir));
        Permissions {
            mode: masked(given.mode, self.is_writable()),
            ..given
        }
    }

    /// The group of an inode, if it is missing and being looked up: call [`Self::await_group`] before its attributes
    /// are shown. The kernel asks for those before it denies anything, so no other call has to wait.
    pub(crate) fn pending_group(&self, ino: u64) -> Option<String> {
        let rules = Some(self.access.rules()).filter(|rules| !rules.0.is_empty())?;
        let Node::Entry(inode) = self.known().node(ino) else {
            return None;
        };
        let tree = self.snapshot();
        let name = rules
            .grant(&tree.path_of(inode)?, tree.is_dir(inode))
            .group?;
        self.access.groups.refresh(name).then(|| name.to_owned())
    }

    /// Blocks until the lookup of a group has finished, for a second at most.
    pub(crate) fn await_group(&self, name: &str) {
        self.access.groups.wait(name);
    }
}
