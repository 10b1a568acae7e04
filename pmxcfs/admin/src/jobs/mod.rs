//! `pmxcfs lock`: runs a command under a lock of the whole cluster.
//!
//! Invariant: the command and its work in the background have ended before the lock can expire. A refresh can block for longer than that, so another
//! thread makes it, and the main thread only watches the clock, the signals and the command.

mod job;
pub mod list;
mod period;
mod script;
mod signals;

use std::{
    env,
    ffi::OsString,
    fs::File,
    io::{self, IsTerminal as _},
    mem,
    os::{
        fd::BorrowedFd,
        unix::{ffi::OsStrExt as _, fs::OpenOptionsExt as _},
    },
    path::PathBuf,
    process::Command,
    sync::{
        Arc, Mutex,
        mpsc::{self, RecvTimeoutError, Sender},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail};
use corosync_os::{locks::Unpoisoned as _, text};
use nix::{errno::Errno, sys::statfs::fstatfs};
use pmxcfs_client::{
    clock,
    lock::{ClusterLock, Failure, TRUSTED_FOR, explain},
    messages::waiting,
    mount::Mount,
};
use pmxcfs_core::memdb::{LOCK_LIFETIME_SECS, printable};

pub use self::list::{ListedLock, list};
use self::{
    job::{GRACE, Job},
    period::LastRun,
    script::Plan,
    signals::Signals,
};
use super::time::utc;

/// How often the lock is refreshed, and how soon a refresh that has failed is repeated.
const REFRESH: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(1);

const _: () = assert!(TRUSTED_FOR.as_secs() + GRACE.as_secs() + 10 <= LOCK_LIFETIME_SECS);

/// How often the main thread looks at the age of the lock.
const TICK: Duration = Duration::from_millis(250);

/// How long the last changes of a job wait for a daemon that is restarting.
const RESTART_WITHIN: Duration = Duration::from_secs(10);

const BACKGROUND: &str = "the processes that the command has left running (see --leave-running)";

const STOPPED: &str = "'pmxcfs lock' was stopped for too long, as by Ctrl-Z";

/// Each job has a shared `flock` on this file. At a shutdown, `pmxcfs-locks.service` waits for an exclusive one.
const RUNNING: &str = "/run/pmxcfs-locks";

/// A command to run under a lock.
#[derive(Clone, Debug)]
pub struct LockOptions {
    /// Where the tree is mounted.
    pub mountpoint: PathBuf,
    /// The name of the lock.
    pub name: OsString,
    /// How long to wait for it; `None` is without limit.
    pub timeout: Option<Duration>,
    /// The exit code if it is still held then.
    pub conflict_exit_code: u8,
    /// The command is skipped if a successful run began less than this long ago.
    pub once_per: Option<Duration>,
    /// Whether the lock is released while processes of the command continue in the background.
    pub leave_running: bool,
    /// The program and its arguments.
    pub command: Vec<OsString>,
}

/// Returns the exit code of the program, unless it dies of a signal.
///
/// # Errors
/// If the signals cannot be taken over. Later errors are printed, and become the exit code.
pub fn run(options: &LockOptions) -> Result<u8> {
    let signals = Signals::take()?;
    let code = take_and_run(options, &signals)
        .unwrap_or_else(|error| pmxcfs_client::messages::fail(&error));
    signals.die_if_ended(code);
    Ok(code)
}

fn take_and_run(options: &LockOptions, signals: &Signals) -> Result<u8> {
    let name = printable(options.name.as_bytes());
    // A signal ends the wait only between two attempts, when it cannot leave a lock behind.
    let pause = |news: Option<BorrowedFd<'_>>, time| {
        signals.wait(news, time);
        signals.interruption().is_none()
    };
    let mountpoint = &options.mountpoint;
    let lock = Mount::open(mountpoint)
        .and_then(|_| ClusterLock::take_with(mountpoint, &options.name, options.timeout, pause))
        .with_context(|| format!("cannot take the lock '{name}'"))?;
    let Some(mut lock) = lock else {
        if let Some(code) = signals.interruption() {
            return Ok(code);
        }
        // With 0, a held lock is the expected case, as in a cron job on all nodes.
        if options.conflict_exit_code != 0 {
            say(&format!("the lock '{name}' is held by another process"));
        }
        return Ok(options.conflict_exit_code);
    };
    // Without it, a shutdown does not wait, and the lock expires.
    let _running = delay_shutdown().ok();
    let ended = match options.once_per {
        Some(period) => run_if_due(options, period, signals, &mut lock),
        None => run_command(options, signals, &mut lock),
    };
    match (release(&lock), ended?) {
        (Ok(()), code) => Ok(code),
        (Err(Failure::Lost), _) => bail!(
            "the lock '{name}' was removed while the command ran; check whether it has run twice"
        ),
        (Err(Failure::Failed(error)), code) => {
            let why = explain(error);
            say(&format!(
                "cannot release the lock '{name}', so it expires in two minutes: {why}"
            ));
            Ok(code)
        }
    }
}

