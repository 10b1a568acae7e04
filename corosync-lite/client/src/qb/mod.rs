//! Local services over libqb's transport, compatible with its unmodified clients.
//!
//! A *service* is a name under which a server listens. Each client connection has a setup stream
//! (handshake, one-byte doorbells, end of connection) and three channels: requests, responses (one
//! per request, in order) and events (server to client, at any time). The channels are rings in
//! shared memory, so messages of 1 MiB work with the kernel's default limits.
//!
//! | module | owns |
//! |---|---|
//! | [`wire`] | encoding of the handshake and of message headers |
//! | `shm` | mapped files, atomics on them, the futex, the SIGBUS guard: the only `unsafe` code |
//! | `ring` | layout and protocol of one ring |
//! | `channels` | directory, files and ownership of one connection's three rings |
//! | `connection` | one client: handshake, doorbells, queue of events |
//! | `event` | events from a server to its owner |
//! | `server` | listeners, all connections, fairness, limits |
//! | [`client`] | the client side, for this workspace's programs |
//! | `holder` | who listens on a service's socket, and whether a client trusts that user |
//! | `datagram` | the client's channels if a server offers no shared memory |
//!
//! Invariants: nothing that a client writes, on the stream or into memory that it shares with us,
//! makes the server panic, block or affect another client; every queue is bounded, and a client
//! that exceeds its limit is disconnected; the server never waits for a client.
//!
//! Threads: a [`Server`] is used by one thread. The SIGBUS guard is process-wide and lock-free.

mod channels;
pub mod client;
mod connection;
mod datagram;
mod event;
mod holder;
mod ring;
mod server;
mod shm;
pub mod wire;

#[cfg(test)]
mod test_client;
#[cfg(test)]
mod tests;

pub use channels::Credentials;
pub use channels::remove_leftovers;
pub use connection::{CloseReason, FlowControl, Traffic};
pub use event::{ConnectionId, Event, Request, SendError, ServiceId};
pub use holder::Stranger;
pub use server::{Options, Server};
