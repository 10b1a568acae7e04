//! What a turn asks of systemd.

pub(crate) mod hook;
pub(crate) mod systemctl;
pub(crate) mod unit;

use std::{
    collections::BTreeMap,
    fs,
    path::PathBuf,
    sync::Mutex,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::Result;
use corosync_os::{clock::since_1970, locks::Unpoisoned as _};
use nix::time::{ClockId, clock_gettime};
use pmxcfs_client::clock;

use self::{
    hook::Hook,
    systemctl::{PROMPT, systemctl},
    unit::{State, Unit},
};

/// How a unit is made to read its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    /// Reloads a unit that is up, or restarts it if it cannot reload.
    Reload,
    /// Restarts a unit that is up.
    Restart,
    /// Starts a unit anew, whatever its state is.
    Start,
}

impl Job {
    pub(crate) fn verb(self) -> &'static str {
        match self {
            Self::Reload => "try-reload-or-restart",
            Self::Restart => "try-restart",
            Self::Start => "restart",
        }
    }
}

pub(crate) trait Systemd: Send + Sync {
    /// The properties of a unit at this moment.
    fn unit(&self, name: &str) -> Result<Unit>;
    /// Like [`Self::unit`], but may repeat an earlier answer if the unit has neither started nor ended since.
    fn recent_unit(&self, name: &str) -> Result<Unit>;
    /// Whether an answer of [`Self::recent_unit`] may have become outdated since the last call.
    fn has_news(&self) -> bool;
    /// Whether a restart may give a unit other arguments than those that it runs with.
    fn is_edited_since_start(&self, unit: &Unit) -> bool;
    /// Waits for the end of the job. After the time limit, it may still run.
    fn run_job(&self, job: Job, unit: &str, limit: Duration) -> Result<()>;
    /// Whether the `check` or `probe` of this instance does anything without an added command.
    fn has_hook(&self, kind: &str, instance: &str) -> Result<bool>;
    fn run_hook(&self, hook: &Hook) -> Result<()>;
}

/// systemd has a link here for each unit that runs, with the ID of that run.
const RUNS: &str = "/run/systemd/units";
/// How long an answer is used while those links stay the same. It covers what they do not show, such as a masked unit.
const ANSWER_LASTS: Duration = Duration::from_secs(600);

/// The systemd of this host.
#[derive(Default)]
pub(crate) struct Systemctl {
    /// What [`Systemd::recent_unit`] has returned. A call of `systemctl` costs more than a minute of an idle watch.
    answers: Mutex<BTreeMap<String, Answer>>,
}

struct Answer {
    unit: Unit,
    /// Missing if the unit can change without a new one.
    mark: Option<Mark>,
    asked_at: Duration,
}

impl Answer {
    fn holds(&self) -> bool {
        let is_fresh = clock::since_boot() < self.asked_at + ANSWER_LASTS;
        is_fresh && self.mark.is_some() && self.mark == Mark::of(&self.unit.name)
    }
}

/// Changes when a unit starts or ends.
#[derive(Debug, PartialEq, Eq)]
enum Mark {
    Running(PathBuf),
    /// With the time at which any unit has last started or ended, since a whole run may lie between two looks.
    NotRunning(SystemTime),
}

impl Mark {
    fn of(unit: &str) -> Option<Self> {
        match fs::read_link(format!("{RUNS}/invocation:{unit}")) {
            Ok(run) => Some(Self::Running(run)),
            Err(_) => Some(Self::NotRunning(fs::metadata(RUNS).ok()?.modified().ok()?)),
        }
    }
}

impl Systemd for Systemctl {
    fn unit(&self, name: &str) -> Result<Unit> {
        Unit::query(name)
    }

    fn recent_unit(&self, name: &str) -> Result<Unit> {
        let mut answers = self.answers.lock().unpoisoned();
        if let Some(answer) = answers.get(name).filter(|answer| answer.holds()) {
            return Ok(answer.unit.clone());
        }
        let (mark, asked_at) = (Mark::of(name), clock::since_boot());
        let unit = Unit::query(name)?;
        let is_steady = unit.get("LoadState") != "not-found"
            && !unit.is_changing()
            && unit.state() != State::Failed;
        let mark = mark.filter(|_| is_steady);
        answers.insert(
            name.to_owned(),
            Answer {
                unit: unit.clone(),
                mark,
                asked_at,
            },
        );
        Ok(unit)
    }

    fn has_news(&self) -> bool {
        let mut answers = self.answers.lock().unpoisoned();
        let count = answers.len();
        answers.retain(|_, answer| answer.holds());
        answers.len() < count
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
        // It fails for a unit that systemd has unloaded, and the job reports any real trouble.
        systemctl(&["reset-failed", "--", unit], PROMPT).ok();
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
