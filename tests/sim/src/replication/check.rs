//! Checkers that observe all nodes from outside.
//!
//! Some changes of the clients are *traced*: they create a file or append a line with a token that is
//! used once, and nothing removes it. As long as a history has only faults under which the guarantees
//! hold in full, it is *strict*:
//!
//! - there is one committed history: readers anywhere see the same tree at the same version;
//! - a node that answers a call, or reports quorum, shows every change acknowledged before;
//! - when a change is acknowledged, a majority has stored it and every member with a read lease shows it;
//! - a member without a lease shows it after any barrier that begins later;
//! - an append arrives once if it was acknowledged, and never if it was refused.
//!
//! While the ring is whole and the tree stays with a running daemon, a history is *ordered*. The same rules then
//! hold however slow the members are, except that a change may have fewer copies, and nothing becomes a conflict.
//! No call fails for want of an answer either, unless it has waited for a minute, or its daemon has just started.
//!
//! In every history:
//!
//! - an acknowledged change is in the final tree or among its conflicts. If faults took it from a
//!   disk, a copy in a backup is enough; if they took it from all, it is gone;
//! - what was deleted or overwritten [never comes back](super::undone);
//! - no minority begins without a change that all its members have missed, unless it is told to (`missed`);
//! - no acknowledged change is overruled by one that no reader has seen;
//! - what `fsync` has acknowledged in the session of a majority is on the disks of a majority, until a disk loses
//!   something;
//! - synchronized members that processed the same messages have equal trees.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use pmxcfs::{
    dcdb::commit::PROPOSE_LIMIT,
    memdb::{Tree, TreeEntry},
};

use super::{
    disk::{Disk, mentions},
    missed::Missed,
    net::Node,
    options::Options,
    overruled::Overruled,
    undone::Undone,
    votes::Votes,
    workload::{JOURNAL, TRACED},
};
use crate::report::Failure;

/// Counters of rare events, so that tests can check that they occurred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Completed synchronizations, summed over the members.
    pub rounds: u64,
    /// Trees replaced by the leader's.
    pub replaced: u64,
    /// Acknowledged changes that only a backup has in the end, or no disk at all.
    pub superseded: u64,
    /// Acknowledged changes.
    pub acknowledged: u64,
    /// Changes rejected for lack of quorum.
    pub refused: u64,
    /// Calls whose outcome is unknown.
    pub late: u64,
    /// How often a node left a group.
    pub leaves: u64,
    /// Changes acknowledged without a majority of the copies.
    pub offline: u64,
    /// Histories that were strict to their end.
    pub strict: u64,
    /// Deletions and overwrites that had to stand in the end.
    pub undone: u64,
    /// Direct notes that were sent.
    pub datagrams: u64,
}

impl Counts {
    /// Adds the counters of another history.
    pub fn add(&mut self, other: Self) {
        self.rounds += other.rounds;
        self.replaced += other.replaced;
        self.superseded += other.superseded;
        self.acknowledged += other.acknowledged;
        self.refused += other.refused;
        self.late += other.late;
        self.leaves += other.leaves;
        self.offline += other.offline;
        self.strict += other.strict;
        self.undone += other.undone;
        self.datagrams += other.datagrams;
    }
}

/// An acknowledged change with a token.
#[derive(Clone, Debug)]
struct Traced {
    token: Bytes,
    node: Node,
    /// Whether a fault took it from a disk, or a daemon of the old protocol may have dropped it.
    is_eroded: bool,
    /// Whether no disk had it after that.
    is_destroyed: bool,
}

/// What the checkers know of a node.
#[derive(Clone, Debug)]
pub struct Observed {
    /// Its disk.
    pub disk: Disk,
    /// The tree that all of its readers see.
    pub seen: Tree,
    /// Whether it reports quorum, and answers readers without a barrier.
    pub has_lease: bool,
    /// Whether it has not read its messages for longer than it trusts that lease, or is out of the ring.
    pub is_unaware: bool,
    /// How many traced changes had been acknowledged when its disk was last copied.
    copied: usize,
    /// Whether its database was repaired, and it has not synchronized since.
    pub(super) is_repaired: bool,
}

