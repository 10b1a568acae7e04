//! Open files: handles, and the content that processes on this node see while a file is being
//! written.
//!
//! | lock | guards | held while |
//! |---|---|---|
//! | `OpenFiles::by_inode` | the set of open files | it is searched, never during a change |
//! | [`Publication`] | one publication of a file at a time | a change is ordered, which takes long |
//! | `OpenFile::state` | unpublished writes, view, last published entry | bytes are copied |
//!
//! Lock order: the publication before `by_inode` before `state`. The observer only takes the last
//! two, so it never waits for a change.

use std::{
    collections::{BTreeMap, HashMap, btree_map::Entry},
    ops::{Deref, DerefMut, Range},
    sync::{
        Arc, Condvar, Mutex, MutexGuard, RwLock,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use corosync_os::locks::Unpoisoned as _;
use pmxcfs_core::memdb::{Content, Inode, TreeEntry};

use super::{
    FsError, Virtual,
    directory::Directory,
    draft::Draft,
    unpublished::{Batch, Owner, Unpublished},
};

/// Which node removed an open file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RemovedBy {
    /// This node: writes still work, and are lost with the last handle.
    ThisNode,
    /// Another node: pending writes fail.
    OtherNode,
}

/// Whether a handle is the redirection of a shell; the module `redirection` explains them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Redirection {
    #[default]
    No,
    New,
    /// One of its writes has waited for a round.
    Checked,
}

/// What a handle keeps besides its edits.
#[derive(Debug, Default)]
pub(super) struct Use {
    /// Access mode, and `O_APPEND` as of its last write.
    pub(super) flags: i32,
    /// If it only reads, and bypasses the kernel's pages: the inode through which it was opened.
    direct: Option<u64>,
    /// What a handle that only reads saw before another node overwrote the file.
    pub(super) kept: Option<Bytes>,
    /// Offset and error of a refused write or truncation. Its edits are not published without that one,
    /// unless it truncates the file at or before the offset.
    pub(super) failed: Option<(usize, FsError)>,
    /// Why its edits were dropped. What it writes later would be a file without its start.
    pub(super) refused: Option<FsError>,
    /// Whether one of its descriptors was closed.
    pub(super) was_flushed: bool,
    /// Whether its last descriptor was closed. The kernel may release it much later.
    pub(super) is_closed: bool,
    /// The thread that opened it; 0 if unknown.
    pub(super) opener: u32,
    /// The thread that has written last, or else that one.
    pub(super) last_user: u32,
    pub(super) redirection: Redirection,
    /// Where its last write ended. Its descriptors show that position, unless they seek.
    pub(super) position: u64,
    /// The bytes of its direct write, until that is answered.
    pub(super) writing: Range<usize>,
}

impl Use {
    /// `F_SETFL` sends no request, so only a write shows whether the handle appends.
    pub(super) fn note_write(&mut self, pid: u32, position: u64, appends: bool) {
        (self.last_user, self.position) = (pid, position);
        self.flags = self.flags & !libc::O_APPEND | if appends { libc::O_APPEND } else { 0 };
    }
}

/// Another handle of a file, with the same open flags. The fields are those of [`Use`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lookalike {
    pub(crate) opener: u32,
    pub(crate) position: u64,
    pub(crate) was_flushed: bool,
}

/// State of an open file.
#[derive(Debug)]
pub(super) struct State {
    /// The last published entry; kept after its removal.
    pub(super) entry: Arc<TreeEntry>,
    pub(super) gone: Option<RemovedBy>,
    pub(super) unpublished: Unpublished,
    /// Content of the file with those writes; set if and only if there are any.
    pub(super) view: Option<Vec<u8>>,
    /// Time of the last write, seconds since 1970.
    pub(super) mtime: u32,
    /// Set while the file is new, and while a requested mode is not published.
    pub(super) draft: Option<Draft>,
    pub(super) handles: BTreeMap<u64, Use>,
    /// The handle that was opened last for writing.
    pub(super) newest: u64,
    /// Space that the file takes beyond what the tree counts.
    pub(super) claimed: u64,
}

impl State {
    /// Length of the file, as processes on this node see it.
    pub(super) fn len(&self) -> usize {
        match &self.view {
            Some(view) => view.len(),
            None => self.entry.size() as usize,
        }
    }

    /// Whether there are edits that other nodes do not have yet.
    pub(super) fn is_dirty(&self) -> bool {
        self.view.is_some()
    }

    /// Size of the file in the tree.
    fn committed(&self) -> usize {
        match self.gone {
            None => self.entry.size() as usize,
            Some(RemovedBy::ThisNode | RemovedBy::OtherNode) => 0,
        }
    }

