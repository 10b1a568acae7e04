//! Saves of shells, which ignore the errors of `close`, and may keep a log open for ever.
//!
//! A shell opens the file, copies the descriptor and closes one of the two; after `exec 3>>FILE`, it does so at each use.
//! So a handle is a *redirection* once the thread that has opened it, or has written last, closes a descriptor. Children
//! that close inherited descriptors do not make it one.
//!
//! | a redirection that | its write returns when |
//! |---|---|
//! | appends | the data is published |
//! | does anything else | the first time: the cluster has been reached. The file is published whole, at the last close |
//!
//! Other saves take no additional step.

use std::sync::Arc;

use pmxcfs_core::{dcdb::ProposeError, layout::CONF, memdb::Inode};

use super::{
    FlushDone, Fs, FsError,
    flush::OnFailure,
    open::{Redirection, State},
};

/// What a write waits for before it returns.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Awaited {
    Publication,
    Round,
}

impl State {
    /// Whether a handle is a redirection, and has appends that can be published by themselves.
    fn has_shell_appends(&self, handle: u64) -> bool {
        // The configuration is checked and applied as a whole.
        let is_conf = self.entry.parent == Inode::ROOT && *self.entry.name == *CONF.as_bytes();
        let (used, edits) = (self.handles.get(&handle), self.edits.get(&handle));
        used.is_some_and(|it| it.redirection != Redirection::No)
            && edits.is_some_and(|it| it.pending.has_tail() && !it.pending.has_extents())
            && !is_conf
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

    /// Whether a close publishes a handle although copies of its descriptor remain.
    pub(crate) fn has_shell_appends(&self, handle: u64) -> bool {
        let file = self.open.file(handle);
        file.is_ok_and(|file| file.file.state().has_shell_appends(handle))
    }

    /// What the write that a handle has just taken has to wait for, if anything.
    pub(crate) fn awaited_by_write(&self, handle: u64) -> Option<Awaited> {
        let file = self.open.file(handle).ok()?;
        let mut state = file.file.state();
        if state.has_shell_appends(handle) {
            return Some(Awaited::Publication);
        }
        let used = state.handles.get_mut(&handle)?;
        (used.redirection == Redirection::New).then(|| {
            used.redirection = Redirection::Checked;
            Awaited::Round
        })
    }

    /// Calls `done` once the cluster has been reached. If it cannot be, the file keeps its old content.
    pub(crate) fn await_round(self: &Arc<Self>, handle: u64, done: FlushDone) {
        let file = match self.open.file(handle) {
            Ok(file) => file,
            Err(error) => return done(Err(error)),
        };
        let fs = Arc::clone(self);
        let answer = move |result: Result<u32, ProposeError>| {
            let result = result.map(drop).map_err(FsError::from);
            if let Err(error) = &result {
                fs.finish(&file, Some(error), OnFailure::Discard);
            }
            done(result);
        };
        self.backend.make_round(Box::new(answer));
    }
}
