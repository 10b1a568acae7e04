//! Names that earlier releases had, as in the module of the same name in `pmxcfs`.

use std::sync::Arc;

use crate::{
    dcdb::commit::Committer,
    dfsm::{App, Dfsm, Mode},
    memdb::{Content, Tree, TreeEntry},
};

pub(crate) mod in_dcdb {
    pub use crate::dcdb::BusyTimeout as Patience;
}

pub(crate) mod in_dfsm {
    #[deprecated = "renamed to `STATE_TIMEOUT_SECS`"]
    pub const PATIENCE_SECS: u64 = crate::dfsm::STATE_TIMEOUT_SECS;
}

pub(crate) mod in_retry {
    #[deprecated = "use `Busy`"]
    pub const ATTEMPTS: u32 = 100;
}

#[doc(hidden)]
#[expect(non_snake_case, reason = "it was a variant")]
impl Content {
    #[deprecated = "renamed to `Sparse`"]
    pub const fn Hollow(size: u32) -> Self {
        Self::Sparse(size)
    }
}

#[doc(hidden)]
impl Tree {
    #[deprecated = "renamed to `fill_sparse`"]
    pub fn fill_hollow(&mut self) -> Vec<Arc<TreeEntry>> {
        self.fill_sparse()
    }
}

#[doc(hidden)]
impl Committer {
    #[deprecated = "a daemon starts in the same way after a kill"]
    pub fn follow_killed(&mut self) {}

    #[deprecated = "`Output::Conf` is withheld until a `corosync.conf` is merged"]
    #[must_use]
    pub fn has_unmerged_conf(&self) -> bool {
        self.member.merge_queue().has_conf()
    }
}

#[doc(hidden)]
impl<A: App> Dfsm<A> {
    #[deprecated = "a member whose disk has failed follows the group in memory"]
    pub fn handle_failure(&mut self, reason: String, is_final: bool) {
        self.fail(if is_final { Mode::Error } else { Mode::Leave }, reason);
    }
}
