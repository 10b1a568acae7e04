//! Task logs for the commands that Proxmox VE runs as tasks.
//!
//! Invariant: if a log cannot be written, the user is warned and the command runs anyway.

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;

use crate::error::CommandResult;
use crate::host::files::failed;
use crate::host::task::{MARK, Upid, make_room, new_log, process_start};
use crate::host::terminal::output;
use crate::host::{Host, unix_time};

/// The user of commands from the command line.
const USER: &str = "root@pam";

/// Runs `work` as a task of type `kind` for `id`. Messages to the user are logged as well; the last
/// line is the result. Tasks of the API have a log already.
///
/// # Errors
/// Any error of `work`.
pub fn logged(
    host: &Host,
    kind: &str,
    id: &str,
    work: impl FnOnce() -> CommandResult,
) -> CommandResult {
    if std::env::var_os(MARK).is_some() {
        return work();
    }
    let log = open(host, kind, id).and_then(|(path, log)| {
        let copy = log.try_clone();
        let copy = copy.map_err(|error| failed("write the log", &path, &error))?;
        Ok((log, copy))
    });
    match log {
        Ok((log, copy)) => {
            output::copy_to(Some(copy));
            let outcome = work();
            output::copy_to(None);
            end(log, &outcome);
            outcome
        }
        Err(failure) => {
            output::notice(&format!("cannot write a task log: {failure}"));
            work()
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
    use crate::error::CommandError;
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
