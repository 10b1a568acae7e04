//! The inodes that the kernel knows, and what it may have cached of each.
//!
//! Locks, mounts, watches and working directories hang on an inode, so a path keeps its inode when
//! another node overwrites or replaces the file. But the kernel keeps one size and one set of pages
//! per inode, for all of its readers. So an inode is in one of three states:
//!
//! | state | when | shows |
//! |---|---|---|
//! | plain | | the latest version, from the kernel's cache |
//! | *shared* | the kernel's size or pages may be wrong | the latest version; attributes get no lifetime, and new readers bypass the pages |
//! | *retired* | it was changed while it is being read (`contest`), or removed | the version that it had |
//!
//! An inode through which this node writes is not retired by a change.
//!
//! Invariants:
//! * an inode is recorded before the reply that introduces it, under the same lock under which
//!   trees are shown: a reply is either of the new tree, or its inode is dealt with;
//! * no lookup returns a retired file;
//! * an inode of a file that lookups do not return is never plain: the kernel does not know what is
//!   written through another one.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use pmxcfs_client::clock;
use pmxcfs_core::memdb::{Inode, Name, TreeEntry};

use super::{
    FsError, Node,
    answers::Answers,
    ino_of,
    numbers::{Answered, Numbers},
    open::{FileHandle, OpenFile, can_write},
    temporary::Temporaries,
};

/// Numbers for further inodes of an entry count down from here, below those of virtual entries.
const SPARE_MAX: u64 = u64::MAX - 1024;

/// How many threads are remembered as sent back.
const SENT_BACK_MAX: usize = 4096;

/// How long a name may be cached after the reply. Far beyond its lifetime, which only starts when the
/// process that asked is scheduled again.
const NAME_CACHED_MAX: Duration = Duration::from_secs(60);

/// Notifications to the kernel. Only `drop_pages` takes a lock there for which a caller of the file system could wait.
pub(crate) trait Kernel: fmt::Debug + Send + Sync {
    /// Drops the attributes of an inode, and ignores those in replies that are under way.
    fn drop_attributes(&self, ino: u64);

    /// Drops its pages too, after storing those that a mapping has changed.
    fn drop_pages(&self, ino: u64);

    /// Whether a thread may still be taking in an answer that was sent to it.
    fn is_running(&self, thread: u32) -> bool;

    /// The longest time for which the kernel keeps the attributes of a file in a cluster.
    fn keeps_attributes(&self) -> Duration;
}

/// What a retired inode shows.
#[derive(Clone, Debug)]
pub(super) struct Retired {
    pub(super) entry: Arc<TreeEntry>,
    /// The inode number that it had.
    pub(super) number: u64,
    /// Where it was, which determines its group and mode.
    pub(super) path: Vec<u8>,
    /// Whether the entry is gone from the tree.
    pub(super) is_removed: bool,
    /// Whether the inode is left to its readers until they close it.
    pub(super) is_decided: bool,
    /// The open file, if it was removed while it was written: that has the content.
    pub(super) written: Option<Weak<OpenFile>>,
    /// A longer version, which is read already. Its length is shown once the kernel has dropped the
    /// last page, whose end it has filled with zeros.
    pub(super) longer: Option<Arc<TreeEntry>>,
}

impl Retired {
    pub(super) fn new(entry: &Arc<TreeEntry>, path: Vec<u8>) -> Self {
        Self {
            entry: Arc::clone(entry),
            number: ino_of(entry.inode),
            path,
            is_removed: false,
            is_decided: false,
            written: None,
            longer: None,
        }
    }

    /// Whether it is a file of which the tree has a later version.
    pub(super) fn is_outdated(&self) -> bool {
        !self.is_removed && !self.entry.is_dir()
    }

    /// The version to read.
    pub(super) fn latest(&self) -> &Arc<TreeEntry> {
        self.longer.as_ref().unwrap_or(&self.entry)
    }

    /// Whether a later version only adds to that, so that its readers can follow.
    pub(super) fn grows_into(&self, new: &TreeEntry) -> bool {
        new.data().starts_with(&self.latest().data())
    }
}

