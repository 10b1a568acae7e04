//! Input of passwords, tokens and answers from the terminal, standard input or a file. They are
//! never taken from the command line, which every user of the machine can see.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::time::Duration;

use corosync_os::cli::Hidden;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::termios::{self, FlushArg, LocalFlags, SetArg, SpecialCharacterIndices};
use zeroize::Zeroizing;

use crate::error::{CommandError, CommandResult};
use crate::host::files;
use crate::host::stop::{Signals, interrupted};
use crate::host::terminal::output::{notice, prompt};

/// Maximum length of a secret; Proxmox VE limits passwords to 128.
const SECRET_MAX: usize = 4096;
/// A paste is over after this much silence: while the secret is incomplete, as on a slow link, and once it is whole.
const PAUSE_WITHIN: Duration = Duration::from_secs(2);
const PAUSE_AFTER: Duration = Duration::from_millis(200);

/// A string that is never printed, and wiped when dropped.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Secret(Zeroizing<String>);

impl Secret {
    /// Wraps a string.
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self(Zeroizing::new(text.into()))
    }

    /// The string itself, for sending it.
    #[must_use]
    pub(crate) fn expose(&self) -> &str {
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
pub(crate) struct Prompt<'a> {
    signals: Option<&'a Signals>,
}

impl<'a> Prompt<'a> {
    /// Creates prompts that one of the signals can interrupt.
    #[must_use]
    pub(crate) fn new(signals: Option<&'a Signals>) -> Self {
        Self { signals }
    }

    /// Whether standard input is a terminal.
    #[must_use]
    pub(crate) fn is_terminal() -> bool {
        io::stdin().is_terminal()
    }

    /// Reads a secret: from the terminal without echo, or one line of standard input.
    ///
    /// # Errors
    /// If there is no input, or a signal arrives.
    pub(crate) fn secret(&self, question: &str) -> CommandResult<Secret> {
        let hidden = Prompt::is_terminal().then(Hidden::new).flatten();
        let line = self.line(question);
        if hidden.is_some() {
            // The Enter key was not echoed either.
            notice("");
        }
        drop(hidden);
        secret_of(line?, "standard input")
    }

    /// Reads a secret from the terminal that may be pasted with line breaks: the lines up to the one with which it
    /// `is_whole`. Nothing of the paste is left for the shell, which would run it and keep it in its history.
    pub(crate) fn pasted_secret(
        &self,
        question: &str,
        is_whole: impl Fn(&str) -> bool,
    ) -> CommandResult<Secret> {
        let hidden = Hidden::new();
        let text = self
            .line(question)
            .and_then(|first| self.rest_of_paste(first, is_whole));
        // If this fails, there is nothing else to try.
        termios::tcflush(io::stdin(), FlushArg::TCIFLUSH).ok();
        // The Enter key was not echoed either.
        notice("");
        drop(hidden);
        secret_of(text?, "standard input")
    }

    /// Adds the lines that follow at once. It changes the terminal's mode, which [`Hidden`] restores.
    fn rest_of_paste(
        &self,
        first: String,
        is_whole: impl Fn(&str) -> bool,
    ) -> CommandResult<String> {
        let unreadable = |error| CommandError::refused(format!("cannot read the answer: {error}"));
        // A terminal that collects lines would hide the last one until the user presses Enter.
        let mut mode = termios::tcgetattr(io::stdin()).map_err(unreadable)?;
        mode.local_flags.remove(LocalFlags::ICANON);
        mode.control_chars[SpecialCharacterIndices::VMIN as usize] = 1;
        termios::tcsetattr(io::stdin(), SetArg::TCSANOW, &mode).map_err(unreadable)?;
        let mut is_done = is_whole(&first);
        let (mut text, mut is_in_line) = (first, false);
        loop {
            let pause = match (is_done, is_in_line) {
                (true, _) => Some(PAUSE_AFTER),
                (false, false) => Some(PAUSE_WITHIN),
                (false, true) => None,
            };
            let mut byte = [0];
            if !self.wait_at_most(pause)? || nix::unistd::read(io::stdin(), &mut byte) != Ok(1) {
                return Ok(text);
            }
            is_in_line = byte != *b"\n";
            if is_done {
                continue;
            }
            if is_in_line {
                text.push(char::from(byte[0]));
            }
            is_done = text.len() > SECRET_MAX || !is_in_line && is_whole(&text);
        }
    }

