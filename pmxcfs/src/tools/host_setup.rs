//! What a full backup records of how its host is set up: its kind, its shared services, and which units are enabled.
//!
//! Invariants: only a host of the same name gets that setup; no restore makes a plain host a drop-in.

use std::{
    collections::BTreeMap,
    fs,
    io::Write,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};

use crate::{daemon::settings::PLAIN, memdb::printable};

/// The file in a backup that has a line `enabled UNIT` or `disabled UNIT` for each unit. No host has it.
pub(super) const UNIT_LIST: &str = "/etc/pmxcfs.units";
const OWN_UNITS: &str = "/etc/systemd/system";
const PACKAGED_UNITS: &str = "/usr/lib/systemd/system";
/// The settings of `pmxcfs share`.
const SHARES: &str = "/etc/pmxcfs-shares";
const WATCH: &str = "pmxcfs-watch@";
const SERVE: &str = "pvecm-serve.service";
const SSH_KEYS: &str = "pvecm-ssh-keys.service";
/// The units that an admin may enable or disable, besides the watches.
const OPTIONAL: [&str; 4] = [
    "pve-cluster-backup.timer",
    "pvecm-metrics.service",
    SERVE,
    SSH_KEYS,
];
/// How the names of the units begin whose drop-ins belong to the setup.
const OURS: [&str; 3] = ["pmxcfs-", "pve-cluster", "pvecm-"];
/// A drop-in of another unit belongs to it if it names one of these, to wait for the mount.
const AWAITED: [&str; 2] = ["pve-cluster.service", "pve-guests.service"];
/// Proxmox VE's API server. A host that has it cannot be plain.
const PROXMOX_VE: &str = "/usr/bin/pveproxy";

/// The setup of a host.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Setup {
    /// By absolute path, each with its mode.
    pub(super) files: BTreeMap<PathBuf, (Vec<u8>, u32)>,
    /// Whether each unit is enabled.
    units: BTreeMap<String, bool>,
}

/// Runs `systemctl` with a verb and units.
pub(super) type Control<'a> = &'a dyn Fn(&str, &[&str]) -> Result<()>;

impl Setup {
    /// That of this host.
    pub(super) fn read() -> Result<Self> {
        let mut setup = Self::default();
        let of_units = list(Path::new(OWN_UNITS))?;
        let mut paths = [vec![PLAIN.into()], list(Path::new(SHARES))?].concat();
        for dir in of_units.iter().filter(|dir| has_extension(dir, "d")) {
            paths.extend(list(dir)?);
        }
        for path in paths.into_iter().filter(|path| path.is_file()) {
            let failed = || format!("cannot read '{}'", path.display());
            let data = fs::read(&path).with_context(failed)?;
            if is_part(&path, &data) {
                let mode = path.metadata().with_context(failed)?.mode();
                setup.files.insert(path, (data, mode));
            }
        }
        let is_installed = |unit: &&str| {
            [OWN_UNITS, PACKAGED_UNITS]
                .iter()
                .any(|dir| Path::new(dir).join(unit).exists())
        };
        let installed = OPTIONAL.into_iter().filter(is_installed);
        setup
            .units
            .extend(installed.map(|unit| (unit.to_owned(), false)));
        for dir in of_units.iter().filter(|dir| has_extension(dir, "wants")) {
            let links = list(dir)?;
            let names = links.iter().filter_map(|link| link.file_name()?.to_str());
            setup.units.extend(
                names
                    .filter(|unit| is_optional(unit))
                    .map(|unit| (unit.to_owned(), true)),
            );
        }
        Ok(setup)
    }

