//! `pmxcfs lock`: runs a command under a lock of the whole cluster.
//!
//! Invariant: the command has exited before the lock can expire. A refresh can block for longer than that, so another
//! thread makes it, and the main thread only watches the clock, the signals and the command.

mod held;
mod job;

use std::{
    io,
    os::{fd::AsFd as _, unix::ffi::OsStrExt as _},
    sync::{
        Arc, Mutex,
        mpsc::{self, RecvTimeoutError, Sender},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail};
use corosync_os::{locks::Unpoisoned as _, text};
use nix::{
    poll::{PollFd, PollFlags, poll},
    sys::{
        signal::{SigSet, SigmaskHow, Signal},
        signalfd::{SfdFlags, SignalFd},
    },
};

pub(super) use self::held::ClusterLock;
use self::{
    held::{Failure, TRUSTED_FOR, explain},
    job::Job,
};
use super::mount::Mount;
use crate::{
    clock,
    daemon::LockOptions,
    memdb::{LOCK_LIFETIME_SECS, printable},
};

/// How often the lock is refreshed, and how soon a refresh that has failed is repeated.
const REFRESH: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(1);

/// The time between `SIGTERM` and `SIGKILL`.
const GRACE: Duration = Duration::from_secs(15);

const _: () = assert!(TRUSTED_FOR.as_secs() + GRACE.as_secs() + 10 <= LOCK_LIFETIME_SECS);

/// How often the main thread looks at the age of the lock, in milliseconds.
const TICK: u16 = 250;

/// The signals that are passed on to the command.
const PASSED: [Signal; 7] = [
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGTERM,
    Signal::SIGALRM,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
];

/// Returns the exit code of the program.
pub(super) fn run(options: &LockOptions) -> Result<u8> {
    let name = printable(options.name.as_bytes());
    let (program, args) = options.command.split_first().context("no command")?;
    let taken = SigSet::from_iter(PASSED) | Signal::SIGCHLD;
    let inherited = taken.thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let signals = SignalFd::with_flags(&taken, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
    // A signal ends this process only between two attempts, when it cannot leave a lock behind.
    let pause = |time| {
        inherited.thread_set_mask().ok();
        clock::pause(time);
        taken.thread_block().ok();
    };
    let mountpoint = &options.mount.mountpoint;
    let timeout = options
        .timeout
        .or(options.nonblock.then_some(Duration::ZERO));
    let lock = Mount::open(mountpoint)
        .and_then(|_| ClusterLock::take_with(mountpoint, &options.name, timeout, pause))
        .with_context(|| format!("cannot take the lock '{name}'"))?;
    let Some(lock) = lock else {
        // With 0, a held lock is the expected case, as in a cron job on all nodes.
        if options.conflict_exit_code != 0 {
            say(&format!("the lock '{name}' is held by another process"));
        }
        return Ok(options.conflict_exit_code);
    };
    let keeper = Keeper::start(lock)?;
    let ended = match Job::start(program, args, inherited) {
        Ok(job) => supervise(job, &signals, &keeper, &name),
        Err(error) => {
            let program = printable(program.as_bytes());
            say(&format!("cannot run '{program}': {error}"));
            let is_missing = error.kind() == io::ErrorKind::NotFound;
            Ok(if is_missing { 127 } else { 126 })
        }
    };
    match (keeper.stop().remove(), ended?) {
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

/// Waits for the command, and returns its exit code. Fails if it had to be ended.
fn supervise(mut job: Job, signals: &SignalFd, keeper: &Keeper, name: &str) -> Result<u8> {
    let (mut kill_at, mut danger, mut is_signalled) = (None, None, false);
    loop {
        let is_any_left = job.reap();
        let (age, failure) = keeper.state();
        let is_lost = failure == Some(Failure::Lost) || age >= TRUSTED_FOR;
        // A shell that dies of a signal leaves its present step running, which must not outlast the lock.
        let is_cut_short = job.exit().is_some_and(|it| it.is_by_signal || is_signalled);
        match job.exit() {
            Some(exit) if !is_any_left || kill_at.is_none() && !is_cut_short => {
                return danger.map_or(Ok(exit.code), Err);
            }
            _ => {}
        }
        if is_lost && danger.is_none() {
            danger = Some(match failure {
                Some(Failure::Lost) => anyhow!("it was removed by another process"),
                Some(Failure::Failed(error)) => explain(error),
                None => explain(nix::Error::EBUSY),
            })
            .map(|why| {
                why.context(format!(
                    "cannot keep the lock '{name}', so the command was ended"
                ))
            });
        }
        let now = clock::since_boot();
        if kill_at.is_none() && (is_lost || is_cut_short) {
            job.signal_all(Signal::SIGTERM);
            kill_at = Some(now + GRACE);
        }
        if kill_at.is_some_and(|at| at <= now || age >= TRUSTED_FOR + GRACE) {
            job.signal_all(Signal::SIGKILL);
        }
        // After an error, the next round comes sooner.
        poll(&mut [PollFd::new(signals.as_fd(), PollFlags::POLLIN)], TICK).ok();
        is_signalled |= pass_on(signals, &job);
    }
}

/// Passes pending signals on to the command. Returns whether one of them asks it to end.
fn pass_on(signals: &SignalFd, job: &Job) -> bool {
    let mut asks_to_end = false;
    while let Ok(Some(info)) = signals.read_signal() {
        let Ok(signal) = Signal::try_from(info.ssi_signo.cast_signed()) else {
            continue;
        };
        let is_key = matches!(signal, Signal::SIGINT | Signal::SIGQUIT);
        asks_to_end |= is_key || signal == Signal::SIGTERM;
        // A terminal sends these to the whole process group, so the command has got them already.
        if signal != Signal::SIGCHLD && !(is_key && info.ssi_code == libc::SI_KERNEL) {
            job.signal(signal);
        }
    }
    asks_to_end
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

    /// The age of the lock, and why the last refresh has failed.
    fn state(&self) -> (Duration, Option<Failure>) {
        let (lock, failure) = &*self.shared.lock().unpoisoned();
        (lock.age(), *failure)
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