/// Observes all nodes, and keeps the first violated invariant.
#[derive(Debug, Default)]
pub(crate) struct Checker {
    /// Event counters.
    pub counts: Counts,
    /// By node.
    pub nodes: Vec<Observed>,
    /// What must not come back.
    pub undone: Undone,
    pub(super) missed: Missed,
    /// Only for two nodes without legacy members, and until a disk has lost something.
    overruled: Option<Overruled>,
    /// Whether some members keep to the old protocol.
    has_legacy: bool,
    /// Whether a fault may have taken something from a disk.
    is_eroded: bool,
    votes: Votes,
    is_strict: bool,
    is_ordered: bool,
    forbids_errors: bool,
    allows_conflicts: bool,
    failure: Option<Failure>,
    synced: BTreeMap<(u64, u64), (Node, Tree)>,
    committed: BTreeMap<u64, Tree>,
    /// The databases with which the history begins. No majority need have had them.
    initial: Vec<Tree>,
    traced: Vec<Traced>,
    refused: Vec<Bytes>,
    tokens: u64,
}

/// Maximum number of positions and versions to remember.
const REMEMBERED: usize = 4096;

/// Whether a tree has the file or the line with this token, where a client has put it.
fn shows(tree: &Tree, token: &[u8]) -> bool {
    let path = [TRACED.as_bytes(), b"/", token].concat();
    let journal = || tree.find(JOURNAL.as_bytes());
    tree.find(&path).is_some() || journal().is_some_and(|entry| mentions(entry, token))
}

impl Checker {
    /// Creates the checkers for a cluster with these disks.
    #[must_use]
    pub(crate) fn new(disks: &[Disk], options: &Options) -> Self {
        let has_legacy = options.legacy > 0;
        let observed = |disk: &Disk| Observed {
            disk: disk.clone(),
            seen: Tree::new(),
            has_lease: false,
            is_unaware: false,
            copied: 0,
            is_repaired: false,
        };
        Self {
            nodes: disks.iter().map(observed).collect(),
            initial: disks.iter().filter_map(|disk| disk.load().ok()).collect(),
            missed: Missed::new(disks.len(), options, has_legacy),
            has_legacy,
            votes: options.votes,
            is_strict: !has_legacy,
            overruled: (disks.len() == 2 && !has_legacy).then(Overruled::default),
            ..Self::default()
        }
    }

    /// Records a violated invariant; only the first one is kept.
    pub(crate) fn fail(&mut self, checker: &'static str, text: impl Into<String>) {
        let text = text.into();
        self.failure.get_or_insert(Failure { checker, text });
    }

    /// Returns the first violated invariant.
    pub(crate) fn take_failure(&mut self) -> Option<Failure> {
        self.failure.take()
    }

    /// Something has happened under which only the rules for every history hold.
    pub(crate) fn relax(&mut self) {
        self.is_strict = false;
    }

    /// From here on, the history is ordered.
    pub(super) fn keep_order(&mut self) {
        (self.is_ordered, self.forbids_errors) = (true, true);
    }

    /// A daemon is killed amid offline changes. It cannot tell afterwards that the others have had its last ones.
    pub(super) fn allow_conflicts(&mut self) {
        self.allows_conflicts = true;
    }

    /// The ring is about to be broken.
    pub(super) fn allow_errors(&mut self) {
        self.forbids_errors = false;
    }

    /// Checks a call whose outcome is unknown after it has waited for so long; `None` if its daemon may not know it.
    pub(super) fn unanswered(&mut self, node: Node, waited_ms: Option<u64>) {
        self.counts.late += 1;
        if let Some(waited) = waited_ms.map(Duration::from_millis)
            && self.forbids_errors
            && waited < PROPOSE_LIMIT
        {
            let text = format!("node {} answers EBUSY after {waited:?}", node + 1);
            self.fail("slowness fails no call", text);
        }
    }

    pub(super) fn is_ordered(&self) -> bool {
        self.is_ordered
    }

    fn has_one_history(&self) -> bool {
        self.is_strict || self.is_ordered
    }

    /// Returns a token that no other change has, and that is not part of another one.
    pub(crate) fn token(&mut self) -> Bytes {
        self.tokens += 1;
        format!("T{}T", self.tokens).into()
    }

    /// How many traced changes have been acknowledged.
    #[must_use]
    pub(crate) fn traced(&self) -> usize {
        self.traced.len()
    }

    /// Runs a fault that may take changes from the disk of a node.
    pub(crate) fn erode(&mut self, node: Node, fault: impl FnOnce(&Disk)) {
        self.erode_to(node, usize::MAX, fault);
    }

    /// Copies the disk of a node, as an administrator does.
    pub(crate) fn make_copy(&mut self, node: Node) {
        self.nodes[node].disk.make_copy();
        self.nodes[node].copied = self.traced.len();
    }

    /// Puts that copy back. It may hold a change that was acknowledged later, but cannot know of that.
    pub(crate) fn restore_copy(&mut self, node: Node) {
        self.missed.divide();
        self.erode_to(node, self.nodes[node].copied, Disk::restore_copy);
    }

