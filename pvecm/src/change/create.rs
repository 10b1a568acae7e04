//! `create`: creates a cluster with this node as its first member.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use clap::Args;
use corosync_client::config::IpVersion;
use corosync_os::text::ShellCommand;

use super::proxmox_ve::{Firewall, following_certificate};
use super::sshd_options::SshdOptions;
use super::step::{Change, Node, Step, print_plan, run_on_node};
use crate::change::{self, need_root, task};
use crate::cluster::conf::{self, ClusterConf, FirstNode};
use crate::cluster::value::{ClusterName, Link, Links, ip};
use crate::doctor;
use crate::error::{CommandError, CommandResult};
use crate::host::corosync::ring;
use crate::host::database::FILES;
use crate::host::files::{KEY, PUBLIC, failed};
use crate::host::keys::ssh;
use crate::host::network::{local_addresses, resolve};
use crate::host::services::{FILE_SYSTEM, MESSAGING, Verb, need_units};
use crate::host::system::{ThisMachine, poll_for, wait_for_writable};
use crate::host::terminal::output::{notice, waiting};
use crate::host::undo::transaction::Transaction;
use crate::host::{Host, clusterconf, pve};

/// How much later than the write bits `.members` may show the cluster.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(10);

/// `create`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Create {
    /// Cluster name, at most 15 characters; cannot be changed later
    pub clustername: ClusterName,
    /// Addresses by link.
    #[command(flatten)]
    pub links: Links,
    /// Node ID
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=65535))]
    pub nodeid: u32,
    /// Votes of this node
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub votes: u32,
    /// Milliseconds added to the token timeout for each node above two
    #[arg(long, default_value_t = 125)]
    pub token_coefficient: u32,
    /// Stay quorate with one of two nodes, until a third is added; both are needed after a start. Risks a
    /// split-brain when only the network between them fails
    #[arg(long)]
    pub two_node: bool,
    /// Allow all links on a storage network
    #[arg(long)]
    pub allow_storage_network: bool,
    /// What may happen to sshd.
    #[command(flatten)]
    pub sshd: SshdOptions,
    /// Print the steps without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// Creates a cluster.
///
/// # Errors
/// If a check or a step fails; this node is then restored to its previous state.
pub(crate) fn run(host: &Host, args: &Create) -> CommandResult {
    need_root()?;
    let permits_root_login = args.sshd.permits_root_login(host)?;
    if pve::need_mount(&host.paths).is_err() {
        // Advice to start a unit is of no use without one.
        need_units()?;
    }
    let name = args.clustername.to_string();
    if args.dry_run {
        let text = check(host, args)?;
        need_units()?;
        change::warn_interrupted(host);
        let keys = host.with_ssh(|| ssh::preview_merge(host))?;
        keys.iter().for_each(|it| notice(it));
        let machine =
            &ThisMachine::leaving_signals_alone().permitting_root_login(permits_root_login);
        let node = Node { host, machine };
        return print_plan(&Creation { node, text });
    }
    // As in Proxmox VE, everything but this check is logged as a task.
    refuse_second(host)?;
    let machine = &ThisMachine::catching_signals()?.permitting_root_login(permits_root_login);
    let node = Node { host, machine };
    task::logged(host, "clustercreate", &name, || {
        check(host, args)?;
        need_units()?;
        let _lock = change::begin(host)?;
        // Another command may have created one since.
        let text = check(host, args)?;
        let command = ShellCommand::new("pvecm create").arg(&name);
        let _firewall = Firewall::hold(host)?;
        following_certificate(node, || {
            run_on_node(node, command.as_str(), &mut Creation { node, text })
        })
    })
}

