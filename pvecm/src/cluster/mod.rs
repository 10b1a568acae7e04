//! Texts and values on which the members of a cluster agree.
//!
//! | module | owns |
//! |---|---|
//! | `conf` | `corosync.conf`: reading, creating, editing |
//! | `datacenter` | `datacenter.cfg`: options of the whole cluster |
//! | `formats` | the readers of Proxmox VE's files |
//! | `quorum` | diagnosis of missing quorum |
//! | `renumbering` | the move of all nodes to other addresses |
//! | `two_node` | the option for clusters of two nodes |
//! | [`value`] | names, links, fingerprints |
//! | `version` | versions of programs and of the join API |
//!
//! Invariant: nothing here reads a file, calls a service or knows the node that it runs on.

pub(crate) mod conf;
pub(crate) mod datacenter;
pub(crate) mod formats;
pub(crate) mod quorum;
pub(crate) mod renumbering;
pub(crate) mod two_node;
pub mod value;
pub(crate) mod version;
