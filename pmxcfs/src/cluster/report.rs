//! The file in which the daemon tells `pvecm` how it runs, and how the daemons of the other nodes do.
//!
//! Each daemon announces its state as a status key, which C daemons and older versions only store.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Write as _,
    path::Path,
    time::{Duration, Instant},
};

use bytes::Bytes;
use corosync_client::config::hazard::Programs;
use corosync_os::file::{self, Durability};
use pmxcfs_client::clock;
use pmxcfs_client::report::{Node, Problem, Problems, Report, RunningGuest};
use pmxcfs_core::{
    dcdb::commit::Summary,
    status::{NodeInfo, Status, kvstore::STATE_KEY},
};
use serde_json::{Value, json};

use super::{StatusService, misplaced::Sighting};

/// A writable node announces a synchronization only if it lasts longer than this. All members take part in it, and
/// their announcements would only slow it down.
const BRIEF: Duration = Duration::from_secs(5);

/// Keeps the file and the status key of a cluster member up to date.
#[derive(Debug, Default)]
pub(super) struct Reporter {
    written: Option<(Summary, Option<String>, Vec<Node>)>,
    /// Since when this node has been synchronizing.
    unsynced_since: Option<Instant>,
    /// What the last list of nodes was made from.
    sources: Option<Sources>,
    online: BTreeSet<u32>,
    /// The silent nodes for which all changes wait.
    awaited: Vec<u32>,
    /// When each node last left, in seconds since 1970.
    left_at: BTreeMap<u32, u64>,
}

/// The summary, the counter of the configuration and membership, and each node's [`announcements`].
type Sources = (Summary, u32, Vec<(Option<Bytes>, Option<String>)>);

impl Reporter {
    pub(super) fn set_awaited(&mut self, nodes: Vec<u32>) {
        if self.awaited != nodes {
            (self.awaited, self.sources) = (nodes, None);
        }
    }

    pub(super) fn has_written(&self, summary: &Summary, detour: Option<&str>) -> bool {
        (self.written.as_ref()).is_some_and(|it| it.0 == *summary && it.1.as_deref() == detour)
    }

    /// `detour`: why changes are confirmed in the ring. `guests`: those that run here and are misplaced on some node.
    pub(super) fn update(
        &mut self,
        path: &Path,
        summary: Summary,
        detour: Option<String>,
        programs: Programs,
        guests: Vec<RunningGuest>,
        status: &StatusService,
    ) {
        let own = status.lock().own().node;
        let now = clock::monotonic();
        self.unsynced_since = (!summary.is_synced).then(|| self.unsynced_since.unwrap_or(now));
        let is_synced = self
            .unsynced_since
            .is_none_or(|since| summary.is_writable && now < since + BRIEF);
        let announced = Summary {
            is_synced,
            ..summary.clone()
        };
        let state = own_state(&announced, own, programs, guests).to_string();
        if status
            .value(b"", STATE_KEY)
            .is_none_or(|known| known != state)
            && let Err(error) = status.set(STATE_KEY, state.into())
        {
            tracing::warn!("cannot announce the state of this node: {error}");
        }
        // After the state, without which the last release would take the key for a sign of Proxmox VE.
        if programs.lacks_proxmox_ve() {
            status.update_stand_in();
        }
        let dfsm = status.lock();
        let status = dfsm.app();
        let all = status.cluster().into_iter().flat_map(|it| &it.nodes);
        let sources = Some((
            summary.clone(),
            status.clinfo(),
            all.map(|it| announcements(status, &it.name)).collect(),
        ));
        if self.sources == sources && self.written.as_ref().is_some_and(|it| it.1 == detour) {
            return;
        }
        self.sources = sources;
        let nodes = self.nodes(&summary, own, status);
        drop(dfsm);
        let known = self
            .written
            .as_ref()
            .and_then(|(_, detour, _)| detour.as_ref());
        if let Some(why) = detour.as_ref().filter(|why| known != Some(why)) {
            tracing::warn!("changes are confirmed in the ring, which is slower: {why}");
        }
        let report = (summary, detour, nodes);
        if self.written.as_ref() != Some(&report) {
            let (summary, detour, nodes) = &report;
            write_report(path, "cluster", summary, detour.as_deref(), nodes);
            self.written = Some(report);
        }
    }

    fn nodes(&mut self, summary: &Summary, own: u32, status: &Status) -> Vec<Node> {
        let all = status.cluster().map_or(&[][..], |cluster| &cluster.nodes);
        let ids = all.iter().map(|node| node.id);
        let online: BTreeSet<u32> = ids.filter(|id| status.is_online(*id)).collect();
        let left = self.online.difference(&online);
        self.left_at
            .extend(left.map(|id| (*id, clock::unix_seconds())));
        self.online = online;
        let describe = |node: &NodeInfo| {
            let announced = status.value(&node.name, STATE_KEY).unwrap_or_default();
            let state: Value = serde_json::from_slice(&announced).unwrap_or_default();
            let is_online = self.online.contains(&node.id);
            let flag = |name| state[name].as_bool().filter(|_| is_online);
            // A disk that no caller waits for can hang without the other nodes noticing, so its node says so.
            let is_behind = is_online && summary.left_behind.contains(&node.id)
                || flag("left_behind") == Some(true);
            let is_unsynced = is_behind || is_online && node.id == own && !summary.is_synced;
            let text = |name| state[name].as_str().map(str::to_owned);
            let waits_for = serde_json::from_value(state["waits_for"].clone()).ok();
            let guests = Sighting::all_in(&state);
            let guests = guests.iter().filter(|_| is_online).map(Sighting::reported);
            Node {
                name: node.name.clone(),
                id: node.id,
                mounted: is_online,
                writable: flag("writable"),
                in_sync: is_unsynced.then_some(false).or(flag("in_sync")),
                left_behind: is_behind,
                awaited: self.awaited.contains(&node.id),
                read_only: text("read_only").filter(|_| is_online),
                waits_for: waits_for.filter(|_| is_online).unwrap_or_default(),
                version: text("version"),
                keeps_rules: Some(state["keeps_rules"] == true || node.id == own),
                keeps_record: Some(state["keeps_record"] == true || node.id == own),
                programs: programs_of(status, &node.name).to_string(),
                proxmox_ve: status.proxmox_ve_version(&node.name),
                last_seen: self.left_at.get(&node.id).copied().filter(|_| !is_online),
                guests: guests.collect(),
            }
        };
        all.iter().map(describe).collect()
    }
}