/// Runs all possible checks before anything changes, and returns the new configuration.
fn check(host: &Host, args: &Create) -> CommandResult<String> {
    refuse_second(host)?;
    if ring::is_running() {
        return Err(CommandError::refused(
            "corosync is already running, is this node already in a cluster?! If not, stop it with \
             'systemctl stop corosync'",
        ));
    }
    pve::need_quorum(&host.paths)?;
    let mut links = args.links.given();
    if links.is_empty() {
        let (address, priority) = (host.address()?.to_string(), None);
        links.insert(0, Link { address, priority });
    }
    let links = own_links(links, &local_addresses()?)?;
    if !args.allow_storage_network {
        let at = links.values().filter_map(|link| ip(&link.address));
        doctor::refuse_storage_network(host, &at.collect::<Vec<_>>())?;
    }
    let node = FirstNode {
        name: host.name.clone(),
        id: args.nodeid,
        votes: args.votes,
        links,
    };
    let text = conf::create(&args.clustername, &node, args.token_coefficient);
    match args.two_node {
        true => with_two_node(&text),
        false => Ok(text),
    }
}

/// Checks that this node is not in a cluster yet.
fn refuse_second(host: &Host) -> CommandResult {
    pve::need_mount(&host.paths)?;
    let conf = host.paths.cluster_conf();
    if conf.exists() {
        return Err(CommandError::refused(format!(
            "cluster config '{}' already exists",
            conf.display()
        )));
    }
    Ok(())
}

fn with_two_node(text: &str) -> CommandResult<String> {
    let mut conf = ClusterConf::parse(text.as_bytes()).map_err(CommandError::failed)?;
    conf.set_two_node(true);
    Ok(String::from_utf8_lossy(&conf.text()).into_owned())
}

/// Checks that the links use addresses of this node; host names are replaced with their addresses.
fn own_links(links: BTreeMap<u8, Link>, local: &[IpAddr]) -> CommandResult<BTreeMap<u8, Link>> {
    let mut faults = Vec::new();
    let mut seen: BTreeMap<IpAddr, u8> = BTreeMap::new();
    let mut resolved = BTreeMap::new();
    for (number, link) in links {
        let found = resolve(&link.address).unwrap_or_default();
        let Some(ip) = IpVersion::V4Then6.choose(&found) else {
            faults.push(format!("link{number}: '{}' does not resolve", link.address));
            continue;
        };
        if ip.is_loopback() {
            faults.push(format!(
                "link{number}: '{ip}' is a loopback address, which no other node can reach: give \
                 an address of a network"
            ));
        } else if !local.contains(&ip) {
            faults.push(format!(
                "link{number}: cannot use IP '{ip}', not found on local node!"
            ));
        }
        if let Some(other) = seen.insert(ip, number) {
            faults.push(format!(
                "link{number}: '{ip}' is already used for link{other}"
            ));
        }
        let address = ip.to_string();
        resolved.insert(number, Link { address, ..link });
    }
    if faults.is_empty() {
        Ok(resolved)
    } else {
        Err(CommandError::refused(faults.join("\n")))
    }
}

/// A new cluster. Changes in the cluster file system are rolled back with its database.
pub(crate) struct Creation<'a> {
    pub(crate) node: Node<'a>,
    /// The configuration.
    pub(crate) text: String,
}

impl<'a> Change<'a> for Creation<'a> {
    fn steps(&self) -> Vec<Step<'a, Self>> {
        let paths = &self.node.host.paths;
        let key = paths.corosync("authkey");
        let key = match key.exists() {
            true => format!("keep the key '{}'", key.display()),
            false => format!("create the key '{}'", key.display()),
        };
        let (own, shared) = (paths.local_conf(), paths.cluster_conf());
        let (own, shared) = (own.display(), shared.display());
        let mut steps = vec![
            Step::new(
                format!("stop {FILE_SYSTEM}, and save its database"),
                Self::save_database,
            ),
            Step::new(
                format!("start {FILE_SYSTEM} again"),
                |it: &mut Self, transaction| it.node.start_file_system(transaction),
            ),
        ];
        steps.extend(self.node.prepare_ssh(|it: &mut Self, transaction| {
            let Node { host, machine } = it.node;
            machine.services().prepare(host, transaction)
        }));
        steps.extend([
            Step::new(key, Self::make_key),
            // On a standalone node, the cluster file system does not write this file.
            Step::new(format!("write '{own}'"), Self::write_own)
                .reports(format!("Writing corosync config to {shared}")),
            Step::new(
                format!("write '{shared}':\n{}", self.text),
                |it: &mut Self, _| clusterconf::write(it.node.host, it.text.as_bytes()),
            ),
            Step::new(
                "create this node's certificate, directories and keys in the cluster",
                |it: &mut Self, transaction| it.node.update_files_in(transaction),
            ),
            Step::new(
                format!("restart {MESSAGING} and {FILE_SYSTEM}"),
                Self::restart,
            )
            .reports("Restart corosync and cluster filesystem"),
        ]);
        steps.extend(self.node.switch_api(Verb::Start, Verb::Stop));
        steps
    }
}

