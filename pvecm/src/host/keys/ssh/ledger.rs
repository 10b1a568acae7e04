//! What the cluster and each node remember about keys, so that a revoked one does not come back.
//!
//! The list of authorized keys alone cannot tell a new key from a revoked one that an old copy still has.
//! So a ledger numbers the last time that each key entered or left the list. A key that is in the ledger and not
//! in the list is revoked, and only a node that knows its last number may add it again.
//!
//! Ledgers are joined by the higher number, so every node repairs the cluster's without a lock.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use corosync_os::text::hex;
pub(super) use pmxcfs_core::layout::{EVER_AUTHORIZED as SHARED, IDENTITY};
use serde::{Deserialize, Serialize};

use super::keys::Keys;
use super::root::DIRECTORY;
use crate::error::{CommandError, CommandResult};
use crate::host::Paths;
use crate::host::changes::Changes;
use crate::host::files::{self, SECRET};

const HEADER: &str =
    "# Written by pvecm. Keys that are here and not in authorized_keys were revoked.\n";
/// Begins the line that has the mark of [`former`](super::former). Earlier releases skip it as a comment. It is in the same file
/// as the keys so that no write, restore or merge can keep it without them.
const COMPLETE: &str = "# No key is missing up to this version of authorized_keys: ";
/// The oldest keys beyond this number are forgotten; the rest fill a quarter of the largest file.
const KEYS_MAX: usize = 4096;

/// The identity in the text of its file. Unlike the name of a cluster, it has a colon.
pub(super) fn identity(text: &[u8]) -> Option<String> {
    let text = str::from_utf8(text).ok()?.trim();
    text.starts_with("id:").then(|| text.to_owned())
}

/// Gives the cluster an identity.
pub(super) fn create_identity(changes: &mut Changes<'_>) -> CommandResult {
    let mut random = [0; 16];
    openssl::rand::rand_bytes(&mut random).map_err(CommandError::failed)?;
    let text = format!("id:{}\n", hex(&random));
    changes.file(&changes.host().paths.pve(IDENTITY), text.as_bytes(), SECRET)
}

/// The version of the list up to which the cluster's ledger has all keys, if that is known.
pub(super) fn complete_up_to(paths: &Paths) -> CommandResult<Option<u64>> {
    Ok(Ledger::read_with_mark(paths)?.1)
}

/// The number of the last change of each key, by fingerprint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger(BTreeMap<String, u64>);

impl Ledger {
    /// Reads the cluster's ledger.
    pub(super) fn read(paths: &Paths) -> CommandResult<Self> {
        Ok(Self::read_with_mark(paths)?.0)
    }

    fn read_with_mark(paths: &Paths) -> CommandResult<(Self, Option<u64>)> {
        let text = files::read(&paths.pve(SHARED))?.unwrap_or_default();
        let mark = String::from_utf8_lossy(&text)
            .lines()
            .find_map(|line| line.strip_prefix(COMPLETE)?.trim().parse().ok());
        Ok((Self::parse(&text), mark))
    }

    fn write(&self, changes: &mut Changes<'_>, mark: Option<u64>) -> CommandResult {
        let mark = mark.map(|version| format!("{COMPLETE}{version}\n"));
        let text = self.text() + &mark.unwrap_or_default();
        changes.file(&changes.host().paths.pve(SHARED), text.as_bytes(), SECRET)
    }

    pub(super) fn parse(text: &[u8]) -> Self {
        Self(pmxcfs_client::restore_rules::ledger::numbers(text))
    }

    pub(super) fn text(&self) -> String {
        let lines = self.0.iter().map(|(key, last)| format!("{key} {last}\n"));
        [HEADER.to_owned()].into_iter().chain(lines).collect()
    }

    /// Adds what this one knows to the cluster's ledger.
    pub(super) fn publish(&self, changes: &mut Changes<'_>) -> CommandResult {
        let (found, mark) = Self::read_with_mark(&changes.host().paths)?;
        let all = self.joined(&found);
        if all == found {
            return Ok(());
        }
        all.write(changes, mark)
    }

