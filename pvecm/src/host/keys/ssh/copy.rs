//! Root's authorized keys as a regular file, which works while `/etc/pve` is not mounted.
//!
//! A record holds the cluster's file as this node has last seen it. What distinguishes root's file
//! from the record are the edits of this node; they are applied to whatever the cluster has. Without
//! a record nobody keeps a copy up to date, so root's file is a link, as on Proxmox VE.
//!
//! Invariants: a key that is in the record and not in the cluster's file leaves root's file. A key that was
//! revoked on this node stays out of it until the cluster knows.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use pmxcfs_client::mount::State;

use super::edits::{combined, extended, without};
use super::keys::{Entry, Keys, fingerprints, gained, lost, named};
use super::late::RootFile;
use super::ledger::{self, Ledger, Memory};
use super::root::DIRECTORY;
use crate::error::CommandResult;
use crate::host::changes::Changes;
use crate::host::command::program;
use crate::host::files::{self, SECRET};
use crate::host::pve;
use crate::host::{Host, Paths};

/// The cluster's file, in the tree.
pub(super) const SHARED: &str = pmxcfs_core::layout::AUTHORIZED;
/// Advice on a key that is authorized against the admin's will.
pub(crate) const REVOKE: &str =
    "to revoke a key, delete its line from /etc/pve/priv/authorized_keys";

pub(super) fn record_path(paths: &Paths) -> PathBuf {
    paths.database("authorized_keys.seen")
}

/// The keys that came back when root's file was last deleted or emptied, for `doctor`.
pub(crate) fn returned_path(paths: &Paths) -> PathBuf {
    paths.database("authorized_keys.returned")
}

/// How far the mounted tree speaks for the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tree {
    /// It is not mounted.
    Absent,
    /// It may be of an old database.
    ReadOnly,
    /// That of a member in local mode: what is written there may end as a conflict.
    Offline,
    /// That of a quorate cluster, or of a standalone node.
    Current,
}

impl Tree {
    /// With the name of the cluster, while this node runs as its member.
    fn find(paths: &Paths) -> (Self, Option<String>) {
        let state = pve::state(paths);
        let cluster = pve::members(paths).map(|members| members.cluster.map(|it| it.name));
        let tree = match state {
            State::Unmounted => Self::Absent,
            State::ReadOnly => Self::ReadOnly,
            State::Writable if cluster == Ok(None) && paths.cluster_conf().exists() => {
                Self::Offline
            }
            State::Writable => Self::Current,
        };
        (tree, cluster.ok().flatten())
    }
}

/// The content of the files at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyFiles {
    pub(super) tree: Tree,
    /// The name of the cluster, while this node runs as its member.
    pub(super) cluster: Option<String>,
    /// The identity of the cluster whose tree this is.
    pub(super) identity: Option<String>,
    /// The cluster's file; none without the mount, and before it is created.
    pub(super) shared: Option<Vec<u8>>,
    /// The cluster's ledger.
    pub(super) ledger: Ledger,
    /// Root's file; none if it is missing or the link.
    pub(super) own: Option<Vec<u8>>,
    record: Option<Vec<u8>>,
    pub(super) memory: Memory,
    pub(super) is_link: bool,
    /// The public key of this node's root.
    own_key: Keys,
}

/// What root's file and the record are to be.
#[derive(Debug)]
pub(super) struct Update {
    pub(super) own: Vec<u8>,
    pub(super) seen: Vec<u8>,
    withdrawn: Keys,
    /// Keys that were added to root's file here, and revoked by the cluster since.
    outdated: Keys,
    /// If root's file was deleted or emptied: the keys that come back.
    returned: Option<Keys>,
}

impl Update {
    /// Both are the cluster's file.
    pub(super) fn to(list: &[u8]) -> Self {
        Self {
            own: list.to_vec(),
            seen: list.to_vec(),
            withdrawn: Keys::new(),
            outdated: Keys::new(),
            returned: None,
        }
    }
}

impl KeyFiles {
    /// Interval between checks: no notification reports a change on another node.
    pub(crate) const INTERVAL: Duration = Duration::from_millis(500);

