//! This node's merge, and the two rules by which nothing that was undone comes back:
//!
//! - [`Batch::past`]: a change that the cluster has seen, under any of its names, is not applied again;
//! - [`Batch::undone`]: a file that this node has seen and lacks is listed, if another node brings it.
//!
//! Invariants: each step is decided on the receipts that its own receipt then replaces, so of two merges
//! the later one knows of the earlier. A step is saved before its receipt is written, so a receipt with
//! an unknown step is a *rival*, even if another copy of this node wrote it.
//!
//! # Layout
//!
//! A batch is saved in two rows with consecutive numbers. Each ends with the CRC-32 of its other bytes, as a u32.
//!
//! | first byte | followed by |
//! |---|---|
//! | `M` | the receipt, as a line of `priv/.merged`; the u32 keys of the files; if there are marks, two u32 zeros and the u32 marks |
//! | `S` | for each step, its u64 number and the u64 version on which it was planned; the u64 number of members that merge earlier |

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes};

use super::{
    Context, Divergence, Ops, Stretch,
    change::{OfflineChange, seal, unseal},
    paths::{is_lock, is_status, is_temporary, listed},
    receipts::{Receipt, Receipts, key_of},
    record::{self, Version},
};
use crate::{
    memdb::{Tree, TreeEntry},
    numbers::TreeVersion,
};

/// First bytes of its two rows. The steps are saved often, and the rest can be long.
const CONTENT: u8 = b'M';
const STEPS: u8 = b'S';
/// Separates the files from the marks, which earlier releases take for more files. No set has a number twice.
const BEFORE_MARKS: [u32; 2] = [0, 0];

/// What the cluster knows of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Past {
    /// It has seen neither the change nor the file that it changes.
    New,
    /// It was applied, listed, or superseded by a later offline change.
    Merged,
    /// It may have been applied and undone.
    Unknown,
}

/// What the receipts of a tree say about the time since its fork.
#[derive(Clone, Copy, Debug)]
pub(super) struct SinceFork {
    pub(super) has_any_merge: bool,
    /// Whether one of those merges is this batch.
    pub(super) has_own_merge: bool,
}

/// What the changes that wait on this node have in common.
#[derive(Clone, Debug, Default)]
pub(super) struct Batch {
    /// The first of its rows.
    row: u64,
    receipt: Receipt,
    /// The keys of the files that this node had, or has listed as undone.
    pub(super) files: BTreeSet<u32>,
    /// What tells the guests that this node had from others under their VMIDs, if a change may name one.
    pub(super) marks: BTreeSet<u32>,
    /// Its steps, each with the version of the tree on which it was planned.
    steps: BTreeMap<u64, TreeVersion>,
    /// How many members it waits for, because they bring the same changes.
    pub(super) earlier: u64,
}

impl Batch {
    pub(super) fn new(row: u64) -> Self {
        Self {
            row,
            ..Self::default()
        }
    }

    fn owns(&self, receipt: &Receipt) -> bool {
        self.steps.contains_key(&receipt.step)
    }

