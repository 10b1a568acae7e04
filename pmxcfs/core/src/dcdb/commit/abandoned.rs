//! The record of the locks and temporary files that a tree had when its host booted. No program there holds them any
//! more, so a merge leaves them out.

use crate::{memdb::Tree, merge::held};

/// The record for the tree that the first daemon after a boot finds.
#[must_use]
pub fn record(tree: &Tree) -> Vec<u8> {
    held(tree).into_iter().flatten().collect()
}
