//! The outcome of a simulated history.

use std::fmt::Debug;
use std::panic::{self, AssertUnwindSafe};

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Name of the checker.
    pub checker: &'static str,
    /// Description of the violation.
    pub text: String,
}

impl Failure {
    /// A violation of what `checker` checks.
    pub(crate) fn new(checker: &'static str, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { checker, text }
    }
}

/// Runs a history, and prints its seed if it panics.
pub(super) fn with_seed<T>(seed: u64, history: impl FnOnce() -> T) -> T {
    panic::catch_unwind(AssertUnwindSafe(history)).unwrap_or_else(|cause| {
        eprintln!("panic in the history of seed {seed}");
        panic::resume_unwind(cause)
    })
}

/// The outcome of a history with these parameters and event counters.
#[derive(Clone, Debug)]
pub struct Report<O, C> {
    /// Arguments with which `sim` runs the history again.
    pub arguments: String,
    /// The parameters of the history.
    pub options: O,
    /// Number of steps.
    pub steps: u64,
    /// Hash of all events.
    pub hash: u64,
    /// Event counters.
    pub counts: C,
    /// The first violated invariant.
    pub failure: Option<Failure>,
    /// The most recent events, if an invariant was violated.
    pub events: Vec<String>,
    /// One line per node, if an invariant was violated.
    pub nodes: Vec<String>,
}

impl<O: Debug, C: Debug> Report<O, C> {
    /// Returns what is needed to understand and reproduce a failure.
    #[must_use]
    pub fn failure_text(&self) -> Option<String> {
        let Failure { checker, text } = self.failure.as_ref()?;
        let (events, nodes) = (self.events.join("\n"), self.nodes.join("\n"));
        Some(format!(
            "{events}\n{nodes}\n{:?}\n{:?}\nstep {}: {checker}: {text}\n\
             to reproduce: cargo run --release -p sim -- {}",
            self.options, self.counts, self.steps, self.arguments
        ))
    }
}