    /// Space beyond that in the tree, for a file of length `len` whose handles hold `held` bytes:
    /// unpublished data, and data that was removed but is still open.
    pub(super) fn claim(&self, len: usize, held: usize) -> u64 {
        (len.saturating_sub(self.committed()) + held.saturating_sub(len)) as u64
    }

    pub(super) fn owner(&self, handle: u64) -> Owner {
        let flags = self.handles.get(&handle).map_or(0, |it| it.flags);
        let can_map = flags & libc::O_ACCMODE == libc::O_RDWR;
        Owner { handle, can_map }
    }

    /// Whether the close of a handle has to publish edits, or to report that one was refused.
    pub(super) fn has_edits(&self, handle: u64) -> bool {
        let has_failed = |it: &Use| it.failed.is_some();
        self.unpublished.has(self.owner(handle))
            || self.handles.get(&handle).is_some_and(has_failed)
    }

    /// For an edit that a handle makes now: its batch, the length of the file without that, and the view.
    pub(super) fn edit(&mut self, handle: u64, now: u32) -> (&mut Batch, usize, &mut Vec<u8>) {
        self.mtime = now;
        let view = self.view.get_or_insert_with(|| self.entry.data().to_vec());
        let (batch, base) = self.unpublished.next_of(handle, self.entry.size() as usize);
        (batch, base, view)
    }

    /// Keeps a time that is set while writes are waiting, as publishing them would change it; returns
    /// false if none are.
    pub(super) fn keep_mtime(&mut self, mtime: u32) -> bool {
        let Some(batch) = self.unpublished.newest() else {
            return false;
        };
        batch.mtime = Some(mtime);
        self.mtime = mtime;
        true
    }

    /// Rebuilds the view after the published entry or the edits changed.
    ///
    /// Returns whether the content changed, so that cached pages are stale.
    pub(super) fn rebuild(&mut self) -> bool {
        let base = self.entry.data();
        let before = self.view.take();
        if !self.unpublished.is_empty() {
            self.unpublished.apply(self.view.insert(base.to_vec()));
        }
        let after = self.view.as_deref().unwrap_or(&base);
        before.is_some_and(|before| before != after)
    }

    /// Applies the edits to a file that this node has removed, for its remaining handles.
    pub(super) fn keep_to_itself(&mut self) {
        let entry = &self.entry;
        let mut content = entry.data().to_vec();
        self.unpublished.drain_into(&mut content);
        self.entry = Arc::new(TreeEntry::new(
            entry.inode,
            entry.parent,
            entry.version,
            entry.writer,
            entry.mtime,
            Arc::clone(&entry.name),
            Content::File(Bytes::from(content)),
        ));
        self.view = None;
    }

    /// The draft, if the file is new or has edits.
    pub(super) fn draft(&mut self) -> Option<&mut Draft> {
        if self.draft.is_none() {
            self.draft = self.unpublished.last_writer().map(|handle| Draft {
                handle,
                ..Draft::default()
            });
        }
        self.draft.as_mut()
    }

    /// Whether a handle is open for writing.
    pub(super) fn can_be_written(&self) -> bool {
        self.handles.values().any(|it| can_write(it.flags))
    }

    /// Fails if edits of the handle were dropped.
    pub(super) fn check_whole(&self, handle: u64) -> Result<(), FsError> {
        let refused = self.handles.get(&handle).and_then(|it| it.refused.clone());
        refused.map_or(Ok(()), Err)
    }

    /// Notes a refused edit at this offset. The earlier edits of the handle, if it has any, would make
    /// an empty or incomplete file.
    pub(super) fn fail_edit(&mut self, handle: u64, offset: usize, error: &FsError) {
        if self.has_edits(handle) {
            self.fail(handle, offset, error);
        }
    }

    /// The same, for an edit that later ones rely on too.
    pub(super) fn fail(&mut self, handle: u64, offset: usize, error: &FsError) {
        if let Some(it) = self.handles.get_mut(&handle) {
            let from = it.failed.as_ref().map_or(offset, |it| it.0.min(offset));
            it.failed = Some((from, error.clone()));
        }
    }

    /// Drops the edits of the handles of which one was refused, so that no publication takes them along.
    pub(super) fn refuse_incomplete(&mut self) {
        let take = |(id, it): (&u64, &mut Use)| Some((*id, it.failed.take()?.1));
        while let Some((handle, error)) = self.handles.iter_mut().find_map(take) {
            self.refuse(handle, &error);
        }
    }

