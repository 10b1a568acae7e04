//! This node's replica of the configuration tree: applies delivered messages, describes its tree
//! for synchronization, chooses the leader and adopts the leader's tree.
//!
//! A core without I/O: what must be stored, shown or sent is returned by
//! [`Replica::poll_effect`], in order.
//!
//! Invariant: the working tree is never behind the database, and equals the tree of every other
//! member that has received the same messages.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::update::{drops_unexplained, entry_from, holds_the_same, is_blank_tree, update_of};
use crate::{
    dfsm::{App, Delivery, Evaluation, NormalMessage, Violation},
    memdb::{
        Change, Content, Digest, Inode, LockEffect, LockTable, Op, OpError, Outcome, Root, Stamp,
        Tree, is_lock_path,
    },
    wire::{
        DecodeError, MemberId,
        fuse_msg::FuseMessage,
        index::{IndexEntry, MemdbIndex, UpdateEntry},
        note::Mark,
    },
};

/// Effect of a message or a synchronization.
#[derive(Clone, Debug)]
pub enum Effect {
    /// A change to store and show.
    Applied {
        /// What changed.
        change: Change,
        /// Sequence number of the proposal, if this process made it.
        own: Option<u64>,
    },
    /// The whole tree was replaced by the leader's.
    Replaced {
        /// The tree before.
        old: Box<Tree>,
        /// The new tree.
        new: Box<Tree>,
        /// Whether changes may be lost that only this node had, so that a backup is needed.
        diverged: bool,
    },
    /// The cluster configuration may have changed.
    Conf {
        /// Whether this process made the change, and so must request the reload.
        reload: bool,
    },
    /// The lock has expired: tell all members to remove it.
    GrantUnlock {
        /// The lock.
        path: Bytes,
        /// Checksum of its entry.
        checksum: Digest,
    },
}

/// How one message is applied. That depends on the session, and must be the same on all of its members.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    /// Without quorum, the message fails.
    pub(super) is_quorate: bool,
    /// The message's mark, unless a member ignores marks.
    pub(super) mark: Mark,
    /// False next to a legacy daemon. That removes the target of a rename before it finds that the source is not empty,
    /// without a new version, and all members must do the same.
    pub(super) has_atomic_renames: bool,
    /// False next to a daemon that does not know [`Op::Save`]. That takes its message for a write which fails, so it must
    /// fail on all members.
    pub(super) takes_saves: bool,
}

/// The leader's state, kept while this process waits for the leader's updates.
#[derive(Clone, Debug)]
struct Round {
    leader: MemberId,
    blob: Bytes,
    index: MemdbIndex,
}

impl Round {
    /// Digest of an entry in the leader's state, whose entries are sorted.
    fn digest(&self, inode: u64) -> Option<Digest> {
        let entries = &self.index.entries;
        let at = entries.binary_search_by_key(&inode, |entry| entry.inode);
        entries.get(at.ok()?).map(|entry| entry.digest)
    }
}

/// This node's copy of the tree, which follows the messages of the group.
#[derive(Clone, Debug)]
pub struct Replica {
    tree: Tree,
    locks: LockTable,
    /// Used only while the replica is the whole [`App`], as in a model of the C daemon.
    quorate: bool,
    /// Whether this process is the only member of its group.
    is_alone: bool,
    lowest: bool,
    round: Option<Round>,
    effects: VecDeque<Effect>,
}

impl Replica {
    /// A replica of the tree that the database holds. `now` is in seconds.
    #[must_use]
    pub fn new(tree: Tree, now: u64) -> Self {
        let locks = LockTable::default().rebuilt(&tree, now);
        Self {
            tree,
            locks,
            quorate: false,
            is_alone: false,
            lowest: false,
            round: None,
            effects: VecDeque::new(),
        }
    }

    /// The working tree.
    #[must_use]
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Returns to the state of the database after a change could not be stored.
    pub(crate) fn reset(&mut self, tree: Tree, now: u64) {
        self.locks = self.locks.rebuilt(&tree, now);
        self.tree = tree;
        self.round = None;
        self.effects.clear();
    }

    /// Sets whether this node has quorum, for a replica that is the whole [`App`].
    pub fn set_quorate(&mut self, quorate: bool) {
        self.quorate = quorate;
    }

    /// What [`Self::set_quorate`] has set.
    #[must_use]
    pub fn is_quorate(&self) -> bool {
        self.quorate
    }

