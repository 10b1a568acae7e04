//! Group messaging for clusters: totally ordered multicast with extended virtual synchrony,
//! membership and quorum, on the wire of Corosync 3.
//!
//! Programs that only talk to the daemon need just [`corosync_client`] and [`corosync_os`].

// Much of the protocol cores is called only by the daemon.
#![cfg_attr(not(feature = "daemon"), allow(dead_code, unused_imports))]

#[cfg(feature = "daemon")]
pub mod daemon;
#[cfg(feature = "daemon")]
pub mod load;
#[cfg(feature = "daemon")]
pub mod logging;
pub mod net;
pub mod proto;
#[cfg(feature = "daemon")]
pub mod runtime;
pub mod store;
pub mod wire;

#[cfg(feature = "daemon")]
pub use corosync_client::status;
pub use corosync_client::{client, config, host, names, qb, service};
pub use corosync_os::{clock, text};
