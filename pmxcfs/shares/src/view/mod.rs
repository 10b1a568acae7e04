//! The state of all shared services on all nodes, from the records and reports in the tree.

pub(crate) mod problems;

use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::Serialize;
use serde_json::Value;

use crate::{
    cluster::{Cluster, Mounted, locks::watch_of, members::Presence},
    files::Digest,
    records::{
        Record, Records, Report, Reported, Turns,
        last_deploy::{Failure, LastDeploy},
        pointer::Pointer,
    },
    source::{self, Source},
};

/// The exit code for a rollout that has stopped, or has left a node in need of an admin.
pub(crate) const EXIT_STOPPED: u8 = 1;

/// How a node stands with the current files of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "&str")]
pub(crate) enum State {
    Current,
    Waiting,
    InTurn,
    Unfinished,
    Failed,
    Down,
    Edited,
    Blocked,
    Stopped,
    Unwatched,
    Offline,
    NotShared,
}

impl From<State> for &str {
    fn from(state: State) -> Self {
        match state {
            State::Current => "current",
            State::Waiting => "waiting",
            State::InTurn => "in-turn",
            State::Unfinished => "unfinished",
            State::Failed => "failed",
            State::Down => "down",
            State::Edited => "edited",
            State::Blocked => "blocked",
            State::Stopped => "stopped",
            State::Unwatched => "unwatched",
            State::Offline => "offline",
            State::NotShared => "not-shared",
        }
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct ServiceView {
    pub(crate) service: String,
    pub(crate) nodes: Vec<NodeView>,
    /// Missing for a share that is edited in the mount.
    pub(crate) deploy: Option<Pointer>,
    pub(crate) failed_deploy: Option<FailedDeploy>,
}

/// The last deploy, if it has failed.
#[derive(Debug, Serialize)]
pub(crate) struct FailedDeploy {
    pub(crate) deploy: Pointer,
    #[serde(flatten)]
    pub(crate) failure: Failure,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct NodeView {
    pub(crate) node: String,
    pub(crate) state: State,
    pub(crate) has_present_files: bool,
    /// For people; empty if the state says it all.
    pub(crate) detail: String,
    pub(crate) copy: Option<PathBuf>,
    pub(crate) has_check: bool,
}

/// What the tree says about one service.
pub(crate) struct Snapshot {
    service: String,
    pub(crate) turns: Turns,
    is_locked: bool,
    /// Each member, with its report.
    nodes: Vec<(String, Presence, Option<Report>)>,
}

impl Snapshot {
    pub(crate) fn read(cluster: &dyn Cluster, service: &str) -> Result<Self> {
        let (records, members) = (Records::new(service), cluster.members()?);
        // A turn may begin or end while the records are read.
        let was_locked = cluster.is_locked(service);
        let turns = read_turns(cluster, service)?;
        let mut nodes = Vec::new();
        for node in members.names() {
            let report = records.report(node).read(cluster)?;
            nodes.push((node.to_owned(), members.presence(node), report));
        }
        Ok(Self {
            service: service.to_owned(),
            turns,
            is_locked: was_locked || cluster.is_locked(service),
            nodes,
        })
    }

    /// Reads all files of a shared directory, for their digest.
    pub(crate) fn view(&self, cluster: &dyn Cluster) -> Result<ServiceView> {
        let source = Source::find(cluster, &self.service)?;
        let failed = |last: LastDeploy| {
            Some(FailedDeploy {
                deploy: last.pointer,
                failure: last.failure?,
            })
        };
        Ok(ServiceView {
            deploy: source.pointer().cloned(),
            failed_deploy: LastDeploy::read(cluster, &self.service)?.and_then(failed),
            ..self.view_of(&source.digest(&self.service)?)
        })
    }

    pub(crate) fn view_of(&self, files: &Digest) -> ServiceView {
        let view = |(node, presence, report): &(String, Presence, Option<Report>)| {
            let (state, detail) = self.judge(node, *presence, report.as_ref(), files);
            let report = report.clone().unwrap_or_default();
            NodeView {
                node: node.clone(),
                state,
                has_present_files: report.files.as_ref() == Some(files) && report.edited.is_none(),
                detail,
                copy: report.copy,
                has_check: report.has_check,
            }
        };
        ServiceView {
            service: self.service.clone(),
            nodes: self.nodes.iter().map(view).collect(),
            deploy: None,
            failed_deploy: None,
        }
    }

    /// The report of each member that follows the share, online or not.
    pub(crate) fn reports(&self) -> impl Iterator<Item = (&str, &Report)> {
        let reports = self
            .nodes
            .iter()
            .filter_map(|(node, _, report)| Some((&**node, report.as_ref()?)));
        reports.filter(|(_, report)| report.state != Reported::Nothing)
    }

    pub(crate) fn connected_reports(&self) -> impl Iterator<Item = (&str, &Report)> {
        let is_connected = |node: &str| {
            self.nodes
                .iter()
                .any(|it| it.0 == node && it.1 == Presence::Connected)
        };
        self.reports().filter(move |(node, _)| is_connected(node))
    }

    fn judge(
        &self,
        node: &str,
        presence: Presence,
        report: Option<&Report>,
        files: &Digest,
    ) -> (State, String) {
        let [failed, begun] = [&self.turns.failed, &self.turns.begun]
            .map(|record| record.as_ref().filter(|record| record.node == node));
        let is_connected = presence == Presence::Connected;
        if begun.is_some() && is_connected && self.is_locked {
            return (State::InTurn, String::new());
        }
        if let Some(failed) = failed.filter(|failed| failed.files == *files) {
            return (State::Failed, failed.why.clone());
        }
        if begun.is_some_and(|begun| begun.files == *files) {
            return (
                State::Unfinished,
                "no other node follows until it has tried again".to_owned(),
            );
        }
        let Some(report) = report else {
            return (State::NotShared, String::new());
        };
        let (state, detail) = match report.state {
            Reported::Nothing => (State::NotShared, String::new()),
            _ if !is_connected => (State::Offline, String::new()),
            Reported::Unwatched => (
                State::Unwatched,
                format!("{} is not running", watch_of(&self.service)),
            ),
            Reported::Blocked | Reported::Unknown => (State::Blocked, blockage(report)),
            // It is about to clear its record.
            _ if failed.is_some() || begun.is_some() => (State::Waiting, String::new()),
            _ if report.files.as_ref() == Some(files) && report.edited.is_some() => {
                (State::Edited, edit_sentence(report))
            }
            Reported::Down => (State::Down, format!("{} is down", report.detail)),
            Reported::Stopped => (State::Stopped, String::new()),
            Reported::Up if report.files.as_ref() == Some(files) => (State::Current, String::new()),
            Reported::Up => (State::Waiting, String::new()),
        };
        (state, detail)
    }
}

fn blockage(report: &Report) -> String {
    match report.state {
        Reported::Unknown => "it reports a state of a later release".to_owned(),
        _ => report.detail.clone(),
    }
}

fn edit_sentence(report: &Report) -> String {
    format!(
        "'{}' is not as the last turn has left it",
        report.edited.as_deref().unwrap_or_default()
    )
}

/// The two records of a rollout. A failure counts as retried once a share has changed that was beside it.
pub(crate) fn read_turns(cluster: &dyn Cluster, service: &str) -> Result<Turns> {
    let records = Records::new(service);
    // In this order, a turn that is just failing is seen in at least one record.
    let begun = records.begun.read(cluster)?;
    let mut failed = records.failed.read(cluster)?;
    for (name, then) in failed
        .clone()
        .map(|failed| failed.beside)
        .unwrap_or_default()
    {
        if source::digest(cluster, &name)? != then {
            failed = failed.map(Record::into_retry);
        }
    }
    Ok(Turns { failed, begun })
}

pub(crate) fn stop_sentence(service: &str, node: &str) -> String {
    format!("the rollout of {service} has stopped on {node}")
}

pub(crate) fn all_snapshots(cluster: &dyn Cluster) -> Result<Vec<Snapshot>> {
    let services = Records::services(cluster)?;
    services
        .iter()
        .map(|service| Snapshot::read(cluster, service))
        .collect()
}

/// The services that at least one member shares.
pub(crate) fn all_views(cluster: &dyn Cluster) -> Result<Vec<ServiceView>> {
    let views = all_snapshots(cluster)?
        .into_iter()
        .map(|snapshot| snapshot.view(cluster));
    let mut views = views.collect::<Result<Vec<_>>>()?;
    views.retain(ServiceView::is_shared);
    Ok(views)
}

impl ServiceView {
    pub(crate) fn is_shared(&self) -> bool {
        self.nodes.iter().any(|node| node.state != State::NotShared)
    }
}

/// What `pmxcfs shares --json` prints.
///
/// # Errors
/// If the caller is not root, or the tree is not mounted or cannot be read.
pub fn shared_services(mountpoint: &Path) -> Result<Value> {
    Ok(serde_json::to_value(all_views(&Mounted::new(mountpoint))?)?)
}

/// The exit code, once the rollout has ended.
pub(crate) fn outcome(nodes: &[NodeView]) -> Option<u8> {
    let has = |state| nodes.iter().any(|node| node.state == state);
    if has(State::Failed) {
        Some(EXIT_STOPPED)
    } else if nodes.iter().any(NodeView::is_pending) {
        None
    } else if has(State::Down) || has(State::Edited) {
        Some(EXIT_STOPPED)
    } else {
        Some(0)
    }
}

impl NodeView {
    /// Whether the node has a turn left to take.
    fn is_pending(&self) -> bool {
        match self.state {
            State::Waiting | State::InTurn | State::Unfinished => true,
            State::Down | State::Stopped | State::Blocked | State::Unwatched => {
                !self.has_present_files
            }
            State::Current | State::Failed | State::Edited | State::Offline | State::NotShared => {
                false
            }
        }
    }
}

/// For whom a rollout that has not ended is waiting.
pub(crate) fn awaited(nodes: &[NodeView]) -> String {
    let pending = nodes.iter().filter(|node| node.is_pending());
    let pending =
        Vec::from_iter(pending.map(|it| format!("{} ({})", it.node, <&str>::from(it.state))));
    match pending.is_empty() {
        true => "this node to become writable".to_owned(),
        false => pending.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Presence::{Away, Connected},
        Reported::{Down, Up},
        *,
    };

    /// Node n1 while the current files have the digest `new`.
    fn snapshot(presence: Presence, report: Option<(Reported, &str)>) -> Snapshot {
        let report = report.map(|(state, files)| Report {
            state,
            files: Some(Digest::new(files)),
            ..Report::default()
        });
        Snapshot {
            service: "web".to_owned(),
            turns: Turns::default(),
            is_locked: false,
            nodes: vec![("n1".to_owned(), presence, report)],
        }
    }

    fn turn(files: &str) -> Option<Record> {
        Some(Record {
            node: "n1".to_owned(),
            files: Digest::new(files),
            ..Record::default()
        })
    }

    fn state(snapshot: &Snapshot) -> State {
        snapshot.view_of(&Digest::new("new")).nodes[0].state
    }

    #[test]
    fn state_follows_the_report() {
        for (presence, report, expected) in [
            (Connected, Some((Up, "new")), State::Current),
            (Connected, Some((Up, "old")), State::Waiting),
            (Connected, Some((Down, "new")), State::Down),
            (Away, Some((Down, "new")), State::Offline),
            (Away, None, State::NotShared),
        ] {
            assert_eq!(state(&snapshot(presence, report)), expected);
        }
    }

    #[test]
    fn stored_state_older_reads_as_not_shared() {
        let mut snapshot = snapshot(Connected, None);
        snapshot.nodes[0].2 = serde_json::from_str(r#"{"state":"older","files":null}"#).unwrap();
        assert_eq!(state(&snapshot), State::NotShared);
    }

    #[test]
    fn turn_is_unfinished_without_its_lock_or_its_node() {
        for (is_locked, presence, expected) in [
            (true, Connected, State::InTurn),
            (true, Away, State::Unfinished),
            (false, Connected, State::Unfinished),
        ] {
            let mut snapshot = snapshot(presence, Some((Up, "new")));
            snapshot.turns.begun = turn("new");
            snapshot.is_locked = is_locked;
            assert_eq!(state(&snapshot), expected);
        }
    }

    #[test]
    fn only_a_failure_on_the_present_files_counts() {
        for (failed_on, presence, expected) in [
            ("new", Away, State::Failed),
            ("old", Connected, State::Waiting),
            ("", Connected, State::Waiting),
        ] {
            let mut snapshot = snapshot(presence, Some((Down, "new")));
            snapshot.turns.failed = turn(failed_on);
            assert_eq!(state(&snapshot), expected);
        }
    }
}