    /// Takes the next effect.
    #[must_use]
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// The message that carries an operation.
    #[must_use]
    pub fn message_for(op: Op) -> FuseMessage {
        match op {
            Op::Mkdir { path } => FuseMessage::Mkdir { path },
            Op::Create { path } => FuseMessage::Create { path },
            Op::Write {
                path,
                offset,
                data,
                truncate,
            } => FuseMessage::Write {
                path,
                offset,
                truncate,
                data,
            },
            Op::Rename { from, to } => FuseMessage::Rename { from, to },
            Op::Save { path, data } => FuseMessage::Save { path, data },
            Op::Delete { path } => FuseMessage::Delete { path },
            Op::Mtime { path, mtime } => FuseMessage::Mtime { path, mtime },
            Op::Unlock { path, checksum } => FuseMessage::Unlock { checksum, path },
        }
    }

    /// Applies a delivered message by these rules. `is_own`: whether this process has sent it.
    pub(super) fn apply_message(
        &mut self,
        now: u64,
        message: NormalMessage,
        is_own: bool,
        rules: Rules,
    ) -> Delivery {
        if !rules.is_quorate {
            // Another member may have applied the message with quorum; a synchronization will show
            // that. A lone member must not leave: that would only keep its tree out of the
            // synchronization with the nodes that it meets next, whose trees may be outdated.
            return Delivery {
                result: Err(OpError::Access),
                ok: self.is_alone,
            };
        }
        let change = match FuseMessage::decode(message.subtype, message.payload) {
            Ok(change) => change,
            Err(DecodeError::EmptyPath) => {
                return Delivery {
                    result: Err(OpError::Invalid),
                    ok: true,
                };
            }
            Err(_) => {
                return Delivery {
                    result: Err(OpError::Invalid),
                    ok: false,
                };
            }
        };
        let op = match change {
            FuseMessage::Write {
                path,
                offset,
                truncate,
                data,
            } => Op::Write {
                path,
                offset,
                data,
                truncate,
            },
            FuseMessage::Save { path, data } => Op::Save { path, data },
            FuseMessage::Mkdir { path } => Op::Mkdir { path },
            FuseMessage::Delete { path } => Op::Delete { path },
            FuseMessage::Rename { from, to } => Op::Rename { from, to },
            FuseMessage::Create { path } => Op::Create { path },
            FuseMessage::Mtime { path, mtime } => Op::Mtime { path, mtime },
            FuseMessage::UnlockRequest { checksum, path } => {
                self.unlock_request(now, path, checksum);
                return Delivery {
                    result: Ok(0),
                    ok: true,
                };
            }
            FuseMessage::Unlock { checksum, path } => Op::Unlock { path, checksum },
        };
        let stamp = Stamp {
            writer: message.from.node,
            mtime: message.time,
        };
        match self.marked(op, rules.mark) {
            Some(op) => self.apply(now, &op, stamp, is_own.then_some(message.count), rules),
            None => Delivery {
                result: Err(OpError::Exists),
                ok: true,
            },
        }
    }

    fn apply(
        &mut self,
        now: u64,
        op: &Op,
        stamp: Stamp,
        own: Option<u64>,
        rules: Rules,
    ) -> Delivery {
        let is_filled = |path| {
            let entry = self.tree.find(path);
            entry.is_some_and(|it| self.tree.has_children(it.inode))
        };
        let outcome = match op {
            Op::Rename { from, .. } if rules.has_atomic_renames && is_filled(from) => {
                Outcome::refused(OpError::NotEmpty)
            }
            Op::Save { .. } if !rules.takes_saves => Outcome::refused(OpError::Unsupported),
            _ => self.tree.apply(op, stamp),
        };
        tracing::debug!("{op}, from node {}: {:?}", stamp.writer, outcome.result);
        if let Some(effect) = &outcome.lock {
            self.follow_lock(effect, now);
        }
        if let Some(change) = outcome.change {
            self.effects.push_back(Effect::Applied { change, own });
        }
        if outcome.touched_conf && outcome.result.is_ok() {
            self.effects.push_back(Effect::Conf {
                reload: own.is_some(),
            });
        }
        Delivery {
            result: outcome.result,
            ok: true,
        }
    }

    fn follow_lock(&mut self, effect: &LockEffect, now: u64) {
        self.locks.follow(effect, now);
    }

