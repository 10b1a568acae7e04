//! Checks, reloads, starts and probes the units of a service.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use corosync_os::text::ShellCommand;

use super::{
    hook::Hook,
    host::Host,
    settings::Settings,
    systemd::Job,
    unit::{State, Unit},
};

/// How often systemd is asked while a unit has to stay up, or is changing its state.
const POLL: Duration = Duration::from_millis(250);
/// The default limit for one reload or restart. It is systemd's default too, but a unit can have none.
const TIMEOUT: Duration = Duration::from_secs(90);

/// What is known after a reload that has worked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Evidence {
    /// The units have stayed up.
    Reloaded,
    /// A probe has also passed.
    Probed,
}

pub(super) struct Service {
    host: Host,
    name: String,
    pub(super) settings: Settings,
    /// Where the units read the files.
    files: PathBuf,
    stay_up: Duration,
    /// The stamps of the units that a turn has left down. They count as failed, however they have exited.
    pub(super) left_down: Vec<String>,
}

impl Service {
    pub(super) fn new(host: &Host, name: &str, settings: Settings, stay_up: Duration) -> Self {
        Self {
            host: host.clone(),
            name: name.to_owned(),
            files: settings
                .directory
                .clone()
                .unwrap_or_else(|| host.cluster.shared(name)),
            settings,
            stay_up,
            left_down: Vec::new(),
        }
    }

    /// Each unit, followed by its parts. A part that is down does not count while its unit is stopped.
    fn all_units(&self, query: impl Fn(&str) -> Result<Unit>) -> Result<Vec<Unit>> {
        let mut units = Vec::<Unit>::new();
        for name in &self.settings.units {
            let main = query(&format!("{name}.service"))?;
            ensure!(
                main.get("LoadState") != "not-found",
                "there is no unit '{}'; install it, or run {}",
                main.name,
                ShellCommand::new("pmxcfs unshare").arg(&self.name)
            );
            let mut parts = main.parts().map(&query).collect::<Result<Vec<_>>>()?;
            parts.retain(|part| self.should_run(&main) || !is_down(part));
            for unit in [main].into_iter().chain(parts) {
                if units.iter().all(|known| known.name != unit.name) {
                    units.push(unit);
                }
            }
        }
        Ok(units)
    }

    fn should_run(&self, unit: &Unit) -> bool {
        unit.state() != State::Off
            || unit.get("LoadState") == "loaded" && self.left_down.contains(&unit.stamp())
    }

    /// The units that should run, once they have finished what they are doing, or have had their time for that.
    pub(super) fn units(&self) -> Result<Vec<Unit>> {
        self.units_by(|name| self.query_unit(name))
    }

    fn units_by(&self, query: impl Fn(&str) -> Result<Unit>) -> Result<Vec<Unit>> {
        let mut units = self.all_units(query)?;
        units.retain(|unit| self.should_run(unit));
        Ok(units)
    }

    /// Whether the admin has stopped the service, given the units that should run.
    pub(super) fn is_stopped(&self, units: &[Unit]) -> bool {
        units.is_empty() && !self.settings.units.is_empty()
    }

    /// Like [`Self::is_stopped`], without waiting for a unit.
    pub(super) fn is_stopped_now(&self) -> Result<bool> {
        Ok(self.is_stopped(&self.units_by(|name| self.host.systemd.unit(name))?))
    }

    /// The state at this moment.
    pub(super) fn condition(&self) -> Result<Condition> {
        let mut units = self.all_units(|name| self.host.systemd.unit(name))?;
        let mut down = units.iter().filter(|unit| is_down(unit));
        if let Some(unit) = down.find(|unit| self.should_run(unit) || unit.has_quit()) {
            return Ok(Condition::Down(unit.name.clone()));
        }
        units.retain(|unit| self.should_run(unit));
        Ok(if self.is_stopped(&units) {
            Condition::Stopped
        } else {
            Condition::Up
        })
    }

    /// Counts the units that have exited by themselves as failed. That is right after a turn which has gone wrong.
    pub(super) fn note_left_down(&mut self) -> Result<()> {
        // The first round may find a unit whose parts count only in the second.
        for _ in 0..2 {
            let units = self.all_units(|name| self.query_ended(name))?;
            let down = units
                .iter()
                .filter(|unit| unit.has_quit() || is_down(unit) && self.should_run(unit));
            self.left_down = down.map(Unit::stamp).collect();
        }
        Ok(())
    }

    pub(super) fn has_check(&self) -> Result<bool> {
        for instance in self.settings.instances(&self.name) {
            if self.host.systemd.has_hook("check", instance)? {
                return Ok(true);
            }
        }
        Ok(self.settings.check.is_some())
    }

    /// Runs all checks. With `staged`, they see that directory in place of the copy.
    pub(super) fn check(&self, staged: Option<&Path>) -> Result<()> {
        for instance in self.settings.instances(&self.name) {
            let staged = staged.map(|staged| (self.files.clone(), staged.to_owned()));
            self.host.systemd.run_hook(&Hook {
                kind: "check",
                instance: instance.to_owned(),
                files: self.files.clone(),
                command: self
                    .settings
                    .check
                    .clone()
                    .filter(|_| instance == self.name),
                staged: BTreeMap::from_iter(staged),
                reloaded_at: None,
            })?;
        }
        Ok(())
    }

