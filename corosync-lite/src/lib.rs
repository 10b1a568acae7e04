//! Group messaging for clusters: totally ordered multicast with extended virtual synchrony,
//! membership and quorum, on the wire of Corosync 3.

pub mod client;
pub mod clock;
#[cfg(feature = "daemon")]
pub mod conf;
pub mod config;
#[cfg(feature = "daemon")]
pub mod daemon;
pub mod host;
#[cfg(feature = "daemon")]
pub mod logging;
#[cfg(feature = "daemon")]
pub mod names;
pub mod net;
pub mod proto;
pub mod qb;
#[doc(hidden)]
mod released;
#[cfg(feature = "daemon")]
pub mod runtime;
pub mod service;
#[cfg(feature = "daemon")]
pub mod status;
pub mod store;
pub mod text;
pub mod wire;
