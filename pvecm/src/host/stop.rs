//! Signals that interrupt a command.
//!
//! After [`Signals::block`], a signal no longer ends the process. It is checked between steps and
//! while waiting, so that changes are rolled back. Programs that the command starts inherit the blocked
//! signals, except for those that may prompt for a password
//! ([`ssh_program`](super::remote::connection::ssh_program)).

use std::cell::Cell;
use std::os::fd::{AsFd as _, BorrowedFd};

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

use crate::error::{CommandError, CommandResult};

/// SIGINT, SIGTERM and SIGHUP.
#[derive(Debug)]
pub(crate) struct Signals {
    descriptor: SignalFd,
    seen: Cell<bool>,
}

impl Signals {
    /// Blocks the signals. Must be called before other threads start.
    ///
    /// # Errors
    /// Any error of the kernel.
    pub(crate) fn block() -> CommandResult<Self> {
        let mut set = SigSet::empty();
        for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
            set.add(signal);
        }
        let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
        let descriptor = set
            .thread_block()
            .and_then(|()| SignalFd::with_flags(&set, flags));
        Ok(Self {
            descriptor: descriptor
                .map_err(|error| CommandError::failed(format!("cannot handle signals: {error}")))?,
            seen: Cell::new(false),
        })
    }

    /// Whether a signal has arrived.
    pub(crate) fn seen(&self) -> bool {
        while let Ok(Some(_)) = self.descriptor.read_signal() {
            self.seen.set(true);
        }
        self.seen.get()
    }

    /// Readable when there is a new signal.
    pub(crate) fn descriptor(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

/// The error of an interrupted command.
pub(crate) fn interrupted() -> CommandError {
    CommandError::failed("interrupted")
}
