//! What programs next to Corosync or corosync-lite need: the local services with their transport,
//! `corosync.conf`, and the daemon's status.

pub mod client;
pub mod config;
pub mod host;
pub mod names;
mod node_id;
pub mod qb;
pub mod service;
#[cfg(feature = "status")]
pub mod status;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use node_id::NodeId;
