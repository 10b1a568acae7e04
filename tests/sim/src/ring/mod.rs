//! A deterministic simulator of complete corosync-lite daemons: N nodes in one thread, from one
//! seed.
//!
//! Each node is the production [`corosync_lite::proto::node::Node`], which contains everything
//! between its sockets and its clients. The simulator provides the environment: a network with
//! several links, disks that keep what was stored, processes that join groups and send, and, on top
//! of some nodes, the configuration replica of pmxcfs. A history has two phases. In the first one,
//! faults occur and no invariant may be violated. In the second one there are no faults, and the
//! nodes have to form one ring and deliver all pending messages within a limit of virtual time.
//!
//! | module | owns |
//! |---|---|
//! | [`options`] | the parameters of a history, drawn from its seed |
//! | `cluster` | the configuration files of the nodes |
//! | `network` | links: loss, delay, cuts; datagrams in flight |
//! | `host` | a host with its daemon, disk, sockets and processes |
//! | `world` | the event loop |
//! | `outputs` | what the nodes send, store, log and answer |
//! | `workload` | the actions of processes |
//! | `faults` | fault injection |
//! | `phases` | the phases of a history, and the final checks |
//! | `trial` | a single fault, with the times of its consequences |
//! | `outages` | outages that hit a merge, and the time until the ring is whole |
//! | `edits` | edits of addresses and links while links fail |
//! | `scenario` | a ring that a test controls step by step |
//! | `check` | the invariants: extended virtual synchrony, views, quorum |
//! | `replicas` | the state machine of pmxcfs on top |
//! | `journal` | the event log |
//!
//! Invariant: the seed determines everything, see [the crate](crate).
//!
//! A quarter of the histories run pmxcfs's replication on top, and in a seventh some members have
//! Corosync's timers and membership rules. Links are cut, overflow, and lose, duplicate, delay,
//! replay or garble datagrams; nodes pause, shut down, crash, lose their disks and change their
//! configuration; clients send bursts and exit.

mod check;
mod cluster;
mod edits;
mod faults;
mod host;
mod journal;
mod network;
pub mod options;
mod outages;
mod outputs;
mod phases;
mod replicas;
mod scenario;
mod trial;
mod workload;
mod world;

pub use self::{
    check::Counts,
    cluster::Cluster,
    host::Observed,
    options::{Defect, Fault, Options},
    scenario::{Process, Scenario},
    trial::{Incident, Outcome, Tunnel},
    world::{Report, World},
};

/// Runs the history of a seed.
#[must_use]
pub fn run(seed: u64) -> Report {
    World::new(Options::draw(seed)).run()
}
