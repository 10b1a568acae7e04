//! What the log says about a merge. The debug lines are also the record of the examples in `tests/explorer/examples`.

use std::fmt;

use super::{Case, MergePlan};

impl Case {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Overruled => "Overruled",
            Self::Behind => "Behind",
            Self::Ahead(_) => "Ahead",
            Self::LeftOpen(_) => "LeftOpen",
            Self::Whole { .. } => "Whole",
            Self::Idle { .. } => "Idle",
            Self::Recreated => "Recreated",
            Self::OfflineAfter(_) => "OfflineAfter",
            Self::Repaired { .. } => "Repaired",
            Self::Unverified { .. } => "Unverified",
        }
    }

    /// What becomes of the member's tree, for the log.
    pub(super) fn outcome(self) -> &'static str {
        match self {
            Self::Overruled => {
                "an older pmxcfs has overruled the majority, whose changes are put back"
            }
            Self::Behind => "it was behind",
            Self::Ahead(_) => "the changes that it has made since they parted are merged",
            Self::LeftOpen(_) => {
                "its last changes may not have been committed, and are merged only into untouched files"
            }
            Self::Whole { .. } => {
                "the leader has only written status files, so its changes apply in full"
            }
            Self::Idle {
                is_behind: true, ..
            } => "it was behind, and only its status files and locks are merged",
            Self::Idle { .. } => {
                "their common past is unknown, so the files that differ are listed as conflicts"
            }
            Self::Recreated => {
                "one side has a new identity, as after a start over, and its files are merged or listed"
            }
            Self::OfflineAfter(_) => {
                "their common past is unknown, and its offline changes are merged"
            }
            Self::Repaired { .. } => {
                "its database was repaired, so files that differ may be listed as conflicts"
            }
            Self::Unverified { .. } => {
                "another program has written its database, so files that differ may be listed as conflicts"
            }
        }
    }
}

/// The case, and then one line for each input of the merge that is set.
impl fmt::Display for MergePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "case {}", self.case)?;
        let Some((fork, scope)) = self.merge else {
            return Ok(());
        };
        write!(
            f,
            "\nfork {fork}, estimate {}, scope {scope}",
            self.estimate
        )?;
        let doubt = &self.doubt;
        if let Some(above) = doubt.above {
            write!(f, "\ndoubt: above {above}")?;
        }
        if let Some(shared) = doubt.shared.filter(|shared| *shared < fork) {
            write!(f, "\ndoubt: shared {shared}")?;
        }
        if doubt.is_cluster_damaged {
            write!(f, "\ndoubt: is_cluster_damaged")?;
        }
        if doubt.is_own_damaged {
            write!(f, "\ndoubt: is_own_damaged")?;
        }
        if let Some(had) = doubt.had_before_repair {
            write!(f, "\ndoubt: had_before_repair {had}")?;
        }
        if let Some((after, end)) = doubt.unproven.filter(|(after, end)| after < end) {
            write!(f, "\ndoubt: unproven after {after}, up to {end}")?;
        }
        if let Some(renumbered) = doubt.renumbered {
            write!(f, "\ndoubt: renumbered {renumbered}")?;
        }
        if let Some(past) = doubt.unrecorded {
            write!(
                f,
                "\ndoubt: unrecorded, start {}, has_worked {}, is_preferred {}",
                past.start, past.has_worked, past.is_preferred
            )?;
        }
        if let Some(caution) = self.caution {
            write!(f, "\ncaution")?;
            if let Some(until) = caution.until {
                write!(f, " until {until}")?;
            }
            if let Some(new_after) = caution.new_after {
                write!(f, " new_after {new_after}")?;
            }
            write!(f, ": {}", caution.reason)?;
        }
        Ok(())
    }
}
