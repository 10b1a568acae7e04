//! What the health status says about the shared services.

use std::path::Path;

use anyhow::Result;
use corosync_os::text::ShellCommand;

use super::{Snapshot, all_snapshots, blockage, edit_sentence, stop_sentence};
use crate::{
    cluster::{Cluster, Mounted, locks::watch_of, members::Presence},
    records::{Record, Report, Reported},
    source::Kind,
};

/// A rollout that has stopped or is unfinished, a service that is down, blocked or not watched, or a copy that was edited.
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

/// A change of a service's files that `pmxcfs-watch@` has not brought to all nodes, because it has failed on one.
struct StoppedRollout {
    /// The node on which it has failed.
    node: String,
    /// What has happened, with the output of the check.
    what: String,
    /// What to do about it.
    remedy: String,
}

impl Snapshot {
    pub(crate) fn problems(&self, cluster: &dyn Cluster) -> Vec<ServiceProblem> {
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
                    format!("bring {node} and its rollout service back; if the files are right, {retry} continues without it"),
                ));
            } else if let Some([title, what, remedy]) =
                report.and_then(|it| self.trouble(cluster, node, it))
            {
                problems.push(problem(node, title, what, remedy));
            }
        }
        problems
    }

    /// The title, the description and the remedy, unless the report of a node is known to be fine.
    fn trouble(&self, cluster: &dyn Cluster, node: &str, report: &Report) -> Option<[String; 3]> {
        let (service, watch) = (&self.service, watch_of(&self.service));
        let unshare = ShellCommand::new("pmxcfs unshare").arg(service);
        Some(match report.state {
            Reported::Up | Reported::Stopped | Reported::Nothing if report.edited.is_none() => {
                return None;
            }
            Reported::Up | Reported::Stopped | Reported::Nothing => {
                let (shared, retry) = (
                    cluster.shared(service),
                    ShellCommand::new("pmxcfs shares retry").arg(service),
                );
                let change = Kind::find(&shared, true).how_to_change(&shared);
                [
                    format!("The copy of {service} was edited on {node}"),
                    format!("on {node}, {}", edit_sentence(report)),
                    format!("{change}, or run {retry} to restore the copy"),
                ]
            }
            Reported::Down => [
                format!("The service {service} is down on {node}"),
                format!(
                    "{} is down on {node}, although nobody has stopped it",
                    report.detail
                ),
                format!(
                    "{} there says why; correct that, and start it",
                    ShellCommand::new("journalctl -u").arg(&report.detail)
                ),
            ],
            Reported::Unwatched => [
                format!("The service {service} is not watched on {node}"),
                format!("{watch} is not running on {node}, so no change reaches {service} there"),
                format!(
                    "run {} there, or {unshare}",
                    ShellCommand::new("systemctl start").arg(&watch)
                ),
            ],
            Reported::Blocked | Reported::Unknown => [
                format!("The service {service} is blocked on {node}"),
                format!(
                    "no change reaches {service} on {node}: {}",
                    blockage(report)
                ),
                format!("correct that, or run {unshare} there"),
            ],
        })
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
            _ if failed.files.is_revision() => {
                format!(
                    "undo the deploy with {}",
                    ShellCommand::new("pmxcfs deploys undo").arg(&self.service)
                )
            }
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
