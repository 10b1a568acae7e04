//! Tasks: work that continues after the response, in a separate process with a log.
//!
//! A task runs `pvecm` in a shell that adds the last line to the log. With systemd, both have their
//! own control group, so stopping or restarting this server neither ends the task nor hides its
//! result.
//!
//! Invariant: a task's ID leads only to its own log.

pub mod log;

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::str::FromStr;

use serde_json::{Value, json};
use zeroize::Zeroizing;

use self::log::{Page, last_line};
use crate::cluster::value::NodeName;
use crate::error::{CommandError, CommandResult};
use crate::host::command::PATH;
use crate::host::files::{failed, make_directory, temporary};
use crate::host::{Host, Paths, services, unix_time};

/// Directory of the logs.
const LOGS: &str = "var/log/pve/tasks";
/// So many logs are kept in each of its 16 subdirectories.
const LOGS_KEPT: usize = 64;
/// Set in the environment of a task's command, which is logged already.
pub(crate) const MARK: &str = "PVECM_TASK";
/// The shell script: runs the command, and logs the result as the last line.
const SCRIPT: &str = r#"
"$@" 2>&1
code=$?
if [ "$code" = 0 ]; then
    echo "TASK OK"
else
    last=$(tail -n 1 "/proc/$$/fd/1" | head -c 4096)
    echo "TASK ERROR: ${last:-it ended with code $code}"
fi
exit "$code"
"#;

/// A task to start.
#[derive(Debug)]
pub struct Work {
    /// Task type, as in Proxmox VE.
    pub kind: &'static str,
    /// The object of the task, or empty.
    pub id: String,
    /// The user who started it.
    pub user: String,
    /// Arguments of `pvecm`.
    pub args: Vec<String>,
    /// Standard input; the only place where a password appears.
    pub input: Zeroizing<String>,
}

/// Unique ID of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upid {
    /// The node that runs it.
    pub node: NodeName,
    /// PID of its process.
    pub pid: u32,
    /// Start time of that process, in clock ticks.
    pub pstart: u64,
    /// Start time in seconds since 1970.
    pub start: u64,
    /// Task type.
    pub kind: String,
    /// The object of the task.
    pub id: String,
    /// The user who started it.
    pub user: String,
}

impl fmt::Display for Upid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "UPID:{}:{:08X}:{:08X}:{:08X}:{}:{}:{}:",
            self.node, self.pid, self.pstart, self.start, self.kind, self.id, self.user
        )
    }
}

/// Error for a text that is not a task ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unable to parse worker upid")]
pub struct NotAUpid;

impl FromStr for Upid {
    type Err = NotAUpid;

    fn from_str(text: &str) -> Result<Self, NotAUpid> {
        let parts: Vec<&str> = text.split(':').collect();
        let [tag, node, pid, pstart, start, kind, id, user, end] = parts.as_slice() else {
            return Err(NotAUpid);
        };
        let hex = |text: &str, lengths: &[usize]| {
            let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
            let number = u64::from_str_radix(text, 16).ok();
            number.filter(|_| is_hex && lengths.contains(&text.len()))
        };
        let is_word = |text: &str| {
            text.len() <= 128
                && !text.contains(|ch: char| ch == '/' || ch.is_whitespace() || ch.is_control())
        };
        let is_plain = *tag == "UPID"
            && end.is_empty()
            && [kind, id, user].into_iter().all(|text| is_word(text))
            && !kind.is_empty()
            && !user.is_empty();
        if !is_plain {
            return Err(NotAUpid);
        }
        let pid = hex(pid, &[8]).and_then(|pid| u32::try_from(pid).ok());
        Ok(Self {
            node: node.parse().map_err(|_| NotAUpid)?,
            pid: pid.ok_or(NotAUpid)?,
            pstart: hex(pstart, &[8, 9]).ok_or(NotAUpid)?,
            start: hex(start, &[8]).ok_or(NotAUpid)?,
            kind: (*kind).to_owned(),
            id: (*id).to_owned(),
            user: (*user).to_owned(),
        })
    }
}