    /// Gives the files to `units`, sees whether they stay up, and probes them.
    pub(super) fn apply(&mut self, units: &[Unit]) -> Result<Evidence> {
        self.apply_by(units, self.settings.restart)
    }

    /// Makes the units read the previous files again: by a reload if that works, or else by a restart.
    pub(super) fn recover(&mut self) -> Result<()> {
        let mut attempt = |is_restart| {
            self.note_left_down()?;
            // A unit that hangs has had its time already.
            let units = self.units_by(|name| self.query_ended(name))?;
            self.apply_by(&units, is_restart || self.settings.restart)
                .map(drop)
        };
        attempt(false).or_else(|_| attempt(true))
    }

    fn apply_by(&mut self, units: &[Unit], is_restart: bool) -> Result<Evidence> {
        let began = self.host.clock.now();
        let applied = (units.iter())
            .try_for_each(|unit| self.reload(unit, is_restart))
            .and_then(|()| self.await_staying(units))
            .and_then(|()| self.probe(units, began));
        self.left_down.clear();
        if applied.is_err() {
            // Going back looks again, and reports what fails.
            self.note_left_down().ok();
        }
        applied
    }

    /// systemd does not report how a job has ended that it has passed on to a part, so each part gets its own.
    fn reload(&self, before: &Unit, is_restart: bool) -> Result<()> {
        let name = &before.name;
        let unit = if before.is_changing() {
            self.host.systemd.unit(name)?
        } else {
            self.query_unit(name)?
        };
        let mut mains = self.settings.units.iter();
        let is_part = !mains.any(|main| format!("{main}.service") == *name);
        let job = match unit.state() {
            // The restart of its main unit has left it down, or the admin has just stopped it. The next step reports that.
            _ if is_down(&unit) && !is_down(before) => return Ok(()),
            // It has been restarted with its main unit.
            State::Up if unit.get("InvocationID") != before.get("InvocationID") && is_part => {
                return Ok(());
            }
            State::Up if is_restart => Job::Restart,
            State::Up => Job::Reload,
            _ => Job::Start,
        };
        let done = self.host.systemd.run_job(job, name, self.timeout());
        done.with_context(|| format!("{} of {name} failed", job.verb()))
    }

    fn await_staying(&self, units: &[Unit]) -> Result<()> {
        let (start, mut runs) = (self.host.clock.now(), vec![None; units.len()]);
        loop {
            let is_last = units.is_empty() || self.host.clock.now() - start >= self.stay_up;
            for (unit, first_run) in units.iter().zip(&mut runs) {
                let unit = self.query_unit(&unit.name)?;
                let run = unit.get("InvocationID");
                ensure!(
                    unit.state() == State::Up && first_run.get_or_insert(run.to_owned()) == run,
                    "{} failed to stay up, see {} there",
                    unit.name,
                    ShellCommand::new("journalctl -u").arg(&unit.name)
                );
            }
            if is_last {
                return Ok(());
            }
            self.host.clock.pause(POLL);
        }
    }

    /// `began` is the time since the boot at which the reload began.
    fn probe(&self, units: &[Unit], began: Duration) -> Result<Evidence> {
        let mut evidence = Evidence::Reloaded;
        for instance in self.settings.instances(&self.name) {
            let is_unit = self.settings.units.iter().any(|unit| unit == instance);
            let runs = units
                .iter()
                .any(|unit| unit.name == format!("{instance}.service"));
            let command = self
                .settings
                .probe
                .as_ref()
                .filter(|_| instance == self.name);
            if command.is_none()
                && (is_unit && !runs || !self.host.systemd.has_hook("probe", instance)?)
            {
                continue;
            }
            self.host.systemd.run_hook(&Hook {
                kind: "probe",
                instance: instance.to_owned(),
                files: self.files.clone(),
                command: command.cloned(),
                staged: BTreeMap::new(),
                reloaded_at: Some(began),
            })?;
            evidence = Evidence::Probed;
        }
        Ok(evidence)
    }

    /// The properties of a unit, once it is not changing its state, or after the time limit.
    fn query_unit(&self, name: &str) -> Result<Unit> {
        let start = self.host.clock.now();
        loop {
            let unit = self.host.systemd.unit(name)?;
            if !unit.is_changing() || self.host.clock.now() - start >= self.timeout() {
                return Ok(unit);
            }
            self.host.clock.pause(POLL);
        }
    }

    /// Like [`Self::query_unit`], but waits only for a unit that is stopping.
    fn query_ended(&self, name: &str) -> Result<Unit> {
        let unit = self.host.systemd.unit(name)?;
        if unit.state() == State::Stopping {
            return self.query_unit(name);
        }
        Ok(unit)
    }

    fn timeout(&self) -> Duration {
        self.settings.timeout.map_or(TIMEOUT, Duration::from_secs)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Up,
    /// The admin has stopped all units.
    Stopped,
    /// This unit is down, although nobody has stopped it.
    Down(String),
}

fn is_down(unit: &Unit) -> bool {
    matches!(unit.state(), State::Failed | State::Off)
}
