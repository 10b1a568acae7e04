//! Confirmation prompts.

use std::io::IsTerminal as _;

use crate::error::{CommandError, CommandResult};
use crate::host::files;
use crate::host::terminal::output::prompt;

/// Maximum length of an answer.
const ANSWER_MAX: usize = 4096;

/// Asks for confirmation; only `yes` or `y` continues.
///
/// # Errors
/// If the answer is different, or there is no terminal; `unasked` says what to do then.
pub(crate) fn confirm(question: &str, unasked: &str) -> CommandResult {
    let input = std::io::stdin();
    if !input.is_terminal() {
        return Err(CommandError::refused(format!(
            "cannot ask for confirmation without a terminal: {unasked}"
        )));
    }
    prompt(&format!("{question} (yes/no)? "));
    let answer = files::line(input.lock(), ANSWER_MAX);
    let answer =
        answer.map_err(|error| CommandError::failed(format!("cannot read the answer: {error}")))?;
    match is_yes(&answer) {
        true => Ok(()),
        false => Err(CommandError::refused("nothing was changed")),
    }
}

/// Whether an answer agrees.
pub(crate) fn is_yes(answer: &str) -> bool {
    matches!(&*answer.trim().to_lowercase(), "y" | "yes")
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_yes_and_y_agree() {
        let agreed = ["y\n", " YES", "", "n", "yesterday"].map(super::is_yes);
        assert_eq!(agreed, [true, true, false, false, false]);
    }
}
