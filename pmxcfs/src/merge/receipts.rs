//! What the cluster remembers of its merges, so that no copy of a node brings a change twice.
//!
//! A session and a version name an offline change on every node that has it. Each merge leaves a
//! receipt in the tree, which says up to which versions it has taken over which sessions. It is
//! opened before the first change is submitted, and closed when all are applied or listed.
//!
//! Invariant: a node saves the number of a step before the receipt shows it. So a receipt with a
//! higher number than the node has saved was written by another copy of that node.

use std::{collections::BTreeSet, fmt::Write as _};

use bytes::Bytes;

use super::{
    Divergence, Stretch,
    change::{OfflineChange, Origin},
    decide::write,
    paths::{RECEIPTS, ancestors},
};
use crate::memdb::{Op, Tree};

/// The oldest receipts are forgotten when the file would be longer.
const BYTES_MAX: usize = 64 << 10;
/// A receipt for more paths lists none, and stands for all.
const PATHS_MAX: usize = 1000;
/// First byte of the row of a batch.
const FORMAT: u8 = b'B';

/// One merge.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Receipt {
    /// ID of the node that merges.
    node: u32,
    /// Counts its submissions; `None` once it has finished.
    step: Option<u64>,
    /// Version of the tree when the receipt was last written.
    version: u64,
    /// The sessions, each with the last of its versions.
    ends: Vec<(u64, u64)>,
    /// Checksums of the paths that it changes; `None` if they are too many.
    paths: Option<BTreeSet<u32>>,
}

impl Receipt {
    fn is_for(&self, other: &Self) -> bool {
        (self.node, &self.ends) == (other.node, &other.ends)
    }

    fn covers(&self, origin: Origin) -> bool {
        self.reaches(origin.session, origin.version)
    }

    fn reaches(&self, session: u64, version: u64) -> bool {
        let mut ends = self.ends.iter();
        ends.any(|(own, end)| *own == session && version <= *end)
    }

    fn shares_session(&self, other: &Self) -> bool {
        let has = |session| other.ends.iter().any(|(theirs, _)| theirs == session);
        self.ends.iter().any(|(session, _)| has(session))
    }

    fn may_change(&self, path: &[u8]) -> bool {
        self.may_have(crc32fast::hash(path))
    }

    fn may_have(&self, sum: u32) -> bool {
        self.paths.as_ref().is_none_or(|paths| paths.contains(&sum))
    }

    fn line(&self) -> String {
        let step = self.step.map_or("done".to_owned(), |step| step.to_string());
        let ends = self.ends.iter();
        let ends: Vec<_> = ends.map(|(id, end)| format!("{id:x}:{end}")).collect();
        let mut line = format!("{} {} {step} {}", self.version, self.node, ends.join(","));
        match &self.paths {
            None => line += " *",
            Some(paths) => paths
                .iter()
                .for_each(|sum| write!(line, " {sum:x}").unwrap_or_default()),
        }
        line + "\n"
    }

    fn parse(line: &str) -> Option<Self> {
        let end = |text: &str| {
            let (session, end) = text.split_once(':')?;
            Some((u64::from_str_radix(session, 16).ok()?, end.parse().ok()?))
        };
        let mut words = line.split(' ');
        Some(Self {
            version: words.next()?.parse().ok()?,
            node: words.next()?.parse().ok()?,
            step: match words.next()? {
                "done" => None,
                step => Some(step.parse().ok()?),
            },
            ends: words.next()?.split(',').map(end).collect::<Option<_>>()?,
            paths: words.map(|sum| u32::from_str_radix(sum, 16).ok()).collect(),
        })
    }
}

/// The receipts in a tree, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Receipts {
    /// Receipts that were written up to this version of the tree may be missing.
    forgotten: Option<u64>,
    all: Vec<Receipt>,
}

impl Receipts {
    pub(super) fn of(tree: &Tree) -> Self {
        let Some(entry) = tree.find(RECEIPTS) else {
            return Self::default();
        };
        let mut receipts = Self::default();
        for line in String::from_utf8_lossy(&entry.data()).lines() {
            let Some(receipt) = Receipt::parse(line) else {
                // A line that cannot be read may have been any receipt.
                let version = line
                    .strip_prefix("forgotten ")
                    .and_then(|it| it.parse().ok());
                receipts.forgotten = receipts.forgotten.max(version.or(Some(entry.version)));
                continue;
            };
            receipts.all.push(receipt);
        }
        receipts
    }

    fn text(&self) -> String {
        let forgotten = self
            .forgotten
            .map(|version| format!("forgotten {version}\n"));
        forgotten
            .into_iter()
            .chain(self.all.iter().map(Receipt::line))
            .collect()
    }

