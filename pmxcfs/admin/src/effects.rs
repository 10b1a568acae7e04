//! Names what a restore changes besides the admin's files: the nodes of the cluster, and its keys.

use std::collections::BTreeMap;

use pmxcfs_client::restore_rules::{Treatment, Way, treatment};
use pmxcfs_core::{
    confwatch::dropped_nodes,
    memdb::{Tree, printable},
    merge::paths::CONF,
};

/// Collects the warnings for the files of a restore.
#[derive(Debug, Default)]
pub(super) struct Effects {
    nodes: Vec<String>,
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
            self.nodes
                .extend(line("adds nodes to", dropped_nodes(new, old)));
            self.nodes
                .extend(line("drops nodes from", dropped_nodes(old, new)));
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
        self.nodes.into_iter().chain(keys)
    }
}
