//! Checks how the cluster file system replicates.

use super::Finding;
use super::facts::Facts;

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
