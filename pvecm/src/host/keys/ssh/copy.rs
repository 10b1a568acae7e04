//! Root's authorized keys as a regular file, which works while `/etc/pve` is not mounted.
//!
//! A record holds the cluster's file as this node has last seen it. What distinguishes root's file
//! from the record are the edits of this node; they are applied to whatever the cluster has. Without
//! a record nobody keeps a copy up to date, so root's file is a link, as on Proxmox VE.
//!
//! Invariant: a key that is in the record and not in the cluster's file leaves root's file.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use super::keys::{Entry, entries, lines};
use super::root::DIRECTORY;
use crate::error::CommandResult;
use crate::host::changes::Changes;
use crate::host::command::program;
use crate::host::files::{self, SECRET};
use crate::host::pve::{self, State};
use crate::host::{Host, Paths};

/// Root's keys from before a join, until they are merged.
pub(super) const BACKUP: &str = "authorized_keys.org";
/// The cluster's file, in the tree.
pub(super) const SHARED: &str = "priv/authorized_keys";

pub(super) fn record_path(paths: &Paths) -> PathBuf {
    paths.database("authorized_keys.seen")
}

/// The content of the three files at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyFiles {
    /// The cluster's file; none without the mount, before it is created, and during a join.
    shared: Option<Vec<u8>>,
    /// Root's file; none if it is missing or the link.
    own: Option<Vec<u8>>,
    record: Option<Vec<u8>>,
    is_link: bool,
    /// The public key of this node's root.
    identity: Vec<u8>,
}

impl KeyFiles {
    /// Interval between checks: no notification reports a change on another node.
    pub(crate) const INTERVAL: Duration = Duration::from_millis(500);

    /// # Errors
    /// If a file cannot be read.
    pub(crate) fn read(host: &Host) -> CommandResult<Self> {
        let paths = &host.paths;
        let (own, shared) = (paths.ssh("authorized_keys"), paths.pve(SHARED));
        let is_link = fs::read_link(&own).is_ok_and(|target| target == shared);
        // A join replaces the tree, whose file lacks the keys of this node until they are merged.
        let is_joining = !is_link && paths.ssh(BACKUP).exists();
        let is_there = pve::state(paths) != State::Unmounted && !is_joining;
        Ok(Self {
            shared: if is_there {
                files::read(&shared)?
            } else {
                None
            },
            own: if is_link { None } else { files::read(&own)? },
            record: files::read(&record_path(paths))?,
            is_link,
            identity: files::read(&paths.ssh("id_rsa.pub"))?.unwrap_or_default(),
        })
    }

    /// Whether root's file is a copy that follows the cluster's.
    pub(crate) fn is_copy(&self) -> bool {
        self.record.is_some() && !self.is_link
    }

    /// Whether root's file and the cluster's are known to differ.
    pub(crate) fn differ(&self) -> bool {
        self.is_copy() && self.shared.is_some() && self.own != self.shared
    }

    /// Whether [`follow`](Self::follow) has something to do.
    pub(crate) fn is_due(&self) -> bool {
        !self.is_copy() || self.differ() || (self.shared.is_some() && self.record != self.shared)
    }

    /// A text of the cluster's file with the edits of this node.
    pub(super) fn edited(&self, shared: &[u8]) -> Vec<u8> {
        if self.is_link {
            return shared.to_vec();
        }
        let own = self.own.as_deref().unwrap_or_default();
        let record = self.record.as_deref().unwrap_or_default();
        // A file without this node's key was emptied or replaced, as tools for provisioning do. That
        // must not lock everybody else out of all nodes.
        let is_identity = |entry: Entry<'_>| entries(&self.identity).any(|it| it.key == entry.key);
        let removes = entries(own).any(is_identity);
        let (now, before) = (set_of(own), set_of(record));
        let is_removed = |line: &[u8]| removes && before.contains(line) && !now.contains(line);
        let mut kept: Vec<&[u8]> = trimmed(shared).filter(|line| !is_removed(line)).collect();
        let mut present: BTreeSet<&[u8]> = kept.iter().copied().collect();
        let is_added = |line: &&[u8]| !line.is_empty() && !before.contains(line);
        let added = trimmed(own).filter(is_added);
        kept.extend(added.filter(|line| present.insert(line)));
        if kept.iter().copied().eq(trimmed(shared)) {
            return shared.to_vec();
        }
        let ended = kept.into_iter().flat_map(|line| [line, b"\n"]);
        ended.flatten().copied().collect()
    }

    /// Makes root's file a copy, and applies the cluster's changes to it. Needs no quorum.
    ///
    /// # Errors
    /// If a file cannot be written, or the keys behind the link are not available.
    pub(crate) fn follow(&self, changes: &mut Changes<'_>) -> CommandResult {
        let paths = &changes.host().paths;
        match &self.shared {
            Some(shared) => self.store(changes, &self.edited(shared), shared),
            None if self.is_link => {
                let stored = stored(paths)?;
                self.store(changes, &stored, &stored)
            }
            None if self.record.is_none() => {
                changes.directory(&paths.database(""), DIRECTORY)?;
                changes.file(&record_path(paths), b"", SECRET)
            }
            None => Ok(()),
        }
    }

    /// Writes root's file and the record, unless root's file was edited since it was read.
    pub(super) fn store(
        &self,
        changes: &mut Changes<'_>,
        own: &[u8],
        seen: &[u8],
    ) -> CommandResult {
        let paths = &changes.host().paths;
        let path = paths.ssh("authorized_keys");
        changes.directory(&paths.ssh(""), DIRECTORY)?;
        if self.is_link {
            // First, as an old record would make the copy look edited.
            changes.file(&record_path(paths), seen, SECRET)?;
            if changes.due(format!("replace the link '{}' by a copy", path.display()))? {
                changes.put(&path, own, SECRET)?;
            }
            return Ok(());
        }
        if files::read(&path)? != self.own {
            return Ok(());
        }
        changes.file(&path, own, SECRET)?;
        changes.file(&record_path(paths), seen, SECRET)
    }
}

/// The cluster's file behind a link that leads nowhere: from the database if nothing is mounted.
fn stored(paths: &Paths) -> CommandResult<Vec<u8>> {
    if pve::state(paths) != State::Unmounted {
        return Ok(Vec::new());
    }
    let database = paths.database("config.db");
    let args = ["cat", SHARED, "--database", &database.to_string_lossy()];
    let text = program("pmxcfs", args).output().map_err(|failure| {
        failure.context("root's keys are in /etc/pve, run 'systemctl start pve-cluster'")
    })?;
    Ok(text.into_bytes())
}

fn trimmed(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    lines(text).map(<[u8]>::trim_ascii_end)
}

fn set_of(text: &[u8]) -> BTreeSet<&[u8]> {
    trimmed(text).collect()
}