    /// Drops all edits of a handle, and any that it makes later. The caller rebuilds the view.
    pub(super) fn refuse(&mut self, handle: u64, error: &FsError) {
        if let Some(it) = self.handles.get_mut(&handle) {
            it.refused.get_or_insert_with(|| error.clone());
        }
        self.drop_refused(error);
    }

    /// Drops the edits of refused handles. Handles that have written in turns with them are refused too.
    pub(super) fn drop_refused(&mut self, error: &FsError) {
        loop {
            let is_refused = |id| self.handles.get(&id).is_none_or(|it| it.refused.is_some());
            let authors = self.unpublished.drop_where(is_refused);
            if authors.is_empty() {
                return;
            }
            for (_, it) in self.handles.iter_mut().filter(|it| authors.contains(it.0)) {
                it.refused.get_or_insert_with(|| error.clone());
            }
        }
    }

    /// The content that processes on this node see.
    pub(super) fn content(&self) -> Bytes {
        let view = self.view.as_deref().map(Bytes::copy_from_slice);
        view.unwrap_or_else(|| self.entry.data())
    }

    /// Takes a version from another node. Readers keep theirs, unless it only grows. Those of a
    /// retired inode read the version that it has, which may be older than the last one here. Returns
    /// whether a reader has stopped following.
    pub(super) fn overwrite(
        &mut self,
        entry: &Arc<TreeEntry>,
        is_retired: impl Fn(u64) -> bool,
    ) -> bool {
        let follows = |it: &Use| it.kept.is_none() && it.direct.is_some_and(|ino| !is_retired(ino));
        let before = self.handles.values().any(follows).then(|| self.content());
        self.entry = Arc::clone(entry);
        self.rebuild();
        let Some(before) = before.filter(|before| !self.content().starts_with(before)) else {
            return false;
        };
        for reader in self.handles.values_mut().filter(|it| follows(it)) {
            reader.kept = Some(before.clone());
        }
        true
    }

    /// The other handles that have descriptors with the same open flags.
    pub(super) fn others_like(&self, handle: u64, flags: i32) -> impl Iterator<Item = Lookalike> {
        let others = self.handles.iter();
        others
            .filter(move |(id, other)| **id != handle && other.flags == flags && !other.is_closed)
            .map(|(_, other)| Lookalike {
                opener: other.opener,
                position: other.position,
                was_flushed: other.was_flushed,
            })
    }
}

/// Whether open flags allow writing.
pub(super) fn can_write(flags: i32) -> bool {
    flags & libc::O_ACCMODE != libc::O_RDONLY
}

#[derive(Debug, Default)]
struct Publishing {
    is_in_progress: bool,
    /// Threads that wait for its end. A signal costs a system call even if there are none.
    waiting: usize,
}

/// A file that a process on this node has open.
#[derive(Debug)]
pub(super) struct OpenFile {
    /// Changes only under the lock under which trees are shown, when a temporary file gets into the tree.
    inode: AtomicU64,
    publishing: Mutex<Publishing>,
    published: Condvar,
    state: Mutex<State>,
    /// Total space claimed by all open files.
    claimed: Arc<AtomicU64>,
}

impl OpenFile {
    fn new(entry: &Arc<TreeEntry>, claimed: Arc<AtomicU64>) -> Self {
        Self {
            claimed,
            inode: AtomicU64::new(entry.inode.0),
            publishing: Mutex::default(),
            published: Condvar::new(),
            state: Mutex::new(State {
                entry: Arc::clone(entry),
                gone: None,
                unpublished: Unpublished::default(),
                view: None,
                mtime: 0,
                draft: None,
                handles: BTreeMap::new(),
                newest: 0,
                claimed: 0,
            }),
        }
    }

    pub(super) fn inode(&self) -> Inode {
        Inode(self.inode.load(Ordering::Relaxed))
    }

    pub(super) fn state(&self) -> StateGuard<'_> {
        let state = self.state.lock().unpoisoned();
        let claimed = &self.claimed;
        StateGuard { state, claimed }
    }

    /// Starts a publication, after waiting for one in progress.
    pub(super) fn begin_publication(self: &Arc<Self>) -> Publication {
        let mut publishing = self.publishing.lock().unpoisoned();
        publishing.waiting += 1;
        let waited = self
            .published
            .wait_while(publishing, |it| it.is_in_progress);
        let mut publishing = waited.unpoisoned();
        publishing.waiting -= 1;
        publishing.is_in_progress = true;
        Publication(Arc::clone(self))
    }

    /// Starts a publication, unless one is in progress.
    pub(super) fn try_publication(self: &Arc<Self>) -> Option<Publication> {
        let mut publishing = self.publishing.lock().unpoisoned();
        if publishing.is_in_progress {
            return None;
        }
        publishing.is_in_progress = true;
        Some(Publication(Arc::clone(self)))
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        let state = self.state.get_mut().unpoisoned();
        self.claimed.fetch_sub(state.claimed, Ordering::Relaxed);
    }
}

