//! An open directory.
//!
//! It keeps the names from the time when its reader last started at the beginning. They share memory
//! with the tree, so neither large directories nor many open ones are expensive.

use std::{ops::Bound, sync::Mutex};

use imbl::OrdMap;
use pmxcfs_core::memdb::{Inode, Name};

/// An open directory.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) inode: Inode,
    pub(super) pass: Mutex<Pass>,
}

/// One pass through a directory.
#[derive(Debug, Default)]
pub(super) struct Pass {
    pub(super) names: OrdMap<Name, Inode>,
    /// Number of names read, and the last of them.
    pub(super) read: Option<(usize, Name)>,
}

impl Pass {
    /// Names from a position on, each with its position.
    pub(super) fn from(&self, place: usize) -> impl Iterator<Item = (usize, (&Name, &Inode))> {
        let known = self.read.as_ref().filter(|(read, _)| *read == place);
        let (start, skipped) = match known {
            Some((_, last)) => (Bound::Excluded(&last[..]), 0),
            // The reader has gone back to an earlier position.
            None => (Bound::Unbounded, place),
        };
        let names = self.names.range::<_, [u8]>((start, Bound::Unbounded));
        (place..).zip(names.skip(skipped))
    }
}