    /// `known`: how many of the traced changes the disk can still vouch for afterwards.
    fn erode_to(&mut self, node: Node, known: usize, fault: impl FnOnce(&Disk)) {
        self.relax();
        (self.is_eroded, self.overruled) = (true, None);
        self.missed.forget();
        self.undone.forget(node, self.nodes.len(), self.votes);
        let disk = &self.nodes[node].disk;
        let had: Vec<bool> = self.traced.iter().map(|it| disk.has(&it.token)).collect();
        fault(disk);
        for (at, (traced, had)) in self.traced.iter_mut().zip(had).enumerate() {
            if had && !(at < known && disk.has(&traced.token)) {
                let mut others = self.nodes.iter().enumerate().filter(|it| it.0 != node);
                traced.is_eroded = true;
                traced.is_destroyed |= !others.any(|it| it.1.disk.has(&traced.token));
            }
        }
    }

    /// Checks a synchronized member after it processed `at` messages of a configuration.
    pub(crate) fn in_sync(&mut self, node: Node, view: u64, at: u64, tree: &Tree) {
        self.nodes[node].is_repaired = false;
        match self.synced.get(&(view, at)) {
            None => {
                self.synced.insert((view, at), (node, tree.clone()));
                if self.synced.len() > REMEMBERED {
                    self.synced.pop_first();
                }
            }
            Some((other, known)) if known != tree => {
                let text = format!(
                    "nodes {} and {} are synchronized but differ: {:?} and {:?}",
                    other + 1,
                    node + 1,
                    known.root(),
                    tree.root()
                );
                self.fail("synchronized members are equal", text);
            }
            Some(_) => {}
        }
    }

    /// A node has published a tree.
    pub(crate) fn published(&mut self, tree: &Tree) {
        self.overruled.iter_mut().for_each(|it| it.show(tree));
    }

    /// This tree has won an election.
    pub(super) fn elected(&mut self, tree: &Tree) {
        self.overruled.iter_mut().for_each(|it| it.elect(tree));
    }

    /// Checks a node that has given up a tree for an earlier one of its own, or else for the elected one.
    pub(super) fn replaced(&mut self, node: Node, old: &Tree, earlier: Option<&Tree>) {
        if let Some(token) = self.overruled.as_ref().and_then(|it| it.find(old, earlier)) {
            let text = format!("node {} gives up {}", node + 1, token.escape_ascii());
            self.fail("nothing unacknowledged overrules", text);
        }
    }

    /// A minority begins to accept changes. That commits those which its tree has left open.
    pub(super) fn begins_offline(&mut self, tree: &Tree) {
        let known = self.committed.get(&tree.root().version);
        if !self.initial.contains(tree) && known.is_none_or(|it| it.root() != tree.root()) {
            self.relax();
        }
    }

    /// Checks a tree that a node shows as committed.
    pub(crate) fn committed(&mut self, node: Node, tree: &Tree) {
        if self.initial.contains(tree) || !self.has_one_history() {
            return;
        }
        let version = tree.root().version;
        let known = self
            .committed
            .entry(version)
            .or_insert_with(|| tree.clone());
        // Changes that fail halfway, and files without data, differ at one version.
        let is_other = |entry: &Arc<TreeEntry>| {
            let theirs = known.get(entry.inode);
            theirs.is_some_and(|theirs| {
                (theirs.version, &theirs.name) != (entry.version, &entry.name)
            })
        };
        let differs = known.root() != tree.root() || tree.entries().values().any(is_other);
        if differs {
            let text = format!("node {} shows another tree of version {version}", node + 1);
            self.fail("one committed history", text);
        }
        if self.committed.len() > REMEMBERED {
            self.committed.pop_first();
        }
    }

    /// Checks a call that has succeeded on a node. `before`: [`Self::traced`] when it began.
    pub(crate) fn acknowledged(&mut self, node: Node, before: usize) {
        self.counts.acknowledged += 1;
        self.is_current(node, before);
    }

    /// Checks a node that says that it has quorum. `before`: [`Self::traced`] when it got quorum.
    pub(crate) fn is_current(&mut self, node: Node, before: usize) {
        let seen = &self.nodes[node].seen;
        let mut earlier = self.traced[..before].iter().rev().take(20);
        if self.has_one_history()
            && let Some(lost) = earlier.find(|it| !shows(seen, &it.token))
        {
            let text = format!(
                "node {} reports quorum without {}",
                node + 1,
                lost.describe()
            );
            self.fail("acknowledged changes survive", text);
        }
    }

