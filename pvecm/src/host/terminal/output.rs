//! Messages to the user while a command runs.
//!
//! Invariant: a closed terminal or pipe does not stop the command. Control characters in texts from
//! elsewhere are escaped. Commands have the name by which this program was started.

use std::fs::File;
use std::io::Write as _;
use std::sync::{Mutex, MutexGuard};

use clap::ValueEnum;
use corosync_os::cli::{Waiting, colour};
use corosync_os::locks::Unpoisoned as _;
use corosync_os::system_log::stderr_is_journal;
use corosync_os::text::{self, printable};

use crate::error::{CommandError, CommandResult};
use crate::host::name::in_commands;

/// How results are shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Plain text, in the format of Proxmox VE.
    #[default]
    Text,
    /// One JSON document.
    Json,
}

/// The journal takes the priority of each line from such a prefix.
const WARNING: &str = "<4>";
const ERROR: &str = "<3>";

/// A log that receives a copy of all messages.
static COPY: Mutex<Option<File>> = Mutex::new(None);

/// Starts copying all messages to a log, or stops it.
pub(crate) fn copy_to(log: Option<File>) {
    *copy() = log;
}

fn copy() -> MutexGuard<'static, Option<File>> {
    COPY.lock().unpoisoned()
}

fn write_copy(line: &str) {
    if let Some(log) = copy().as_mut() {
        drop(writeln!(log, "{}", printable(line)));
    }
}

/// Prints a message on standard error, separate from the result.
pub(crate) fn notice(line: &str) {
    let is_warning = line.starts_with("warning: ");
    to_stderr(if is_warning { WARNING } else { "" }, line);
}

/// Prints the error with which the program ends.
pub(crate) fn fatal(text: &str) {
    to_stderr(ERROR, text);
}

fn to_stderr(priority: &str, line: &str) {
    let line = &in_commands(line);
    let priority = if stderr_is_journal() { priority } else { "" };
    let lines = line.split('\n').map(|it| format!("{priority}{it}\n"));
    drop(text::write(
        &mut std::io::stderr(),
        &String::from_iter(lines),
    ));
    write_copy(line);
}

/// Prints a question on standard error, without a line break.
pub(crate) fn prompt(question: &str) {
    drop(text::write(&mut std::io::stderr(), &in_commands(question)));
}

/// Prints the progress of a command that makes changes, on standard output.
pub(crate) fn progress(line: &str) {
    let line = &in_commands(line);
    drop(write(&colour::for_stdout(
        &format!("{line}\n"),
        colour::of_diff,
    )));
    write_copy(line);
}

/// Prints "waiting for `what`..." on standard error, unless the result is dropped within two seconds.
pub(crate) fn waiting(what: &str) -> Waiting {
    Waiting::begin(what, notice)
}

/// Like [`show`], with a part of each line in colour on a terminal.
pub(crate) fn show_coloured(
    text: &str,
    part_of: impl FnMut(&str) -> colour::Part,
) -> CommandResult {
    write(&colour::for_stdout(&in_commands(text), part_of))
}

/// Prints a result for people; control characters in it are escaped.
///
/// # Errors
/// If the output is closed.
pub(crate) fn show(text: &str) -> CommandResult {
    show_as_is(&printable(text))
}

/// Prints a result for programs, without escapes.
///
/// # Errors
/// If the output is closed.
pub(crate) fn show_as_is(text: &str) -> CommandResult {
    write(&in_commands(text))
}

fn write(text: &str) -> CommandResult {
    let mut output = std::io::stdout().lock();
    let written = output
        .write_all(text.as_bytes())
        .and_then(|()| output.flush());
    written.map_err(|error| CommandError::failed(format!("cannot write the result: {error}")))
}
