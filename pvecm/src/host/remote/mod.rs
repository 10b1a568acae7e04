//! Other nodes, as seen by this one.
//!
//! | module | owns |
//! |---|---|
//! | `peer` | a member of a cluster, independent of the transport |
//! | `client`, `api` | a member over HTTPS |
//! | `over_ssh`, `connection` | a member over SSH |
//! | `member` | calls within the cluster, over HTTPS |
//! | [`info`] | join information |

pub(crate) mod api;
pub(crate) mod client;
pub(crate) mod connection;
pub mod info;
pub(crate) mod member;
pub(crate) mod over_ssh;
pub(crate) mod peer;
