//! Which changes of other nodes the mount can [hold](crate::dcdb::held), and which requests wait for them.
//!
//! A hold works only if every read of the change reaches the daemon:
//!
//! | what the kernel has of a changed entry | what is done |
//! |---|---|
//! | nothing, or a name without a lifetime | nothing |
//! | attributes | they are dropped, which also cancels the answers that are under way |
//! | a name with a lifetime, or an open file | the change is not held |
//!
//! A request that has passed just before the hold may be answered after it. So while anything is held, no answer gets a
//! lifetime.

use super::{Fs, Node, ROOT_INO, Virtual, known::Known};
use crate::{
    dcdb::{
        commit::HeldChange,
        held::{Awaited, HeldReads, Readers, alters, alters_counters},
    },
    memdb::Inode,
};

/// What a request depends on, by the kernel's inodes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reading<'a> {
    /// Only on an open handle, which keeps its version.
    Nothing,
    /// On a name in a directory, and on its entry if it has one.
    Name(u64, &'a [u8]),
    Entry(u64),
    /// On the names in a directory.
    Listing(u64),
    /// On the whole tree, as the checks before a change do.
    Everything,
}

impl Reading<'_> {
    fn is_affected(self, known: &Known, change: &HeldChange) -> bool {
        let alters_entry = |inode: Inode| alters(change, |tree| tree.get(inode));
        let alters_virtual =
            |entry| matches!(entry, Virtual::Version | Virtual::VmList) && alters_counters(change);
        let ino = match self {
            Self::Nothing => return false,
            Self::Everything => return true,
            Self::Name(ino, _) | Self::Entry(ino) | Self::Listing(ino) => ino,
        };
        let inode = match known.node(ino) {
            Node::Entry(inode) => inode,
            Node::Virtual(entry) => return alters_virtual(entry),
        };
        alters_entry(inode)
            || match self {
                Self::Name(_, name) => match Virtual::from_name(name).filter(|_| ino == ROOT_INO) {
                    Some(entry) => alters_virtual(entry),
                    None => alters(change, |tree| tree.child(inode, name)),
                },
                Self::Listing(_) => change.before.children(inode) != change.after.children(inode),
                _ => false,
            }
    }
}

impl Fs {
    /// The held changes for which a request has to wait, if any.
    pub(crate) fn awaited_by(&self, reading: Reading<'_>) -> Option<Awaited> {
        if self.held.is_empty() {
            return None;
        }
        let known = self.known();
        (self.held).awaited(|change| reading.is_affected(&known, change))
    }
}

impl Readers for Fs {
    fn hold(&self, held: HeldChange) -> bool {
        let mut known = self.known();
        let changed = held.change.upsert.iter().map(|entry| entry.inode);
        let changed = changed.chain(held.change.delete);
        let inos: Vec<u64> = changed.flat_map(|inode| known.all_of(inode)).collect();
        let is_open = |ino| known.get(ino).is_some_and(|inode| inode.handles > 0);
        if inos
            .iter()
            .any(|ino| known.was_named(*ino) || is_open(*ino))
        {
            return false;
        }
        // In this order, or the kernel could ask again and get the old attributes.
        self.held.add(held);
        inos.into_iter().for_each(|ino| known.drop_attributes(ino));
        true
    }

    fn held(&self) -> &HeldReads {
        &self.held
    }
}
