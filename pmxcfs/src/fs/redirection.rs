//! Saves of shells, which ignore the errors of `close`.
//!
//! A shell opens the file, copies the descriptor and closes one of the two. So a handle is a *redirection* once the
//! thread that has opened it, or has written last, closes a descriptor. Children that close inherited descriptors do not
//! make it one.
//!
//! The first write of a redirection returns when the cluster has been reached. The file is still published whole, at the
//! last close. Other saves take no additional step.

use std::sync::Arc;

use pmxcfs_core::dcdb::ProposeError;

use super::{
    FlushDone, Fs, FsError,
    open::{FileHandle, Redirection},
};

impl Redirection {
    /// Returns whether this write has to reach the cluster.
    pub(super) fn begin_write(&mut self) -> bool {
        let is_first = *self == Self::New;
        if is_first {
            *self = Self::Checked;
        }
        is_first
    }
}

impl Fs {
    /// Records that the thread `pid` has closed a descriptor of a handle.
    pub(crate) fn note_flush(&self, handle: u64, pid: u32) {
        if let Ok(file) = self.open.file(handle)
            && let Some(it) = file.file.state().handles.get_mut(&handle)
        {
            it.was_flushed = true;
            if it.redirection == Redirection::No && it.last_user == pid {
                it.redirection = Redirection::New;
            }
        }
    }

    /// Calls `done` once the cluster has been reached. If it cannot be, the file keeps its old content.
    pub(super) fn await_round(self: &Arc<Self>, handle: FileHandle, done: FlushDone) {
        let fs = Arc::clone(self);
        let answer = move |result: Result<u32, ProposeError>| {
            let result = result.map(drop).map_err(FsError::from);
            if let Err(error) = &result {
                let mut state = handle.file.state();
                state.refuse(handle.id, error);
                fs.rebuild(&handle.file, state);
            }
            done(result);
        };
        self.backend.make_round(Box::new(answer));
    }
}
