//! Questions that are answered with yes or no.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _};

/// Maximum length of an answer.
const ANSWER_MAX: u64 = 4096;

/// Asks on the terminal, and returns whether the answer agrees. Without a terminal, it asks nothing and returns `None`.
///
/// # Errors
/// If the terminal fails.
pub fn ask(prompt: &str) -> io::Result<Option<bool>> {
    let input = io::stdin();
    if !input.is_terminal() {
        return Ok(None);
    }
    crate::text::write(&mut io::stderr(), prompt)?;
    let mut answer = Vec::new();
    (input.lock().take(ANSWER_MAX)).read_until(b'\n', &mut answer)?;
    Ok(Some(is_yes(&String::from_utf8_lossy(&answer))))
}

/// Whether an answer agrees.
#[must_use]
pub fn is_yes(answer: &str) -> bool {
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
