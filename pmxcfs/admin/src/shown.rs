//! The form in which a result is shown: as it is, as JSON, or in colour.

use std::io::Write;

use anyhow::{Context as _, Result};
use corosync_os::cli::colour;
use pmxcfs_store::backups::Need;
use serde_json::{Value, json};

use super::inspect;
use crate::{
    commands::{Command, ConflictAction, HistoryAction, Reading},
    database::Database,
};

/// Runs a command; returns its exit code. Lists of changes and conflicts print their JSON themselves.
pub fn execute(
    command: &Command,
    reading: &Reading,
    is_json: bool,
    out: &mut dyn Write,
) -> Result<u8> {
    let is_diff = matches!(
        command,
        Command::History {
            action: Some(HistoryAction::Diff { .. }),
            ..
        } | Command::Conflicts {
            action: Some(ConflictAction::Show { .. }),
            ..
        }
    );
    let mut text = Vec::new();
    let (code, document) = match command {
        _ if is_diff && !is_json && colour::is_wanted() => {
            let done = super::execute(command, reading, &mut text);
            let painted = colour::painted(&String::from_utf8_lossy(&text), colour::of_diff);
            out.write_all(painted.as_bytes())?;
            return done;
        }
        _ if !is_json => return super::execute(command, reading, out),
        _ if is_diff => {
            let code = super::execute(command, reading, &mut text)?;
            (code, json!({"diff": String::from_utf8_lossy(&text)}))
        }
        Command::Cat { .. }
        | Command::History {
            action: Some(HistoryAction::Show { .. }),
            ..
        } => {
            let code = super::execute(command, reading, &mut text)?;
            let content = String::from_utf8(text).ok();
            let content = content.context("the file is not UTF-8 text: print it without --json")?;
            (code, json!({"content": content}))
        }
        Command::Check { target } => {
            let checked = inspect::verdict(&Database::backup(target.path(), reading, Need::Whole))?;
            (checked.code, checked.document())
        }
        Command::Ls {
            path,
            recursive,
            database,
        } => {
            let mut entries = Vec::new();
            let database = Database::backup(database.path(), reading, Need::Anything);
            inspect::list(&database, path, *recursive, &mut |entry| {
                entries.push(entry.document());
                Ok(())
            })?;
            (0, Value::Array(entries))
        }
        _ => return super::execute(command, reading, out),
    };
    writeln!(out, "{document:#}")?;
    Ok(code)
}
