//! The `logging` section of the configuration.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::config::Keys;

/// The configuration may name severity 6 (info), but the program itself never uses it.
pub(super) const DEBUG: u8 = 7;
/// Less urgent than debug.
pub(super) const TRACE: u8 = 8;

/// Routing for one subsystem, or for all without their own rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rules {
    /// To standard error.
    pub to_stderr: bool,
    /// To the journal, or the system log.
    pub to_syslog: bool,
    /// To this file.
    pub file: Option<PathBuf>,
    /// Facility of the system log.
    pub facility: u8,
    /// Least urgent severity sent to the system log, in syslog numbering.
    pub syslog_priority: u8,
    /// The same for files and standard error.
    pub file_priority: u8,
    /// Debug messages up to this severity pass both filters; 0 for none.
    pub debug: u8,
}

/// The `logging` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    /// For all subsystems without their own rules.
    pub rules: Rules,
    /// By subsystem.
    pub subsystems: BTreeMap<String, Rules>,
    /// Prefix of lines in files and on standard error.
    pub timestamp: Timestamp,
    /// Log the source file and line.
    pub fileline: bool,
    /// Log the module.
    pub function_name: bool,
}

/// The `timestamp` key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timestamp {
    Off,
    Seconds,
    Milliseconds,
}

const FACILITIES: [(&str, u8); 20] = [
    ("kern", 0),
    ("user", 1),
    ("mail", 2),
    ("daemon", 3),
    ("auth", 4),
    ("syslog", 5),
    ("lpr", 6),
    ("news", 7),
    ("uucp", 8),
    ("cron", 9),
    ("authpriv", 10),
    ("ftp", 11),
    ("local0", 16),
    ("local1", 17),
    ("local2", 18),
    ("local3", 19),
    ("local4", 20),
    ("local5", 21),
    ("local6", 22),
    ("local7", 23),
];

fn priority(text: &str) -> Option<u8> {
    Some(match text {
        "emerg" => 0,
        "alert" => 1,
        "crit" => 2,
        "err" | "error" => 3,
        "warning" => 4,
        "notice" => 5,
        "info" => 6,
        "debug" => DEBUG,
        _ => return None,
    })
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            to_stderr: true,
            to_syslog: true,
            file: None,
            facility: 3,
            syslog_priority: 6,
            file_priority: 6,
            debug: 0,
        }
    }
}

impl Rules {
    /// Reads the keys under `prefix`; missing ones are taken from `base`.
    fn read(keys: &Keys, prefix: &str, base: &Self) -> Self {
        let text = |name: &str| keys.text(&format!("{prefix}{name}"));
        let is_on = |name: &str| text(name).map(|text| matches!(text, "yes" | "on"));
        let level = |names: [&str; 2], base| {
            let found = names.into_iter().find_map(text).and_then(priority);
            found.unwrap_or(base)
        };
        let path = text("logfile")
            .map(PathBuf::from)
            .or_else(|| base.file.clone());
        let wants_file = is_on("to_logfile").or_else(|| is_on("to_file"));
        let debug = match text("debug") {
            Some("on") => DEBUG,
            Some("trace") => TRACE,
            Some(_) => 0,
            None => base.debug,
        };
        let facility = text("syslog_facility");
        let facility = FACILITIES.iter().find(|(name, _)| Some(*name) == facility);
        Self {
            to_stderr: is_on("to_stderr").unwrap_or(base.to_stderr),
            to_syslog: is_on("to_syslog").unwrap_or(base.to_syslog),
            file: path.filter(|_| wants_file.unwrap_or(base.file.is_some())),
            facility: facility.map_or(base.facility, |(_, number)| *number),
            syslog_priority: level(["syslog_priority", "syslog_level"], base.syslog_priority),
            file_priority: level(["logfile_priority", "logfile_priority"], base.file_priority),
            debug,
        }
    }

    /// Whether messages of this severity go to the system log.
    pub(super) fn reaches_syslog(&self, severity: u8) -> bool {
        self.to_syslog && severity <= self.syslog_priority.max(self.debug)
    }

    /// Whether messages of this severity go to files and standard error.
    pub(super) fn reaches_files(&self, severity: u8) -> bool {
        (self.to_stderr || self.file.is_some()) && severity <= self.file_priority.max(self.debug)
    }

    /// Least urgent severity with any destination.
    pub(super) fn most(&self) -> u8 {
        let reaches =
            |severity: &u8| self.reaches_syslog(*severity) || self.reaches_files(*severity);
        (0..=TRACE).rev().find(reaches).unwrap_or(0)
    }
}

impl Settings {
    /// Reads the section, which has already been checked.
    pub(crate) fn read(keys: &Keys) -> Self {
        let rules = Rules::read(keys, "logging.", &Rules::default());
        let all = "logging.logger_subsys.";
        let names = keys.with_prefix(all).filter_map(|(key, _)| {
            let (name, _) = key.strip_prefix(all)?.split_once('.')?;
            Some(name.to_owned())
        });
        let subsystems = names
            .map(|name| {
                let rules = Rules::read(keys, &format!("{all}{name}."), &rules);
                (name, rules)
            })
            .collect();
        let is_on = |key| keys.text(key) == Some("on");
        Self {
            rules,
            subsystems,
            timestamp: match keys.text("logging.timestamp") {
                Some("off") => Timestamp::Off,
                Some("on") => Timestamp::Seconds,
                _ => Timestamp::Milliseconds,
            },
            fileline: is_on("logging.fileline"),
            function_name: is_on("logging.function_name"),
        }
    }

    pub(super) fn rules(&self, subsystem: &str) -> &Rules {
        self.subsystems.get(subsystem).unwrap_or(&self.rules)
    }

    pub(super) fn most(&self) -> u8 {
        let subsystems = self.subsystems.values().map(Rules::most);
        subsystems.chain([self.rules.most()]).max().unwrap_or(0)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self::read(&Keys::default())
    }
}
