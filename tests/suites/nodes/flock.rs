//! Keys and signals, with `flock(1)` as the oracle: the same commands run in a terminal under it and under `pmxcfs lock`.

use std::fs::{self, File};
use std::io::Write as _;
use std::process::{Command, ExitStatus};

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::pty::openpty;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use tests::expect::await_true;
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::daemon::{Pmxcfs, binary};
use tests::lab::{Host, Lab, available, needs};
use tests::or_skip;

use crate::jobs::is_running;

#[derive(Clone, Copy, Debug)]
enum Event {
    Type(&'static str),
    HangUp,
    ToCaller(Signal),
    ToGroup(Signal),
}
use Event::{HangUp, ToCaller, ToGroup, Type};

/// Callers. A shell shows whether its script continues, and `exec` how the command itself has ended.
const SCRIPT: &str = r#"$LOCK sh -c "$JOB"; echo "next $?" >> /run/seen"#;
const DIRECT: &str = r#"exec $LOCK sh -c "$JOB""#;
/// The end of a session's leader hangs up on the job.
const IMMUNE: &str = r#"trap '' HUP; exec $LOCK sh -c "$JOB""#;
const TIMEOUT: &str = r#"$LOCK timeout 600 sh -c "$JOB"; echo "next $?" >> /run/seen"#;
const DEAF: &str = r#"trap '' INT; $LOCK sh -c "$JOB"; echo "next $?" >> /run/seen"#;

/// Jobs. The process that waits writes its ID, which shows that the job has begun.
const STEP: &str = "sh -c 'echo $$ > /run/step; exec sleep 600'; echo job continues >> /run/seen";
const TRAPS: &str = "trap '' HUP; trap 'echo trapped >> /run/seen; exit 0' INT; \
                     sh -c 'echo $$ > /run/step; exec sleep 600'";
const READS: &str = "echo $$ > /run/step; read line; echo $line >> /run/seen; exit 7";

/// The last field says that `flock` leaves the job running with the lock. `pmxcfs lock` ends it instead.
const CASES: [(&str, &str, Event, bool); 14] = [
    (SCRIPT, STEP, Type("\x03"), false),
    (DIRECT, STEP, Type("\x03"), false),
    (SCRIPT, TRAPS, Type("\x03"), false),
    (TIMEOUT, STEP, Type("\x03"), true),
    (DEAF, READS, Type("\x03text\n"), false),
    (DIRECT, STEP, Type("\x1c"), false),
    (SCRIPT, READS, Type("text\n"), false),
    (DIRECT, STEP, HangUp, false),
    (SCRIPT, STEP, ToGroup(Signal::SIGINT), false),
    (DIRECT, STEP, ToGroup(Signal::SIGTERM), false),
    (DIRECT, STEP, ToGroup(Signal::SIGKILL), false),
    (TIMEOUT, STEP, ToGroup(Signal::SIGKILL), true),
    (IMMUNE, STEP, ToCaller(Signal::SIGTERM), true),
    (IMMUNE, STEP, ToCaller(Signal::SIGKILL), true),
];

/// How the caller has ended, and what it and the job have seen.
fn outcome(host: &Host, lock: &str, case: usize, is_flock: bool) -> (ExitStatus, String) {
    let (caller, job, event, outlives_flock) = CASES[case];
    host.run("rm -f /run/step; : > /run/seen");
    let terminal = openpty(None, None).unwrap();
    fcntl(&terminal.master, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC)).unwrap();
    let mut keyboard = Some(File::from(terminal.master));
    let mut command = Command::new("env");
    command.args([
        "--default-signal",
        "prlimit",
        "--core=0",
        "setsid",
        "--ctty",
    ]);
    command.args(["bash", "-c", caller]).stdin(terminal.slave);
    command.env("LOCK", lock).env("JOB", job);
    let mut child = host.inside(|| Ok(command.spawn()?)).unwrap();
    let pid = Pid::from_raw(child.id().cast_signed());
    let has_begun = || fs::read(host.path("/run/step")).is_ok_and(|it| it.ends_with(b"\n"));
    await_true(SYNC_DEADLINE, "the job", has_begun);
    match event {
        Type(keys) => write!(keyboard.as_ref().unwrap(), "{keys}").unwrap(),
        HangUp => keyboard = None,
        ToCaller(signal) => kill(pid, signal).unwrap(),
        ToGroup(signal) => killpg(pid, signal).unwrap(),
    }
    let what = format!("the end of the caller in {:?} with {lock}", CASES[case]);
    await_true(SYNC_DEADLINE, &what, || child.try_wait().unwrap().is_some());
    if is_flock && outlives_flock {
        assert!(is_running(host, "/run/step"), "{what}");
        host.run("! flock -n /run/oracle true");
        // The fifth field is the process group.
        host.run("kill -9 -$(cut -d' ' -f5 /proc/$(cat /run/step)/stat)");
    }
    // The next holder gets the lock soon, and finds nothing of the job.
    host.run(&format!("timeout 60 {lock} true"));
    if !is_flock {
        assert!(!is_running(host, "/run/step"), "{what}");
    }
    drop(keyboard);
    (child.wait().unwrap(), host.run("cat /run/seen"))
}

#[test]
fn job_and_caller_see_what_flock_shows() {
    or_skip!(available(&needs::MOUNTS));
    skip::own_process!();
    let lab = Lab::new(1).unwrap();
    let host = lab.host(1);
    let _daemon = Pmxcfs::start(host, &[]).unwrap();
    let pmxcfs = format!("{} lock oracle --", binary().unwrap().display());
    for (number, case) in CASES.iter().enumerate() {
        let wanted = outcome(host, "flock /run/oracle", number, true);
        assert_eq!(outcome(host, &pmxcfs, number, false), wanted, "{case:?}");
    }
}
