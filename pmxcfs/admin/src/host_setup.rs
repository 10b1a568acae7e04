//! What a full backup records of how its host is set up: its kind, its shared services, and its units.
//!
//! Invariants: only a host of the same name gets that setup; no restore makes a plain host a drop-in, or unmasks
//! a unit; no unit starts before its files apply.

use std::{
    collections::BTreeMap,
    fs,
    io::Write,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use corosync_os::text::ShellCommand;
use pmxcfs_client::settings::PLAIN;
use pmxcfs_core::memdb::printable;

/// The file in a backup that has a line `enabled UNIT` or `disabled UNIT` for each unit. No host has it.
pub(super) const UNIT_LIST: &str = "/etc/pmxcfs.units";
/// A line of that file. Without it, the backup lacks the units that an admin has replaced or masked.
const WHOLE_UNITS: &str = "format 2";
const OWN_UNITS: &str = "/etc/systemd/system";
/// Has the drop-ins of `systemctl set-property`.
const SET_UNITS: &str = "/etc/systemd/system.control";
pub(super) const NULL: &str = "/dev/null";
const PACKAGED_UNITS: &str = "/usr/lib/systemd/system";
/// The settings of `pmxcfs share`.
const SHARES: &str = "/etc/pmxcfs-shares";
const WATCH: &str = "pmxcfs-watch@";
const SERVE: &str = "pvecm-serve.service";
const METRICS: &str = "pvecm-metrics.service";
const PAGE: &str = "pvecm-rs-page.service";
const SSH_KEYS: &str = "pvecm-ssh-keys.service";
/// The units that an admin may enable or disable, besides the watches.
const OPTIONAL: [&str; 5] = ["pve-cluster-backup.timer", METRICS, PAGE, SERVE, SSH_KEYS];
/// Those of them that listen on the network.
const LISTENERS: [&str; 3] = [METRICS, PAGE, SERVE];
/// A restore starts this unit in any case, so its mask is not part of the setup.
const DAEMON: &str = "pve-cluster.service";
/// `install.sh` puts these among the admin's own units. Unless they were edited, they must not replace those of the
/// next installation.
const SHIPPED: [&str; 12] = [
    include_str!("../../../systemd/pmxcfs-check@.service"),
    include_str!("../../../systemd/pmxcfs-locks.service"),
    include_str!("../../../systemd/pmxcfs-probe@.service"),
    include_str!("../../../systemd/pmxcfs-reports.service"),
    include_str!("../../../systemd/pmxcfs-shares.service"),
    include_str!("../../../systemd/pmxcfs-watch@.service"),
    include_str!("../../../systemd/pve-cluster-backup.service"),
    include_str!("../../../systemd/pve-cluster-backup.timer"),
    include_str!("../../../systemd/pve-cluster.service"),
    include_str!("../../../systemd/pvecm-metrics.service"),
    include_str!("../../../systemd/pvecm-serve.service"),
    include_str!("../../../systemd/pvecm-ssh-keys.service"),
];
/// How the names of the units begin whose files belong to the setup.
const OURS: [&str; 3] = ["pmxcfs-", "pve-cluster", "pvecm-"];
/// A drop-in of another unit belongs to it if it names one of these, to wait for the mount.
const AWAITED: [&str; 2] = ["pve-cluster.service", "pve-guests.service"];
/// Proxmox VE's API server. A host that has it cannot be plain.
const PROXMOX_VE: &str = "/usr/bin/pveproxy";

/// The setup of a host.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Setup {
    /// By absolute path, each with its mode. An empty unit is a masked one, as it is for systemd.
    pub(super) files: BTreeMap<PathBuf, (Vec<u8>, u32)>,
    /// Whether each unit is enabled.
    units: BTreeMap<String, bool>,
    /// Whether `files` would have a unit that was replaced or masked.
    has_whole_units: bool,
}

/// Runs `systemctl` with a verb and units.
pub(super) type Control<'a> = &'a dyn Fn(&str, &[&str]) -> Result<()>;

