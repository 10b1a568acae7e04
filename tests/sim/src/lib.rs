//! Deterministic simulators: pmxcfs on a model of Corosync ([`replication`]), and complete
//! corosync-lite daemons on a model of the network ([`ring`]).
//!
//! Invariant: the seed determines everything. Nothing here depends on a clock, an address or the
//! order of a hash map, so the same seed always produces the same events and the same hash.

pub mod histories;
pub mod replication;
pub mod report;
pub mod ring;

pub use rng;
