//! Creates, joins, changes and repairs clusters.
//!
//! Five layers, each of which only uses those below it:
//!
//! | layer | module | owns |
//! |---|---|---|
//! | entry points | [`cli`], [`serve`] | the command line; the API over HTTPS |
//! | changes | [`change`] | what changes a node or its cluster, and rolls it back |
//! | diagnosis | [`doctor`] | checks of the node and its cluster, with a fix for each problem |
//! | the node | [`host`] | files, services, keys, databases, Corosync, other nodes |
//! | data | [`cluster`] | what all members of a cluster agree on |
//!
//! [`error`] has the errors and exit codes of all layers.
//!
//! Other programs can use [`cli`], [`cluster`] and [`error`]. The other modules are public for the programs and
//! tests of this workspace. They are left out of the documentation.

#[cfg_attr(doc, doc(hidden))]
pub mod change;
pub mod cli;
pub mod cluster;
#[cfg_attr(doc, doc(hidden))]
pub mod doctor;
pub mod error;
#[doc(hidden)]
pub mod fuzzing;
#[cfg_attr(doc, doc(hidden))]
pub mod host;
#[cfg_attr(doc, doc(hidden))]
pub mod serve;
#[cfg(test)]
mod test_support;
