//! Runs the commit rules of a small cluster through every sequence of events, up to some length.
//!
//! The simulator draws long histories at random, and so can miss a short sequence of ordinary events for good. Here
//! the network loses nothing and the cluster comes to rest after each event, so all sequences can be tried. A second
//! pass lets one event interrupt another at each of its steps.
//!
//! [`Cluster::extended`] adds guests that run, edits, HA, lost databases, old images and C daemons. In a
//! [`Cluster::patient`], nodes wait for the changes that they may have missed, and [`walk()`] draws longer sequences for that.
//!
//! [`Load`] runs the same daemons in a large cluster, and [`record_example`] in the examples of merges.

mod client;
mod cluster;
mod daemon;
mod disk;
mod engine;
mod event;
mod example;
mod fold;
mod legacy;
mod load;
mod objects;
mod oracle;
mod quorum;
mod script;
mod search;
mod walk;

pub use self::{
    cluster::{Cluster, ConfRule},
    event::{Action, Event, Sequence, Shape},
    example::record_example,
    load::{Burst, Load, Tally},
    oracle::Violation,
    script::random_script,
    search::{Finding, Level, Outcome, Search},
    walk::walk,
};