    /// Takes over what a tree has seen. Returns which merges have gone into it since the fork.
    pub(super) fn add_tree(&mut self, trees: &Divergence<'_>) -> SinceFork {
        let (own, cluster) = (Receipts::of(trees.own).all, Receipts::of(trees.cluster));
        let is_later = |receipt: &Receipt| receipt.version >= trees.fork;
        let since_fork = SinceFork {
            has_any_merge: own.iter().any(is_later),
            has_own_merge: own.iter().any(|it| self.owns(it) && is_later(it)),
        };
        // A step that was under way at the fork may have created a file on either side.
        let has_appeared = |path: &Bytes| {
            let mut entries = [trees.own, trees.cluster]
                .into_iter()
                .flat_map(|it| it.find(path));
            entries.any(|entry| entry.created() > trees.fork)
        };
        let (earlier, had) = (self.receipt.clone(), std::mem::take(&mut self.files));
        let merges = || own.iter().filter(|it| is_later(it)).chain([&earlier]);
        for receipt in &own {
            let is_known = cluster.all.contains(receipt)
                || cluster
                    .forgotten
                    .is_some_and(|forgotten| receipt.version <= forgotten);
            if is_later(receipt) {
                self.receipt
                    .inherit(receipt, receipt.is_closed && trees.has_all_writes());
            } else if !is_known || receipt.creating.iter().any(has_appeared) {
                self.receipt.inherit(receipt, false);
                // Its later steps have never reached this tree, but another merge may have undone their files.
                let creating = BTreeSet::from_iter(receipt.creating.iter().map(|it| key_of(it)));
                let is_undone = |key| {
                    !had.contains(&key) && merges().any(|it| it.may_have_undone(receipt, key))
                };
                let missed = receipt.keys().filter(|key| !creating.contains(key));
                self.files.extend(missed.filter(|key| !is_undone(*key)));
            }
        }
        self.receipt
            .inherit(&Receipt::of_sessions(trees.sessions), true);
        if trees.has_all_writes() {
            // What the cluster may lack of its earlier sessions can arrive with another tree.
            let past = &trees.node.past;
            let unshared = past.partition_point(|it| trees.doubt.shares(it.end));
            let seen = Receipt::of_sessions(past.get(unshared..).unwrap_or_default());
            self.receipt.inherit(&seen, false);
        }
        // What these steps did is found again as changes, which must not be repeated in that tree.
        self.steps.retain(|_, version| *version <= trees.fork);
        since_fork
    }

    /// Names each changed file by its creation and its last change, if those follow the fork.
    pub(super) fn add_names(&mut self, trees: &Divergence<'_>, changes: &[OfflineChange]) {
        for change in changes {
            let Some(entry) = trees.own.find(&change.path) else {
                continue;
            };
            let key = key_of(&change.path);
            // It may have replaced a file of the first session in which its path may have existed.
            let base = trees.base.filter(|_| !trees.is_in_base(&change.path));
            let follows_base =
                |session: &&Stretch| base.is_none_or(|base| session.end > base.version());
            if let Some(first) = trees.sessions.iter().find(follows_base) {
                self.receipt.add_file(key, first.session, first.end.next());
            }
            let versions = [entry.created(), entry.changed()].into_iter();
            for version in versions.filter(|it| *it > trees.fork) {
                // A merge does not vouch for the sessions before a repair, but other nodes know the file by them.
                let sessions = [trees.sessions, &trees.node.past].into_iter();
                for session in sessions.filter_map(|it| Stretch::session_of(it, version)) {
                    self.receipt.add_file(key, session, version);
                }
            }
        }
        self.receipt.abridge();
    }

    pub(super) fn receipt(&self) -> &Receipt {
        &self.receipt
    }

    /// The other merges in a tree that have a session in common with this one.
    pub(super) fn rivals(&self, tree: &Tree) -> Receipts {
        let mut receipts = Receipts::of(tree);
        let is_rival = |it: &Receipt| it.shares_session(&self.receipt) && !self.owns(it);
        receipts.all.retain(is_rival);
        receipts
    }

    /// Whether a rival may be about to change a file.
    pub(super) fn is_raced(&self, tree: &Tree) -> bool {
        self.rivals(tree).all.iter().any(|rival| !rival.is_closed)
    }

    /// Tells what a tree that these sessions have made knows of a change. It may have `lost` the receipts up to
    /// that version.
    pub(super) fn past(
        &self,
        tree: &Tree,
        sessions: &[Stretch],
        lost: Option<TreeVersion>,
    ) -> impl Fn(&OfflineChange) -> Past {
        let (own, rivals) = (&self.receipt, self.rivals(tree));
        let lineage = Receipt::of_sessions(sessions);
        let forgotten = rivals.forgotten.max(lost);
        let is_held =
            |it: &OfflineChange| is_lock(&it.path) || is_temporary(&it.path) && it.is_repeatable();
        move |change| {
            // Another node's merge leaves the locks and temporary files of this one alone.
            let origin = change.origin.filter(|_| !is_held(change));
            let (Some(origin), key) = (origin, key_of(&change.path)) else {
                return Past::New;
            };
            let has_seen = |other: &Receipt| {
                other.has_seen(origin.session, origin.version) || other.has_seen_file(own, key)
            };
            // A deletion leaves no entry that would show when it was made.
            let is_nameless = change.wanted == Version::Absent;
            let may_have_had = |rival: &Receipt| {
                is_nameless
                    || rival.is_abridged
                    || has_seen(rival)
                    || rival.may_have_undone(own, key)
                    || own.has_seen_file(rival, key)
            };
            let mut all = rivals.all.iter();
            let has_merged = |it: &Receipt| it.has_merged(origin.session, origin.version);
            if all.clone().any(has_merged) {
                Past::Merged
            } else if change.is_repeatable() {
                Past::New
            } else if all.any(may_have_had)
                || has_seen(&lineage)
                || lineage.may_have_renumbered(own, key)
                || forgotten.is_some_and(|forgotten| forgotten >= origin.fork)
            {
                Past::Unknown
            } else {
                Past::New
            }
        }
    }

