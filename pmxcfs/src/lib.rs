//! The daemon of the replicated configuration file system, and its command line.
//!
//! A write goes from the kernel through the layers in this order: `fuse` (requests and replies), `fs` (paths,
//! permissions, open files), `cluster` or `standalone` (threads and I/O), [`pmxcfs_core`] (orders and applies
//! operations), [`pmxcfs_store`] (keeps them).
//!
//! Only tests and the generator of the manual pages use this library.

pub mod cli;
#[cfg_attr(doc, doc(hidden))]
pub mod cluster;
pub mod confwatch;
#[cfg_attr(doc, doc(hidden))]
pub mod daemon;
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
pub mod metrics;
#[cfg_attr(doc, doc(hidden))]
pub mod rrd;
#[cfg_attr(doc, doc(hidden))]
pub mod service;
#[cfg_attr(doc, doc(hidden))]
pub mod standalone;
#[cfg(test)]
#[path = "../core/src/test_support.rs"]
#[allow(dead_code, reason = "the tests of the core use the rest")]
mod test_support;
mod watch;

// For `test_support`.
#[cfg(test)]
use pmxcfs_core::memdb;