impl Setup {
    /// That of this host.
    pub(super) fn read() -> Result<Self> {
        let mut setup = Self::default();
        let of_units = list(Path::new(OWN_UNITS))?;
        let mut paths = [vec![PLAIN.into()], list(Path::new(SHARES))?].concat();
        paths.extend(of_units.iter().filter(|path| is_own_unit(path)).cloned());
        for dir in [of_units.clone(), list(Path::new(SET_UNITS))?].concat() {
            if has_extension(&dir, "d") {
                paths.extend(list(&dir)?);
            }
        }
        for path in paths
            .into_iter()
            .filter(|path| path.is_file() || is_null(path))
        {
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
        // A mask leaves the link that has enabled the unit.
        setup.units = setup.unmasked(setup.units.clone());
        Ok(setup)
    }

    /// That among the files of a backup, which may be all of `/etc`.
    pub(super) fn saved<'a>(files: impl Iterator<Item = (PathBuf, &'a [u8], u32)>) -> Self {
        let mut setup = Self::default();
        for (path, data, mode) in files {
            if path == Path::new(UNIT_LIST) {
                let text = String::from_utf8_lossy(data);
                setup.has_whole_units = text.lines().any(|line| line == WHOLE_UNITS);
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
        let lines = self
            .units
            .iter()
            .map(|(unit, is_enabled)| line((unit, *is_enabled)));
        lines.chain([format!("{WHOLE_UNITS}\n")]).collect()
    }

    /// What it has and the `present` one has not, one line each.
    pub(super) fn differences(&self, present: &Self) -> Vec<String> {
        let is_new =
            |(path, (data, _)): &(&PathBuf, &(Vec<u8>, u32))| match present.files.get(*path) {
                Some((other, _)) => other != data && *path != Path::new(PLAIN),
                None => true,
            };
        let files = self.files.iter().filter(is_new).map(|(path, (data, _))| {
            let shown = printable(path.as_os_str().as_encoded_bytes());
            match path == Path::new(PLAIN) {
                true => "the host is plain".to_owned(),
                false if is_mask(path, data) => format!("{shown} is masked"),
                false => shown,
            }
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

    /// Leaves out what would open more than the `present` setup has, or than this one may have had. Returns why.
    pub(super) fn keep_closed(&mut self, present: &Self) -> Vec<String> {
        let mut notes = Vec::new();
        self.files.retain(|path, _| {
            let found = present.files.get(path);
            !found.is_some_and(|(data, _)| is_mask(path, data))
        });
        let has_whole_units = self.has_whole_units;
        self.units.retain(|unit, is_enabled| {
            let is_new = *is_enabled && !present.is_enabled(unit);
            if is_new && present.is_masked(unit) {
                notes.push(format!("{unit} stays masked"));
            } else if is_new && !has_whole_units && LISTENERS.contains(&unit.as_str()) {
                notes.push(format!(
                    "{unit} stays disabled, since a backup of that release does not show whether it was limited \
                     or masked; check its address, and run {}",
                    ShellCommand::new("systemctl enable --now").arg(unit)
                ));
            } else {
                return true;
            }
            false
        });
        notes
    }

    pub(super) fn makes_plain(&self) -> bool {
        self.files.contains_key(Path::new(PLAIN))
    }

    /// The units of the `present` setup that must start anew with this one, or not at all.
    pub(super) fn units_to_stop<'a>(&self, present: &'a Self) -> Vec<&'a str> {
        let changes_units = self.files.iter().any(|(path, (data, _))| {
            let found = present.files.get(path);
            path.starts_with("/etc/systemd") && found.is_none_or(|(other, _)| other != data)
        });
        let is_affected = |unit: &&str| {
            changes_units
                || self.makes_plain() && [SERVE, SSH_KEYS].contains(unit)
                || present.is_enabled(unit) && self.units.get(*unit) == Some(&false)
        };
        let units = present.units.keys().map(String::as_str);
        units.filter(is_affected).collect()
    }

    /// Once the files are in place, starts the `daemons`, and brings the units of the `present` setup to their state in
    /// this one. The tree is restored by then, so one of those that fails is only a warning.
    pub(super) fn start_units(
        &self,
        present: &Self,
        daemons: &[&str],
        systemctl: Control<'_>,
        out: &mut dyn Write,
    ) -> Result<()> {
        systemctl("daemon-reload", &[])?;
        systemctl("start", daemons)?;
        let mut units = present.units.clone();
        units.extend(self.units.clone());
        for (unit, is_enabled) in &self.unmasked(units) {
            let verbs: &[&str] = match (present.is_enabled(unit), is_enabled) {
                (false, false) => &[],
                (true, false) => &["disable"],
                (false, true) => &["enable", "start"],
                // On a plain host, the API has not started while the host was not in a cluster.
                (true, true) => &["start"],
            };
            for verb in verbs {
                if let Err(error) = systemctl(verb, &[unit.as_str()]) {
                    writeln!(out, "warning: {error:#}")?;
                }
            }
        }
        Ok(())
    }

    fn unmasked(&self, mut units: BTreeMap<String, bool>) -> BTreeMap<String, bool> {
        units.retain(|unit, _| !self.is_masked(unit));
        units
    }

    /// Whether a unit is masked, or else its template.
    fn is_masked(&self, unit: &str) -> bool {
        let template = unit
            .split_once('@')
            .map(|(name, _)| format!("{name}@.service"));
        let file = |unit: &str| self.files.get(&Path::new(OWN_UNITS).join(unit));
        let found = file(unit).or_else(|| file(template.as_deref()?));
        found.is_some_and(|(data, _)| data.is_empty())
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
    let is_ours = |path: &Path| {
        let unit = path.file_name().unwrap_or_default().to_string_lossy();
        OURS.iter().any(|start| unit.starts_with(start))
    };
    let text = String::from_utf8_lossy(data);
    if dir == Path::new(OWN_UNITS) {
        let is_unit = has_extension(path, "service") || has_extension(path, "timer");
        let is_kept = !(SHIPPED.contains(&&*text) || data.is_empty() && path.ends_with(DAEMON));
        return is_unit && is_ours(path) && is_kept;
    }
    if !dir
        .parent()
        .is_some_and(|top| top == Path::new(OWN_UNITS) || top == Path::new(SET_UNITS))
    {
        return path == Path::new(PLAIN) || dir == Path::new(SHARES);
    }
    let is_related = is_ours(dir) || AWAITED.iter().any(|name| text.contains(name));
    has_extension(dir, "d") && has_extension(path, "conf") && is_related
}

/// Whether a file of a setup stands for a link to `/dev/null`.
pub(super) fn is_mask(path: &Path, data: &[u8]) -> bool {
    data.is_empty() && path.parent() == Some(Path::new(OWN_UNITS))
}

fn is_null(path: &Path) -> bool {
    path.canonicalize()
        .is_ok_and(|real| real == Path::new(NULL))
}

/// Whether a path among the admin's units is a unit or a mask, and not a second name of another unit.
fn is_own_unit(path: &Path) -> bool {
    let is_alias =
        |real: PathBuf| real.file_name() != path.file_name() || real.starts_with(PACKAGED_UNITS);
    is_null(path) || !path.canonicalize().is_ok_and(is_alias)
}

fn has_extension(path: &Path, wanted: &str) -> bool {
    path.extension()
        .is_some_and(|extension| extension == wanted)
}

/// The paths in a directory; none if there is no such directory.
pub(crate) fn list(dir: &Path) -> Result<Vec<PathBuf>> {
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
            ("/etc/systemd/system/pmxcfs-locks.service", SHIPPED[1]),
            ("/etc/systemd/system/pvecm-metrics.service", ""),
            ("/etc/systemd/system/ssh.service", "[Service]"),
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
            "/etc/systemd/system/pvecm-metrics.service is masked",
            "pmxcfs-watch@nginx.service is enabled",
            "pvecm-serve.service is disabled",
        ];
        assert_eq!(Setup::saved(files).differences(&present), wanted);
    }
}