impl Upid {
    pub(crate) fn log(&self, paths: &Paths) -> PathBuf {
        let last = format!("{:X}", self.start & 0xf);
        paths.at(LOGS).join(last).join(self.to_string())
    }
}

/// Starts `program` with the task's arguments.
///
/// # Errors
/// If it cannot be started, or the log cannot be created.
pub fn start(host: &Host, program: &Path, work: Work) -> CommandResult<Upid> {
    let start = unix_time().as_secs();
    let logs = host.paths.at(LOGS).join(format!("{:X}", start & 0xf));
    make_room(host, &logs)?;
    // The log's name contains the PID, which is not known yet.
    let unnamed = temporary(&logs.join(".starting"));
    let log = new_log(&unnamed).map_err(|error| failed("make the log", &unnamed, &error))?;
    let apart = services::scope_prefix(&host.paths, &format!("task {} of pvecm", work.kind));
    let started = spawn(&apart, program, &work, log);
    let mut child = started.map_err(|error| {
        drop(fs::remove_file(&unnamed));
        CommandError::failed(format!("cannot start '{}': {error}", program.display()))
    })?;
    let pid = child.id();
    let upid = Upid {
        node: host.name.clone(),
        pid,
        pstart: process_start(pid).unwrap_or(0),
        start,
        kind: work.kind.to_owned(),
        id: work.id,
        user: work.user,
    };
    let named = fs::rename(&unnamed, upid.log(&host.paths));
    // The process waits for its input, so nothing has happened yet if there is no log.
    let fed = named.and_then(|()| match child.stdin.take() {
        Some(mut input) => input.write_all(work.input.as_bytes()),
        None => Ok(()),
    });
    if let Err(error) = &fed
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        drop(child.kill());
        drop(child.wait());
        return Err(CommandError::failed(format!(
            "the task does not start: {error}"
        )));
    }
    tracing::info!("starting task {upid}");
    std::thread::spawn(move || {
        // The result is in the log; this only avoids a zombie.
        drop(child.wait());
    });
    Ok(upid)
}

/// Creates a subdirectory for a new log, and removes its oldest logs. Proxmox VE has logs there too, and removes old
/// ones itself.
pub(crate) fn make_room(host: &Host, directory: &Path) -> CommandResult {
    make_directory(directory)?;
    if host.has_proxmox_ve() {
        return Ok(());
    }
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut tasks =
        Vec::from_iter(files.filter_map(|it| it.file_name().to_str()?.parse::<Upid>().ok()));
    tasks.retain(|task| process_start(task.pid) != Some(task.pstart));
    tasks.sort_by_key(|task| task.start);
    for task in tasks.iter().rev().skip(LOGS_KEPT - 1) {
        drop(fs::remove_file(task.log(&host.paths)));
    }
    Ok(())
}

/// Creates the log of a task.
pub(crate) fn new_log(path: &Path) -> io::Result<File> {
    File::options()
        .append(true)
        .create_new(true)
        .mode(0o640)
        .open(path)
}

fn spawn(
    apart: &[String],
    program: &Path,
    work: &Work,
    log: File,
) -> io::Result<std::process::Child> {
    let shell = "/bin/sh".to_owned();
    let mut words = apart.iter().chain([&shell]);
    let mut command = Command::new(words.next().unwrap_or(&shell));
    command
        .args(words)
        .args(["-c", SCRIPT, "task"])
        .arg(program)
        .args(&work.args)
        .env_clear()
        .env("PATH", PATH)
        .env("HOME", "/root")
        .env("LANG", "C")
        .env(MARK, "1")
        .current_dir("/")
        .stdin(Stdio::piped())
        .stderr(log.try_clone()?)
        .stdout(log)
        .process_group(0);
    command.spawn()
}

