//! Checks how the cluster file system replicates.

use super::Finding;
use super::facts::{Facts, Mount};
use crate::host::health::{Health, Kind, Problem, Seen, judge};

impl Facts {
    /// The verdict, as all other views have it.
    pub(super) fn health(&self) -> Health {
        let ring = self
            .messaging
            .as_ref()
            .map_err(String::as_str)
            .and_then(|it| {
                let state = it.state.as_ref().ok_or("no votes are counted")?;
                Ok((state, &*it.status.nodes))
            });
        judge(Seen {
            node: &self.node,
            conf: self.conf().as_ref(),
            is_mounted: matches!(self.mount, Mount::ReadOnly | Mount::Writable),
            ring,
            replication: &self.replication,
        })
    }
}

/// Reports members whose file system does not work.
pub(super) fn daemons(facts: &Facts) -> Vec<Finding> {
    const CHECK: &str = "members";
    let problems = facts.health().problems.into_iter();
    // A missing mount of this node has its own check.
    let problems = problems.filter(|it| it.kind == Kind::Mount && !it.note.is_failure);
    problems
        .map(|Problem { node, note, .. }| match node == facts.node {
            true => Finding::warn(CHECK, &node, note.what, note.remedy),
            false => Finding::fail(CHECK, &node, note.what, note.remedy),
        })
        .collect()
}

/// Reports local mode, open conflicts, and whatever limits the guarantees.
pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    const CHECK: &str = "replication";
    let (node, state) = (facts.node.as_str(), &facts.replication);
    let notes = state.notes().into_iter();
    let mut findings: Vec<_> = notes
        .map(|note| match note.is_failure {
            true => Finding::fail(CHECK, node, note.what, note.remedy),
            false => Finding::warn(CHECK, node, note.what, note.remedy),
        })
        .collect();
    if state.conflicts.is_none() && facts.files.is_some() {
        let what = "cannot read the conflicts in /etc/pve/priv/conflicts";
        findings.push(Finding::unknown(CHECK, node, what));
    } else if findings.is_empty() && facts.files.is_some() {
        findings.push(Finding::ok(CHECK, node, "no open conflicts"));
    }
    findings
}
