//! Runs other programs of the node.

use std::ffi::OsStr;
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::thread::{self, Builder};

use corosync_os::text::ShellCommand;
use nix::sys::memfd::{MFdFlags, memfd_create};

use super::files::{CONTENT_MAX, read_limited};
use crate::error::{CommandError, CommandResult};

/// Where programs are searched, whatever the caller's environment says.
pub(crate) const PATH: &str = "/sbin:/bin:/usr/sbin:/usr/bin";

/// Whether a program is installed.
#[must_use]
pub(crate) fn is_installed(name: &str) -> bool {
    PATH.split(':')
        .any(|dir| Path::new(dir).join(name).exists())
}

/// Path of this program, or of the version that has replaced it.
pub(crate) fn own_program() -> String {
    let path = std::env::current_exe().unwrap_or_else(|_| "pvecm".into());
    let path = path.to_string_lossy();
    path.trim_end_matches(" (deleted)").to_owned()
}

/// A command line to run.
#[derive(Debug)]
pub(crate) struct Program {
    command: Command,
    shown: ShellCommand,
}

/// Creates a command line with empty standard input.
pub(crate) fn program<I: AsRef<OsStr>>(name: &str, args: impl IntoIterator<Item = I>) -> Program {
    let mut command = Command::new(name);
    command.env("PATH", PATH).stdin(Stdio::null());
    let mut shown = ShellCommand::program(name);
    for arg in args {
        shown = shown.arg(&arg);
        command.arg(arg);
    }
    Program { command, shown }
}

/// Creates a command line from all its words.
pub(crate) fn program_line(words: &[String]) -> Program {
    let mut words = words.iter();
    program(words.next().map_or("true", String::as_str), words)
}

impl Program {
    /// Detaches it from the terminal's process group, so that Ctrl-C does not end it.
    #[must_use]
    pub(crate) fn apart(mut self) -> Self {
        self.command.process_group(0);
        self
    }

    /// Shows this command in errors instead of the whole one, which may contain a long script.
    #[must_use]
    pub(crate) fn shown_as(mut self, shown: ShellCommand) -> Self {
        self.shown = shown;
        self
    }

    /// Gives it a text on standard input, which other users cannot see as they can its arguments.
    pub(crate) fn reading(mut self, input: &str) -> CommandResult<Self> {
        let file = memfd_create("input", MFdFlags::MFD_CLOEXEC).map(File::from);
        let file = file
            .map_err(io::Error::from)
            .and_then(|file| file.write_all_at(input.as_bytes(), 0).map(|()| file));
        let file = file.map_err(|error| CommandError::failed(format!("{self}: {error}")))?;
        self.command.stdin(file);
        Ok(self)
    }

    /// The command as errors show it.
    #[must_use]
    pub(crate) fn shown(self) -> ShellCommand {
        self.shown
    }

    /// Runs it until it exits and returns its output.
    ///
    /// # Errors
    /// If it cannot be started, or fails; the error includes its messages.
    pub(crate) fn output(self) -> CommandResult<String> {
        self.output_if(|output| output.status.success())
    }

    /// Like [`Self::output`], for a program whose exit code tells what it has found: it has only
    /// failed if it printed nothing.
    ///
    /// # Errors
    /// If it cannot be started, or fails; the error includes its messages.
    pub(crate) fn report(self) -> CommandResult<String> {
        self.output_if(|output| !output.stdout.is_empty())
    }

    fn output_if(mut self, is_good: impl FnOnce(&Output) -> bool) -> CommandResult<String> {
        let output = self.collect();
        printed(&self, output, is_good)
    }

    /// Like [`Command::output`] of the standard library, but with a size limit.
    fn collect(&mut self) -> io::Result<Output> {
        let piped = self.command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = piped.spawn()?;
        let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
        let read: io::Result<_> = thread::scope(|scope| {
            let stderr = Builder::new().spawn_scoped(scope, || all_of(stderr))?;
            let stdout = all_of(stdout);
            let stderr = stderr.join().map_err(|_| io::ErrorKind::Other)?;
            Ok((stdout?, stderr?))
        });
        // Its pipes are closed, so a program that keeps writing exits.
        let status = child.wait()?;
        let (stdout, stderr) = read?;
        Ok(Output {
            status,
            stdout,
            stderr,
        })
    }

    /// Starts it; returns it with a file in memory that gets its messages.
    pub(crate) fn spawn_quietly(mut self) -> CommandResult<(Child, File)> {
        let mut spawn = || {
            let log = File::from(memfd_create("messages", MFdFlags::MFD_CLOEXEC)?);
            let logged = self.command.stdout(Stdio::null()).stderr(log.try_clone()?);
            io::Result::Ok((logged.spawn()?, log))
        };
        spawn().map_err(|error| CommandError::failed(format!("{self}: {error}")))
    }

    /// Starts it in the background, without output; it continues after this program has exited.
    ///
    /// # Errors
    /// If it cannot be started.
    pub(crate) fn detach(mut self) -> CommandResult {
        let silent = self.command.stdout(Stdio::null()).stderr(Stdio::null());
        let spawned = silent.current_dir("/").process_group(0).spawn();
        let spawned = spawned.map(drop);
        spawned.map_err(|error| CommandError::failed(format!("{self}: {error}")))
    }
}

/// The standard output of a command that has worked. The error of any other includes its messages.
pub(super) fn printed(
    command: &dyn fmt::Display,
    output: io::Result<Output>,
    is_good: impl FnOnce(&Output) -> bool,
) -> CommandResult<String> {
    let output = output.map_err(|error| CommandError::failed(format!("{command}: {error}")))?;
    if is_good(&output) {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(CommandError::failed(format!(
        "{command}: {}: {said}",
        output.status
    )))
}

fn all_of(pipe: Option<impl Read>) -> io::Result<Vec<u8>> {
    pipe.map_or(Ok(Vec::new()), |pipe| read_limited(pipe, CONTENT_MAX))
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shown.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::AssertText as _;

    #[test]
    fn endless_output_is_rejected() {
        for script in ["yes", "yes >&2"] {
            let failure = program("sh", ["-c", script]).output().unwrap_err();
            failure.assert_contains("more than 16777216 bytes");
        }
        assert_eq!(program("echo", ["a"]).output().unwrap(), "a\n");
    }

    #[test]
    fn reports_are_output_with_any_exit_code() {
        let run = |script| program("sh", ["-c", script]);
        assert_eq!(run("echo a; exit 2").report().unwrap(), "a\n");
        assert!(run("echo a; exit 2").output().is_err());
        let failure = run("echo a >&2; exit 2").report().unwrap_err();
        failure.assert_ends_with(": a");
    }
}
