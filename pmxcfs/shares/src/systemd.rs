//! What a turn asks of systemd.

use std::{
    fs,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::Result;
use corosync_os::clock::since_1970;
use nix::time::{ClockId, clock_gettime};

use super::{
    hook::Hook,
    systemctl::{PROMPT, systemctl},
    unit::Unit,
};

/// How a unit is made to read its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Job {
    /// Reloads a unit that is up, or restarts it if it cannot reload.
    Reload,
    /// Restarts a unit that is up.
    Restart,
    /// Starts a unit anew, whatever its state is.
    Start,
}

impl Job {
    pub(super) fn verb(self) -> &'static str {
        match self {
            Self::Reload => "try-reload-or-restart",
            Self::Restart => "try-restart",
            Self::Start => "restart",
        }
    }
}

pub(super) trait Systemd: Send + Sync {
    /// The properties of a unit at this moment.
    fn unit(&self, name: &str) -> Result<Unit>;
    /// Whether a restart may give a unit other arguments than those that it runs with.
    fn is_edited_since_start(&self, unit: &Unit) -> bool;
    /// Waits for the end of the job. After the time limit, it may still run.
    fn run_job(&self, job: Job, unit: &str, limit: Duration) -> Result<()>;
    /// Whether the `check` or `probe` of this instance does anything without an added command.
    fn has_hook(&self, kind: &str, instance: &str) -> Result<bool>;
    fn run_hook(&self, hook: &Hook) -> Result<()>;
}

/// The systemd of this host.
pub(super) struct Systemctl;

impl Systemd for Systemctl {
    fn unit(&self, name: &str) -> Result<Unit> {
        Unit::query(name)
    }

    fn is_edited_since_start(&self, unit: &Unit) -> bool {
        let now = clock_gettime(ClockId::CLOCK_MONOTONIC).map_or(Duration::ZERO, Duration::from);
        let started =
            UNIX_EPOCH + since_1970().saturating_sub(now.saturating_sub(unit.started_at()));
        let mut times = unit
            .definitions()
            .flat_map(|path| fs::metadata(path)?.modified());
        times.any(|edited| edited >= started)
    }

    fn run_job(&self, job: Job, unit: &str, limit: Duration) -> Result<()> {
        // This also resets the start limit, which is not meant for restarts on request.
        systemctl(&["reset-failed", "--", unit], PROMPT)?;
        // With this mode, it does not cancel a stop that somebody has asked for.
        systemctl(&[job.verb(), "--job-mode=fail", "--", unit], limit).map(drop)
    }

    fn has_hook(&self, kind: &str, instance: &str) -> Result<bool> {
        Hook::exists(kind, instance)
    }

    fn run_hook(&self, hook: &Hook) -> Result<()> {
        hook.run()
    }
}
