//! The failures that do no harm while everything keeps running, but cost a node or quorum at the next restart or
//! partition. They are a part of the verdict, so their checks use only the facts of a glance.

use super::{Facts, Finding, Level, files, hazards, in_force, node};
use crate::host::Host;
use crate::host::health::{Kind, Problem, UNCHECKED};
use crate::host::replication::Note;

const CHECKS: [fn(&Facts) -> Vec<Finding>; 7] = [
    files::configuration,
    in_force::check,
    in_force::of_members,
    files::unusable_key,
    node::names,
    node::database,
    node::journal,
];

/// Runs those checks that look at the machine themselves.
pub(super) fn of_machine(host: &Host, facts: &Facts) -> Vec<Finding> {
    let mut findings = hazards::check(facts);
    findings.extend(node::fuse(&host.paths));
    findings
}

/// The risks in the facts, and among the findings of [`of_machine`].
pub(super) fn find(facts: &Facts, of_machine: &[Finding]) -> Vec<Problem> {
    let problem = |it: Finding| {
        let title = format!("The {} check fails", it.check);
        let what = format!("{}: {}", it.subject, it.what);
        let note = Note::new(false, &title, &what, &it.remedy.unwrap_or_default());
        Problem::new(Kind::Risk, &facts.node, note)
    };
    let findings = CHECKS.iter().flat_map(|check| check(facts));
    findings
        .chain(of_machine.iter().cloned())
        .filter(|it| it.level == Level::Fail)
        .map(problem)
        .collect()
}

/// The problem if the checks do not end in time.
pub(super) fn unknown(node: &str) -> Problem {
    let what =
        "the configuration was not checked: a disk, /etc/pve or Corosync does not answer in time";
    let note = Note::new(false, UNCHECKED, what, "'pvecm doctor' waits longer");
    Problem::new(Kind::Risk, node, note)
}