    /// Handles a request to release a lock. Among C daemons only the lowest node answers, but that one may hang.
    /// No member's timer starts before the last refresh, and only the first answer has an effect.
    fn unlock_request(&mut self, now: u64, path: Bytes, checksum: Digest) {
        let current = self
            .tree
            .find(&path)
            .filter(|entry| entry.is_dir() && is_lock_path(&path));
        let unchanged = current.is_some_and(|entry| entry.lock_checksum() == checksum);
        if unchanged && self.locks.expired(&path, &checksum, now) {
            self.effects
                .push_back(Effect::GrantUnlock { path, checksum });
        }
    }

    /// Evaluates the states of all members. `sender` chooses the member that sends the updates, given the leader's
    /// index and which members have the leader's tree.
    pub(super) fn compare(
        &mut self,
        states: &[(MemberId, Bytes)],
        own: usize,
        sender: impl FnOnce(usize, &[bool]) -> usize,
    ) -> Result<Evaluation, Violation> {
        let decode = |(member, blob): &(MemberId, Bytes)| {
            MemdbIndex::decode(blob.clone())
                .map_err(|error| Violation(format!("state of {member}: {error}")))
        };
        // Of equal states, only the first can lead.
        let is_first =
            |(at, (_, blob)): &(usize, &(_, Bytes))| states.iter().take(*at).all(|it| it.1 != blob);
        let distinct = Vec::from_iter(states.iter().enumerate().filter(is_first));
        let indices: Vec<MemdbIndex> = distinct
            .iter()
            .map(|it| decode(it.1))
            .collect::<Result<_, _>>()?;
        let best = distinct.into_iter().zip(&indices).nth(leader_of(&indices));
        let Some(((best, (leader, blob)), index)) = best else {
            return Err(Violation("a synchronization without members".into()));
        };
        let synced: Vec<bool> = states.iter().map(|(_, state)| state == blob).collect();
        let updates = (sender(best, &synced) == own).then(|| {
            let mut inodes = BTreeSet::new();
            for other in &indices {
                missing(index, other, &mut inodes);
            }
            inodes
                .into_iter()
                .filter_map(|inode| self.update_for(Inode(inode)))
                .collect()
        });
        self.round = Some(Round {
            leader: *leader,
            blob: blob.clone(),
            index: index.clone(),
        });
        Ok(Evaluation {
            synced,
            updates,
            updater: None,
            messages: Vec::new(),
        })
    }

    /// The leader of the last evaluation, and its state.
    pub(super) fn leader(&self) -> Option<(MemberId, &MemdbIndex)> {
        let round = self.round.as_ref()?;
        Some((round.leader, &round.index))
    }

    /// Skips versions, so that this tree leads.
    pub(super) fn raise_version(&mut self, version: u64) {
        self.tree.raise_version(version);
        let change = Change {
            upsert: None,
            delete: None,
            root: self.tree.root(),
        };
        self.effects
            .push_back(Effect::Applied { change, own: None });
    }

    /// Applies a mark to an operation: an append gets the end of the file as its offset. `None` if the mark's condition
    /// on the version does not hold.
    pub(super) fn marked(&self, mut op: Op, mark: Mark) -> Option<Op> {
        let entry = || self.tree.find(op.path());
        match mark {
            Mark::None => {}
            Mark::Append => {
                let end = entry().map_or(0, |entry| entry.size());
                if let Op::Write { offset, .. } = &mut op {
                    *offset = end;
                }
            }
            Mark::IfVersion(_) => {
                if mark != Mark::if_version(entry().map_or(0, |entry| entry.version)) {
                    return None;
                }
            }
        }
        Some(op)
    }

    fn index(&self) -> MemdbIndex {
        let root = self.tree.root();
        let entry = |(inode, digest): (Inode, Digest)| IndexEntry {
            inode: inode.0,
            digest,
        };
        MemdbIndex {
            version: root.version,
            last_inode: self.tree.last_inode().0,
            writer: root.writer,
            mtime: root.mtime,
            entries: self.tree.digests().map(entry).collect(),
        }
    }

    /// Identifies the state of this member. `None` if the lowest member would fill files before it sends that.
    pub(super) fn index_digest(&self) -> Option<Digest> {
        let mut entries = self.tree.entries().values();
        let is_sparse = entries.any(|entry| matches!(entry.content, Content::Sparse(_)));
        (!is_sparse).then(|| Sha256::digest(self.index().encode()).into())
    }