/// The state that a node has announced, and its version of Proxmox VE.
fn announcements(status: &Status, node: &str) -> (Option<Bytes>, Option<String>) {
    (
        status.value(node, STATE_KEY),
        status.proxmox_ve_version(node),
    )
}

/// What a node has announced about its programs that read `corosync.conf`. Next to a daemon that announces
/// nothing, Proxmox VE shows by a key that its statistics service sets.
pub(super) fn programs_of(status: &Status, node: &str) -> Programs {
    let (announced, version) = announcements(status, node);
    let state: Value = serde_json::from_slice(&announced.unwrap_or_default()).unwrap_or_default();
    let shown = version.map(|_| "proxmox-ve=yes");
    Programs::parse(state["programs"].as_str().or(shown).unwrap_or_default())
}

/// Whether the daemon of a node is connected, and writes [events](super::events) to the cluster log.
pub(super) fn logs_events(status: &Status, id: u32) -> bool {
    let mut nodes = status.cluster().into_iter().flat_map(|it| &it.nodes);
    let node = nodes.find(|node| node.id == id && status.is_online(id));
    let announced = node.and_then(|node| status.value(&node.name, STATE_KEY));
    serde_json::from_slice(&announced.unwrap_or_default())
        .is_ok_and(|state: Value| state["logs_events"] == true)
}

fn own_state(summary: &Summary, own: u32, programs: Programs, guests: Vec<RunningGuest>) -> Value {
    let mut state = json!({
        "programs": programs.to_string(),
        "logs_events": true,
        "keeps_rules": true,
        "keeps_record": true,
        "version": env!("CARGO_PKG_VERSION"),
        "writable": summary.is_writable,
        "in_sync": summary.is_synced && summary.read_only.is_none() && summary.refused.is_none(),
        "read_only": summary.refused.as_ref().or(summary.read_only.as_ref()),
        "left_behind": summary.left_behind.contains(&own),
    });
    if !summary.waits_for.is_empty() {
        state["waits_for"] = json!(summary.waits_for);
    }
    if !guests.is_empty() {
        state["guests"] = json!(guests);
    }
    state
}

/// The parts of one of this daemon's messages, which have the form `CAUSE` or `CAUSE; FIX`.
fn problem(message: &str) -> Problem {
    let parts = message.split_once("; ");
    Problem {
        cause: parts.map_or(message, |(cause, _)| cause).to_owned(),
        remedy: parts.map(|(_, remedy)| remedy.to_owned()),
    }
}

/// Replaces the file. `mode`: `cluster`, `local` or `standalone`.
pub(crate) fn write_report(
    path: &Path,
    mode: &str,
    summary: &Summary,
    detour: Option<&str>,
    nodes: &[Node],
) {
    let report = Report {
        pid: std::process::id(),
        mode: Some(mode.to_owned()),
        limited_by: summary.limited_by.clone(),
        too_old: summary.too_old.clone(),
        stays_out: summary.stays_out,
        offline: summary.is_offline,
        unmerged: summary.unmerged,
        refused: summary.refused.clone(),
        read_only: summary.read_only.clone(),
        waits_for: summary.waits_for.clone(),
        ring_only: detour.map(str::to_owned),
        problems: Problems {
            refused: summary.refused.as_deref().map(problem),
            read_only: summary.read_only.as_deref().map(problem),
            ring_only: detour.map(problem),
        },
        progress: summary.progress,
        nodes: nodes.to_vec(),
    };
    let (new, text) = (path.with_extension("new"), format!("{}\n", json!(report)));
    let fill = |file: &mut File| file.write_all(text.as_bytes());
    if let Err(error) = file::replace(path, &new, 0o666, Durability::Cached, fill) {
        tracing::warn!("cannot write '{}': {error}", path.display());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_has_messages_and_their_parts() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("report");
        let summary = Summary {
            refused: Some("a".to_owned()),
            read_only: Some("b; c; d".to_owned()),
            stays_out: true,
            ..Summary::default()
        };
        write_report(&path, "cluster", &summary, Some("e; f"), &[]);
        let report = Report::read(&path).unwrap();
        assert_eq!(report.read_only, summary.read_only);
        assert!(report.stays_out);
        let parts = json!({
            "refused": {"cause": "a", "remedy": null},
            "read_only": {"cause": "b", "remedy": "c; d"},
            "ring_only": {"cause": "e", "remedy": "f"},
        });
        assert_eq!(json!(report.problems), parts);
    }
}
