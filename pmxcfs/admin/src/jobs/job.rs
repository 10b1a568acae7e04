//! A command and all processes that it starts.
//!
//! They stay in this process group, so that a terminal works as without the lock. Between this process and the command
//! is a guard, since nothing handles `SIGKILL`: if one of the two is killed, the other ends the job. Both adopt
//! processes whose parent exits, so each one is found below them in `/proc`, also if it has left the session.
//!
//! The guard also knows when the lock was last refreshed. If this process is stopped, as by Ctrl-Z, the guard ends the
//! job before the lock can expire.
//!
//! A process that outlives the command is *work* unless it is a daemon: one that has left the session, and has closed
//! the descriptors that it has inherited. `flock(1)` goes by the descriptors alone, which `sudo` and Python close too.

#![expect(unsafe_code, reason = "forks, and sets up the signals of a child")]

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read as _, Write as _},
    mem,
    os::{
        fd::{AsFd as _, BorrowedFd},
        unix::{net::UnixStream, process::CommandExt as _},
    },
    process::{self, Command},
    time::Duration,
};

use nix::{
    errno::Errno,
    fcntl::{FcntlArg, fcntl},
    sys::{
        prctl::{set_child_subreaper, set_name, set_pdeathsig},
        signal::{SigHandler, Signal, kill, signal},
        wait::waitpid,
    },
    unistd::{ForkResult, Pid, fork, getpgid, getpgrp, getpid, getppid, getsid, setsid},
};

use pmxcfs_client::{clock, lock::TRUSTED_FOR};

use super::signals::{Arrival, Signals};

/// The time between `SIGTERM` and `SIGKILL`.
pub(super) const GRACE: Duration = Duration::from_secs(15);

/// How much later than this process the guard ends a job. It also looks at the clock that often, since a timer does
/// not count the time in suspend.
const GUARD_DELAY: Duration = Duration::from_secs(2);

/// Tells the other of the two processes that the job has had its `SIGTERM`. All other numbers between them are
/// positive or 0 once the command runs.
const TERMINATED: i32 = -1;

/// How often the guard repeats `SIGKILL`, for processes that were being created.
const KILL_AGAIN: Duration = Duration::from_millis(100);

/// Shell scripts use the descriptors below this one for themselves.
const FIRST_FREE: i32 = 10;

/// How the command has exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Exit {
    /// As a shell reports it.
    pub(super) code: u8,
    pub(super) is_by_signal: bool,
}

impl Exit {
    fn from_status(status: i32) -> Self {
        let is_by_signal = libc::WIFSIGNALED(status);
        let code = match is_by_signal {
            true => 128 + libc::WTERMSIG(status),
            false => libc::WEXITSTATUS(status),
        };
        let code = u8::try_from(code).unwrap_or(u8::MAX);
        Self { code, is_by_signal }
    }
}

/// Dropping it leaves the remaining processes running.
#[derive(Debug)]
pub(super) struct Job {
    command: Pid,
    exit: Option<Exit>,
    guard: Option<Pid>,
    /// The guard sends three numbers: the command's process ID or a negative error number, its wait status, and
    /// 0 when no process is left. It receives the time of each refresh, in seconds since the boot.
    reports: UnixStream,
    is_over: bool,
    /// `None` if it does not count.
    work: Option<Work>,
    /// The last refresh that the guard knows of.
    refreshed: Duration,
    is_terminated: bool,
    is_overdue: bool,
}

/// Recognizes the processes that are not daemons.
#[derive(Debug)]
struct Work {
    /// The job's processes inherit the other end.
    inherited: UnixStream,
    session: Pid,
}

impl Work {
    fn is_left(&self, guard: Option<Pid>) -> bool {
        let is_in_session = |pid| Some(pid) != guard && getsid(Some(pid)) == Ok(self.session);
        !matches!((&self.inherited).read(&mut [0]), Ok(0))
            || descendants().into_iter().any(is_in_session)
    }
}

