//! The end of a handle: what tells whether its last descriptor is closed, its publication, and its release.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;

use super::{
    FlushDone, Fs, FsError,
    flush::{Job, Occasion},
    open::{FileHandle, Handle, Lookalike},
};

/// Information to determine whether copies of a closed descriptor remain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlushProbe {
    /// Inode number of the file.
    pub ino: u64,
    /// Access mode and `O_APPEND`, as the descriptor shows them.
    pub flags: i32,
    /// ID of the process that opened it; 0 if unknown.
    pub opener: u32,
    /// ID of the process that wrote last, or else of that one.
    pub writer: u32,
    /// Whether publishing now would leave an empty file, which justifies a more thorough search.
    pub emptied: bool,
}

impl Fs {
    /// What to check before a flush; `None` if there is nothing to publish.
    ///
    /// # Errors
    /// [`FsError::BadHandle`] if the handle is not open; the error of an earlier flush.
    pub fn flush_probe(&self, handle: u64) -> Result<Option<FlushProbe>, FsError> {
        let Handle::File(file) = self.open.get(handle)? else {
            return Ok(None);
        };
        let ino = self.known().numbers.of(file.file.inode());
        let state = file.file.state();
        state.check_whole(handle)?;
        let used = state.handles.get(&handle);
        let Some(used) = used.filter(|_| state.has_edits(handle)) else {
            return Ok(None);
        };
        let count = state.unpublished.count_for(state.owner(handle));
        let base = state.entry.size() as usize;
        Ok(Some(FlushProbe {
            ino,
            flags: used.flags,
            opener: used.opener,
            writer: used.last_user,
            // After a refused edit, the file keeps its old content.
            emptied: state.unpublished.length_after(count, base) == 0 && used.failed.is_none(),
        }))
    }

    /// Records that the last descriptor of a handle is closed.
    pub(crate) fn note_closed(&self, handle: u64) {
        if let Ok(file) = self.open.file(handle)
            && let Some(it) = file.file.state().handles.get_mut(&handle)
        {
            it.is_closed = true;
        }
    }

    /// Where the last write of a handle ended, and the other handles whose descriptors look the same.
    pub(crate) fn position_and_others(&self, handle: u64) -> (u64, Vec<Lookalike>) {
        let Ok(file) = self.open.file(handle) else {
            return (0, Vec::new());
        };
        let state = file.file.state();
        let used = state.handles.get(&handle);
        used.map_or((0, Vec::new()), |it| {
            (it.position, state.others_like(handle, it.flags).collect())
        })
    }

    /// When a handle was opened, since the boot.
    pub(crate) fn opened_at(&self, handle: u64) -> Duration {
        self.open
            .file(handle)
            .map_or(Duration::ZERO, |file| file.opened_at)
    }

    /// The inode numbers that the descriptors of a handle may show in `/proc`.
    pub(crate) fn shown_as(&self, handle: u64) -> Vec<u64> {
        let file = self.open.file(handle);
        file.map_or(Vec::new(), |file| self.known().shown_as(file.ino))
    }

    /// The handle that was opened last for writing the file of this one.
    pub(crate) fn newest_writer(&self, handle: u64) -> Option<u64> {
        Some(self.open.file(handle).ok()?.file.state().newest)
    }

    /// Whether a handle has edits to publish when it is released.
    #[must_use]
    pub(crate) fn has_edits(&self, handle: u64) -> bool {
        let file = self.open.file(handle);
        file.is_ok_and(|file| file.file.state().has_edits(handle))
    }

    /// Publishes the edits of a handle that is closed, and drops them on failure: any error of the change, or
    /// [`FsError::Removed`].
    #[must_use]
    pub(crate) fn flush_then(self: &Arc<Self>, handle: u64, done: FlushDone) -> Option<Job> {
        let result = match self.open.get(handle) {
            Ok(Handle::File(it)) if self.has_edits(handle) => {
                return self.publish_then(it.file, Occasion::Close(handle), done);
            }
            Ok(Handle::File(it)) => it.file.state().check_whole(handle),
            other => other.map(drop),
        };
        done(result);
        None
    }

    /// Publishes the edits of a handle and makes them durable; on failure they are kept, so that a
    /// retry cannot report success for lost data. Blocks.
    ///
    /// # Errors
    /// Any error of the change; [`FsError::Removed`].
    pub(crate) fn fsync(self: &Arc<Self>, handle: u64) -> Result<(), FsError> {
        match self.open.get(handle)? {
            Handle::File(it) => {
                self.publish(Arc::clone(&it.file), Occasion::Sync(handle))?;
                self.publish_temporary(&it.file)?;
                self.sync()
            }
            Handle::Virtual(..) | Handle::Directory(_) => Ok(()),
        }
    }

    /// Releases a handle. `published` is the result of the last publication of its edits. No caller
    /// is left to get an error, so it is reported to
    /// [`StatusSource::report_lost_write`](super::StatusSource).
    pub(crate) fn close(&self, handle: u64, published: Result<(), FsError>) {
        if let (Ok(file), Err(error)) = (self.open.file(handle), published) {
            self.report_lost(&file, &error);
        }
        let mut known = self.known();
        if let Ok(file) = self.open.file(handle)
            && known.closed(&file)
        {
            self.closed.notify_all();
        }
        if let Some((entry, pid)) = self.open.close(handle) {
            self.reserved.add(&entry, pid);
        }
        drop(known);
        let used = self.snapshot().total_bytes() + self.open.claimed();
        self.memory.observe(used);
    }

    fn report_lost(&self, handle: &FileHandle, error: &FsError) {
        let path = Self::live_entry(&self.snapshot(), handle.file.inode()).map(|(path, _)| path);
        let path = path.unwrap_or_else(|| Bytes::copy_from_slice(&handle.file.state().entry.name));
        self.status.report_lost_write(&format!(
            "writes to '{}' could not be published after its last close; look at it and write it \
             again: {error}",
            String::from_utf8_lossy(&path)
        ));
    }
}
