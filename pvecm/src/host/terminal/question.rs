//! Confirmation prompts.

use corosync_os::cli::ask;

use crate::error::{CommandError, CommandResult};
use crate::host::name::in_commands;

/// Asks for confirmation; only `yes` or `y` continues.
///
/// # Errors
/// If the answer is different, or there is no terminal; `unasked` says what to do then.
pub(crate) fn confirm(question: &str, unasked: &str) -> CommandResult {
    let answer = ask(&in_commands(&format!("{question} (yes/no)? ")));
    match answer
        .map_err(|error| CommandError::failed(format!("cannot read the answer: {error}")))?
    {
        Some(true) => Ok(()),
        Some(false) => Err(CommandError::refused("nothing was changed")),
        None => Err(CommandError::refused(format!(
            "cannot ask for confirmation without a terminal: {unasked}"
        ))),
    }
}
