//! Writes to open files, and changes their length. Nothing here blocks.
//!
//! An append is published before its call returns. Any other edit waits in `unpublished`, and so does an append to
//! `corosync.conf`, which is checked and applied as a whole.

use std::sync::Arc;

use bytes::Bytes;
use pmxcfs_core::{
    layout::CONF,
    memdb::{Inode, MAX_FILE_SIZE, MAX_TOTAL_BYTES},
};

use super::{
    FlushDone, Fs, FsError, Virtual,
    flush::{Job, Occasion},
    open::{FileHandle, Handle, State},
};

/// Where the data of a write goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placement {
    Offset,
    /// To the end of the file, which may not be at the offset where the kernel expects it.
    End,
    /// To the offset; it is a page that a mapping has changed.
    Mapped,
}

/// A write, without its data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteRequest {
    pub(crate) handle: u64,
    pub(crate) offset: u64,
    pub(crate) placement: Placement,
    /// ID of the writing thread; 0 if unknown.
    pub(crate) pid: u32,
}

/// What a write has to wait for before it returns.
#[derive(Debug)]
pub(crate) struct Awaited {
    handle: FileHandle,
    /// Its publication, or else only a round (`redirection`).
    occasion: Option<Occasion>,
}

impl State {
    fn is_conf(&self) -> bool {
        self.entry.parent == Inode::ROOT && *self.entry.name == *CONF.as_bytes()
    }
}

impl Fs {
    /// Writes to an open file. Returns the number of bytes, and what to pass to [`Self::await_write`] first.
    ///
    /// # Errors
    /// The reason if the tree is read-only; [`FsError::TooLarge`], [`FsError::NoSpace`].
    pub(crate) fn write(
        &self,
        request: WriteRequest,
        data: &[u8],
    ) -> Result<(u32, Option<Awaited>), FsError> {
        let handle = match self.open.get(request.handle)? {
            Handle::Virtual(entry, _) => {
                return Ok((self.write_virtual(entry, request.offset, data)?, None));
            }
            Handle::Directory(_) => return Err(FsError::BadHandle),
            Handle::File(handle) => handle,
        };
        let count = u32::try_from(data.len()).map_err(|_| FsError::TooLarge)?;
        if data.is_empty() {
            return Ok((0, None));
        }
        if !handle.writes_directly {
            self.known().note_pages(handle.ino);
        }
        Ok((count, self.write_file(handle, request, data)?))
    }

    fn write_file(
        &self,
        handle: FileHandle,
        request: WriteRequest,
        data: &[u8],
    ) -> Result<Option<Awaited>, FsError> {
        let writable = self.backend.writable().map_err(FsError::from);
        let mut state = handle.file.state();
        state.check_whole(handle.id)?;
        let appends = request.placement == Placement::End;
        let is_at_once = appends && !state.is_conf();
        let asked = usize::try_from(request.offset).unwrap_or(usize::MAX);
        let offset = if appends { state.len() } else { asked };
        let end = offset.saturating_add(data.len());
        let len = state.len().max(end);
        writable.inspect_err(|error| state.fail_edit(handle.id, offset, error))?;
        let held = state.unpublished.held_after(handle.id, data.len(), len);
        if let Err(error) = self.check_room(&state, len, held) {
            match is_at_once {
                true => state.fail_edit(handle.id, offset, &error),
                // A smaller write may fit after this one, and must not be published without it.
                false => state.fail(handle.id, offset, &error),
            }
            return Err(error);
        }
        let position = asked.saturating_add(data.len());
        let mut awaits_round = false;
        if let Some(used) = state.handles.get_mut(&handle.id)
            && request.placement != Placement::Mapped
        {
            used.note_write(request.pid, position as u64, appends);
            awaits_round = used.redirection.begin_write();
            if handle.writes_directly && !appends {
                used.writing = offset..end;
            }
        }
        if is_at_once {
            drop(state);
            let occasion = Some(Occasion::Append {
                handle: handle.id,
                data: Bytes::copy_from_slice(data),
                expected_len: position,
            });
            return Ok(Some(Awaited { handle, occasion }));
        }
        let is_mapped = request.placement == Placement::Mapped;
        let page = is_mapped.then(|| state.with_direct_writes(offset, data));
        let data = page.as_deref().unwrap_or(data);
        let (batch, base, view) = state.edit(handle.id, (self.clock)());
        batch.is_mapped |= is_mapped;
        match appends {
            true => batch.writes.append(data),
            false => batch.writes.write(base, offset, data),
        }
        view.resize(len, 0);
        view[offset..end].copy_from_slice(data);
        drop(state);
        if offset != asked {
            // The kernel has taken the end of the file to be elsewhere.
            self.pages_are_stale(&mut self.known(), handle.file.inode());
        }
        let occasion = None;
        Ok(awaits_round.then_some(Awaited { handle, occasion }))
    }