    /// # Errors
    /// If a file cannot be read.
    pub(crate) fn read(host: &Host) -> CommandResult<Self> {
        let paths = &host.paths;
        let (own, path) = (paths.ssh("authorized_keys"), paths.pve(SHARED));
        let is_link = fs::read_link(&own).is_ok_and(|target| target == path);
        let before = Tree::find(paths);
        // The ledger is written after the list, so in this order it has no change that the list lacks.
        let (identity, ledger, shared) = match before.0 {
            Tree::Absent => Default::default(),
            _ => (
                files::read(&paths.pve(ledger::IDENTITY))?,
                Ledger::read(paths)?,
                files::read(&path)?,
            ),
        };
        // If the daemon was restarted in between, it is unknown whose files those were.
        let (tree, cluster) = match Tree::find(paths) {
            (after, _) if (after == Tree::Offline) != (before.0 == Tree::Offline) => {
                (Tree::Absent, None)
            }
            _ => before,
        };
        Ok(Self {
            shared: shared.filter(|_| tree != Tree::Absent),
            tree,
            cluster,
            identity: identity.as_deref().and_then(ledger::identity),
            ledger,
            own: if is_link { None } else { files::read(&own)? },
            record: files::read(&record_path(paths))?,
            memory: Memory::read(paths)?,
            is_link,
            own_key: fingerprints(&super::root::public(host)?),
        })
    }

    /// The file that root's is to follow, except during a join: the new tree lacks the keys of this node until
    /// they are merged.
    fn list(&self) -> Option<&[u8]> {
        let is_paused = self.memory.is_joining && !self.is_link;
        self.shared.as_deref().filter(|_| !is_paused)
    }

    fn record(&self) -> &[u8] {
        self.record.as_deref().unwrap_or_default()
    }

    /// Whether root's file is a copy that follows the cluster's.
    pub(crate) fn is_copy(&self) -> bool {
        self.record.is_some() && !self.is_link
    }

    /// Whether it is a copy of this tree's file, and not of that before a join.
    pub(super) fn is_following(&self) -> bool {
        self.is_copy() && !self.memory.is_joining
    }

    /// Whether root's file and the cluster's are known to differ.
    pub(crate) fn differ(&self) -> bool {
        self.is_copy() && self.list().is_some() && self.own != self.shared
    }

    /// Whether the cluster can take edits of root's file, and there are some.
    pub(crate) fn can_give(&self) -> bool {
        self.tree == Tree::Current && self.differ()
    }

    /// Whether [`follow`](Self::follow) has something to do.
    pub(crate) fn is_due(&self) -> bool {
        let is_behind = |list: &[u8]| {
            let memory = self.memory_after(&Update::to(list));
            self.record != self.shared
                || memory != self.memory
                || self.tree == Tree::Current && memory.ledger != self.ledger
        };
        !self.is_copy() || self.differ() || self.list().is_some_and(is_behind)
    }

    /// The cluster's file; if the tree has lost it, as far as this node knows it.
    pub(super) fn present(&self) -> Vec<u8> {
        let is_changed = |key: &str| self.ledger.is_ahead(&self.memory.ledger, key);
        match &self.shared {
            Some(list) => list.clone(),
            None if self.is_following() => {
                without(self.record(), |it| is_changed(&it.key.fingerprint()))
            }
            None => Vec::new(),
        }
    }

    /// Enters keys that the cluster's file has or had in its ledger.
    pub(super) fn note(&self, changes: &mut Changes<'_>, keys: &Keys) -> CommandResult {
        if self.tree != Tree::Current || keys.iter().all(|key| self.ledger.has(key)) {
            return Ok(());
        }
        let known = match self.is_following() {
            true => self.ledger.joined(&self.memory.ledger),
            false => self.ledger.clone(),
        };
        known.noting(keys, Keys::new()).publish(changes)
    }

    /// Ensures that the cluster has an identity.
    pub(super) fn identify(&self, changes: &mut Changes<'_>) -> CommandResult {
        match (self.tree, &self.cluster, &self.identity) {
            (Tree::Current, Some(_), None) => ledger::create_identity(changes),
            _ => Ok(()),
        }
    }

    /// Remembers the cluster's keys that its ledger lacks: only this node may know that the cluster had them.
    pub(super) fn remember_cluster(&mut self) {
        let mut keys = fingerprints(self.shared.as_deref().unwrap_or_default());
        keys.retain(|key| !self.ledger.has(key));
        if let Some(identity) = self.identity.clone().filter(|_| !keys.is_empty()) {
            self.memory
                .clusters
                .entry(identity)
                .or_default()
                .extend(keys);
        }
    }