/// The locked state of an open file. On release, the claimed space is updated.
#[derive(Debug)]
pub(super) struct StateGuard<'a> {
    state: MutexGuard<'a, State>,
    claimed: &'a AtomicU64,
}

impl Deref for StateGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut State {
        &mut self.state
    }
}

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        let state = &mut *self.state;
        let claim = if state.is_dirty() || state.gone.is_some() {
            state.claim(state.len(), state.unpublished.held())
        } else {
            0
        };
        if claim != state.claimed {
            // Wraps around if the claim shrinks.
            let change = claim.wrapping_sub(state.claimed);
            self.claimed.fetch_add(change, Ordering::Relaxed);
            state.claimed = claim;
        }
    }
}

/// A publication in progress. Unlike a lock, it may end on a different thread.
#[derive(Debug)]
pub(super) struct Publication(Arc<OpenFile>);

impl Drop for Publication {
    fn drop(&mut self) {
        let mut publishing = self.0.publishing.lock().unpoisoned();
        publishing.is_in_progress = false;
        if publishing.waiting > 0 {
            self.0.published.notify_one();
        }
    }
}

/// The object behind a handle.
#[derive(Clone, Debug)]
pub(super) enum Handle {
    /// A file of the tree.
    File(FileHandle),
    /// A virtual file, with its content from when it was opened.
    Virtual(Virtual, Bytes),
    /// A directory and the position of its reader.
    Directory(Arc<Directory>),
}

/// An open file of the tree.
#[derive(Clone, Debug)]
pub(super) struct FileHandle {
    pub(super) id: u64,
    pub(super) file: Arc<OpenFile>,
    /// The inode of the kernel through which it was opened.
    pub(super) ino: u64,
    /// Whether it can read or map the pages of that inode.
    pub(super) reads_pages: bool,
    /// Whether its writes bypass them (`pages`).
    pub(super) writes_directly: bool,
    /// ID of the process that opened it.
    pub(super) pid: u32,
    /// Access mode and `O_APPEND` when it was opened.
    pub(super) flags: i32,
    /// When it was opened, since the boot.
    pub(super) opened_at: std::time::Duration,
}

/// All open files and handles.
#[derive(Debug, Default)]
pub(super) struct OpenFiles {
    by_inode: Mutex<BTreeMap<Inode, Arc<OpenFile>>>,
    handles: RwLock<HashMap<u64, Handle>>,
    last_handle: AtomicU64,
    claimed: Arc<AtomicU64>,
}

impl OpenFiles {
    /// Opens the file of `entry`; one that `is_removed` belongs to the new handle alone. The caller
    /// keeps the observer out. A handle that `is_direct` bypasses the kernel's pages, except in mappings.
    pub(super) fn open(
        &self,
        (entry, is_removed): (&Arc<TreeEntry>, bool),
        ino: u64,
        pid: u32,
        flags: i32,
        is_direct: bool,
    ) -> FileHandle {
        let mut by_inode = self.by_inode();
        let new = || Arc::new(OpenFile::new(entry, Arc::clone(&self.claimed)));
        let file = if is_removed {
            let file = new();
            file.state().gone = Some(RemovedBy::OtherNode);
            file
        } else {
            Arc::clone(by_inode.entry(entry.inode).or_insert_with(new))
        };
        let id = self.next_handle();
        let is_direct_reader = is_direct && !can_write(flags);
        let used = Use {
            flags,
            direct: is_direct_reader.then_some(ino),
            opener: pid,
            last_user: pid,
            ..Use::default()
        };
        let mut state = file.state();
        state.handles.insert(id, used);
        if can_write(flags) {
            state.newest = id;
        }
        drop(state);
        drop(by_inode);
        let handle = FileHandle {
            id,
            file,
            ino,
            reads_pages: !is_direct_reader && flags & libc::O_ACCMODE != libc::O_WRONLY,
            writes_directly: is_direct && can_write(flags),
            pid,
            flags,
            opened_at: pmxcfs_client::clock::since_boot(),
        };
        self.insert(id, Handle::File(handle.clone()));
        handle
    }

    /// Opens something other than a file of the tree.
    pub(super) fn open_other(&self, handle: Handle) -> u64 {
        let id = self.next_handle();
        self.insert(id, handle);
        id
    }

