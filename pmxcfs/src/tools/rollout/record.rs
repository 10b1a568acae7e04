//! What the nodes tell each other about a rollout, in `priv/pmxcfs-rollouts`. Only the holder of its lock writes there.
//!
//! `NAME` says why the rollout has stopped. `NAME.tmp.0` is written before a turn acts, and is then renamed to `NAME` or
//! removed. So a turn that was interrupted leaves it behind, and one that has worked leaves nothing in the history.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path};

use anyhow::{Context as _, Result};
use corosync_os::text::ShellCommand;
use serde_json::{Value, json};

use crate::{
    memdb::{join, printable, split},
    merge::{paths::is_temporary, record::Version},
    tools::mount::Mount,
};

pub(in crate::tools) const ROLLOUTS: &[u8] = b"priv/pmxcfs-rollouts";

/// A turn that has begun or failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) node: String,
    /// The digest of the files.
    pub(super) files: String,
    pub(super) why: String,
    /// Just before this version of the tree, the files last worked.
    pub(super) good_before: Option<u64>,
    /// The stamps of the units that the turn has left down.
    pub(super) felled: Vec<String>,
}

impl Record {
    fn encode(&self) -> Version {
        let object = json!({
            "node": self.node,
            "files": self.files,
            "why": self.why,
            "good_before": self.good_before,
            "felled": self.felled,
        });
        Version::File(format!("{object}\n").into())
    }

    /// What is not a record stops nothing, and the next turn replaces it.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let object: Value = serde_json::from_slice(bytes).ok()?;
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let felled = object["felled"].as_array().into_iter().flatten();
        Some(Self {
            node: text(&object["node"])?,
            files: text(&object["files"])?,
            why: text(&object["why"])?,
            good_before: object["good_before"].as_u64(),
            felled: felled.filter_map(text).collect(),
        })
    }

    pub(super) fn describe(self, service: &str, mount: &Mount<'_>) -> StoppedRollout {
        let Self { node, why, .. } = self;
        let directory = mount.at(service.as_bytes());
        let undo = match self.good_before {
            Some(version) => {
                let restore = ShellCommand::new("pmxcfs history restore").arg(directory);
                let restore = restore.words("--delete --before").arg(version.to_string());
                format!("undo the change with {restore}")
            }
            None => {
                let list = ShellCommand::new("pmxcfs history").arg(directory);
                format!("restore a version that {list} lists")
            }
        };
        let again = ShellCommand::new("systemctl restart").arg(format!("pmxcfs-watch@{service}"));
        StoppedRollout {
            service: service.to_owned(),
            what: format!("the rollout of {service} has stopped on {node}: {why}"),
            remedy: format!(
                "correct the files, or {undo}; if they are right, repair {node} and run {again} there"
            ),
            node,
        }
    }
}

/// The two files of one service.
#[derive(Debug)]
pub(super) struct Records {
    pub(super) failed: Vec<u8>,
    pub(super) begun: Vec<u8>,
}

impl Records {
    pub(super) fn new(service: &str) -> Self {
        let failed = join(ROLLOUTS, service.as_bytes());
        let begun = [&failed[..], b".tmp.0"].concat();
        Self { failed, begun }
    }

    /// Notes that a turn begins. Returns a number that `--before` takes for the tree as it is.
    pub(super) fn begin(&self, mount: &Mount<'_>, record: &Record) -> Result<u64> {
        mount.put(&self.begun, &Version::Absent)?;
        mount.put(&self.begun, &record.encode())?;
        // The inode number of a file in the mount is one more than the version that has created it.
        Ok(fs::metadata(mount.at(&self.begun))?.ino())
    }

    pub(super) fn fail(&self, mount: &Mount<'_>, record: &Record) -> Result<()> {
        mount.put(&self.begun, &record.encode())?;
        fs::rename(mount.at(&self.begun), mount.at(&self.failed))
            .with_context(|| format!("cannot write '{}'", printable(&self.failed)))
    }
}

pub(super) fn read(mount: &Mount<'_>, path: &[u8]) -> Result<Option<Record>> {
    Ok(Record::decode(mount.read(path)?.data()))
}

/// A change of a service's files that `pmxcfs-watch@` has not brought to all nodes, because it has failed on one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoppedRollout {
    /// The name of the service.
    pub service: String,
    /// The node on which it has failed.
    pub node: String,
    /// What has happened, with the output of the check.
    pub what: String,
    /// What to do about it.
    pub remedy: String,
}

/// Lists the rollouts that have stopped, on any node.
///
/// # Errors
/// If the caller is not root, or the tree is not mounted or cannot be read.
pub fn stopped_rollouts(mountpoint: &Path) -> Result<Vec<StoppedRollout>> {
    let mount = Mount::open(mountpoint)?;
    let mut paths = mount.list(ROLLOUTS)?;
    paths.sort();
    let mut all = Vec::new();
    for path in paths.iter().filter(|path| !is_temporary(path)) {
        let service = printable(split(path).1);
        all.extend(read(&mount, path)?.map(|record| record.describe(&service, &mount)));
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encode_decode_round_trip() {
        let record = Record {
            node: "n1".to_owned(),
            files: "00ff".to_owned(),
            why: "line \"1\"\n".to_owned(),
            good_before: Some(7),
            felled: vec!["a.service 12".to_owned()],
        };
        assert_eq!(Record::decode(record.encode().data()), Some(record));
        for bytes in ["", "[]", "{}", r#"{"node":1}"#] {
            assert_eq!(Record::decode(bytes.as_bytes()), None);
        }
    }

    #[test]
    fn history_ignores_begun_turn() {
        let records = Records::new("nginx");
        assert!(is_temporary(&records.begun) && !is_temporary(&records.failed));
    }
}
