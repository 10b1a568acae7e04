//! The local service `pve2`, through which the services of Proxmox VE read files, guests and status
//! keys, and write keys and log entries.
//!
//! | module | owns |
//! |---|---|
//! | `serve` | the thread and its connections; who may connect |
//! | `request` | decoding, and which error an invalid request gets |
//! | `answer` | the answers |
//! | `properties` | values in guest configurations, cached |
//! | `guests`, `statistics` | texts that are shortened if they would be too long |
//!
//! Invariant: no request waits for other nodes, for the disk or for another client, and no change of
//! a file waits for a request.

mod answer;
mod guests;
mod properties;
mod request;
mod serve;
mod statistics;

pub(crate) use answer::{Answers, Caller};
pub(crate) use serve::Listening;
pub use serve::{Options, SHARED_MEMORY, Service};

/// Most data that a client can receive: all of them have a buffer of 1 MiB, header included.
const ANSWER_MAX: usize = (1 << 20) - corosync_client::qb::wire::RESPONSE_HEADER_LEN;

#[cfg(test)]
mod tests;
