//! A deterministic simulator of whole clusters in one thread, driven by a seed.
//!
//! The production state machines of N nodes run on top of models of their environment: group
//! communication ([`net`]), disks ([`disk`]), the shell of the daemon ([`node`]) and clients
//! ([`workload`]). [`check`] observes them from outside. A history has two phases. In the first
//! one, faults occur and no invariant may be violated. In the second one there are no faults, and
//! the cluster has to recover within a limit of virtual time.
//!
//! Invariant: the seed determines everything, see [the crate](crate).
//!
//! The faults include local mode, forced quorum, repairs, old databases, hanging disks and
//! deadlocks. Some clusters have unequal votes or a quorum device. Most histories have direct
//! notes, and rings that deliver after a gap when they break. In some, every part of such a ring
//! has quorum. Others are small clusters with old disk images and skewed clocks, whose clients
//! delete what they see. In every fourth history, most messages are sent in pieces.
//!
//! In every other history, an administrator overrules each node that waits for changes which it may have missed.
//!
//! Syncs take up to 10 s, and links have as little as 0.5 Mbit/s or round trips of 100 ms. A
//! quarter of the histories, and all with `--slow`, have a whole ring and nothing but slow, paused
//! and rejoining members: they must keep one order, make no conflict, and fail no call that has
//! waited for less than a minute. A daemon that has just started is exempt, and one that is killed
//! amid offline changes may list conflicts.

pub mod check;
pub mod disk;
mod faults;
pub mod hang;
mod missed;
pub mod net;
pub mod node;
pub mod options;
mod overruled;
pub mod removal;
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
