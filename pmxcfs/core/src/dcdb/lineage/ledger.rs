//! The ledger: the rows in which a member keeps the lineage of its tree, the entries from before
//! its offline changes, and the changes that wait to be merged.
//!
//! Invariant: every transaction on the tree also renews the seal, which has the version and the
//! combined digests of the tree. If they do not match, another program has changed the database.
//!
//! # Layout
//!
//! `wire::lineage` has the lineage and the departure. The seal has these fields, and readers ignore bytes after them:
//!
//! | type | field |
//! |---|---|
//! | u64 | version |
//! | u128 | XOR of the first 16 bytes of the index digests of all entries but the root |
//! | u64 | last version shown to readers |
//! | u8, 2 u32 | 1 if the rows of kind 3 are complete, and then the writer and time of the root of the base (0 if missing) |
//! | u64, 2 u32 | only with rows of kind 5: version, writer and time of their root |
//! | u64 | optional: the proven version |

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use imbl::ordmap::DiffItem;

use super::{
    Standing,
    record::{self, Record},
};
use crate::{
    dcdb::{
        storage::{LedgerEdit, LedgerRow},
        update::{entry_from, update_of},
    },
    memdb::{Change, Digest, Inode, Root, Tree, TreeEntry},
    numbers::{SessionId, TreeVersion},
    wire::{
        DecodeError, Reader,
        index::{MemdbIndex, UpdateEntry},
        lineage::{Departure, Lineage, Offline, Trust},
    },
};

const SEAL: u8 = 1;
const LINEAGE: u8 = 2;
/// By inode.
const BASE: u8 = 3;
const UNMERGED: u8 = 4;
/// By inode, like `BASE`.
const BEFORE_LOCAL: u8 = 5;
/// Begins with the name of the tree, since earlier releases leave the row as it is.
const DEPARTURE: u8 = 6;
/// Written with each row of the lineage.
const RECORD: u8 = 7;

/// What a database holds.
#[derive(Clone, Debug)]
pub(in crate::dcdb) struct Ledger {
    pub(in crate::dcdb) tree: Tree,
    sum: u128,
    /// `None` if the rows are missing or outdated.
    lineage: Option<Lineage>,
    /// The roots of the trees that the rows of `BASE` and `BEFORE_LOCAL` lead back to.
    bases: [Option<Root>; 2],
    has_departure: bool,
    record: Option<Record>,
}

#[derive(Clone, Copy, Debug)]
struct Seal {
    version: TreeVersion,
    sum: u128,
    committed: TreeVersion,
    /// Writer and time of the last change of the base, if there is one.
    base: Option<(u32, u32)>,
    before_local: Option<Root>,
    proven: TreeVersion,
}

impl Seal {
    fn encode(self) -> Bytes {
        let mut out = BytesMut::with_capacity(65);
        out.put_u64_le(self.version.0);
        out.put_u128_le(self.sum);
        out.put_u64_le(self.committed.0);
        out.put_u8(self.base.is_some().into());
        if let Some((writer, mtime)) = self.base {
            out.put_u32_le(writer);
            out.put_u32_le(mtime);
        }
        if let Some(root) = self.before_local {
            out.put_u64_le(root.version);
            out.put_u32_le(root.writer);
            out.put_u32_le(root.mtime);
        }
        out.put_u64_le(self.proven.0);
        out.freeze()
    }

    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        Ok(Self {
            version: reader.version()?,
            sum: u128::from_le_bytes(reader.array()?),
            committed: reader.version()?,
            // Seals of earlier releases end after the flag. Their base gets writer and time 0, so it loses every tie.
            base: (reader.u8()? != 0)
                .then(|| (reader.u32().unwrap_or(0), reader.u32().unwrap_or(0))),
            before_local: match reader.remaining() {
                0 | 8 => None,
                _ => Some(Root {
                    version: reader.u64()?,
                    writer: reader.u32()?,
                    mtime: reader.u32()?,
                }),
            },
            proven: reader.version().unwrap_or_default(),
        })
    }
}

/// The share of one entry in the sum of a tree.
fn share(digest: &Digest) -> u128 {
    digest.first_chunk().copied().map_or(0, u128::from_le_bytes)
}

