//! `ca rotate`: replaces the cluster CA at once, by taking all steps of a rollover without waiting for the nodes.
//!
//! Each node issues its own certificate, since only it knows its names. Nothing is rolled back, because the old key may
//! have leaked; after an interruption, the next run starts with a new key.

use std::time::Duration;

use clap::Subcommand;
use corosync_os::text::ShellCommand;

use super::certs::under_locks;
use super::need_root;
use super::proxmox_ve::following_certificate;
use super::step::{self, Change, Node, Step, print_plan};
use crate::cluster::value::listed;
use crate::error::{CommandError, CommandResult};
use crate::host::command::program_line;
use crate::host::keys::cert::{self, Circumstances, rollover};
use crate::host::keys::rotation;
use crate::host::system::{ThisMachine, poll_for};
use crate::host::terminal::output::{show, waiting};
use crate::host::{Host, pve};

/// How long the nodes' own services get to follow, before SSH is tried and again afterwards.
const FOLLOWING: Duration = Duration::from_secs(10);
/// Renews the certificate of a node of any kind. `pvecm-rs` reloads `pveproxy` itself.
const RENEW: &str = "timeout 300 sh -c 'if command -v pvecm-rs; then pvecm-rs updatecerts; else \
    pvecm updatecerts --force && if systemctl --quiet is-active pveproxy; then \
    systemctl reload-or-restart pveproxy; fi; fi'";

/// What is done with the cluster CA.
#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum CaAction {
    /// Replace the cluster CA at once, for example after its key has leaked.
    ///
    /// The old CA is no longer trusted, so clients that have a copy of it fail until they get the new
    /// pve-root-ca.pem; 'pvecm certs rollover' avoids that. Each online node gets a new certificate for its
    /// present key, and an offline node gets one when it returns. Certificates of other issuers stay. Needs
    /// quorum. If the command is interrupted, run it again. Exit code 1 can mean that the CA is replaced, but
    /// an online node has no new certificate yet.
    Rotate {
        /// Print the steps without changing anything
        #[arg(long)]
        dry_run: bool,
    },
}

/// Replaces the CA.
///
/// # Errors
/// If there is no quorum, the CA is not the cluster's own, or an online node does not follow.
pub(crate) fn run(host: &Host, CaAction::Rotate { dry_run }: CaAction) -> CommandResult {
    need_root()?;
    pve::need_mount(&host.paths)?;
    if !dry_run {
        pve::need_quorum(&host.paths)?;
    }
    // The new CA would sign no certificate until that command has replaced the nodes' keys.
    if rotation::is_unfinished(&host.paths) {
        return Err(CommandError::refused(
            "'pvecm rotate-keys' is unfinished, and replaces the CA too: wait for it, or run it again",
        ));
    }
    rollover::need_own_authority(host)?;
    let machine = ThisMachine::catching_signals()?;
    let node = Node::new(host, &machine);
    let mut rotation = Rotation {
        node,
        is_replaced: false,
    };
    if dry_run {
        return print_plan(&rotation);
    }
    let ended = step::run(node, "pvecm ca rotate", &mut rotation, None);
    if !rotation.is_replaced {
        return ended.map_err(|undone| undone.failure);
    }
    show(
        "the old CA is no longer trusted: install /etc/pve/pve-root-ca.pem in the browsers and programs \
         that have a copy of it\n",
    )?;
    if host.has_proxmox_ve() {
        show("the SPICE console of a running VM fails until the VM is restarted or migrated\n")?;
    }
    ended.map_err(|undone| CommandError::failed(undone.failure))
}

struct Rotation<'a> {
    node: Node<'a>,
    is_replaced: bool,
}

impl Rotation<'_> {
    fn replace(&mut self) -> CommandResult {
        let Node { host, machine } = self.node;
        let key = cert::new_ca_key()?;
        machine.checkpoint()?;
        under_locks(host, vec![key], |changes| {
            let replaced = rollover::at_once(changes, &Circumstances::new(host));
            replaced.map_err(|it| {
                it.context("the old CA may still be trusted")
                    .after_changes()
            })
        })?;
        self.is_replaced = true;
        Ok(())
    }

    fn certify(&mut self) -> CommandResult {
        let Node { host, machine } = self.node;
        let warn = |name: &str, done: CommandResult| {
            if let Err(failure) = done {
                machine.report(&format!("warning: on '{name}': {failure}"));
            }
        };
        let own = host.name.as_str();
        let update = || self.node.update_files();
        warn(own, following_certificate(self.node, update));
        let members = pve::members(&host.paths)?;
        let others = members.names().filter(|name| *name != own);
        let (mut online, offline): (Vec<_>, Vec<_>) = others.partition(|it| members.is_online(it));
        let late = self.await_certificates(&online)?;
        for name in late {
            if host.may_use_ssh() && !host.is_plain_node(name) {
                machine.report(&format!("issuing a new certificate on '{name}'"));
                warn(name, self.renew_on(name));
            }
        }
        for name in offline.iter().filter(|it| cert::is_behind(host, it)) {
            machine.report(&format!(
                "'{name}' is offline, and gets a new certificate when it returns"
            ));
        }
        online.push(own);
        let late = self.await_certificates(&online)?;
        if late.is_empty() {
            return Ok(());
        }
        Err(CommandError::failed(format!(
            "nodes still have a certificate of the old CA: {}; run 'pvecm updatecerts' there, and on \
             Proxmox VE also 'systemctl reload-or-restart pveproxy'",
            listed(late)
        )))
    }

    /// Returns those of the nodes that have not got a new certificate in time.
    fn await_certificates<'n>(&self, names: &[&'n str]) -> CommandResult<Vec<&'n str>> {
        let Node { host, machine } = self.node;
        let _waiting = waiting("the nodes to get new certificates");
        let mut late = names.to_vec();
        poll_for(machine, FOLLOWING, || {
            late.retain(|name| cert::is_behind(host, name));
            late.is_empty().then_some(())
        })?;
        Ok(late)
    }

    fn renew_on(&self, name: &str) -> CommandResult {
        let Node { host, machine } = self.node;
        let mut line = machine.services().shell_on(host, name)?;
        line.insert(1, "-oServerAliveInterval=5".to_owned());
        line.push(RENEW.to_owned());
        let ssh = program_line(&line).shown_as(ShellCommand::new("ssh"));
        ssh.output().map(drop)
    }
}

impl<'a> Change<'a> for Rotation<'a> {
    fn steps(&self) -> Vec<Step<'a, Self>> {
        vec![
            Step::repeatable(
                "create a new cluster CA, and stop trusting the old one",
                Self::replace,
            )
            .reports("generating new cluster CA"),
            Step::repeatable(
                "have each online node replace its certificate of the old CA",
                Self::certify,
            ),
        ]
    }
}