/// The pages that the kernel has of an inode; the module `pages` explains why they matter.
#[derive(Debug, Default)]
pub(super) struct Pages {
    /// Whether it may have filled any since it last began to drop them.
    pub(super) are_filled: bool,
    /// How many notifications are dropping them.
    pub(super) drops: usize,
    /// During a direct write: up to which length of the file they have its data.
    pub(super) valid_len: Option<u64>,
}

impl Pages {
    pub(super) fn may_exist(&self) -> bool {
        self.are_filled || self.drops > 0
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
    pub(super) pages: Pages,
    /// Whether an open must drop its pages. Set until a reader has surely done so.
    pub(super) has_stale_pages: bool,
    /// Whether it has been open ever since it became shared.
    has_old_handles: bool,
    pub(super) answers: Answers,
    answered: Answered,
    /// When the attributes expire that the kernel got before it became shared.
    cached_until: Option<Instant>,
    /// Whether the kernel has used it, and so will not miss a notification about it.
    is_confirmed: bool,
    /// When it was last opened.
    pub(super) opened_at: Instant,
    /// When its name last got a lifetime.
    named: Option<Instant>,
}

impl KnownInode {
    fn is_plain(&self) -> bool {
        !self.is_shared && self.retired.is_none()
    }

    /// Whether its readers need it for an old version, and nobody has asked for the new one.
    pub(super) fn is_contested(&self) -> bool {
        let old = self.retired.as_ref();
        old.is_some_and(|old| old.is_outdated() && !old.is_decided)
    }
}

/// The names in one directory that are still to be invalidated.
#[derive(Debug)]
pub(super) struct GoneNames {
    pub(super) names: BTreeSet<Name>,
    /// When they have all expired.
    pub(super) until: Instant,
}

/// The kernel's inodes, by number and by the entry that they stand for.
#[derive(Debug, Default)]
pub(super) struct Known {
    inodes: BTreeMap<u64, KnownInode>,
    /// The inodes of each entry that is in the tree.
    of_entry: BTreeSet<(Inode, u64)>,
    /// The one of them that lookups get.
    current: BTreeMap<Inode, u64>,
    pub(super) numbers: Numbers,
    spares: u64,
    kernel: Option<Arc<dyn Kernel>>,
    /// Whether a handle with direct I/O can have a shared mapping.
    pub(super) maps_direct_files: bool,
    /// Threads whose open was answered with `ESTALE`, and the inode that they had come to.
    sent_back: BTreeMap<u32, u64>,
    /// By the inode of their directory.
    pub(super) gone: BTreeMap<u64, GoneNames>,
    pub(super) temporaries: Temporaries,
}

impl Known {
    pub(super) fn attach(&mut self, kernel: Option<Arc<dyn Kernel>>) {
        self.kernel = kernel;
    }