    /// The files that a tree has, or is about to get, in a state that this node has seen and then left: those
    /// that it lacks, and those that it has `reverted`.
    pub(super) fn undone(
        &self,
        tree: &Tree,
        sessions: &[Stretch],
        reverted: &BTreeMap<u32, &Bytes>,
    ) -> BTreeSet<Bytes> {
        let own = &self.receipt;
        let (ahead, rivals): (Vec<_>, Vec<_>) = self
            .rivals(tree)
            .all
            .into_iter()
            .partition(|it| it.includes(own));
        if ahead.iter().any(|rival| rival.is_closed) {
            return BTreeSet::new();
        }
        let is_brought = |path: &[u8], entry: Option<&TreeEntry>| {
            rivals.iter().any(|rival| {
                let is_its = |entry: &TreeEntry| {
                    entry.writer == rival.node
                        && (!rival.is_closed || entry.created() <= rival.version)
                };
                own.may_have_undone(rival, key_of(path))
                    && (!rival.is_abridged || entry.is_none_or(is_its))
            })
        };
        let is_seen = |path: &[u8], entry: &TreeEntry| {
            let session = |version| Stretch::session_of(sessions, version);
            // A repaired tree vouches for none of its sessions, but its receipt names the files that it has brought.
            let is_named = |at| session(at).is_some_and(|it| own.names(key_of(path), it, at));
            let (created, changed) = (entry.created(), entry.changed());
            session(changed).is_some_and(|it| own.has_seen(it, changed))
                || is_named(created)
                || is_named(changed)
        };
        let is_undone = |(path, entry): &(Bytes, Option<&TreeEntry>)| {
            (!self.files.contains(&key_of(path)) || reverted.contains_key(&key_of(path)))
                && !(is_status(path) || record::is_part(path))
                && (is_brought(path, *entry) || entry.is_some_and(|it| is_seen(path, it)))
        };
        let files = listed(tree, |it| !it.is_dir()).map(|(path, entry)| (path, Some(entry)));
        let coming = rivals.iter().flat_map(|rival| &rival.creating);
        let undone = files
            .chain(coming.map(|path| (path.clone(), None)))
            .filter(is_undone);
        let is_deleted = |path: &&Bytes| !rivals.is_empty() && tree.find(path).is_none();
        let deleted = reverted.values().copied().filter(is_deleted).cloned();
        undone.map(|(path, _)| path).chain(deleted).collect()
    }

    /// The files that the last step may have created, and someone deleted since.
    pub(super) fn vanished(&self, tree: &Tree) -> Vec<Bytes> {
        let own = Receipts::of(tree).all.into_iter().find(|it| self.owns(it));
        let mut own = own.unwrap_or_default();
        own.creating.retain(|path| tree.find(path).is_none());
        // That would have taken two versions which no entry has.
        let has_gap = || {
            let versions = tree
                .entries()
                .values()
                .flat_map(|it| [it.created(), it.changed()]);
            let later: BTreeSet<TreeVersion> = versions.filter(|it| *it > own.version).collect();
            tree.version().since(own.version) >= later.len() as u64 + 2
        };
        if own.creating.is_empty() || !has_gap() {
            return Vec::new();
        }
        own.creating
    }

