//! Replicated configuration file system.
//!
//! A write goes from the kernel through the layers in this order: `fuse` (requests and replies),
//! `fs` (paths, permissions, open files), [`dcdb`] (proposes operations), [`dfsm`] (their order),
//! [`memdb`] (applies them), [`store`] (keeps them). Reads stop at [`memdb`].

pub mod address;
pub mod clock;
pub mod cluster;
pub mod confwatch;
pub mod daemon;
pub mod dcdb;
pub mod dfsm;
mod files;
pub mod fs;
pub mod fuse;
#[doc(hidden)]
pub mod fuzzing;
pub mod group;
pub mod history;
mod locks;
pub mod memdb;
pub mod memory;
mod merge;
pub mod metrics;
#[doc(hidden)]
mod released;
mod reports;
pub mod rrd;
pub mod service;
pub mod status;
pub mod store;
#[cfg(test)]
mod test_support;
pub mod tools;
mod watch;
pub mod wire;
