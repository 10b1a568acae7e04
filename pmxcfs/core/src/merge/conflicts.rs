//! Plans the operations that put conflicts into `priv/conflicts`, within its limits.

use bytes::Bytes;

use super::change::write;
use super::paths::ancestors;
use super::record::{self, DATA_SUFFIX, Record, Version};
use crate::layout::CONFLICTS;
use crate::memdb::{MAX_ENTRIES, MAX_FILE_SIZE, MAX_TOTAL_BYTES, Op, Tree};

/// Most open conflicts.
pub(super) const MAX_COUNT: u64 = 4096;
/// Most bytes in their files.
pub(super) const MAX_BYTES: u64 = 16 << 20;

/// What is still free for conflicts.
#[derive(Debug)]
pub(super) struct ConflictPlanner {
    count: u64,
    bytes: u64,
    entries: u64,
}

/// What a conflict needs next.
#[derive(Debug)]
pub(super) enum Need {
    /// Its files are complete.
    Nothing,
    /// These operations; `is_last` if they complete it.
    Ops { ops: Vec<Op>, is_last: bool },
    /// It does not fit.
    Room,
}

/// Cheap to compute, and changes when a conflict that did not fit may fit.
pub(super) fn fingerprint(tree: &Tree, now: u32) -> [u64; 4] {
    let files = match tree.find(CONFLICTS.as_bytes()) {
        None => 0,
        Some(dir) => tree.children(dir.inode).map_or(1, |all| all.len() + 2),
    };
    let bytes = MAX_TOTAL_BYTES.saturating_sub(tree.total_bytes());
    [
        files as u64,
        bytes.min(2 * u64::from(MAX_FILE_SIZE)) >> 12,
        MAX_ENTRIES.saturating_sub(tree.entry_count()).min(4),
        u64::from(now / 60),
    ]
}

impl ConflictPlanner {
    /// # Errors
    /// If a file is in the way of the directory.
    pub(super) fn new(tree: &Tree) -> Result<Self, String> {
        let inside = format!("{CONFLICTS}/");
        let is_file = |dir: &&[u8]| tree.find(dir).is_some_and(|entry| !entry.is_dir());
        if let Some(file) = ancestors(inside.as_bytes()).find(is_file) {
            let file = String::from_utf8_lossy(file);
            return Err(format!("'{file}' is not a directory; rename it"));
        }
        let dir = tree.find(CONFLICTS.as_bytes());
        let files = dir.and_then(|dir| tree.children(dir.inode));
        let (mut count, mut bytes) = (0, 0);
        for (name, inode) in files.into_iter().flatten() {
            let size = tree.get(*inode).map_or(0, |entry| entry.size());
            count += u64::from(record::is_id(name) && size > 0);
            bytes += u64::from(size);
        }
        let free = MAX_TOTAL_BYTES.saturating_sub(tree.total_bytes());
        Ok(Self {
            count: MAX_COUNT.saturating_sub(count),
            bytes: MAX_BYTES.saturating_sub(bytes).min(free),
            // Two are left for the directories.
            entries: MAX_ENTRIES.saturating_sub(tree.entry_count() + 2),
        })
    }

    /// Reserves room for what is missing of a conflict. The content is written first.
    pub(super) fn place(&mut self, tree: &Tree, id: &str, record: &Record) -> Need {
        let path = Bytes::from(format!("{CONFLICTS}/{id}"));
        let data_path = Bytes::from(format!("{CONFLICTS}/{id}{DATA_SUFFIX}"));
        let stored = tree.file(&data_path);
        let mut missing = Vec::new();
        if let Version::File(data) = &record.kept
            && stored.as_ref() != Some(data)
        {
            missing.push((data_path, data.clone()));
        }
        let description = tree.file(&path).unwrap_or_default();
        let is_new = Record::parse(id, &description, stored).is_err();
        if is_new {
            missing.push((path, record.description().into()));
        }
        let Some((path, data)) = missing.first().cloned() else {
            return Need::Nothing;
        };
        let bytes = missing.iter().map(|(_, data)| data.len() as u64).sum();
        let entries = missing.len() as u64;
        if self.count < u64::from(is_new) || self.bytes < bytes || self.entries < entries {
            return Need::Room;
        }
        self.count -= u64::from(is_new);
        self.bytes -= bytes;
        self.entries -= entries;
        let mut ops = Vec::new();
        if tree.find(&path).is_none() {
            ops.push(Op::Create { path: path.clone() });
        }
        ops.push(write(path, data));
        let is_last = entries == 1;
        Need::Ops { ops, is_last }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_is_used_up_exactly() {
        let record = Record {
            path: "a".into(),
            kept: Version::Directory,
            reason: "why".to_owned(),
            node: "n1".to_owned(),
            time: 1,
            is_timed: false,
            base: None,
            cluster: None,
            rule: None,
        };
        let size = record.description().len() as u64;
        for (count, bytes, entries) in [(2, 9 * size, 9), (9, 2 * size, 9), (9, 9 * size, 2)] {
            let mut planner = ConflictPlanner {
                count,
                bytes,
                entries,
            };
            let needs = ["1", "2", "3"].map(|id| planner.place(&Tree::new(), id, &record));
            let two_fit = matches!(needs, [Need::Ops { .. }, Need::Ops { .. }, Need::Room]);
            assert!(two_fit, "{needs:?}");
        }
    }
}
