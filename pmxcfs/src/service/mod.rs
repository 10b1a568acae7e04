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
//!
//! These details differ from the C daemon on purpose:
//!
//! - Invalid UTF-8 and control characters in one guest's properties are replaced or escaped, so
//!   they cannot break the answer for all.
//! - Of a repeated property, the last counts, as in Proxmox VE's parser. The C daemon takes the
//!   second or a later one, depending on the query.
//! - The log requests that the C daemon rejects at random are accepted.
//! - While Corosync does not respond, setting a key returns at once instead of after 10 s, and the
//!   newest value is sent later.
//! - Two starts in one second report different start times, so no client keeps an outdated cache.
//! - `.version` lists the watched files of both Proxmox VE 8 and 9; clients ignore the others.
//! - Above about 25,000 guests, their list leaves out the versions, so clients reread each configuration.
//! - While the daemon stays stopped, clients get an error at once instead of after 10 s.

mod answer;
mod guests;
mod properties;
mod request;
mod serve;
mod statistics;

pub(crate) use answer::{Answers, Caller};
pub(crate) use serve::Listening;
pub(crate) use serve::{Options, SHARED_MEMORY, Service};

/// Most data that a client can receive: all of them have a buffer of 1 MiB, header included.
const ANSWER_MAX: usize = (1 << 20) - corosync_client::qb::wire::RESPONSE_HEADER_LEN;

#[cfg(test)]
mod tests;