    /// That among the files of a backup, which may be all of `/etc`.
    pub(super) fn saved<'a>(files: impl Iterator<Item = (PathBuf, &'a [u8], u32)>) -> Self {
        let mut setup = Self::default();
        for (path, data, mode) in files {
            if path == Path::new(UNIT_LIST) {
                let text = String::from_utf8_lossy(data);
                let lines = text.lines().filter_map(|line| line.split_once(' '));
                let known = lines.filter(|(_, unit)| is_optional(unit));
                setup
                    .units
                    .extend(known.map(|(state, unit)| (unit.to_owned(), state == "enabled")));
            } else if is_part(&path, data) {
                setup.files.insert(path, (data.to_vec(), mode));
            }
        }
        setup
    }

    /// The text of [`UNIT_LIST`].
    pub(super) fn unit_list(&self) -> String {
        let line = |(unit, is_enabled)| format!("{} {unit}\n", state(is_enabled));
        self.units
            .iter()
            .map(|(unit, is_enabled)| line((unit, *is_enabled)))
            .collect()
    }

    /// What it has and the `present` one has not, one line each.
    pub(super) fn differences(&self, present: &Self) -> Vec<String> {
        let is_new =
            |(path, (data, _)): &(&PathBuf, &(Vec<u8>, u32))| match present.files.get(*path) {
                Some((other, _)) => other != data && *path != Path::new(PLAIN),
                None => true,
            };
        let files = self.files.iter().filter(is_new).map(|(path, _)| {
            if path == Path::new(PLAIN) {
                return "the host is plain".to_owned();
            }
            printable(path.as_os_str().as_encoded_bytes())
        });
        let units = self
            .units
            .iter()
            .filter(|(unit, is_enabled)| present.is_enabled(unit) != **is_enabled);
        files
            .chain(units.map(|(unit, is_enabled)| format!("{unit} is {}", state(*is_enabled))))
            .collect()
    }

    /// Makes it that of a plain host if the restored tree `has_mark` of one, which also holds for a backup from another
    /// node or an earlier release.
    pub(super) fn settle_kind(&mut self, has_mark: bool) {
        if Path::new(PLAIN).exists() || Path::new(PROXMOX_VE).exists() {
            self.files.remove(Path::new(PLAIN));
        } else if has_mark {
            self.files
                .entry(PLAIN.into())
                .or_insert((Vec::new(), 0o644));
        }
    }

    pub(super) fn makes_plain(&self) -> bool {
        self.files.contains_key(Path::new(PLAIN))
    }

    /// The units of the `present` setup that must not run while this one makes the host plain.
    pub(super) fn units_to_stop<'a>(&self, present: &'a Self) -> impl Iterator<Item = &'a str> {
        let makes_plain = self.makes_plain();
        let units = present.units.keys().map(String::as_str);
        units.filter(move |unit| makes_plain && [SERVE, SSH_KEYS].contains(unit))
    }

    /// Brings the units of the `present` setup to their state in this one, once the files are in place. The tree is
    /// restored by then, so a unit that fails is only a warning.
    pub(super) fn start_units(
        &self,
        present: &Self,
        systemctl: Control<'_>,
        out: &mut dyn Write,
    ) -> Result<()> {
        let mut steps = Vec::new();
        if self.files.keys().any(|path| path.starts_with(OWN_UNITS)) {
            steps.push(("daemon-reload", None));
        }
        let mut units = present.units.clone();
        units.extend(self.units.clone());
        for (unit, is_enabled) in &units {
            let verbs: &[&str] = match (present.is_enabled(unit), is_enabled) {
                (false, false) => &[],
                (true, false) => &["disable", "stop"],
                (false, true) => &["enable", "start"],
                // On a plain host, the API has not started while the host was not in a cluster.
                (true, true) => &["start"],
            };
            steps.extend(verbs.iter().map(|verb| (*verb, Some(unit.as_str()))));
        }
        for (verb, unit) in steps {
            if let Err(error) = systemctl(verb, unit.as_slice()) {
                writeln!(out, "warning: {error:#}")?;
            }
        }
        Ok(())
    }

    fn is_enabled(&self, unit: &str) -> bool {
        self.units.get(unit) == Some(&true)
    }
}

fn state(is_enabled: bool) -> &'static str {
    if is_enabled { "enabled" } else { "disabled" }
}

fn is_optional(unit: &str) -> bool {
    let is_in_name = |letter: char| letter.is_ascii_alphanumeric() || ":-_.\\@".contains(letter);
    let is_watch = unit.starts_with(WATCH) && unit.ends_with(".service");
    OPTIONAL.contains(&unit) || is_watch && unit.chars().all(is_in_name)
}

/// Whether a file of a host belongs to its setup.
fn is_part(path: &Path, data: &[u8]) -> bool {
    let Some(dir) = path.parent() else {
        return false;
    };
    if dir.parent() != Some(Path::new(OWN_UNITS)) {
        return path == Path::new(PLAIN) || dir == Path::new(SHARES);
    }
    let (unit, text) = (
        dir.file_name().unwrap_or_default().to_string_lossy(),
        String::from_utf8_lossy(data),
    );
    let is_related = OURS.iter().any(|start| unit.starts_with(start))
        || AWAITED.iter().any(|name| text.contains(name));
    has_extension(dir, "d") && has_extension(path, "conf") && is_related
}

fn has_extension(path: &Path, wanted: &str) -> bool {
    path.extension()
        .is_some_and(|extension| extension == wanted)
}

/// The paths in a directory; none if there is no such directory.
fn list(dir: &Path) -> Result<Vec<PathBuf>> {
    if !dir.is_dir() {
        return Ok(Vec::new());
    }
    let paths =
        fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    paths.with_context(|| format!("cannot read '{}'", dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_files_and_units_are_taken_from_a_backup() {
        let units = "enabled pmxcfs-watch@nginx.service\nenabled ssh.service\nenabled pmxcfs-watch@a b.service\n\
                     disabled pvecm-serve.service\n";
        let files = [
            (UNIT_LIST, units),
            (PLAIN, ""),
            ("/etc/pmxcfs-shares/nginx.json", "{}"),
            (
                "/etc/systemd/system/pmxcfs-check@nginx.service.d/own.conf",
                "",
            ),
            (
                "/etc/systemd/system/nginx.service.d/wait.conf",
                "After=pve-guests.service",
            ),
            ("/etc/systemd/system/nginx.service.d/other.conf", "Nice=1"),
            ("/etc/systemd/system/pve-cluster.service", ""),
            ("/etc/passwd", ""),
        ];
        let files = files
            .iter()
            .map(|(path, text)| (path.into(), text.as_bytes(), 0o644));
        let present = Setup {
            units: [(SERVE.to_owned(), true)].into(),
            ..Setup::default()
        };
        let wanted = [
            "/etc/pmxcfs-shares/nginx.json",
            "the host is plain",
            "/etc/systemd/system/nginx.service.d/wait.conf",
            "/etc/systemd/system/pmxcfs-check@nginx.service.d/own.conf",
            "pmxcfs-watch@nginx.service is enabled",
            "pvecm-serve.service is disabled",
        ];
        assert_eq!(Setup::saved(files).differences(&present), wanted);
    }
}
