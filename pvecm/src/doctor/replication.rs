//! Checks how the cluster file system replicates.

use super::facts::{Facts, Mount};
use super::{Check, Finding};
use crate::host::health::{Health, Kind, Problem, Seen, judge};
use crate::host::pve::Response;

impl Facts {
    /// The verdict on what runs, on which checks can build.
    pub(super) fn health(&self) -> Health {
        self.health_with(&[])
    }

    /// The verdict, as all other views have it.
    pub(super) fn health_with(&self, risks: &[Problem]) -> Health {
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
            mount: match self.mount {
                Mount::ReadOnly | Mount::Writable => Response::Answers,
                Mount::Absent(_) | Mount::Dead(_) => Response::Stopped,
                Mount::Hanging => Response::Hangs,
            },
            ring,
            replication: &self.replication,
            disk: self.disk.clone().ok(),
            risks,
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
            true => Check::new(CHECK, &node).warn(note.what, note.remedy),
            false => Check::new(CHECK, &node).fail(note.what, note.remedy),
        })
        .collect()
}

/// Reports local mode, open conflicts, and whatever limits the guarantees.
pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let check = Check::new("replication", &facts.node);
    let state = &facts.replication;
    let notes = state.notes().into_iter();
    let mut findings: Vec<_> = notes
        .map(|note| match note.is_failure {
            true => check.fail(note.what, note.remedy),
            false => check.warn(note.what, note.remedy),
        })
        .collect();
    if state.conflicts.is_none() && facts.files.is_some() {
        let what = "cannot read the conflicts in /etc/pve/priv/conflicts";
        findings.push(check.unknown(what));
    } else if findings.is_empty() && facts.files.is_some() {
        findings.push(check.ok("no open conflicts"));
    }
    findings
}
