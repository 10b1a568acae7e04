//! What systemd's properties say about a unit.

use std::{collections::BTreeMap, time::Duration};

use anyhow::Result;

use super::systemctl::{PROMPT, systemctl};

/// Those that this module and its users read.
const PROPERTIES: &str = "--property=LoadState,ActiveState,SubState,Result,InvocationID,Job,\
    PropagatesReloadTo,ConsistsOf,NeedDaemonReload,BindReadOnlyPaths,UnitFileState,StatusText,\
    InactiveExitTimestampMonotonic,ActiveEnterTimestampMonotonic,ActiveExitTimestampMonotonic,\
    InactiveEnterTimestampMonotonic,ExecMainExitTimestampMonotonic,\
    Type,RemainAfterExit,TriggeredBy,WantedBy,FragmentPath,DropInPaths,EnvironmentFiles";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Up,
    /// It is starting or reloading, and may have read its files already.
    Busy,
    /// It is not known yet how it will end.
    Stopping,
    /// It has crashed, or has not started.
    Failed,
    /// It was stopped, has exited without an error, or has never run.
    Off,
}

#[derive(Clone, Debug)]
pub(crate) struct Unit {
    pub(crate) name: String,
    properties: BTreeMap<String, String>,
}

impl Unit {
    pub(crate) fn query(name: &str) -> Result<Self> {
        let shown = systemctl(&["show", PROPERTIES, "--", name], PROMPT)?;
        Ok(Self::parse(name, &shown))
    }

    /// From the output of `systemctl show`.
    pub(crate) fn parse(name: &str, shown: &str) -> Self {
        let mut properties = BTreeMap::<String, String>::new();
        for (key, value) in shown.lines().filter_map(|line| line.split_once('=')) {
            // Only this one has a line for each of its values.
            let earlier = properties.remove(key).filter(|_| key == "EnvironmentFiles");
            let value =
                earlier.map_or_else(|| value.to_owned(), |earlier| format!("{earlier} {value}"));
            properties.insert(key.to_owned(), value);
        }
        Self {
            name: name.to_owned(),
            properties,
        }
    }

    pub(crate) fn get(&self, property: &str) -> &str {
        self.properties.get(property).map_or("", String::as_str)
    }

    pub(crate) fn state(&self) -> State {
        match (self.get("ActiveState"), self.get("SubState")) {
            // A job that is under way cannot be given new files.
            _ if self.is_job() => State::Off,
            ("deactivating", _) => State::Stopping,
            ("activating", part) if part.contains("auto-restart") => State::Failed,
            ("activating" | "reloading", _) => State::Busy,
            ("failed", _) if self.get("LoadState") == "loaded" && !self.was_stopped() => {
                State::Failed
            }
            ("failed" | "inactive", _) => State::Off,
            _ => State::Up,
        }
    }

    /// Whether it is meant to run all the time, and not only when a timer, a socket or an admin asks for it.
    pub(crate) fn is_permanent(&self) -> bool {
        !self.is_job() && (self.get("TriggeredBy").is_empty() || !self.get("WantedBy").is_empty())
    }

    /// Whether it only runs a command to its end.
    fn is_job(&self) -> bool {
        self.get("Type") == "oneshot" && self.get("RemainAfterExit") == "no"
    }

    /// Whether a stop has ended its last run. A unit is also "failed" if its program answers that with an error, or
    /// too late.
    pub(crate) fn was_stopped(&self) -> bool {
        let events = ["InactiveExit", "ActiveEnter", "ActiveExit", "ExecMainExit"];
        let [started, up, down, exited] = events.map(|event| self.time(event));
        let is_by_systemd =
            ["start-limit-hit", "watchdog", "oom-kill"].contains(&self.get("Result"));
        // A program that ends its unit exits while that is up.
        !is_by_systemd && started <= up && exited != 0 && !(up..=down).contains(&exited)
    }

    /// Whether its program has exited without an error, although nobody has stopped the unit.
    pub(crate) fn has_quit(&self) -> bool {
        self.is_permanent()
            && self.get("ActiveState") == "inactive"
            && self.time("ActiveEnter") != 0
            && self.time("ExecMainExit") != 0
            && !self.was_stopped()
    }

