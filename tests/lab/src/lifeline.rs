//! A pipe through which a child learns that this process is ending.
//!
//! An ordinary pipe closes with the last thread of its process. But a thread that waits for the mount
//! of a paused daemon survives even SIGKILL, until that daemon is ended by the child that waits for the
//! pipe. So the writing end belongs to one thread, which waits for nothing else.

use std::fs::{self, File};
use std::io::{self, PipeWriter, pipe};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Sender, channel};
use std::thread;

use anyhow::Result;

use crate::files::unshared;

/// Keeps the pipe open until it is dropped, or this process exits or is killed.
#[derive(Debug)]
pub(super) struct Lifeline {
    _holding: Sender<()>,
}

impl Lifeline {
    /// Also returns the reading end.
    pub(super) fn new() -> Result<(Self, File)> {
        let ((holding, released), (report, reported)) = (channel(), channel());
        let hold = move || match open() {
            Ok((_writer, path)) => {
                drop(report.send(Ok(path)));
                released.recv().unwrap_or_default();
            }
            Err(error) => drop(report.send(Err(error))),
        };
        thread::spawn(|| unshared(hold));
        let reader = File::open(reported.recv()??)?;
        Ok((Self { _holding: holding }, reader))
    }
}

/// A new pipe, and the path by which other threads open it.
fn open() -> io::Result<(PipeWriter, PathBuf)> {
    let (_, writer) = pipe()?;
    let thread = Path::new("/proc").join(fs::read_link("/proc/thread-self")?);
    let path = thread.join(format!("fd/{}", writer.as_raw_fd()));
    Ok((writer, path))
}
