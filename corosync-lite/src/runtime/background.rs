//! Runs a task outside the main loop, which must not wait for disks and name servers.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::thread::JoinHandle;

use nix::sys::eventfd::{EfdFlags, EventFd};

/// A slot for one task; its descriptor becomes readable when the task is done.
#[derive(Debug)]
pub(super) struct Background<T> {
    done: Arc<EventFd>,
    running: Option<Receiver<T>>,
}

impl<T: Send + 'static> Background<T> {
    pub(super) fn new() -> io::Result<Self> {
        let flags = EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK;
        Ok(Self {
            done: Arc::new(EventFd::from_flags(flags)?),
            running: None,
        })
    }

    pub(super) fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    /// Starts the task in a thread with this name, and returns that. If no thread can be started,
    /// `failed` provides the result.
    pub(super) fn start(
        &mut self,
        name: &str,
        work: impl FnOnce() -> T + Send + 'static,
        failed: impl FnOnce(&io::Error) -> T,
    ) -> Option<JoinHandle<()>> {
        let (sender, receiver) = channel();
        let notify = {
            let done = Arc::clone(&self.done);
            move |result| {
                sender.send(result).ok();
                // Cannot overflow: it only counts to one.
                done.write(1).ok();
            }
        };
        let run = {
            let notify = notify.clone();
            move || notify(work())
        };
        let thread = std::thread::Builder::new().name(name.to_owned());
        self.running = Some(receiver);
        thread
            .spawn(run)
            .map_err(|error| notify(failed(&error)))
            .ok()
    }

    /// The result, once available.
    pub(super) fn finish(&mut self) -> Option<T> {
        self.done.read().ok();
        let result = self.running.as_ref()?.try_recv().ok()?;
        self.running = None;
        Some(result)
    }
}

impl<T> AsFd for Background<T> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.done.as_fd()
    }
}
