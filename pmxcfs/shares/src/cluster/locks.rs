//! Holds the locks of a turn through `pmxcfs lock`, which refreshes them.
//!
//! Its command is `cat`. That echoes a byte once the lock is taken, and exits when its input is closed.

use std::{
    collections::BTreeSet,
    io::{Read as _, Write as _},
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Child, Command, Stdio},
};

use anyhow::{Context as _, Result};

/// The name of the watch's unit without `.service`, which is also that of its lock.
pub(crate) fn watch_of(instance: &str) -> String {
    format!("pmxcfs-watch@{instance}")
}

/// The full name of that unit.
pub(crate) fn watch_unit(share: &str) -> String {
    format!("{}.service", watch_of(share))
}

/// The locks of a turn. They are released when this is dropped, and when the process is killed.
pub(crate) trait TurnLocks: Send {
    /// Fails if one of them was lost.
    fn check(&mut self) -> Result<()>;
}

/// One `pmxcfs lock` for each lock.
#[derive(Debug)]
pub(crate) struct LockCommands(Vec<Child>);

impl LockCommands {
    /// Waits for the locks, and for quorum. All nodes take them in sorted order, so none waits in a circle.
    pub(crate) fn take(mountpoint: &Path, instances: &BTreeSet<&str>) -> Result<Self> {
        let mut locks = Self(Vec::new());
        for instance in instances {
            let name = watch_of(instance);
            // This program, even if an upgrade has replaced its file.
            let mut command = Command::new("/proc/self/exe");
            command.arg0("pmxcfs").env_remove("NOTIFY_SOCKET");
            command.args(["lock", "--mountpoint"]).arg(mountpoint);
            command.args([&name, "--", "cat"]);
            let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
            locks.0.push(child.context("cannot run 'pmxcfs lock'")?);
            locks
                .echo()
                .with_context(|| format!("cannot take the lock '{name}'"))?;
        }
        Ok(locks)
    }

    fn echo(&mut self) -> Option<()> {
        self.0.iter_mut().try_for_each(|child| {
            child.stdin.as_mut()?.write_all(b"\n").ok()?;
            child.stdout.as_mut()?.read_exact(&mut [0]).ok()
        })
    }
}

impl TurnLocks for LockCommands {
    fn check(&mut self) -> Result<()> {
        self.echo().context("the lock was lost during the turn")
    }
}

impl Drop for LockCommands {
    fn drop(&mut self) {
        for child in self.0.iter_mut().rev() {
            // This closes the input first. `pmxcfs lock` reports its own errors.
            child.wait().ok();
        }
    }
}
