//! Replicated configuration file system.
//!
//! A write goes from the kernel through the layers in this order: `fuse` (requests and replies),
//! `fs` (paths, permissions, open files), [`dcdb`] (proposes operations), [`dfsm`] (their order),
//! [`memdb`] (applies them), [`store`] (keeps them). Reads stop at [`memdb`].
//!
//! Other programs can use [`memdb`] and [`store`] for databases, [`wire`] for messages, [`confwatch`] to check
//! a `corosync.conf`, and [`tools`] for the subcommands. The other modules are public for the programs and
//! tests of this workspace. They keep their released items, but are left out of the documentation.

#[cfg_attr(doc, doc(hidden))]
pub mod address;
#[cfg_attr(doc, doc(hidden))]
pub mod clock;
#[doc(hidden)]
pub mod closed;
#[cfg_attr(doc, doc(hidden))]
pub mod cluster;
pub mod confwatch;
#[cfg_attr(doc, doc(hidden))]
pub mod daemon;
#[cfg_attr(doc, doc(hidden))]
pub mod dcdb;
mod files;
#[cfg_attr(doc, doc(hidden))]
pub mod fs;
#[cfg_attr(doc, doc(hidden))]
pub mod fuse;
#[doc(hidden)]
pub mod fuzzing;
#[cfg_attr(doc, doc(hidden))]
pub mod group;
mod guests;
#[cfg_attr(doc, doc(hidden))]
pub mod history;
#[cfg_attr(doc, doc(hidden))]
pub mod memory;
#[cfg_attr(doc, doc(hidden))]
pub mod metrics;
mod reports;
#[cfg_attr(doc, doc(hidden))]
pub mod rrd;
#[cfg_attr(doc, doc(hidden))]
pub mod service;
pub mod source;
#[cfg_attr(doc, doc(hidden))]
pub mod ssh_keys;
pub mod store;
mod sweeper;
#[cfg(test)]
#[path = "../core/src/test_support.rs"]
#[allow(dead_code, reason = "the tests of the core use the rest")]
mod test_support;
pub mod tools;
mod watch;

use pmxcfs_core::{access_rules, merge};
#[cfg_attr(doc, doc(hidden))]
pub use pmxcfs_core::{dfsm, status};
#[doc(inline)]
pub use pmxcfs_core::{memdb, wire};
