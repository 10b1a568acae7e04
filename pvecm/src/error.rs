//! Errors of commands, and their exit codes.
//!
//! Invariant: each error has an exit code other than 0, and a text with the cause and the fix,
//! unless that was printed before.

use std::fmt::{self, Display};
use std::io;

/// Exit codes of the command.
pub mod code {
    /// Success.
    pub(crate) const OK: u8 = 0;
    /// The command failed; its changes were rolled back as far as possible.
    pub(crate) const FAILED: u8 = 1;
    /// A check failed before anything was changed.
    pub(crate) const REFUSED: u8 = 2;
    /// The cluster has no quorum; nothing was changed.
    pub(crate) const NO_QUORUM: u8 = 3;
    /// The command line is invalid.
    pub(crate) const USAGE: u8 = 64;
}

/// The error of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandError {
    code: u8,
    text: String,
    /// Errors by parameter or part.
    fields: Vec<(String, String)>,
    /// A file system has refused a change as `/etc/pve` does while its ring forms.
    is_unwritable: bool,
    /// Another command has held a lock for too long.
    is_locked: bool,
}

impl CommandError {
    /// An error after the command has started its work.
    pub(crate) fn failed(text: impl Display) -> Self {
        Self::new(code::FAILED, text)
    }

    /// A failed check; nothing was changed.
    pub fn refused(text: impl Display) -> Self {
        Self::new(code::REFUSED, text)
    }

    /// The cluster has no quorum; nothing was changed.
    pub(crate) fn no_quorum(text: impl Display) -> Self {
        Self::new(code::NO_QUORUM, text)
    }

    /// An invalid command line.
    pub(crate) fn usage(text: impl Display) -> Self {
        Self::new(code::USAGE, text)
    }

    /// Only an exit code, as everything was printed already.
    #[must_use]
    pub(crate) fn quiet(code: u8) -> Self {
        Self::new(code, "")
    }

    fn new(code: u8, text: impl Display) -> Self {
        Self {
            code,
            text: text.to_string(),
            fields: Vec::new(),
            is_unwritable: code == code::NO_QUORUM,
            is_locked: false,
        }
    }

    /// The error of a file operation.
    pub(crate) fn of_file(text: impl Display, cause: &io::Error) -> Self {
        use io::ErrorKind::{PermissionDenied, ResourceBusy};
        Self {
            is_unwritable: matches!(cause.kind(), PermissionDenied | ResourceBusy),
            ..Self::failed(text)
        }
    }

    /// Another command holds a lock; nothing was changed.
    pub(crate) fn locked(text: impl Display) -> Self {
        Self {
            is_locked: true,
            ..Self::refused(text)
        }
    }

    /// Whether it is one of [`locked`](Self::locked).
    pub(crate) fn is_locked(&self) -> bool {
        self.is_locked
    }

    /// Whether the cause may be a lack of quorum.
    pub(crate) fn is_unwritable(&self) -> bool {
        self.is_unwritable
    }

    /// Adds errors by parameter or part.
    #[must_use]
    pub(crate) fn with_fields(self, fields: Vec<(String, String)>) -> Self {
        Self { fields, ..self }
    }

    /// Adds a prefix to the text.
    #[must_use]
    pub(crate) fn context(self, what: impl Display) -> Self {
        Self {
            text: format!("{what}: {}", self.text),
            ..self
        }
    }

    /// Converts the error for a command that has made changes before: it is no longer a refusal.
    #[must_use]
    pub(crate) fn after_changes(self) -> Self {
        const AGAIN: &str = "run the command again";
        let text = match self.text.contains(AGAIN) || self.text.is_empty() {
            true => self.text,
            false => format!("{}; {AGAIN}", self.text),
        };
        Self {
            code: code::FAILED,
            text,
            ..self
        }
    }

    /// The text without its [`fields`](Self::fields).
    #[must_use]
    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Errors by parameter or part.
    #[must_use]
    pub(crate) fn fields(&self) -> &[(String, String)] {
        &self.fields
    }

    /// The exit code.
    #[must_use]
    pub(crate) fn code(&self) -> u8 {
        self.code
    }
}

impl Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        let mut fields = self.fields.iter();
        fields.try_for_each(|(name, reason)| write!(f, "\n{name}: {reason}"))
    }
}

impl std::error::Error for CommandError {}

/// The result of a command.
pub type CommandResult<T = ()> = Result<T, CommandError>;
