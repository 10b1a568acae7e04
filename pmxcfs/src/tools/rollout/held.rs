//! Holds a lock of the cluster through `pmxcfs lock`, which refreshes it.
//!
//! Its command is `cat`. That echoes a byte once the lock is taken, and exits when its input is closed.

use std::{
    io::{Read as _, Write as _},
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Child, Command, Stdio},
};

use anyhow::{Context as _, Result};

#[derive(Debug)]
pub(super) struct Held(Child);

impl Held {
    /// Waits for the lock, and for quorum.
    pub(super) fn take(mountpoint: &Path, name: &str) -> Result<Self> {
        // This program, even if an upgrade has replaced its file.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("pmxcfs").env_remove("NOTIFY_SOCKET");
        command.args(["lock", "--mountpoint"]).arg(mountpoint);
        command.args([name, "--", "cat"]);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut held = Self(child.context("cannot run 'pmxcfs lock'")?);
        held.echo()
            .with_context(|| format!("cannot take the lock '{name}'"))?;
        Ok(held)
    }

    /// Fails if `pmxcfs lock` has ended its command.
    pub(super) fn check(&mut self) -> Result<()> {
        self.echo().context("the lock was lost during the turn")
    }

    fn echo(&mut self) -> Option<()> {
        self.0.stdin.as_mut()?.write_all(b"\n").ok()?;
        self.0.stdout.as_mut()?.read_exact(&mut [0]).ok()
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        // This closes the input first. `pmxcfs lock` reports its own errors.
        self.0.wait().ok();
    }
}