    /// What a joining node remembers of the keys of this cluster, whose members have the keys `of_members`.
    pub(super) fn keys_of_cluster(&self, of_members: &Keys) -> Keys {
        if !self.memory.is_joining {
            return Keys::new();
        }
        let stored = |name: &Option<String>| self.memory.clusters.get(name.as_ref()?);
        // What 0.1.3 has stored is about this cluster only if it includes the key of another member.
        let of_others = of_members - &self.own_key;
        let by_name = stored(&self.cluster).filter(|keys| !keys.is_disjoint(&of_others));
        stored(&self.identity)
            .into_iter()
            .chain(by_name)
            .flatten()
            .cloned()
            .collect()
    }

    /// Whether root's file was deleted or emptied, which must not lock everybody out of all nodes. A file with any key is
    /// meant as it is, and so is one from which an admin has deleted the only key.
    fn is_wiped(&self, had: &Keys, has: &Keys) -> bool {
        if self.own.is_none() {
            return !self.record().is_empty();
        }
        let has_had_more = (had - &self.memory.withdrawn).len() > 1;
        has.is_empty() && (has_had_more || !had.is_disjoint(&self.own_key))
    }

    /// Applies the edits of this node to a text of the cluster's file.
    pub(super) fn update(&self, list: &[u8]) -> Update {
        if self.is_link {
            return Update::to(list);
        }
        let (own, record) = (self.own.as_deref().unwrap_or_default(), self.record());
        let (known, had, has) = (&self.memory.ledger, fingerprints(record), fingerprints(own));
        let is_news = |key: &str| self.ledger.is_ahead(known, key);
        let is_revoked = |key: &str| known.has(key) && !had.contains(key) && !is_news(key);
        let is_of_old_tree = |it: &Entry<'_>| is_revoked(&it.key.fingerprint());
        let seen = without(list, |it| self.tree == Tree::ReadOnly && is_of_old_tree(it));
        let listed = fingerprints(&seen);

        let is_wiped = self.is_wiped(&had, &has);
        let mut withdrawn = &self.memory.withdrawn - &has;
        let ours = if is_wiped {
            extended(record, own)
        } else {
            withdrawn.extend(&had - &has);
            own.to_vec()
        };
        if self.tree == Tree::Offline {
            // An old database lacks keys that were never revoked.
            let is_meant = |key: &String| {
                !known.is_ahead(&self.ledger, key) || self.memory.unnumbered.contains(key)
            };
            withdrawn.extend((&had - &listed).into_iter().filter(is_meant));
        }
        let mut outdated = &(&has - &had) - &listed;
        outdated.retain(|key| is_news(key) || self.memory.in_flight.contains(key));
        let gone = &withdrawn | &outdated;
        let own = combined(record, &seen, &ours);
        let own = without(&own, |it| gone.contains(&it.key.fingerprint()));
        Update {
            returned: is_wiped.then(|| &(&fingerprints(&own) & &had) - &has),
            own,
            seen,
            withdrawn,
            outdated,
        }
    }

    fn memory_after(&self, update: &Update) -> Memory {
        let listed = fingerprints(&update.seen);
        let mut memory = self.memory.clone();
        memory.ledger = memory.ledger.joined(&self.ledger);
        // The key of a member comes back, although it was withdrawn.
        memory.withdrawn = &update.withdrawn - &fingerprints(&update.own);
        memory.in_flight.clear();
        if self.tree != Tree::Offline {
            let mut changed = &fingerprints(self.record()) ^ &listed;
            // Another node has numbered those already.
            changed.retain(|key| !self.ledger.is_ahead(&self.memory.ledger, key));
            memory.ledger = memory.ledger.noting(&listed, changed);
        }
        let is_unnumbered = |key: &&String| memory.ledger.is_ahead(&self.ledger, key);
        memory.unnumbered = listed.iter().filter(is_unnumbered).cloned().collect();
        if self.tree == Tree::Current {
            memory.withdrawn = &memory.withdrawn & &listed;
        }
        if let (Some(name), Some(identity)) = (&self.cluster, &self.identity) {
            memory.clusters.remove(name);
            memory.clusters.insert(identity.clone(), listed);
            memory.forget_noted(identity, &self.ledger);
        }
        memory
    }

    /// The files of a node that has joined a cluster: what it knew was about another tree.
    pub(super) fn joined(mut self) -> Self {
        self.record = self.record.map(|_| self.shared.clone().unwrap_or_default());
        self.memory.ledger = self.ledger.clone();
        self.memory.withdrawn.clear();
        self
    }

