//! Follows the published trees: updates open files, and takes from the kernel what would contradict
//! a tree before that is shown. Runs on the publishing thread, so it must not block.
//!
//! | what the kernel has cached | why it does no harm |
//! |---|---|
//! | a missing name, the name of a file | it had no lifetime |
//! | the name of a directory | its attributes are dropped; asking for them fails with `ESTALE`, and the kernel looks up the name again. Calls that do not ask wait until the name is dropped (`gone`) |
//! | attributes and pages | the attributes are dropped, and the inode is retired or shared (`known`) |
//!
//! All of it is done when [`Observer::published`] returns, so [`Observer::when_seen`] has nothing to
//! wait for. What is queued only serves descriptors that are open already, and frees memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use imbl::ordmap::DiffItem;
use pmxcfs_core::{
    dcdb::{Applied, Observer, Step},
    memdb::{Change, Content, Inode, Name, Tree, TreeEntry},
};

use super::{
    Fs, Invalidation, ROOT_INO,
    access::is_copy,
    ino_of,
    known::{Known, Retired},
    open::RemovedBy,
};

impl Observer for Fs {
    fn published(&self, old: &Arc<Tree>, new: &Arc<Tree>, step: Step<'_>) {
        let mut known = self.known();
        let mut follower = Follower {
            fs: self,
            known: &mut known,
            tree: old,
        };
        match step {
            Step::Changes(changes) => {
                let mut before = Before::new(old);
                for applied in changes {
                    follower.change(&before, applied);
                    before.follow(&applied.change);
                }
            }
            Step::Replaced => follower.replacement(new),
        }
        self.show(&mut known, Arc::clone(new));
        drop(known);
        self.memory.observe(new.total_bytes() + self.open.claimed());
    }

    fn writability_changed(&self) {
        self.invalidations.all_attributes();
    }
}

impl Fs {
    /// The kernel's inode for a directory, by the number that `stat` shows, if the kernel is to drop a
    /// name in it. In a cluster, one that exists again is up to date and may be in use.
    pub(crate) fn directory_to_notify(&self, ino: u64, name: &[u8]) -> Option<u64> {
        let dir = Inode(ino.wrapping_sub(1));
        match ino {
            _ if !self.is_standalone && self.snapshot().child(dir, name).is_some() => None,
            ROOT_INO => Some(ino),
            _ => self.known().current(dir),
        }
    }

    /// Follows a change of a temporary file, which is in no published tree. The caller shows the result.
    pub(super) fn follow_temporary(&self, known: &mut Known, change: Change, own: bool) {
        let (tree, author) = (&self.snapshot(), None);
        let applied = Applied {
            change,
            own,
            author,
        };
        Follower {
            fs: self,
            known,
            tree,
        }
        .change(&Before::new(tree), &applied);
    }

    /// Has the name of an entry dropped; `old` is a tree that has it.
    pub(super) fn queue_name(&self, entry: &TreeEntry, old: &Arc<Tree>) {
        let (dir, name) = (ino_of(entry.parent), Arc::clone(&entry.name));
        self.invalidations.name(dir, name, old);
    }

    /// Has `invalidate` called for each of the kernel's inodes that is concerned by a queued
    /// invalidation. It may wait.
    pub(crate) fn invalidate(
        &self,
        ino: u64,
        stale: Invalidation,
        invalidate: impl Fn(u64, Invalidation),
    ) {
        let invalidate = |ino, stale| self.disturbing(ino, None, || invalidate(ino, stale));
        let all = self.known().all_of(Inode(ino.wrapping_sub(1)));
        for ino in all {
            let known = self.known();
            let Some(it) = known.get(ino) else {
                continue;
            };
            // Who opens a shared inode later drops its pages.
            let drops_pages = it.page_readers > 0 || !it.is_shared;
            let longer = it.retired.as_ref().map(|old| old.longer.clone());
            let handles = it.handles;
            drop(known);
            match longer {
                None if drops_pages => invalidate(ino, stale),
                None => invalidate(ino, Invalidation::Attributes),
                Some(Some(longer)) if handles > 0 => {
                    invalidate(ino, Invalidation::Content);
                    let mut known = self.known();
                    if let Some(old) = known.get_mut(ino).and_then(|it| it.retired.as_mut()) {
                        old.longer.take_if(|it| Arc::ptr_eq(it, &longer));
                        old.entry = longer;
                    }
                }
                Some(_) => {}
            }
        }
    }
}

