//! What an admin expects to be absent: a node that sleeps, or the file system of one that only votes.
//!
//! The marks are words in a file of the node's directory, so they follow its renaming. They are not in
//! `corosync.conf`, since a node that sleeps through a new version of that cannot simply come back.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::ValueEnum;
use pmxcfs_core::layout;
use serde::Serialize;

use super::{Paths, files};
use crate::error::CommandResult;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(into = "&str")]
pub(crate) enum Mark {
    /// The node is often off
    Sleeps,
    /// The node runs Corosync, but not pve-cluster
    OnlyVotes,
}

impl From<Mark> for &str {
    fn from(mark: Mark) -> Self {
        match mark {
            Mark::Sleeps => "sleeps",
            Mark::OnlyVotes => pmxcfs_core::dcdb::commit::ONLY_VOTES,
        }
    }
}

pub(crate) fn path(paths: &Paths, node: &str) -> PathBuf {
    paths.node(node, layout::node::MARKS)
}

/// The marks of a node. Words of later releases are skipped, and an unreadable file excuses nothing.
pub(crate) fn read(paths: &Paths, node: &str) -> BTreeSet<Mark> {
    let text = files::read(&path(paths, node)).ok().flatten();
    String::from_utf8_lossy(&text.unwrap_or_default())
        .split_whitespace()
        .filter_map(|word| Mark::from_str(word, false).ok())
        .collect()
}

/// Replaces the marks of a node.
pub(crate) fn write(paths: &Paths, node: &str, marks: &BTreeSet<Mark>) -> CommandResult {
    if marks.is_empty() {
        return files::remove(&path(paths, node));
    }
    // A node that has never run pve-cluster has no directory.
    files::make_directory(&paths.node(node, ""))?;
    let text = words(marks).join("\n") + "\n";
    files::replace(&path(paths, node), text.as_bytes(), files::PUBLIC)
}

pub(crate) fn words(marks: &BTreeSet<Mark>) -> Vec<&'static str> {
    marks.iter().map(|mark| (*mark).into()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::test_node::TestNode;

    #[test]
    fn marks_are_replaced_and_unknown_words_skipped() {
        let host = TestNode::new("n1", &["etc/pve/nodes"]);
        let paths = &host.paths;
        for marks in [[Mark::Sleeps, Mark::OnlyVotes].into(), BTreeSet::new()] {
            write(paths, "n3", &marks).unwrap();
            assert_eq!(read(paths, "n3"), marks);
            assert_eq!(path(paths, "n3").exists(), !marks.is_empty());
        }
        std::fs::write(path(paths, "n3"), b"later \xff\nsleeps").unwrap();
        assert_eq!(read(paths, "n3"), [Mark::Sleeps].into());
    }
}
