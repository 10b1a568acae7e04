//! What the nodes tell each other about a rollout, in `priv/pmxcfs-rollouts`.
//!
//! | file | says | written by |
//! |---|---|---|
//! | `NAME` | why the rollout has stopped | the holder of the lock |
//! | `NAME.tmp.0` | that a turn has begun. It is renamed to `NAME` or removed, so an unfinished turn leaves it behind | the holder of the lock |
//! | `NAME+NODE.tmp.0` | which files that node has. It is written as `NAME+NODE.tmp.2` first | that node |
//! | `NAME.tmp.2` | the digest of files that the admin has forced | the holder of the lock |
//! | `NAME.tmp.3`, `NAME.tmp.4` | a question of `knock`, and its answer | the holder of the lock, and the node that it asks |
//! | `NAME.tmp.5` | that a deploy is open or has failed; see `last_deploy` | the holder of the lock |
//! | `NAME.tmp.6` | nothing; it is about to be renamed to `NAME`, `NAME.tmp.5` or a pointer | the holder of the lock |
//! | `NAME.tmp.7` | the pointer of a first deploy, until the directory has made way for it | the holder of the lock |
//! | `NAME.tmp.8`, `NAME+NODE.tmp.1` | the question of a `survey`, and the answer of a node | the holder of the lock, and that node |
//!
//! The history ignores temporary files, so a rollout that works leaves nothing there.

pub(crate) mod history;
pub(crate) mod last_deploy;
pub(crate) mod pointer;
mod slot;
pub(crate) mod survey;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use anyhow::Result;
use pmxcfs_core::{
    memdb::{join, printable, split},
    merge::paths::is_temporary,
};
use serde::{Deserialize, Serialize};

use self::{
    history::History,
    last_deploy::LastDeploy,
    slot::Slot,
    survey::{Reply, Survey},
};
use crate::{
    cluster::{
        Cluster,
        members::{Members, Presence},
    },
    files::Digest,
};

const ROLLOUTS: &[u8] = pmxcfs_core::layout::ROLLOUTS.as_bytes();
const TEMPORARY: &str = ".tmp.0";

/// A turn that has begun or failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) node: String,
    /// The digest of the files.
    pub(crate) files: Digest,
    /// In the record of a turn that has begun, this is empty unless the turn is the second attempt.
    pub(crate) why: String,
    /// Just before this version of the tree, the files last worked.
    pub(crate) good_before: Option<u64>,
    /// The stamps of the units that the turn has left down.
    #[serde(default, rename = "felled")]
    pub(crate) left_down: Vec<String>,
    /// In a turn that has begun, the stamps that the running units get if they exit and systemd forgets them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) running: Vec<String>,
    /// The files that the failed change has touched, each with a mark of its content. Empty if that is not known.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) changed: BTreeMap<String, String>,
    /// The digests of the other shares with units in common. A change to one of them lets these files try again.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) beside: BTreeMap<String, Digest>,
    /// For a retry, the nodes to which it is passed on, because their copies were edited or their units are down.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) followers: Vec<String>,
}

impl Record {
    /// A retry is stored as a failure on other files than the present ones. Watches of all releases then begin anew,
    /// on the node of the record.
    pub(crate) fn into_retry(self) -> Self {
        Self {
            files: Digest::default(),
            why: "a retry was requested".to_owned(),
            ..self
        }
    }

    /// The retry that gives these nodes a turn, one after another. The node of the `last` turn goes first.
    pub(crate) fn retry(last: Option<Self>, mut nodes: Vec<String>) -> Option<Self> {
        let first = last.or_else(|| {
            Some(Self {
                node: nodes.first()?.clone(),
                ..Self::default()
            })
        })?;
        nodes.retain(|node| *node != first.node);
        Some(Self {
            followers: nodes,
            ..first.into_retry()
        })
    }

    pub(crate) fn is_retry(&self) -> bool {
        self.files == Digest::default()
    }

    pub(crate) fn names(&self, node: &str) -> bool {
        self.node == node || self.followers.iter().any(|follower| follower == node)
    }
}

/// The two records of a rollout.
#[derive(Clone, Debug, Default)]
pub(crate) struct Turns {
    pub(crate) failed: Option<Record>,
    pub(crate) begun: Option<Record>,
}

/// What a node's watch says about its service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    pub(crate) state: Reported,
    /// The digest of the files that the service has.
    pub(crate) files: Option<Digest>,
    /// Just before this version of the tree, it had those files.
    pub(crate) good_before: Option<u64>,
    /// The unit that is down, or what keeps the watch from its turn.
    pub(crate) detail: String,
    pub(crate) copy: Option<PathBuf>,
    pub(crate) has_check: bool,
    /// Whether the watch tries the SSH port of other nodes for them.
    pub(crate) knocks: bool,
    /// A file of the copy that is not as the last turn has left it.
    pub(crate) edited: Option<String>,
    /// Whether no unit is to run, so that a turn on this node cannot show whether files work.
    pub(crate) is_idle: bool,
    /// Whether the node has passed its turn because no unit was to run, and none has been started since. A node with
    /// a copy never passes.
    pub(crate) has_passed: bool,
    /// Always set, since release 0.1.7 refuses to deploy to a watch that does not report it.
    pub(crate) takes_deploys: bool,
    /// Always set. A watch that does not report it would move the host's excluded files aside, and finds no chunks.
    pub(crate) knows_rules: bool,
    pub(crate) answers_surveys: bool,
}