/// Start time of a process, in clock ticks.
pub(crate) fn process_start(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The program name, in parentheses, may contain any character.
    let (_, fields) = stat.rsplit_once(')')?;
    fields.split_whitespace().nth(19)?.parse().ok()
}

/// The status of a task of this node, as in the API.
///
/// # Errors
/// If there is no such task.
pub(crate) fn status(paths: &Paths, upid: &Upid) -> CommandResult<Value> {
    let log = upid.log(paths);
    if !log.is_file() {
        return Err(CommandError::refused("no such task"));
    }
    let is_running = process_start(upid.pid) == Some(upid.pstart);
    let mut status = json!({
        "upid": upid.to_string(),
        "node": upid.node.as_str(),
        "pid": upid.pid,
        "pstart": upid.pstart,
        "starttime": upid.start,
        "type": upid.kind,
        "id": upid.id,
        "user": upid.user,
        "status": if is_running { "running" } else { "stopped" },
    });
    if !is_running {
        status["exitstatus"] = exit_status(&log).into();
    }
    Ok(status)
}

fn exit_status(log: &Path) -> String {
    let last = last_line(log).unwrap_or_default();
    match last.strip_prefix("TASK ") {
        Some("OK") => "OK".to_owned(),
        Some(warnings) if warnings.starts_with("WARNINGS: ") => warnings.to_owned(),
        Some(error) => match error.strip_prefix("ERROR: ") {
            Some(error) => error.to_owned(),
            None => "unexpected status".to_owned(),
        },
        None => "unexpected status".to_owned(),
    }
}

