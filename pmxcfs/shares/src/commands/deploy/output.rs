//! What `pmxcfs deploy` prints: lines as things happen, or one JSON object at the end.

use std::{fmt::Write as _, io::Write};

use anyhow::Result;
use corosync_os::text::{self, ShellCommand, counted};
use serde_json::json;

use super::{
    changes::{self, Change},
    progress::Ending,
    proposal::Proposal,
};
use crate::{
    commands::shares::EXIT_TIMEOUT,
    options::DeployOptions,
    records::pointer::short,
    source::revision::Revision,
    view::{EXIT_STOPPED, NodeView, State},
};

pub(super) struct Output<'a> {
    options: &'a DeployOptions,
    proposal: &'a Proposal,
    out: &'a mut dyn Write,
    changes: Vec<Change>,
    /// As they were last seen.
    nodes: Vec<NodeView>,
}

impl<'a> Output<'a> {
    /// Names the changes.
    pub(super) fn begin(
        options: &'a DeployOptions,
        proposal: &'a Proposal,
        out: &'a mut dyn Write,
    ) -> Result<Self> {
        let none = Revision::default();
        let old = proposal.present.revision.as_ref().unwrap_or(&none);
        let mut output = Self {
            options,
            proposal,
            out,
            changes: changes::between(old, &proposal.revision, options.diff),
            nodes: Vec::new(),
        };
        let mut lines = String::new();
        for change in &output.changes {
            let attributes = match (&change.before, &change.after) {
                (Some(before), Some(after)) if before != after => {
                    format!(" ({after}; was {before})")
                }
                (None, Some(after)) => format!(" ({after})"),
                _ => String::new(),
            };
            let line = format!("{:7} {}{attributes}", change.change, change.path);
            writeln!(lines, "{}", text::one_line(&line))?;
            lines.extend(change.diff.as_deref());
        }
        output.print(&lines)?;
        Ok(output)
    }

    /// Names the nodes whose states have changed.
    pub(super) fn show(&mut self, nodes: Vec<NodeView>) -> Result<()> {
        let mut lines = String::new();
        for now in nodes.iter().filter(|now| now.state != State::NotShared) {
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

    /// Returns the exit code.
    pub(super) fn end(mut self, ending: &Ending) -> Result<u8> {
        let (result, code, detail) = self.judge(ending);
        self.print(&format!("{}\n", text::one_line(&detail)))?;
        if self.options.json {
            let document = json!({
                "service": self.options.name,
                "deploy": self.proposal.pointer,
                "changes": self.changes,
                "result": result,
                "detail": detail,
                "nodes": self.nodes,
            });
            writeln!(self.out, "{document}")?;
        }
        Ok(code)
    }

    /// The word for programs, the exit code, and the sentence for people.
    fn judge(&self, ending: &Ending) -> (&'static str, u8, String) {
        let (name, changes) = (&self.options.name, counted(self.changes.len(), "change"));
        let revision = short(&self.proposal.pointer.revision);
        match ending {
            Ending::DryRun => ("dry-run", 0, format!("{changes}; nothing was deployed")),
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
                        format!("{name} has revision {revision}, after {changes}"),
                    ),
                }
            }
            Ending::Failed(failure, before) => {
                // A turn names the files as if they were in the mount.
                let shared = format!("{}/", self.options.mountpoint.join(name).display());
                let why = failure
                    .why
                    .replace(&shared, &self.options.directory.join("").to_string_lossy());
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
                        "the rollout has not ended in time, and continues; {wait} waits for it"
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
