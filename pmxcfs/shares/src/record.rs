//! What the nodes tell each other about a rollout, in `priv/pmxcfs-rollouts`.
//!
//! | file | says | written by |
//! |---|---|---|
//! | `NAME` | why the rollout has stopped | the holder of the lock |
//! | `NAME.tmp.0` | that a turn has begun. It is renamed to `NAME` or removed, so an unfinished turn leaves it behind | the holder of the lock |
//! | `NAME+NODE.tmp.0` | which files that node has | that node |
//! | `NAME.tmp.2` | the digest of files that the admin has forced | the holder of the lock |
//! | `NAME.tmp.3`, `NAME.tmp.4` | a question of `knock`, and its answer | the holder of the lock, and the node that it asks |
//! | `NAME.tmp.5` | that a deploy is open or has failed; see `last_deploy` | the holder of the lock |
//! | `NAME.tmp.6` | nothing; it is about to be renamed to `NAME.tmp.5`, or to a pointer | the holder of the lock |
//! | `NAME.tmp.7` | the pointer of a first deploy, until the directory has made way for it | the holder of the lock |
//!
//! The history ignores temporary files, so a rollout that works leaves nothing there.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use anyhow::Result;
use pmxcfs_core::{
    memdb::{join, printable, split},
    merge::paths::is_temporary,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{
    cluster::Cluster,
    files::MORE,
    members::{Members, Presence},
};

const ROLLOUTS: &[u8] = pmxcfs_core::layout::ROLLOUTS.as_bytes();
const TEMPORARY: &str = ".tmp.0";
/// The second part of a digest is stored under a key of its own.
const MORE_FILES: &str = "more_files";

/// A turn that has begun or failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) node: String,
    /// The digest of the files.
    pub(super) files: String,
    /// In the record of a turn that has begun, this is empty unless the turn is the second attempt.
    pub(super) why: String,
    /// Just before this version of the tree, the files last worked.
    pub(super) good_before: Option<u64>,
    /// The stamps of the units that the turn has left down.
    #[serde(default, rename = "felled")]
    pub(super) left_down: Vec<String>,
    /// The files that the failed change has touched, each with a mark of its content. Empty if that is not known.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) changed: BTreeMap<String, String>,
    /// The digests of the other shares with units in common. A change to one of them lets these files try again.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) beside: BTreeMap<String, String>,
}

impl Record {
    /// A retry is stored as a failure on other files than the present ones. Watches of all releases then begin anew,
    /// on the node of the record.
    pub(super) fn into_retry(self) -> Self {
        Self {
            files: String::new(),
            why: "a retry was requested".to_owned(),
            ..self
        }
    }

    pub(super) fn is_retry(&self) -> bool {
        self.files.is_empty()
    }
}

/// What a node's watch says about its service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    pub(super) state: Reported,
    /// The digest of the files that the service has.
    pub(super) files: Option<String>,
    /// Just before this version of the tree, it had those files.
    pub(super) good_before: Option<u64>,
    /// The unit that is down, or what keeps the watch from its turn.
    pub(super) detail: String,
    pub(super) copy: Option<PathBuf>,
    pub(super) has_check: bool,
    /// Whether the watch tries the SSH port of other nodes for them.
    pub(super) knocks: bool,
    /// A file of the copy that is not as the last turn has left it.
    pub(super) edited: Option<String>,
    /// Whether no unit is to run, so that a turn on this node cannot show whether files work.
    pub(super) is_idle: bool,
    /// Whether the node has passed its turn because no unit was to run, and none has been started since. A node with
    /// a copy never passes.
    pub(super) has_passed: bool,
    /// Always set, since release 0.1.7 refuses to deploy to a watch that does not report it.
    pub(super) takes_deploys: bool,
}

