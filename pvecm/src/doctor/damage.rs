//! Remembers that the database is damaged. Its check reads all of it, so the verdict relies on the last one.
//!
//! The note holds for one process of the daemon, which checks the database when it starts.

use super::facts::{Database, Facts};
use crate::error::CommandResult;
use crate::host::{Paths, files};

const FILE: &str = "run/pve-cluster/damaged-database";

pub(super) fn remember(paths: &Paths, facts: &Facts) -> CommandResult {
    match (&facts.database, facts.replication.pid) {
        (Database::Unknown(_), _) | (_, 0) => Ok(()),
        (Database::Bad(why), pid) => files::replace(
            &paths.at(FILE),
            format!("{pid} {why}").as_bytes(),
            files::SECRET,
        ),
        _ => files::remove(&paths.at(FILE)),
    }
}

/// What is known about the database of the daemon `pid` without reading it.
pub(super) fn recall(paths: &Paths, pid: u32) -> Database {
    if let Ok(false) = paths.database("config.db").try_exists() {
        return Database::Absent;
    }
    let note = std::fs::read_to_string(paths.at(FILE)).unwrap_or_default();
    match note.strip_prefix(&format!("{pid} ")) {
        Some(why) => Database::Bad(why.to_owned()),
        None => Database::Unknown("not checked".to_owned()),
    }
}
