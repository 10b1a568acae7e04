//! Reads a changed configuration outside the main loop, as resolving its names may involve the
//! network.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};

use super::background::Background;
use super::sys;
use crate::config::{Config, Document, Keys, Refusal, Reload};
use crate::host::ThisHost;
use crate::load;
use crate::names::Names;

pub(super) type Outcome = Result<Box<Reload>, Box<Refusal>>;

/// Requested reloads. Each gets a result; one runs at a time.
#[derive(Debug)]
pub(super) struct Reloads {
    path: PathBuf,
    work: Background<Outcome>,
    /// Number of requests received while one was running.
    waiting: usize,
}

impl Reloads {
    pub(super) fn new(path: PathBuf) -> io::Result<Self> {
        Ok(Self {
            path,
            work: Background::new()?,
            waiting: 0,
        })
    }

    /// Starts a reload, or queues it.
    pub(super) fn request(&mut self, running: &Config) {
        self.waiting += 1;
        self.next(running);
    }

    /// Starts the next queued reload.
    pub(super) fn next(&mut self, running: &Config) {
        if self.work.is_busy() || self.waiting == 0 {
            return;
        }
        self.waiting -= 1;
        let (path, running) = (self.path.clone(), running.clone());
        let failed = |error: &io::Error| unreadable(format!("cannot start a thread: {error}"));
        let work = move || read(&path, &running);
        if let Some(thread) = self.work.start("reload", work, failed) {
            // The ring waits for this thread, so on a busy host it must not wait for others.
            sys::schedule_like_this_thread(&thread).ok();
        }
    }

    /// Whether a reload is running.
    pub(super) fn is_busy(&self) -> bool {
        self.work.is_busy()
    }

    /// The result of the running reload, if it has finished.
    pub(super) fn finish(&mut self) -> Option<Outcome> {
        self.work.finish()
    }
}

impl AsFd for Reloads {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.work.as_fd()
    }
}

fn read(path: &Path, running: &Config) -> Outcome {
    let texts = match load::texts(path) {
        Ok(texts) => texts,
        Err(error) => return unreadable(error.to_string()),
    };
    let access = texts.access.iter().map(|(_, text)| text.as_slice());
    // Errors in the text are reported below.
    let keys = Document::parse(&texts.main).and_then(|text| Keys::read(&text, &ThisHost));
    let names = Names::for_reload(&keys.unwrap_or_default(), running);
    Reload::of_file(running, &texts.main, access, &names)
        .map(Box::new)
        .map_err(Box::new)
}

fn unreadable(text: String) -> Outcome {
    Err(Box::new(Refusal::Unreadable(text)))
}
