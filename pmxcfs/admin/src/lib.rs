//! What an administrator does with `pmxcfs`, on a database or on the mount: `check`, `repair`, `backup` and others.
//!
//! Read-only commands work while the daemon runs. The others take the lock of the daemon first, and
//! keep the files that they replace; or they make ordinary changes in the mounted tree.

#![allow(
    missing_docs,
    missing_debug_implementations,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    reason = "the items that the move has made public are not documented yet"
)]

pub mod access;
mod amend;
mod archive;
pub mod commands;
pub mod conflicts;
mod content;
mod copies;
mod database;
mod dependents;
mod diff;
mod effects;
mod history;
mod host;
mod host_setup;
mod inspect;
pub mod jobs;
mod loss;
mod output;
mod repair;
mod replace;
mod rollback;
mod secrets;
pub mod shown;
pub mod stop_waiting;
pub mod streams;
#[cfg(test)]
#[path = "../../core/src/test_support.rs"]
#[allow(dead_code, reason = "the tests of the core use the rest")]
mod test_support;
mod time;
mod watch;

use std::{io, path::Path};

use anyhow::Result;
use pmxcfs_core::memdb::Tree;
use pmxcfs_store::backups::Need;

use self::{
    commands::{Command, Reading},
    copies::Extent,
    database::Database,
};
pub use self::{
    conflicts::{Comparison, Conflicts, Resolution, count as count_conflicts},
    dependents::Dependents,
    history::{HistoryError, PathHistory},
};

// For `test_support`.
#[cfg(test)]
use pmxcfs_core::memdb;

/// Exit code of `check` for a database that works, but should be repaired.
pub const EXIT_ODD: u8 = 2;
/// Exit code of `check` for a database that the daemon rejects.
pub const EXIT_REFUSED: u8 = 3;

/// The tree in a database or backup; if it is damaged, the tree that a repair would produce.
pub fn readable_tree(path: &Path) -> Result<Tree> {
    Ok(Database::new(Some(path)).content()?.tree)
}

pub fn execute(command: &Command, reading: &Reading, out: &mut dyn io::Write) -> Result<u8> {
    let backup = |named, need| Database::backup(named, reading, need);
    let part = |named| backup(named, Need::Part);
    let done = match command {
        Command::Check { target } => {
            return inspect::check(&backup(target.path(), Need::Whole), out);
        }
        Command::Repair { target } => repair::run(&Database::new(target.path()), out),
        Command::Backup {
            file,
            full,
            keep,
            database,
        } => {
            let extent = Extent::new(*full, *keep);
            let database = backup(database.path(), Need::Whole);
            copies::backup(&database, file.as_deref(), extent, out)
        }
        Command::RestoreHost { file } => {
            host::restore(&backup(Some(file), Need::Whole), reading, out)
        }
        Command::Restore {
            file,
            any_mode,
            database,
        } => {
            let database = Database::new(database.path());
            let backup = backup(Some(file), Need::Whole);
            copies::restore(&database, &backup, *any_mode, reading.allows_loss, out)
        }
        Command::Ls {
            path,
            recursive,
            database,
        } => {
            let database = backup(database.path(), Need::Anything);
            inspect::list(&database, path, *recursive, &mut |entry| {
                Ok(writeln!(out, "{entry}")?)
            })
        }
        Command::Cat { path, database } => {
            inspect::print(&backup(database.path(), Need::Anything), path, out)
        }
        Command::History {
            path,
            database,
            action,
        } => history::run(path.as_deref(), database, action.as_ref(), reading, out),
        Command::Export { file, database } => archive::export(&part(database.path()), file, out),
        Command::Import {
            file,
            any_mode,
            database,
        } => {
            let to = Database::new(database.path());
            archive::import(&to, &part(Some(file)), *any_mode, reading, out)
        }
        Command::Conflicts {
            json,
            database,
            mount,
            action,
        } => match action {
            None => conflicts::list(&mount.mountpoint, database.as_deref(), *json, out),
            Some(action) => conflicts::run(action, reading, out),
        },
        Command::Replace(args) => replace::run(args, reading, out),
        Command::Watch(options) => watch::run(options, out),
    };
    done.map(|()| 0)
}