    /// Reads a one-line answer.
    ///
    /// # Errors
    /// If a signal arrives, or the input cannot be read.
    pub(crate) fn line(&self, question: &str) -> CommandResult<String> {
        // The question may be invisible, but can still be answered.
        prompt(question);
        if self.signals.is_some() && Prompt::is_terminal() {
            self.wait_at_most(None)?;
        }
        let line = files::line(io::stdin().lock(), SECRET_MAX);
        line.map_err(|error| CommandError::refused(format!("cannot read the answer: {error}")))
    }

    /// Returns whether there is input.
    fn wait_at_most(&self, limit: Option<Duration>) -> CommandResult<bool> {
        let limit = limit.and_then(|limit| PollTimeout::try_from(limit).ok());
        let input = io::stdin();
        loop {
            let descriptors = [Some(input.as_fd()), self.signals.map(Signals::descriptor)];
            let descriptors = descriptors.into_iter().flatten();
            let mut polled =
                Vec::from_iter(descriptors.map(|fd| PollFd::new(fd, PollFlags::POLLIN)));
            match poll(&mut polled, limit.unwrap_or(PollTimeout::NONE)) {
                Ok(0) => return Ok(false),
                Ok(_) | Err(Errno::EINTR) => {}
                Err(error) => {
                    return Err(CommandError::failed(format!(
                        "cannot wait for input: {error}"
                    )));
                }
            }
            if self.signals.is_some_and(Signals::seen) {
                return Err(interrupted());
            }
            if polled[0].any().unwrap_or(false) {
                return Ok(true);
            }
        }
    }
}

/// The first line of a file, or of standard input for `-`.
///
/// # Errors
/// If the file cannot be read, or is empty.
pub(crate) fn from_file(path: &Path) -> CommandResult<Secret> {
    wrapped_from_file(path, |_| true)
}

/// The lines of a file, or of standard input for `-`, up to the one with which the secret `is_whole`.
pub(crate) fn wrapped_from_file(
    path: &Path,
    is_whole: impl Fn(&str) -> bool,
) -> CommandResult<Secret> {
    let (read, source) = if path == Path::new("-") {
        let source = "standard input".to_owned();
        (joined_lines(io::stdin().lock(), is_whole), source)
    } else {
        let file = File::open(path).map(BufReader::new);
        // An argument that is not a file may be the secret itself.
        let source = match path.symlink_metadata() {
            Ok(_) => format!("'{}'", path.display()),
            Err(_) => "the given file".to_owned(),
        };
        (file.and_then(|file| joined_lines(file, is_whole)), source)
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

fn joined_lines(mut source: impl BufRead, is_whole: impl Fn(&str) -> bool) -> io::Result<String> {
    let mut text = String::new();
    // Empty lines count too, so that an endless file ends.
    for _ in 0..SECRET_MAX {
        text += &files::line(&mut source, SECRET_MAX)?;
        if is_whole(&text) || text.len() > SECRET_MAX || source.fill_buf()?.is_empty() {
            break;
        }
    }
    Ok(text)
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
    fn wrapped_secret_ends_where_it_is_whole() {
        let read = |text: &str| joined_lines(text.as_bytes(), |text| text == "abc").unwrap();
        assert_eq!(read("\na\r\nb\n\nc\nrest\n"), "abc");
        assert_eq!(read("a\nb"), "ab");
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
