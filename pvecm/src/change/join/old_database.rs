//! The database that a joining node had before: its backup and its removal.

use std::fs;
use std::path::PathBuf;

use crate::change::step::Node;
use crate::error::{CommandError, CommandResult};
use crate::host::database::{self, FILES};
use crate::host::files::failed;
use crate::host::undo::journal;
use crate::host::undo::transaction::Transaction;
use crate::host::{Host, unix_time};

/// Backs up the old database as an SQL dump, or else as it is. Returns the backup, unless there is no database.
pub(super) fn back_up(
    node: Node<'_>,
    transaction: &mut Transaction,
) -> CommandResult<Option<PathBuf>> {
    let Node { host, machine } = node;
    let current = host.paths.database("config.db");
    if !current.exists() {
        return Ok(None);
    }
    let time = unix_time().as_secs();
    let directory = host.paths.database("backup");
    let copy = directory.join(database::copy_name(time));
    machine.report(&format!("backup old database to '{}'", copy.display()));
    database::make_directory(&directory, transaction)?;
    transaction.save(&copy)?;
    let error = match database::dump(&current, &copy, &journal::directory(&host.paths)) {
        Ok(()) => return Ok(Some(copy)),
        Err(error) => error,
    };
    if error.is_full() {
        return Err(CommandError::failed(format!(
            "cannot back up the old database to '{}': {error}; free some space there",
            directory.display()
        )));
    }
    let whole = host.paths.database(format!("config.db.{time}.bak"));
    machine.report(&format!(
        "warning: no backup of the old database as text: {error}; it is kept as '{}'",
        whole.display()
    ));
    transaction.save(&whole)?;
    fs::hard_link(&current, &whole).map_err(|error| failed("keep", &whole, &error))?;
    Ok(Some(whole))
}

/// Moves it away, so that the daemon starts empty and takes the cluster's tree.
pub(super) fn move_away(host: &Host, transaction: &mut Transaction) -> CommandResult {
    for name in FILES {
        let path = host.paths.database(name);
        if path.exists() {
            transaction.move_away(&path)?;
        } else {
            transaction.save(&path)?;
        }
    }
    Ok(())
}
