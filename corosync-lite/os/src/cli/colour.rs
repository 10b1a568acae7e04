//! Colours for text on a terminal.
//!
//! Invariants: text is escaped before it is coloured, so it cannot bring colours of its own. Colour
//! only stresses what the words say.

use std::ffi::OsStr;
use std::io::{self, IsTerminal as _};
use std::ops::Range;

use anstyle::{AnsiColor, Style};

use crate::text::printable;

/// All is well; a line that was added.
pub const GOOD: Style = AnsiColor::Green.on_default();
/// A warning.
pub const WARN: Style = AnsiColor::Yellow.on_default();
/// A failure; a line that was removed.
pub const BAD: Style = AnsiColor::Red.on_default();
const HEADER: Style = Style::new().bold();
const HUNK: Style = AnsiColor::Cyan.on_default();

/// The part of a line that gets a colour, if any.
pub type Part = Option<(Range<usize>, Style)>;

/// Whether standard output is a terminal, and its user has not turned colours off.
#[must_use]
pub fn is_wanted() -> bool {
    let [no_color, term] = ["NO_COLOR", "TERM"].map(std::env::var_os);
    io::stdout().is_terminal() && is_allowed(no_color.as_deref(), term.as_deref())
}

fn is_allowed(no_color: Option<&OsStr>, term: Option<&OsStr>) -> bool {
    no_color.is_none_or(OsStr::is_empty) && term.is_some_and(|term| term != "dumb")
}

/// Text for standard output: escaped, and with colours if they are wanted.
#[must_use]
pub fn for_stdout(text: &str, part_of: impl FnMut(&str) -> Part) -> String {
    match is_wanted() {
        true => painted(text, part_of),
        false => printable(text).into_owned(),
    }
}

/// Escapes a text, and colours a part of each line.
#[must_use]
pub fn painted(text: &str, mut part_of: impl FnMut(&str) -> Part) -> String {
    let mut out = String::new();
    for whole in printable(text).split_inclusive('\n') {
        let cut = part_of(whole.trim_end_matches('\n')).and_then(|(part, style)| {
            let (before, after) = (whole.get(..part.start)?, whole.get(part.end..)?);
            Some(format!(
                "{before}{style}{}{style:#}{after}",
                whole.get(part)?
            ))
        });
        out += cut.as_deref().unwrap_or(whole);
    }
    out
}

/// The first place of `word` in a line.
#[must_use]
pub fn word(line: &str, word: &str, style: Style) -> Part {
    line.find(word).map(|at| (at..at + word.len(), style))
}

/// The colour of a line of a diff.
#[must_use]
pub fn of_diff(line: &str) -> Part {
    let starts = [
        ("--- ", HEADER),
        ("+++ ", HEADER),
        ("@@", HUNK),
        ("-", BAD),
        ("+", GOOD),
    ];
    let found = starts.iter().find(|(start, _)| line.starts_with(start));
    found.map(|(_, style)| (0..line.len(), *style))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_color_and_dumb_terminals_get_none() {
        let allowed = |no_color: Option<&str>, term: Option<&str>| {
            is_allowed(no_color.map(OsStr::new), term.map(OsStr::new))
        };
        assert!(allowed(None, Some("xterm")) && allowed(Some(""), Some("xterm")));
        assert!(!allowed(Some("1"), Some("xterm")));
        assert!(!allowed(None, Some("dumb")) && !allowed(None, None));
    }

    #[test]
    fn text_cannot_bring_its_own_colours() {
        assert_eq!(
            painted(" a\n-b\u{1b}[32m\n+c", of_diff),
            " a\n\u{1b}[31m-b\\u{1b}[32m\u{1b}[0m\n\u{1b}[32m+c\u{1b}[0m"
        );
    }
}
