//! `-` in place of a file: standard input or output.

use std::{
    io::{self, IsTerminal as _},
    path::Path,
};

use anyhow::{Result, bail};
use pmxcfs_client::files::is_standard_stream;

use super::command::Command;

/// Whether a command writes a backup to standard output.
pub(super) fn is_output(command: &Command) -> bool {
    match command {
        Command::Backup { file, .. } => file.as_deref().is_some_and(is_standard_stream),
        Command::Export { file, .. } => is_standard_stream(file),
        _ => false,
    }
}

/// Fails if a command has `-` where it needs a real file, or would print keys on the terminal.
pub(super) fn check(command: &Command) -> Result<()> {
    if is_output(command) && io::stdout().is_terminal() {
        bail!("cannot write a backup to the terminal; name a file, or pipe it into a program");
    }
    if real_database(command).is_some_and(is_standard_stream) {
        bail!(
            "cannot use '-' as the database: this command needs a file and its directory; to convert a \
             backup, run 'pmxcfs backup --database BACKUP -'"
        );
    }
    Ok(())
}

/// The database that a command changes, or next to which it has other files.
fn real_database(command: &Command) -> Option<&Path> {
    match command {
        Command::Repair { target } => target.path(),
        Command::Replace(args) => args.database.path(),
        Command::Backup {
            file: None,
            database,
            ..
        }
        | Command::Restore { database, .. }
        | Command::Import { database, .. }
        | Command::History {
            action: None,
            database,
            ..
        } => database.path(),
        Command::History {
            action: Some(action),
            ..
        } => action.database().path(),
        _ => None,
    }
}
