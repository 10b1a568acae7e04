//! Aborts the connection to the kernel when the daemon is killed.
//!
//! The kernel does that itself when the last thread has exited. But a thread that sends a
//! notification may wait, unkillable, for a lock that the sender of a request holds, and that request
//! waits for the connection to end. The daemon would then keep its database and its place in the
//! group, and systemd would not learn of its death. Only another process can break that circle.

#![expect(unsafe_code, reason = "sets the parent-death signal of a child")]

use std::{
    fs::OpenOptions,
    io,
    os::unix::process::CommandExt as _,
    process::{Child, Command, Stdio},
};

use nix::sys::{prctl::set_pdeathsig, signal::Signal};

/// Where systemd mounts the control files of all connections.
const CONNECTIONS: &str = "/sys/fs/fuse/connections";

/// Writes to the abort file on the signal, and only then. A second process of our own program would
/// confuse `pidof` and die with us in `killall`.
const SCRIPT: &str = "trap 'echo 1' USR2; read -r _";

/// A shell that aborts a connection if the thread that started it exits without dropping this.
#[derive(Debug)]
pub(super) struct AbortOnDeath(Child);

impl AbortOnDeath {
    /// `device` is the number of the mount, `0:minor`.
    pub(super) fn start(device: &str) -> io::Result<Self> {
        let number = device.strip_prefix("0:").ok_or(io::ErrorKind::NotFound)?;
        // The open file stays with this connection, even if the number is used again.
        let path = format!("{CONNECTIONS}/{number}/abort");
        let abort = OpenOptions::new().write(true).open(path)?;
        let mut command = Command::new("/bin/sh");
        command.args(["-c", SCRIPT, "fuse-abort"]);
        command.env_clear().current_dir("/");
        command.stdin(Stdio::piped()).stdout(abort);
        command.stderr(Stdio::null());
        // SAFETY: the closure makes one system call, and neither allocates nor locks.
        unsafe { command.pre_exec(|| Ok(set_pdeathsig(Signal::SIGUSR2)?)) };
        command.spawn().map(Self)
    }
}

impl Drop for AbortOnDeath {
    fn drop(&mut self) {
        // An error means that it has already ended.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
