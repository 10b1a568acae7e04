//! A deterministic simulator of whole clusters in one thread, driven by a seed.
//!
//! The production state machines of N nodes run on top of models of their environment: group
//! communication ([`net`]), disks ([`disk`]), the shell of the daemon ([`node`]) and clients
//! ([`workload`]). [`check`] observes them from outside. A history has two phases. In the first
//! one, faults occur and no invariant may be violated. In the second one there are no faults, and
//! the cluster has to recover within a limit of virtual time.
//!
//! Invariant: the seed determines everything, see [the crate](crate).

pub mod check;
pub mod disk;
mod faults;
pub mod hang;
pub mod net;
pub mod node;
pub mod options;
mod overruled;
mod slowness;
pub mod trace;
pub mod undone;
mod votes;
pub mod waits;
pub mod workload;
mod world;

pub(crate) use self::world::{compare, grown};

pub use self::{
    options::{Defect, Fault, Options},
    votes::Votes,
    world::{Report, World},
};

/// Runs the history of a seed.
#[must_use]
pub fn run(seed: u64) -> Report {
    World::new(Options::draw(seed)).run()
}
