//! Checks, reloads, starts and probes the units that read one or more shares.

use std::{collections::BTreeMap, mem, time::Duration};

use anyhow::{Context as _, Result, ensure};
use corosync_os::text::ShellCommand;

use crate::{
    host::{Host, share::LocalShare},
    records::{Report, Reported},
    say,
    systemd::{
        Job,
        hook::{Hook, Printed},
        unit::{State, Unit},
    },
};

/// How often systemd is asked while a unit has to stay up, or is changing its state.
const POLL: Duration = Duration::from_millis(250);
/// The default limit for one reload or restart. It is systemd's default too, but a unit can have none.
const TIMEOUT: Duration = Duration::from_secs(90);

/// What is known after a reload that has worked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// No unit runs.
    Copied,
    /// The units have stayed up.
    Reloaded,
    /// A probe has also passed.
    Probed,
}

/// How a unit that is up gets its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Manner {
    Reload,
    /// It has been running with other files than any that were shared, and may need those to reload, as BIND does its key.
    ReloadOrRestart,
    Restart,
}

#[derive(Clone, Debug)]
pub(crate) struct Service {
    host: Host,
    shares: Vec<LocalShare>,
    stay_up: Duration,
    /// The stamps of the units that a turn has left down. They count as failed, however they have exited.
    pub(crate) left_down: Vec<String>,
}

impl Service {
    pub(crate) fn new(host: &Host, share: LocalShare, stay_up: Duration) -> Self {
        Self {
            host: host.clone(),
            shares: vec![share],
            stay_up,
            left_down: Vec::new(),
        }
    }

    /// Acts on the units of other shares from now on, and returns the present ones.
    pub(crate) fn replace_shares(&mut self, shares: Vec<LocalShare>) -> Vec<LocalShare> {
        mem::replace(&mut self.shares, shares)
    }

    /// Acts on the units of other shares for one call.
    pub(crate) fn with_shares<T>(
        &mut self,
        shares: &[LocalShare],
        call: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let own = self.replace_shares(shares.to_vec());
        let result = call(self);
        self.replace_shares(own);
        result
    }

    /// The units that the settings name, without `.service`, each with its share.
    fn mains(&self) -> impl Iterator<Item = (&LocalShare, &String)> {
        let shares = self.shares.iter();
        shares.flat_map(|share| share.settings.units.iter().map(move |unit| (share, unit)))
    }

    /// The names of all checks and probes, each with its share.
    fn instances(&self) -> impl Iterator<Item = (&LocalShare, &str)> {
        self.shares.iter().flat_map(|share| {
            let instances = share.settings.instances(&share.name).into_iter();
            instances.map(move |instance| (share, instance))
        })
    }

