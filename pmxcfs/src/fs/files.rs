//! Opens and reads files. Nothing here blocks.

use std::sync::Arc;

use bytes::Bytes;
use pmxcfs_core::{
    dcdb::ProposeError,
    memdb::{Inode, Op, OpError, Tree, TreeEntry},
};

use super::{
    Attr, ChangeDone, Fs, FsError, Invalidation, Kind, Node, Virtual,
    cluster_id::{check_entry, check_target},
    ino_of,
    known::Known,
    names::{check_name, find, path_in},
    open::{Handle, can_write},
};

/// How a file is opened.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenRequest {
    /// Flags of `open(2)`.
    pub flags: i32,
    /// ID of the opening process; 0 if unknown.
    pub pid: u32,
    /// Requested mode of a new file. The path determines the actual mode, so this only hints at the
    /// purpose of the file.
    pub mode: u32,
}

impl OpenRequest {
    fn has(self, flag: i32) -> bool {
        self.flags & flag != 0
    }

    /// Flags that the descriptor keeps and shows.
    fn kept(self) -> i32 {
        self.flags & (libc::O_ACCMODE | libc::O_APPEND)
    }

    /// Whether a new file is meant for this process only, as with `mkstemp`.
    fn is_exclusive(self) -> bool {
        self.has(libc::O_EXCL) && self.mode & 0o077 == 0
    }

    fn can_write(self) -> bool {
        can_write(self.flags)
    }

    fn changes(self) -> bool {
        self.can_write() || self.has(libc::O_TRUNC)
    }
}

/// An opened file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Opened {
    /// Handle for all further calls.
    pub handle: u64,
    /// Whether it bypasses the kernel's pages: the content was generated for this handle, this node and
    /// others may be changing it, or writes have to arrive whole.
    pub uncached: bool,
    /// Whether it can write or has truncated the file, so that closing it matters.
    pub can_change: bool,
}

impl Fs {
    /// Opens a file.
    ///
    /// # Errors
    /// [`FsError::Stale`] if it was removed and is to be written; with `O_TRUNC` also the reason if
    /// the tree is read-only.
    pub(crate) fn open(&self, ino: u64, request: OpenRequest) -> Result<Opened, FsError> {
        if let Some(entry) = Virtual::from_ino(ino) {
            return self.open_virtual(entry, request);
        }
        self.may_truncate(request)?;
        self.open_known(&mut self.known(), ino, request)
    }

    pub(super) fn open_known(
        &self,
        known: &mut Known,
        ino: u64,
        request: OpenRequest,
    ) -> Result<Opened, FsError> {
        if request.changes() && known.retired(ino).is_some_and(|old| old.is_removed) {
            return Err(FsError::Stale);
        }
        known.end_sharing(ino, request.pid);
        self.open_in(known, ino, request)
    }

    pub(super) fn may_truncate(&self, request: OpenRequest) -> Result<(), FsError> {
        if request.has(libc::O_TRUNC) {
            self.backend.writable()?;
            self.backend.check_room(0)?;
        }
        Ok(())
    }

    fn open_in(
        &self,
        known: &mut Known,
        ino: u64,
        request: OpenRequest,
    ) -> Result<Opened, FsError> {
        let inode = match known.reachable(ino)? {
            Node::Virtual(entry) => return self.open_virtual(entry, request),
            Node::Entry(inode) => inode,
        };
        let tree = self.snapshot();
        let removed = known.retired(ino).filter(|old| old.is_removed);
        let is_removed = removed.is_some();
        let entry = match removed {
            Some(old) => Arc::clone(&old.entry),
            None => Arc::clone(tree.get(inode).ok_or(FsError::Stale)?),
        };
        if entry.is_dir() {
            return Err(FsError::IsDirectory);
        }
        if request.changes() || request.has(libc::O_APPEND) {
            check_entry(&entry)?;
        }
        if request.changes() && !is_removed {
            self.revive(known, ino);
            self.claim_pages(known, ino);
        }
        // An inode that is being written becomes shared as soon as another node changes the file.
        let is_exposed =
            !self.is_standalone && known.retired(ino).is_none() && known.is_written(inode);
        let is_shared = known.get(ino).is_some_and(|known| known.is_shared);
        let uncached = match request.can_write() {
            true => known.writes_directly(request.flags),
            false => is_shared || is_exposed,
        };
        let file = (&entry, is_removed);
        let handle = self
            .open
            .open(file, ino, request.pid, request.kept(), uncached);
        known.opened(&handle);
        if request.has(libc::O_TRUNC) && !is_removed {
            self.truncate_handle(&handle, 0);
        }
        Ok(Opened {
            handle: handle.id,
            uncached,
            can_change: request.changes(),
        })
    }

    /// Whether the pages that the kernel has of an inode are valid for a handle that was just opened.
    pub(crate) fn keeps_pages(&self, ino: u64) -> bool {
        !self.known().get(ino).is_some_and(|it| it.has_stale_pages)
    }

    /// The content of a file differs from what the kernel has seen being written.
    pub(super) fn pages_are_stale(&self, known: &mut Known, inode: Inode) {
        if !self.is_standalone {
            known.share(inode);
        }
        let tree = self.snapshot();
        self.invalidations
            .inode(ino_of(inode), Invalidation::Content, &tree);
    }

