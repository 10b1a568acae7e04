//! The signals that this process takes for the command, and how it ends after them.

#![expect(unsafe_code, reason = "asks whether a signal is ignored")]

use std::{
    cell::Cell,
    iter,
    mem::MaybeUninit,
    os::fd::{AsFd as _, BorrowedFd},
    ptr,
    time::Duration,
};

use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        prctl::set_dumpable,
        signal::{SigSet, SigmaskHow, Signal, raise},
        signalfd::{SfdFlags, SignalFd},
    },
    unistd::Pid,
};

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

/// Those of Ctrl-C and Ctrl-\.
const KEYS: [Signal; 2] = [Signal::SIGINT, Signal::SIGQUIT];

pub(super) struct Arrival {
    pub(super) signal: Signal,
    pub(super) sender: Pid,
    /// Whether a terminal has sent it, and so to the whole process group.
    pub(super) is_typed: bool,
}

pub(super) struct Signals {
    queue: SignalFd,
    /// The signals that the caller has blocked.
    pub(super) inherited: SigSet,
    /// Those that have arrived, and would have ended a program without handlers.
    fatal: Cell<SigSet>,
}

impl Signals {
    /// Blocks the signals, also in later threads.
    pub(super) fn take() -> nix::Result<Self> {
        let taken = SigSet::from_iter(PASSED) | Signal::SIGCHLD;
        Ok(Self {
            inherited: taken.thread_swap_mask(SigmaskHow::SIG_BLOCK)?,
            queue: SignalFd::with_flags(&taken, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?,
            fatal: Cell::new(SigSet::empty()),
        })
    }

    /// Waits for a signal, the end of a child, or input from `other`.
    pub(super) fn wait(&self, other: Option<BorrowedFd<'_>>, time: Duration) {
        let inputs = iter::once(self.queue.as_fd()).chain(other);
        let mut inputs = Vec::from_iter(inputs.map(|fd| PollFd::new(fd, PollFlags::POLLIN)));
        let time = PollTimeout::try_from(time).unwrap_or(PollTimeout::NONE);
        // After an error, the caller's next round comes sooner.
        poll(&mut inputs, time).ok();
    }

    /// Removes the pending signals.
    pub(super) fn arrivals(&self) -> Vec<Arrival> {
        let pending = iter::from_fn(|| self.queue.read_signal().ok().flatten());
        let arrivals = pending.filter_map(|info| {
            let signal = Signal::try_from(info.ssi_signo.cast_signed()).ok();
            let signal = signal.filter(|signal| PASSED.contains(signal))?;
            if !self.inherited.contains(signal) && !is_ignored(signal) {
                self.fatal.set(self.fatal.get() | signal);
            }
            Some(Arrival {
                signal,
                sender: Pid::from_raw(info.ssi_pid.cast_signed()),
                is_typed: KEYS.contains(&signal) && info.ssi_code == libc::SI_KERNEL,
            })
        });
        arrivals.collect()
    }

    /// While there is no command: the exit code, if a signal has ended the work.
    pub(super) fn interruption(&self) -> Option<u8> {
        self.arrivals();
        self.fatal.get().iter().next().map(code_of)
    }

    /// Whether one of the signals so far asks the command to end.
    pub(super) fn ask_to_end(&self) -> bool {
        let is_end = |signal| KEYS.contains(&signal) || signal == Signal::SIGTERM;
        self.fatal.get().iter().any(is_end)
    }

    /// Dies of a signal that has arrived, if it is a key's or the cause of this exit code. A shell stops its script
    /// only for a child that has died of Ctrl-C, and systemd takes the code 143 for a failure.
    pub(super) fn die_if_ended(&self, code: u8) {
        self.arrivals();
        let fatal = self.fatal.get();
        let is_cause = |signal: &Signal| KEYS.contains(signal) || code_of(*signal) == code;
        if let Some(signal) = fatal.iter().find(is_cause) {
            // If any of this fails, the exit code remains.
            set_dumpable(false).ok();
            raise(signal).ok();
            SigSet::from(signal).thread_unblock().ok();
        }
    }
}

/// How a shell reports a death by this signal.
fn code_of(signal: Signal) -> u8 {
    128 + signal as u8
}

fn is_ignored(signal: Signal) -> bool {
    let mut action = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: without a new action, the call only writes the present one. All zeros are a valid action too.
    let action = unsafe {
        libc::sigaction(signal as i32, ptr::null(), action.as_mut_ptr());
        action.assume_init()
    };
    action.sa_sigaction == libc::SIG_IGN
}