impl Report {
    /// Whether the node runs the service, or will do so in its turn.
    pub(super) fn may_run(&self) -> bool {
        !self.is_idle
            && !self.has_passed
            && !matches!(self.state, Reported::Stopped | Reported::Nothing)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Reported {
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
    #[serde(other)]
    Up,
}

/// The files of one service.
#[derive(Clone, Debug)]
pub(super) struct Records {
    pub(super) failed: Vec<u8>,
    pub(super) begun: Vec<u8>,
}

impl Records {
    pub(super) fn new(service: &str) -> Self {
        let failed = join(ROLLOUTS, service.as_bytes());
        let begun = [&failed, TEMPORARY.as_bytes()].concat();
        Self { failed, begun }
    }

    /// The services of which there is any record or report.
    pub(super) fn services(cluster: &dyn Cluster) -> Result<BTreeSet<String>> {
        let service = |path: &Vec<u8>| {
            let name = printable(split(path).1);
            let name = name.strip_suffix(TEMPORARY).unwrap_or(&name);
            let service = name.split('+').next().unwrap_or(name);
            (!is_temporary(service.as_bytes())).then(|| service.to_owned())
        };
        Ok(cluster.list(ROLLOUTS)?.iter().filter_map(service).collect())
    }

    pub(super) fn report(&self, node: &str) -> Vec<u8> {
        [&self.failed, format!("+{node}{TEMPORARY}").as_bytes()].concat()
    }

    pub(super) fn question(&self) -> Vec<u8> {
        [&self.failed[..], b".tmp.3"].concat()
    }

    pub(super) fn answer(&self) -> Vec<u8> {
        [&self.failed[..], b".tmp.4"].concat()
    }

    pub(super) fn last_deploy(&self) -> Vec<u8> {
        [&self.failed[..], b".tmp.5"].concat()
    }

    pub(super) fn draft(&self) -> Vec<u8> {
        [&self.failed[..], b".tmp.6"].concat()
    }

    pub(super) fn first_pointer(&self) -> Vec<u8> {
        [&self.failed[..], b".tmp.7"].concat()
    }

    fn forced(&self) -> Vec<u8> {
        [&self.failed[..], b".tmp.2"].concat()
    }

    /// Notes that these files are meant, even if there are none, or if they close SSH.
    pub(super) fn force(&self, cluster: &dyn Cluster, files: &str) -> Result<()> {
        cluster.write(&self.forced(), files.into())
    }

    /// Whether the admin has forced these files. A turn on others ends that, or an empty share would stay forced.
    pub(super) fn take_force(&self, cluster: &dyn Cluster, files: &str) -> Result<bool> {
        let forced = cluster.read(&self.forced())?;
        if !forced.is_empty() && forced != files.as_bytes() {
            cluster.remove(&self.forced())?;
        }
        Ok(forced == files.as_bytes())
    }

    /// The reports of all members but one.
    pub(super) fn reports_without(
        &self,
        cluster: &dyn Cluster,
        members: &Members,
        own: &str,
    ) -> Result<Vec<(String, Report)>> {
        let mut reports = Vec::new();
        for node in members.names().filter(|node| *node != own) {
            reports
                .extend(read(cluster, &self.report(node))?.map(|report| (node.to_owned(), report)));
        }
        Ok(reports)
    }

    /// Removes the reports of nodes that have left, since another host may get their name.
    pub(super) fn forget_removed(&self, cluster: &dyn Cluster, members: &Members) -> Result<()> {
        let start = [&self.failed[..], b"+"].concat();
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
    pub(super) fn begin(&self, cluster: &dyn Cluster, record: &Record) -> Result<u64> {
        // The record of an unfinished turn must not be missing even for a moment.
        let new = [&self.failed[..], b".tmp.1"].concat();
        cluster.remove(&new)?;
        write(cluster, &new, record)?;
        let version = cluster.version_after_creation(&new)?;
        cluster.rename(&new, &self.begun)?;
        Ok(version)
    }

    pub(super) fn fail(&self, cluster: &dyn Cluster, record: &Record) -> Result<()> {
        write(cluster, &self.begun, record)?;
        cluster.rename(&self.begun, &self.failed)
    }

    pub(super) fn clear(&self, cluster: &dyn Cluster) -> Result<()> {
        cluster.remove(&self.failed)?;
        cluster.remove(&self.begun)
    }

    /// Removes those of the two records that `is_obsolete` selects.
    pub(super) fn clear_if(
        &self,
        cluster: &dyn Cluster,
        is_obsolete: impl Fn(&Record, bool) -> bool,
    ) -> Result<()> {
        for (path, has_failed) in [(&self.begun, false), (&self.failed, true)] {
            if read(cluster, path)?.is_some_and(|record| is_obsolete(&record, has_failed)) {
                cluster.remove(path)?;
            }
        }
        Ok(())
    }
}

/// What is not a record stops nothing, and the next turn replaces it.
pub(super) fn read<T: DeserializeOwned>(cluster: &dyn Cluster, path: &[u8]) -> Result<Option<T>> {
    Ok(decode(&cluster.read(path)?))
}

pub(super) fn write(cluster: &dyn Cluster, path: &[u8], record: &impl Serialize) -> Result<()> {
    cluster.write(path, encode(record)?.into())
}

fn decode<T: DeserializeOwned>(line: &[u8]) -> Option<T> {
    let mut stored: Value = serde_json::from_slice(line).ok()?;
    if let (Some(files), Some(more)) = (stored["files"].as_str(), stored[MORE_FILES].as_str()) {
        stored["files"] = format!("{files}{MORE}{more}").into();
    }
    serde_json::from_value(stored).ok()
}

fn encode(record: &impl Serialize) -> Result<String> {
    let mut stored = serde_json::to_value(record)?;
    let parts = stored["files"].as_str().and_then(|it| it.split_once(MORE));
    if let Some([files, more]) = parts.map(|(files, more)| [files, more].map(Value::from)) {
        (stored["files"], stored[MORE_FILES]) = (files, more);
    }
    Ok(format!("{stored}\n"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
    fn last_release_finds_its_digest_in_a_record() {
        let record = Record {
            files: format!("00ff{MORE}11"),
            ..Record::default()
        };
        let line = encode(&record).unwrap();
        assert!(line.contains(r#""files":"00ff""#), "{line}");
        assert_eq!(decode(line.as_bytes()), Some(record));
    }

    #[test]
    fn report_of_a_later_release_opens() {
        let report: Report =
            serde_json::from_str(r#"{"state":"new","files":"ff","more":1}"#).unwrap();
        assert_eq!(
            (report.state, report.files.as_deref()),
            (Reported::Up, Some("ff"))
        );
    }

    #[test]
    fn history_has_only_failures() {
        let records = Records::new("nginx");
        assert!(is_temporary(&records.begun) && is_temporary(&records.report("n1")));
        assert!(!is_temporary(&records.failed));
    }
}