    /// Checks a traced change that has succeeded. `members`: the nodes that must show it.
    pub(crate) fn acknowledged_token(&mut self, node: Node, token: Bytes, members: &[Node]) {
        if let Some(overruled) = &mut self.overruled {
            overruled.acknowledge(token.clone());
        }
        let traced = Traced {
            token,
            node,
            is_eroded: self.has_legacy,
            is_destroyed: false,
        };
        let has_copy = |disk: &Disk| disk.has(&traced.token);
        let holders = self.nodes.iter().filter(|it| has_copy(&it.disk)).count();
        let is_stale = |at: &&Node| {
            let other = &self.nodes[**at];
            other.has_lease && !other.is_unaware && !shows(&other.seen, &traced.token)
        };
        if !self.has_one_history() {
            // A disk may have lost it between its note and this answer.
            let is_destroyed = holders == 0;
            let is_eroded = traced.is_eroded || (members.len() > 1 && holders < members.len());
            return self.traced.push(Traced {
                is_eroded,
                is_destroyed,
                ..traced
            });
        }
        if self.is_strict && !self.on_majority(has_copy) {
            let text = format!("only {holders} nodes have {}", traced.describe());
            self.fail("stored before acknowledged", text);
        } else if let Some(stale) = members.iter().find(is_stale) {
            let text = format!("node {} does not show {}", stale + 1, traced.describe());
            self.fail("seen when acknowledged", text);
        }
        self.traced.push(traced);
    }

    /// Records a traced change that has failed, and is said to have had no effect.
    pub(crate) fn refused_token(&mut self, token: Bytes) {
        self.refused.push(token);
    }

    fn on_majority(&self, has: impl Fn(&Disk) -> bool) -> bool {
        let holders = (0..self.nodes.len()).filter(|at| has(&self.nodes[*at].disk));
        self.votes.is_majority(holders, self.nodes.len())
    }

    /// Checks an `fsync` that has succeeded in the session of a majority, on a node that had shown `tree`.
    pub(crate) fn synced(&mut self, node: Node, tree: &Tree) {
        let mut shown = self.traced.iter().rev().filter(|it| shows(tree, &it.token));
        let Some(last) = shown.next().filter(|_| !self.has_legacy && !self.is_eroded) else {
            return;
        };
        if !self.on_majority(|disk| disk.has_synced(&last.token)) {
            let text = format!("fsync on node {} without {}", node + 1, last.describe());
            self.fail("durable when synced", text);
        }
    }

    /// Checks the tree that all nodes have in the end.
    ///
    /// # Errors
    /// The first change that is missing, or there although it must not be.
    pub(crate) fn conclude(&mut self, tree: &Tree) -> Result<(), Failure> {
        let journal = tree.file(JOURNAL.as_bytes()).unwrap_or_default();
        let mut lines: Vec<&[u8]> = journal.split(|byte| *byte == b'\n').collect();
        lines.sort_unstable();
        let twice = lines
            .windows(2)
            .find(|it| it[0] == it[1] && !it[0].is_empty());
        if let (Some(twice), false) = (twice, self.has_legacy) {
            let text = format!("{} is there twice", twice[0].escape_ascii());
            return Err(Failure::new("changes are applied once", text));
        }
        if let Some(token) = self.refused.iter().find(|token| shows(tree, token)) {
            let text = format!("{} was refused", token.escape_ascii());
            return Err(Failure::new("refused changes have no effect", text));
        }
        for traced in self.traced.iter().filter(|it| !shows(tree, &it.token)) {
            let token = &traced.token;
            let is_conflict = || tree.entries().values().any(|entry| mentions(entry, token));
            if !self.has_one_history() && is_conflict() {
                continue;
            }
            let is_copied = || self.nodes.iter().any(|it| it.disk.has_in_backup(token));
            if self.is_ordered || !(traced.is_destroyed || (traced.is_eroded && is_copied())) {
                let text = format!("the final tree lacks {}", traced.describe());
                return Err(Failure::new("acknowledged changes survive", text));
            }
            self.counts.superseded += 1;
        }
        if self.is_ordered && !self.allows_conflicts && tree.find(b"priv/conflicts").is_some() {
            return Err(Failure::new(
                "slowness makes no conflict",
                "the final tree lists one",
            ));
        }
        self.counts.undone = self.undone.conclude(tree)?;
        self.counts.strict = self.is_strict.into();
        Ok(())
    }
}

impl Traced {
    fn describe(&self) -> String {
        let token = self.token.escape_ascii();
        format!("{token}, which node {} acknowledged", self.node + 1)
    }
}