/// Deals with one published tree.
struct Follower<'a> {
    fs: &'a Fs,
    known: &'a mut Known,
    /// The tree before it.
    tree: &'a Arc<Tree>,
}

impl Follower<'_> {
    fn change(&mut self, before: &Before<'_>, applied: &Applied) {
        let (change, own) = (&applied.change, applied.own && !is_copy(applied));
        let mut vacant = None;
        if let Some(old) = change.delete.and_then(|inode| before.get(inode)) {
            let is_replaced = !own && change.upsert.as_ref().is_some_and(|it| same_name(old, it));
            vacant = self.removed(old, own, is_replaced);
            self.known.numbers.remove(old.inode);
        }
        if let Some(new) = &change.upsert {
            let old = before.get(new.inode);
            if own && old.is_none_or(|old| !same_name(old, new)) {
                self.fs.note_arrival(self.known, new);
            }
            match old {
                Some(old) if own => self.changed_here(old, new),
                Some(old) => self.changed_elsewhere(old, new),
                None => {}
            }
            if let Some(ino) = vacant {
                self.known.pass_on(ino, new.inode);
            } else if self.fs.is_standalone && !own && old.is_none_or(|old| !same_name(old, new)) {
                self.queue_name(new);
            }
        }
    }

    fn replacement(&mut self, tree: &Tree) {
        let reused = reused(self.tree, tree);
        let mut inodes = self.known.entries();
        inodes.extend(self.fs.open.all().iter().map(|open| open.inode()));
        let mut heirs = Vec::new();
        for inode in inodes {
            let Some(old) = self.tree.get(inode) else {
                continue;
            };
            match tree.get(inode) {
                Some(new) if !reused.contains(&inode) && new.is_dir() == old.is_dir() => {
                    self.changed_elsewhere(old, new);
                }
                _ => {
                    let heir = self.tree.path_of(inode).and_then(|path| tree.find(&path));
                    let heir = heir.filter(|heir| heir.is_dir() == old.is_dir());
                    heirs.extend(self.removed(old, false, heir.is_some()).zip(heir));
                }
            }
        }
        // Only now: an heir may have the number of another entry of the old tree.
        for (ino, heir) in heirs {
            self.known.pass_on(ino, heir.inode);
        }
        self.known.numbers.retain(tree);
        if self.fs.is_standalone {
            self.fs.invalidations.everything(self.tree);
        }
    }

    /// If another entry has taken the path, returns the inode that is to stand for that.
    fn removed(&mut self, old: &Arc<TreeEntry>, own: bool, is_replaced: bool) -> Option<u64> {
        let open = self.fs.open.find(old.inode);
        if let Some(open) = &open {
            let by = if own {
                RemovedBy::ThisNode
            } else {
                RemovedBy::OtherNode
            };
            open.state().gone.get_or_insert(by);
            self.fs.open.detach(open);
        }
        let written = open.filter(|open| {
            let state = open.state();
            state.can_be_written() || state.is_dirty()
        });
        let vacant = self.known.current(old.inode);
        // Writers stay with the removed file, and need the inode for it.
        let vacant = vacant.filter(|_| is_replaced && written.is_none());
        if let Some(ino) = vacant {
            self.known.unlist(ino);
            if old.is_dir() {
                self.known.drop_attributes(ino);
            } else {
                self.known.outdate(ino, self.retired(old));
            }
        }
        let all = self.known.all_of(old.inode);
        if !own && !all.is_empty() {
            self.queue_name(old);
        }
        if !own && old.is_dir() && all.iter().any(|ino| self.known.was_named(*ino)) {
            self.fs.note_gone(self.known, old, self.tree);
        }
        for ino in all {
            let is_written = written.is_some() && self.known.retired(ino).is_none();
            let retired = Retired {
                written: written.as_ref().map(Arc::downgrade),
                ..self.retired(old)
            };
            self.known.retire(ino, retired);
            self.known.unlist(ino);
            let Some(it) = self.known.get_mut(ino) else {
                continue;
            };
            it.is_shared |= is_written;
            if let Some(retired) = &mut it.retired {
                retired.is_removed = true;
            }
            // Its own change the kernel follows when it is answered, which in a cluster is later than
            // others learn of it.
            if own && self.fs.is_standalone {
                continue;
            }
            self.known.drop_attributes(ino);
        }
        vacant
    }

    fn changed_here(&mut self, old: &Arc<TreeEntry>, new: &Arc<TreeEntry>) {
        let same = same_content(old, new);
        let mut is_awaited = false;
        if let Some(open) = self.fs.open.find(new.inode) {
            let mut state = open.state();
            state.entry = Arc::clone(new);
            if !same {
                // This is the operation that a publication waits for: its edits are in the tree now, and
                // must not be applied a second time.
                is_awaited = state.unpublished.note_applied();
            }
            let differs = !same && state.rebuild();
            drop(state);
            if differs {
                self.fs.pages_are_stale(self.known, new.inode);
            }
        }
        if !same {
            self.known.renumber_for_readers(new);
        }
        if self.fs.is_standalone {
            return;
        }
        let all = self.known.all_of(new.inode);
        for &ino in &all {
            // The change may have come through another inode, or its caller may get `EBUSY`.
            if (same || all.len() > 1) && self.known.retired(ino).is_none() {
                self.known.drop_attributes(ino);
            }
        }
        if !same {
            if !is_awaited {
                self.fs.pages_are_stale(self.known, new.inode);
            }
            self.extend_retired(new);
        }
    }

    fn changed_elsewhere(&mut self, old: &Arc<TreeEntry>, new: &Arc<TreeEntry>) {
        let (all, open) = (self.known.all_of(new.inode), self.fs.open.find(new.inode));
        if all.is_empty() && open.is_none() {
            return;
        }
        let is_rewritten = !same_content(old, new) && old.content != new.content;
        let is_moved = !same_name(old, new);
        let is_written = self.known.is_written(new.inode);
        match open {
            Some(open) if is_rewritten => {
                // Without a writer, all inodes are retired below.
                let is_retired = |ino| !is_written || self.known.retired(ino).is_some();
                let is_left_behind = open.state().overwrite(new, is_retired);
                if is_left_behind {
                    self.known.renumber(new.inode);
                }
            }
            Some(open) => open.state().entry = Arc::clone(new),
            None => {}
        }
        if !is_rewritten && !is_moved && old.mtime == new.mtime {
            return;
        }
        for ino in all {
            if new.is_dir() && is_moved && self.known.was_named(ino) {
                self.known.retire(ino, self.retired(old));
                self.fs.note_gone(self.known, old, self.tree);
            }
            if !new.is_dir() && !is_written && (is_rewritten || is_moved) {
                self.known.outdate(ino, self.retired(old));
            } else {
                self.known.drop_attributes(ino);
            }
            if is_moved && !self.fs.is_standalone {
                // A kernel that finds one inode under both names takes the same rename for done.
                self.known.supersede(ino);
            }
        }
        if is_moved {
            self.queue_name(old);
        }
        if is_written && (is_rewritten || is_moved) {
            self.known.share(new.inode);
        }
        if is_rewritten {
            if is_written {
                self.fs.pages_are_stale(self.known, new.inode);
            }
            self.known.renumber_for_readers(new);
            self.extend_retired(new);
        }
    }

    /// Lets readers of earlier versions see what was appended.
    fn extend_retired(&mut self, new: &Arc<TreeEntry>) {
        for ino in self.known.all_of(new.inode) {
            if let Some(it) = self.known.get_mut(ino).filter(|it| it.handles > 0)
                && let Some(old) = &mut it.retired
                && old.entry.inode == new.inode
                && old.grows_into(new)
            {
                old.longer = Some(Arc::clone(new));
                let ino = ino_of(new.inode);
                self.fs
                    .invalidations
                    .inode(ino, Invalidation::Attributes, self.tree);
            }
        }
    }

    fn retired(&self, old: &Arc<TreeEntry>) -> Retired {
        Retired {
            number: self.known.numbers.of(old.inode),
            ..Retired::new(old, Fs::path_of(self.tree, old))
        }
    }

    fn queue_name(&self, entry: &TreeEntry) {
        self.fs.queue_name(entry, self.tree);
    }
}

