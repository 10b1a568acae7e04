//! The Corosync of this node; it may be corosync-lite.
//!
//! | module | owns |
//! |---|---|
//! | `conf_file` | reading, locking and replacing `corosync.conf` |
//! | [`ring`], [`state`] | requests to the daemon; quorum and members |
//! | `addresses` | the addresses in use, next to the configured ones |
//! | [`running`] | offline nodes whose hosts answer |
//! | [`qdevice`] | the daemon and the server of the QDevice |

pub(crate) mod addresses;
pub(crate) mod conf_file;
pub(crate) mod qdevice;
pub(crate) mod ring;
pub(crate) mod running;
pub(crate) mod state;