    fn update_for(&self, inode: Inode) -> Option<Bytes> {
        let entry = match inode {
            Inode::ROOT => Arc::new(self.tree.root_entry()),
            inode => Arc::clone(self.tree.get(inode)?),
        };
        Some(update_of(&entry).encode())
    }

    /// Applies the leader's updates to this node's tree. Also returns whether the trees had
    /// diverged.
    fn merged(&self, round: &Round, updates: Vec<Bytes>) -> Result<(Tree, bool), Violation> {
        let old_version = self.tree.root().version;
        let mut root = self.tree.root();
        let mut entries = self.tree.entries().clone();
        let kept: BTreeSet<u64> = round
            .index
            .entries
            .iter()
            .map(|entry| entry.inode)
            .collect();
        for inode in self
            .tree
            .entries()
            .keys()
            .filter(|inode| !kept.contains(&inode.0))
        {
            entries.remove(inode);
        }
        let mut diverged = false;
        for payload in updates {
            let update = UpdateEntry::decode(payload)
                .map_err(|error| Violation(format!("update of {}: {error}", round.leader)))?;
            if update.inode == 0 {
                let UpdateEntry {
                    version,
                    writer,
                    mtime,
                    ..
                } = update;
                root = Root {
                    version,
                    writer,
                    mtime,
                };
                continue;
            }
            let described = round.digest(update.inode);
            let entry = entry_from(update, described);
            diverged |= entry.version <= old_version
                && !self
                    .tree
                    .get(entry.inode)
                    .is_some_and(|old| holds_the_same(old, &entry));
            entries.insert(entry.inode, Arc::new(entry));
        }
        let rows = entries.values().cloned().collect();
        let (tree, _) = Tree::load(root, rows).map_err(|issues| {
            let first = issues.first().map(ToString::to_string).unwrap_or_default();
            Violation(format!("cannot load the tree of {}: {first}", round.leader))
        })?;
        // A new node has only imported its configuration; its versions were never the cluster's.
        let is_new = is_blank_tree(&self.tree);
        let diverged = (diverged && !is_new) || drops_unexplained(&self.tree, &tree);
        Ok((tree, diverged))
    }
}

/// Collects entries of the leader that are missing or different on another member.
fn missing(leader: &MemdbIndex, other: &MemdbIndex, into: &mut BTreeSet<u64>) {
    let mut theirs = other.entries.iter().peekable();
    for entry in &leader.entries {
        while theirs.next_if(|other| other.inode < entry.inode).is_some() {}
        let same = theirs.peek().is_some_and(|other| **other == *entry);
        if !same {
            into.insert(entry.inode);
        }
    }
}

/// Index of the member whose tree wins: highest version, then latest time, then lowest node.
fn leader_of(indices: &[MemdbIndex]) -> usize {
    let mut best = 0;
    let rank = |at: usize| indices.get(at).map(|index| (index.version, index.mtime));
    for at in 1..indices.len() {
        if rank(at) > rank(best) {
            best = at;
        }
    }
    best
}

impl App for Replica {
    const PROTOCOL: u32 = 1;

    fn verifies(&self) -> bool {
        true
    }

    fn membership(&mut self, members: &[MemberId], lowest: bool) {
        self.round = None;
        self.is_alone = members.len() == 1;
        self.lowest = lowest;
    }

    fn state(&mut self, _now: u64) -> Bytes {
        if self.lowest {
            // The lowest node wins a tie, and what it sends then repairs members that never
            // allocated the bytes of these files.
            let root = self.tree.root();
            for entry in self.tree.fill_sparse() {
                let change = Change {
                    upsert: Some(entry),
                    delete: None,
                    root,
                };
                self.effects
                    .push_back(Effect::Applied { change, own: None });
            }
        }
        self.index().encode()
    }

    fn evaluate(
        &mut self,
        _now: u64,
        states: &[(MemberId, Bytes)],
        own: usize,
    ) -> Result<Evaluation, Violation> {
        self.compare(states, own, |leader, _| leader)
    }