/// Combines the digests of all entries but the root, so that a change costs no more than its entries.
pub(in crate::dcdb) fn sum_of(tree: &Tree) -> u128 {
    let entries = tree.entries().values();
    entries.fold(0, |sum, entry| sum ^ share(&entry.digest()))
}

/// [`sum_of`] for the tree that a state describes.
pub(super) fn sum_of_index(index: &MemdbIndex) -> u128 {
    let entries = index.entries.iter().filter(|it| it.inode != Inode::ROOT.0);
    entries.fold(0, |sum, entry| sum ^ share(&entry.digest))
}

/// A number for the tree with this sum and version. Nodes with the same number have the same entries.
pub(super) fn name_of(sum: u128, version: TreeVersion) -> u64 {
    u64::try_from(sum >> 64).unwrap_or(0) ^ version.0
}

/// The ID of the session that follows `session` without a synchronization, derived from the tree at that point.
pub(in crate::dcdb) fn name_after(session: SessionId, tree: &Tree) -> SessionId {
    // A step of a congruential generator: sessions without changes must not lead back to an earlier number.
    let mixed = session.0 ^ name_of(sum_of(tree), tree.version());
    SessionId((mixed.wrapping_mul(0x5851_F42D_4C95_7F2D).wrapping_add(1)).rotate_left(29))
}

/// The earlier trees that are kept, each with the kind of its rows.
fn bases_of(standing: &Standing) -> [(u8, Option<&Tree>); 2] {
    [
        (BASE, standing.base.as_ref()),
        (BEFORE_LOCAL, standing.before_local.as_ref()),
    ]
}

/// The entries that differ between two trees, before and after.
pub(in crate::dcdb) fn differences<'a>(
    old: &'a Tree,
    new: &'a Tree,
) -> impl Iterator<Item = (Option<&'a Arc<TreeEntry>>, Option<&'a Arc<TreeEntry>>)> {
    old.entries().diff(new.entries()).map(|item| match item {
        DiffItem::Add(_, entry) => (None, Some(entry)),
        DiffItem::Remove(_, entry) => (Some(entry), None),
        DiffItem::Update { old, new } => (Some(old.1), Some(new.1)),
    })
}

/// The changes that take a database from one tree to the other.
pub(in crate::dcdb) fn changes_between(old: &Tree, new: &Tree) -> Vec<Change> {
    let root = new.root();
    let change = |upsert, delete| Change {
        upsert,
        delete,
        root,
    };
    let mut changes = Vec::from_iter(differences(old, new).map(|(old, new)| {
        let delete = old.filter(|_| new.is_none()).map(|it| it.inode);
        change(new.cloned(), delete)
    }));
    if changes.is_empty() && root != old.root() {
        changes.push(change(None, None));
    }
    changes
}

/// The rows of the changes that wait to be merged.
pub(in crate::dcdb) fn unmerged(rows: &[LedgerRow]) -> impl Iterator<Item = (u64, Bytes)> + '_ {
    let rows = rows.iter().filter(|row| row.kind == UNMERGED);
    rows.map(|row| (row.number, row.value.clone()))
}

/// The content that a row keeps of a file from before the offline changes.
#[must_use]
pub fn earlier_content(row: &LedgerRow) -> Option<Bytes> {
    let entry = matches!(row.kind, BASE | BEFORE_LOCAL).then(|| row.value.clone());
    Some(entry_from(UpdateEntry::decode(entry?).ok()?, None).data())
}

/// Adds or removes a change that waits to be merged.
pub(in crate::dcdb) fn unmerged_edit((number, value): (u64, Option<Bytes>)) -> LedgerEdit {
    value.map_or(LedgerEdit::Delete(UNMERGED, number), |value| {
        put(UNMERGED, number, value)
    })
}

/// A row that is written with every change of the tree.
pub(in crate::dcdb) enum Bookkeeping {
    Seal {
        committed: TreeVersion,
        proven: TreeVersion,
    },
    Departure,
}

/// What an edit writes, if it is such a row.
pub(in crate::dcdb) fn bookkeeping(edit: &LedgerEdit) -> Option<Bookkeeping> {
    match edit {
        LedgerEdit::Put(row) if row.kind == SEAL => {
            let Seal {
                committed, proven, ..
            } = Seal::decode(row.value.clone()).ok()?;
            Some(Bookkeeping::Seal { committed, proven })
        }
        LedgerEdit::Put(row) if row.kind == DEPARTURE => Some(Bookkeeping::Departure),
        _ => None,
    }
}