impl Report {
    /// Whether the node runs the service, or will do so in its turn.
    pub(crate) fn may_run(&self) -> bool {
        !self.is_idle
            && !self.has_passed
            && !matches!(self.state, Reported::Stopped | Reported::Nothing)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Reported {
    /// No unit runs, and none has failed.
    Stopped,
    Down,
    /// The watch cannot take turns until the admin has done something.
    Blocked,
    /// The watch has exited.
    Unwatched,
    /// Release 0.1.6 has stored this for a node whose watch wrote no reports. It says nothing about that node.
    #[serde(rename = "older")]
    Nothing,
    #[default]
    Up,
    /// A state of a later release.
    #[serde(other)]
    Unknown,
}

/// Asks another node to try this node's SSH port.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Question {
    /// The address is that of the member with this name, so a question cannot name any other host.
    pub(crate) node: String,
    pub(crate) peer: String,
    pub(crate) ports: Vec<u16>,
    /// Tells the answer from that to an earlier question.
    pub(crate) asked_at: Duration,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Answer {
    pub(crate) question: Question,
    pub(crate) is_open: bool,
}

/// The files of one service.
#[derive(Clone, Debug)]
pub(crate) struct Records {
    pub(crate) failed: Slot<Record>,
    pub(crate) begun: Slot<Record>,
}

impl Records {
    pub(crate) fn new(service: &str) -> Self {
        let failed = join(ROLLOUTS, service.as_bytes());
        Self {
            begun: Slot::new([&failed, TEMPORARY.as_bytes()].concat()),
            failed: Slot::new(failed),
        }
    }

    fn path(&self, ending: &str) -> Vec<u8> {
        [&self.failed.path, ending.as_bytes()].concat()
    }

    /// The services of which there is any record or report.
    pub(crate) fn services(cluster: &dyn Cluster) -> Result<BTreeSet<String>> {
        let service = |path: &Vec<u8>| {
            let name = printable(split(path).1);
            let name = name.strip_suffix(TEMPORARY).unwrap_or(&name);
            let service = name.split('+').next().unwrap_or(name);
            (!is_temporary(service.as_bytes())).then(|| service.to_owned())
        };
        Ok(cluster.list(ROLLOUTS)?.iter().filter_map(service).collect())
    }

    pub(crate) fn report(&self, node: &str) -> Slot<Report> {
        Slot::new(self.path(&format!("+{node}{TEMPORARY}")))
    }

    /// A command on the same node must not find the file empty, and conclude that the node does not share the service.
    pub(crate) fn write_report(
        &self,
        cluster: &dyn Cluster,
        node: &str,
        report: &Report,
    ) -> Result<()> {
        let slot = self.report(node);
        match slot.read(cluster)?.as_ref() == Some(report) {
            true => Ok(()),
            false => slot.replace(cluster, &self.path(&format!("+{node}.tmp.2")), report),
        }
    }

    /// Removes all that a node has told the others. The caller has the lock.
    pub(crate) fn withdraw(&self, cluster: &dyn Cluster, node: &str) -> Result<()> {
        self.clear_if(cluster, |record, _| record.node == node)?;
        self.report(node).remove(cluster)
    }

    pub(crate) fn question(&self) -> Slot<Question> {
        Slot::new(self.path(".tmp.3"))
    }

    pub(crate) fn answer(&self) -> Slot<Answer> {
        Slot::new(self.path(".tmp.4"))
    }

    pub(crate) fn last_deploy(&self) -> Slot<LastDeploy> {
        Slot::new(self.path(".tmp.5"))
    }

    pub(crate) fn draft(&self) -> Vec<u8> {
        self.path(".tmp.6")
    }

    pub(crate) fn first_pointer(&self) -> Vec<u8> {
        self.path(".tmp.7")
    }

    pub(crate) fn survey(&self) -> Slot<Survey> {
        Slot::new(self.path(".tmp.8"))
    }

    pub(crate) fn reply(&self, node: &str) -> Slot<Reply> {
        Slot::new(self.path(&format!("+{node}.tmp.1")))
    }

    /// It is next to the revisions, so a backup brings both back.
    pub(crate) fn history(&self) -> Slot<History> {
        let directory = join(
            pmxcfs_core::layout::REVISIONS.as_bytes(),
            split(&self.failed.path).1,
        );
        Slot::new([&directory[..], b"+deploys"].concat())
    }

    pub(crate) fn save_history(&self, cluster: &dyn Cluster, history: &History) -> Result<()> {
        let slot = self.history();
        slot.replace(
            cluster,
            &[&slot.path, TEMPORARY.as_bytes()].concat(),
            history,
        )
    }

    fn forced(&self) -> Vec<u8> {
        self.path(".tmp.2")
    }

    /// Notes that these files are meant, even if there are none, or if they close SSH.
    pub(crate) fn force(&self, cluster: &dyn Cluster, files: &Digest) -> Result<()> {
        cluster.write(&self.forced(), files.as_str().into())
    }

    /// Whether the admin has forced these files. A turn on others ends that, or an empty share would stay forced.
    pub(crate) fn take_force(&self, cluster: &dyn Cluster, files: &Digest) -> Result<bool> {
        let forced = cluster.read(&self.forced())?;
        if !forced.is_empty() && forced != files.as_str().as_bytes() {
            cluster.remove(&self.forced())?;
        }
        Ok(forced == files.as_str().as_bytes())
    }

    /// The reports of all members but one.
    pub(crate) fn reports_without(
        &self,
        cluster: &dyn Cluster,
        members: &Members,
        own: &str,
    ) -> Result<Vec<(String, Report)>> {
        let mut reports = Vec::new();
        for node in members.names().filter(|node| *node != own) {
            reports.extend(
                self.report(node)
                    .read(cluster)?
                    .map(|report| (node.to_owned(), report)),
            );
        }
        Ok(reports)
    }

    /// Removes the reports of nodes that have left, since another host may get their name.
    pub(crate) fn forget_removed(&self, cluster: &dyn Cluster, members: &Members) -> Result<()> {
        let start = self.path("+");
        for path in cluster.list(ROLLOUTS)? {
            let node = path
                .strip_prefix(&start[..])
                .and_then(|rest| rest.strip_suffix(TEMPORARY.as_bytes()));
            if node.is_some_and(|node| members.presence(&printable(node)) == Presence::Removed) {
                cluster.remove(&path)?;
            }
        }
        Ok(())
    }

    /// Notes that a turn begins. Returns a number that `--before` takes for the tree as it is.
    pub(crate) fn begin(&self, cluster: &dyn Cluster, record: &Record) -> Result<u64> {
        // The record of an unfinished turn must not be missing even for a moment.
        let new = Slot::new(self.path(".tmp.1"));
        new.remove(cluster)?;
        new.write(cluster, record)?;
        let version = cluster.version_after_creation(&new.path)?;
        cluster.rename(&new.path, &self.begun.path)?;
        Ok(version)
    }

    pub(crate) fn fail(&self, cluster: &dyn Cluster, record: &Record) -> Result<()> {
        self.failed.replace(cluster, &self.begun.path, record)
    }

    /// Removes both records after a turn that has worked. `before` is what they were when it began.
    pub(crate) fn clear(&self, cluster: &dyn Cluster, before: &Turns) -> Result<()> {
        self.end_failure(cluster, before.failed.as_ref())?;
        self.begun.remove(cluster)
    }

    /// Removes those of the two records that `is_obsolete` selects. It is also told which one is that of a failure.
    pub(crate) fn clear_if(
        &self,
        cluster: &dyn Cluster,
        is_obsolete: impl Fn(&Record, bool) -> bool,
    ) -> Result<()> {
        let begun = self.begun.read(cluster)?;
        if begun.is_some_and(|begun| is_obsolete(&begun, false)) {
            self.begun.remove(cluster)?;
        }
        match self.failed.read(cluster)? {
            Some(failed) if is_obsolete(&failed, true) => self.end_failure(cluster, Some(&failed)),
            _ => Ok(()),
        }
    }

    /// A retry is passed on in one step, so the rollout does not seem to have ended in between.
    fn end_failure(&self, cluster: &dyn Cluster, failed: Option<&Record>) -> Result<()> {
        match failed.and_then(|failed| Record::retry(None, failed.followers.clone())) {
            Some(next) => self.failed.replace(cluster, &self.draft(), &next),
            None => self.failed.remove(cluster),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn record_keeps_the_released_keys() {
        let stored = json!({
            "felled": ["a.service 12"], "files": "00ff", "good_before": 7, "node": "n1", "why": "line \"1\"\n",
        });
        let record: Record = serde_json::from_value(stored.clone()).unwrap();
        assert_eq!(record.left_down, ["a.service 12"]);
        assert_eq!(serde_json::to_value(record).unwrap(), stored);
        for other in [Value::Null, json!([]), json!({}), json!({"node": 1})] {
            serde_json::from_value::<Record>(other).unwrap_err();
        }
    }

    #[test]
    fn report_of_a_later_release_opens() {
        let report: Report =
            serde_json::from_str(r#"{"state":"new","files":"ff","more":1}"#).unwrap();
        assert_eq!(
            (report.state, report.files),
            (Reported::Unknown, Some(Digest::new("ff")))
        );
    }

    #[test]
    fn history_has_only_failures() {
        let records = Records::new("nginx");
        assert!(is_temporary(&records.begun.path) && is_temporary(&records.report("n1").path));
        assert!(!is_temporary(&records.failed.path));
    }
}
