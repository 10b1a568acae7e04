//! `plain`: makes this host plain, or a drop-in.
//!
//! Invariants: root's file of keys is edited only while the switch keeps that from reaching other nodes. After a kill,
//! the same command does the rest.

use clap::{Args, ValueEnum};

use super::step::{Change, Node, Step, print_plan, run_on_node};
use super::{begin_unless, need_root};
use crate::error::{CommandError, CommandResult};
use crate::host::changes::{Changes, Mode};
use crate::host::corosync::conf_file;
use crate::host::files::{self, PUBLIC};
use crate::host::keys::ssh::{self, sharing};
use crate::host::keys::updatecerts::{self, UpdateOptions};
use crate::host::replication::Replication;
use crate::host::services::{FILE_SYSTEM, SERVE, SSH_KEYS, Verb};
use crate::host::system::{ThisMachine, confirm, wait_for_writable};
use crate::host::terminal::output::{notice, progress};
use crate::host::{Host, pve};

/// The content of the switch, for whoever finds it. A new installation writes the same.
const SWITCH: &str =
    "# This host is plain while this file exists. Use 'pvecm plain off' to change that.\n";

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Plain {
    /// The new state of this host
    #[arg(value_enum)]
    state: State,
    /// Do not ask before 'off' opens the files of plain members to www-data and to root's password
    #[arg(long)]
    yes: bool,
    /// Print the steps without changing anything
    #[arg(long)]
    dry_run: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum State {
    /// Plain
    On,
    /// A drop-in host, which behaves like a node of Proxmox VE
    Off,
}

pub(crate) fn run(
    host: &Host,
    Plain {
        state,
        yes,
        dry_run,
    }: Plain,
) -> CommandResult {
    need_root()?;
    if host.has_proxmox_ve() {
        return Err(CommandError::refused(
            "a node of Proxmox VE cannot be plain: it needs root's SSH keys and the group www-data",
        ));
    }
    // Without quorum, this node may not know which keys the cluster has, or has revoked.
    pve::need_quorum(&host.paths)?;
    if Replication::read(&host.paths, false).is_local() {
        return Err(CommandError::refused(
            "pmxcfs runs in local mode: stop it, and run 'systemctl start pve-cluster' first",
        ));
    }
    let machine = match dry_run {
        true => ThisMachine::leaving_signals_alone(),
        false => ThisMachine::catching_signals()?,
    };
    let _lock = begin_unless(dry_run, host)?;
    let node = Node::new(host, &machine);
    let mut switch = Switch::new(node, state)?;
    let keys = match state {
        State::On if switch.shares => sharing::preview_stop(host)?,
        State::Off if dry_run && !switch.shares => sharing::preview_resume(host)?,
        _ => Vec::new(),
    };
    let opened = match state {
        State::Off if host.is_plain() => opened(host)?,
        _ => None,
    };
    opened.iter().for_each(|warning| notice(warning));
    if dry_run {
        print_plan(&switch)?;
        keys.iter().for_each(|line| notice(line));
        return Ok(());
    }
    if opened.is_some() && !yes {
        let unasked = "the cluster has plain members; to open their files, add --yes";
        confirm(&machine, "Make this a drop-in host", unasked)?;
    }
    keys.iter().for_each(|line| notice(line));
    let (command, result) = match state {
        State::On => ("pvecm plain on", "this host is plain"),
        State::Off => ("pvecm plain off", "this is a drop-in host"),
    };
    run_on_node(node, command, &mut switch).map_err(|failure| {
        failure
            .context(format!("run '{command}' again"))
            .after_changes()
    })?;
    progress(result);
    Ok(())
}

/// What this host would open of the other members as a drop-in.
fn opened(host: &Host) -> CommandResult<Option<String>> {
    let conf = conf_file::read(&host.paths.cluster_conf())?;
    let nodes = conf.map(|conf| conf.nodes()).unwrap_or_default();
    let names = nodes.iter().map(|node| node.name.as_str());
    let plain = names.filter(|name| *name != host.name.as_str() && host.is_plain_node(name));
    Ok(host.opened_as_drop_in(&Vec::from_iter(plain)))
}

struct Switch<'a> {
    node: Node<'a>,
    state: State,
    /// Whether the host shares root's keys, or is between both states on its way to `On`.
    shares: bool,
}

