//! Tells local programs which files have changed, on whichever node. [`pmxcfs_client::watch`] has the protocol.
//!
//! `serve` answers on a socket in the run-time directory, and `peer` finds the groups of a watcher.

mod peer;
mod serve;
#[cfg(test)]
mod tests;

pub(crate) use self::serve::Notifier;
