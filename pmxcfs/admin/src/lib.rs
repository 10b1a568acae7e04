//! What an administrator does with `pmxcfs`, on a database or on the mount: `check`, `repair`, `backup` and others.
//!
//! Read-only commands work while the daemon runs. The others take the lock of the daemon first, and
//! keep the files that they replace; or they make ordinary changes in the mounted tree.
//!
//! Each operation takes plain values or a request, and `pmxcfs::cli` makes those from a command line. A list is returned
//! as data. A restore in the mount is planned first, and the plan is then shown or applied.

pub mod access;
mod amend;
pub mod archive;
pub mod conflicts;
mod content;
pub mod copies;
mod database;
mod dependents;
mod diff;
mod effects;
pub mod history;
pub mod host;
mod host_setup;
pub mod inspect;
pub mod jobs;
mod lifetime;
mod loss;
mod offline;
mod output;
pub mod repair;
pub mod replace;
mod restored;
mod rollback;
mod secrets;
pub mod stop_waiting;
#[cfg(test)]
#[path = "../../core/src/test_support.rs"]
#[allow(dead_code, reason = "the tests of the core use the rest")]
mod test_support;
mod time;
pub mod watch;

use std::path::Path;

use anyhow::Result;
use pmxcfs_core::memdb;

pub use self::{database::Database, dependents::Dependents, effects::preview_conf, time::utc};

/// The risks of writing old content that the user has accepted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Consent {
    /// Files of an archive may become readable by more users.
    pub any_mode: bool,
    /// An archive may have none of the present keys, VMs or containers.
    pub allows_loss: bool,
    /// Keys and join tokens that were retired or revoked may come back.
    pub with_retired_keys: bool,
}

/// The tree in a database or backup; if it is damaged, the tree that a repair would produce.
///
/// # Errors
/// If nothing can be read of it.
pub fn readable_tree(path: &Path) -> Result<memdb::Tree> {
    Ok(Database::new(Some(path)).content()?.tree)
}
