//! The `pmxcfs` daemon on a test host.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use nix::sys::statfs::{FUSE_SUPER_MAGIC, statfs};

use crate::wait::eventually_ok;
use crate::{Host, Program, Requirement, require};

/// Time limit for the mount to respond after the start, even on a slow disk: that of systemd.
pub const MOUNT_DEADLINE: Duration = Duration::from_secs(90);
/// Time limit for a clean exit.
pub const STOP_DEADLINE: Duration = Duration::from_secs(15);
/// Mountpoint on a host.
pub const MOUNT_POINT: &str = "/etc/pve";
/// Names the other implementation.
pub const PEER_VARIABLE: &str = "PMXCFS_PEER_BIN";
/// Names the daemon of the last release.
pub const RELEASE_VARIABLE: &str = "PMXCFS_RELEASE_BIN";
/// Names the daemon of a release that is too old for the one under test.
const TOO_OLD_VARIABLE: &str = "PMXCFS_TOO_OLD_BIN";

/// A running daemon.
#[derive(Debug)]
pub struct Pmxcfs {
    program: Program,
    root: PathBuf,
    /// Whether it is the other implementation, and so not under test.
    is_peer: bool,
}

impl Pmxcfs {
    /// Starts the daemon in the foreground with additional arguments, and waits until it serves the
    /// mount.
    ///
    /// # Errors
    /// If it exits or does not serve in time; the message includes the end of its log.
    pub fn start(host: &Host, args: &[&str]) -> Result<Self> {
        Self::start_binary(host, &binary()?, args)
    }

    /// Like [`start`](Self::start), with another binary.
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    pub fn start_binary(host: &Host, binary: &Path, args: &[&str]) -> Result<Self> {
        let daemon = Self::spawn(host, binary, args)?;
        daemon.await_mounted()?;
        Ok(daemon)
    }

    /// Starts the daemon without waiting for anything, for daemons that are expected to fail.
    ///
    /// # Errors
    /// If a requirement is missing, or the program cannot be started.
    pub fn spawn(host: &Host, binary: &Path, args: &[&str]) -> Result<Self> {
        require(&[Requirement::Fuse])?;
        let args: Vec<_> = std::iter::once("-f").chain(args.iter().copied()).collect();
        let program = host.start("pmxcfs", binary, &args)?;
        Ok(Self {
            program,
            root: host.path(MOUNT_POINT),
            is_peer: std::env::var_os(PEER_VARIABLE).is_some_and(|it| binary == it),
        })
    }

    /// Waits until the mount responds.
    ///
    /// # Errors
    /// If the daemon exits or does not respond in time.
    pub fn await_mounted(&self) -> Result<()> {
        let mut ended = None;
        eventually_ok(MOUNT_DEADLINE, "the mount of pmxcfs", || {
            if let Err(error) = self.program.check_running() {
                ended = Some(error);
                return Ok(());
            }
            let kind = statfs(&self.root)
                .context("the mount does not respond")?
                .filesystem_type();
            ensure!(
                kind == FUSE_SUPER_MAGIC,
                "nothing is mounted at {}",
                self.root.display()
            );
            Ok(())
        })
        .and_then(|()| ended.map_or(Ok(()), Err))
        .with_context(|| self.program.log_tail())
    }

    /// The mounted directory, as seen by this process; valid until the host is powered off.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// A path in the mounted directory.
    #[must_use]
    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        self.root.join(path)
    }

    /// The running program: PID, log and signals.
    #[must_use]
    pub fn program(&self) -> &Program {
        &self.program
    }

    /// Stops the daemon cleanly. The C daemon sometimes hangs in its teardown; a peer that does is
    /// killed, as its unit has systemd do.
    ///
    /// # Errors
    /// If the daemon under test does not exit in time.
    pub fn stop(self) -> Result<ExitStatus> {
        self.program.signal(Signal::SIGTERM)?;
        match self.program.wait(STOP_DEADLINE) {
            Err(error) if self.is_peer => {
                eprintln!("{error}");
                Ok(ExitStatus::from_raw(Signal::SIGKILL as i32))
            }
            result => result,
        }
    }

    /// Like [`Self::stop`], for a daemon that has to exit with code 0. A peer may have to be killed all the same.
    ///
    /// # Errors
    /// If it exits with an error, or the daemon under test does not exit in time.
    pub fn stop_ok(self) -> Result<()> {
        let (is_peer, status) = (self.is_peer, self.stop()?);
        let has_hung = is_peer && status.signal() == Some(Signal::SIGKILL as i32);
        ensure!(status.success() || has_hung, "pmxcfs exited with {status}");
        Ok(())
    }

    /// Kills the daemon. As on a real node, the stale mount stays until the next start removes it.
    pub fn kill(self) {
        self.program.kill();
    }
}

/// The daemon under test: `PMXCFS_BIN`, or the `pmxcfs` that cargo built together with this
/// program.
///
/// # Errors
/// If there is none.
pub fn binary() -> Result<PathBuf> {
    built("pmxcfs", "PMXCFS_BIN")
}

/// A program under test: the one in the environment variable, or the one that cargo built together
/// with this program.
///
/// # Errors
/// If there is none.
pub fn built(name: &str, variable: &str) -> Result<PathBuf> {
    if let Some(path) = std::env::var_os(variable) {
        return Ok(PathBuf::from(path));
    }
    let own = std::env::current_exe()?;
    // Commands are in the directory of the profile, and tests somewhere below it.
    let found = own
        .ancestors()
        .skip(1)
        .map(|dir| dir.join(name))
        .find(|p| p.is_file());
    found.with_context(|| {
        format!(
            "no {name} next to {}; run 'cargo build' first, or set {variable}",
            own.display()
        )
    })
}

/// The daemon of another implementation, if `PMXCFS_PEER_BIN` names one.
#[must_use]
pub fn peer_binary() -> Option<PathBuf> {
    std::env::var_os(PEER_VARIABLE).map(PathBuf::from)
}

/// That daemon, for a test that is [skipped](skip::report) without it.
#[must_use]
pub fn needed_peer() -> Option<PathBuf> {
    needed(PEER_VARIABLE)
}

/// The daemon of the last release, for a test that is [skipped](skip::report) without it.
#[must_use]
pub fn needed_release() -> Option<PathBuf> {
    needed(RELEASE_VARIABLE)
}

/// The daemon of a release that is too old for the one under test, for a test that is [skipped](skip::report) without it.
#[must_use]
pub fn needed_too_old() -> Option<PathBuf> {
    needed(TOO_OLD_VARIABLE)
}

fn needed(variable: &str) -> Option<PathBuf> {
    let found = std::env::var_os(variable).map(PathBuf::from);
    if found.is_none() {
        skip::report(&format!(
            "this needs the daemon in {variable}, which tests/all.sh builds in a full clone"
        ));
    }
    found
}

/// Writes a script that runs these shell commands and then becomes `program`, and returns its path.
///
/// # Errors
/// If it cannot be written.
pub fn wrapped(script: PathBuf, commands: &str, program: &Path) -> Result<PathBuf> {
    let program = program.display();
    let text = format!("#!/bin/sh -e\n{commands}\nexec '{program}' \"$@\"\n");
    crate::files::unshared(|| fs::write(&script, text))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    Ok(script)
}
