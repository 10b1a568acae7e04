//! What the cluster remembers of its merges, in a file of the tree.
//!
//! A session and a version name a change on every node that has it. A receipt says which changes the
//! merging node had seen, and under which names it brought its files.
//!
//! # Layout
//!
//! `priv/.merged` has a line for each merge, oldest first:
//!
//! ```text
//! VERSION NODE STEP open|closed [SESSION:SEEN:MERGED [KEY:VERSION]...]... [*] [<tab>PATH]...
//! ```
//!
//! `VERSION` is that of the tree before the line was written, and `STEP` a unique number. Each session has the last
//! version that the node has seen, the last proven one that it merges, and its files: a `KEY` is a VMID or the CRC-32
//! of a path. `*` replaces more than 2000 keys. Steps, sessions and keys are in hex. The paths, escaped as in a
//! conflict, are those that the step creates. The line `forgotten VERSION` replaces the oldest lines, and lines that
//! were deleted or overwritten.

use std::{collections::BTreeMap, fmt::Write as _};

use bytes::Bytes;

use super::{
    Ops, Stretch,
    change::write,
    paths::{RECEIPTS, ancestors},
    record::{escape, unescape},
};
use crate::{
    memdb::{GuestPath, Op, Tree, TreeEntry},
    numbers::{SessionId, TreeVersion},
};

/// The oldest receipts are forgotten when the file would be longer.
const BYTES_MAX: usize = 64 << 10;
/// A receipt that would need more names has none.
const NAMES_MAX: usize = 2000;

/// Stands for a path in a receipt. A guest keeps its key when it moves.
pub(crate) fn key_of(path: &[u8]) -> u32 {
    GuestPath::parse(path).map_or_else(|| crc32fast::hash(path), |guest| guest.id)
}

/// What a merge has of one session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Session {
    /// The node may have had, and undone, the changes up to this version.
    seen: TreeVersion,
    /// The changes up to this version are applied, listed or superseded when the receipt is closed; 0 if none are. It
    /// leaves out unproven changes: another node may have others under their versions.
    merged: TreeVersion,
    /// The version that names each file, by key.
    files: BTreeMap<u32, TreeVersion>,
}

/// One merge.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Receipt {
    /// Version of the tree before the receipt was last written.
    pub(super) version: TreeVersion,
    /// ID of the node that merges.
    pub(super) node: u32,
    /// Identifies the step that wrote it, among all copies of all nodes.
    pub(super) step: u64,
    pub(super) is_closed: bool,
    /// The files that this step creates.
    pub(super) creating: Vec<Bytes>,
    sessions: BTreeMap<SessionId, Session>,
    /// Whether it has too many files to name them.
    pub(super) is_abridged: bool,
}

impl Receipt {
    /// Stands for a tree that these sessions have made.
    pub(super) fn of_sessions(stretches: &[Stretch]) -> Self {
        let mut receipt = Self::default();
        for stretch in stretches {
            let session = receipt.sessions.entry(stretch.session).or_default();
            session.seen = stretch.end;
            session.merged = stretch.proven;
        }
        receipt
    }

    pub(super) fn add_file(&mut self, key: u32, session: SessionId, version: TreeVersion) {
        let files = &mut self.sessions.entry(session).or_default().files;
        let first = files.entry(key).or_insert(version);
        *first = version.min(*first);
    }

    /// Takes over what the tree that is given up has had. `is_whole`: whether all of its changes follow.
    pub(super) fn inherit(&mut self, other: &Self, is_whole: bool) {
        self.is_abridged |= other.is_abridged;
        for (id, theirs) in &other.sessions {
            let own = self.sessions.entry(*id).or_default();
            own.seen = own.seen.max(theirs.seen);
            if is_whole {
                own.merged = own.merged.max(theirs.merged);
            }
            for (key, version) in &theirs.files {
                self.add_file(*key, *id, *version);
            }
        }
    }

