//! The check that `corosync.conf` lists this node. A member that it does not list accepts no changes.
//!
//! Its Corosync may keep quorum after the others have dropped it: with `two_node`, a QDevice or enough votes, or together
//! with other dropped nodes. It still stores, shows and merges as any member, since the others count on that until they
//! have reloaded the file. It is writable again once a later file lists it.

use std::sync::Arc;

use super::{Outputs, Severity, member::LocalMember};
use crate::{
    confwatch::listed_nodes,
    dcdb::ProposeError,
    layout::CONF,
    memdb::{Op, Tree, TreeEntry, is_lock_path},
};

/// What the file in one tree says about this node.
#[derive(Clone, Debug, Default)]
struct Verdict {
    /// The file, and the ID of this node, when they were last compared.
    compared: Option<(Arc<TreeEntry>, u32)>,
    is_unlisted: bool,
}

impl Verdict {
    /// Without a readable list, the verdict stays: editors move the file away before they write.
    fn update(&mut self, tree: &Tree, member: &LocalMember) {
        let own = member.own().node;
        // The ID is unknown until Corosync has answered.
        let Some(file) = tree.find(CONF.as_bytes()).filter(|_| own != 0) else {
            return;
        };
        if matches!(&self.compared, Some((known, id)) if Arc::ptr_eq(known, file) && *id == own) {
            return;
        }
        self.compared = Some((Arc::clone(file), own));
        let nodes = listed_nodes(&tree.file(CONF.as_bytes()).unwrap_or_default());
        // Names in the file may include a domain.
        let is_own = |name: &String| name.split('.').next() == Some(&member.name);
        if !nodes.is_empty() {
            self.is_unlisted = !nodes.contains_key(&own) && !nodes.values().any(is_own);
        }
    }
}

/// Whether the cluster's configuration lists this node.
#[derive(Clone, Debug, Default)]
pub(super) struct Listing {
    committed: Verdict,
    /// A change that is sent now would be committed after the file of the working tree.
    working: Verdict,
}

impl Listing {
    /// `committed`: the tree that readers get.
    pub(super) fn update(&mut self, committed: &Tree, member: &LocalMember, out: &mut Outputs) {
        let was_listed = self.is_listed();
        self.committed.update(committed, member);
        self.working.update(member.tree(), member);
        match self.check() {
            Err(why) if was_listed => {
                out.log(
                    Severity::DaemonLog,
                    format!("this node is read-only: {why}"),
                );
            }
            Ok(()) if !was_listed => {
                out.log(Severity::Notice, "corosync.conf lists this node again");
            }
            _ => {}
        }
    }

    pub(super) fn is_listed(&self) -> bool {
        !self.committed.is_unlisted && !self.working.is_unlisted
    }

    pub(super) fn check(&self) -> Result<(), ProposeError> {
        self.is_listed().then_some(()).ok_or(ProposeError::Unlisted)
    }

    /// Whether a caller on the node `own` may make this change to the working tree.
    ///
    /// A node that removes itself does so under a lock, which it has to release.
    pub(super) fn admits(&self, op: &Op, tree: &Tree, own: u32) -> Result<(), ProposeError> {
        let is_own = |lock: &Arc<TreeEntry>| lock.is_dir() && lock.writer == own;
        self.check().or_else(|error| match op {
            Op::Delete { path } if is_lock_path(path) && tree.find(path).is_some_and(is_own) => {
                Ok(())
            }
            _ => Err(error),
        })
    }
}
