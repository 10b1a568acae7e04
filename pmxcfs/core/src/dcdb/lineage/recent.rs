//! The newest entries of a tree. During an upgrade, they stand in for the lineage that a tree lacks.

use std::collections::BTreeMap;

use crate::{
    memdb::{Tree, TreeEntry},
    numbers::TreeVersion,
    wire::lineage::Claim,
};

/// Most entries in [`Claim::recent`].
const RECENT_MAX: usize = 1024;

/// See [`Claim::recent`].
pub(super) fn recent_entries(tree: &Tree) -> Vec<(TreeVersion, u32)> {
    let mut entries: Vec<&TreeEntry> = tree.entries().values().map(|entry| &**entry).collect();
    entries.sort_unstable_by_key(|entry| std::cmp::Reverse(entry.changed()));
    // Not the content: a file that has a length but no data is filled without a new version.
    let sum = |entry: &TreeEntry| {
        let ids = [entry.inode.0, entry.parent.0, entry.writer.into()].map(u64::to_le_bytes);
        crc32fast::hash(&[ids.as_flattened(), &entry.name[..]].concat())
    };
    let newest = entries.into_iter().take(RECENT_MAX);
    newest.map(|entry| (entry.changed(), sum(entry))).collect()
}

/// Whether a tree without a term has left the history of a majority's tree, however high its version is: it has
/// a change in place of a committed one, or others in place of all that the majority may have acknowledged.
pub(super) fn has_branched_off(claim: &Claim, majority: &Claim) -> bool {
    let (own, theirs) = (&claim.recent, &majority.recent);
    if theirs.is_empty() {
        return false;
    }
    let listed = listed_from(theirs);
    let (answered, committed) = (answered(majority), committed(majority));
    let theirs = BTreeMap::from_iter(theirs.iter().copied());
    let replaces_committed = |(version, sum): &(TreeVersion, u32)| {
        let is_other = match theirs.get(version) {
            Some(their_sum) => their_sum != sum,
            // A later change may have replaced the entry.
            None => committed == majority.version,
        };
        is_other && (listed..=committed).contains(version)
    };
    let first_term = majority
        .lineage
        .spans
        .iter()
        .find(|span| span.term.is_some());
    let since = first_term.map(|span| listed.max(span.start.next()));
    let is_in_terms = |version| since.is_some_and(|since| (since..=answered).contains(&version));
    let in_terms = Vec::from_iter(own.iter().filter(|it| is_in_terms(it.0)));
    let is_shared = |(version, sum): &&(TreeVersion, u32)| theirs.get(version) == Some(sum);
    own.iter().any(replaces_committed) || !(in_terms.is_empty() || in_terms.iter().any(is_shared))
}

/// Whether the majority's tree has replaced more entries of the one without a term than its uncommitted changes can have.
/// A member that `is_alone` a majority has committed all that it has stored.
pub(super) fn lacks_committed(claim: &Claim, majority: &Claim, is_alone: bool) -> bool {
    let (own, theirs) = (&claim.recent, &majority.recent);
    let committed = if is_alone && majority.lineage.offline.is_none() {
        majority.version
    } else {
        committed(majority)
    };
    let known = listed_from(theirs)..=committed;
    let theirs = BTreeMap::from_iter(theirs.iter().copied());
    let replaced = own
        .iter()
        .filter(|(version, _)| known.contains(version) && !theirs.contains_key(version));
    // A rename replaces two entries.
    !theirs.is_empty() && replaced.count() as u64 > 2 * majority.version.since(committed)
}

/// The version up to which a majority has committed its tree.
fn committed(majority: &Claim) -> TreeVersion {
    majority.committed.min(answered(majority))
}

fn answered(majority: &Claim) -> TreeVersion {
    let offline = majority.lineage.offline;
    offline.map_or(majority.maybe_confirmed, |it| it.base)
}

/// The version from which a list of recent entries is complete.
fn listed_from(recent: &[(TreeVersion, u32)]) -> TreeVersion {
    let oldest = recent.iter().map(|(version, _)| *version).min();
    oldest
        .filter(|_| recent.len() >= RECENT_MAX)
        .unwrap_or_default()
}
