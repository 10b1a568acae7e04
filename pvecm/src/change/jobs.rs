//! Keeps a node that has left its cluster from doing the cluster's work.

use crate::cluster::formats::sections::{self, Section};
use crate::error::CommandResult;
use crate::host::Host;
use crate::host::files::{self, PUBLIC};

/// A file of Proxmox VE in which each section is something to do.
pub(super) struct Jobs {
    pub(super) file: &'static str,
    /// The types that are known to be the cluster's.
    pub(super) types: &'static [&'static str],
    /// The property that turns a section of any type off.
    pub(super) off: &'static str,
}

/// A job of the type `local` replicates to another node of the cluster.
pub(super) const REPLICATION: Jobs = Jobs {
    file: "replication.cfg",
    types: &["local"],
    off: "disable",
};

impl Jobs {
    /// Removes the sections of the known types and turns the others off, except for those that are this node's own.
    /// Returns whether any is left.
    pub(super) fn forget(
        &self,
        host: &Host,
        is_own: impl Fn(&Section<'_>) -> bool,
    ) -> CommandResult<bool> {
        let path = host.paths.pve(self.file);
        let old = files::read(&path)?.unwrap_or_default();
        let mut left = sections::parse(&old);
        left.retain(|it| is_own(it) || !self.types.contains(&it.kind.as_str()));
        if left.iter().all(|it| it.kind.is_empty()) {
            return files::remove(&path).map(|()| false);
        }
        let text = left
            .iter()
            .flat_map(|it| match it.kind.is_empty() || is_own(it) {
                true => it.bytes(),
                false => it.with_property(self.off),
            });
        files::replace(&path, &Vec::from_iter(text), PUBLIC).map(|()| true)
    }
}