    /// Bytes that open files take beyond those in the tree.
    pub(super) fn claimed(&self) -> u64 {
        self.claimed.load(Ordering::Relaxed)
    }

    /// The open file of an inode.
    pub(super) fn find(&self, inode: Inode) -> Option<Arc<OpenFile>> {
        self.by_inode().get(&inode).cloned()
    }

    /// The inode of an open file now belongs to another file.
    pub(super) fn detach(&self, file: &Arc<OpenFile>) {
        self.by_inode().remove(&file.inode());
    }

    /// The file of an inode continues as another entry, with the same content.
    pub(super) fn rebind(&self, old: Inode, new: &Arc<TreeEntry>) {
        let mut by_inode = self.by_inode();
        if let Some(file) = by_inode.remove(&old) {
            file.inode.store(new.inode.0, Ordering::Relaxed);
            file.state().entry = Arc::clone(new);
            by_inode.insert(new.inode, file);
        }
    }

    /// The handles that were opened through an inode of the kernel.
    pub(super) fn through(&self, ino: u64) -> Vec<FileHandle> {
        let handles = self.handles.read().unpoisoned();
        let files = handles.values().filter_map(|handle| match handle {
            Handle::File(file) if file.ino == ino => Some(file.clone()),
            _ => None,
        });
        files.collect()
    }

    /// All open files.
    pub(super) fn all(&self) -> Vec<Arc<OpenFile>> {
        self.by_inode().values().cloned().collect()
    }

    pub(super) fn get(&self, handle: u64) -> Result<Handle, FsError> {
        let handles = self.handles.read().unpoisoned();
        handles.get(&handle).cloned().ok_or(FsError::BadHandle)
    }

    pub(super) fn file(&self, handle: u64) -> Result<FileHandle, FsError> {
        match self.get(handle)? {
            Handle::File(file) => Ok(file),
            Handle::Virtual(..) | Handle::Directory(_) => Err(FsError::BadHandle),
        }
    }

    /// Starts a draft for a file that was created through this handle.
    pub(super) fn begin_draft(&self, handle: u64, is_exclusive: bool) {
        if let Ok(file) = self.file(handle) {
            file.file.state().draft = Some(Draft {
                handle,
                is_exclusive,
                ..Draft::default()
            });
        }
    }

    /// Closes a handle, and its file with the last one. Returns the entry and the process ID if the
    /// handle was only used to reserve a name.
    pub(super) fn close(&self, handle: u64) -> Option<(Arc<TreeEntry>, u32)> {
        let mut handles = self.handles.write().unpoisoned();
        let closed = handles.remove(&handle);
        drop(handles);
        let Some(Handle::File(closed)) = closed else {
            return None;
        };
        let mut by_inode = self.by_inode();
        let mut state = closed.file.state();
        let draft = state.draft.take_if(|draft| draft.handle == handle);
        state.handles.remove(&handle);
        let is_last = state.handles.is_empty();
        if is_last
            && let Entry::Occupied(found) = by_inode.entry(closed.file.inode())
            && Arc::ptr_eq(found.get(), &closed.file)
        {
            found.remove();
        }
        let is_reserved = draft.is_some_and(|draft| draft.is_exclusive) && state.len() == 0;
        is_reserved.then(|| (Arc::clone(&state.entry), closed.pid))
    }

    fn next_handle(&self) -> u64 {
        self.last_handle.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn insert(&self, id: u64, handle: Handle) {
        let mut handles = self.handles.write().unpoisoned();
        handles.insert(id, handle);
    }

    fn by_inode(&self) -> MutexGuard<'_, BTreeMap<Inode, Arc<OpenFile>>> {
        self.by_inode.lock().unpoisoned()
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread};

    use super::*;

    #[test]
    fn end_of_publication_wakes_each_waiter_in_turn() {
        let (name, content) = (b"a"[..].into(), Content::File(Bytes::new()));
        let entry = TreeEntry::new(Inode(1), Inode::ROOT, 1, 0, 0, name, content);
        let file = Arc::new(OpenFile::new(&Arc::new(entry), Arc::default()));
        let (first, (sender, begun)) = (file.try_publication().unwrap(), mpsc::channel());
        for _ in 0..2 {
            let (file, sender) = (Arc::clone(&file), sender.clone());
            thread::spawn(move || sender.send(file.begin_publication()).unwrap());
        }
        while file.publishing.lock().unwrap().waiting < 2 {
            thread::yield_now();
        }
        drop(first);
        for _ in 0..2 {
            let _next = begun
                .recv_timeout(std::time::Duration::from_secs(60))
                .unwrap();
            assert!(file.try_publication().is_none());
        }
        assert!(file.try_publication().is_some());
    }
}
