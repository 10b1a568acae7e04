//! The temporary files that only this node has. The module `save` explains them.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Instant};

use bytes::Bytes;
use pmxcfs_core::{
    dcdb::Done,
    memdb::{Inode, Op, Tree, TreeEntry, split},
};

/// The temporary files of this node.
#[derive(Default)]
pub(super) struct Temporaries {
    /// By path.
    pub(super) files: BTreeMap<Bytes, Temporary>,
    /// The tree that is shown, without them.
    pub(super) published: Arc<Tree>,
    /// Whether the thread that expires them has to be woken for the next one.
    pub(super) is_unwatched: bool,
    pub(super) has_ended: bool,
}

impl fmt::Debug for Temporaries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.files.keys()).finish()
    }
}

pub(super) struct Temporary {
    /// `None` once it has arrived in the published tree, or lost its directory.
    pub(super) entry: Option<Arc<TreeEntry>>,
    /// The path of `NAME`.
    pub(super) target: Bytes,
    pub(super) deadline: Instant,
    /// While it is being sent: to which path, and who waits for the result.
    pub(super) sending: Option<(Bytes, Vec<Done>)>,
}

impl Temporaries {
    /// The file that an operation concerns, itself or through its directory.
    pub(super) fn concerned_by(&self, op: &Op) -> Option<(&Bytes, &Temporary)> {
        let other = match op {
            Op::Rename { to, .. } => to,
            _ => op.path(),
        };
        self.files.iter().find(|(path, _)| {
            let is_concerned = |it: &Bytes| it == *path || it == split(path).0;
            is_concerned(op.path()) || is_concerned(other)
        })
    }

    pub(super) fn path_of(&self, inode: Inode) -> Option<&Bytes> {
        let has_inode = |it: &Temporary| it.entry.as_ref().is_some_and(|it| it.inode == inode);
        let mut files = self.files.iter();
        files.find_map(|(path, it)| has_inode(it).then_some(path))
    }

    /// The file that is due next, and when.
    pub(super) fn next_due(&self) -> Option<(Instant, Bytes)> {
        let kept = self.files.iter().filter(|(_, it)| it.sending.is_none());
        kept.map(|(path, it)| (it.deadline, path.clone())).min()
    }
}
