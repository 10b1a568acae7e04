//! What became of the changes that a node made away from its cluster.

use std::fs;
use std::io::ErrorKind;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use crate::Host;
use crate::cluster::{Cluster, SYNC_DEADLINE};
use crate::compare::equal_trees;
use crate::daemon::{MOUNT_POINT, binary};
use crate::wait::eventually_ok;

/// Directory of the conflicts in the tree.
pub const DIRECTORY: &str = "priv/conflicts";
/// Where the daemon reports the state of its replication. Other implementations do not.
pub const STATE: &str = "/run/pve-cluster/replication.json";

/// A change that was not applied.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Conflict {
    /// Path in the tree.
    pub path: String,
    /// What was written; `None` for a deletion or a directory.
    pub content: Option<String>,
}

/// The open conflicts in the tree of a host, sorted.
///
/// # Errors
/// If they cannot be read, or `pmxcfs conflicts` does not list one of them.
pub fn open(host: &Host) -> Result<Vec<Conflict>> {
    let entries = match fs::read_dir(host.path(MOUNT_POINT).join(DIRECTORY)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let listed = host.sh(&format!("{} conflicts --json", binary()?.display()))?;
    let listed = listed.stdout;
    let mut conflicts = Vec::new();
    for entry in entries {
        let file = entry?.path();
        if file.extension().is_none() {
            let text = fs::read_to_string(&file)?;
            let path = text.lines().find_map(|line| line.strip_prefix("path: "));
            let path = path.with_context(|| format!("no path in {}", file.display()))?;
            ensure!(listed.contains(path), "'{path}' is not listed: {listed}");
            conflicts.push(Conflict {
                path: path.to_owned(),
                content: fs::read_to_string(file.with_extension("data")).ok(),
            });
        }
    }
    conflicts.sort();
    Ok(conflicts)
}

/// Waits until all nodes are in sync, have nothing left to merge, and show the same tree.
///
/// # Errors
/// If that takes too long.
pub fn await_merged(cluster: &Cluster) -> Result<()> {
    cluster.await_in_sync()?;
    eventually_ok(SYNC_DEADLINE, "the end of the merge", || {
        for host in cluster.lab.hosts() {
            if let Ok(text) = fs::read_to_string(host.path(STATE)) {
                let state: Value = serde_json::from_str(&text)?;
                let is_done = |key| [json!(0), json!(false), Value::Null].contains(&state[key]);
                let name = host.name();
                ensure!(is_done("offline") && is_done("unmerged"), "{name}: {text}");
            }
        }
        equal_trees(&cluster.roots())
    })
}
