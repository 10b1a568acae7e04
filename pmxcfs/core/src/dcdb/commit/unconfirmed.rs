//! The way back from a stored tree to the one that readers have seen.
//!
//! A change is stored before it is committed. A daemon that starts with such a change in its database
//! must not show it: the cluster may have gone on without it.

use std::{collections::BTreeSet, sync::Arc};

use bytes::{BufMut as _, Bytes};

use crate::{
    dcdb::{
        lineage::ledger::differences,
        update::{entry_from, update_of},
    },
    memdb::{Inode, Root, Tree},
    numbers::TreeVersion,
    wire::{DecodeError, Reader, index::UpdateEntry, length_field, size_of_field},
};

/// The maximum size of a record; a longer one is not written. Only replacing the whole tree can exceed it.
const LEN_MAX: usize = 32 << 20;

/// Written over the start of a record to cancel it: the record then applies to no tree, whatever follows.
pub const CANCELLED: [u8; 8] = [0; 8];

/// Orders the trees of one process.
pub(super) fn place(tree: &Tree) -> (u64, TreeVersion) {
    (tree.generation(), tree.version())
}

/// The record that leads from each of the `stored` trees to `shown`; `None` if none of them is ahead.
pub fn record(shown: &Tree, stored: &[Tree]) -> Option<Vec<u8>> {
    let ahead = Vec::from_iter(stored.iter().filter(|it| place(it) > place(shown)));
    if ahead.is_empty() {
        return None;
    }
    let mut out = vec![0; 4];
    out.put_u32_le(length_field(ahead.len()));
    for root in ahead.iter().chain([&shown]).map(|tree| tree.root()) {
        out.put_u64_le(root.version);
        out.put_u32_le(root.writer);
        out.put_u32_le(root.mtime);
    }
    let changed = ahead.iter().flat_map(|tree| differences(shown, tree));
    let inodes = changed.filter_map(|(old, new)| Some(old.or(new)?.inode));
    for inode in BTreeSet::from_iter(inodes) {
        let entry = shown.get(inode).map(|entry| update_of(entry).encode());
        let entry = entry.unwrap_or_default();
        out.put_u64_le(inode.0);
        out.put_u32_le(length_field(entry.len()));
        out.put_slice(&entry);
        if out.len() > LEN_MAX {
            return None;
        }
    }
    let sum = crc32fast::hash(&out[4..]);
    out[..4].copy_from_slice(&sum.to_le_bytes());
    Some(out)
}

/// The tree that was shown; `None` if the record is damaged, or is not one for this tree.
pub fn tree(stored: &Tree, record: &Bytes) -> Option<Tree> {
    let (sum, rest) = record.split_first_chunk()?;
    if crc32fast::hash(rest) != u32::from_le_bytes(*sum) {
        return None;
    }
    undo(stored, Reader::new(record.slice(4..))).ok()?
}

fn undo(stored: &Tree, mut reader: Reader) -> Result<Option<Tree>, DecodeError> {
    let read_root = |reader: &mut Reader| -> Result<Root, DecodeError> {
        Ok(Root {
            version: reader.u64()?,
            writer: reader.u32()?,
            mtime: reader.u32()?,
        })
    };
    let mut applies = false;
    for _ in 0..reader.u32()? {
        applies |= read_root(&mut reader)? == stored.root();
    }
    if !applies {
        return Ok(None);
    }
    let (root, mut entries) = (read_root(&mut reader)?, stored.entries().clone());
    while reader.remaining() > 0 {
        let (inode, len) = (Inode(reader.u64()?), size_of_field(reader.u32()?));
        entries.remove(&inode);
        if len > 0 {
            let update = UpdateEntry::decode(reader.take(len)?)?;
            entries.insert(inode, Arc::new(entry_from(update, None)));
        }
    }
    let loaded = Tree::load(root, entries.values().cloned().collect());
    Ok(loaded.ok().map(|(tree, _)| tree))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{apply_all, create, delete, stamp};

    #[test]
    fn record_leads_back_from_the_trees_that_it_was_made_for() {
        let mut trees = vec![Tree::new()];
        for op in [
            create("a"),
            create("b"),
            delete("a"),
            delete("b"),
            create("c"),
        ] {
            let mut next = trees.last().unwrap().clone();
            apply_all(&mut next, stamp(1, 2), &[op]);
            trees.push(next);
        }
        let shown = &trees[1];
        assert_eq!(record(shown, &trees[..2]), None);
        let made = Bytes::from(record(shown, &trees[3..5]).unwrap());
        for stored in &trees[3..5] {
            let found = tree(stored, &made).unwrap();
            assert_eq!(found.root(), shown.root());
            assert_eq!(found.entries(), shown.entries());
            assert!((0..made.len()).all(|len| tree(stored, &made.slice(..len)).is_none()));
        }
        assert!(tree(&trees[5], &made).is_none());
        let cancelled = [&CANCELLED, &made[CANCELLED.len()..]].concat();
        assert!(tree(&trees[3], &cancelled.into()).is_none());
    }
}
