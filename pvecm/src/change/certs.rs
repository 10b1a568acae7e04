//! `certs`: shows the cluster's certificates and replaces the key of its CA.

use clap::{Args, Subcommand};
use std::fmt::Write as _;

use openssl::pkey::{PKey, Private};
use serde_json::json;

use super::need_root;
use super::proxmox_ve::following_certificate;
use super::step::{self, Change, Node, Step, print_plan};
use crate::error::CommandResult;
use crate::host::changes::{Changes, Mode};
use crate::host::keys::cert::list::{Listed, list};
use crate::host::keys::cert::rollover::{self, Phase};
use crate::host::keys::cert::{self, Circumstances};
use crate::host::keys::{ssh, updatecerts};
use crate::host::lock::{AUTHORITY, LockGuard, SHARED_FILES};
use crate::host::system::ThisMachine;
use crate::host::terminal::output::{Format, show, show_as_is};
use crate::host::{Host, pve, unix_time, wait};

/// `certs`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Certs {
    /// Action; lists all certificates if omitted.
    #[command(subcommand)]
    pub action: Option<CertsAction>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub output_format: Format,
}

/// What is done with certificates.
#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum CertsAction {
    /// Replace the key of the cluster CA, in three steps.
    ///
    /// 'announce': the new CA is trusted next to the old one and signs nothing yet. 'switch': the new CA signs,
    /// and each node gets a new certificate. 'finish': the old CA is no longer trusted; denied while a node
    /// still has a certificate of it. Between the steps, install the new pve-root-ca.pem in browsers and
    /// programs, so that no connection fails. Each step can be repeated, but not taken out of order.
    Rollover {
        /// Step
        #[arg(value_enum)]
        step: rollover::Step,
        /// Print the steps without changing anything
        #[arg(long)]
        dry_run: bool,
    },
}

/// Shows the certificates, or runs a step of the CA's key rollover.
///
/// # Errors
/// If a file cannot be read, or a step fails.
pub(crate) fn run(host: &Host, args: &Certs) -> CommandResult {
    pve::need_mount(&host.paths)?;
    match args.action {
        None => show_all(host, args.output_format),
        Some(CertsAction::Rollover { step, dry_run }) => roll_over(host, step, dry_run),
    }
}

fn show_all(host: &Host, format: Format) -> CommandResult {
    let all = list(host, unix_time());
    let phase = rollover::phase(host);
    match format {
        Format::Json => show_as_is(&format!(
            "{:#}\n",
            json!({"rollover": phase, "certificates": all.certificates, "unusable": all.unusable})
        )),
        Format::Text => show(&text(&all, phase)),
    }
}

fn text(all: &Listed, phase: Phase) -> String {
    let mut text = String::new();
    for it in &all.certificates {
        // Writing to a string cannot fail.
        writeln!(text, "{}\n  subject      {}", it.file, it.subject).ok();
        if it.node.is_some() {
            writeln!(text, "  issuer       {}", it.issuer).ok();
            writeln!(text, "  names        {}", it.names.join(", ")).ok();
        }
        writeln!(text, "  begins       {}", it.begins).ok();
        writeln!(text, "  ends         {} ({} days)", it.ends, it.days).ok();
        writeln!(text, "  fingerprint  {}\n", it.fingerprint).ok();
    }
    if all.certificates.is_empty() && all.unusable.is_empty() {
        text += "there are no certificates yet: 'pvecm updatecerts' makes them\n";
    }
    for it in &all.unusable {
        writeln!(text, "{}: {}\n", it.file, it.error).ok();
    }
    text + match phase {
        Phase::None => "no new CA key is announced\n",
        Phase::Announced => {
            "a new CA is trusted, but does not sign yet: run 'pvecm certs rollover switch' to sign \
             with it\n"
        }
        Phase::Switched => {
            "the new CA signs, and the old one is still trusted: run 'pvecm certs rollover finish' \
             when all nodes have a certificate of the new one\n"
        }
    }
}

fn roll_over(host: &Host, step: rollover::Step, dry_run: bool) -> CommandResult {
    need_root()?;
    if !dry_run {
        pve::need_quorum(&host.paths)?;
    }
    let machine = ThisMachine::leaving_signals_alone();
    let node = Node::new(host, &machine);
    let mut rollover = Rollover::prepare(node, step)?;
    if dry_run {
        return print_plan(&rollover);
    }
    let ended = step::run(node, "pvecm certs rollover", &mut rollover, None);
    ended.map_err(|undone| match rollover.is_done {
        true => undone.failure.after_changes(),
        false => undone.failure,
    })?;
    show(&format!("{}\n", rollover.next))
}

/// Changes certificates under the locks of `updatecerts`. `keys` were generated before, since that can take longer
/// than a lock lasts.
pub(super) fn under_locks<T>(
    host: &Host,
    keys: Vec<PKey<Private>>,
    work: impl FnOnce(&mut Changes<'_>) -> CommandResult<T>,
) -> CommandResult<T> {
    let _own = ssh::lock_keys(&host.paths)?;
    let _lock = LockGuard::take(&host.paths.locks(), SHARED_FILES)?;
    let _authority = LockGuard::take(&host.paths.locks(), AUTHORITY)?;
    let changes = Changes::new(host, Mode::Apply, false).with_keys(keys);
    work(&mut changes.before(wait::now() + updatecerts::LOCK_USE))
}

/// A step of the key rollover. It can be repeated, so nothing is rolled back.
struct Rollover<'a> {
    node: Node<'a>,
    circumstances: Circumstances,
    step: rollover::Step,
    /// What must change; nothing if the step is done already.
    due: Vec<String>,
    /// Whether the CA's files are changed.
    is_done: bool,
    /// What the user does next.
    next: &'static str,
}

impl<'a> Rollover<'a> {
    /// Checks whether the step is possible.
    fn prepare(node: Node<'a>, step: rollover::Step) -> CommandResult<Self> {
        let circumstances = Circumstances::new(node.host);
        let mut changes = Changes::new(node.host, Mode::Check, false);
        let (_, next) = rollover::step(&mut changes, &circumstances, step)?;
        Ok(Self {
            node,
            step,
            due: changes.found().to_vec(),
            is_done: false,
            next,
            circumstances,
        })
    }

    fn change_authority(&mut self) -> CommandResult {
        let needs_key = self.step == rollover::Step::Announce;
        let ca_key = needs_key.then(cert::new_ca_key).transpose()?;
        (_, self.next) = under_locks(self.node.host, Vec::from_iter(ca_key), |changes| {
            rollover::step(changes, &self.circumstances, self.step)
        })?;
        self.is_done = true;
        Ok(())
    }
}

impl<'a> Change<'a> for Rollover<'a> {
    fn steps(&self) -> Vec<Step<'a, Self>> {
        let mut steps = Vec::new();
        if !self.due.is_empty() {
            let description = self.due.join(", ");
            steps.push(Step::repeatable(description, Self::change_authority));
        }
        if self.step == rollover::Step::Switch {
            // The service of each other node does that automatically.
            steps.push(Step::repeatable(
                "issue a certificate of the new CA for this node, unless it has one",
                |it: &mut Self| following_certificate(it.node, || it.node.update_files()),
            ));
        }
        steps
    }
}
