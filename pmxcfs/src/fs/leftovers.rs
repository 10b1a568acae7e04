//! Keeps writes in order that no `close` waits for: those through a mapping after the close, and those of a handle whose
//! last close was not recognized.
//!
//! They are published when the kernel releases the handle. The program does not wait for that, so its next save of the
//! file can come first, and they would then replace it. So every publication begins with the leftovers that were written
//! before it.

use bytes::Bytes;
use pmxcfs_core::dcdb::Caller;

use super::{
    Fs, FsError,
    flush::OnFailure,
    open::{FileHandle, State},
};

impl State {
    /// The other handles with leftovers that are older than the edits of this one, oldest first.
    pub(super) fn leftovers_before(&self, handle: u64) -> Vec<u64> {
        let own = self.edits.get(&handle).map_or(u64::MAX, |it| it.last_write);
        let mut older = Vec::new();
        for (id, edits) in self.edits.iter().filter(|(_, it)| it.last_write < own) {
            let used = self.handles.get(id);
            if used.is_some_and(|it| it.is_released || it.was_flushed && edits.is_mapped) {
                older.push((edits.last_write, *id));
            }
        }
        older.sort_unstable();
        older.into_iter().map(|(_, id)| id).collect()
    }
}

impl Fs {
    /// Records that the last write of a handle came from a mapping.
    pub(crate) fn note_mapped(&self, handle: u64) {
        if let Ok(file) = self.open.file(handle)
            && let Some(edits) = file.file.state().edits.get_mut(&handle)
        {
            edits.is_mapped = true;
        }
    }

    /// Records that the kernel has released a handle. To be called before anything that a later request could overtake.
    pub(crate) fn note_released(&self, handle: u64) {
        if let Ok(file) = self.open.file(handle)
            && let Some(it) = file.file.state().handles.get_mut(&handle)
        {
            it.is_released = true;
        }
    }

    /// Publishes the leftovers that precede the edits of a handle. The caller has begun a publication of the file.
    pub(super) fn publish_leftovers(&self, before: &FileHandle) {
        let older = before.file.state().leftovers_before(before.id);
        for handle in older.into_iter().filter_map(|id| self.open.file(id).ok()) {
            // The present caller is not their author.
            let published = Caller::serve(None, || self.publish_edits(&handle, OnFailure::Discard));
            if let Err(error) = published {
                self.report_lost(&handle, &error);
            }
        }
    }

    /// Reports an error for which no caller is left.
    pub(super) fn report_lost(&self, handle: &FileHandle, error: &FsError) {
        let path = Self::live_entry(&self.snapshot(), handle.file.inode).map(|(path, _)| path);
        let path = path.unwrap_or_else(|| Bytes::copy_from_slice(&handle.file.state().entry.name));
        self.status.report_lost_write(&format!(
            "writes to '{}' could not be published after its last close; look at it and write it \
             again: {error}",
            String::from_utf8_lossy(&path)
        ));
    }
}