    /// Whether a merge has come as far as this receipt says.
    fn has(&self, receipt: &Receipt) -> bool {
        let is_as_far =
            |step: Option<u64>| step.is_none_or(|_| receipt.step.is_some() && step >= receipt.step);
        self.all
            .iter()
            .any(|it| it.is_for(receipt) && is_as_far(it.step))
    }

    fn put(&mut self, receipt: &Receipt, version: u64) {
        if self.has(receipt) {
            return;
        }
        self.all.retain(|old| !old.is_for(receipt));
        self.all.push(Receipt {
            version,
            ..receipt.clone()
        });
        let mut bytes: usize = self.all.iter().map(|it| it.line().len()).sum();
        while bytes > BYTES_MAX && self.all.len() > 1 {
            let oldest = self.all.remove(0);
            bytes -= oldest.line().len();
            self.forgotten = self.forgotten.max(Some(oldest.version));
        }
    }
}

/// What the receipts say about a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Past {
    /// No merge has had it, or another version of its path from the same sessions.
    New,
    /// It was applied, listed, or overtaken by a later offline change.
    Merged,
    /// Neither is known.
    Unknown,
}

/// The changes that a node has set aside at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Batch {
    /// The last version that both trees had in common.
    pub(super) fork: u64,
    /// Whether another copy of this node has begun to merge them.
    is_overtaken: bool,
    receipt: Receipt,
    /// Receipts of merges into the tree that the node gave up. Their changes are among its own.
    inherited: Vec<Receipt>,
}

impl Batch {
    /// `None` if the changes have no names.
    pub(super) fn new(trees: &Divergence<'_>) -> Option<Self> {
        let ends = trees.sessions.iter().map(|it| (it.session, it.end));
        let mut inherited = Receipts::of(trees.own).all;
        inherited.retain(|it| trees.has_all_writes() && it.version >= trees.fork);
        (!trees.sessions.is_empty()).then(|| Self {
            fork: trees.fork,
            is_overtaken: false,
            receipt: Receipt {
                step: Some(0),
                ends: ends.collect(),
                ..Receipt::default()
            },
            inherited,
        })
    }

    /// Leaves its receipt to a batch that still waits on this node, unless the cluster has finished such a merge.
    /// Returns whether that batch has begun to merge into the tree that was given up.
    pub(super) fn leave_to(&mut self, waiting: &Self, cluster: &Receipts) -> bool {
        let names = [&waiting.receipt.ends, &waiting.open_receipt(0).ends];
        let has_begun = self.inherited.iter().any(|it| names.contains(&&it.ends));
        let is_rival = |it: &Receipt| it.step.is_none() && it.shares_session(&waiting.receipt);
        if !cluster.all.iter().any(is_rival) {
            self.inherited.retain(|it| !names.contains(&&it.ends));
        }
        has_begun
    }

    pub(super) fn sessions(&self) -> Vec<Stretch> {
        let stretch = |&(session, end): &(u64, u64)| Stretch { session, end };
        self.receipt.ends.iter().map(stretch).collect()
    }

    /// Whether these sessions include all of its changes.
    pub(super) fn is_part_of(&self, past: &[Stretch]) -> bool {
        let has = |(session, end): &(u64, u64)| {
            past.iter()
                .any(|it| it.session == *session && it.end >= *end)
        };
        self.receipt.ends.iter().all(has)
    }

    /// Checksums of the paths that an earlier merge of these changes has had.
    pub(super) fn merged_paths(&self, cluster: &Tree) -> BTreeSet<u32> {
        let (known, own) = (Receipts::of(cluster).all, self.open_receipt(0));
        let related = known.iter().filter(|it| it.shares_session(&own));
        let paths = related
            .chain(&self.inherited)
            .filter_map(|it| it.paths.as_ref());
        paths.flatten().copied().collect()
    }

    /// Checksums of the paths that a copy without the last of these changes has merged, and no batch of `own` has.
    pub(super) fn overtaken_paths(&self, cluster: &Tree, own: &[Self]) -> BTreeSet<u32> {
        let is_behind = |it: &&Receipt| {
            let mut ends = self.receipt.ends.iter();
            it.shares_session(&self.receipt)
                && !ends.all(|&(session, version)| it.reaches(session, version))
        };
        let is_left = |sum: &u32| own.iter().all(|it| !it.receipt.may_have(*sum));
        let known = Receipts::of(cluster).all;
        let paths = known.iter().filter(is_behind).flat_map(|it| &it.paths);
        paths.flatten().copied().filter(is_left).collect()
    }

    pub(super) fn set_paths(&mut self, changes: &[OfflineChange]) {
        let paths = changes
            .iter()
            .flat_map(|it| it.from.iter().chain([&it.path]));
        let paths: BTreeSet<u32> = paths.map(|path| crc32fast::hash(path)).collect();
        self.receipt.paths = (paths.len() <= PATHS_MAX).then_some(paths);
    }