    /// Makes root's file a copy, and applies the cluster's changes to it. Needs no quorum.
    ///
    /// # Errors
    /// If a file cannot be written, or the keys behind the link are not available.
    pub(crate) fn follow(&self, changes: &mut Changes<'_>) -> CommandResult {
        let paths = &changes.host().paths;
        match self.list() {
            Some(list) => self.store(changes, &self.update(list)),
            None if self.is_link => self.store(changes, &Update::to(&stored(paths)?)),
            None if self.record.is_none() => {
                changes.directory(&paths.database(""), DIRECTORY)?;
                changes.file(&record_path(paths), b"", SECRET)
            }
            None => Ok(()),
        }
    }

    /// Notes the keys that are about to be both in root's file and in this text of the cluster's.
    pub(super) fn announce(&self, changes: &mut Changes<'_>, list: &[u8]) -> CommandResult<Memory> {
        let mut memory = self.memory.clone();
        let new = &fingerprints(list) - &fingerprints(self.record());
        memory.in_flight.extend(new);
        memory.write(changes).map(|()| memory)
    }

    /// Writes root's file and the record, unless root's file was edited since it was read. After a kill
    /// between any two writes, the next call comes to the same result, or drops an added key and says so.
    pub(super) fn store(&self, changes: &mut Changes<'_>, update: &Update) -> CommandResult {
        let paths = &changes.host().paths;
        let path = paths.ssh("authorized_keys");
        changes.directory(&paths.ssh(""), DIRECTORY)?;
        if self.is_link {
            // First, as an old record would make the copy look edited.
            changes.file(&record_path(paths), &update.seen, SECRET)?;
            if changes.due(format!("replace the link '{}' by a copy", path.display()))? {
                changes.put(&path, &update.own, SECRET)?;
            }
        } else {
            let mut memory = self.announce(changes, &update.seen)?;
            let old = self.own.as_deref();
            let replace = || RootFile::new(paths).replace(old, &update.own);
            if !changes.swap(&path, old, &update.own, SECRET, replace)? {
                return Ok(());
            }
            memory.withdrawn.clone_from(&update.withdrawn);
            memory.write(changes)?;
            changes.file(&record_path(paths), &update.seen, SECRET)?;
            self.report(changes, update)?;
        }
        let mut memory = self.memory_after(update);
        memory.write(changes)?;
        if self.tree == Tree::Current && self.shared.is_some() {
            memory.ledger.publish(changes)?;
            memory.unnumbered.clear();
            if let Some(identity) = &self.identity {
                memory.forget_noted(identity, &memory.ledger.clone());
            }
            memory.write(changes)?;
        }
        Ok(())
    }

    /// Names the keys with which root's file differs from what the admin may expect.
    fn report(&self, changes: &mut Changes<'_>, update: &Update) -> CommandResult {
        let host = changes.host();
        let own = self.own.as_deref().unwrap_or_default();
        // A join names them itself.
        if !self.memory.is_joining {
            for (keys, verb) in [
                (gained(own, &update.own), "get"),
                (lost(own, &update.own), "lose"),
            ] {
                keys.inspect(|keys| {
                    changes.notice(&format!(
                        "these SSH keys {verb} access as root on this node: {keys}"
                    ))
                });
            }
        }
        if let Some(keys) = named(own, &update.outdated) {
            changes.notice(&format!(
                "warning: keys that were added on this node are dropped, as the cluster may have \
                 revoked them since: {keys}; to authorize one, add it again"
            ));
        }
        let of_nodes = &super::nodes::keys_of_nodes(host)? | &self.own_key;
        let mut again = &(&fingerprints(&update.seen) - &fingerprints(self.record())) - &of_nodes;
        again.retain(|key| self.memory.ledger.has(key) && !self.memory.is_joining);
        if let Some(keys) = named(&update.seen, &again) {
            changes.notice(&format!(
                "warning: revoked keys are authorized again: {keys}"
            ));
        }
        let path = returned_path(&host.paths);
        let (text, keys) = match &update.returned {
            Some(keys) => (update.own.clone(), keys - &of_nodes),
            None => (
                files::read(&path)?.unwrap_or_default(),
                fingerprints(&update.own),
            ),
        };
        let Some(names) = named(&text, &keys) else {
            return changes.absent(&path);
        };
        if update.returned.is_some() {
            changes.notice(&format!(
                "warning: /root/.ssh/authorized_keys was deleted or had no key, \
                 which revokes nothing, so these keys are back: {names}; {REVOKE}"
            ));
        }
        let kept = without(&text, |it| !keys.contains(&it.key.fingerprint()));
        changes.file(&path, &kept, SECRET)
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
