//! Assertions and waits for tests. Each one panics, with the place of its caller, unless the
//! expectation is met.

#![expect(clippy::missing_panics_doc, reason = "they exist to fail the test")]

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::corosync::FORM_DEADLINE;
use crate::quorum::QuorumView;
use crate::wait::{eventually, eventually_ok};
use crate::{Host, Program};

/// Asserts that a text contains a part.
#[track_caller]
pub fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}

/// Waits until `condition` holds.
#[track_caller]
pub fn await_true(deadline: Duration, what: &str, condition: impl FnMut() -> bool) {
    eventually(deadline, what, condition).expect("a wait has failed");
}

/// Waits until `attempt` succeeds, and returns its value.
#[track_caller]
pub fn await_ok<T>(deadline: Duration, what: &str, attempt: impl FnMut() -> Result<T>) -> T {
    eventually_ok(deadline, what, attempt).expect("a wait has failed")
}

/// Waits until a path exists.
#[track_caller]
pub fn await_path(deadline: Duration, path: &Path) {
    await_true(deadline, &path.to_string_lossy(), || path.exists());
}

/// Waits until a program has written a text.
#[track_caller]
pub fn await_log(deadline: Duration, program: &Program, text: &str) {
    await_ok(deadline, text, || {
        ensure!(program.log().contains(text), "{}", program.log_tail());
        Ok(())
    });
}

/// Waits until a key in the cmap of a host has a value.
#[track_caller]
pub fn await_key(deadline: Duration, host: &Host, key: &str, value: impl ToString) {
    let end = format!("= {}", value.to_string());
    await_ok(deadline, &format!("{key} {end} on {}", host.name()), || {
        let line = host.sh_ok(&format!("corosync-cmapctl -g {key}"))?;
        ensure!(line.trim().ends_with(&end), "{line}");
        Ok(())
    });
}

/// Waits until a host's view of the ring meets a condition.
#[track_caller]
pub fn await_view(deadline: Duration, host: &Host, is_expected: impl Fn(&QuorumView) -> bool) {
    await_ok(deadline, &format!("the view of {}", host.name()), || {
        let view = QuorumView::of(host)?;
        ensure!(is_expected(&view), "{view:?}");
        Ok(())
    });
}

/// Waits until a host is quorate with this number of votes.
#[track_caller]
pub fn await_quorum(host: &Host, votes: usize) {
    await_view(FORM_DEADLINE, host, |it| it.quorate && it.total == votes);
}
