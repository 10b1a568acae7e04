//! Service `quorum`: whether this partition is quorate, and which nodes are in it.

use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use super::{Connection, Error, because};
use crate::service::TRACK_CURRENT;
use crate::service::quorum::{Event, NAME, Request, Response};

/// A connection to the service.
#[derive(Debug)]
pub struct Quorum {
    connection: Connection,
    /// Whether a ping waits for its response.
    has_pinged: bool,
}

/// The state of this node's partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// Whether it has quorum.
    pub is_quorate: bool,
    /// Sequence number of its ring.
    pub ring_seq: u64,
    /// Ids of its nodes.
    pub members: Vec<u32>,
}

impl Quorum {
    /// Connects; `timeout` limits the wait for each response.
    ///
    /// # Errors
    /// If the daemon is not running or not ready.
    pub fn connect(timeout: Duration) -> Result<Self, Error> {
        Ok(Self {
            connection: Connection::open(NAME, timeout)?,
            has_pinged: false,
        })
    }

    /// Whether the daemon has a quorum provider. Without one, every partition is quorate.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn has_provider(&mut self) -> Result<bool, Error> {
        match self.ask(Request::GetType)? {
            Response::Type(is_set) => Ok(is_set),
            _ => Err(self.connection.unexpected()),
        }
    }

    /// Whether this partition is quorate.
    ///
    /// # Errors
    /// See [`Error`].
    #[cfg(feature = "status")]
    pub(crate) fn is_quorate(&mut self) -> Result<bool, Error> {
        match self.ask(Request::GetQuorate)? {
            Response::Quorate(is_quorate) => Ok(is_quorate),
            _ => Err(self.connection.unexpected()),
        }
    }

    /// Subscribes to changes; `flags` as in [`crate::service::TRACK_CHANGES`].
    ///
    /// # Errors
    /// See [`Error`].
    pub fn track(&mut self, flags: u32) -> Result<(), Error> {
        match self.ask(Request::TrackStart(flags))? {
            Response::TrackStarted(status) => self.connection.done(status),
            _ => Err(self.connection.unexpected()),
        }
    }

    /// Reads the state of this node's partition; `None` without a quorum provider.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn partition(&mut self) -> Result<Option<Partition>, Error> {
        match self.track(TRACK_CURRENT) {
            Ok(()) => {}
            Err(error) if error.status().is_some() => return Ok(None),
            Err(error) => return Err(error),
        }
        loop {
            if let Some(partition) = decode(&self.connection.await_event()?)? {
                return Ok(Some(partition));
            }
        }
    }

    /// Returns the next pending change.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn take(&mut self) -> Result<Option<Partition>, Error> {
        while let Some(event) = self.connection.event()? {
            if let Some(partition) = decode(&event)? {
                return Ok(Some(partition));
            }
        }
        Ok(None)
    }

    /// False if no change is pending. Unlike [`Self::take`], it makes no system call.
    #[must_use]
    pub fn may_have_change(&self) -> bool {
        self.connection.listener.may_have_event()
    }

    /// Asks the daemon for a sign of life, without waiting. Returns whether the last ping was answered.
    /// Afterwards the connection serves only for pings and changes.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn ping(&mut self) -> Result<bool, Error> {
        let caller = &mut self.connection.caller;
        if self.has_pinged && !caller.drop_response().map_err(because(NAME))? {
            return Ok(false);
        }
        let sent = caller.send(&[&Request::GetQuorate.encode()]);
        self.has_pinged = sent.is_ok();
        sent.map(|()| true).map_err(because(NAME))
    }

    fn ask(&mut self, request: Request) -> Result<Response, Error> {
        self.connection.call(&request.encode(), Response::decode)
    }
}

fn decode(event: &[u8]) -> Result<Option<Partition>, Error> {
    Ok(match Event::decode(event).map_err(because(NAME))? {
        Event::Notification {
            quorate,
            ring_seq,
            members,
        } => Some(Partition {
            is_quorate: quorate,
            ring_seq,
            members,
        }),
        // These belong to another model.
        Event::Quorum { .. } | Event::Nodelist { .. } => None,
    })
}

impl AsFd for Quorum {
    /// Readable when a change may be pending.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.connection.listener.as_fd()
    }
}
