//! The state of all shared services on all nodes, from the records and reports in the tree.

use std::path::{Path, PathBuf};

use anyhow::Result;
use corosync_os::text::ShellCommand;
use serde::Serialize;
use serde_json::Value;

use super::{
    cluster::{Cluster, Mounted},
    last_deploy::{Failure, LastDeploy},
    members::Presence,
    plan::Turns,
    record::{self, Record, Records, Report, Reported},
    revision::pointer::Pointer,
    source::{self, Source},
    turn_locks::watch_of,
};

/// How a node stands with the present files of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "&str")]
pub(super) enum State {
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
pub(super) struct ServiceView {
    pub(super) service: String,
    pub(super) nodes: Vec<NodeView>,
    /// Missing for a share that is edited in the mount.
    pub(super) deploy: Option<Pointer>,
    pub(super) failed_deploy: Option<FailedDeploy>,
}

/// The last deploy, if it has failed.
#[derive(Debug, Serialize)]
pub(super) struct FailedDeploy {
    pub(super) deploy: Pointer,
    #[serde(flatten)]
    pub(super) failure: Failure,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct NodeView {
    pub(super) node: String,
    pub(super) state: State,
    pub(super) has_present_files: bool,
    /// For people; empty if the state says it all.
    pub(super) detail: String,
    pub(super) copy: Option<PathBuf>,
    pub(super) has_check: bool,
}

/// What the tree says about one service.
pub(super) struct Snapshot {
    service: String,
    pub(super) turns: Turns,
    is_locked: bool,
    /// Each member, with its report.
    nodes: Vec<(String, Presence, Option<Report>)>,
}

impl Snapshot {
    pub(super) fn read(cluster: &dyn Cluster, service: &str) -> Result<Self> {
        let (records, members) = (Records::new(service), cluster.members()?);
        // A turn may begin or end while the records are read.
        let was_locked = cluster.is_locked(service);
        let turns = read_turns(cluster, service)?;
        let mut nodes = Vec::new();
        for node in members.names() {
            let report = record::read(cluster, &records.report(node))?;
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
    pub(super) fn view(&self, cluster: &dyn Cluster) -> Result<ServiceView> {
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

    pub(super) fn view_of(&self, files: &str) -> ServiceView {
        let view = |(node, presence, report): &(String, Presence, Option<Report>)| {
            let (state, detail) = self.judge(node, *presence, report.as_ref(), files);
            let report = report.clone().unwrap_or_default();
            NodeView {
                node: node.clone(),
                state,
                has_present_files: report.files.as_deref() == Some(files)
                    && report.edited.is_none(),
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
    pub(super) fn reports(&self) -> impl Iterator<Item = (&str, &Report)> {
        let reports = self
            .nodes
            .iter()
            .filter_map(|(node, _, report)| Some((&**node, report.as_ref()?)));
        reports.filter(|(_, report)| report.state != Reported::Nothing)
    }

    fn judge(
        &self,
        node: &str,
        presence: Presence,
        report: Option<&Report>,
        files: &str,
    ) -> (State, String) {
        let [failed, begun] = [&self.turns.failed, &self.turns.begun]
            .map(|record| record.as_ref().filter(|record| record.node == node));
        let is_connected = presence == Presence::Connected;
        if begun.is_some() && is_connected && self.is_locked {
            return (State::InTurn, String::new());
        }
        if let Some(failed) = failed.filter(|failed| failed.files == files) {
            return (State::Failed, failed.why.clone());
        }
        if begun.is_some_and(|begun| begun.files == files) {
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
            Reported::Blocked => (State::Blocked, report.detail.clone()),
            // It is about to clear its record.
            _ if failed.is_some() || begun.is_some() => (State::Waiting, String::new()),
            _ if report.files.as_deref() == Some(files) && report.edited.is_some() => {
                (State::Edited, edit_sentence(report))
            }
            Reported::Down => (State::Down, format!("{} is down", report.detail)),
            Reported::Stopped => (State::Stopped, String::new()),
            Reported::Up if report.files.as_deref() == Some(files) => {
                (State::Current, String::new())
            }
            Reported::Up => (State::Waiting, String::new()),
        };
        (state, detail)
    }

    pub(super) fn problems(&self, cluster: &dyn Cluster) -> Vec<ServiceProblem> {
        let service = &self.service;
        let retry = ShellCommand::new("pmxcfs shares retry").arg(service);
        let problem = |node: &str, title: String, what: String, remedy: String| ServiceProblem {
            service: service.clone(),
            node: node.to_owned(),
            title,
            what,
            remedy,
        };
        let mut problems = Vec::new();
        if let Some(stopped) = self.stopped(cluster) {
            let title = format!("The rollout of {service} has stopped");
            problems.push(problem(&stopped.node, title, stopped.what, stopped.remedy));
        }
        for (node, presence, report) in &self.nodes {
            let is_connected = *presence == Presence::Connected;
            let has_begun = self
                .turns
                .begun
                .as_ref()
                .is_some_and(|begun| begun.node == *node);
            let report = report.as_ref().filter(|_| is_connected);
            if has_begun && !(is_connected && self.is_locked) {
                problems.push(problem(
                    node,
                    format!("The rollout of {service} is unfinished"),
                    format!("{node} has not finished its turn for {service}, so no other node takes those files"),
                    format!("bring {node} and its watch back; if the files are right, {retry} continues without it"),
                ));
            } else if let Some(report) = report.filter(|report| report.state == Reported::Down) {
                let log = ShellCommand::new("journalctl -u").arg(&report.detail);
                problems.push(problem(
                    node,
                    format!("The service {service} is down on {node}"),
                    format!(
                        "{} is down on {node}, although nobody has stopped it",
                        report.detail
                    ),
                    format!("{log} there says why; correct that, and start it"),
                ));
            } else if report.is_some_and(|report| report.state == Reported::Unwatched) {
                let start = ShellCommand::new("systemctl start").arg(watch_of(service));
                let unshare = ShellCommand::new("pmxcfs unshare").arg(service);
                problems.push(problem(
                    node,
                    format!("The service {service} is not watched on {node}"),
                    format!(
                        "{} is not running on {node}, so no change reaches {service} there",
                        watch_of(service)
                    ),
                    format!("run {start} there, or {unshare}"),
                ));
            } else if let Some(report) = report.filter(|report| report.edited.is_some()) {
                problems.push(problem(
                    node,
                    format!("The copy of {service} was edited on {node}"),
                    format!("on {node}, {}", edit_sentence(report)),
                    format!(
                        "{}, or run {retry} to restore the copy",
                        how_to_change(cluster, service)
                    ),
                ));
            }
        }
        problems
    }

    fn stopped(&self, cluster: &dyn Cluster) -> Option<StoppedRollout> {
        let failed = self
            .turns
            .failed
            .as_ref()
            .filter(|failed| !failed.is_retry())?;
        let Record { node, why, .. } = failed;
        let directory = cluster.shared(&self.service);
        let undo = match failed.good_before {
            Some(version) => {
                let mut paths =
                    Vec::from_iter(failed.changed.keys().map(|path| directory.join(path)));
                if paths.is_empty() {
                    paths.push(directory);
                }
                let restore = |path| {
                    let restore = ShellCommand::new("pmxcfs history restore").arg(path);
                    restore
                        .words("--delete --before")
                        .arg(version.to_string())
                        .to_string()
                };
                format!(
                    "undo the change with {}",
                    Vec::from_iter(paths.into_iter().map(restore)).join(" and ")
                )
            }
            None => {
                let list = ShellCommand::new("pmxcfs history").arg(directory);
                format!("restore a version that {list} lists")
            }
        };
        let retry = ShellCommand::new("pmxcfs shares retry").arg(&self.service);
        Some(StoppedRollout {
            node: node.clone(),
            what: format!("{}: {why}", stop_sentence(&self.service, node)),
            remedy: format!(
                "correct the files, or {undo}; if they are right, repair {node} and run {retry}"
            ),
        })
    }
}

fn how_to_change(cluster: &dyn Cluster, service: &str) -> String {
    match cluster.shared(service) {
        shared if shared.is_file() => "deploy that change".to_owned(),
        shared => format!("make that change in '{}'", shared.display()),
    }
}

fn edit_sentence(report: &Report) -> String {
    format!(
        "'{}' is not as the last turn has left it",
        report.edited.as_deref().unwrap_or_default()
    )
}

/// The two records of a rollout. A failure counts as retried once a share has changed that was beside it.
pub(super) fn read_turns(cluster: &dyn Cluster, service: &str) -> Result<Turns> {
    let records = Records::new(service);
    // In this order, a turn that is just failing is seen in at least one record.
    let begun = record::read(cluster, &records.begun)?;
    let mut failed = record::read::<Record>(cluster, &records.failed)?;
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

pub(super) fn stop_sentence(service: &str, node: &str) -> String {
    format!("the rollout of {service} has stopped on {node}")
}

pub(super) fn all_snapshots(cluster: &dyn Cluster) -> Result<Vec<Snapshot>> {
    let services = Records::services(cluster)?;
    services
        .iter()
        .map(|service| Snapshot::read(cluster, service))
        .collect()
}

/// The services that at least one member shares.
pub(super) fn all_views(cluster: &dyn Cluster) -> Result<Vec<ServiceView>> {
    let views = all_snapshots(cluster)?
        .into_iter()
        .map(|snapshot| snapshot.view(cluster));
    let mut views = views.collect::<Result<Vec<_>>>()?;
    views.retain(ServiceView::is_shared);
    Ok(views)
}

impl ServiceView {
    pub(super) fn is_shared(&self) -> bool {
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

/// A change of a service's files that `pmxcfs-watch@` has not brought to all nodes, because it has failed on one.
struct StoppedRollout {
    /// The node on which it has failed.
    node: String,
    /// What has happened, with the output of the check.
    what: String,
    /// What to do about it.
    remedy: String,
}

/// A rollout that has stopped or is unfinished, a service that is down or not watched, or a copy that was edited.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServiceProblem {
    /// The name of the service.
    pub service: String,
    /// The node that has the problem.
    pub node: String,
    /// A few words, which stay the same for as long as it lasts.
    pub title: String,
    /// What has happened. It can contain the output of a check.
    pub what: String,
    /// What to do about it.
    pub remedy: String,
}

/// Lists the problems of the shared services, on any node.
///
/// # Errors
/// If the caller is not root, or the tree is not mounted or cannot be read.
pub fn service_problems(mountpoint: &Path) -> Result<Vec<ServiceProblem>> {
    let cluster = Mounted::new(mountpoint);
    let all = all_snapshots(&cluster)?;
    Ok(all
        .iter()
        .flat_map(|snapshot| snapshot.problems(&cluster))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::{
        Presence::{Away, Connected},
        Reported::{Down, Up},
        *,
    };

    /// Node n1 while the present files have the digest `new`.
    fn snapshot(presence: Presence, report: Option<(Reported, &str)>) -> Snapshot {
        let report = report.map(|(state, files)| Report {
            state,
            files: Some(files.to_owned()),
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
            files: files.to_owned(),
            ..Record::default()
        })
    }

    fn state(snapshot: &Snapshot) -> State {
        snapshot.view_of("new").nodes[0].state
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
