//! Creates, joins, changes and repairs clusters.
//!
//! Five layers, each of which only uses those below it:
//!
//! | layer | module | owns |
//! |---|---|---|
//! | entry points | [`cli`], [`serve`] | the command line; the API over HTTPS |
//! | changes | [`change`] | what changes a node or its cluster, and rolls it back |
//! | diagnosis | `doctor` | checks of the node and its cluster, with a fix for each problem |
//! | the node | [`host`] | files, services, keys, databases, Corosync, other nodes |
//! | data | [`cluster`] | what all members of a cluster agree on |
//!
//! [`error`] has the errors and exit codes of all layers.

pub mod change;
pub mod cli;
pub mod cluster;
mod doctor;
pub mod error;
#[cfg(feature = "testing")]
pub mod fuzzing;
pub mod host;
pub mod serve;
#[cfg(test)]
mod test_support;