impl<'a> Switch<'a> {
    fn new(node: Node<'a>, state: State) -> CommandResult<Self> {
        let host = node.host;
        let shares = match state {
            State::On => !host.is_plain() || sharing::was_shared(host),
            State::Off => !host.is_plain() && !sharing::is_resuming(host)?,
        };
        Ok(Self {
            node,
            state,
            shares,
        })
    }

    fn changes(&self) -> Changes<'a> {
        Changes::new(self.node.host, Mode::Apply, true)
    }

    fn control(verb: Verb, unit: &'static str) -> Step<'a, Self> {
        Step::repeatable(format!("{} {unit}", verb.word()), move |it: &mut Self| {
            it.node.machine.services().control(verb.word(), &[unit])
        })
    }

    fn remount(readers: &str) -> Step<'a, Self> {
        let description = format!(
            "restart {FILE_SYSTEM}, so that {readers} can read /etc/pve, unless /etc/pmxcfs.conf names a group"
        );
        Step::repeatable(description, |it: &mut Self| {
            let Node { host, machine } = it.node;
            machine
                .services()
                .control(Verb::Restart.word(), &[FILE_SYSTEM])?;
            wait_for_writable(host, machine)
        })
    }

    fn update_files(&mut self) -> CommandResult {
        let options = UpdateOptions {
            silent: true,
            ..UpdateOptions::default()
        };
        let Node { host, machine } = self.node;
        machine.services().cluster_files(host, options)
    }

    fn to_plain(&self) -> Vec<Step<'a, Self>> {
        let host = self.node.host;
        let mut steps = Vec::from_iter(self.node.restore_sshd());
        if !host.is_plain() {
            let switch = host.paths.plain_switch();
            let description = format!(
                "create '{}', which ends logins with a password",
                switch.display()
            );
            let pass_on = |it: &mut Self| updatecerts::sync_keys(it.node.host);
            steps.extend([
                Step::repeatable("pass edits of root's keys on to the cluster", pass_on)
                    .irreversible(),
                Step::repeatable(description, move |_: &mut Self| {
                    files::replace(&switch, SWITCH.as_bytes(), PUBLIC)
                }),
            ]);
        }
        if self.shares {
            let description = "remove the nodes' keys from /root/.ssh/authorized_keys, and undo pvecm's changes of \
                               /root/.ssh/config, /etc/ssh/ssh_known_hosts and /etc/cron.d";
            steps.extend([
                Self::control(Verb::Stop, SSH_KEYS).irreversible(),
                Step::repeatable(description, |it: &mut Self| {
                    let changes = &mut it.changes();
                    updatecerts::unlink_schedule(changes)?;
                    ssh::unmerge(changes)?;
                    sharing::stop(changes)
                }),
            ]);
        }
        steps.push(match host.paths.has_cluster() {
            true => Step::repeatable("inform the other members", Self::update_files),
            false => Self::control(Verb::Stop, SERVE),
        });
        steps.push(Self::remount("only root"));
        steps
    }

    fn to_drop_in(&self) -> Vec<Step<'a, Self>> {
        let host = self.node.host;
        let mut steps = Vec::new();
        if host.is_plain() {
            let switch = host.paths.plain_switch();
            let description = format!(
                "remove '{}', so that TCP port 8006 takes root's password",
                switch.display()
            );
            steps.push(Step::repeatable(description, move |it: &mut Self| {
                sharing::resume(&mut it.changes())?;
                files::remove(&switch)
            }));
        }
        let share = "create root's SSH key and /root/.ssh/config if they are missing, share root's authorized keys \
                     with the cluster, and link /etc/cron.d/vzdump to its schedule";
        steps.extend([
            Step::repeatable(share, |it: &mut Self| {
                updatecerts::prepare_local(it.node.host)?;
                it.update_files()
            }),
            Self::remount("www-data"),
            Self::control(Verb::Start, SSH_KEYS),
            Self::control(Verb::Start, SERVE),
        ]);
        steps
    }
}

impl<'a> Change<'a> for Switch<'a> {
    fn steps(&self) -> Vec<Step<'a, Self>> {
        match self.state {
            State::On => self.to_plain(),
            State::Off => self.to_drop_in(),
        }
    }
}