    /// Calls `done` when a write may return.
    #[must_use]
    pub(crate) fn await_write(self: &Arc<Self>, awaited: Awaited, done: FlushDone) -> Option<Job> {
        let Some(occasion) = awaited.occasion else {
            self.await_round(awaited.handle, done);
            return None;
        };
        self.publish_then(awaited.handle.file, occasion, done)
    }

    pub(super) fn truncate_open(&self, handle: u64, size: usize) -> Result<(), FsError> {
        match self.open.get(handle)? {
            Handle::Virtual(Virtual::Debug, _) => Ok(()),
            Handle::Virtual(..) => Err(FsError::VirtualFile),
            Handle::Directory(_) => Err(FsError::BadHandle),
            Handle::File(file) => {
                let writable = self.backend.writable().map_err(FsError::from);
                let mut state = file.file.state();
                state.check_whole(handle)?;
                let len = size.min(MAX_FILE_SIZE as usize);
                let held = state.unpublished.held_after(handle, 0, len);
                let allowed = writable.and_then(|()| self.check_room(&state, size, held));
                allowed.inspect_err(|error| state.fail_edit(handle, size, error))?;
                drop(state);
                self.truncate_handle(&file, size);
                Ok(())
            }
        }
    }

    pub(super) fn truncate_handle(&self, handle: &FileHandle, size: usize) {
        let mut state = handle.file.state();
        let (batch, base, view) = state.edit(handle.id, (self.clock)());
        batch.writes.truncate(base, size);
        view.resize(size, 0);
        if let Some(used) = state.handles.get_mut(&handle.id) {
            used.failed.take_if(|(from, _)| size <= *from);
        }
    }

    /// Checks whether a file may grow to `len` bytes while its unpublished writes hold `held` bytes.
    fn check_room(&self, state: &State, len: usize, held: usize) -> Result<(), FsError> {
        if len > MAX_FILE_SIZE as usize {
            return Err(FsError::TooLarge);
        }
        let claim = state.claim(len, held);
        let others = self.open.claimed().saturating_sub(state.claimed);
        let total = self.snapshot().total_bytes() + others + claim;
        let is_reserved = || {
            let tree = self.snapshot();
            tree.has_reserved_bytes(&Self::path_of(&tree, &state.entry), claim)
        };
        if claim > state.claimed && total > MAX_TOTAL_BYTES && !is_reserved() {
            return Err(FsError::NoSpace);
        }
        if state.gone.is_none() {
            self.backend.check_room(len as u64)?;
        }
        Ok(())
    }

    fn write_virtual(&self, entry: Virtual, offset: u64, data: &[u8]) -> Result<u32, FsError> {
        if data.is_empty() {
            return Ok(0);
        }
        let on = match (entry, offset, data) {
            (Virtual::Debug, 0, [b'0', b'\n', ..]) => false,
            (Virtual::Debug, 0, [b'1', b'\n', ..]) => true,
            _ => return Err(FsError::VirtualFile),
        };
        self.status.set_debug(on);
        Ok(2)
    }
}
