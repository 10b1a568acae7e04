//! A program running on a host.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, ExitStatus};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::wait::{eventually, rest};

/// Number of log lines shown after a failure.
const TAIL: usize = 40;

/// A running program and the log of its output. Dropping it kills it; if the test is failing, the
/// end of its log is printed.
#[derive(Debug)]
pub struct Program {
    name: String,
    log: PathBuf,
    pid: u32,
    process: Arc<Process>,
}

/// All programs started on a host, to end them from another thread while one of them does not
/// respond.
#[derive(Clone, Debug, Default)]
pub struct Programs(Arc<Mutex<Vec<Weak<Process>>>>);

impl Programs {
    fn all(&self) -> MutexGuard<'_, Vec<Weak<Process>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, process: &Arc<Process>) {
        let mut all = self.all();
        all.retain(|process| process.strong_count() > 0);
        all.push(Arc::downgrade(process));
    }

    /// Kills those that are running.
    pub(crate) fn kill(&self) {
        let all = Vec::from_iter(self.all().iter().filter_map(Weak::upgrade));
        // A program that waits for a mount ends only after its daemon, which may have started later.
        for process in &all {
            process.signal(Signal::SIGKILL);
        }
        for process in &all {
            process.end();
        }
    }
}

/// Does `work`. If it takes too long, a call to a daemon does not return: then ends the programs, so
/// that `work` fails.
pub fn in_time<T>(
    limit: Duration,
    programs: &[Programs],
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    in_time_by_steps(limit, programs, &AtomicU64::new(0), work)
}

/// Like [`in_time`], for work that counts its `steps`. It gets as much time again as long as it takes another one.
pub fn in_time_by_steps<T>(
    limit: Duration,
    programs: &[Programs],
    steps: &AtomicU64,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let (working, watched) = channel::<()>();
    thread::scope(|scope| {
        let watch = scope.spawn(move || {
            let mut taken = steps.load(Ordering::Relaxed);
            while watched.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
                if std::mem::replace(&mut taken, steps.load(Ordering::Relaxed)) == taken {
                    programs.iter().for_each(Programs::kill);
                    return true;
                }
            }
            false
        });
        let result = work();
        drop(working);
        let hangs = watch.join().map_err(|_| anyhow!("the watch panicked"))?;
        ensure!(!hangs, "a daemon did not respond for {limit:?}");
        result
    })
}

/// Keeps a program stuttering until it is dropped.
#[derive(Debug)]
pub struct Stutter(Option<(Sender<()>, JoinHandle<()>)>);

impl Stutter {
    /// For how long the program does not run, each time.
    pub const PAUSE: Duration = Duration::from_millis(2500);
}

impl Drop for Stutter {
    fn drop(&mut self) {
        if let Some((going_on, thread)) = self.0.take() {
            drop(going_on);
            drop(thread.join());
        }
    }
}

/// The child process, shared with the host, which waits for it at a power cut.
#[derive(Debug)]
pub(super) struct Process {
    child: Mutex<Child>,
}

impl Process {
    fn child(&self) -> MutexGuard<'_, Child> {
        self.child.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a signal, and returns whether the process was there to get it.
    fn signal(&self, signal: Signal) -> bool {
        // The lock keeps others from reaping the process, which would free its PID.
        let mut child = self.child();
        let pid = Pid::from_raw(child.id().cast_signed());
        matches!(child.try_wait(), Ok(None)) && kill(pid, signal).is_ok()
    }

    /// Kills the process if it is still running, and waits until it has exited.
    pub(super) fn end(&self) -> Option<ExitStatus> {
        let mut child = self.child();
        // An error means that it has already exited; `wait` returns its status.
        drop(child.kill());
        child.wait().ok()
    }
}

impl Program {
    pub(super) fn new(name: String, log: PathBuf, child: Child) -> (Self, Arc<Process>) {
        let pid = child.id();
        let process = Arc::new(Process {
            child: Mutex::new(child),
        });
        (
            Self {
                name,
                log,
                pid,
                process: Arc::clone(&process),
            },
            process,
        )
    }

    /// PID on this machine; on the host it has another one.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Exit status, if it has exited.
    ///
    /// # Errors
    /// If the kernel does not report the status.
    pub fn exit_status(&self) -> Result<Option<ExitStatus>> {
        Ok(self.process.child().try_wait()?)
    }

    /// Checks that the program is running.
    ///
    /// # Errors
    /// If it has exited; the message contains the end of its log.
    pub fn check_running(&self) -> Result<()> {
        match self.exit_status()? {
            None => Ok(()),
            Some(status) => bail!("{} exited: {status}\n{}", self.name, self.log_tail()),
        }
    }

    /// Sends SIGTERM and waits until the program has exited.
    ///
    /// # Errors
    /// If it is still running after `deadline`; it is then killed.
    pub fn stop(&self, deadline: Duration) -> Result<ExitStatus> {
        self.signal(Signal::SIGTERM)?;
        self.wait(deadline)
    }

    /// Waits until the program has exited.
    ///
    /// # Errors
    /// If it is still running after `deadline`; it is then killed.
    pub fn wait(&self, deadline: Duration) -> Result<ExitStatus> {
        let mut status = None;
        let ended = eventually(deadline, "exit of a program", || {
            status = self.exit_status().ok().flatten();
            status.is_some()
        });
        if let (Ok(()), Some(status)) = (ended, status) {
            return Ok(status);
        }
        let tail = self.log_tail();
        self.process.end();
        bail!(
            "{} did not exit within {deadline:?} and was killed\n{tail}",
            self.name
        )
    }

    /// Kills the program (SIGKILL) and waits until it has exited.
    pub fn kill(&self) {
        self.process.end();
    }

    /// Suspends the program (SIGSTOP) until [`thaw`](Self::thaw).
    ///
    /// # Errors
    /// If it has exited.
    pub fn freeze(&self) -> Result<()> {
        self.signal(Signal::SIGSTOP)
    }

    /// Resumes the program.
    ///
    /// # Errors
    /// If it has exited.
    pub fn thaw(&self) -> Result<()> {
        self.signal(Signal::SIGCONT)
    }

    /// Lets the program run only for this long every 2.5 s, as on a host that swaps.
    #[must_use]
    pub fn stutter(&self, runs: Duration) -> Stutter {
        let (process, (going_on, ended)) = (Arc::clone(&self.process), channel());
        let thread = thread::spawn(move || {
            while process.signal(Signal::SIGSTOP) {
                let goes_on = ended.recv_timeout(Stutter::PAUSE) == Err(RecvTimeoutError::Timeout);
                if !(process.signal(Signal::SIGCONT) && goes_on) {
                    break;
                }
                rest(runs);
            }
        });
        Stutter(Some((going_on, thread)))
    }

    /// Sends a signal.
    ///
    /// # Errors
    /// If the program has exited.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        if !self.process.signal(signal) {
            self.check_running()?;
            bail!("cannot send {signal} to {}", self.name);
        }
        Ok(())
    }

    /// Content of the log file.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read(&self.log)
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
            .unwrap_or_default()
    }

    /// The last lines of the log file, after a line with the name of the program.
    #[must_use]
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        let tail = &lines[lines.len().saturating_sub(TAIL)..];
        format!(
            "--- {}, last lines of its log:\n{}",
            self.name,
            tail.join("\n")
        )
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}", self.log_tail());
        }
        self.process.end();
    }
}
