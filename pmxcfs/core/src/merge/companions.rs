//! The files that name a guest by its VMID. Their changes are conflicts if the cluster may have given the VMID to
//! another guest: if the guest is a conflict, or the cluster's is not one that the node had.

use std::collections::{BTreeMap, BTreeSet};

use super::{Divergence, change::OfflineChange, paths::listed, record::Record};
use crate::{
    guest_identity::{identifiers, uid},
    memdb::{
        GuestKind, GuestPath, Tree, TreeEntry, VMID_MIN, components, is_valid_node_name, split,
    },
    numbers::TreeVersion,
};

/// The files of Proxmox VE that are known to name no guest, among those that [`is_shared`] would accept.
const WITHOUT_GUESTS: [&[u8]; 8] = [
    b"datacenter.cfg",
    b"domains.cfg",
    b"ha/fence.cfg",
    b"ha/groups.cfg",
    b"multipath.cfg",
    b"notifications.cfg",
    b"status.cfg",
    b"storage.cfg",
];

/// Starts of the reasons of such conflicts; the VMIDs follow.
const WAITS: &str = "it waits for the conflict of guest ";
const REASSIGNED: &str = "the cluster may have another guest under the VMID ";

/// The VMIDs that a change must not name.
#[derive(Debug, Default)]
pub(super) struct Disputed {
    /// The node's guest is a conflict.
    pub(super) listed: BTreeSet<u32>,
    /// See [`is_reassigned`].
    pub(super) reassigned: BTreeSet<u32>,
}

/// The marks of a guest's configuration, none of them 0. Two files are of one guest if they have a mark in common: the
/// content, the `uid`, an identifier, or an inode from before the fork. Proxmox VE replaces the inode with each edit.
fn marks(id: u32, entry: &TreeEntry, fork: TreeVersion) -> Vec<u32> {
    let (data, inode) = (entry.data(), entry.inode.0.to_le_bytes());
    let mut parts = Vec::from_iter(identifiers(&data));
    parts.push(&data);
    parts.extend(uid(&data));
    parts.extend((entry.created() <= fork).then_some(&inode[..]));
    let mark = |part: &[u8]| crc32fast::hash(&[&id.to_le_bytes(), part].concat()).max(1);
    parts.into_iter().map(mark).collect()
}

/// Whether the node's file and the cluster's are those of two guests with one VMID. Files without identifiers count as one
/// guest if the VMID was in use at the fork.
pub(super) fn are_two_guests(trees: &Divergence<'_>, id: u32, files: [&TreeEntry; 2]) -> bool {
    let fork = trees.last_common();
    let [own, theirs] = files.map(|file| marks(id, file, fork));
    if own.iter().any(|mark| theirs.contains(mark)) {
        return false;
    }
    let is_in_base = trees
        .base
        .is_some_and(|base| base.guests().get(id).is_some());
    let was_in_use = is_in_base || files.iter().any(|file| file.created() <= fork);
    !was_in_use
        || files
            .iter()
            .all(|file| identifiers(&file.data()).next().is_some())
}

/// The marks of all guests of a tree.
pub(super) fn marks_of(tree: &Tree, fork: TreeVersion) -> impl Iterator<Item = u32> {
    listed(tree, |entry| entry.name.ends_with(b".conf"))
        .filter_map(move |(path, entry)| Some(marks(GuestPath::parse(&path)?.id, entry, fork)))
        .flatten()
}

/// The files of a VMID. A damaged database can have several, of which the list of guests has only one.
fn files_of(tree: &Tree, id: u32) -> impl Iterator<Item = &TreeEntry> {
    let nodes = tree.find(b"nodes").and_then(|dir| tree.children(dir.inode));
    let name = format!("{id}.conf");
    nodes
        .into_iter()
        .flatten()
        .filter(|(node, _)| is_valid_node_name(node))
        .flat_map(|(_, node)| {
            GuestKind::ALL.map(|kind| tree.child(*node, kind.folder().as_bytes()))
        })
        .filter_map(move |folder| Some(&**tree.child(folder?.inode, name.as_bytes())?))
}

/// Whether the cluster has a guest under this VMID with none of the node's marks. Its age says nothing, since the fork may
/// only be assumed.
pub(super) fn is_reassigned(
    cluster: &Tree,
    id: u32,
    fork: TreeVersion,
    own: &BTreeSet<u32>,
) -> bool {
    let is_other = |file| !marks(id, file, fork).iter().any(|mark| own.contains(mark));
    id != 0 && files_of(cluster, id).any(is_other)
}

/// The VMID of `firewall/VMID.fw`.
fn owner(path: &[u8]) -> Option<u32> {
    let (dir, name) = split(path);
    let digits = name.strip_suffix(b".fw").filter(|_| dir == b"firewall")?;
    number(digits)
}

/// The words of a text. An address is one word.
fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let words = text.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'.');
    words.filter(|word| !word.is_empty())
}

fn number(word: &[u8]) -> Option<u32> {
    str::from_utf8(word).ok()?.parse().ok()
}

fn numbers(text: &[u8]) -> impl Iterator<Item = u32> {
    words(text).filter_map(number)
}

