//! Shell commands suggested to users.

use std::ffi::OsStr;
use std::fmt::{self, Write as _};

use os_display::Quotable as _;

/// A command line that is safe to paste into a shell, whatever its arguments contain.
///
/// Only the program's own words are inserted unchanged; all others go through [`arg`](Self::arg),
/// which quotes them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShellCommand(String);

impl ShellCommand {
    /// Starts a command with these words.
    #[must_use]
    pub fn new(words: &'static str) -> Self {
        Self(words.to_owned())
    }

    /// Starts a command with the name of any program.
    #[must_use]
    pub fn program(name: impl AsRef<OsStr>) -> Self {
        Self(name.as_ref().maybe_quote().to_string())
    }

    /// Adds an argument.
    #[must_use]
    pub fn arg(mut self, value: impl AsRef<OsStr>) -> Self {
        // Writing to a `String` cannot fail.
        write!(self.0, " {}", value.as_ref().maybe_quote()).ok();
        self
    }

    /// Adds words of the program's own, such as options.
    #[must_use]
    pub fn words(mut self, words: &'static str) -> Self {
        self.0.push(' ');
        self.0.push_str(words);
        self
    }

    /// The plain command line.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// In quotes, as part of a sentence. Uses quotes that do not occur in the command.
impl fmt::Display for ShellCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut quotes = ['\'', '"', '`'].into_iter();
        let quote = quotes
            .find(|quote| !self.0.contains(*quote))
            .unwrap_or('\'');
        write!(f, "{quote}{}{quote}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn command_is_shown_in_other_quotes() {
        let remove = |name: &str| ShellCommand::new("rmdir").arg(name).to_string();
        assert_eq!(remove("/a/n1"), "'rmdir /a/n1'");
        assert_eq!(remove("/a/n1 old"), "\"rmdir '/a/n1 old'\"");
        assert_eq!(remove("it's"), "`rmdir \"it's\"`");
        let with_options = ShellCommand::new("pvecm link add")
            .arg("n1")
            .words("--force");
        assert_eq!(with_options.as_str(), "pvecm link add n1 --force");
    }

    /// A shell reads these arguments from a command that has no control characters.
    fn assert_pasted(names: &[impl AsRef<str>]) {
        let names = names.iter().map(|name| name.as_ref());
        let command = names
            .clone()
            .fold(ShellCommand::new(r"printf '%s\0'"), ShellCommand::arg);
        assert!(!command.as_str().contains(char::is_control));
        let output = Command::new("bash").args(["-c", command.as_str()]).output();
        let expected = names.collect::<Vec<_>>().join("\0") + "\0";
        assert_eq!(output.unwrap().stdout, expected.as_bytes(), "{command}");
    }

    #[test]
    fn shell_gets_odd_names_unchanged() {
        assert_pasted(&[
            "n1 old",
            "",
            "a'b",
            "a\"b",
            "$(id)",
            "`id`",
            "a;id",
            "~",
            "*",
            "!x",
            "a\nb",
            "\u{1b}[2J",
            "\\",
            "#x",
            "{a,b}",
            "-n",
            "ä",
            "a\u{a0}b",
        ]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn shell_gets_any_name_unchanged(names in proptest::collection::vec("[^\0]{0,12}", 1..20)) {
            assert_pasted(&names);
        }
    }
}
