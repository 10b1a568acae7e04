//! Tells local programs which files have changed, on whichever node.
//!
//! | module | task |
//! |---|---|
//! | `record` | encoding of the state of one path |
//! | `serve` | the daemon's side: a socket in the run-time directory |
//! | `peer` | the groups of a watcher |
//! | `follow` | the watcher's side: turns records into events |
//!
//! A watcher sends its paths, each with a NUL at its end, and shuts its side down. It gets batches of
//! records: first all that is at or below these paths, then what changes.
//!
//! Invariant: a watcher compares each first batch with what it knew. So no connection has to last: the
//! daemon closes those that fall behind, all when its tree is replaced, and those of other users than root when the
//! access rules change, and nothing is missed.

mod follow;
mod peer;
pub(crate) mod record;
mod serve;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    follow::{Event, Kind, Watch},
    serve::Notifier,
};

/// Name of the socket in the run-time directory.
pub(crate) const SOCKET: &str = "watch.sock";
/// Most bytes of all paths of a watcher.
pub(crate) const REQUEST_MAX: usize = 64 << 10;
