//! Checks, reloads and starts a service, through `systemctl`.

use std::{fs, process::Command, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use corosync_os::text::ShellCommand;

use super::unit::{State, Unit};
use crate::clock;

/// How often systemd is asked while a unit has to stay up, or is stopping.
const LOOK: Duration = Duration::from_millis(250);
/// So many characters of a check's output are kept, from its end.
const OUTPUT_MAX: usize = 1000;

#[derive(Debug)]
pub(super) struct Service {
    name: String,
    /// The stamps of the units that a turn has left down. They count as failed, however they have exited.
    pub(super) felled: Vec<String>,
}

impl Service {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            felled: Vec::new(),
        }
    }

    /// The units that should run, with that of the service first; none if the admin has stopped that one. The others
    /// are those to which it passes a reload, as Debian's `postfix` does to its instances.
    pub(super) fn units(&self) -> Result<Vec<Unit>> {
        let main = look(&format!("{}.service", self.name))?;
        ensure!(
            main.get("LoadState") != "not-found",
            "there is no unit '{}'; install it, or disable this watch",
            main.name
        );
        if !self.should_run(&main) {
            return Ok(Vec::new());
        }
        let parts = main.get("PropagatesReloadTo").split_whitespace();
        let mut units = parts.map(look).collect::<Result<Vec<_>>>()?;
        units.retain(|unit| self.should_run(unit));
        units.insert(0, main);
        Ok(units)
    }

    fn should_run(&self, unit: &Unit) -> bool {
        unit.state() != State::Off
            || unit.get("LoadState") == "loaded" && self.felled.contains(&unit.stamp())
    }

    /// Runs the check, which is a unit of its own, and so is outside the sandbox of this process.
    pub(super) fn check(&self) -> Result<()> {
        let log = format!("/run/pmxcfs-check@{}.log", self.name);
        fs::remove_file(&log).ok();
        let unit = format!("pmxcfs-check@{}.service", self.name);
        // Unlike a start, this does not take the result of a check that began earlier.
        let Err(error) = systemctl("restart", &unit) else {
            return Ok(());
        };
        let output = fs::read(&log).unwrap_or_default();
        match end_of(&String::from_utf8_lossy(&output)) {
            output if output.is_empty() => bail!("the check failed: {error}"),
            output => bail!("the check failed: {output}"),
        }
    }

    /// Gives the files to `units`, and watches them for `stay_up`.
    pub(super) fn apply(&mut self, units: &[Unit], stay_up: Duration) -> Result<()> {
        let applied = reload(units).and_then(|()| await_staying(units, stay_up));
        self.felled.clear();
        if applied.is_err() {
            let now = units.iter().filter_map(|unit| look(&unit.name).ok());
            let down = now.filter(|unit| match unit.get("ActiveState") {
                "inactive" => !unit.was_stopped(),
                state => state == "failed",
            });
            self.felled.extend(down.map(|unit| unit.stamp()));
        }
        applied
    }
}

fn reload(units: &[Unit]) -> Result<()> {
    let is_down = |unit: &Unit| matches!(unit.state(), State::Failed | State::Off);
    for unit in units {
        // This also resets the start limit, which is not meant for restarts on request.
        systemctl("reset-failed", &unit.name)?;
    }
    for (index, unit) in units.iter().enumerate().rev() {
        let verb = match (is_down(unit), index) {
            (true, _) => "restart",
            (false, 0) => "try-reload-or-restart",
            (false, _) => continue,
        };
        systemctl(verb, &unit.name).with_context(|| format!("{verb} of {} failed", unit.name))?;
    }
    Ok(())
}

fn await_staying(units: &[Unit], time: Duration) -> Result<()> {
    let (start, mut runs) = (clock::monotonic(), vec![None; units.len()]);
    loop {
        let is_last = clock::monotonic() - start >= time;
        for (unit, first_run) in units.iter().zip(&mut runs) {
            let unit = look(&unit.name)?;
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
        clock::pause(LOOK);
    }
}

/// The properties of a unit, once it is not stopping. systemd limits the time of that.
fn look(name: &str) -> Result<Unit> {
    loop {
        let unit = Unit::parse(name, &systemctl("show", name)?);
        if unit.state() != State::Stopping {
            return Ok(unit);
        }
        clock::pause(LOOK);
    }
}

fn systemctl(verb: &str, unit: &str) -> Result<String> {
    let mut command = Command::new("systemctl");
    command.args([verb, "--", unit]).env_remove("NOTIFY_SOCKET");
    let output = command.output().context("cannot run 'systemctl'")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", end_of(&errors));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The end of a program's output, in one line.
fn end_of(output: &str) -> String {
    let line = Vec::from_iter(output.split_whitespace()).join(" ");
    match line.char_indices().nth_back(OUTPUT_MAX) {
        Some((cut, _)) => format!("...{}", &line[cut..]),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_output_keeps_its_end() {
        assert_eq!(end_of("one\n  two\n"), "one two");
        let end = end_of(&format!("{}\nerror\n", "ä".repeat(5000)));
        assert!(end.starts_with("...ä") && end.ends_with("ä error"), "{end}");
        assert!(end.chars().count() < OUTPUT_MAX + 10);
    }
}