/// The entries of a shared file: each line with the indented ones that follow it.
fn entries(text: &[u8]) -> BTreeSet<&[u8]> {
    let is_same = |last: &u8, next: &u8| *last != b'\n' || matches!(next, b' ' | b'\t');
    let entries = text.chunk_by(is_same).map(<[u8]>::trim_ascii_end);
    entries.filter(|entry| !entry.is_empty()).collect()
}

/// Whether lines about guests may stand among others in a file, as in `user.cfg` and `ha/resources.cfg`. So may they in any
/// file that a later release of Proxmox VE puts next to those.
fn is_shared(path: &[u8]) -> bool {
    let is_of_cluster = matches!(split(path).0, b"" | b"ha") && path.ends_with(b".cfg");
    path == b"vzdump.cron" || is_of_cluster && !WITHOUT_GUESTS.contains(&path)
}

pub(super) fn is_companion(path: &[u8]) -> bool {
    is_shared(path) || owner(path).is_some()
}

/// Whether a path may be such a file, or be in the way of one. Its changes follow those of the guests.
pub(super) fn follows_guests(path: &[u8]) -> bool {
    let top = components(path).next().unwrap_or_default();
    matches!(top, b"firewall" | b"ha") || is_shared(top)
}

/// The VMIDs that a change names, in its path or in the entries that differ from the cluster's file.
pub(super) fn named_by(change: &OfflineChange, cluster: &Tree) -> BTreeSet<u32> {
    let mut named = BTreeSet::from_iter(owner(&change.path));
    if is_shared(&change.path) {
        let old = cluster.file(&change.path).unwrap_or_default();
        let (old, new) = (entries(&old), entries(change.wanted.data()));
        named.extend(
            old.symmetric_difference(&new)
                .flat_map(|entry| numbers(entry)),
        );
    }
    named
}

/// Why a change is a conflict, if it names a disputed VMID.
pub(super) fn reason(
    change: &OfflineChange,
    cluster: &Tree,
    disputed: &Disputed,
) -> Option<String> {
    let named = named_by(change, cluster);
    let reason = |start, guests| {
        let named: Vec<String> = named.intersection(guests).map(u32::to_string).collect();
        (!named.is_empty()).then(|| format!("{start}{}", named.join(", ")))
    };
    reason(WAITS, &disputed.listed).or_else(|| reason(REASSIGNED, &disputed.reassigned))
}

/// The guests with which a conflict is resolved.
pub fn guests_of(record: &Record) -> BTreeSet<u32> {
    let named = record.reason.strip_prefix(WAITS).unwrap_or_default();
    numbers(named.as_bytes())
        .chain(owner(&record.path))
        .collect()
}

/// Whether a conflict that waits for guests differs from the cluster's file in more than their own entries, and
/// their places in the lists of others, such as pools.
pub fn has_other_changes(record: &Record, cluster: &[u8]) -> bool {
    let guests = guests_of(record);
    let is_guest = |word: &[u8]| number(word).is_some_and(|id| guests.contains(&id));
    let names_guest = |entry: &[u8]| words(entry).any(is_guest);
    let is_theirs = |entry: &[u8]| {
        names_guest(entry) && numbers(entry).all(|id| id < VMID_MIN || guests.contains(&id))
    };
    let rest = |entry| {
        let is_other = |word: &&[u8]| !is_guest(word) && !matches!(*word, b"vm" | b"ct");
        Vec::from_iter(words(entry).filter(is_other))
    };
    let (kept, cluster) = (entries(record.kept.data()), entries(cluster));
    let (added, removed) = (&kept - &cluster, &cluster - &kept);
    let differs = |[one, other]: [&BTreeSet<_>; 2]| {
        let twins = BTreeMap::from_iter(other.iter().map(|&it| (rest(it), names_guest(it))));
        let has_twin = |entry| {
            let twin = twins.get(&rest(entry));
            twin.is_some_and(|names| *names || names_guest(entry))
        };
        one.iter().any(|&it| !has_twin(it) && !is_theirs(it))
    };
    is_shared(&record.path) && (differs([&added, &removed]) || differs([&removed, &added]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::merge::record::Version;

    #[test]
    fn only_the_changes_for_a_guest_are_discarded_with_it() {
        let cluster = "acl:1:/:bob:Admin:\npool:p::100::\nrule: r\n\tresources ct:100\n";
        for (old, new, is_other) in [
            ("pool", "acl:1:/vms/101:eve:User:\npool", false),
            ("::100::", "::100,101::", false),
            ("ct:100", "ct:100,vm:101", false),
            ("acl:1:/:bob:Admin:", "acl:1:/vms/101:eve:User:", true),
            ("::100::", "::100,101,102::", true),
            ("::100::", "::101::", true),
            ("::100::", ":note:100,101::", true),
            ("::100::", ":100:::", true),
            ("pool", "pool:q::101,102::\npool", true),
        ] {
            let record = Record {
                path: "user.cfg".into(),
                kept: Version::File(cluster.replace(old, new).into()),
                reason: format!("{WAITS}101"),
                node: String::new(),
                time: 0,
                is_timed: false,
                base: None,
                cluster: None,
                rule: None,
            };
            let found = has_other_changes(&record, cluster.as_bytes());
            assert_eq!(found, is_other, "{new}");
        }
    }
}
