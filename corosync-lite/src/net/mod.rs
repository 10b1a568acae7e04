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

pub(crate) use bind::Change;
pub use bind::{AddressWatch, Sockets};
pub(crate) use sys::Outgoing;
pub(crate) use udp::{Failure, Inbox};