impl Job {
    /// Starts the command; if that cannot be executed, its process calls `refused` for an exit code. If this process is
    /// killed, the guard kills the job, and then calls `clean_up`. `refreshed` is that of the lock.
    ///
    /// This process must have only one thread.
    pub(super) fn start(
        mut command: Command,
        follows_work: bool,
        refreshed: Duration,
        signals: &Signals,
        refused: impl FnOnce(io::Error) -> u8,
        clean_up: impl FnOnce(),
    ) -> io::Result<Self> {
        set_child_subreaper(true)?;
        // SAFETY: no handler is installed. If the parent had this signal ignored, exit codes would be lost.
        unsafe { signal(Signal::SIGCHLD, SigHandler::SigDfl) }?;
        let (parent, (reports, link)) = (getpid(), UnixStream::pair()?);
        let (inherited, other_end) = UnixStream::pair()?;
        inherited.set_nonblocking(true)?;
        let session = getsid(None)?;
        let work = follows_work.then_some(Work { inherited, session });
        // SAFETY: there is no other thread, so the child may do whatever this process may.
        let forked = unsafe { fork() }?;
        let ForkResult::Parent { child } = forked else {
            drop(reports);
            // The guard drops this closure, and with it the descriptor.
            let execute = move || {
                // Unlike the original, the duplicate stays open across `exec`.
                let pass_on = || fcntl(&other_end, FcntlArg::F_DUPFD(FIRST_FREE));
                let passed = follows_work.then(pass_on).transpose();
                match passed.and_then(|_| signals.inherited.thread_set_mask()) {
                    Ok(()) => refused(command.exec()),
                    Err(error) => refused(error.into()),
                }
            };
            match spawn(&link, execute) {
                Ok(command) => {
                    guard(command, parent, work.as_ref(), refreshed, &link, signals);
                    clean_up();
                }
                Err(error) => send(&link, -error.raw_os_error().unwrap_or(libc::EIO)),
            }
            process::exit(0);
        };
        drop((link, other_end));
        let started = receive(&reports)?;
        if started < 0 {
            return Err(io::Error::from_raw_os_error(-started));
        }
        reports.set_nonblocking(true)?;
        Ok(Self {
            command: Pid::from_raw(started),
            exit: None,
            guard: Some(child),
            reports,
            is_over: false,
            work,
            refreshed,
            is_terminated: false,
            is_overdue: false,
        })
    }

    /// Collects the processes that have ended. Returns whether any is left.
    pub(super) fn reap(&mut self) -> bool {
        let has_children = reap(|pid, status| {
            self.guard.take_if(|guard| *guard == pid);
            if pid == self.command {
                self.exit.get_or_insert(Exit::from_status(status));
            }
        });
        while let Ok(number) = receive(&self.reports) {
            match self.exit {
                _ if number == TERMINATED => (self.is_terminated, self.is_overdue) = (true, true),
                None => self.exit = Some(Exit::from_status(number)),
                Some(_) => self.is_over = true,
            }
        }
        if !has_children {
            // A guard that is killed can take the status with it.
            self.exit.get_or_insert(Exit::from_status(libc::SIGKILL));
        }
        has_children && !self.is_over
    }

    /// Whether any process is left that is not a daemon.
    pub(super) fn has_work(&self) -> bool {
        self.work.as_ref().is_some_and(|it| it.is_left(self.guard))
    }

    pub(super) fn exit(&self) -> Option<Exit> {
        self.exit
    }

    /// Becomes readable when the command exits, and when the last process does.
    pub(super) fn news(&self) -> Option<BorrowedFd<'_>> {
        self.guard.map(|_| self.reports.as_fd())
    }

    /// Sends a signal to the command itself, unless it has exited or has got the signal from the terminal.
    pub(super) fn pass_on(&self, arrival: &Arrival) {
        // `timeout`, for one, leaves the process group.
        let has_it = arrival.is_typed && getpgid(Some(self.command)) == Ok(getpgrp());
        if self.exit.is_none() && !has_it {
            kill(self.command, arrival.signal).ok();
        }
    }

    /// Tells the guard when the lock was last refreshed.
    pub(super) fn extend(&mut self, refreshed: Duration) {
        if mem::replace(&mut self.refreshed, refreshed) != refreshed {
            let seconds = i32::try_from(refreshed.as_secs() + 1);
            send(&self.reports, seconds.unwrap_or(i32::MAX));
        }
    }

    /// Whether the guard has ended the job, because it has heard of no refresh for too long.
    pub(super) fn is_overdue(&self) -> bool {
        self.is_overdue
    }

    /// Asks the command and all processes that it has started to end, unless the guard has done that.
    pub(super) fn terminate(&mut self) {
        if !mem::replace(&mut self.is_terminated, true) {
            terminate(self.running(), self.guard);
            send(&self.reports, TERMINATED);
        }
    }

    /// Kills the command and all processes that it has started.
    pub(super) fn kill(&self) {
        signal_descendants(Signal::SIGKILL, self.running(), self.guard);
    }

    fn running(&self) -> Option<Pid> {
        self.exit.is_none().then_some(self.command)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        if let Some(guard) = self.guard {
            let killed = kill(guard, Signal::SIGKILL);
            killed.and_then(|()| waitpid(guard, None)).ok();
        }
    }
}

/// In the guard: creates the command's process, which calls `execute` once the guard is in place.
fn spawn(link: &UnixStream, execute: impl FnOnce() -> u8) -> io::Result<Pid> {
    set_child_subreaper(true)?;
    link.set_nonblocking(true)?;
    let (gate, opener) = UnixStream::pair()?;
    // SAFETY: the guard has only one thread.
    let forked = unsafe { fork() }?;
    let ForkResult::Parent { child } = forked else {
        drop(opener);
        let is_guarded = set_pdeathsig(Signal::SIGKILL).is_ok() && receive(&gate).is_ok();
        process::exit(if is_guarded { execute().into() } else { 126 });
    };
    // With another name and another session, it survives `killall pmxcfs` and a kill of the process group.
    set_name(c"lock-guard")?;
    setsid()?;
    send(link, child.as_raw());
    send(&opener, 0);
    Ok(child)
}

