//! SHELL: the node's sockets, and the watch on their addresses.
//!
//! | module | owns |
//! |---|---|
//! | `sys` | batched system calls: the only `unsafe` code |
//! | [`udp`] | one socket: options, batches, delayed error reports |
//! | [`bind`] | which sockets are open, as addresses appear and disappear |
//! | `icmp` | whether this host rejects packets |
//!
//! Nothing here blocks or inspects datagrams.

pub mod bind;
pub(crate) mod icmp;
mod sys;
pub mod udp;

pub use bind::{AddressWatch, Change, Sockets};
pub use sys::Outgoing;
pub use udp::{Failure, Inbox, Socket};