/// Entries as they were before each change of a batch: those of the tree before the batch, updated
/// by each change. A name may exist only during part of a batch, and still be cached.
struct Before<'a> {
    tree: &'a Arc<Tree>,
    since: BTreeMap<Inode, Arc<TreeEntry>>,
}

impl<'a> Before<'a> {
    fn new(tree: &'a Arc<Tree>) -> Self {
        Self {
            tree,
            since: BTreeMap::new(),
        }
    }

    fn get(&self, inode: Inode) -> Option<&Arc<TreeEntry>> {
        self.since.get(&inode).or_else(|| self.tree.get(inode))
    }

    fn follow(&mut self, change: &Change) {
        if let Some(entry) = &change.upsert {
            self.since.insert(entry.inode, Arc::clone(entry));
        }
    }
}

fn same_name(a: &TreeEntry, b: &TreeEntry) -> bool {
    a.parent == b.parent && a.name == b.name
}

/// Whether two entries are known to have the same content, without comparing the bytes.
fn same_content(a: &TreeEntry, b: &TreeEntry) -> bool {
    match (&a.content, &b.content) {
        (Content::File(a), Content::File(b)) => a.as_ptr() == b.as_ptr() && a.len() == b.len(),
        (Content::Sparse(a), Content::Sparse(b)) => a == b,
        (Content::Directory, Content::Directory) => true,
        _ => false,
    }
}