fn put(kind: u8, number: u64, value: Bytes) -> LedgerEdit {
    LedgerEdit::Put(LedgerRow {
        kind,
        number,
        value,
    })
}

fn value_of(rows: &[LedgerRow], kind: u8) -> Option<Bytes> {
    Some(rows.iter().find(|row| row.kind == kind)?.value.clone())
}

fn record_in(rows: &[LedgerRow]) -> Option<Record> {
    record::decode(&value_of(rows, LINEAGE)?, value_of(rows, RECORD))
}

/// The edit for a copy of a database with these rows. When the copy is restored, the other nodes may have gone on, so it
/// must not say that its node has worked last.
#[must_use]
pub fn for_copy(rows: &[LedgerRow]) -> Option<LedgerEdit> {
    let lineage = record_in(rows).and(value_of(rows, LINEAGE))?;
    Some(put(RECORD, 0, record::encode(&lineage, None)))
}

impl Ledger {
    /// Reads the rows next to a tree. Rows that are damaged count as missing.
    pub(in crate::dcdb) fn load(tree: Tree, rows: &[LedgerRow]) -> (Self, Standing) {
        let value = |kind| value_of(rows, kind);
        let seal = value(SEAL).and_then(|value| Seal::decode(value).ok());
        let lineage = value(LINEAGE).and_then(|value| Lineage::decode(value).ok());
        // A long row still decodes after a sector in its middle has been lost.
        let lineage = lineage.filter(|it| it.validate().is_ok());
        let mut ledger = Self {
            sum: sum_of(&tree),
            tree,
            lineage: None,
            bases: [None; 2],
            has_departure: value(DEPARTURE).is_some(),
            record: None,
        };
        let mut standing = Standing::default();
        let version = ledger.tree.version();
        match (seal, lineage) {
            (Some(seal), Some(lineage)) if (seal.version, seal.sum) == (version, ledger.sum) => {
                let root = |(offline, (writer, mtime)): (Offline, _)| Root {
                    version: offline.base.0,
                    writer,
                    mtime,
                };
                let root = lineage.offline.zip(seal.base).map(root);
                standing.base = root.and_then(|root| base_of(&ledger.tree, root, BASE, rows));
                standing.before_local = seal
                    .before_local
                    .and_then(|root| base_of(&ledger.tree, root, BEFORE_LOCAL, rows));
                standing.departure = value(DEPARTURE).and_then(|row| ledger.departure_in(row));
                standing.mark_committed(seal.committed);
                standing.watermarks.proven = seal.proven;
                standing.lineage = lineage.clone();
                standing.record = record_in(rows);
                ledger.record.clone_from(&standing.record);
                ledger.bases = bases_of(&standing).map(|(_, base)| base.map(Tree::root));
                ledger.lineage = Some(lineage);
            }
            (Some(seal), Some(lineage)) => {
                standing.lineage = lineage;
                standing.watermarks.committed = seal.committed;
                standing.outdate(
                    seal.version,
                    version,
                    SessionId(name_of(ledger.sum, version)),
                );
            }
            _ => {
                standing.lineage.trust = Trust::Unverified {
                    until: TreeVersion::ZERO,
                }
            }
        }
        (ledger, standing)
    }

    fn name(&self) -> u64 {
        name_of(self.sum, self.tree.version())
    }

    /// The record in a row, if that was written with this tree.
    fn departure_in(&self, row: Bytes) -> Option<Departure> {
        let reader = &mut Reader::new(row);
        reader.u64().ok().filter(|name| *name == self.name())?;
        Departure::decode(reader).ok()
    }

    /// Whether the database has a lineage.
    pub(in crate::dcdb) fn is_kept(rows: &[LedgerRow]) -> bool {
        rows.iter().any(|row| row.kind == LINEAGE)
    }

    /// The lineage in the rows, if it is that of the tree.
    pub(in crate::dcdb) fn lineage(&self) -> Option<&Lineage> {
        self.lineage.as_ref()
    }