fn delay_shutdown() -> io::Result<File> {
    let mut options = File::options();
    let file = options
        .append(true)
        .create(true)
        .mode(0o600)
        .open(RUNNING)?;
    file.try_lock_shared()?;
    Ok(file)
}

/// Runs the command unless a successful run has begun within the period, and records its success.
fn run_if_due(
    options: &LockOptions,
    period: Duration,
    signals: &Signals,
    lock: &mut ClusterLock,
) -> Result<u8> {
    let name = printable(options.name.as_bytes());
    let last = LastRun::new(&options.mountpoint, &options.name)?;
    let read = || last.mount().and_then(|mount| Ok((mount, last.read()?)));
    let found = retry_during_restart(read, |error| is_transient(*error)).map_err(explain);
    let (mount, found) = found.with_context(|| format!("cannot read when '{name}' last ran"))?;
    let now = clock::unix_seconds_u32();
    if let Some(run) = found.filter(|run| run.is_within(period, now)) {
        // Cron would mail this from all nodes but one.
        if is_watched() {
            let (node, time) = (run.node, utc(run.began));
            say(&format!("skipped '{name}': it ran on {node} at {time}"));
        }
        return Ok(0);
    }
    let code = run_command(options, signals, lock)?;
    if code != 0 || signals.ask_to_end() {
        return Ok(code);
    }
    // A shell takes the broken descriptor of its script for the end, and exits with 0. Nothing shows whether the job had one.
    if fstatfs(&mount).is_err() {
        say(&format!(
            "this run of '{name}' does not count: pve-cluster has stopped meanwhile, which can end a script halfway"
        ));
    } else if let Err(error) =
        retry_during_restart(|| last.write(now), |error| is_transient(*error))
    {
        let why = explain(error);
        say(&format!(
            "cannot record the run of '{name}', so it may run again: {why}"
        ));
    }
    Ok(code)
}

/// Whether messages go to a terminal or to the journal.
fn is_watched() -> bool {
    io::stderr().is_terminal() || env::var_os("JOURNAL_STREAM").is_some()
}

/// Returns the exit code of the command. Refreshes the lock meanwhile.
fn run_command(options: &LockOptions, signals: &Signals, lock: &mut ClusterLock) -> Result<u8> {
    let mountpoint = &options.mountpoint;
    let is_shared = script::in_mount(mountpoint);
    let command = match script::plan(&options.command, &is_shared) {
        Some(Plan::Run(command)) => command,
        Some(Plan::Exposed(script)) => {
            let script = printable(script.as_bytes());
            say(&format!(
                "'{script}' tests with 'return' whether it is sourced, so a restart of pve-cluster can cut \
                 it short; compare $BASH_SOURCE with $0 instead"
            ));
            options.command.clone()
        }
        None => options.command.clone(),
    };
    let (program, args) = command.split_first().context("no command")?;
    if let Some(code) = signals.interruption() {
        return Ok(code);
    }
    // The guard has nowhere to report to, and a lock that stays expires.
    let clean_up = || _ = release(lock);
    let refused = |error: io::Error| {
        let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
        let advice = match is_denied && is_shared(program.as_ref()) {
            true => "; 'pmxcfs access set DIRECTORY root 0700' makes files executable",
            false => "",
        };
        let program = printable(program.as_bytes());
        say(&format!("cannot run '{program}': {error}{advice}"));
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        if is_missing { 127 } else { 126 }
    };
    let mut command = Command::new(program);
    command.args(args);
    let (follows_work, refreshed) = (!options.leave_running, lock.refreshed());
    let job = match Job::start(command, follows_work, refreshed, signals, refused, clean_up) {
        Ok(job) => job,
        Err(error) => return Ok(refused(error)),
    };
    let keeper = Keeper::start(lock.clone()).inspect_err(|_| job.kill())?;
    let ended = supervise(job, signals, &keeper, &printable(options.name.as_bytes()));
    *lock = keeper.stop();
    ended
}