    fn receipt(&self, node: u32) -> Receipt {
        Receipt {
            node,
            ..self.receipt.clone()
        }
    }

    /// Until it is closed, the receipt names the inherited sessions too: their changes are being applied.
    fn open_receipt(&self, node: u32) -> Receipt {
        let mut open = self.receipt(node);
        open.ends
            .extend(self.inherited.iter().flat_map(|it| &it.ends));
        open
    }

    /// The receipts of other merges, or other copies of this node, for the same sessions or inherited ones.
    pub(super) fn rivals(&self, receipts: &Receipts, node: u32) -> Receipts {
        let own = self.open_receipt(node);
        let is_own = |it: &Receipt| it.is_for(&own) && it.step.is_some() && it.step <= own.step;
        let rivals = receipts
            .all
            .iter()
            .filter(|it| it.shares_session(&own) && !is_own(it));
        Receipts {
            forgotten: receipts.forgotten.filter(|version| *version >= self.fork),
            all: rivals.cloned().collect(),
        }
    }

    /// `rivals`: from [`Self::rivals`].
    pub(super) fn past(&self, rivals: &Receipts, origin: Origin, path: &[u8]) -> Past {
        let mut all = rivals.all.iter();
        // A rival that has undone a change does not list its path.
        let is_inherited = |rival: &Receipt| {
            let mut inherited = self.inherited.iter();
            inherited.any(|it| it.may_change(path) && it.shares_session(rival))
        };
        if all.clone().any(|it| it.step.is_none() && it.covers(origin)) {
            Past::Merged
        } else if self.is_overtaken
            || rivals.forgotten.is_some()
            || all.any(|it| it.covers(origin) || it.may_change(path) || is_inherited(it))
        {
            Past::Unknown
        } else {
            Past::New
        }
    }

    /// Begins the next submission. The batch must be saved before its receipt is written.
    pub(super) fn advance(&mut self, rivals: &Receipts, node: u32) {
        let own = self.open_receipt(node);
        let copy = rivals.all.iter().find(|it| it.is_for(&own));
        self.is_overtaken |= copy.is_some();
        let last = own.step.max(copy.and_then(|copy| copy.step));
        self.receipt.step = last.map(|step| step.saturating_add(1));
    }

    /// The operations that bring the receipt up to date, or close it; none if the tree has it.
    pub(super) fn record(&self, tree: &Tree, node: u32, closes: bool) -> Vec<(Op, Option<u64>)> {
        let (open, mut receipts) = (self.open_receipt(node), Receipts::of(tree));
        let mut closed = self.receipt(node);
        closed.step = None;
        if receipts.has(&closed) || (!closes && receipts.has(&open)) {
            return Vec::new();
        }
        if closes {
            receipts.all.retain(|it| !it.is_for(&open));
            for receipt in self.inherited.iter().chain([&closed]) {
                receipts.put(receipt, tree.root().version);
            }
        } else {
            receipts.put(&open, tree.root().version);
        }
        let path = Bytes::from_static(RECEIPTS);
        if let Some(entry) = tree.find(RECEIPTS) {
            return vec![(write(path, receipts.text().into()), Some(entry.version))];
        }
        let missing = ancestors(RECEIPTS).filter(|dir| tree.find(dir).is_none());
        let dirs = missing.map(|dir| {
            (
                Op::Mkdir {
                    path: Bytes::from_static(dir),
                },
                None,
            )
        });
        dirs.chain([(Op::Create { path }, Some(0))]).collect()
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut text = format!(
            "{} {} {}\n",
            char::from(FORMAT),
            self.fork,
            self.is_overtaken
        );
        text.extend(
            [&self.receipt]
                .into_iter()
                .chain(&self.inherited)
                .map(Receipt::line),
        );
        let sum = crc32fast::hash(text.as_bytes());
        [text.as_bytes(), &sum.to_le_bytes()].concat().into()
    }

    /// `None` for a damaged row, or one of another format.
    pub(super) fn decode(row: &[u8]) -> Option<Self> {
        let (text, sum) = row.split_last_chunk()?;
        if crc32fast::hash(text) != u32::from_le_bytes(*sum) {
            return None;
        }
        let mut lines = str::from_utf8(text.strip_prefix(&[FORMAT, b' '])?)
            .ok()?
            .lines();
        let (fork, is_overtaken) = lines.next()?.split_once(' ')?;
        Some(Self {
            fork: fork.parse().ok()?,
            is_overtaken: is_overtaken.parse().ok()?,
            receipt: Receipt::parse(lines.next()?)?,
            inherited: lines.map(Receipt::parse).collect::<Option<_>>()?,
        })
    }
}
