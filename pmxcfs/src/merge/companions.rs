//! The files that name a guest by its VMID. They wait while that guest is a conflict: the cluster may
//! have given the VMID to another one.

use std::collections::BTreeSet;

use super::record::Record;
use crate::memdb::{components, split};

/// The files in which lines about guests stand among others.
const SHARED: [&[u8]; 6] = [
    b"user.cfg",
    b"jobs.cfg",
    b"vzdump.cron",
    b"replication.cfg",
    b"ha/resources.cfg",
    b"ha/rules.cfg",
];

/// Start of the reason of such a conflict; the VMIDs follow.
const WAITS: &str = "it waits for the conflict of guest ";

/// The VMID of `firewall/VMID.fw`.
fn owner(path: &[u8]) -> Option<u32> {
    let (dir, name) = split(path);
    let digits = name.strip_suffix(b".fw").filter(|_| dir == b"firewall")?;
    str::from_utf8(digits).ok()?.parse().ok()
}

/// The words of a text that are numbers. A part of an address is none.
fn numbers(text: &[u8]) -> impl Iterator<Item = u32> {
    let words = text.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'.');
    words.filter_map(|word| str::from_utf8(word).ok()?.parse().ok())
}

/// The entries of a shared file: each line with the indented ones that follow it.
fn entries(text: &[u8]) -> BTreeSet<&[u8]> {
    let is_same = |last: &u8, next: &u8| *last != b'\n' || matches!(next, b' ' | b'\t');
    let entries = text.chunk_by(is_same).map(<[u8]>::trim_ascii_end);
    entries.filter(|entry| !entry.is_empty()).collect()
}

pub(super) fn is_companion(path: &[u8]) -> bool {
    SHARED.contains(&path) || owner(path).is_some()
}

/// Whether a path may be such a file, or be in the way of one. Its changes follow those of the guests.
pub(super) fn follows_guests(path: &[u8]) -> bool {
    let top = components(path).next().unwrap_or_default();
    top == b"firewall" || SHARED.iter().any(|it| components(it).next() == Some(top))
}

/// Why the change of a file from `old` to `new` has to wait, if it names one of these guests.
pub(super) fn reason(
    path: &[u8],
    old: &[u8],
    new: &[u8],
    guests: &BTreeSet<u32>,
) -> Option<String> {
    let mut named = BTreeSet::from_iter(owner(path));
    if SHARED.contains(&path) {
        let (old, new) = (entries(old), entries(new));
        named.extend(
            old.symmetric_difference(&new)
                .flat_map(|entry| numbers(entry)),
        );
    }
    let named: Vec<String> = named.intersection(guests).map(u32::to_string).collect();
    (!named.is_empty()).then(|| format!("{WAITS}{}", named.join(", ")))
}

/// The guests with which a conflict is resolved.
pub(crate) fn guests_of(record: &Record) -> BTreeSet<u32> {
    let named = record.reason.strip_prefix(WAITS).unwrap_or_default();
    numbers(named.as_bytes())
        .chain(owner(&record.path))
        .collect()
}

/// Whether a conflict that waits for guests differs from the cluster's file in more than their entries.
pub(crate) fn has_other_changes(record: &Record, cluster: &[u8]) -> bool {
    let guests = guests_of(record);
    let is_other = |entry: &&&[u8]| !numbers(entry).any(|number| guests.contains(&number));
    let (kept, cluster) = (entries(record.kept.data()), entries(cluster));
    let mut added = kept.difference(&cluster);
    // An entry to which a guest was added, such as a pool, did not name it before.
    let removed = cluster.difference(&kept).filter(is_other).count();
    SHARED.contains(&&*record.path)
        && (removed > added.clone().count() || added.any(|it| is_other(&it)))
}
