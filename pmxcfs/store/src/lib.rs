//! What a node of `pmxcfs` keeps on its disk, for the daemon and for the commands.
//!
//! | module | task |
//! |---|---|
//! | [`database`] | `config.db`: writing, checking, copying and salvaging it |
//! | [`history`] | the log of earlier versions, and its exchange with the other nodes |
//! | [`backups`] | reads backups in all their formats |
//! | [`sweeper`] | removes the temporary files of a command that is killed |

pub mod backups;
pub mod database;
pub mod history;
pub mod sweeper;
#[cfg(test)]
#[path = "../../core/src/test_support.rs"]
#[allow(dead_code, reason = "the tests of the core use the rest")]
mod test_support;

// For `test_support`.
#[cfg(test)]
use pmxcfs_core::memdb;