impl Creation<'_> {
    fn save_database(&mut self, transaction: &mut Transaction) -> CommandResult {
        let units = [FILE_SYSTEM];
        self.node
            .services(transaction, Verb::Stop, &units, Verb::Start)?;
        let paths = &self.node.host.paths;
        FILES
            .iter()
            .try_for_each(|file| transaction.save(&paths.database(file)))
    }

    fn make_key(&mut self, transaction: &mut Transaction) -> CommandResult {
        let paths = &self.node.host.paths;
        let key = paths.corosync("authkey");
        transaction.make_directory(&paths.corosync(""))?;
        transaction.save(&key)?;
        if !key.exists() {
            super::keygen::write(&key)?;
        }
        protect(&key)
    }

    fn write_own(&mut self, transaction: &mut Transaction) -> CommandResult {
        let path = self.node.host.paths.local_conf();
        transaction.replace(&path, self.text.as_bytes(), PUBLIC)
    }

    fn restart(&mut self, transaction: &mut Transaction) -> CommandResult {
        let Node { host, machine } = self.node;
        let units = [MESSAGING, FILE_SYSTEM];
        self.node
            .services(transaction, Verb::Restart, &units, Verb::Stop)?;
        wait_for_writable(host, machine)?;
        let is_quorate = || {
            let cluster = pve::members(&host.paths).ok()?.cluster?;
            (cluster.quorate == 1).then_some(())
        };
        let _waiting = waiting("quorum in the new cluster");
        poll_for(machine, MEMBERS_TIMEOUT, is_quorate)?.ok_or_else(|| {
            CommandError::failed(
                "the cluster file system runs, but not in the new cluster: see 'journalctl -u \
                 pve-cluster'",
            )
        })
    }
}

fn protect(key: &std::path::Path) -> CommandResult {
    use std::os::unix::fs::PermissionsExt as _;
    let mode = std::fs::Permissions::from_mode(KEY);
    std::fs::set_permissions(key, mode).map_err(|error| failed("protect", key, &error))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::cli::Command;
    use crate::host::test_node::TestNode;
    use crate::test_support::{self, AssertResult as _, command};

    /// An existing cluster is reported before any fault of the command line.
    #[test]
    fn create_checks_mount_before_configuration() {
        let host = TestNode::new("n1", &["etc/pve"]);
        let Command::Create(args) = command("create lab --link0 192.0.2.1") else {
            panic!()
        };
        host.write("etc/pve/corosync.conf", "");
        check(&host, &args).assert_fails("not mounted");
        host.mount();
        check(&host, &args).assert_fails("already exists");
    }

    #[test]
    fn own_links_reject_loopback_and_foreign_addresses() {
        let local = ["127.0.0.1", "::1", "10.0.0.1"].map(test_support::ip);
        let own = |address: &str| own_links([(0, address.parse().unwrap())].into(), &local);
        assert_eq!(own("10.0.0.1").unwrap()[&0].address, "10.0.0.1");
        own("127.0.0.1").assert_fails("is a loopback address");
        own("::1").assert_fails("is a loopback address");
        own("10.0.0.2").assert_fails("not found on local node!");
    }
}