    /// The ledger after a transaction that stores `tree`, and the edits for that transaction.
    pub(in crate::dcdb) fn next(
        &self,
        tree: &Tree,
        standing: &Standing,
    ) -> (Self, Vec<LedgerEdit>) {
        let mut next = Self {
            tree: tree.clone(),
            sum: self.sum,
            lineage: Some(standing.lineage.clone()),
            bases: bases_of(standing).map(|(_, base)| base.map(Tree::root)),
            has_departure: standing.departure().is_some(),
            record: standing.record.clone(),
        };
        for (old, new) in differences(&self.tree, tree) {
            for entry in old.iter().chain(&new) {
                next.sum ^= share(&entry.digest());
            }
        }
        let mut edits = Vec::new();
        for ((kind, base), stored) in bases_of(standing).into_iter().zip(self.bases) {
            let is_stored = self.lineage.is_some() && base.map(Tree::root) == stored;
            if !is_stored {
                edits.push(LedgerEdit::Clear(kind));
            }
            let Some(base) = base else { continue };
            let since = if is_stored { &self.tree } else { base };
            let replaced = differences(since, tree).filter_map(|(old, _)| old);
            let kept = replaced.filter(|old| base.get(old.inode) == Some(old));
            edits.extend(kept.map(|old| put(kind, old.inode.0, update_of(old).encode())));
        }
        if next.lineage != self.lineage || next.record != self.record {
            let row = standing.lineage.encode();
            edits.push(put(RECORD, 0, record::encode(&row, standing.record())));
            edits.push(put(LINEAGE, 0, row));
        }
        if let Some(departure) = standing.departure() {
            let mut row = BytesMut::from(&next.name().to_le_bytes()[..]);
            departure.encode(&mut row);
            edits.push(put(DEPARTURE, 0, row.freeze()));
        } else if self.has_departure {
            edits.push(LedgerEdit::Clear(DEPARTURE));
        }
        let seal = Seal {
            version: tree.version(),
            sum: next.sum,
            committed: standing.watermarks.committed,
            base: next.bases[0].map(|root| (root.writer, root.mtime)),
            before_local: next.bases[1],
            proven: standing.watermarks.proven,
        };
        edits.push(put(SEAL, 0, seal.encode()));
        (next, edits)
    }
}

/// The tree as it was with this root: the entries that have not changed since, and those in the rows.
fn base_of(tree: &Tree, root: Root, kind: u8, rows: &[LedgerRow]) -> Option<Tree> {
    let mut entries = tree.entries().clone();
    for entry in tree
        .entries()
        .values()
        .filter(|it| it.version > root.version)
    {
        entries.remove(&entry.inode);
    }
    for row in rows.iter().filter(|row| row.kind == kind) {
        let update = UpdateEntry::decode(row.value.clone()).ok()?;
        let entry = entry_from(update, None);
        entries.insert(entry.inode, Arc::new(entry));
    }
    let loaded = Tree::load(root, entries.values().cloned().collect());
    loaded.ok().map(|(tree, _)| tree)
}

