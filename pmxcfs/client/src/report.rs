//! The file in which the daemon tells other programs how it runs, and how the daemons of the other nodes do.
//!
//! Invariant: the keys stay. During an upgrade, the reader and the daemon are of different releases, so unknown keys are
//! ignored, and missing ones have their defaults.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

/// The name of the file in the run-time directory. Proxmox VE's daemon writes none, and leaves that of its predecessor.
pub const FILE: &str = "replication.json";

/// The file of the daemon that serves the default mount point.
#[must_use]
pub fn usual_file() -> PathBuf {
    Path::new(crate::runtime::USUAL).join(FILE)
}

/// The state of replication on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Report {
    /// The process of the daemon. The report is outdated once that has exited.
    pub pid: u32,
    /// `cluster`, `local` or `standalone`.
    pub mode: Option<String>,
    /// Members with the daemon of Proxmox VE.
    pub limited_by: Vec<String>,
    /// The nodes whose daemons are too old to be members together with this one.
    pub too_old: Vec<String>,
    /// Whether this node has left the cluster to those daemons, rather than turned them away. `read_only` then says so.
    pub stays_out: bool,
    /// Whether changes are made without a majority of the copies.
    pub offline: bool,
    /// Offline changes that wait on this node.
    pub unmerged: usize,
    /// Why the cluster does not accept this node's database.
    pub refused: Option<String>,
    /// Why this node accepts no changes.
    pub read_only: Option<String>,
    /// The nodes that may have changes which this one has missed. It is read-only until it has synchronized with them.
    pub waits_for: Vec<String>,
    /// Why changes are confirmed in the ring instead of directly.
    pub ring_only: Option<String>,
    /// `refused`, `read_only` and `ring_only` in their parts.
    pub problems: Problems,
    /// While this node is read-only for a synchronization: a number that rises as that makes progress.
    pub progress: Option<u64>,
    /// The daemons of all nodes.
    pub nodes: Vec<Node>,
}

/// The problems of this node. Each field belongs to the message of the same name in [`Report`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Problems {
    /// Why the cluster does not accept this node's database.
    pub refused: Option<Problem>,
    /// Why this node is read-only.
    pub read_only: Option<Problem>,
    /// Why changes are confirmed in the ring.
    pub ring_only: Option<Problem>,
}

/// A problem, and how to fix it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Problem {
    /// What is wrong.
    pub cause: String,
    /// What the admin can do, if the daemon knows.
    pub remedy: Option<String>,
}

/// The daemon of a node, as that of this node sees it. Proxmox VE's tells nothing about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Node {
    /// The name of the node.
    pub name: String,
    /// Its ID.
    pub id: u32,
    /// Whether it runs and is connected to this one.
    pub mounted: bool,
    /// Whether it accepts changes.
    pub writable: Option<bool>,
    /// Whether it has the tree of the cluster.
    pub in_sync: Option<bool>,
    /// Whether changes do not wait for it any longer.
    pub left_behind: bool,
    /// Whether it is silent, and all changes wait for it.
    pub awaited: bool,
    /// Why it accepts no changes, if not for lack of quorum.
    pub read_only: Option<String>,
    /// See [`Report::waits_for`].
    pub waits_for: Vec<String>,
    /// Its release, if it has announced one.
    pub version: Option<String>,
    /// Whether it has announced that it keeps the access rules.
    pub keeps_rules: Option<bool>,
    /// Whether it records who has worked last, and waits if that was not its node. The commands of release 0.1.7 read this.
    pub keeps_record: Option<bool>,
    /// The programs on its node that read `corosync.conf`.
    pub programs: String,
    /// The version of Proxmox VE on its node, as last announced.
    pub proxmox_ve: Option<String>,
    /// When it was last connected, in seconds since 1970; none while it is.
    pub last_seen: Option<u64>,
    /// The guests that run on its node, and are misplaced there or on another node.
    pub guests: Vec<RunningGuest>,
}

/// A guest that runs on a node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct RunningGuest {
    /// Its VMID.
    pub id: u32,
    /// As in `.vmlist`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The path of its configuration in the tree.
    pub file: Option<String>,
}

impl Report {
    /// `None` if the file is missing or is no report. Its daemon may have exited: see [`Report::pid`].
    #[must_use]
    pub fn read(file: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(file).ok()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A report with all keys of release 0.1.7, none of which has its default.
    fn released() -> Value {
        json!({
            "pid": 7, "mode": "cluster", "limited_by": ["n3"], "offline": true, "unmerged": 2,
            "refused": "a", "read_only": "b", "ring_only": "c", "waits_for": ["n1"], "too_old": ["n4"],
            "nodes": [{
                "name": "n2", "id": 2, "mounted": true, "writable": false, "in_sync": true,
                "left_behind": true, "awaited": true, "read_only": "d", "version": "0.1.7",
                "keeps_rules": true, "keeps_record": true, "waits_for": ["n1"],
                "programs": "proxmox-ve=yes", "last_seen": 9,
                "guests": [{"id": 100, "type": "qemu", "file": "nodes/n1/qemu-server/100.conf"}],
            }],
        })
    }

    #[test]
    fn keys_of_the_last_release_are_read_and_written() {
        let mut released = released();
        let report: Report = serde_json::from_value(released.clone()).unwrap();
        let mut written = json!(report);
        let nodes = [&mut released, &mut written].map(|it| it["nodes"].take()[0].take());
        for (released, written) in [(&released, &written), (&nodes[0], &nodes[1])] {
            for (key, value) in released.as_object().unwrap() {
                assert_eq!(written.get(key), Some(value), "{key}");
            }
        }
    }
}