    fn commit(&mut self, now: u64, updates: Vec<Bytes>) -> Result<(), Violation> {
        let Some(round) = self.round.take() else {
            return Err(Violation("updates without a synchronization".into()));
        };
        let (mut tree, diverged) = self.merged(&round, updates)?;
        tree.continue_counters(&self.tree);
        let old = std::mem::replace(&mut self.tree, tree);
        if self.index().encode() != round.blob {
            self.tree = old;
            let text = format!("the updates of {} do not make its tree", round.leader);
            return Err(Violation(text));
        }
        self.locks = self.locks.rebuilt(&self.tree, now);
        let new = Box::new(self.tree.clone());
        self.effects.push_back(Effect::Replaced {
            old: Box::new(old),
            new,
            diverged,
        });
        self.effects.push_back(Effect::Conf { reload: true });
        Ok(())
    }

    fn deliver(&mut self, now: u64, message: NormalMessage, is_own: bool) -> Delivery {
        let rules = Rules {
            is_quorate: self.quorate,
            mark: Mark::None,
            has_atomic_renames: false,
            takes_saves: false,
        };
        self.apply_message(now, message, is_own, rules)
    }

    fn checksum(&mut self) -> Digest {
        self.tree.checksum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memdb::Content;
    use crate::test_support::{apply_all, built, create, new_file, put, stamp, truncate};

    fn member(node: u32) -> MemberId {
        MemberId { node, pid: 1 }
    }

    fn write(tree: &mut Tree, path: &str, text: &str) {
        apply_all(tree, stamp(2, 1), &new_file(path, text));
    }

    /// Synchronizes the lowest node with a leader.
    fn join(lowest: Tree, leader: Tree) -> (Replica, Replica) {
        let mut lowest = Replica::new(lowest, 0);
        let mut leader = Replica::new(leader, 0);
        lowest.membership(&[member(1), member(2)], true);
        leader.membership(&[member(1), member(2)], false);
        let states = [
            (member(1), App::state(&mut lowest, 0)),
            (member(2), App::state(&mut leader, 0)),
        ];
        let evaluation = leader.evaluate(0, &states, 1).unwrap();
        assert_eq!(evaluation.synced, [false, true]);
        lowest.evaluate(0, &states, 0).unwrap();
        lowest.commit(0, evaluation.updates.unwrap()).unwrap();
        (lowest, leader)
    }

    #[test]
    fn sparse_file_is_copied_from_any_leader() {
        let mut tree = built(stamp(2, 1), &[create("hollow"), truncate("hollow", 7)]);
        write(&mut tree, "zeros", &"\0".repeat(7));
        let (lowest, leader) = join(Tree::new(), tree);
        assert_eq!(lowest.tree(), leader.tree());
        let sparse = lowest.tree().find(b"hollow").unwrap();
        assert_eq!(sparse.content, Content::Sparse(7));
    }

    /// A tree as created on the first start from the host's file.
    fn imported(now: u32, text: &str) -> Tree {
        built(stamp(0, now), &new_file("corosync.conf", text))
    }

    fn diverged(mut replica: Replica) -> bool {
        let effects = std::iter::from_fn(|| replica.poll_effect());
        let mut replaced = effects.filter_map(|effect| match effect {
            Effect::Replaced { diverged, .. } => Some(diverged),
            _ => None,
        });
        replaced.next().unwrap()
    }

    #[test]
    fn same_import_at_other_times_loses_nothing() {
        let (first, leader) = join(imported(10, "conf"), imported(12, "conf"));
        assert_eq!(first.tree(), leader.tree());
        assert!(!diverged(first));
        let (first, _) = join(imported(10, "mine"), imported(12, "conf"));
        assert!(diverged(first), "another text");
    }

    #[test]
    fn new_node_loses_nothing() {
        let mut cluster = Tree::new();
        write(&mut cluster, "motd", "text");
        write(&mut cluster, "corosync.conf", "conf");
        assert!(!diverged(join(imported(10, "conf"), cluster).0));
    }

    fn rewrite(tree: &mut Tree, path: &str, writer: u32, times: u32) {
        for mtime in 0..times {
            let op = put(path, format!("{writer} {mtime}"));
            apply_all(tree, stamp(writer, mtime), &[op]);
        }
    }

    #[test]
    fn files_that_leader_lacks_are_kept_in_copy() {
        let mut base = Tree::new();
        write(&mut base, "motd", "text");
        let (mut majority, mut local) = (base.clone(), base.clone());
        write(&mut majority, "guest", "memory: 512");
        rewrite(&mut local, "motd", 0, 5);
        assert!(diverged(join(majority, local).0));

        let mut later = base.clone();
        rewrite(&mut later, "motd", 1, 5);
        assert!(!diverged(join(base, later).0), "merely behind");
    }
}
