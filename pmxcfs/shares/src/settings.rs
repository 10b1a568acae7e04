//! How this host shares a service: `/etc/pmxcfs-shares/NAME.json`. No other node can write there.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};
use corosync_os::text::ShellCommand;
use pmxcfs_client::{files, mount::is_absent};
use serde::{Deserialize, Serialize};

use super::{
    copy::{LocalCopy, STATE, remove},
    turn_locks::watch_of,
};

pub(super) const SETTINGS: &str = "/etc/pmxcfs-shares";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Settings {
    /// The copy. Without one, the service reads the mount.
    pub(super) directory: Option<PathBuf>,
    /// The services that read the files, without `.service`.
    pub(super) units: Vec<String>,
    /// Shell commands that run after those of the units `pmxcfs-check@` and `pmxcfs-probe@`.
    pub(super) check: Option<String>,
    pub(super) probe: Option<String>,
    #[serde(default)]
    pub(super) restart: bool,
    /// The limit for one reload or restart, in seconds.
    pub(super) timeout: Option<u64>,
    /// Misspelt keys. They keep the node from its turns, but not from going back.
    #[serde(flatten)]
    pub(super) unknown: BTreeMap<String, serde_json::Value>,
}

impl Settings {
    /// Those of a watch that was enabled without `pmxcfs share`.
    pub(super) fn without_copy(name: &str) -> Self {
        Self {
            units: vec![name.to_owned()],
            ..Self::default()
        }
    }

    pub(super) fn load(name: &str) -> Result<Option<Self>> {
        let path = path_of(name);
        let read = match fs::read(&path) {
            Err(error) if is_absent(&error) => return Ok(None),
            read => read.and_then(|text| Ok(serde_json::from_slice(&text)?)),
        };
        read.map(Some).with_context(|| {
            let path = path.display();
            format!("cannot read '{path}'; correct it, or delete it and run 'pmxcfs share' again")
        })
    }

    /// Fails if a setting would be ignored, such as a check.
    pub(super) fn check_keys(&self, name: &str) -> Result<()> {
        let Some(key) = self.unknown.keys().next() else {
            return Ok(());
        };
        bail!(
            "'{}' has the unknown key {key:?}; use directory, units, check, probe, restart or timeout, and run {}",
            path_of(name).display(),
            ShellCommand::new("systemctl restart").arg(watch_of(name))
        )
    }

    pub(super) fn save(&self, name: &str) -> Result<()> {
        let (path, text) = (path_of(name), serde_json::to_string_pretty(self)? + "\n");
        fs::create_dir_all(SETTINGS)
            .and_then(|()| files::replace(&path, text.as_bytes(), 0o600))
            .with_context(|| format!("cannot write '{}'", path.display()))
    }

    pub(super) fn delete(name: &str) -> Result<()> {
        remove(&path_of(name))?;
        // This fails while other services are shared.
        fs::remove_dir(SETTINGS).ok();
        Ok(())
    }

    /// The names of the services that have a copy on this host.
    pub(super) fn names() -> Result<Vec<String>> {
        let entries = match fs::read_dir(SETTINGS) {
            Err(error) if is_absent(&error) => return Ok(Vec::new()),
            entries => entries.with_context(|| format!("cannot list '{SETTINGS}'"))?,
        };
        let names = entries.flatten().filter_map(|entry| {
            Some(
                entry
                    .file_name()
                    .to_str()?
                    .strip_suffix(".json")?
                    .to_owned(),
            )
        });
        Ok(names.collect())
    }

    pub(super) fn local_copy(&self, name: &str) -> Option<LocalCopy> {
        let directory = self.directory.as_deref()?;
        Some(LocalCopy::new(directory, &Path::new(STATE).join(name)))
    }

    /// The shared directory and its units. Each has a lock, a check and a probe of that name.
    pub(super) fn instances<'a>(&'a self, name: &'a str) -> BTreeSet<&'a str> {
        self.units
            .iter()
            .map(String::as_str)
            .chain([name])
            .collect()
    }
}

fn path_of(name: &str) -> PathBuf {
    Path::new(SETTINGS).join(format!("{name}.json"))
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
        let stored: serde_json::Value = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_value(settings).unwrap(), stored);
    }
}
