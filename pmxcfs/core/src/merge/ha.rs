//! HA's state is one thing: where the guests that it manages are, the manager's status and commands, and the manager's
//! lock. HA gives up on a guest whose file is not where its status says, so all of that comes from one side.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{
    Divergence,
    change::{OfflineChange, State},
    guests::{MovedGuest, Side},
    paths::{HA_COMMANDS, HA_LOCK, HA_STATUS, find},
    record::Version,
};
use crate::memdb::Tree;

/// The time of a lock cannot go back, so one that is this far ahead fails its holder's next refresh. A manager refreshes
/// its lock every 10 s, and retries for 6 s.
pub(super) const SUSPENSION_SECS: u32 = 30;

/// The guests that HA manages.
pub(super) fn managed(tree: &Tree) -> BTreeSet<u32> {
    let resources = tree.file(b"ha/resources.cfg").unwrap_or_default();
    let (mut ids, mut last) = (BTreeSet::new(), None);
    for line in String::from_utf8_lossy(&resources).lines() {
        if let Some(id) = line.strip_prefix("vm:").or(line.strip_prefix("ct:")) {
            last = id.trim().parse::<u32>().ok();
            ids.extend(last);
        } else if let Some(id) = last.filter(|_| line.split_whitespace().eq(["state", "ignored"])) {
            ids.remove(&id);
        }
    }
    ids
}

/// The side from which HA's state comes; `None` if the trees agree on where the `managed` guests are.
///
/// The first of these decides:
///
/// 1. the only side that has changed the status or those guests;
/// 2. the cluster, if it is a serving majority, or if one of those guests runs on the leader's side;
/// 3. this node, if one of them runs on its side;
/// 4. the side with the higher version.
pub(super) fn side(trees: &Divergence<'_>, managed: &BTreeSet<u32>) -> Option<Side> {
    let moved = managed.iter().filter_map(|id| MovedGuest::new(trees, *id));
    let (own, theirs): (Vec<_>, Vec<_>) = moved
        .filter_map(|guest| Some((guest.own, guest.theirs?)))
        .unzip();
    // After a takeover, all members of the majority put back their own changes.
    if own.is_empty() || trees.is_takeover() {
        return None;
    }
    let has_changed = |tree: &Tree, guests: &[Bytes], fork| {
        let paths = guests.iter().map(|path| &path[..]).chain([HA_STATUS]);
        paths
            .filter_map(|path| find(tree, path))
            .any(|entry| entry.changed() > fork)
    };
    if !trees.has_all_writes() || !has_changed(trees.own, &own, trees.fork) {
        return Some(Side::Cluster);
    }
    if !has_changed(trees.cluster, &theirs, trees.last_common()) {
        return Some(Side::Node);
    }
    let in_use = &trees.node.in_use;
    if in_use.has_serving_majority || !in_use.on_leader.is_disjoint(managed) {
        return Some(Side::Cluster);
    }
    if !in_use.on_own_side.is_disjoint(managed) || trees.own.version() > trees.cluster.version() {
        return Some(Side::Node);
    }
    Some(Side::Cluster)
}

/// Whether a change is one of the manager's own. Its temporary file would let it finish a save.
pub(super) fn is_managers(change: &OfflineChange) -> bool {
    change.path.starts_with(HA_STATUS) || change.path == HA_COMMANDS || change.path == HA_LOCK
}

/// The lock without which HA resets a node that has guests.
pub(super) fn agent_lock(node: &str) -> Bytes {
    format!("priv/lock/ha_agent_{node}_lock").into()
}

/// Takes the manager's lock. A manager reads its status only when it gets that lock, and then overwrites the file from
/// memory, so the lock has to change first.
///
/// The merge does not release it, but lets it expire. A manager that is waiting for it would get it at once, and go on
/// with the status that it has cached from before the merge.
pub(super) fn take_lock(now: u32) -> OfflineChange {
    OfflineChange {
        wanted: Version::Directory,
        is_unconditional: true,
        ..OfflineChange::deletion(HA_LOCK.into(), now)
    }
}

/// The changes that follow the guests if this node's status stands. A manager that runs here goes on undisturbed.
pub(super) fn replace_state(trees: &Divergence<'_>) -> Vec<OfflineChange> {
    let own_version = |path: &'static [u8]| OfflineChange {
        expected: State::new(find(trees.cluster, path)),
        is_unconditional: path == HA_STATUS,
        ..OfflineChange::overruling(trees.own, &path.into(), trees.node.now)
    };
    [HA_STATUS, HA_COMMANDS].map(own_version).into()
}

/// The changes that follow the guests if neither status is right. The next manager builds one from the files, even if it is the one on this node.
pub(super) fn delete_state(now: u32) -> Vec<OfflineChange> {
    let status = OfflineChange {
        is_unconditional: true,
        ..OfflineChange::deletion(HA_STATUS.into(), now)
    };
    let lock = OfflineChange {
        is_unconditional: false,
        is_suspension: true,
        ..take_lock(now)
    };
    vec![status, lock]
}
