//! What `pmxcfs deploy` prints: lines as things happen, or one JSON object at the end.

use std::{fmt::Write as _, io::Write};

use anyhow::{Result, ensure};
use corosync_os::text::{self, ShellCommand, counted};
use pmxcfs_client::messages::EXIT_FAILURE;
use serde_json::json;

use super::{progress::Ending, proposal::Proposal, wanted::Origin};
use crate::{
    commands::{consent::Refusal, shares::EXIT_TIMEOUT},
    options::DeployOptions,
    records::{last_deploy::Failure, pointer::short},
    view::{EXIT_STOPPED, NodeView, State, awaited},
};

pub(super) struct Output<'a> {
    options: &'a DeployOptions,
    proposal: &'a Proposal,
    out: &'a mut dyn Write,
    /// As they were last seen.
    nodes: Vec<NodeView>,
}

impl<'a> Output<'a> {
    /// Prints the plan.
    pub(super) fn begin(
        options: &'a DeployOptions,
        proposal: &'a Proposal,
        out: &'a mut dyn Write,
    ) -> Result<Self> {
        let mut output = Self {
            options,
            proposal,
            out,
            nodes: Vec::new(),
        };
        output.print(&proposal.plan.text())?;
        for note in &proposal.notes {
            output.print(&format!("note: {}\n", text::one_line(note)))?;
        }
        Ok(output)
    }

    /// Names the nodes whose states have changed.
    pub(super) fn show(&mut self, nodes: Vec<NodeView>) -> Result<()> {
        let mut lines = String::new();
        let mut shown = Vec::from_iter(nodes.iter().filter(|now| now.state != State::NotShared));
        // If one turn has ended and the next has begun since the last look, they must not seem to overlap.
        shown.sort_by_key(|now| now.state == State::InTurn);
        for now in shown {
            if !self
                .nodes
                .iter()
                .any(|then| then.node == now.node && then.state == now.state)
            {
                let line = format!("{}: {}", now.node, <&str>::from(now.state));
                // The last line has the reason for a failure.
                let has_note = !now.detail.is_empty() && now.state != State::Failed;
                let line = if has_note {
                    format!("{line}; {}", now.detail)
                } else {
                    line
                };
                writeln!(lines, "{}", text::one_line(&line))?;
            }
        }
        self.nodes = nodes;
        self.print(&lines)
    }

    /// Returns the exit code. A refusal is an error, also after its JSON.
    pub(super) fn end(mut self, ending: &Ending) -> Result<u8> {
        let (result, code, detail) = self.judge(ending);
        let refused = match ending {
            Ending::Refused(refusal) => &refusal.reasons[..],
            _ => &[],
        };
        if self.options.json {
            let document = json!({
                "service": self.options.name,
                "deploy": self.proposal.pointer,
                "changes": self.proposal.plan.changes,
                "edits": self.proposal.plan.edits,
                "notes": self.proposal.notes,
                "result": result,
                "reasons": Vec::from_iter(refused.iter().map(|reason| reason.name())),
                "detail": detail,
                "nodes": self.nodes,
            });
            writeln!(self.out, "{document}")?;
        }
        ensure!(refused.is_empty(), detail);
        self.print(&format!("{}\n", text::one_line(&detail)))?;
        Ok(code)
    }

    /// Names the files in a node's reason by their paths in the admin's directory.
    fn with_own_paths(&self, failure: &Failure) -> String {
        let directory = self.options.directory.join("");
        let copy = self
            .nodes
            .iter()
            .find(|it| it.node == failure.node)
            .and_then(|it| it.copy.as_ref());
        match (&self.proposal.wanted.origin, copy) {
            (Origin::Directory(..), Some(copy)) => {
                // Release 0.1.7 names them as if they were in the mount.
                let shared = self.options.mountpoint.join(&self.options.name);
                let [shared, copy, directory] = [&shared, copy, &directory]
                    .map(|it| it.join("").to_string_lossy().into_owned());
                failure
                    .why
                    .replace(&shared, &copy)
                    .replace(&copy, &directory)
            }
            _ => failure.why.clone(),
        }
    }

    /// The word for programs, the exit code, and the sentence for people.
    fn judge(&self, ending: &Ending) -> (&'static str, u8, String) {
        let (name, changes) = (
            &self.options.name,
            counted(self.proposal.plan.changes.len(), "change"),
        );
        let revision = short(&self.proposal.pointer.revision);
        match ending {
            Ending::DryRun => ("dry-run", 0, format!("a deploy would make {changes}")),
            Ending::Refused(Refusal { text, .. }) => (
                "refused",
                EXIT_FAILURE,
                format!("cannot deploy {name}: {text}"),
            ),
            Ending::Rejected(why) => (
                "rejected",
                EXIT_STOPPED,
                format!("nothing was deployed, because {why}"),
            ),
            Ending::Deployed => {
                let mut nodes = self.nodes.iter();
                match nodes.find(|node| matches!(node.state, State::Down | State::Edited)) {
                    Some(NodeView {
                        node,
                        state,
                        detail,
                        ..
                    }) => {
                        let detail =
                            format!("{name} has revision {revision}, but on {node}, {detail}");
                        ((*state).into(), EXIT_STOPPED, detail)
                    }
                    None => (
                        "deployed",
                        0,
                        format!("deployed {changes}; {name} has revision {revision}"),
                    ),
                }
            }
            Ending::Failed(failure, before) => {
                let why = self.with_own_paths(failure);
                let after = match before {
                    Some(before) => {
                        format!("{name} is back at revision {}", short(&before.revision))
                    }
                    None => "there is no earlier deploy to return to".to_owned(),
                };
                (
                    "failed",
                    EXIT_STOPPED,
                    format!("the deploy has failed on {}: {why}; {after}", failure.node),
                )
            }
            Ending::Replaced => {
                let detail = format!(
                    "{name} was changed again before this deploy had reached all nodes; see 'pmxcfs shares'"
                );
                ("replaced", EXIT_STOPPED, detail)
            }
            Ending::Timeout => {
                let wait = ShellCommand::new("pmxcfs shares wait").arg(name);
                (
                    "timeout",
                    EXIT_TIMEOUT,
                    format!(
                        "the rollout has not ended in time, and continues; it needs {}, and {wait} waits for it",
                        awaited(&self.nodes)
                    ),
                )
            }
        }
    }

    fn print(&mut self, lines: &str) -> Result<()> {
        if !self.options.json {
            text::write(&mut self.out, lines)?;
        }
        Ok(())
    }
}