    /// Keeps it within [`NAMES_MAX`].
    pub(super) fn abridge(&mut self) {
        if self.keys().count() > NAMES_MAX {
            self.is_abridged = true;
            self.sessions.values_mut().for_each(|it| it.files.clear());
        }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = u32> {
        let sessions = self.sessions.values();
        sessions.flat_map(|session| session.files.keys().copied())
    }

    /// The version that the tree had reached.
    pub(super) fn last_seen(&self) -> TreeVersion {
        let sessions = self.sessions.values();
        sessions.map(|it| it.seen).max().unwrap_or_default()
    }

    pub(super) fn has_seen(&self, session: SessionId, version: TreeVersion) -> bool {
        self.sessions
            .get(&session)
            .is_some_and(|known| known.seen >= version)
    }

    pub(super) fn has_merged(&self, session: SessionId, version: TreeVersion) -> bool {
        self.is_closed
            && self
                .sessions
                .get(&session)
                .is_some_and(|known| known.merged >= version)
    }

    /// Whether it brings a file under the name of this change.
    pub(super) fn names(&self, key: u32, session: SessionId, version: TreeVersion) -> bool {
        self.sessions
            .get(&session)
            .and_then(|it| it.files.get(&key))
            == Some(&version)
    }

    /// Whether it has seen a change under whose name the `other` merge brings this file.
    pub(super) fn has_seen_file(&self, other: &Self, key: u32) -> bool {
        other.sessions.iter().any(|(id, session)| {
            let version = session.files.get(&key);
            version.is_some_and(|version| self.has_seen(*id, *version))
        })
    }

    /// Whether its unproven changes may include, under another version, one by which the `other` merge brings this file.
    pub(super) fn may_have_renumbered(&self, other: &Self, key: u32) -> bool {
        other.sessions.iter().any(|(id, theirs)| {
            let own = self.sessions.get(id).filter(|own| own.merged < own.seen);
            let made = own.zip(theirs.files.get(&key));
            made.is_some_and(|(own, version)| (own.merged.next()..=theirs.seen).contains(version))
        })
    }

    /// Whether it has gone on without the `other` merge from a session in which that one may have had this file.
    pub(super) fn may_have_undone(&self, other: &Self, key: u32) -> bool {
        let has_file = |(id, session): (&SessionId, &Session)| {
            self.sessions.contains_key(id)
                && (other.is_abridged || session.files.contains_key(&key))
        };
        other.sessions.iter().any(has_file) && !other.includes(self)
    }

    /// Whether it may bring this file.
    pub(super) fn brings(&self, key: u32) -> bool {
        self.is_abridged || self.sessions.values().any(|it| it.files.contains_key(&key))
    }

    /// Whether it brings all that the `other` merge does.
    pub(super) fn includes(&self, other: &Self) -> bool {
        other.sessions.iter().all(|(id, theirs)| {
            let own = self.sessions.get(id);
            own.is_some_and(|own| own.seen >= theirs.seen && own.merged >= theirs.merged)
        })
    }

    pub(super) fn shares_session(&self, other: &Self) -> bool {
        let mut sessions = self.sessions.keys();
        sessions.any(|id| other.sessions.contains_key(id))
    }

    pub(super) fn line(&self) -> String {
        let state = if self.is_closed { "closed" } else { "open" };
        let mut line = format!("{} {} {:x} {state}", self.version, self.node, self.step);
        for (SessionId(id), session) in &self.sessions {
            write!(line, " {id:x}:{}:{}", session.seen, session.merged).unwrap_or_default();
            for (key, version) in &session.files {
                write!(line, " {key:x}:{version}").unwrap_or_default();
            }
        }
        line.extend(self.is_abridged.then_some(" *"));
        for path in &self.creating {
            write!(line, "\t{}", escape(path)).unwrap_or_default();
        }
        line + "\n"
    }

    pub(super) fn parse(line: &str) -> Option<Self> {
        let hex = |word| u64::from_str_radix(word, 16).ok();
        let mut fields = line.split('\t');
        let mut words = fields.next()?.split(' ');
        let paths = fields.map(|path| unescape(path).map(Bytes::from));
        let mut receipt = Self {
            version: words.next()?.parse().ok()?,
            node: words.next()?.parse().ok()?,
            step: hex(words.next()?)?,
            is_closed: words.next().filter(|it| ["open", "closed"].contains(it))? == "closed",
            creating: paths.collect::<Option<_>>()?,
            ..Self::default()
        };
        let mut last = None;
        for word in words {
            match word.split(':').collect::<Vec<_>>()[..] {
                ["*"] => receipt.is_abridged = true,
                [id, seen, merged] => {
                    last = hex(id).map(SessionId);
                    let session = receipt.sessions.entry(last?).or_default();
                    session.seen = seen.parse().ok()?;
                    session.merged = merged.parse().ok()?;
                }
                [key, version] => {
                    receipt.add_file(hex(key)?.try_into().ok()?, last?, version.parse().ok()?);
                }
                _ => return None,
            }
        }
        Some(receipt)
    }
}

/// The version of the newest receipt that a change has lost, given their file `before` it: it has deleted the file,
/// or put another one in its place. A merge loses none, and shows that by a receipt that is newer than the old file.
pub(crate) fn lost_receipts(before: &TreeEntry, after: &Tree) -> Option<TreeVersion> {
    let keeps = |file: &TreeEntry| {
        file.changed() == before.changed()
            || file.data() == before.data()
            || (Receipts::parse(file).all.last())
                .is_some_and(|last| last.version >= before.changed())
    };
    match after.find(RECEIPTS) {
        Some(file) if keeps(file) => None,
        _ => Receipts::parse(before).newest(),
    }
}

/// The receipts in a tree, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Receipts {
    /// Receipts that were written up to this version of the tree may be missing.
    pub(super) forgotten: Option<TreeVersion>,
    pub(super) all: Vec<Receipt>,
}

