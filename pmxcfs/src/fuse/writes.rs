//! Serves a write, and does for one that bypasses the kernel's pages what the kernel then leaves out: it drops the
//! pages, and syncs the file if the descriptor asks for that.

use std::sync::Arc;

use fuser::ReplyWrite;

use super::{blocking::Blocking, reply};
use crate::fs::{Fs, FsError, WriteRequest};

/// A write that is not answered yet.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) fs: Arc<Fs>,
    pub(super) blocking: Blocking,
    pub(super) ino: u64,
    pub(super) request: WriteRequest,
    /// Whether it bypasses the pages.
    pub(super) is_direct: bool,
    /// Whether the descriptor has `O_SYNC` or `O_DSYNC`.
    pub(super) is_synchronous: bool,
    pub(super) reply: ReplyWrite,
}

impl Write {
    /// Does not block.
    pub(super) fn serve(self, data: &[u8]) {
        if self.is_direct {
            self.fs.begin_direct_write(self.ino);
        }
        if !(self.is_direct && self.fs.has_pages(self.ino)) {
            return self.make(data);
        }
        let (fs, data) = (Arc::clone(&self.fs), data.to_vec());
        self.blocking.clone().run(move || {
            fs.drop_pages(self.ino);
            self.make(&data);
            fs.commit_submitted();
        });
    }

    fn make(self, data: &[u8]) {
        let (count, awaited) = match self.fs.write(self.request, data) {
            Ok((count, Some(awaited))) => (count, awaited),
            result => return self.finish(result.map(|(count, _)| count)),
        };
        let (fs, blocking) = (Arc::clone(&self.fs), self.blocking.clone());
        let done = blocking.counted(move |result| self.finish(result.map(|()| count)));
        blocking.run_any(fs.await_write(awaited, done));
    }

    fn finish(self, result: Result<u32, FsError>) {
        if !(self.is_direct && (self.is_synchronous || self.fs.has_pages(self.ino))) {
            return self.answer(result);
        }
        self.blocking.clone().run(move || {
            self.fs.drop_pages(self.ino);
            let sync = |count| match self.is_synchronous {
                true => self.fs.fsync(self.request.handle).map(|()| count),
                false => Ok(count),
            };
            let result = result.and_then(sync);
            self.answer(result);
        });
    }

    fn answer(self, result: Result<u32, FsError>) {
        if self.is_direct {
            self.fs.end_direct_write(self.ino, self.request.handle);
        }
        reply::written(self.reply, result);
    }
}
