//! Gets the admin's consent for what a plan destroys: from the options, or by a question.

use anyhow::Result;
use corosync_os::text::one_line;

use crate::{files::rules::RULES_FILE, host::Host, options::Reason, plan::Plan};

/// Why a command does not continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) reasons: Vec<Reason>,
    /// With the next step for each.
    pub(crate) text: String,
}

/// Asks once about all objections that are not allowed, if it `may_ask` and has a terminal.
pub(super) fn refusal(
    host: &Host,
    plan: &Plan,
    is_allowed: impl Fn(Reason) -> bool,
    may_ask: bool,
) -> Result<Option<Refusal>> {
    let reasons = Vec::from_iter(
        plan.objections
            .keys()
            .copied()
            .filter(|reason| !is_allowed(*reason)),
    );
    if reasons.is_empty() {
        return Ok(None);
    }
    let sentence = |reason: &Reason| match &plan.objections[reason][..] {
        [first, more @ ..] if !more.is_empty() => {
            format!("{} (and {} more)", one_line(first), more.len())
        }
        cases => one_line(&cases.concat()).into_owned(),
    };
    if may_ask {
        let warnings = String::from_iter(
            reasons
                .iter()
                .map(|it| format!("warning: {}\n", sentence(it))),
        );
        if (host.ask)(&format!("{warnings}Continue? (yes/no) "))? == Some(true) {
            return Ok(None);
        }
    }
    let parts = reasons
        .iter()
        .map(|reason| format!("{}; {}", sentence(reason), advice(*reason)));
    Ok(Some(Refusal {
        text: Vec::from_iter(parts).join("; also, "),
        reasons,
    }))
}

fn advice(reason: Reason) -> String {
    let instead = match reason {
        Reason::Edits => "deploy that too, or exclude it. To move it aside".to_owned(),
        Reason::Readers => format!("correct the mode, or state it in {RULES_FILE}. If it is meant"),
        Reason::Outdated => {
            "pull it first, or begin with 'pmxcfs deploys get'. To undo it".to_owned()
        }
        Reason::Empty => "if that is meant".to_owned(),
        Reason::Mount => "the history keeps what it has. If you have all that you need".to_owned(),
    };
    format!("{instead}, add --allow {}", reason.name())
}