impl Receipts {
    pub(super) fn of(tree: &Tree) -> Self {
        let entry = tree.find(RECEIPTS);
        entry.map(|entry| Self::parse(entry)).unwrap_or_default()
    }

    fn parse(entry: &TreeEntry) -> Self {
        let mut receipts = Self::default();
        for line in String::from_utf8_lossy(&entry.data()).lines() {
            let Some(receipt) = Receipt::parse(line) else {
                // A line that cannot be read may have been any receipt.
                let version = line
                    .strip_prefix("forgotten ")
                    .and_then(|it| it.parse().ok());
                receipts.forgotten = receipts.forgotten.max(version.or(Some(entry.changed())));
                continue;
            };
            receipts.all.push(receipt);
        }
        receipts
    }

    /// The version of the tree on which the newest one was written.
    fn newest(&self) -> Option<TreeVersion> {
        let versions = self.all.iter().map(|receipt| receipt.version);
        versions.max().max(self.forgotten)
    }

    /// The text of the file, without the oldest receipts if it would be too long.
    fn text(mut self) -> String {
        let mut bytes: usize = self.all.iter().map(|it| it.line().len()).sum();
        while bytes > BYTES_MAX && self.all.len() > 1 {
            let oldest = self.all.remove(0);
            bytes -= oldest.line().len();
            self.forgotten = self.forgotten.max(Some(oldest.version));
        }
        let forgotten = self.forgotten.map(|it| format!("forgotten {it}\n"));
        let lines = self.all.iter().map(Receipt::line);
        forgotten.into_iter().chain(lines).collect()
    }

    /// The operations that replace those of the tree, unless they change first; or that create their file.
    pub(super) fn store(self, tree: &Tree) -> Ops {
        let path = Bytes::from_static(RECEIPTS);
        if let Some(entry) = tree.find(RECEIPTS) {
            return vec![(write(path, self.text().into()), Some(entry.changed()))];
        }
        let missing = ancestors(RECEIPTS).filter(|dir| tree.find(dir).is_none());
        let dirs = missing.map(|dir| (Op::Mkdir { path: dir.into() }, None));
        dirs.chain([(Op::Create { path }, Some(TreeVersion::ABSENT))])
            .collect()
    }
}