    /// Each unit, followed by its parts. A part that is down does not count while its unit is stopped.
    fn all_units(&self, query: impl Fn(&str) -> Result<Unit>) -> Result<Vec<Unit>> {
        let mut units = Vec::<Unit>::new();
        for (share, name) in self.mains() {
            let main = query(&format!("{name}.service"))?;
            ensure!(
                main.get("LoadState") != "not-found",
                "there is no unit '{}'; install it, or run {}",
                main.name,
                ShellCommand::new("pmxcfs unshare").arg(&share.name)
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

    /// A unit that is started on demand counts only while it runs, so no turn starts it.
    fn should_run(&self, unit: &Unit) -> bool {
        if !unit.is_permanent() {
            return !is_down(unit);
        }
        unit.state() != State::Off
            || unit.get("LoadState") == "loaded" && self.left_down.contains(&unit.stamp())
    }

    /// The units that should run, once they have finished what they are doing, or have had their time for that.
    pub(crate) fn units(&self) -> Result<Vec<Unit>> {
        self.units_by(|name| self.query_unit(name))
    }

    fn units_by(&self, query: impl Fn(&str) -> Result<Unit>) -> Result<Vec<Unit>> {
        let mut units = self.all_units(query)?;
        units.retain(|unit| self.should_run(unit));
        Ok(units)
    }

    /// Whether none of the units is to run now, given the units that should run.
    pub(crate) fn is_stopped(&self, units: &[Unit]) -> bool {
        units.is_empty() && self.mains().next().is_some()
    }

    /// Like [`Self::is_stopped`], without waiting for a unit.
    pub(crate) fn is_stopped_now(&self) -> Result<bool> {
        Ok(self.is_stopped(&self.units_by(|name| self.host.systemd.unit(name))?))
    }

    /// Puts the state at this moment into a report.
    pub(crate) fn describe(&self, report: &mut Report) -> Result<()> {
        let mut units = self.all_units(|name| self.host.systemd.recent_unit(name))?;
        let mut down = units.iter().filter(|unit| is_down(unit));
        let down = down.find(|unit| self.should_run(unit) || unit.has_quit());
        let down = down.map(|unit| unit.name.clone());
        units.retain(|unit| self.should_run(unit));
        report.is_idle = self.is_stopped(&units);
        (report.state, report.detail) = match down {
            Some(unit) => (Reported::Down, unit),
            None if report.is_idle => (Reported::Stopped, String::new()),
            None => (Reported::Up, String::new()),
        };
        Ok(())
    }

    /// The stamps by which the units that should run are known once systemd has forgotten them.
    pub(crate) fn stamps_if_forgotten(&self) -> Result<Vec<String>> {
        let units = self.units_by(|name| self.host.systemd.recent_unit(name))?;
        Ok(units.iter().map(Unit::stamp_if_forgotten).collect())
    }

    /// Counts the units that have exited by themselves as failed. That is right after a turn which has gone wrong.
    pub(crate) fn note_left_down(&mut self) -> Result<()> {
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

    pub(crate) fn has_check(&self) -> Result<bool> {
        for (share, instance) in self.instances() {
            if share.settings.check.is_some() || self.host.systemd.has_hook("check", instance)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Runs all checks. They see the staged files in place of each copy.
    pub(crate) fn check(&self) -> Result<()> {
        let staged = self.shares.iter().filter_map(|share| {
            Some((
                share.directory(),
                share.copy.as_ref()?.peek().versions.staged(),
            ))
        });
        let staged = BTreeMap::from_iter(staged);
        for (share, instance) in self.instances() {
            self.run_hook(&Hook {
                kind: "check",
                instance: instance.to_owned(),
                files: share.directory(),
                command: share
                    .settings
                    .check
                    .clone()
                    .filter(|_| instance == share.name),
                staged: staged.clone(),
                reloaded_at: None,
            })?;
        }
        Ok(())
    }

    /// The output names the files in the mount, since those are the ones to correct.
    fn run_hook(&self, hook: &Hook) -> Result<()> {
        self.host.systemd.run_hook(hook).map_err(|mut error| {
            if let Some(Printed(output)) = error.downcast_mut() {
                for share in &self.shares {
                    let [copy, shared] = [&share.directory(), &share.shared]
                        .map(|path| format!("{}/", path.display()));
                    *output = output.replace(&copy, &shared);
                }
            }
            error
        })
    }

    /// Makes the units read the previous files again: by a reload if that works, or else by a restart.
    pub(crate) fn recover(&mut self) -> Result<()> {
        let mut attempt = |manner| {
            self.note_left_down()?;
            // A unit that hangs has had its time already.
            let units = self.units_by(|name| self.query_ended(name))?;
            self.apply(&units, manner).map(drop)
        };
        attempt(Manner::Reload).or_else(|_| attempt(Manner::Restart))
    }

    /// Gives the files to `units`, sees whether they stay up, and probes them.
    pub(crate) fn apply(&mut self, units: &[Unit], manner: Manner) -> Result<Evidence> {
        let began = self.host.clock.now();
        let applied = (units.iter())
            .try_for_each(|unit| self.reload(unit, manner))
            .and_then(|()| self.await_staying(units))
            .and_then(|()| self.probe(units, began));
        self.left_down.clear();
        if applied.is_err() {
            // If one of them has exited and is not enabled, nothing else shows that it has ever run.
            self.left_down = units.iter().map(Unit::stamp_if_forgotten).collect();
            // Going back looks again, and reports what fails.
            self.note_left_down().ok();
        }
        applied
    }

    /// systemd does not report how a job has ended that it has passed on to a part, so each part gets its own.
    fn reload(&self, before: &Unit, manner: Manner) -> Result<()> {
        let name = &before.name;
        let unit = if before.is_changing() {
            self.host.systemd.unit(name)?
        } else {
            self.query_unit(name)?
        };
        let is_part = !self
            .mains()
            .any(|(_, main)| format!("{main}.service") == *name);
        let job = match unit.state() {
            // The restart of its main unit has left it down, or the admin has just stopped it. The next step reports that.
            _ if is_down(&unit) && !is_down(before) => return Ok(()),
            // It has been restarted with its main unit.
            State::Up if unit.get("InvocationID") != before.get("InvocationID") && is_part => {
                return Ok(());
            }
            State::Up if manner == Manner::Restart || self.needs_restart(&unit) => Job::Restart,
            State::Up => Job::Reload,
            _ => Job::Start,
        };
        let done = self.host.systemd.run_job(job, name, self.timeout());
        if done.is_err() && (job, manner) == (Job::Reload, Manner::ReloadOrRestart) {
            say(&format!(
                "{name} cannot reload its first shared files, so it is restarted"
            ));
            return self.reload(before, Manner::Restart);
        }
        done.with_context(|| format!("{} of {name} failed", job.verb()))
    }

    /// Whether a reload would leave some of the files unread, or a share of this unit has asked for restarts.
    fn needs_restart(&self, unit: &Unit) -> bool {
        match unit.program() {
            // A reload ignores their options, such as the addresses to listen on.
            "dnsmasq" | "unbound" => return true,
            // A reload keeps its arguments, which name the files.
            "haproxy" if self.host.systemd.is_edited_since_start(unit) => return true,
            _ => {}
        }
        let reads = |share: &LocalShare| {
            share
                .settings
                .units
                .iter()
                .any(|main| format!("{main}.service") == unit.name)
        };
        let is_part = !self.shares.iter().any(reads);
        self.shares
            .iter()
            .any(|share| share.settings.restart && (is_part || reads(share)))
    }

    fn await_staying(&self, units: &[Unit]) -> Result<()> {
        let (start, mut runs) = (self.host.clock.now(), vec![None; units.len()]);
        loop {
            let is_last = units.is_empty() || self.host.clock.now() - start >= self.stay_up;
            for (unit, first_run) in units.iter().zip(&mut runs) {
                let unit = self.query_unit(&unit.name)?;
                let run = unit.get("InvocationID");
                let has_stayed =
                    unit.state() == State::Up && first_run.get_or_insert(run.to_owned()) == run;
                ensure!(
                    has_stayed || !unit.is_permanent() && unit.state() != State::Failed,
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
        let mut evidence = if units.is_empty() {
            Evidence::Copied
        } else {
            Evidence::Reloaded
        };
        for (share, instance) in self.instances() {
            let is_unit = share.settings.units.iter().any(|unit| unit == instance);
            let runs = units
                .iter()
                .any(|unit| unit.name == format!("{instance}.service"));
            let command = share
                .settings
                .probe
                .as_ref()
                .filter(|_| instance == share.name);
            if command.is_none()
                && (is_unit && !runs || !self.host.systemd.has_hook("probe", instance)?)
            {
                continue;
            }
            self.run_hook(&Hook {
                kind: "probe",
                instance: instance.to_owned(),
                files: share.directory(),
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
        let limits = self
            .shares
            .iter()
            .map(|share| share.settings.timeout.map_or(TIMEOUT, Duration::from_secs));
        limits.max().unwrap_or(TIMEOUT)
    }
}

fn is_down(unit: &Unit) -> bool {
    matches!(unit.state(), State::Failed | State::Off)
}