/// Inodes that are one entry in the old tree and another one in the new tree.
///
/// Two trees that have diverged use the same inodes for different files. Up to the last change
/// whose entry is the same in both, they share one history, and an inode is the same entry. For
/// later changes that is unknown, so they count as different unless they have the same path: it is safer
/// to treat an open file as removed than to confuse it with another.
fn reused(old: &Tree, new: &Tree) -> BTreeSet<Inode> {
    let in_both = old.entries().iter().filter(|(inode, entry)| {
        let other = new.get(**inode);
        other.is_some_and(|other| Arc::ptr_eq(entry, other) || *entry == other)
    });
    let common = in_both.map(|(_, entry)| entry.version).max().unwrap_or(0);
    let differ = old
        .entries()
        .diff(new.entries())
        .filter_map(|item| match item {
            DiffItem::Update { old, new } if old.0.0 > common && !same_name(old.1, new.1) => {
                Some(*old.0)
            }
            _ => None,
        });
    differ.collect()
}

/// Inode numbers of all entries that differ between two trees, as the kernel knows them, with what
/// must be invalidated.
#[must_use]
pub(crate) fn differences(old: &Tree, new: &Tree) -> Vec<(u64, Invalidation)> {
    let changes = old.entries().diff(new.entries());
    let changes = changes.map(|item| {
        let (inode, stale): (Inode, Invalidation) = match item {
            DiffItem::Add(inode, _) => (*inode, Invalidation::Content),
            DiffItem::Remove(inode, _) => (*inode, Invalidation::Attributes),
            DiffItem::Update { old, new } => {
                let stale = if same_content(old.1, new.1) {
                    Invalidation::Attributes
                } else {
                    Invalidation::Content
                };
                (*new.0, stale)
            }
        };
        (ino_of(inode), stale)
    });
    changes.collect()
}

/// Directory (by the kernel's inode number) and name of all names that differ between two trees.
#[must_use]
pub(crate) fn differing_names(old: &Tree, new: &Tree) -> Vec<(u64, Name)> {
    let mut names = Vec::new();
    let mut note = |entry: &TreeEntry| names.push((ino_of(entry.parent), Arc::clone(&entry.name)));
    for item in old.entries().diff(new.entries()) {
        match item {
            DiffItem::Add(_, entry) | DiffItem::Remove(_, entry) => note(entry),
            DiffItem::Update { old, new } if !same_name(old.1, new.1) => {
                note(old.1);
                note(new.1);
            }
            DiffItem::Update { .. } => {}
        }
    }
    names
}
