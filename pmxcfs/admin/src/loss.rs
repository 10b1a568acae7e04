//! Compares a tree with the one that is to replace it: which guests, nodes and keys would go.
//!
//! No look at an archive tells whether it is complete, so every command that replaces a tree asks this.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use pmxcfs_client::restore_rules;
use pmxcfs_core::{
    layout::{ClusterKey, Role, role},
    memdb::{GuestKind, GuestPath, Tree, printable, split},
    merge::paths::is_status,
};
use pmxcfs_store::backups::Source;

/// Most names in one warning.
const SHOWN_MAX: usize = 20;

/// What a tree has that a cluster cannot do without.
#[derive(Debug, Default)]
pub(super) struct Holdings {
    /// The keys and passwords in `priv`, and the cluster's keys outside of it.
    keys: BTreeSet<Vec<u8>>,
    nodes: BTreeSet<Vec<u8>>,
    guests: BTreeSet<(u32, GuestKind)>,
}

impl Holdings {
    /// From paths, each with whether it is a directory.
    pub(super) fn new<P: AsRef<[u8]>>(paths: impl IntoIterator<Item = (P, bool)>) -> Self {
        let mut holdings = Self::default();
        for (path, is_dir) in paths {
            let path = path.as_ref();
            match (split(path), is_dir) {
                ((b"nodes", name), true) => drop(holdings.nodes.insert(name.to_vec())),
                (_, true) => {}
                _ if is_key(path) => drop(holdings.keys.insert(path.to_vec())),
                _ => (holdings.guests).extend(GuestPath::parse(path).map(|it| (it.id, it.kind))),
            }
        }
        holdings
    }

    fn of_tree(tree: &Tree) -> Self {
        let entries = tree.entries().values();
        Self::new(entries.filter_map(|it| Some((tree.path_of(it.inode)?, it.is_dir()))))
    }

    /// Each kind of which a tree can lose all, and whether this one has something of it that `other` has too.
    fn shared_kinds(&self, other: &Self) -> [(&'static str, bool); 3] {
        let guests = || self.guests.intersection(&other.guests);
        let mut keys = self.keys.intersection(&other.keys);
        [
            ("keys in 'priv'", keys.any(|key| key.starts_with(b"priv/"))),
            ("VMs", guests().any(|it| it.1 == GuestKind::Qemu)),
            ("containers", guests().any(|it| it.1 != GuestKind::Qemu)),
        ]
    }
}

/// A line with the kinds of which `tree`, the content of `source`, has nothing, if its files may be a selection.
pub(super) fn absent_kinds(source: &Source, tree: &Tree) -> Option<String> {
    let holdings = Holdings::of_tree(tree);
    let kinds = holdings.shared_kinds(&holdings).into_iter();
    let absent = Vec::from_iter(kinds.filter(|it| !it.1).map(|it| it.0));
    (source.may_be_selection && !absent.is_empty())
        .then(|| format!("it has no {}", absent.join(", no ")))
}

/// Whether a file has a password, or a key without which nodes do not trust each other or nobody can log in.
fn is_key(path: &[u8]) -> bool {
    if let Role::ClusterKey(key) = role(path) {
        return match key {
            ClusterKey::Ticket
            | ClusterKey::TicketPublic
            | ClusterKey::Csrf
            | ClusterKey::CaCertificate
            | ClusterKey::Ca
            | ClusterKey::NextCa => true,
            ClusterKey::OldTicketPublic => false,
        };
    }
    // A file that stays in any case does not show that an archive has the keys.
    let stays = is_status(path) || restore_rules::is_lasting(path);
    path.starts_with(b"priv/") && !stays
}

/// What a replacement takes away.
#[derive(Debug, Default)]
pub(super) struct Loss {
    /// One for each of keys, nodes and guests that has losses, such as "2 of the 5 guests: 100, 101".
    pub(super) parts: Vec<String>,
    /// The kinds of which nothing stays.
    wiped: Vec<&'static str>,
}

impl Loss {
    pub(super) fn new(present: &Holdings, next: &Holdings) -> Self {
        let names = |own: &BTreeSet<Vec<u8>>, other| {
            Vec::from_iter(own.difference(other).map(|name| printable(name)))
        };
        let guests = present.guests.difference(&next.guests);
        let guests = Vec::from_iter(guests.map(|guest| guest.0.to_string()));
        let share = format!("{} of the {} guests", guests.len(), present.guests.len());
        let parts = [
            ("the cluster's keys", names(&present.keys, &next.keys)),
            ("the nodes", names(&present.nodes, &next.nodes)),
            (&share, guests),
        ];
        let parts = parts.into_iter().filter(|(_, names)| !names.is_empty());
        let kinds = present.shared_kinds(present).into_iter();
        let kinds = kinds.zip(present.shared_kinds(next));
        let wiped = kinds.filter(|(before, after)| before.1 && !after.1);
        Self {
            parts: Vec::from_iter(parts.map(|(what, names)| format!("{what}: {}", listed(&names)))),
            wiped: wiped.map(|(kind, _)| kind.0).collect(),
        }
    }

    /// What is lost if `next` replaces the `present` tree.
    pub(super) fn of_trees(present: &Tree, next: &Tree) -> Self {
        Self::new(&Holdings::of_tree(present), &Holdings::of_tree(next))
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let parts = self.parts.iter();
        parts.map(|part| format!("warning: this deletes {part}"))
    }

    /// Fails if the files of `source` may be a selection, and all of a kind would go.
    pub(super) fn check(&self, source: &Source, is_allowed: bool) -> Result<()> {
        if source.may_be_selection && !self.wiped.is_empty() && !is_allowed {
            bail!(
                "it has none of the present {}, which may have been left out when it was packed; to keep \
                 them, use 'pmxcfs import' or 'pmxcfs replace --keep-newer'; to delete them, add --allow-loss",
                self.wiped.join(", ")
            );
        }
        Ok(())
    }
}

fn listed(names: &[String]) -> String {
    match names.split_at_checked(SHOWN_MAX) {
        Some((shown, more @ [_, ..])) => format!("{} and {} more", shown.join(", "), more.len()),
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use corosync_client::testing::answers::{check_paths, words};

    use super::*;

    #[test]
    fn paths_have_their_recorded_answers() {
        check_paths("loss", |path| words(&[("key", is_key(path.as_bytes()))]));
    }
}
