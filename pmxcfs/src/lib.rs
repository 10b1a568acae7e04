//! The daemon of the replicated configuration file system, and its command line.
//!
//! A write goes from the kernel through the layers in this order: `fuse` (requests and replies), `fs` (paths,
//! permissions, open files), `cluster` or `standalone` (threads and I/O), [`pmxcfs_core`] (orders and applies
//! operations), [`pmxcfs_store`] (keeps them).
//!
//! Only tests and the generator of the manual pages use this library.

pub mod cli;
pub mod cluster;
mod cluster_id;
pub mod confwatch;
pub mod daemon;
pub mod fs;
pub mod fuse;
#[cfg(feature = "testing")]
pub mod fuzzing;
pub mod group;
mod guests;
pub mod metrics;
pub mod rrd;
pub mod service;
pub mod standalone;
#[cfg(test)]
#[path = "../core/src/test_support.rs"]
#[allow(dead_code, reason = "the tests of the core use the rest")]
mod test_support;
mod watch;

// For `test_support`.
#[cfg(test)]
use pmxcfs_core::memdb;
