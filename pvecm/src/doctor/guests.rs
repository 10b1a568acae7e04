//! Reports guests that run on a node which does not have their configuration file.

use super::{Check, Facts, Finding};
use crate::host::health::{Kind, Problem};

/// Has no finding while all is well, since most hosts have no guests.
pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let problems = facts.health().problems.into_iter();
    problems
        .filter(|it| it.kind == Kind::Guest)
        .map(|Problem { node, note, .. }| Check::new("guests", &node).fail(note.what, note.remedy))
        .collect()
}
