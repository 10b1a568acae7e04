//! `pmxcfs deploy`: rolls a directory out as one change.
//!
//! | module | task |
//! |---|---|
//! | `wanted` | reads the directory |
//! | `proposal` | reads the share, asks the nodes, makes the plan, and runs this node's check |
//! | `switch` | stores the revision, and replaces the pointer |
//! | `progress` | follows the rollout |
//! | `output`, `interrupt` | what the command prints |
//!
//! Invariant: no node sees anything of a deploy before its pointer, and afterwards none needs the command.

mod interrupt;
mod output;
pub(crate) mod progress;
pub(crate) mod proposal;
pub(crate) mod switch;
pub(crate) mod wanted;

use std::{io::Write, time::Duration};

use anyhow::{Context as _, Result};
use corosync_os::text::ShellCommand;

use self::{
    output::Output,
    progress::{Ending, look},
    proposal::Proposal,
    wanted::Wanted,
};
use super::consent;
use crate::{
    cluster::{Priority, log},
    host::Host,
    in_one_line,
    options::DeployOptions,
    plan::Fate,
    records::pointer::Pointer,
    turn::conclusion::conclude,
    view::Snapshot,
};

/// How often the command looks at the rollout. The members send no events, and a look reads only a few records.
const POLL: Duration = Duration::from_millis(100);
/// How long a watch may take to report the edits that a survey has found.
const REPORT_WITHIN: Duration = Duration::from_secs(10);

/// Deploys a directory, and waits for the rollout. Returns the exit code.
///
/// # Errors
/// If the deploy is refused, or cannot be stored.
pub fn deploy(options: &DeployOptions, out: &mut dyn Write) -> Result<u8> {
    let host = Host::real(&options.mountpoint)?;
    run_as_command(&host, options, || Wanted::read(&options.directory), out)
}

pub(super) fn run_as_command(
    host: &Host,
    options: &DeployOptions,
    wanted: impl FnOnce() -> Result<Wanted>,
    out: &mut dyn Write,
) -> Result<u8> {
    interrupt::explain()?;
    run(host, options, wanted, out).map_err(in_one_line)
}

pub(crate) fn run(
    host: &Host,
    options: &DeployOptions,
    wanted: impl FnOnce() -> Result<Wanted>,
    out: &mut dyn Write,
) -> Result<u8> {
    let (cluster, name) = (&*host.cluster, &options.name);
    if !options.dry_run {
        cluster.check_writable()?;
        conclude(cluster, name)?;
    }
    let proposal = wanted().and_then(|wanted| Proposal::new(host, options, wanted));
    let proposal = proposal.with_context(|| format!("cannot deploy {name}"))?;
    let mut output = Output::begin(options, &proposal, out)?;
    let is_allowed = |reason| options.force || options.allow.contains(&reason);
    let may_ask = !options.dry_run && !options.json;
    if let Some(refusal) = consent::refusal(host, &proposal.plan, is_allowed, may_ask)? {
        return output.end(&Ending::Refused(refusal));
    }
    if let Some(why) = proposal.rejection(host, options)? {
        if !options.dry_run {
            let Pointer { user, node, .. } = &proposal.pointer;
            log(
                cluster,
                Priority::Warning,
                &format!("the check has rejected a deploy of {name} by {user} on {node}"),
            );
        }
        return output.end(&Ending::Rejected(why));
    }
    if options.dry_run {
        return output.end(&Ending::DryRun);
    }
    await_reports(host, name, &proposal)?;
    switch::switch(host, options, &proposal)?;
    let wait = ShellCommand::new("pmxcfs shares wait").arg(name);
    interrupt::means(format!("the deploy continues, and {wait} waits for it"));
    let start = host.clock.now();
    loop {
        // The rollout outlasts a restart of the daemon, and so does this.
        if let Ok((nodes, ending)) = look(cluster, name, &proposal.pointer) {
            output.show(nodes)?;
            if let Some(ending) = ending {
                return output.end(&ending);
            }
        }
        if host.clock.now() - start >= options.timeout {
            return output.end(&Ending::Timeout);
        }
        host.clock.pause(POLL);
    }
}

/// The current files take a turn only on nodes that report an edit, so this waits until those in the plan do.
fn await_reports(host: &Host, name: &str, proposal: &Proposal) -> Result<()> {
    let edits = proposal
        .plan
        .edits
        .iter()
        .filter(|edit| edit.change != Fate::Keep);
    let start = host.clock.now();
    while proposal.is_present() && host.clock.now() - start < REPORT_WITHIN {
        let snapshot = Snapshot::read(&*host.cluster, name)?;
        let mut silent = snapshot
            .connected_reports()
            .filter(|(_, report)| report.edited.is_none());
        if !silent.any(|(node, _)| edits.clone().any(|edit| edit.node == node)) {
            break;
        }
        host.clock.pause(POLL);
    }
    Ok(())
}
