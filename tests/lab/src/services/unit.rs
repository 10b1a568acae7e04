//! Parser for unit files.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

/// Directory of the unit files on a host.
pub(super) const UNITS: &str = "/etc/systemd/system";

/// When a service counts as started, as set by `Type=`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Kind {
    /// Immediately.
    #[default]
    Simple,
    /// When it sends a readiness notification.
    Notify,
    /// When the started process has exited and left a daemon running.
    Forking,
    /// When all its commands have succeeded.
    Oneshot,
}

/// A parsed unit file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Unit {
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) before: Vec<String>,
    pub(super) wants: Vec<String>,
    /// It stops and restarts with these.
    pub(super) requires: Vec<String>,
    /// Paths that must exist (`true`) or must not exist (`false`) for the unit to start.
    pub(super) conditions: Vec<(PathBuf, bool)>,
    /// The same, but one of them is enough.
    pub(super) triggers: Vec<(PathBuf, bool)>,
    pub(super) pid_file: Option<PathBuf>,
    /// Commands to run before the service starts.
    pub(super) prepare: Vec<Vec<String>>,
    pub(super) start: Vec<String>,
    pub(super) stop: Option<Vec<String>>,
    pub(super) reload: Option<Vec<String>>,
}

impl Unit {
    /// Loads the unit with the given name, with or without `.service`.
    pub(super) fn load(name: &str) -> Result<Self> {
        let name = name.strip_suffix(".service").unwrap_or(name);
        ensure!(
            !name.contains('/') && !name.is_empty(),
            "invalid unit name '{name}'"
        );
        // A symlink is an alias of a unit.
        let path = Path::new(UNITS).join(format!("{name}.service"));
        let path = fs::canonicalize(&path)
            .with_context(|| format!("Unit {name}.service not found in {UNITS}."))?;
        let name = path.file_stem().and_then(|name| name.to_str());
        let text = fs::read_to_string(&path)?;
        Self::parse(name.unwrap_or_default(), &text).with_context(|| path.display().to_string())
    }

    /// The units that require this one.
    pub(super) fn dependents(&self) -> Vec<Self> {
        let files = fs::read_dir(UNITS).into_iter().flatten().flatten();
        // Links are aliases, or lead to units of the machine.
        let files = files.filter(|file| !file.path().is_symlink());
        let units = files.filter_map(|file| Self::load(file.file_name().to_str()?).ok());
        units
            .filter(|unit| unit.requires.contains(&self.name))
            .collect()
    }

    fn parse(name: &str, text: &str) -> Result<Self> {
        let mut unit = Self {
            name: name.to_owned(),
            ..Self::default()
        };
        let is_setting = |line: &&str| !line.is_empty() && !line.starts_with(['#', ';', '[']);
        for line in text.lines().map(str::trim).filter(is_setting) {
            let (key, value) = line
                .split_once('=')
                .with_context(|| format!("no '=' in '{line}'"))?;
            unit.set(key, value)?;
        }
        ensure!(!unit.start.is_empty(), "no ExecStart=");
        Ok(unit)
    }

    /// Applies a setting. Settings that do not matter on a test host are ignored.
    fn set(&mut self, key: &str, value: &str) -> Result<()> {
        let words = || -> Vec<String> { value.split_whitespace().map(str::to_owned).collect() };
        let units = || words().into_iter().map(|unit| unit.replace(".service", ""));
        match key {
            "Type" => self.kind = kind(value)?,
            "Before" => self.before.extend(units()),
            "Wants" => self.wants.extend(units()),
            "Requires" => self.requires.extend(units()),
            "ConditionPathExists" => {
                let (list, value) = match value.strip_prefix('|') {
                    Some(value) => (&mut self.triggers, value),
                    None => (&mut self.conditions, value),
                };
                let absent = value.strip_prefix('!');
                let path = absent.unwrap_or(value).into();
                list.push((path, absent.is_none()));
            }
            "PIDFile" => self.pid_file = Some(value.into()),
            "ExecStartPre" => self.prepare.push(words()),
            "RuntimeDirectory" => {
                let make = ["/bin/mkdir", "-p"].map(str::to_owned).into_iter();
                let paths = words().into_iter().map(|name| format!("/run/{name}"));
                self.prepare.push(make.chain(paths).collect());
            }
            "ExecStart" => self.start = words(),
            "ExecStop" => self.stop = Some(words()),
            "ExecReload" => self.reload = Some(words()),
            _ => {}
        }
        Ok(())
    }
}

fn kind(word: &str) -> Result<Kind> {
    match word {
        "simple" | "exec" => Ok(Kind::Simple),
        "notify" | "notify-reload" => Ok(Kind::Notify),
        "forking" => Ok(Kind::Forking),
        "oneshot" => Ok(Kind::Oneshot),
        _ => bail!("Type={word} is not supported"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_parsed() {
        let text = "[Unit]\nBefore=b.service c\n# Wants=x\nConditionPathExists=/a\nConditionPathExists=!/b\n[Service]\n\
                    Type=notify\nExecStart=/bin/a --foreground\nExecReload=kill -HUP $MAINPID\n";
        let unit = Unit::parse("a", text).unwrap();
        assert_eq!(unit.kind, Kind::Notify);
        assert_eq!(unit.before, ["b", "c"]);
        assert_eq!(unit.conditions, [("/a".into(), true), ("/b".into(), false)]);
        assert_eq!(unit.start, ["/bin/a", "--foreground"]);
        assert_eq!(unit.reload.unwrap().len(), 3);
        assert!(Unit::parse("a", "[Service]\n").is_err());
        assert!(Unit::parse("a", "Type=odd\nExecStart=a\n").is_err());
    }
}
