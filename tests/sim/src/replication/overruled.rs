//! The rule that nothing unacknowledged overrules something acknowledged.
//!
//! When a node gives up a tree with acknowledged lines in the journal, those become a conflict if the other
//! tree has lines of its own. A reader must have been shown one of these before, so that it may have been
//! acted on. The rule is checked with two nodes: of more, some may be absent, and those that meet cannot
//! know what the others have seen.

use std::collections::BTreeSet;

use bytes::Bytes;
use pmxcfs::memdb::Tree;

use super::workload::JOURNAL;

/// What is known of the lines of the journal.
#[derive(Debug, Default)]
pub(super) struct Overruled {
    shown: BTreeSet<Bytes>,
    acknowledged: BTreeSet<Bytes>,
    /// Those of the last winner, at its election. A majority that is serving adds more while the other node is updated.
    elected: BTreeSet<Bytes>,
}

fn lines(tree: &Tree) -> BTreeSet<Bytes> {
    let text = tree.file(JOURNAL.as_bytes()).unwrap_or_default();
    let lines = text.split(|byte| *byte == b'\n');
    let lines = lines.filter(|line| !line.is_empty());
    lines.map(|line| text.slice_ref(line)).collect()
}

impl Overruled {
    /// Readers of a node may have seen this tree.
    pub(super) fn show(&mut self, tree: &Tree) {
        self.shown.extend(lines(tree));
    }

    pub(super) fn acknowledge(&mut self, token: Bytes) {
        self.acknowledged.insert(token);
    }

    pub(super) fn elect(&mut self, tree: &Tree) {
        self.elected = lines(tree);
    }

    /// An acknowledged line of `old` that loses to lines which no reader has seen, in `new` or else the elected tree.
    pub(super) fn find(&self, old: &Tree, new: Option<&Tree>) -> Option<Bytes> {
        let (old, new) = (lines(old), new.map_or_else(|| self.elected.clone(), lines));
        let mut rivals = new.difference(&old).peekable();
        let is_unknown = rivals.peek().is_some() && !rivals.any(|line| self.shown.contains(line));
        let mut lost = old.difference(&new).filter(|_| is_unknown);
        lost.find(|line| self.acknowledged.contains(*line)).cloned()
    }
}
