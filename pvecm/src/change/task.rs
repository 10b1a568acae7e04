//! Task logs for the commands that Proxmox VE runs as tasks, and tasks that outlive their terminal.
//!
//! Invariant: if a log cannot be written, the user is warned and the command runs anyway.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::error::{CommandError, CommandResult};
use crate::host::command::own_program;
use crate::host::files::failed;
use crate::host::system::{Machine, poll_for};
use crate::host::task::{MARK, Upid, make_room, new_log, process_start};
use crate::host::terminal::output;
use crate::host::{Host, services, unix_time};

/// The user of commands from the command line.
const USER: &str = "root@pam";

/// Runs `work` as a task of type `kind` for `id`. Messages to the user are logged as well; the last
/// line is the result. Tasks of the API have a log already.
///
/// # Errors
/// Any error of `work`.
pub(crate) fn logged(
    host: &Host,
    kind: &str,
    id: &str,
    work: impl FnOnce() -> CommandResult,
) -> CommandResult {
    with_log(host, kind, id, |_| work())
}

/// Runs this program with `args`, and waits for it. It has the same outputs, but continues if this command ends, or its
/// terminal or login does. It must call [`without_terminal`].
pub(super) fn detach(host: &Host, machine: &dyn Machine, args: &[&str]) -> CommandResult {
    let cannot = |error| CommandError::failed(format!("cannot run the task: {error}"));
    let mut words = services::scope_prefix(&host.paths, "a task of pvecm");
    words.push(own_program());
    let mut command = Command::new(words.remove(0));
    machine.checkpoint()?;
    let started = command.args(words).args(args).stdin(Stdio::null()).spawn();
    let mut child = started.map_err(cannot)?;
    loop {
        let ended = poll_for(machine, Duration::from_secs(60), || {
            child.try_wait().transpose()
        });
        let ended = ended.map_err(|_| CommandError::failed("interrupted; the task continues"))?;
        return match ended.transpose().map_err(cannot)?.map(|it| it.code()) {
            None => continue,
            Some(Some(0)) => Ok(()),
            // It has printed its error.
            Some(Some(code)) => Err(CommandError::quiet(u8::try_from(code).unwrap_or(1))),
            Some(None) => Err(CommandError::failed("the task was killed").after_changes()),
        };
    }
}

/// In the program that [`detach`] has started: leaves the terminal's session, and runs `work` with a log.
pub(super) fn without_terminal(
    host: &Host,
    kind: &str,
    work: impl FnOnce() -> CommandResult,
) -> CommandResult {
    nix::unistd::setsid()
        .map_err(|error| CommandError::failed(format!("cannot leave the terminal: {error}")))?;
    with_log(host, kind, "", |log| {
        let log = log.map(|it| format!("; its log is '{}'", it.display()));
        output::notice(&format!(
            "this task (process {}) continues if the terminal is closed{}",
            std::process::id(),
            log.unwrap_or_default()
        ));
        work()
    })
}

fn with_log(
    host: &Host,
    kind: &str,
    id: &str,
    work: impl FnOnce(Option<&Path>) -> CommandResult,
) -> CommandResult {
    if std::env::var_os(MARK).is_some() {
        return work(None);
    }
    let log = open(host, kind, id).and_then(|(path, log)| {
        let copy = log.try_clone();
        let copy = copy.map_err(|error| failed("write the log", &path, &error))?;
        Ok((path, log, copy))
    });
    match log {
        Ok((path, log, copy)) => {
            output::copy_to(Some(copy));
            let outcome = work(Some(&path));
            output::copy_to(None);
            end(log, &outcome);
            outcome
        }
        Err(failure) => {
            output::notice(&format!("cannot write a task log: {failure}"));
            work(None)
        }
    }
}

fn open(host: &Host, kind: &str, id: &str) -> CommandResult<(PathBuf, File)> {
    let pid = std::process::id();
    let upid = Upid {
        node: host.name.clone(),
        pid,
        pstart: process_start(pid).unwrap_or(0),
        start: unix_time().as_secs(),
        kind: kind.to_owned(),
        id: id.to_owned(),
        user: USER.to_owned(),
    };
    let path = upid.log(&host.paths);
    if let Some(directory) = path.parent() {
        make_room(host, directory)?;
    }
    let log = new_log(&path).map_err(|error| failed("make the log", &path, &error))?;
    Ok((path, log))
}

