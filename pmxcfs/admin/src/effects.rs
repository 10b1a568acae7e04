//! Names what a restore or an edit changes besides the admin's files: the nodes of the cluster, its encryption, and its keys.

use std::{collections::BTreeMap, path::Path};

use anyhow::Result;
use pmxcfs_client::{
    mount::Mount,
    restore_rules::{Treatment, Way, treatment},
};
use pmxcfs_core::{
    confwatch::{dropped_nodes, is_encrypted},
    memdb::{Tree, printable},
    merge::paths::CONF,
};

/// What saving this `corosync.conf` would change, one line each, in the words of a restore.
///
/// # Errors
/// If the mount cannot be read, or the cluster would not accept the text.
pub fn preview_conf(mountpoint: &Path, text: &[u8]) -> Result<String> {
    let mount = Mount::open(mountpoint)?;
    let active = mount.active_conf()?;
    mount.check_conf(text, &active)?;
    let lines = Effects::of_file(CONF, &active, text).warnings();
    Ok(lines.map(|line| line + "\n").collect())
}

/// Collects the warnings for the files of a restore.
#[derive(Debug, Default)]
pub(super) struct Effects {
    conf: Vec<String>,
    keys: Vec<String>,
}

impl Effects {
    /// Those of one file.
    pub(super) fn of_file(path: &[u8], old: &[u8], new: &[u8]) -> Self {
        let mut effects = Self::default();
        effects.add(path, old, new);
        effects
    }

    /// Those of replacing a whole tree.
    pub(super) fn of_trees(old: &Tree, new: &Tree) -> Self {
        let mut effects = Self::default();
        let files = new.entries().values().filter(|entry| !entry.is_dir());
        for (path, entry) in files.filter_map(|entry| Some((new.path_of(entry.inode)?, entry))) {
            effects.add(&path, &old.file(&path).unwrap_or_default(), &entry.data());
        }
        effects.keys.sort();
        effects
    }

    /// Notes a file that gets new content. A missing one is empty.
    pub(super) fn add(&mut self, path: &[u8], old: &[u8], new: &[u8]) {
        if old == new || old.is_empty() || new.is_empty() {
            return;
        }
        if path == CONF {
            let line = |what, nodes: BTreeMap<u32, String>| {
                let names = Vec::from_iter(nodes.values().map(|name| printable(name.as_bytes())));
                (!names.is_empty())
                    .then(|| format!("warning: this {what} the cluster: {}", names.join(", ")))
            };
            self.conf
                .extend(line("adds nodes to", dropped_nodes(new, old)));
            self.conf
                .extend(line("drops nodes from", dropped_nodes(old, new)));
            if is_encrypted(old) == Some(true) && is_encrypted(new) == Some(false) {
                let warning = "warning: this ends the encryption, so the files in priv will cross the network in clear";
                self.conf.push(warning.to_owned());
            }
        } else if treatment(path, Way::Undo) == Treatment::Key {
            self.keys.push(printable(path));
        }
    }

    pub(super) fn warnings(self) -> impl Iterator<Item = String> {
        let keys = (!self.keys.is_empty()).then(|| {
            format!(
                "warning: this replaces keys and certificates: {}; if the older ones are no longer secret, \
                 run 'pvecm rotate-keys'",
                self.keys.join(", ")
            )
        });
        self.conf.into_iter().chain(keys)
    }
}
