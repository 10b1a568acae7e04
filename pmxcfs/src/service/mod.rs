//! The local service `pve2`, through which the services of Proxmox VE read files, guests and status
//! keys, and write keys and log entries.
//!
//! | module | owns |
//! |---|---|
//! | `serve` | the thread and its connections; who may connect |
//! | `request` | decoding, and which error an invalid request gets |
//! | `answer` | the answers |
//! | `pieces` | sending an answer in one message or in several |
//! | `properties` | values in guest configurations, cached |
//! | `guests`, `statistics` | texts that are shortened for clients that accept only one message |
//!
//! Invariant: no request waits for other nodes, for the disk or for another client, and no change of
//! a file waits for a request.
//!
//! These details differ from the C daemon on purpose:
//!
//! - While Corosync does not respond, setting a key returns at once instead of after 10 s, and the
//!   newest value is sent later.
//! - Two starts in one second report different start times, so no client keeps an outdated cache.
//! - `.version` lists the watched files of both Proxmox VE 8 and 9; clients ignore the others.
//! - For clients from before pve-cluster 9.1.7, the list of more than about 20,000 guests leaves out the
//!   versions, so they reread each configuration.
//! - The memory for answers in pieces is limited.
//! - While the daemon stays stopped, clients get an error at once instead of after 10 s.

mod answer;
mod guests;
mod pieces;
mod properties;
mod request;
mod serve;
mod statistics;

#[cfg(feature = "testing")]
pub(crate) use answer::{Answers, Caller};
#[cfg(feature = "testing")]
pub(crate) use pieces::{Pieces, Recipient};
pub(crate) use serve::Listening;
pub(crate) use serve::{Options, SHARED_MEMORY, Service};

/// Most data in one message: all of Proxmox VE's clients have a buffer of 1 MiB, header included.
#[cfg(test)]
const ANSWER_MAX: usize = (1 << 20) - corosync_client::qb::wire::RESPONSE_HEADER_LEN;

#[cfg(test)]
mod tests;