/// At most `count` lines of a task's log, starting at `first` (from 0).
///
/// # Errors
/// If there is no such task.
pub(crate) fn log(paths: &Paths, upid: &Upid, first: usize, count: usize) -> CommandResult<Page> {
    let page = Page::open(&upid.log(paths), first, count);
    page.map_err(|_| CommandError::refused("no such task"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::test_node::TestNode;

    use std::time::Duration;

    use crate::host::wait::until;
    use crate::test_support::AssertText as _;
    use proptest::prelude::*;

    /// The work of a shell.
    fn work(script: &str, input: &str) -> Work {
        Work {
            kind: "clusterjoin",
            id: String::new(),
            user: "root@pam".to_owned(),
            args: vec!["-c".to_owned(), script.to_owned()],
            input: Zeroizing::new(input.to_owned()),
        }
    }

    fn run(host: &Host, script: &str, input: &str) -> (Upid, Value) {
        let upid = start(host, Path::new("/bin/sh"), work(script, input)).unwrap();
        let ended = until(Duration::from_secs(30), || {
            let status = status(&host.paths, &upid).unwrap();
            (status["status"] == "stopped").then_some(status)
        });
        (upid, ended.unwrap())
    }

    #[test]
    fn task_logs_output_and_result() {
        let host = TestNode::new("n1", &[]);
        let (upid, status) = run(&host, "read word; echo got $word; echo odd >&2", "secret\n");
        assert_eq!(status["exitstatus"], "OK");
        assert_eq!(status["type"], "clusterjoin");
        assert_eq!(upid.to_string().parse(), Ok(upid.clone()));
        let mut page = log(&host.paths, &upid, 0, 50).unwrap();
        let text = page.piece().unwrap().unwrap();
        let lines = json!([
            {"n": 1, "t": "got secret"}, {"n": 2, "t": "odd"}, {"n": 3, "t": "TASK OK"}
        ]);
        let shown: Value = serde_json::from_slice(&text).unwrap();
        assert_eq!(shown, json!({"data": lines, "total": 3}));
    }

    #[test]
    fn tasks_start_at_the_same_time() {
        let host = TestNode::new("n1", &[]);
        let together = std::sync::Barrier::new(8);
        let results = crate::host::parallel::map(&[(); 8], |()| {
            together.wait();
            run(&host, "true", "").1["exitstatus"].clone()
        });
        assert_eq!(results, vec![Some(json!("OK")); 8]);
    }

    #[test]
    fn failed_task_logs_reason() {
        let host = TestNode::new("n1", &[]);
        let (_, status) = run(&host, "echo begun; echo it broke >&2; exit 3", "");
        assert_eq!(status["exitstatus"], "it broke");
        let (_, status) = run(&host, "exit 3", "");
        assert_eq!(status["exitstatus"], "it ended with code 3");
        let (_, status) = run(&host, "kill -9 $PPID", "");
        assert_eq!(status["exitstatus"], "unexpected status");
    }

    #[test]
    fn detached_task_keeps_pid() {
        let host = TestNode::new("n1", &[]);
        let log = host.paths.at("log");
        // Like `systemd-run`, it replaces itself with the program.
        let apart = ["/bin/sh", "-c", r#"echo "$$"; exec "$@""#, "apart"];
        let work = work("read word; echo $PPID $word $PVECM_TASK", "secret\n");
        let apart = apart.map(str::to_owned);
        let file = new_log(&log).unwrap();
        let mut child = spawn(&apart, Path::new("/bin/sh"), &work, file).unwrap();
        let mut input = child.stdin.take().unwrap();
        input.write_all(work.input.as_bytes()).unwrap();
        assert!(child.wait().unwrap().success());
        let pid = child.id();
        let told = fs::read_to_string(&log).unwrap();
        assert_eq!(told, format!("{pid}\n{pid} secret 1\nTASK OK\n"));
    }

    #[test]
    fn invalid_upid_is_rejected() {
        let good = "UPID:n1:000004D2:0000ABCD:69000000:clusterjoin::root@pam:";
        assert!(good.parse::<Upid>().is_ok());
        let host = TestNode::new("n1", &[]);
        let unknown = status(&host.paths, &good.parse().unwrap()).unwrap_err();
        unknown.assert_is("no such task");
        for refused in [
            "",
            "UPID:",
            &good[1..],
            "UPID:n1:000004D2:0000ABCD:69000000:../../x::root@pam:",
            "UPID:../x:000004D2:0000ABCD:69000000:a::root@pam:",
            "UPID:n1:+00004D2:0000ABCD:69000000:a::root@pam:",
            "UPID:n1:000004D2:0000ABCD:69000000:::root@pam:",
            "UPID:n1:000004D2:0000ABCD:69000000:a:b c:root@pam:",
        ] {
            assert!(refused.parse::<Upid>().is_err(), "{refused}");
        }
    }

    #[test]
    fn oldest_logs_are_removed() {
        let host = TestNode::new("n1", &[]);
        let directory = host.paths.at(LOGS).join("0");
        make_room(&host, &directory).unwrap();
        let log = |at: usize| {
            directory.join(format!(
                "UPID:n1:00000001:FFFFFFFF:{:08X}:a::root@pam:",
                at * 16
            ))
        };
        let notes = directory.join("notes");
        for file in (0..100).map(log).chain([notes.clone()]) {
            fs::write(file, "").unwrap();
        }
        make_room(&host, &directory).unwrap();
        assert!(notes.exists() && log(37).exists() && !log(36).exists());
    }

    proptest! {
        #[test]
        fn upid_path_is_inside_log_directory(text in "UPID:[a-zA-Z0-9./-]{1,9}:[0-9A-F]{8}:[0-9A-F]{8,9}:[0-9A-F]{8}:[a-z./]{1,9}:.{0,9}:.{1,9}:") {
            if let Ok(upid) = text.parse::<Upid>() {
                let log = upid.log(&Paths::below("/r"));
                prop_assert_eq!(log.components().count(), 8);
                prop_assert!(log.starts_with("/r/var/log/pve/tasks"));
            }
        }
    }
}
