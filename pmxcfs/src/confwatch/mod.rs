//! Keeps the `corosync.conf` that Corosync reads on this node in line with the replicated tree.
//!
//! - [`check()`] decides whether the cluster may get a new file; it runs on the node where the file is
//!   written, before it is sent. Pure.
//! - `advice` adds to a rejection the command that goes back to an older file.
//! - `split` refuses a file that drops nodes which could have quorum; it asks the running Corosync.
//! - `example` recognizes the file that Debian's package installs.
//! - `in_force` takes the host's file for the active one while the tree has none.
//! - [`config_version`] finds the version of a delivered file. All nodes must agree on it, including
//!   those with Proxmox VE's pmxcfs, so it searches in the same way. Pure.
//! - [`sync_host_file`] updates the host's file from the tree. Every member does this.
//! - [`Reloader`] makes Corosync read the new files. One node does this, and those that missed it.
//!
//! Invariant: the host's file is replaced as a whole or not at all, never with an older version,
//! and a valid file is never replaced with an invalid one.

mod advice;
mod example;
mod here;
mod host;
mod in_force;
mod reload;
mod split;

#[doc(inline)]
pub use pmxcfs_core::confwatch::{ConfError, Problem, TREE_NAME, check, config_version};
pub(crate) use pmxcfs_core::confwatch::{dropped_nodes, listed_nodes, with_version};

pub(crate) use self::advice::explain;
pub use self::example::{advice_on_example, is_example};
pub use self::here::check_here;
pub use self::host::{HOST_FILE, Outcome, SyncError, sync_host_file};
pub(crate) use self::in_force::{check_in_force, deleted_in_cluster};
pub use self::reload::{DELAY, Reload, Reloader};
pub(crate) use self::split::check_split;
