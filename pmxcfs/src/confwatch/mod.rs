//! Keeps the `corosync.conf` that Corosync reads on this node in line with the replicated tree.
//!
//! A new file is checked on the node where it is written, before it is sent: by [`pmxcfs_core::confwatch`] and
//! [`pmxcfs_client::conf_check`].
//!
//! - `advice` adds to a rejection the command that goes back to an older file.
//! - `in_force` takes the host's file for the active one while the tree has none.
//! - `sync_host_file` updates the host's file from the tree. Every member does this.
//! - `Reloader` makes Corosync read the new files. One node does this, and those that missed it.
//!
//! Invariant: the host's file is replaced as a whole or not at all, never with an older version,
//! and a valid file is never replaced with an invalid one.

mod advice;
mod host;
mod in_force;
mod reload;

pub(crate) use self::advice::explain;
pub(crate) use self::host::{Outcome, sync_host_file};
pub(crate) use self::in_force::deleted_in_cluster;
pub(crate) use self::reload::{Reload, Reloader};
