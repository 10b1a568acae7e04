//! How this host shares a service: `/etc/pmxcfs-shares/NAME.json`. No other node can write there.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
};

use anyhow::{Context as _, Result, bail};
use corosync_os::text::ShellCommand;
use pmxcfs_client::{files, mount::is_absent};
use serde::{Deserialize, Serialize};

use crate::{cluster::locks::watch_of, copy::LocalCopy, files::remove};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settings {
    /// The copy. Without one, the service reads the mount.
    pub(crate) directory: Option<PathBuf>,
    /// The services that read the files, without `.service`.
    pub(crate) units: Vec<String>,
    /// Shell commands that run after those of the units `pmxcfs-check@` and `pmxcfs-probe@`.
    pub(crate) check: Option<String>,
    pub(crate) probe: Option<String>,
    #[serde(default)]
    pub(crate) restart: bool,
    /// The limit for one reload or restart, in seconds.
    pub(crate) timeout: Option<u64>,
    /// Misspelt keys. They keep the node from its turns, but not from going back.
    #[serde(flatten)]
    pub(crate) unknown: BTreeMap<String, serde_json::Value>,
}

impl Settings {
    /// Those of a watch that was enabled without `pmxcfs share`.
    pub(crate) fn without_copy(name: &str) -> Self {
        Self {
            units: vec![name.to_owned()],
            ..Self::default()
        }
    }

    /// Fails if a setting would be ignored, such as a check.
    pub(crate) fn check_keys(&self, disk: &Disk, name: &str) -> Result<()> {
        let Some(key) = self.unknown.keys().next() else {
            return Ok(());
        };
        bail!(
            "'{}' has the unknown key {key:?}; use directory, units, check, probe, restart or timeout, and run {}",
            disk.path_of(name).display(),
            ShellCommand::new("systemctl restart").arg(watch_of(name))
        )
    }

    /// The options of `pmxcfs share` that these settings have, and the `new` ones lack.
    pub(crate) fn dropped_by(&self, new: &Self) -> Vec<String> {
        let units = self.units.iter().filter(|unit| !new.units.contains(unit));
        let mut dropped = Vec::from_iter(units.map(|unit| ShellCommand::new("--unit").arg(unit)));
        for (option, old, new) in [
            ("--check", &self.check, &new.check),
            ("--probe", &self.probe, &new.probe),
        ] {
            dropped.extend(
                old.as_ref()
                    .filter(|_| new.is_none())
                    .map(|old| ShellCommand::new(option).arg(old)),
            );
        }
        dropped.extend((self.restart && !new.restart).then(|| ShellCommand::new("--restart")));
        let timeout = self.timeout.filter(|_| new.timeout.is_none());
        dropped.extend(timeout.map(|old| ShellCommand::new("--timeout").arg(old.to_string())));
        dropped.iter().map(ToString::to_string).collect()
    }

    /// Whether the files can close this node's ports.
    pub(crate) fn is_firewall(&self) -> bool {
        self.units.iter().any(|unit| unit == "nftables")
    }

    /// The shared directory and its units. Each has a lock, a check and a probe of that name.
    pub(crate) fn instances<'a>(&'a self, name: &'a str) -> BTreeSet<&'a str> {
        self.units
            .iter()
            .map(String::as_str)
            .chain([name])
            .collect()
    }
}

/// Whether the watch of `name` keeps a copy on this host. Otherwise its service reads the mount.
///
/// # Errors
/// If the settings of the share cannot be read.
pub fn has_copy(name: &str) -> Result<bool> {
    let settings = Disk::usual().load(name)?;
    Ok(settings.is_some_and(|settings| settings.directory.is_some()))
}

/// Where a host keeps what it knows about its shares.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    /// Has a file for each share with a copy.
    pub(crate) settings: PathBuf,
    /// Has a directory for each copy.
    pub(crate) state: PathBuf,
}

impl Disk {
    pub(crate) fn usual() -> Self {
        Self {
            settings: "/etc/pmxcfs-shares".into(),
            state: "/var/lib/pmxcfs-shares".into(),
        }
    }

    pub(crate) fn path_of(&self, name: &str) -> PathBuf {
        self.settings.join(format!("{name}.json"))
    }

    pub(crate) fn load(&self, name: &str) -> Result<Option<Settings>> {
        let path = self.path_of(name);
        let read = match fs::read(&path) {
            Err(error) if is_absent(&error) => return Ok(None),
            read => read.and_then(|text| Ok(serde_json::from_slice(&text)?)),
        };
        read.map(Some).with_context(|| {
            let path = path.display();
            format!("cannot read '{path}'; correct it, or delete it and run 'pmxcfs share' again")
        })
    }

    pub(crate) fn save(&self, name: &str, settings: &Settings) -> Result<()> {
        let (path, text) = (
            self.path_of(name),
            serde_json::to_string_pretty(settings)? + "\n",
        );
        fs::create_dir_all(&self.settings)
            .and_then(|()| files::replace(&path, text.as_bytes(), 0o600))
            .with_context(|| format!("cannot write '{}'", path.display()))
    }

    /// Deletes the settings and the state of a share. Its copy stays.
    pub(crate) fn forget(&self, name: &str, settings: &Settings) -> Result<()> {
        remove(&self.path_of(name))?;
        if let Some(copy) = self.copy(name, settings) {
            copy.versions.forget()?;
        }
        // These fail while other services are shared.
        fs::remove_dir(&self.settings).ok();
        fs::remove_dir(&self.state).ok();
        Ok(())
    }

    /// The names of the services that have a copy on this host.
    pub(crate) fn names(&self) -> Result<BTreeSet<String>> {
        let entries = match fs::read_dir(&self.settings) {
            Err(error) if is_absent(&error) => return Ok(BTreeSet::new()),
            entries => {
                entries.with_context(|| format!("cannot list '{}'", self.settings.display()))?
            }
        };
        let name = |entry: fs::DirEntry| {
            Some(
                entry
                    .file_name()
                    .to_str()?
                    .strip_suffix(".json")?
                    .to_owned(),
            )
        };
        Ok(entries.flatten().filter_map(name).collect())
    }

    pub(crate) fn copy(&self, name: &str, settings: &Settings) -> Option<LocalCopy> {
        let directory = settings.directory.as_deref()?;
        Some(LocalCopy::new(directory, &self.state.join(name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_settings_open() {
        let text = r#"{"directory":"/etc/ssl/cluster","units":["postfix","nginx"],"check":"true",
            "probe":null,"restart":true,"timeout":5}"#;
        let settings: Settings = serde_json::from_str(text).unwrap();
        assert_eq!(
            Vec::from_iter(settings.instances("tls")),
            ["nginx", "postfix", "tls"]
        );
        assert_eq!(
            settings.dropped_by(&Settings::without_copy("nginx")),
            [
                "'--unit postfix'",
                "'--check true'",
                "'--restart'",
                "'--timeout 5'"
            ]
        );
        assert_eq!(settings.dropped_by(&settings), [""; 0]);
        let stored: serde_json::Value = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_value(settings).unwrap(), stored);
    }
}