    pub(super) fn kernel(&self) -> Option<Arc<dyn Kernel>> {
        self.kernel.clone()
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
        let mut ino = self.numbers.of(inode);
        while self.inodes.contains_key(&ino) {
            ino = SPARE_MAX - self.spares;
            self.spares += 1;
        }
        // The kernel does not know what is written through another inode.
        let is_shared = self.is_written(inode);
        let known = KnownInode {
            inode,
            lookups: 0,
            handles: 0,
            writers: 0,
            page_readers: 0,
            retired: None,
            is_shared,
            pages: Pages::default(),
            has_stale_pages: is_shared,
            has_old_handles: false,
            answers: Answers::default(),
            answered: Answered::default(),
            cached_until: None,
            is_confirmed: false,
            opened_at: clock::monotonic(),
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
        known.is_confirmed &= times == 0;
        if known.lookups == 0 && known.handles == 0 {
            self.unlist(ino);
            self.inodes.remove(&ino);
        }
    }

    pub(super) fn opened(&mut self, handle: &FileHandle) {
        if let Some(known) = self.get_mut(handle.ino) {
            known.handles += 1;
            known.opened_at = clock::monotonic();
            known.writers += usize::from(can_write(handle.flags));
            known.page_readers += usize::from(handle.reads_pages);
        }
    }

    /// Returns whether that was the last reader of an old version.
    pub(super) fn closed(&mut self, handle: &FileHandle) -> bool {
        let Some(known) = self.get_mut(handle.ino) else {
            return false;
        };
        known.handles = known.handles.saturating_sub(1);
        known.writers = known.writers.saturating_sub(can_write(handle.flags).into());
        known.page_readers = known.page_readers.saturating_sub(handle.reads_pages.into());
        known.has_stale_pages &= known.is_shared;
        let is_last = known.handles == 0;
        known.has_old_handles &= !is_last;
        let old = known.retired.take_if(|old| is_last && old.is_outdated());
        if old.is_some() {
            self.share_inode(handle.ino);
        } else if handle.reads_pages || can_write(handle.flags) {
            // The kernel also takes a size from the reads and writes of its pages.
            self.cancel_answers(handle.ino);
        }
        self.forget(handle.ino, 0);
        old.is_some()
    }

    pub(super) fn is_contested(&self, ino: u64) -> bool {
        self.get(ino).is_some_and(KnownInode::is_contested)
    }

    /// Another node has changed the file of an inode, which so far shows `old`.
    pub(super) fn outdate(&mut self, ino: u64, old: Retired) {
        match self.get_mut(ino) {
            Some(known) if known.handles > 0 => {
                known.retired.get_or_insert(old);
                self.drop_attributes(ino);
            }
            _ => self.share_inode(ino),
        }
    }

    /// Ends a contest: the inode keeps the old version while it is open, and lookups get another one.
    pub(super) fn leave_to_readers(&mut self, ino: u64) {
        if let Some(known) = self.inodes.get_mut(&ino)
            && let Some(old) = &mut known.retired
        {
            old.is_decided = true;
            old.is_removed |= old.entry.inode != known.inode;
            if old.is_removed {
                self.unlist(ino);
            }
        }
        self.supersede(ino);
    }

    /// Gives an entry a new number, because a descriptor with the present one keeps old content.
    pub(super) fn renumber(&mut self, inode: Inode) {
        self.numbers.renew(inode);
        for ino in self.all_of(inode) {
            // The attributes of the others have no lifetime.
            if self.get(ino).is_some_and(KnownInode::is_plain) {
                self.drop_attributes(ino);
            }
        }
    }

    /// Renumbers an entry if its name has left readers behind who cannot follow it to this version.
    pub(super) fn renumber_for_readers(&mut self, latest: &TreeEntry) {
        let (number, current) = (self.numbers.of(latest.inode), self.current(latest.inode));
        let is_behind = |ino| {
            let open = self.get(ino).filter(|it| it.handles > 0);
            let old = open.and_then(|it| it.retired.as_ref());
            old.is_some_and(|old| old.number == number && !old.grows_into(latest))
        };
        let mut all = self.all_of(latest.inode).into_iter();
        if all.any(|ino| Some(ino) != current && is_behind(ino)) {
            self.renumber(latest.inode);
        }
    }

    /// The kernel is about to get this number for an inode.
    pub(super) fn note_number(&mut self, ino: u64, number: u64) {
        if let Some(known) = self.get_mut(ino).filter(|_| number != ino) {
            known.answered.note(number);
        }
    }

    /// The numbers that `/proc` may show for an inode. After a lookup, that is the one by which the kernel knows it.
    pub(super) fn shown_as(&self, ino: u64) -> Vec<u64> {
        let answered = self.get(ino).into_iter().flat_map(|it| it.answered.iter());
        answered.chain([ino]).collect()
    }

    /// An inode that was [unlisted](Self::unlist) stands for the entry that has taken its path.
    pub(super) fn pass_on(&mut self, ino: u64, heir: Inode) {
        if let Some(known) = self.get_mut(ino) {
            known.inode = heir;
            self.of_entry.insert((heir, ino));
            if let Some(other) = self.current.insert(heir, ino) {
                self.share_inode(other);
            }
        }
    }

    /// An entry has got another inode in the tree. For the kernel and for programs, it stays the same file.
    pub(super) fn rebind(&mut self, old: Inode, new: Inode) {
        self.numbers.pass_on(old, new);
        for ino in self.all_of(old) {
            self.unlist(ino);
            self.pass_on(ino, new);
            self.drop_attributes(ino);
        }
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
            self.share_inode(ino);
        }
    }

    fn share_inode(&mut self, ino: u64) {
        let kept = self.kernel.as_ref().map(|it| it.keeps_attributes());
        if let Some(known) = self.get_mut(ino).filter(|it| it.retired.is_none()) {
            known.has_stale_pages = true;
            known.has_old_handles = known.handles > 0;
            let was_plain = !std::mem::replace(&mut known.is_shared, true);
            if was_plain || known.answers.are_under_way() {
                self.drop_attributes(ino);
            }
            if let Some(known) = self.get_mut(ino).filter(|_| was_plain) {
                known.cached_until = kept.map(|kept| clock::monotonic() + kept);
            }
        }
    }