    /// Begins a step that creates these files, or else the last one. Its receipt may be written once
    /// [`Self::steps_row`] is saved.
    pub(super) fn advance(
        &mut self,
        tree: &Tree,
        node: &Context,
        creating: Option<Vec<Bytes>>,
    ) -> Receipt {
        let mut receipt = self.receipt.clone();
        receipt.step = node.nonce.wrapping_add(tree.version().0);
        while self.owns(&receipt) {
            receipt.step = receipt.step.wrapping_add(1);
        }
        self.steps.insert(receipt.step, tree.version());
        receipt.node = node.id;
        receipt.is_closed = creating.is_none();
        receipt.creating = creating.unwrap_or_default();
        receipt
    }

    /// The operations that put a receipt in place of the last one; none if the tree needs none.
    pub(super) fn record(&self, tree: &Tree, node: &Context, mut receipt: Receipt) -> Ops {
        let mut receipts = Receipts::of(tree);
        // For members that get this tree from a legacy daemon, and so without its lineage.
        receipts.forgotten = receipts.forgotten.max(node.lost_receipts);
        let is_final = |it: &Receipt| receipt.is_closed && it.is_closed && it.includes(&receipt);
        if receipts
            .all
            .iter()
            .any(|it| it.step == receipt.step || is_final(it))
        {
            return Vec::new();
        }
        receipts.all.retain(|it| !self.owns(it));
        receipt.version = tree.version();
        receipts.all.push(receipt);
        receipts.store(tree)
    }

    pub(super) fn rows(&self) -> [u64; 2] {
        [self.row, self.row.saturating_add(1)]
    }

    pub(super) fn content_row(&self) -> (u64, Option<Bytes>) {
        let mut row = [&[CONTENT], self.receipt.line().as_bytes()].concat();
        let marks = BEFORE_MARKS.iter().chain(&self.marks);
        let numbers = self
            .files
            .iter()
            .chain(marks.filter(|_| !self.marks.is_empty()));
        numbers.for_each(|number| row.put_u32_le(*number));
        (self.row, Some(seal(row)))
    }

    pub(super) fn steps_row(&self) -> (u64, Option<Bytes>) {
        let mut row = vec![STEPS];
        for (step, version) in &self.steps {
            row.put_u64_le(*step);
            row.put_u64_le(version.0);
        }
        row.put_u64_le(self.earlier);
        (self.rows()[1], Some(seal(row)))
    }

    /// Takes its rows out of those that were saved, unless they are damaged.
    pub(super) fn load(rows: &mut BTreeMap<u64, Bytes>) -> Option<Self> {
        let body = |row, kind| {
            let bytes = rows.get(&row).filter(|it| it.first() == Some(&kind))?;
            Some(unseal(bytes.clone())?.get(1..)?.to_vec())
        };
        let batch = rows.keys().find_map(|&row| {
            let (content, steps) = (body(row, CONTENT)?, body(row.checked_add(1)?, STEPS)?);
            let mut parts = content.splitn(2, |byte| *byte == b'\n');
            let (line, numbers) = (parts.next()?, parts.next()?.as_chunks().0);
            let numbers = Vec::from_iter(numbers.iter().copied().map(u32::from_le_bytes));
            let end = numbers.windows(2).rposition(|pair| pair == BEFORE_MARKS);
            let (files, marks) = numbers.split_at(end.unwrap_or(numbers.len()));
            let (steps, earlier) = steps.as_chunks().0.as_chunks::<2>();
            Some(Self {
                row,
                receipt: Receipt::parse(str::from_utf8(line).ok()?)?,
                files: files.iter().copied().collect(),
                marks: marks.iter().skip(BEFORE_MARKS.len()).copied().collect(),
                earlier: earlier.first().copied().map_or(0, u64::from_le_bytes),
                steps: steps
                    .iter()
                    .map(|pair| pair.map(u64::from_le_bytes))
                    .map(|[step, version]| (step, TreeVersion(version)))
                    .collect(),
            })
        })?;
        rows.retain(|row, _| !batch.rows().contains(row));
        Some(batch)
    }
}
