//! What the checks before a join have found.

use crate::error::{CommandError, CommandResult};

/// The end of every refusal.
pub(crate) const UNCHANGED: &str = " Nothing was changed.";

/// A failed check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    /// Cause and fix.
    pub text: String,
    /// Whether `--force` overrides it.
    pub can_force: bool,
}

/// The results of all checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Faults {
    /// Faults that prevent the join.
    pub faults: Vec<Fault>,
    /// Warnings, which do not prevent it.
    pub warnings: Vec<String>,
    /// Whether the cluster has no quorum.
    pub no_quorum: bool,
}

impl Faults {
    pub(crate) fn fatal(&mut self, text: impl Into<String>) {
        self.faults.push(Fault {
            text: text.into(),
            can_force: false,
        });
    }

    pub(crate) fn overridable(&mut self, text: impl Into<String>) {
        self.faults.push(Fault {
            text: text.into(),
            can_force: true,
        });
    }

    /// Reports the results, and stops the join if there are faults.
    ///
    /// # Errors
    /// If there are faults that are not overridden; lists them.
    pub(crate) fn into_result(self, force: bool, report: &dyn Fn(&str)) -> CommandResult {
        for warning in &self.warnings {
            report(&format!("warning: {warning}"));
        }
        if self.faults.is_empty() {
            return Ok(());
        }
        let mut text = "detected the following error(s):".to_owned();
        for fault in &self.faults {
            text += &format!("\n* {}", fault.text);
        }
        if force && self.faults.iter().all(|fault| fault.can_force) {
            report(&text);
            report("WARNING : detected error but forced to continue!");
            return Ok(());
        }
        text += "\nCheck if node may join a cluster failed!";
        text += UNCHANGED;
        if self.faults.iter().any(|fault| fault.can_force) && !force {
            text += " --force overrides some of these checks.";
        }
        Err(if self.no_quorum {
            CommandError::no_quorum(text)
        } else {
            CommandError::refused(text)
        })
    }
}
