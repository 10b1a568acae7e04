//! The ID of an installation, in the file [`CLUSTER_ID`]. Backup providers tell the guests of two installations apart by it,
//! so it must never change, and no other installation may have it.
//!
//! Only a daemon writes the file: a standalone one at its start, and in a cluster the one that `dcdb::commit` chooses. That
//! write is nobody's work, so a tree that has nothing else counts as empty.

use std::fmt;

use bytes::Bytes;

use crate::{
    layout::CLUSTER_ID,
    memdb::{Op, Tree},
};

/// The number of characters, without the line break that follows them in the file.
const LEN: usize = 20;
const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

/// A valid ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterId([u8; LEN]);

impl ClusterId {
    /// A new ID, made of random bytes.
    #[must_use]
    pub fn new(random: [u8; LEN]) -> Self {
        Self(random.map(|byte| ALPHABET[usize::from(byte) % ALPHABET.len()]))
    }

    /// Reads the file as strictly as Proxmox VE does, so that all daemons agree on whether there is an ID.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let id: [u8; LEN] = text.strip_suffix(b"\n").unwrap_or(text).try_into().ok()?;
        let is_valid = id.iter().all(|it| ALPHABET.contains(it));
        is_valid.then_some(Self(id))
    }

    /// The ID of a tree.
    #[must_use]
    pub fn of(tree: &Tree) -> Option<Self> {
        Self::parse(&tree.file(CLUSTER_ID.as_bytes())?)
    }

    /// The next operation that gives this ID to a tree. There is none if the tree has an ID, or a directory in its place.
    #[must_use]
    pub fn next_step(self, tree: &Tree) -> Option<Op> {
        let path = Bytes::from_static(CLUSTER_ID.as_bytes());
        match tree.find(&path) {
            None => Some(Op::Create { path }),
            Some(entry) if entry.is_dir() || Self::parse(&entry.data()).is_some() => None,
            Some(_) => Some(Op::Write {
                path,
                offset: 0,
                data: format!("{self}\n").into(),
                truncate: true,
            }),
        }
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.escape_ascii().fmt(f)
    }
}

/// The version and the number of entries that a tree would have if no daemon had made its ID.
#[must_use]
pub fn counts_without_id(tree: &Tree) -> (u64, usize) {
    let (version, entries) = (tree.root().version, tree.entries().len());
    match tree.file(CLUSTER_ID.as_bytes()) {
        // It takes one change to create the file, and another to write it.
        Some(text) => (
            version.saturating_sub(1 + u64::from(!text.is_empty())),
            entries - 1,
        ),
        None => (version, entries),
    }
}

/// Whether a tree has no entries, apart from its ID.
#[must_use]
pub fn has_nothing_else(tree: &Tree) -> bool {
    counts_without_id(tree).1 == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{apply_all, built, create, mkdir, new_file, stamp};

    const ID: &str = "qmu7vwq2pixxzuhlqjh4";

    #[test]
    fn only_a_line_break_may_follow() {
        for end in ["", "\n"] {
            let id = ClusterId::parse(format!("{ID}{end}").as_bytes());
            assert_eq!(id.unwrap().to_string(), ID);
        }
        let others = ["\n\n", "\r\n", " ", "a"].map(|end| format!("{ID}{end}"));
        let wrong = [ID[1..].into(), ID.to_uppercase(), ID.replace('7', "8")];
        for text in others.into_iter().chain(wrong) {
            assert_eq!(ClusterId::parse(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn characters_are_equally_likely() {
        let all = Vec::from_iter((0..=u8::MAX).map(|byte| ClusterId::new([byte; LEN]).0[0]));
        for wanted in ALPHABET {
            assert_eq!(all.iter().filter(|it| *it == wanted).count(), 8);
        }
    }

    #[test]
    fn steps_replace_only_what_is_invalid() {
        let id = ClusterId::new([1; LEN]);
        for (ops, steps, wanted) in [
            (Vec::new(), 2, Some(id)),
            (vec![create(CLUSTER_ID)], 1, Some(id)),
            (new_file(CLUSTER_ID, ID.repeat(2)).into(), 1, Some(id)),
            (
                new_file(CLUSTER_ID, ID).into(),
                0,
                ClusterId::parse(ID.as_bytes()),
            ),
            (vec![mkdir(CLUSTER_ID)], 0, None),
        ] {
            let mut tree = built(stamp(0, 1), &ops);
            for _ in 0..steps {
                let op = id.next_step(&tree).unwrap();
                apply_all(&mut tree, stamp(0, 1), &[op]);
                assert_eq!(counts_without_id(&tree).1, 0);
            }
            assert_eq!((id.next_step(&tree), ClusterId::of(&tree)), (None, wanted));
        }
    }

    #[test]
    fn id_is_not_counted() {
        let counts = |ops: &[Op]| counts_without_id(&built(stamp(0, 1), ops));
        assert_eq!(counts(&[create(CLUSTER_ID)]), counts(&[]));
        assert_eq!(counts(&new_file(CLUSTER_ID, ID)), counts(&[]));
        assert_eq!(counts(&new_file("cluster-id.tmp", ID)), (3, 1));
    }
}
