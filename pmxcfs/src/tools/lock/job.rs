//! A command and all processes that it starts.
//!
//! They stay in this process group, so that a terminal works as without the lock. This process adopts those whose
//! parent exits, so each one is found below it in `/proc`, also if it has left the session.

#![expect(unsafe_code, reason = "sets up the signals of a child")]

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs, io,
    os::unix::process::CommandExt as _,
    process::Command,
};

use nix::{
    errno::Errno,
    sys::{
        prctl::{set_child_subreaper, set_pdeathsig},
        signal::{SigHandler, SigSet, Signal, kill, signal},
    },
    unistd::{Pid, getpid},
};

/// How the command has exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Exit {
    /// As a shell reports it.
    pub(super) code: u8,
    pub(super) is_by_signal: bool,
}

#[derive(Debug)]
pub(super) struct Job {
    command: Pid,
    exit: Option<Exit>,
}

impl Job {
    /// Starts the command with `mask` as its blocked signals. It is killed if the calling thread exits.
    pub(super) fn start(program: &OsStr, args: &[OsString], mask: SigSet) -> io::Result<Self> {
        set_child_subreaper(true)?;
        // SAFETY: no handler is installed. If the parent had this signal ignored, exit codes would be lost.
        unsafe { signal(Signal::SIGCHLD, SigHandler::SigDfl) }?;
        let mut command = Command::new(program);
        let prepare =
            move || Ok(set_pdeathsig(Signal::SIGKILL).and_then(|()| mask.thread_set_mask())?);
        // SAFETY: the closure makes two system calls, and neither allocates nor locks.
        unsafe { command.args(args).pre_exec(prepare) };
        Ok(Self {
            command: Pid::from_raw(command.spawn()?.id().cast_signed()),
            exit: None,
        })
    }

    /// Collects the processes that have ended. Returns whether any is left.
    pub(super) fn reap(&mut self) -> bool {
        loop {
            let mut status = 0;
            // SAFETY: the kernel writes one integer. The wrapper in nix fails for real-time signals.
            let pid = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) };
            match Errno::result(pid) {
                Ok(0) => return true,
                Ok(pid) if pid == self.command.as_raw() => {
                    let is_by_signal = libc::WIFSIGNALED(status);
                    let code = match is_by_signal {
                        true => 128 + libc::WTERMSIG(status),
                        false => libc::WEXITSTATUS(status),
                    };
                    let code = u8::try_from(code).unwrap_or(u8::MAX);
                    self.exit = Some(Exit { code, is_by_signal });
                }
                Ok(_) | Err(Errno::EINTR) => {}
                Err(_) => return false,
            }
        }
    }

    pub(super) fn exit(&self) -> Option<Exit> {
        self.exit
    }

    /// Sends a signal to the command itself, if it still runs.
    pub(super) fn signal(&self, signal: Signal) {
        if self.exit.is_none() {
            kill(self.command, signal).ok();
        }
    }

    /// Sends a signal to the command and all processes that it has started.
    pub(super) fn signal_all(&self, signal: Signal) {
        let mut children = children_by_parent();
        let mut waiting = children.remove(&getpid()).unwrap_or_default();
        if !waiting.contains(&self.command) {
            self.signal(signal);
        }
        while let Some(pid) = waiting.pop() {
            // It may have ended by now.
            kill(pid, signal).ok();
            waiting.extend(children.remove(&pid).unwrap_or_default());
        }
    }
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
