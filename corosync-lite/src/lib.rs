//! Group messaging for clusters: totally ordered multicast with extended virtual synchrony,
//! membership and quorum, on the wire of Corosync 3.
//!
//! Programs that only talk to the daemon need just [`corosync_client`] and [`corosync_os`].
//!
//! Other programs can use [`wire`] for the formats of datagrams. The other modules are public for the programs and
//! tests of this workspace. They keep their released items, but are left out of the documentation.

#[cfg(feature = "daemon")]
#[cfg_attr(doc, doc(hidden))]
pub mod daemon;
#[cfg(feature = "daemon")]
#[cfg_attr(doc, doc(hidden))]
pub mod load;
#[cfg(feature = "daemon")]
#[cfg_attr(doc, doc(hidden))]
pub mod logging;
// Only the daemon uses its private parts.
#[cfg_attr(not(feature = "daemon"), allow(dead_code))]
#[cfg_attr(doc, doc(hidden))]
pub mod net;
#[cfg_attr(doc, doc(hidden))]
pub mod proto;
#[cfg(feature = "daemon")]
#[cfg_attr(doc, doc(hidden))]
pub mod runtime;
#[cfg_attr(doc, doc(hidden))]
pub mod store;
pub mod wire;

#[cfg(feature = "daemon")]
pub use corosync_client::status;
pub use corosync_client::{client, config, host, names, qb, service};
pub use corosync_os::{clock, text};
