//! Slow `fsync` and `fdatasync` for the programs of a host, whatever they are written in.
//!
//! A seccomp filter reports each such call to a thread of this process, which lets it proceed when its
//! time is up. The real sync follows the delay, so a power cut during the delay loses the data.

#![expect(unsafe_code, reason = "seccomp has no safe form")]

use std::collections::VecDeque;
use std::fs;
use std::os::fd::{AsFd as _, AsRawFd as _, FromRawFd as _, OwnedFd};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};

use crate::wait::now;

/// A call that waits notices a new sync time after this long.
const RECHECK: Duration = Duration::from_millis(20);
/// Syncs in the mount are the daemon's business: it has no disk of its own.
const MOUNT: &str = "/etc/pve";

/// How much longer than usual the syncs of a host take.
#[derive(Clone, Debug, Default)]
pub(super) struct SyncTime(Arc<Mutex<Duration>>);

/// Receives the syncs of one program and its children.
#[derive(Debug)]
pub(super) struct Listener(OwnedFd);

impl SyncTime {
    pub(super) fn set(&self, time: Duration) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = time;
    }

    fn get(&self) -> Duration {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Delays the syncs of a program until it has exited.
    pub(super) fn apply(&self, listener: Listener) {
        let time = self.clone();
        thread::spawn(move || time.delay(&listener));
    }

    fn delay(&self, listener: &Listener) {
        let mut waiting = VecDeque::new();
        loop {
            let mut polled = [PollFd::new(listener.0.as_fd(), PollFlags::POLLIN)];
            let limit = waiting.front().map(|_| RECHECK.into());
            // After an interruption, there are no events.
            ppoll(&mut polled, limit, None).ok();
            let events = polled[0].revents().unwrap_or(PollFlags::empty());
            if events.contains(PollFlags::POLLHUP) {
                return;
            }
            if events.contains(PollFlags::POLLIN)
                && let Some(call) = listener.receive()
            {
                match is_in_mount(&call) {
                    true => listener.proceed(call.id),
                    false => waiting.push_back((now(), call.id)),
                }
            }
            while waiting
                .front()
                .is_some_and(|(at, _)| at.elapsed() >= self.get())
                && let Some((_, id)) = waiting.pop_front()
            {
                listener.proceed(id);
            }
        }
    }
}

impl Listener {
    /// Intercepts the syncs of this thread, and of the programs that it starts from now on.
    pub(super) fn intercept() -> Result<Self> {
        let step = |code: u32, value: u32, skip: u8| -> Result<_> {
            Ok(libc::sock_filter {
                code: code.try_into()?,
                jt: skip,
                jf: 0,
                k: value,
            })
        };
        let skip_if = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
        let mut steps = [
            // The first word is the number of the call.
            step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0)?,
            step(skip_if, libc::SYS_fsync.try_into()?, 2)?,
            step(skip_if, libc::SYS_fdatasync.try_into()?, 1)?,
            step(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0)?,
            step(libc::BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0)?,
        ];
        let filter = libc::sock_fprog {
            len: steps.len().try_into()?,
            filter: steps.as_mut_ptr(),
        };
        // As in a wait for a real disk, only a fatal signal ends the call.
        let flags =
            libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
        let mode = libc::SECCOMP_SET_MODE_FILTER;
        // SAFETY: the kernel only reads the filter and its steps, which outlive the call.
        let result = unsafe { libc::syscall(libc::SYS_seccomp, mode, flags, &raw const filter) };
        let listener = Errno::result(result).context("slow syncs need seccomp and Linux 5.19")?;
        // SAFETY: the descriptor is new, and nothing else owns it.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(listener.try_into()?) }))
    }

    /// The next call; `None` if its process has ended.
    fn receive(&self) -> Option<libc::seccomp_notif> {
        // SAFETY: the structure consists of integers.
        let mut call: libc::seccomp_notif = unsafe { std::mem::zeroed() };
        let request = libc::SECCOMP_IOCTL_NOTIF_RECV;
        // SAFETY: the descriptor is open, and the request writes one such structure.
        let result = unsafe { libc::ioctl(self.0.as_raw_fd(), request, &raw mut call) };
        (result == 0).then_some(call)
    }

    /// Lets a call proceed, unless its process has ended.
    fn proceed(&self, id: u64) {
        let mut answer = libc::seccomp_notif_resp {
            id,
            val: 0,
            error: 0,
            flags: u32::try_from(libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE).unwrap_or_default(),
        };
        let request = libc::SECCOMP_IOCTL_NOTIF_SEND;
        // SAFETY: the descriptor is open, and the request reads one such structure.
        unsafe { libc::ioctl(self.0.as_raw_fd(), request, &raw mut answer) };
    }
}

fn is_in_mount(call: &libc::seccomp_notif) -> bool {
    let file = fs::read_link(format!("/proc/{}/fd/{}", call.pid, call.data.args[0]));
    file.is_ok_and(|file| file.starts_with(MOUNT))
}
