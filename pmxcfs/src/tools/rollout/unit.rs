//! What systemd's properties say about a unit.

use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Up,
    Starting,
    /// It is not known yet how it will end.
    Stopping,
    /// It has crashed, or has not started.
    Failed,
    /// It was stopped, has exited without an error, or has never run.
    Off,
}

#[derive(Debug)]
pub(super) struct Unit {
    pub(super) name: String,
    properties: BTreeMap<String, String>,
}

impl Unit {
    /// From the output of `systemctl show`.
    pub(super) fn parse(name: &str, shown: &str) -> Self {
        let pairs = shown.lines().filter_map(|line| line.split_once('='));
        Self {
            name: name.to_owned(),
            properties: pairs.map(|(a, b)| (a.to_owned(), b.to_owned())).collect(),
        }
    }

    pub(super) fn get(&self, property: &str) -> &str {
        self.properties.get(property).map_or("", String::as_str)
    }

    pub(super) fn state(&self) -> State {
        match (self.get("ActiveState"), self.get("SubState")) {
            ("deactivating", _) => State::Stopping,
            ("activating", part) if part.contains("auto-restart") => State::Failed,
            ("activating", _) => State::Starting,
            ("failed", _) if self.get("LoadState") == "loaded" && !self.was_stopped() => {
                State::Failed
            }
            ("failed" | "inactive", _) => State::Off,
            _ => State::Up,
        }
    }

    /// Whether a stop has ended its last run. A unit is also "failed" if its program answers that with an error, or
    /// too late.
    pub(super) fn was_stopped(&self) -> bool {
        let events = ["InactiveExit", "ActiveEnter", "ActiveExit", "ExecMainExit"];
        let [started, up, down, exited] = events.map(|event| self.time(event));
        let is_by_systemd =
            ["start-limit-hit", "watchdog", "oom-kill"].contains(&self.get("Result"));
        // A program that ends its unit exits while that is up.
        !is_by_systemd && started <= up && exited != 0 && !(up..=down).contains(&exited)
    }

    /// Stays the same for as long as nobody starts a unit that is down.
    pub(super) fn stamp(&self) -> String {
        format!("{} {}", self.name, self.time("InactiveEnter"))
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
            ("reloading", "", [1, 2, 0, 0], State::Up),
        ] {
            assert_eq!(state(active, more, times), expected, "{more} {times:?}");
        }
    }
}