/// Returns when `parent` has died, and no process of the job is left. A parent that ends normally kills the guard first.
fn guard(
    command: Pid,
    parent: Pid,
    work: Option<&Work>,
    mut refreshed: Duration,
    link: &UnixStream,
    signals: &Signals,
) {
    let (mut running, mut is_over, mut is_terminated) = (Some(command), false, false);
    loop {
        // The command takes this process for `pmxcfs lock`. Other senders, such as systemd, signal both.
        for arrival in signals.arrivals() {
            if arrival.sender == command && getppid() == parent {
                kill(parent, arrival.signal).ok();
            }
        }
        let is_any_left = reap(|pid, status| {
            if running.take_if(|command| *command == pid).is_some() {
                send(link, status);
            }
        });
        let is_alone = loop {
            match receive(link).map(u64::try_from) {
                Ok(Ok(seconds)) => refreshed = Duration::from_secs(seconds),
                Ok(Err(_)) => is_terminated = true,
                Err(error) => break error.kind() != io::ErrorKind::WouldBlock,
            }
        };
        if !is_any_left && is_alone {
            return;
        }
        if !is_any_left && !mem::replace(&mut is_over, true) {
            send(link, 0);
        }
        let age = clock::since_boot().saturating_sub(refreshed);
        let has_work = || running.is_some() || work.is_some_and(|it| it.is_left(None));
        if !is_terminated && age >= TRUSTED_FOR + GUARD_DELAY && has_work() {
            // First, so that the parent takes no exit that this causes for the job's own.
            send(link, TERMINATED);
            terminate(running, None);
            is_terminated = true;
        }
        if is_alone || is_any_left && is_terminated && age >= TRUSTED_FOR + GRACE {
            signal_descendants(Signal::SIGKILL, running, None);
            signals.wait(None, KILL_AGAIN);
        } else {
            signals.wait(Some(link.as_fd()), GUARD_DELAY);
        }
    }
}

fn send(mut link: &UnixStream, number: i32) {
    // A process that has died needs no news.
    link.write_all(&number.to_ne_bytes()).ok();
}

fn receive(mut link: &UnixStream) -> io::Result<i32> {
    let mut bytes = [0; 4];
    link.read_exact(&mut bytes)?;
    Ok(i32::from_ne_bytes(bytes))
}

/// Calls `ended` with the wait status of each child that has ended. Returns whether any is left.
fn reap(mut ended: impl FnMut(Pid, i32)) -> bool {
    loop {
        let mut status = 0;
        // SAFETY: the kernel writes one integer. The wrapper in nix fails for real-time signals.
        let pid = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) };
        match Errno::result(pid) {
            Ok(0) => return true,
            Ok(pid) => ended(Pid::from_raw(pid), status),
            Err(Errno::EINTR) => {}
            Err(_) => return false,
        }
    }
}

/// A process that is stopped can only clean up if it continues.
fn terminate(command: Option<Pid>, guard: Option<Pid>) {
    for signal in [Signal::SIGTERM, Signal::SIGCONT] {
        signal_descendants(signal, command, guard);
    }
}

/// Signals all processes below this one but the guard; `command` even if `/proc` does not show it.
fn signal_descendants(signal: Signal, command: Option<Pid>, guard: Option<Pid>) {
    let mut others = descendants();
    others.retain(|pid| ![command, guard].contains(&Some(*pid)));
    for pid in command.into_iter().chain(others) {
        // It may have ended by now.
        kill(pid, signal).ok();
    }
}

/// Each comes before its children.
fn descendants() -> Vec<Pid> {
    let (mut children, mut found) = (children_by_parent(), Vec::new());
    let mut waiting = children.remove(&getpid()).unwrap_or_default();
    while let Some(pid) = waiting.pop() {
        found.push(pid);
        waiting.extend(children.remove(&pid).unwrap_or_default());
    }
    found
}

fn children_by_parent() -> BTreeMap<Pid, Vec<Pid>> {
    let family = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        // The name of the program comes first, in parentheses, and can have any bytes.
        let rest = stat.rsplit(|byte| *byte == b')').next()?;
        let parent = str::from_utf8(rest).ok()?.split_whitespace().nth(1)?;
        Some((Pid::from_raw(parent.parse().ok()?), Pid::from_raw(pid)))
    };
    let mut children = BTreeMap::<Pid, Vec<Pid>>::new();
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    for (parent, pid) in processes.filter_map(family) {
        children.entry(parent).or_default().push(pid);
    }
    children
}