    /// How long a thread has to wait before it opens an inode, so that its `fstat` cannot get an old size.
    ///
    /// A notification marks attributes as invalid, but leaves their lifetime. Since Linux 6.13, a thread that stores an
    /// answer removes that mark first, and `fstat` takes no lock. So the old size can pass for valid until it has expired
    /// or been replaced.
    pub(super) fn old_size_lasts(&self, ino: u64, thread: u32) -> Option<Duration> {
        let known = self.get(ino).filter(|it| !it.answers.has_taken(thread))?;
        known
            .cached_until?
            .checked_duration_since(clock::monotonic())
    }

    /// A thread is about to get the attributes of an inode, in an answer that a notification cancels.
    pub(super) fn tell(&mut self, ino: u64, thread: u32) {
        // The kernel has the size of a plain inode already.
        if !self.get(ino).is_none_or(KnownInode::is_plain) {
            self.note_answer(ino, thread);
        }
    }

    pub(super) fn note_answer(&mut self, ino: u64, thread: u32) {
        if self.get(ino).is_some_and(|it| it.answers.is_round_full()) {
            self.drop_attributes(ino);
        }
        if let Some(known) = self.get_mut(ino) {
            known.answers.note(thread);
        }
    }

    /// The answers so far prove nothing about the size of a shared inode.
    pub(super) fn cancel_answers(&mut self, ino: u64) {
        let is_due = |it: &KnownInode| it.is_shared && it.answers.are_under_way();
        if self.get(ino).is_some_and(is_due) {
            self.drop_attributes(ino);
        }
    }

    /// Lets the kernel cache a shared inode again, if the thread that opens it has corrected its size.
    pub(super) fn end_sharing(&mut self, ino: u64, thread: u32) {
        let can_end = self.get(ino).is_some_and(|it| {
            it.answers.are_settled_for(thread)
                && it.retired.is_none()
                && !it.has_old_handles
                && self.current(it.inode) == Some(ino)
                && !self.is_written(it.inode)
        });
        if let Some(known) = self.get_mut(ino).filter(|_| can_end) {
            known.is_shared = false;
        }
    }

    /// The kernel has sent a request for an inode.
    pub(super) fn confirm(&mut self, ino: u64) {
        if let Some(known) = self.get_mut(ino) {
            known.is_confirmed = true;
        }
    }

    pub(super) fn is_confirmed(&self, ino: u64) -> bool {
        self.get(ino).is_some_and(|known| known.is_confirmed)
    }

    pub(super) fn send_back(&mut self, thread: u32, ino: u64) {
        // A thread does not come back if the name is gone.
        if self.sent_back.len() >= SENT_BACK_MAX {
            self.sent_back.pop_first();
        }
        self.sent_back.insert(thread, ino);
    }

    /// A thread has found an inode by name. If it was sent back from one with that number, that was another one.
    pub(super) fn found_by_name(&mut self, ino: u64, thread: u32) {
        if let Some(before) = self.sent_back.get_mut(&thread).filter(|it| **it == ino) {
            *before = 0;
        }
    }

    pub(super) fn take_sent_back(&mut self, thread: u32) -> Option<u64> {
        self.sent_back.remove(&thread)
    }

    /// The name of an inode is about to get a lifetime.
    pub(super) fn name(&mut self, ino: u64) {
        if let Some(known) = self.get_mut(ino) {
            known.named = Some(clock::monotonic());
        }
    }

    /// Whether a call that is under way may have found an inode by name without asking.
    pub(super) fn was_named(&self, ino: u64) -> bool {
        let named = self.get(ino).and_then(|known| known.named);
        named.is_some_and(|at| clock::monotonic() - at < NAME_CACHED_MAX)
    }

    pub(super) fn drop_attributes(&mut self, ino: u64) {
        if let Some(known) = self.get_mut(ino) {
            known.answers.begin_round();
        }
        if let Some(kernel) = &self.kernel {
            kernel.drop_attributes(ino);
        }
    }
}
