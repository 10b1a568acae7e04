//! Client of the local Corosync or corosync-lite.
//!
//! | module | service |
//! |---|---|
//! | [`cpg`] | process groups: send and receive in one order |
//! | [`quorum`] | whether this partition is quorate, and its nodes |
//! | [`votequorum`] | votes |
//! | [`cmap`] | the configuration map and the statistics |
//! | [`cfg`](mod@cfg) | links, reload, removal of a node |
//!
//! Each value is one connection to one service. A lost connection is not restored: when to reconnect
//! is up to the caller.

use std::fmt;
use std::time::Duration;

use corosync_os::clock;

use crate::qb::client::{Caller, Client, ClientError, Listener, MESSAGE_MAX};
use crate::service::{self, DecodeError, Status};

pub mod cfg;
pub mod cmap;
pub mod cpg;
pub mod quorum;
pub mod votequorum;

/// Pause between attempts while the daemon is busy.
const PAUSE: Duration = Duration::from_millis(10);

/// Room for the longest message about the configuration or the votes: a change of a key, with two values of 16 KiB.
/// Allocating the usual megabyte would be most of the cost of a connection that makes a few requests.
const SHORT_MESSAGE_MAX: u32 = 64 << 10;

/// A failed request to a service.
#[derive(Debug, thiserror::Error)]
#[error("{service}: {cause}")]
pub struct Error {
    /// The service.
    pub service: &'static str,
    /// The reason.
    pub cause: Cause,
}

/// The reason of an [`Error`].
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    /// There is no connection, or it was lost.
    #[error(transparent)]
    Connection(#[from] ClientError),
    /// The daemon refused the request.
    #[error("{0}")]
    Refused(Status),
    /// The response is malformed.
    #[error("the daemon sent a malformed response ({0})")]
    Malformed(#[from] DecodeError),
    /// The response belongs to another request.
    #[error("the daemon responded to another request")]
    Unexpected,
}

impl Error {
    /// Whether a retry may succeed, on the same connection or a new one.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        match &self.cause {
            Cause::Connection(error) => {
                matches!(error, ClientError::Busy | ClientError::NotReady)
            }
            Cause::Refused(status) => {
                matches!(
                    *status,
                    Status::TRY_AGAIN | Status::INTERRUPT | Status::BUSY
                )
            }
            Cause::Malformed(_) | Cause::Unexpected => false,
        }
    }

    /// Whether the daemon is not running or does not respond.
    #[must_use]
    pub fn is_gone(&self) -> bool {
        matches!(&self.cause, Cause::Connection(_)) && !self.is_busy()
    }

    /// The status code of a refusal.
    #[must_use]
    pub fn status(&self) -> Option<Status> {
        match self.cause {
            Cause::Refused(status) => Some(status),
            _ => None,
        }
    }
}

/// A connection to one service; encoding is up to the service's module.
struct Connection {
    service: &'static str,
    caller: Caller,
    listener: Listener,
    timeout: Duration,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("service", &self.service)
            .finish_non_exhaustive()
    }
}

impl Connection {
    /// Connects; `timeout` limits the wait for each response.
    fn open(service: &'static str, timeout: Duration) -> Result<Self, Error> {
        // The buffers of these two also hold the events of a client that is paused, and their order matters.
        let max_message = match service {
            service::cpg::NAME | service::quorum::NAME => MESSAGE_MAX,
            _ => SHORT_MESSAGE_MAX,
        };
        let client =
            Client::connect_with(service, max_message, timeout).map_err(because(service))?;
        Ok(Self {
            service,
            caller: client.caller,
            listener: client.listener,
            timeout,
        })
    }

    fn call<R>(
        &mut self,
        request: &[u8],
        decode: impl FnOnce(&[u8]) -> Result<R, DecodeError>,
    ) -> Result<R, Error> {
        let answer = self.caller.call(&[request], self.timeout);
        let answer = answer.map_err(because(self.service))?;
        decode(&answer).map_err(because(self.service))
    }

    /// Returns the next pending event.
    fn event(&mut self) -> Result<Option<Vec<u8>>, Error> {
        self.listener.take().map_err(because(self.service))
    }

    /// Waits for the next event.
    fn await_event(&mut self) -> Result<Vec<u8>, Error> {
        let event = self.listener.wait(clock::now() + self.timeout);
        let event = event.map_err(because(self.service))?;
        event.ok_or_else(|| because(self.service)(ClientError::TimedOut(self.timeout)))
    }

    fn unexpected(&self) -> Error {
        because(self.service)(Cause::Unexpected)
    }

    /// Success, or the refusal.
    fn done(&self, status: Status) -> Result<(), Error> {
        accepted(self.service, status)
    }
}

fn accepted(service: &'static str, status: Status) -> Result<(), Error> {
    match status {
        Status::OK => Ok(()),
        status => Err(because(service)(Cause::Refused(status))),
    }
}

fn because<C: Into<Cause>>(service: &'static str) -> impl Fn(C) -> Error {
    move |cause| Error {
        service,
        cause: cause.into(),
    }
}
