//! Prints what the nodes have answered.

use std::{collections::BTreeMap, io::Write};

use anyhow::Result;
use corosync_os::text::ShellCommand;
use pmxcfs_store::history::forget::{Finding, Order, Outcome, Subject};

use super::requests::{Presence, Reply};

/// What a node has done.
fn result(reply: &Reply, order: &Order) -> String {
    let outcome = reply.answer.as_ref().map(|answer| &answer.outcome);
    let text = match (outcome, reply.presence, &order.subject) {
        (Some(Outcome::Failed(error)), ..) => {
            return format!("failed: {error}; run this again afterwards");
        }
        (Some(_), ..) if order.is_dry => "searched",
        (None, Presence::Online, _) if order.is_dry => {
            "no answer; it may run Proxmox VE's daemon, or keep no history"
        }
        (None, ..) if order.is_dry => "not reached",
        (Some(Outcome::Done), ..) => "forgotten",
        (None, Presence::Online, _) => {
            "no answer; if it runs Proxmox VE's daemon or keeps no history, delete \
             /var/lib/pve-cluster/history there; otherwise see 'journalctl -u pve-cluster' there, and run this again"
        }
        (None, Presence::Offline, Subject::Path(_)) => {
            "offline; it forgets the path when it returns"
        }
        (None, Presence::Offline, Subject::Text(_)) => {
            "offline; it forgets the text when it returns"
        }
        (None, Presence::Disconnected, _) => {
            "not reached in local mode; it is asked when this node returns, so run this again then"
        }
    };
    text.to_owned()
}

/// Prints each node's result and backups, and the versions that were removed.
pub(super) fn print_results(replies: &[Reply], order: &Order, out: &mut dyn Write) -> Result<()> {
    let verb = if order.is_dry {
        "would remove"
    } else {
        "removed"
    };
    let mut removed = BTreeMap::<_, Vec<&str>>::new();
    for reply in replies {
        let node = &reply.node;
        writeln!(out, "{node}: {}", result(reply, order))?;
        let Some(answer) = &reply.answer else {
            continue;
        };
        for backup in &answer.backups {
            writeln!(out, "{node}: still in the backup {backup}")?;
        }
        if answer.unlisted > 0 {
            writeln!(
                out,
                "{node}: {verb} versions of {} more files than are listed",
                answer.unlisted
            )?;
        }
        for file in &answer.removed {
            removed.entry(file).or_default().push(node);
        }
    }
    for ((name, count), nodes) in removed {
        let (versions, nodes) = (
            if *count == 1 { "version" } else { "versions" },
            nodes.join(", "),
        );
        writeln!(out, "{verb} {count} {versions} of '{name}' on {nodes}")?;
    }
    Ok(())
}

/// Prints the command with which each node deletes the backups that it has named. Returns whether there are any.
pub(super) fn print_removals(replies: &[Reply], out: &mut dyn Write) -> Result<bool> {
    let mut has_backups = false;
    for Reply { node, answer, .. } in replies {
        if let Some(answer) = answer.as_ref().filter(|it| !it.backups.is_empty()) {
            let command =
                (answer.backups.iter()).fold(ShellCommand::new("rm -r"), ShellCommand::arg);
            writeln!(
                out,
                "to delete those backups, run on {node}: {}",
                command.as_str()
            )?;
            has_backups = true;
        }
    }
    Ok(has_backups)
}

/// Names the files of the tree that any node has found. Returns whether there are any.
pub(super) fn print_findings(
    replies: &[Reply],
    order: &Order,
    out: &mut dyn Write,
) -> Result<bool> {
    let answers = || replies.iter().filter_map(|reply| reply.answer.as_ref());
    let findings = BTreeMap::from_iter(answers().flat_map(|answer| &answer.findings));
    for (name, finding) in &findings {
        match (finding, &order.subject) {
            (Finding::Current, Subject::Text(_)) => {
                writeln!(out, "'{name}' still contains the text")?
            }
            (Finding::Current, Subject::Path(_)) => {
                writeln!(out, "the working copy '{name}' still exists")?
            }
            (Finding::Conflict, _) => writeln!(
                out,
                "the open conflict {name} has a version of it; resolve that, then run this again"
            )?,
        }
    }
    if let Some(omitted @ 1..) = answers().map(|it| it.omitted).max() {
        writeln!(out, "and {omitted} more files")?;
    }
    Ok(!findings.is_empty())
}