    /// Notes that the cluster's ledger is complete up to a version of the list, if it has these `keys`.
    pub(super) fn mark_complete(
        changes: &mut Changes<'_>,
        keys: &Keys,
        version: u64,
    ) -> CommandResult {
        let (found, mark) = Self::read_with_mark(&changes.host().paths)?;
        if mark == Some(version) || !keys.iter().all(|key| found.has(key)) {
            return Ok(());
        }
        found.write(changes, Some(version))
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// Whether it has a change of `key` that `other` lacks.
    pub(super) fn is_ahead(&self, other: &Self, key: &str) -> bool {
        self.0.get(key) > other.0.get(key)
    }

    pub(super) fn joined(&self, other: &Self) -> Self {
        let mut all = self.clone();
        let newer = other.0.iter().filter(|(key, _)| other.is_ahead(self, key));
        all.0.extend(newer.map(|(key, last)| (key.clone(), *last)));
        all.pruned()
    }

    /// Gives a new number to the `changed` keys, and to those in `listed` that it lacks.
    pub(super) fn noting(mut self, listed: &Keys, changed: Keys) -> Self {
        let last = self.0.values().max().copied().unwrap_or(0);
        let mut keys = changed;
        keys.extend(listed.iter().filter(|key| !self.has(key)).cloned());
        // A list of this length would be noted again and again.
        if listed.len() <= KEYS_MAX {
            let next = last.saturating_add(1);
            self.0.extend(keys.into_iter().map(|key| (key, next)));
        }
        self.pruned()
    }

    fn pruned(mut self) -> Self {
        let by_age: BTreeSet<(u64, &String)> = self.0.iter().map(|(key, at)| (*at, key)).collect();
        let old = by_age.into_iter().rev().skip(KEYS_MAX);
        let old: Keys = old.map(|(_, key)| key.clone()).collect();
        self.0.retain(|key, _| !old.contains(key));
        self
    }
}

/// What a node keeps on its own disk, whatever becomes of its tree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Memory {
    pub(super) ledger: Ledger,
    /// The keys in the last list that it had of each cluster, as far as the ledger of that cluster lacked them, by its
    /// identity. 0.1.3 has stored all keys, by its name.
    pub(super) clusters: BTreeMap<String, Keys>,
    /// Keys that were revoked on this node, until the cluster's list lacks them.
    pub(super) withdrawn: Keys,
    /// Keys that are being copied in either direction. After a kill, they must not count as added here.
    pub(super) in_flight: Keys,
    /// Keys that the tree listed before its ledger had their number. That lack does not make it an old database.
    pub(super) unnumbered: Keys,
    /// The tree is being replaced by another cluster's.
    pub(super) is_joining: bool,
}

impl Memory {
    pub(super) fn path(paths: &Paths) -> PathBuf {
        paths.database("authorized_keys.state")
    }

    /// Leaves it to the ledger of a cluster to judge the keys that it has. If they are missing there later, the cluster
    /// was restored from a backup, and nobody has revoked them.
    pub(super) fn forget_noted(&mut self, identity: &str, ledger: &Ledger) {
        if let Some(keys) = self.clusters.get_mut(identity) {
            keys.retain(|key| !ledger.has(key));
        }
        self.clusters.retain(|_, keys| !keys.is_empty());
    }

    /// A damaged file counts as empty: it must not stop revocations.
    pub(super) fn read(paths: &Paths) -> CommandResult<Self> {
        let text = files::read(&Self::path(paths))?.unwrap_or_default();
        Ok(serde_json::from_slice(&text).unwrap_or_default())
    }

    pub(super) fn write(&self, changes: &mut Changes<'_>) -> CommandResult {
        let paths = &changes.host().paths;
        if Self::read(paths)? == *self {
            return Ok(());
        }
        changes.directory(&paths.database(""), DIRECTORY)?;
        let text = serde_json::to_vec(self).unwrap_or_default();
        changes.file(&Self::path(paths), &text, SECRET)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_ledger_forgets_oldest_key() {
        let keys = |range: std::ops::Range<usize>| range.map(|it| it.to_string()).collect();
        let old = Ledger::default().noting(&keys(0..1), Keys::new());
        let new = old.clone().noting(&keys(1..KEYS_MAX + 1), Keys::new());
        assert!(!new.has("0") && new.has("1"));
        assert_eq!(new.joined(&old), new);
    }
}