    /// Whether it runs, or has just crashed, for a unit that systemd always restarts.
    pub(crate) fn runs_or_returns(&self) -> bool {
        match self.get("ActiveState") {
            "inactive" | "failed" => false,
            "deactivating" => self.get("Result") != "success",
            _ => true,
        }
    }

    /// Whether systemd is about to change its state.
    pub(crate) fn is_changing(&self) -> bool {
        match self.state() {
            State::Busy | State::Stopping => true,
            // systemd would wait for `RestartSec=`.
            State::Failed => false,
            State::Up | State::Off => !self.is_job() && !self.get("Job").is_empty(),
        }
    }

    /// The services that it passes a reload or a restart to, as Debian's `postfix` and `openvpn` do.
    pub(crate) fn parts(&self) -> impl Iterator<Item = &str> {
        let lists = ["PropagatesReloadTo", "ConsistsOf"].map(|property| self.get(property));
        let names = lists.into_iter().flat_map(str::split_whitespace);
        names.filter(|name| name.ends_with(".service"))
    }

    /// Its name, without an instance and without `.service`.
    pub(crate) fn program(&self) -> &str {
        let name = self.name.trim_end_matches(".service");
        name.split_once('@').map_or(name, |(program, _)| program)
    }

    /// The files that say with which arguments it starts.
    pub(crate) fn definitions(&self) -> impl Iterator<Item = &str> {
        let lists =
            ["FragmentPath", "DropInPaths", "EnvironmentFiles"].map(|property| self.get(property));
        lists
            .into_iter()
            .flat_map(str::split_whitespace)
            .filter(|word| word.starts_with('/'))
    }

    /// When its present run began, by the monotonic clock.
    pub(crate) fn started_at(&self) -> Duration {
        Duration::from_micros(self.time("InactiveExit"))
    }

    /// How long it was down before its present run. Returns nothing for the first run since the boot.
    pub(crate) fn downtime(&self) -> Option<Duration> {
        let ended = Some(self.time("ActiveExit")).filter(|ended| *ended != 0)?;
        Some(Duration::from_micros(
            self.time("ActiveEnter").saturating_sub(ended),
        ))
    }

    /// Stays the same for as long as nobody starts a unit that is down.
    pub(crate) fn stamp(&self) -> String {
        format!("{} {}", self.name, self.time("InactiveEnter"))
    }

    /// The stamp that it gets if systemd unloads it, as that does with an idle unit that nothing refers to.
    pub(crate) fn stamp_if_forgotten(&self) -> String {
        Self::parse(&self.name, "").stamp()
    }

    fn time(&self, event: &str) -> u64 {
        let property = format!("{event}TimestampMonotonic");
        self.get(&property).parse().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(active: &str, more: &str, [started, up, down, exited]: [u64; 4]) -> State {
        let shown = format!(
            "LoadState=loaded\nActiveState={active}\nInactiveExitTimestampMonotonic={started}\n\
             ActiveEnterTimestampMonotonic={up}\nActiveExitTimestampMonotonic={down}\n\
             ExecMainExitTimestampMonotonic={exited}\n{more}\n"
        );
        Unit::parse("a.service", &shown).state()
    }

    #[test]
    fn failure_differs_from_unclean_stop() {
        let (crashed, stopped) = ([1, 2, 4, 3], [1, 2, 3, 4]);
        for (active, more, times, expected) in [
            ("failed", "", crashed, State::Failed),
            ("failed", "", [5, 2, 3, 6], State::Failed),
            ("failed", "", [1, 0, 0, 2], State::Failed),
            ("failed", "", [1, 2, 3, 0], State::Failed),
            ("failed", "Result=start-limit-hit", stopped, State::Failed),
            ("failed", "Result=watchdog", stopped, State::Failed),
            (
                "activating",
                "SubState=auto-restart",
                crashed,
                State::Failed,
            ),
            ("failed", "Result=timeout", stopped, State::Off),
            ("failed", "RemainAfterExit=yes", [1, 3, 4, 2], State::Off),
            ("failed", "LoadState=masked", crashed, State::Off),
            ("inactive", "", crashed, State::Off),
            ("reloading", "", [1, 2, 0, 0], State::Busy),
        ] {
            assert_eq!(state(active, more, times), expected, "{more} {times:?}");
        }
    }
}
