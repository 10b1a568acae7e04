//! Room that a full tree still has for the cluster's own work, which is also needed to clean it up.
//!
//! Each of these directories has its own budget, rather than a share of the limits: C daemons enforce none, and nodes
//! that write at once can pass them together. Like the limits, this is checked only by the submitting node.

use super::{entry::Inode, path::inside, tree::Tree};
use crate::layout::{FORGET_REQUESTS, JOB_RUNS, LOCKS, ROLLOUTS};

/// The directories, with the bytes that their files may have. A lock has none.
const RESERVES: [(&str, u64); 4] = [
    (LOCKS, 0),
    (FORGET_REQUESTS, 8 << 20),
    (JOB_RUNS, 1 << 20),
    (ROLLOUTS, 1 << 20),
];

/// How many entries each of them may have.
const ENTRIES: u64 = 4096;

impl Tree {
    /// Whether an entry may be created at this path although the tree has all that it may have.
    pub(crate) fn has_reserved_entry(&self, path: &[u8]) -> bool {
        RESERVES.iter().any(|(dir, _)| {
            let dir = dir.as_bytes();
            let leads_there = dir == path || inside(dir, path).is_some();
            leads_there || inside(path, dir).is_some() && self.usage(dir).0 < ENTRIES
        })
    }

    /// Whether the file at this path may grow by so many bytes although the tree is full.
    #[must_use]
    pub fn has_reserved_bytes(&self, path: &[u8], growth: u64) -> bool {
        RESERVES.iter().any(|(dir, bytes)| {
            let dir = dir.as_bytes();
            inside(path, dir).is_some() && self.usage(dir).1 + growth <= *bytes
        })
    }

    /// The entries below a directory, and their bytes.
    fn usage(&self, dir: &[u8]) -> (u64, u64) {
        let (mut entries, mut bytes) = (0, 0);
        let mut waiting: Vec<Inode> = self.find(dir).map(|it| it.inode).into_iter().collect();
        while let Some(dir) = waiting.pop() {
            for (_, inode) in self.children(dir).into_iter().flatten() {
                entries += 1;
                bytes += self.get(*inode).map_or(0, |it| u64::from(it.size()));
                waiting.push(*inode);
            }
        }
        (entries, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{apply_all, built, mkdir, new_file, stamp};

    #[test]
    fn reserve_serves_only_its_directory() {
        let tree = Tree::new();
        for path in ["priv", LOCKS, "priv/lock/job", "priv/pmxcfs-rollouts/a/n1"] {
            assert!(tree.has_reserved_entry(path.as_bytes()), "{path}");
        }
        for path in ["f", "pri", "priv/f", "priv/locks", "other/priv/lock/job"] {
            assert!(!tree.has_reserved_entry(path.as_bytes()), "{path}");
            assert!(!tree.has_reserved_bytes(path.as_bytes(), 1), "{path}");
        }
        assert!(!tree.has_reserved_bytes(b"priv/lock/file", 1));
    }

    #[test]
    fn each_reserve_is_bounded_by_itself() {
        let dirs = ["priv", LOCKS, ROLLOUTS, "priv/pmxcfs-rollouts/a"];
        let mut tree = built(stamp(0, 0), &dirs.map(mkdir));
        let locks = (1..ENTRIES).map(|number| mkdir(&format!("{LOCKS}/{number}")));
        apply_all(&mut tree, stamp(0, 0), &Vec::from_iter(locks));
        assert!(tree.has_reserved_entry(b"priv/lock/last"));
        apply_all(&mut tree, stamp(0, 0), &[mkdir("priv/lock/last")]);
        assert!(!tree.has_reserved_entry(b"priv/lock/more"));
        assert!(tree.has_reserved_entry(b"priv/forget/request"));

        let record = new_file("priv/pmxcfs-rollouts/a/n1", vec![1; (1 << 20) - 1]);
        apply_all(&mut tree, stamp(0, 0), &record);
        assert!(tree.has_reserved_bytes(b"priv/pmxcfs-rollouts/b", 1));
        assert!(!tree.has_reserved_bytes(b"priv/pmxcfs-rollouts/b", 2));
        assert!(tree.has_reserved_bytes(b"priv/forget/request", 2));
    }
}
