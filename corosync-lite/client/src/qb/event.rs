//! Events from a server to its owner.

use bytes::Bytes;

use super::channels::Credentials;
use super::connection::CloseReason;

/// A connection ID, unique for the lifetime of the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub(super) u64);

impl ConnectionId {
    /// A number that no other connection of this server uses.
    pub fn number(self) -> u64 {
        self.0
    }
}

/// A listening service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServiceId(pub(super) usize);

/// A request from a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The operation. Negative ones have no meaning but must be answered too.
    pub id: i32,
    /// The whole message including its header, as the services' offsets start there.
    pub message: Bytes,
}

/// An event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A client wants to connect: call [`super::Server::accept`] or [`super::Server::refuse`].
    Hello {
        /// The connection.
        connection: ConnectionId,
        /// The requested service.
        service: ServiceId,
        /// The client's credentials.
        credentials: Credentials,
    },
    /// An accepted client sent a request.
    Request {
        /// The connection.
        connection: ConnectionId,
        /// The client's service.
        service: ServiceId,
        /// The request.
        request: Request,
    },
    /// A connection previously reported by `Hello` is closed. No further events follow.
    Closed {
        /// The connection.
        connection: ConnectionId,
        /// The client's service.
        service: ServiceId,
        /// The reason.
        reason: CloseReason,
    },
}

/// Why a message was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The connection is closed. An [`Event::Closed`] contains the reason.
    #[error("the connection is closed")]
    Closed,
    /// The message is larger than the client accepts; nothing was sent.
    #[error("message of {size} bytes exceeds the client's limit of {limit}")]
    TooLong {
        /// Length of the message, including its header.
        size: usize,
        /// The limit requested by the client.
        limit: usize,
    },
}
