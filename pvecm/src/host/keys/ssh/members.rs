//! Keeps root's access in line with the node list: a node that leaves the list loses it, by whatever means it leaves.
//!
//! The keys of a removed node move from its records to those of [`removed`], so they are revoked only once. An admin who
//! authorizes one again, as for a join over SSH, is not overruled.

use std::path::PathBuf;

use super::copy::KeyFiles;
use super::edits::without;
use super::keys::fingerprints;
use super::list::{Decision, Offer, until_written};
use super::nodes::members;
use super::{FORMER_KEYS, ROOT_KEYS, purge, removed, sharing};
use crate::cluster::value::NodeName;
use crate::error::CommandResult;
use crate::host::changes::{Changes, Mode};
use crate::host::corosync::conf_file;
use crate::host::files::{self, PUBLIC};
use crate::host::lock::{LockGuard, SHARED_FILES};
use crate::host::{Host, clusterconf};

/// What the revocation of a node's keys takes away.
#[derive(Debug, Default)]
pub(crate) struct Revocation {
    /// The keys, one line each.
    pub(crate) keys: Vec<String>,
    /// Their lines in the cluster's file.
    lines: Vec<u8>,
    /// The node's records, with their content.
    records: Vec<(PathBuf, Vec<u8>)>,
}

impl Revocation {
    /// What [`run`](Self::run) would take away.
    pub(crate) fn preview(host: &Host, node: &NodeName) -> CommandResult<Self> {
        Self::step(&mut Changes::new(host, Mode::Check, true), node)
    }

    /// Revokes the keys of a node, except for those that a member has too.
    ///
    /// # Errors
    /// If the lock is not free in time, or a file cannot be read or written.
    pub(crate) fn run(host: &Host, node: &NodeName) -> CommandResult<Self> {
        let _lock = LockGuard::take(&host.paths.locks(), SHARED_FILES)?;
        purge::note_removal(host, node)?;
        Self::step(&mut Changes::new(host, Mode::Apply, true), node)
    }

    fn step(changes: &mut Changes<'_>, node: &NodeName) -> CommandResult<Self> {
        let host = changes.host();
        let before = KeyFiles::read(host)?.present();
        let keys = purge::revoke_keys(changes, node.as_str())?;
        let staying = fingerprints(&KeyFiles::read(host)?.present());
        let lines = without(&before, |it| staying.contains(&it.key.fingerprint()));
        let mut records = Vec::new();
        for path in records_of(host, node.as_str()) {
            if let Some(content) = files::read(&path)? {
                changes.absent(&path)?;
                records.push((path, content));
            }
        }
        Ok(Self {
            keys,
            lines,
            records,
        })
    }

    pub(crate) fn has_records(&self) -> bool {
        !self.records.is_empty()
    }

    /// Its keys and records, as the node's [`leftovers`](purge::leftovers) name them.
    pub(crate) fn as_leftovers(&self) -> impl Iterator<Item = String> {
        let records = self
            .records
            .iter()
            .map(|(path, _)| format!("'{}'", path.display()));
        self.keys.iter().cloned().chain(records)
    }

    /// Gives them back to a node that was not removed after all.
    pub(crate) fn undo(&self, host: &Host) -> CommandResult {
        let _lock = LockGuard::take(&host.paths.locks(), SHARED_FILES)?;
        let changes = &mut Changes::new(host, Mode::Apply, true);
        for (path, content) in &self.records {
            changes.file(path, content, PUBLIC)?;
        }
        until_written(changes, |changes, found| {
            let offer = Offer {
                edited: found.present(),
                of_members: self.lines.clone(),
                ..Offer::default()
            };
            let is_done =
                self.keys.is_empty() || Decision::new(&found, &offer).write(changes, &found)?;
            Ok(is_done.then_some(()))
        })
    }
}

fn records_of(host: &Host, node: &str) -> [PathBuf; 2] {
    [ROOT_KEYS, FORMER_KEYS].map(|name| host.paths.node(node, name))
}

/// Revokes the keys of the nodes that an edit, a restore or another program has dropped from the list. Returns a line for
/// each key.
///
/// # Errors
/// As for [`Revocation::run`].
pub(crate) fn revoke_dropped(host: &Host) -> CommandResult<Vec<String>> {
    let mut lines = Vec::new();
    let has_record = |node: &NodeName| records_of(host, node.as_str()).iter().any(|it| it.exists());
    for node in clusterconf::dropped_nodes(host)
        .into_iter()
        .filter(has_record)
    {
        let keys = Revocation::run(host, &node)?.keys.into_iter();
        lines.extend(
            keys.map(|key| format!("'{node}' is no longer a member, so this was removed: {key}")),
        );
    }
    Ok(lines)
}

/// Whether this node has lost its key with its entry, and has got only the entry back.
///
/// # Errors
/// If a file cannot be read.
pub(crate) fn is_listed_again(host: &Host) -> CommandResult<bool> {
    let own = host.name.as_str();
    Ok(host.may_use_ssh()
        && !host.paths.node(own, ROOT_KEYS).exists()
        && !removed::noted(host, own)?.is_empty()
        && members(host).any(|it| it == own)
        && !conf_file::is_locked(&host.paths.cluster_conf())
        && !sharing::is_resuming(host)?)
}