/// Waits for the command and its work, and returns its exit code. Fails if they had to be ended.
fn supervise(mut job: Job, signals: &Signals, keeper: &Keeper, name: &str) -> Result<u8> {
    let (mut kill_at, mut danger) = (None, None);
    // Once work has outlived the command, this has the notice of that, if anybody reads it.
    let mut background = None;
    loop {
        let is_any_left = job.reap();
        // In this order, a signal to the whole process group is seen no later than the exit that it causes.
        signals.arrivals().iter().for_each(|it| job.pass_on(it));
        let (refreshed, failure) = keeper.state();
        job.extend(refreshed);
        let age = clock::since_boot().saturating_sub(refreshed);
        let is_lost = job.is_overdue() || failure == Some(Failure::Lost) || age >= TRUSTED_FOR;
        if job.is_overdue() {
            danger.get_or_insert_with(|| cannot_keep(name, anyhow!(STOPPED)));
        }
        // A shell that dies of a signal leaves its present step running, which must not outlast the lock.
        let is_cut_short = job
            .exit()
            .is_some_and(|it| it.is_by_signal || signals.ask_to_end());
        if let Some(exit) = job.exit() {
            let is_ending = kill_at.is_some() || is_cut_short || job.is_overdue();
            if !is_any_left || !is_ending && !job.has_work() {
                // The command's success says nothing about work that a signal has ended.
                let is_ended = background.is_some() && signals.ask_to_end();
                let ended = is_ended.then(|| signals.interruption()).flatten();
                return danger.map_or(Ok(ended.unwrap_or(exit.code)), Err);
            }
            if !is_ending {
                background.get_or_insert_with(|| is_watched().then(|| waiting(BACKGROUND)));
            }
        }
        if is_lost && danger.is_none() {
            danger = Some(match failure {
                Some(Failure::Lost) => anyhow!("it was removed by another process"),
                Some(Failure::Failed(error)) => explain(error),
                None => explain(nix::Error::EBUSY),
            })
            .map(|why| cannot_keep(name, why));
        }
        let now = clock::since_boot();
        if kill_at.is_none() && (is_lost || is_cut_short) {
            job.terminate();
            kill_at = Some(now + GRACE);
        }
        if kill_at.is_some_and(|at| at <= now || age >= TRUSTED_FOR + GRACE) {
            job.kill();
        }
        signals.wait(job.news(), TICK);
    }
}

fn cannot_keep(name: &str, why: anyhow::Error) -> anyhow::Error {
    why.context(format!(
        "cannot keep the lock '{name}', so the command was ended"
    ))
}

fn release(lock: &ClusterLock) -> Result<(), Failure> {
    let mut is_repeated = false;
    let remove = || match (lock.clone().remove(), mem::replace(&mut is_repeated, true)) {
        // The daemon has removed it just before it stopped.
        (Err(Failure::Lost), true) => Ok(()),
        (result, _) => result,
    };
    retry_during_restart(
        remove,
        |failure| matches!(failure, Failure::Failed(error) if is_transient(*error)),
    )
}

/// Whether a restart of the daemon causes this error.
fn is_transient(error: Errno) -> bool {
    use Errno::{EACCES, EBUSY, ECONNABORTED, ENOTCONN};
    matches!(error, EACCES | EBUSY | ECONNABORTED | ENOTCONN)
}

/// Repeats a call for as long as a restart takes.
fn retry_during_restart<T, E>(
    mut call: impl FnMut() -> Result<T, E>,
    should_retry: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let end = clock::since_boot() + RESTART_WITHIN;
    loop {
        match call() {
            Err(error) if should_retry(&error) && clock::since_boot() < end => clock::pause(TICK),
            result => return result,
        }
    }
}

/// Refreshes a lock on its own thread.
struct Keeper {
    /// The lock as of its last refresh, and why the attempt after that has failed.
    shared: Arc<Mutex<(ClusterLock, Option<Failure>)>>,
    /// The thread ends when this is dropped.
    running: Sender<()>,
    thread: JoinHandle<()>,
}

impl Keeper {
    fn start(mut lock: ClusterLock) -> Result<Self> {
        let shared = Arc::new(Mutex::new((lock.clone(), None)));
        let (running, stopped) = mpsc::channel();
        let state = Arc::clone(&shared);
        let keep = move || {
            let pause = |lock: &ClusterLock| REFRESH.saturating_sub(lock.age()).max(RETRY);
            while stopped.recv_timeout(pause(&lock)) == Err(RecvTimeoutError::Timeout) {
                let failure = lock.refresh().err();
                *state.lock().unpoisoned() = (lock.clone(), failure);
            }
        };
        let thread = thread::Builder::new().name("refresh".to_owned());
        Ok(Self {
            shared,
            running,
            thread: thread.spawn(keep).context("cannot start a thread")?,
        })
    }

    /// When the lock was last refreshed, and why the attempt after that has failed.
    fn state(&self) -> (Duration, Option<Failure>) {
        let (lock, failure) = &*self.shared.lock().unpoisoned();
        (lock.refreshed(), *failure)
    }

    /// Waits for a refresh that is under way.
    fn stop(self) -> ClusterLock {
        drop(self.running);
        self.thread.join().ok();
        self.shared.lock().unpoisoned().0.clone()
    }
}

fn say(what: &str) {
    // The exit code reports the result too.
    text::write(&mut io::stderr(), &format!("pmxcfs: {what}\n")).ok();
}