/// Logs the result.
fn end(mut log: File, outcome: &CommandResult) {
    let text = match outcome {
        Ok(()) => "TASK OK\n".to_owned(),
        Err(failure) => {
            let said = failure.to_string();
            let (before, last) = said.rsplit_once('\n').unwrap_or(("", &said));
            let before = match before {
                "" => String::new(),
                lines => format!("{lines}\n"),
            };
            let last = match last {
                "" => format!("it ended with code {}", failure.code()),
                line => line.to_owned(),
            };
            format!("{before}TASK ERROR: {last}\n")
        }
    };
    // The result of the work counts, not that of the log.
    drop(log.write_all(text.as_bytes()));
}

#[cfg(test)]
mod tests {
    use corosync_os::locks::Unpoisoned as _;

    use super::*;
    use crate::host::task::status;
    use crate::host::test_node::TestNode;
    use crate::test_support::AssertText as _;
    use std::fs;
    use std::sync::{Mutex, MutexGuard};

    /// Serializes the tests: a process has only one task log.
    fn alone() -> MutexGuard<'static, ()> {
        static ONE: Mutex<()> = Mutex::new(());
        ONE.lock().unpoisoned()
    }

    /// The log file of a node's only task.
    fn log_file(host: &Host) -> fs::DirEntry {
        let root = host.paths.at("var/log/pve/tasks");
        let folders = fs::read_dir(root).unwrap().flatten();
        let mut logs = folders.flat_map(|folder| fs::read_dir(folder.path()).unwrap().flatten());
        let log = logs.next().unwrap();
        assert!(logs.next().is_none());
        log
    }

    /// Name and log of a node's only task; removes the log.
    fn only(host: &Host) -> (String, String) {
        let log = log_file(host);
        let text = fs::read_to_string(log.path()).unwrap();
        fs::remove_file(log.path()).unwrap();
        (log.file_name().into_string().unwrap(), text)
    }

    #[test]
    fn task_log_has_messages_and_result() {
        let _alone = alone();
        let host = TestNode::new("n1", &[]);
        let good = logged(&host, "clustercreate", "lab", || {
            output::progress("begun");
            output::notice("half-way");
            Ok(())
        });
        good.unwrap();
        let (name, text) = only(&host);
        name.assert_starts_with("UPID:n1:");
        name.assert_ends_with(":clustercreate:lab:root@pam:");
        // Other tests write messages at the same time.
        let lines: Vec<&str> = text.lines().collect();
        let at = |line: &str| lines.iter().position(|it| *it == line);
        assert!(at("begun") < at("half-way") && at("begun").is_some());
        assert_eq!(lines.last(), Some(&"TASK OK"));

        let refusal = CommandError::refused("detected the following error(s):\n* a");
        let bad = logged(&host, "clusterjoin", "", || Err(refusal.clone()));
        assert_eq!(bad.unwrap_err().code(), 2);
        let (name, text) = only(&host);
        name.assert_contains(":clusterjoin::root@pam:");
        text.assert_ends_with("detected the following error(s):\nTASK ERROR: * a\n");
    }

    #[test]
    fn running_command_is_running_task() {
        let _alone = alone();
        let host = TestNode::new("n1", &[]);
        let outcome = logged(&host, "clusterjoin", "", || {
            let name = log_file(&host).file_name().into_string().unwrap();
            let found = status(&host.paths, &name.parse().unwrap())?;
            assert_eq!(found["status"], "running");
            Err(CommandError::quiet(1))
        });
        outcome.unwrap_err();
        let (_, text) = only(&host);
        text.assert_ends_with("TASK ERROR: it ended with code 1\n");
    }

    #[test]
    fn task_runs_without_log() {
        let host = TestNode::new("n1", &[]);
        fs::write(host.paths.at("var"), "").unwrap();
        let mut is_done = false;
        let outcome = logged(&host, "clustercreate", "lab", || {
            is_done = true;
            Ok(())
        });
        outcome.unwrap();
        assert!(is_done);
    }
}
