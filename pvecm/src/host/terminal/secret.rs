//! Input of passwords, tokens and answers from the terminal, standard input or a file. They are
//! never taken from the command line, which every user of the machine can see.

use std::fmt;
use std::fs::File;
use std::io::{self, BufReader, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::path::Path;

use corosync_os::cli::Hidden;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use zeroize::Zeroizing;

use crate::error::{CommandError, CommandResult};
use crate::host::files;
use crate::host::stop::{Signals, interrupted};
use crate::host::terminal::output::{notice, prompt};

/// Maximum length of a secret; Proxmox VE limits passwords to 128.
const SECRET_MAX: usize = 4096;

/// A string that is never printed, and wiped when dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Zeroizing<String>);

impl Secret {
    /// Wraps a string.
    pub fn new(text: impl Into<String>) -> Self {
        Self(Zeroizing::new(text.into()))
    }

    /// The string itself, for sending it.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// Prompts on the terminal.
#[derive(Debug)]
pub struct Prompt<'a> {
    signals: Option<&'a Signals>,
}

impl<'a> Prompt<'a> {
    /// Creates prompts that one of the signals can interrupt.
    #[must_use]
    pub fn new(signals: Option<&'a Signals>) -> Self {
        Self { signals }
    }

    /// Whether standard input is a terminal.
    #[must_use]
    pub fn is_terminal() -> bool {
        io::stdin().is_terminal()
    }

    /// Reads a secret: from the terminal without echo, or one line of standard input.
    ///
    /// # Errors
    /// If there is no input, or a signal arrives.
    pub fn secret(&self, question: &str) -> CommandResult<Secret> {
        let hidden = Prompt::is_terminal().then(Hidden::new).flatten();
        let line = self.line(question);
        if hidden.is_some() {
            // The Enter key was not echoed either.
            notice("");
        }
        drop(hidden);
        secret_of(line?, "standard input")
    }

    /// Reads a one-line answer.
    ///
    /// # Errors
    /// If a signal arrives, or the input cannot be read.
    pub fn line(&self, question: &str) -> CommandResult<String> {
        // The question may be invisible, but can still be answered.
        prompt(question);
        self.wait()?;
        let line = files::line(io::stdin().lock(), SECRET_MAX);
        line.map_err(|error| CommandError::refused(format!("cannot read the answer: {error}")))
    }

    fn wait(&self) -> CommandResult {
        let Some(signals) = self.signals.filter(|_| Prompt::is_terminal()) else {
            return Ok(());
        };
        let input = io::stdin();
        loop {
            let mut both = [
                PollFd::new(input.as_fd(), PollFlags::POLLIN),
                PollFd::new(signals.descriptor(), PollFlags::POLLIN),
            ];
            match poll(&mut both, PollTimeout::NONE) {
                Ok(_) | Err(Errno::EINTR) => {}
                Err(error) => {
                    return Err(CommandError::failed(format!(
                        "cannot wait for input: {error}"
                    )));
                }
            }
            if signals.seen() {
                return Err(interrupted());
            }
            if both[0].any().unwrap_or(false) {
                return Ok(());
            }
        }
    }
}

/// The first line of a file, or of standard input for `-`.
///
/// # Errors
/// If the file cannot be read, or is empty.
pub fn from_file(path: &Path) -> CommandResult<Secret> {
    let (read, source) = if path == Path::new("-") {
        let source = "standard input".to_owned();
        (files::line(io::stdin().lock(), SECRET_MAX), source)
    } else {
        let file = File::open(path).map(BufReader::new);
        // An argument that is not a file may be the secret itself.
        let source = match path.symlink_metadata() {
            Ok(_) => format!("'{}'", path.display()),
            Err(_) => "the given file".to_owned(),
        };
        (file.and_then(|file| files::line(file, SECRET_MAX)), source)
    };
    let line = read.map_err(|error| {
        let hint = match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::InvalidFilename => {
                "; the option takes a file, not the secret: write that to a file that only root \
                 can read, or give '-' and pass it on standard input"
            }
            _ => "",
        };
        CommandError::refused(format!(
            "cannot read the secret from {source}: {error}{hint}"
        ))
    })?;
    secret_of(line, &source)
}

fn secret_of(line: String, source: &str) -> CommandResult<Secret> {
    if line.is_empty() {
        return Err(CommandError::refused(format!(
            "{source} contains no secret"
        )));
    }
    Ok(Secret::new(line))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::assert_error;

    #[test]
    fn secret_is_first_line_and_never_shown() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("secret");
        std::fs::write(&path, "open sesame\r\nmore\n").unwrap();
        let secret = from_file(&path).unwrap();
        assert_eq!(secret.expose(), "open sesame");
        assert_eq!(format!("{secret:?}"), "Secret");
        std::fs::write(&path, "\n").unwrap();
        assert_eq!(from_file(&path).unwrap_err().code(), 2);
        std::fs::write(&path, "x".repeat(SECRET_MAX + 1)).unwrap();
        assert_eq!(from_file(&path).unwrap_err().code(), 2);
        let absent = directory.path().join("no");
        assert_eq!(from_file(&absent).unwrap_err().code(), 2);
    }

    #[test]
    fn secret_in_place_of_file_is_not_shown() {
        for secret in ["hunter2", "hunter2/x", &"hunter2".repeat(50)] {
            let text = from_file(Path::new(secret)).unwrap_err().to_string();
            assert!(!text.contains("hunter2") && text.contains("'-'"), "{text}");
        }
    }

    #[test]
    fn secret_rejects_endless_file() {
        let failure = from_file(Path::new("/dev/zero")).unwrap_err();
        assert_error(&failure, 2, "a line of more than 4096 bytes");
    }
}