    /// Creates and opens a file; a file that exists by then is opened, unless `O_EXCL` is set:
    /// [`FsError::Exists`], or any error of the change.
    pub(crate) fn create_then(
        self: &Arc<Self>,
        dir: u64,
        name: &[u8],
        request: OpenRequest,
        done: ChangeDone<(Attr, Opened)>,
    ) {
        let path = match self.path_to_create(dir, name, request) {
            Ok(Some(path)) => path,
            Ok(None) => return done(self.open_existing(dir, name, request)),
            Err(error) => return done(Err(error)),
        };
        let changing = self.changing.enter(dir);
        let (fs, name) = (Arc::clone(self), name.to_vec());
        let answer = move |result| {
            let opened = match result {
                Ok(_) => fs.open_made(dir, &name, request).inspect(|(_, opened)| {
                    fs.open.begin_draft(opened.handle, request.is_exclusive());
                }),
                // Another node created the file first. A VMID that is in use is a different error.
                Err(ProposeError::Op(OpError::Exists)) if !request.has(libc::O_EXCL) => {
                    fs.open_existing(dir, &name, request)
                }
                Err(error) => Err(error.into()),
            };
            drop(changing);
            done(opened);
        };
        match request.has(libc::O_EXCL) && self.create_temporary(&path, request.pid) {
            true => answer(Ok(0)),
            false => self.backend.submit(Op::Create { path }, Box::new(answer)),
        }
    }

    /// The path of the file, if it must be created first.
    fn path_to_create(
        &self,
        dir: u64,
        name: &[u8],
        request: OpenRequest,
    ) -> Result<Option<Bytes>, FsError> {
        check_name(name)?;
        let tree = self.snapshot();
        let parent = self.directory(&tree, dir)?;
        if find(&tree, parent, name).is_none() {
            let path = path_in(&tree, parent, name)?;
            return check_target(&path).map(|()| Some(path));
        }
        if request.has(libc::O_EXCL) {
            return Err(FsError::Exists);
        }
        Ok(None)
    }

    fn open_made(
        &self,
        dir: u64,
        name: &[u8],
        request: OpenRequest,
    ) -> Result<(Attr, Opened), FsError> {
        let mut known = self.known();
        let made = self.find_made(&mut known, dir, name, Kind::File);
        self.open_found(&mut known, made, request)
    }

    fn open_existing(
        &self,
        dir: u64,
        name: &[u8],
        request: OpenRequest,
    ) -> Result<(Attr, Opened), FsError> {
        self.may_truncate(request)?;
        let mut known = self.known();
        // If it is gone again, the kernel starts over.
        let found = self
            .lookup_in(&mut known, dir, name)?
            .ok_or(FsError::Stale)?;
        self.open_found(&mut known, found, request)
    }

    fn open_found(
        &self,
        known: &mut Known,
        found: Attr,
        request: OpenRequest,
    ) -> Result<(Attr, Opened), FsError> {
        let Attr { ino, lasting, .. } = found;
        let both = self.open_in(known, ino, request).and_then(|opened| {
            let attr = self.attr_in(known, ino)?;
            Ok((
                Attr {
                    ino,
                    lasting,
                    ..attr
                },
                opened,
            ))
        });
        both.inspect_err(|_| known.forget(ino, 1))
    }

    /// Reads from an open file; returns fewer bytes than requested only at the end.
    ///
    /// # Errors
    /// [`FsError::BadHandle`] if the handle is not open.
    pub(crate) fn read(&self, handle: u64, offset: u64, size: u32) -> Result<Bytes, FsError> {
        let file = match self.open.get(handle)? {
            Handle::Virtual(_, text) => return Ok(slice(&text, offset, size)),
            Handle::Directory(_) => return Err(FsError::IsDirectory),
            Handle::File(file) => file,
        };
        let mut known = self.known();
        // Even a direct handle fills pages, for a mapping or `sendfile`.
        known.note_pages(file.ino);
        let state = file.file.state();
        if let Some(kept) = state.handles.get(&handle).and_then(|it| it.kept.as_ref()) {
            return Ok(slice(kept, offset, size));
        }
        if let Some(old) = known.retired(file.ino).filter(|old| old.written.is_none()) {
            return Ok(slice(&old.latest().data(), offset, size));
        }
        // The pages of an inode that has passed to another entry are those of that entry.
        if let Some(it) = known
            .get(file.ino)
            .filter(|it| it.inode != file.file.inode())
            && file.reads_pages
            && let Some(entry) = self.snapshot().get(it.inode)
        {
            return Ok(slice(&entry.data(), offset, size));
        }
        if let Some(view) = &state.view {
            let (start, end) = range(view.len(), offset, size);
            return Ok(Bytes::copy_from_slice(&view[start..end]));
        }
        Ok(slice(&state.entry.data(), offset, size))
    }

    fn open_virtual(&self, entry: Virtual, request: OpenRequest) -> Result<Opened, FsError> {
        if request.has(libc::O_TRUNC) && entry != Virtual::Debug {
            return Err(FsError::VirtualFile);
        }
        let text = entry.text(&*self.status, &self.snapshot());
        Ok(Opened {
            handle: self.open.open_other(Handle::Virtual(entry, text)),
            uncached: true,
            can_change: request.changes(),
        })
    }

    /// Path and entry of an open file, if it is still in the tree.
    pub(super) fn live_entry(tree: &Tree, inode: Inode) -> Option<(Bytes, Arc<TreeEntry>)> {
        let entry = tree.get(inode).filter(|entry| !entry.is_dir())?;
        Some((Bytes::from(tree.path_of(inode)?), Arc::clone(entry)))
    }
}

fn range(len: usize, offset: u64, size: u32) -> (usize, usize) {
    let start = usize::try_from(offset).unwrap_or(usize::MAX).min(len);
    let end = start.saturating_add(size as usize).min(len);
    (start, end)
}

fn slice(data: &Bytes, offset: u64, size: u32) -> Bytes {
    let (start, end) = range(data.len(), offset, size);
    data.slice(start..end)
}
