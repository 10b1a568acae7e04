//! A member of one process group, for test clients on hosts.

use std::marker::PhantomData;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use corosync_lite::client::{Error, cpg};

/// How long a daemon may take for an answer; one that stands still may continue later.
const PATIENCE: Duration = Duration::from_secs(60);

/// What a member keeps of what happens in its group.
pub trait Told: From<cpg::Event> {
    /// Name of the group, with the NUL that is part of it for all clients written in C.
    const GROUP: &'static str;
}

/// Result of sending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sending {
    /// The daemon has accepted the message.
    Sent,
    /// Queues are full, or the membership is changing.
    Busy,
    /// The connection to the daemon is lost.
    Gone,
}

/// A connection that has joined the group.
#[derive(Debug)]
pub struct Member<T> {
    sender: cpg::Sender,
    receiver: cpg::Receiver,
    told: PhantomData<T>,
}

impl<T: Told> Member<T> {
    /// Connects and joins. `None` if the daemon is not running or not ready.
    ///
    /// # Errors
    /// If the daemon reports another error.
    pub fn join() -> Result<Option<Self>> {
        match cpg::join(T::GROUP.as_bytes(), PATIENCE) {
            Ok((sender, receiver)) => Ok(Some(Self {
                sender,
                receiver,
                told: PhantomData,
            })),
            Err(error) if error.is_busy() || error.is_gone() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Readable when there are events.
    #[must_use]
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.receiver.as_fd()
    }

    /// Sends a message to all members, including this one.
    ///
    /// # Errors
    /// When the daemon refuses.
    pub fn send(&mut self, message: &[u8]) -> Result<Sending> {
        match self.sender.mcast(message) {
            Ok(()) => Ok(Sending::Sent),
            Err(error) if error.is_busy() => Ok(Sending::Busy),
            Err(error) if error.is_gone() => Ok(Sending::Gone),
            Err(error) => Err(error.into()),
        }
    }

    /// Appends up to `limit` events to `into`. Returns `false` if the daemon is gone.
    ///
    /// # Errors
    /// When the daemon announces what is not understood.
    pub fn take(&mut self, limit: usize, into: &mut Vec<T>) -> Result<bool> {
        for _ in 0..limit {
            match self.receiver.take() {
                Ok(Some(event)) => into.push(T::from(event)),
                Ok(None) => break,
                Err(error) if Error::is_gone(&error) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(true)
    }

    /// Leaves the group. `false`: the daemon takes no requests, and will hear of it when the
    /// connection closes.
    pub fn leave(self) -> bool {
        self.sender.leave().is_ok()
    }
}

/// Connects to the controller.
///
/// # Errors
/// When it cannot be reached.
pub fn connect(controller: &Path) -> Result<UnixStream> {
    UnixStream::connect(controller)
        .with_context(|| format!("cannot reach {}", controller.display()))
}