/// The edits that give a repaired tree what is left of its lineage. `rows`: those that could be read.
#[must_use]
pub fn after_repair(tree: &Tree, version: u64, rows: &[LedgerRow]) -> Vec<LedgerEdit> {
    let (mut ledger, mut standing) = Ledger::load(tree.clone(), rows);
    standing.repair(tree, TreeVersion(version));
    // Lost entries do not undo the proof of their order. Without it, a dropout's tree would pass for this one's.
    let seal = rows.iter().find(|row| row.kind == SEAL);
    if let Some(seal) = seal.and_then(|row| Seal::decode(row.value.clone()).ok()) {
        standing.mark_proven(seal.proven.min(tree.version()));
    }
    ledger.lineage = None;
    let mut edits = ledger.next(tree, &standing).1;
    edits.extend(unmerged(rows).map(|(number, value)| put(UNMERGED, number, value)));
    edits
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{
        layout::CONF,
        test_support::{new_file, stamp},
        wire::lineage::{OfflineKind, Span},
    };

    /// Writes a file, which may exist.
    fn write(tree: &mut Tree, path: &str, text: &str) {
        for op in new_file(path, text) {
            tree.apply(&op, stamp(2, 1000));
        }
    }

    /// A member's tree, the same after offline changes in two transactions, and the rows then.
    fn changed_offline(conf: &'static str) -> (Tree, Tree, Vec<LedgerRow>) {
        let mut base = Tree::new();
        for path in [CONF, "a", "b"] {
            write(&mut base, path, "old");
        }
        let (mut ledger, mut standing) = Ledger::load(base.clone(), &[]);
        let lineage = &mut standing.lineage;
        (lineage.cluster, lineage.trust, lineage.is_detached) = (Some(7), Trust::Verified, true);
        standing.go_offline(OfflineKind::Local, &base);
        let (mut tree, mut rows) = (base.clone(), BTreeMap::new());
        for (path, text) in [("a", "new"), (CONF, conf)] {
            write(&mut tree, path, text);
            write(&mut tree, "c", text);
            let edits;
            (ledger, edits) = ledger.next(&tree, &standing);
            for edit in edits {
                if let LedgerEdit::Put(row) = edit {
                    rows.insert((row.kind, row.number), row);
                }
            }
        }
        (base, tree, rows.into_values().collect())
    }

    #[test]
    fn base_is_rebuilt_from_its_rows() {
        let (base, tree, rows) = changed_offline("new");
        let standing = Ledger::load(tree, &rows).1;
        assert_eq!(standing.lineage.trust, Trust::Verified);
        assert_eq!(standing.base.unwrap(), base);
    }

    /// An earlier release goes on with offline changes, and leaves the row alone.
    #[test]
    fn departure_counts_only_with_the_tree_that_it_was_written_with() {
        let (base, mut tree, rows) = changed_offline("new");
        let (ledger, standing) = Ledger::load(tree.clone(), &rows);
        assert_eq!(standing.departure(), Some(&Departure::new(&base)));
        write(&mut tree, "d", "later");
        let mut rows = rows;
        for edit in ledger.next(&tree, &standing).1 {
            if let LedgerEdit::Put(row @ LedgerRow { kind: SEAL, .. }) = edit {
                rows.insert(0, row);
            }
        }
        let standing = Ledger::load(tree, &rows).1;
        assert_eq!(
            (standing.lineage.trust, standing.departure()),
            (Trust::Verified, None)
        );
    }

    #[test]
    fn seal_of_earlier_versions_keeps_the_base() {
        let (base, tree, mut rows) = changed_offline("new");
        let seal = rows.iter_mut().find(|row| row.kind == SEAL).unwrap();
        seal.value.truncate(33);
        let rebuilt = Ledger::load(tree, &rows).1.base.unwrap();
        assert_eq!(rebuilt.entries(), base.entries());
        assert_eq!(rebuilt.version(), base.version());
    }

    #[test]
    fn lineage_with_a_zeroed_sector_counts_as_missing() {
        let (_, tree, mut rows) = changed_offline("new");
        let at = rows.iter().position(|row| row.kind == LINEAGE).unwrap();
        let mut lineage = Lineage::decode(rows[at].value.clone()).unwrap();
        let span = |session| Span {
            session: SessionId(session),
            start: TreeVersion(1),
            term: None,
        };
        lineage.spans = (1..100).map(span).collect();
        let mut trust = |value: &[u8]| {
            rows[at].value = Bytes::copy_from_slice(value);
            Ledger::load(tree.clone(), &rows).1.lineage.trust
        };
        let mut value = lineage.encode().to_vec();
        assert_eq!(trust(&value), Trust::Verified);
        value[512..1024].fill(0);
        assert_eq!(
            trust(&value),
            Trust::Unverified {
                until: TreeVersion::ZERO
            }
        );
    }

    #[test]
    fn change_by_another_program_is_noticed() {
        let (_, tree, rows) = changed_offline("new");
        // With the same version, as after a statement in sqlite3.
        let others = tree.entries().values().filter(|it| *it.name != *b"b");
        let (edited, _) = Tree::load(tree.root(), others.cloned().collect()).unwrap();
        let standing = Ledger::load(edited, &rows).1;
        let until = tree.version();
        assert_eq!(standing.lineage.trust, Trust::Unverified { until });
        assert_eq!(standing.lineage.cluster, Some(7));
    }

    #[test]
    fn separated_node_returns_only_with_its_old_configuration() {
        for (conf, cluster) in [("old", Some(7)), ("new", None)] {
            let (_, tree, rows) = changed_offline(conf);
            let mut standing = Ledger::load(tree.clone(), &rows).1;
            standing.attach(&tree);
            assert_eq!(standing.lineage.cluster, cluster);
            assert_eq!(standing.base.is_some(), cluster.is_some());
        }
    }
}
