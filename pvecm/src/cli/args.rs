//! The commands, and the options of those that show something or serve others. The options of a
//! change are with the change. These comments are the help text and the manual pages.

use clap::{Args, Parser, Subcommand};
use ipnet::IpNet;

use crate::change::add::Add;
use crate::change::addnode::Addnode;
use crate::change::catch_up::CatchUp;
use crate::change::certs::Certs;
use crate::change::create::Create;
use crate::change::delnode::Delnode;
use crate::change::keygen::Keygen;
use crate::change::leave::Leave;
use crate::change::link::LinkChange;
use crate::change::node::NodeChange;
use crate::change::qdevice;
use crate::change::readd::Readd;
use crate::change::renumber::Renumber;
use crate::change::ssh_keys::SshKeys;
use crate::change::undo::Undo;
use crate::change::updatecerts::Updatecerts;
use crate::cluster::value::network;
use crate::host::terminal::output::Format;

/// End of the manual page; commands with other exit codes list them in their help.
const AFTER_HELP: &str = "\
Exit codes:
  0   done
  1   failed; changes were rolled back, or the message names what is left
  2   rejected, nothing was changed
  3   no quorum, nothing was changed
  64  invalid command line";

/// Create, join, change and repair clusters.
#[derive(Debug, Parser)]
#[command(
    name = "pvecm",
    version,
    after_long_help = AFTER_HELP,
    infer_subcommands = true,
    infer_long_args = true,
    disable_help_subcommand = true,
    max_term_width = 100,
    mut_subcommands = super::views::complete
)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a cluster with this node as its first member.
    Create(Create),
    /// Join this node to an existing cluster.
    Add(Add),
    /// Rejoin this node to the cluster that it was in.
    ///
    /// A node that was reinstalled under the same name takes over its old entry, node ID and votes, and the
    /// guests that the cluster still lists for it; the old node must be offline. A node that was removed
    /// while it was powered off first leaves its old cluster, as with 'pvecm leave', once all checks have
    /// passed.
    Readd(Readd),
    /// Add a node to the configuration (run on a member by the joining node).
    Addnode(Addnode),
    /// Remove a node from the cluster.
    Delnode(Delnode),
    /// Separate this node from its cluster without reinstalling it.
    Leave(Leave),
    /// Set the expected votes until the offline nodes are back online.
    ///
    /// Fewer expected votes lower the quorum, so that the remaining nodes can continue without the others.
    /// Make sure that those are powered off: in a split-brain, guests run twice and the copies of /etc/pve
    /// diverge. The configured value applies again when the offline nodes return or Corosync restarts.
    /// Waits until /etc/pve is writable.
    Expected(Expected),
    /// Make this partition quorate without the offline nodes.
    ///
    /// Same as 'pvecm expected' with the votes that are present, after asking whether the offline nodes are
    /// powered off. Denied while one of them answers on a link. The configured value applies again when the
    /// offline nodes return.
    Quorum(Quorum),
    /// List the members.
    ///
    /// Lists the nodes that are online, in the format of Proxmox VE. On a terminal the offline nodes follow;
    /// --output-format json includes all nodes and the state of their links.
    Nodes(Show),
    /// Show the cluster, its quorum, and which nodes are offline.
    ///
    /// The output is that of Proxmox VE, byte for byte. A summary (offline nodes, links that are down, next
    /// steps) follows on a terminal, and is part of --output-format json. Exit codes: 0 quorate, 2 not
    /// quorate or not in a cluster, 1 error, also when /etc/pve is not mounted.
    Status(Status),
    /// Create and repair the certificates, keys and directories of this node.
    ///
    /// Runs when a cluster is created or joined, and at each start of the service 'pvecm-serve'. Exit
    /// codes: 0 done, nothing to do, or no quorum in time with --silent; 1 something could not be
    /// created, the rest was; 2 /etc/pve is not mounted, or another update does not finish, nothing was
    /// changed; 3 no quorum in time, only files of the node itself were changed.
    Updatecerts(Updatecerts),
    /// List the cluster's certificates, or replace the key of the cluster CA.
    Certs(Certs),
    /// Generate an authentication key for Corosync.
    Keygen(Keygen),
    /// Show the join API version.
    Apiver(Show),
    /// Tunnel for migration over SSH.
    Mtunnel(Mtunnel),
    /// Create, list and revoke one-time join tokens.
    Token(Token),
    /// Show the join information of this cluster.
    JoinInfo(JoinInfo),
    /// Serve the cluster's API over HTTPS.
    Serve(Serve),
    /// List or change the links of the running cluster.
    Link(LinkChange),
    /// Change the address or name of this node, or mark a node as one that sleeps.
    Node(NodeChange),
    /// Give the cluster an external vote, from a server with corosync-qnetd.
    ///
    /// With it, a cluster of two nodes continues when one of them fails. If the network between two halves
    /// of a cluster fails, the server decides which one continues.
    Qdevice(Qdevice),
    /// Check this node and the cluster, and suggest a fix for each problem.
    ///
    /// Works without /etc/pve, without Corosync and without a cluster, and changes nothing. Exit codes:
    /// 0 no failure (there may be warnings), 1 at least one failure.
    Doctor(Doctor),
    /// Roll back the changes of an interrupted command, or keep them.
    ///
    /// The next command that changes something rolls them back automatically, within 15 minutes and before
    /// a reboot. Later, the saved copies, the database among them, could overwrite newer changes.
    Undo(Undo),
    /// Show the next free VMID.
    Nextid(Nextid),
    /// Wait until the cluster is quorate and /etc/pve is writable.
    WaitQuorum(WaitQuorum),
    /// Keep root's authorized SSH keys equal to those of the cluster.
    ///
    /// Makes /root/.ssh/authorized_keys a regular file with the keys of /etc/pve/priv/authorized_keys, so
    /// that they work while /etc/pve is not mounted. Keys that are added to or removed from one of the
    /// files are added to or removed from the other. The service 'pvecm-ssh-keys' does this all the time.
    SshKeys(SshKeys),
    /// Report when a problem begins or ends: quorum, nodes, mounts, links, QDevice.
    ///
    /// Starts with the problems that there are, and continues until it is stopped. A problem counts when it
    /// has lasted for a second.
    Watch(Watch),
    /// Print the health of the cluster as metrics for Prometheus, with those of pmxcfs.
    Metrics(Metrics),
    /// Bring a cluster back whose hosts all have other addresses already.
    ///
    /// Run the same command on each node, in any order; it needs no quorum. It changes corosync.conf and
    /// /etc/hosts, and restarts the services. Can be repeated, and undone with OLD and NEW exchanged.
    Renumber(Renumber),
    /// Fetch a corosync.conf that this node has missed, and restart Corosync.
    ///
    /// Asks the API of the other nodes, or else SSH. A node that was removed takes nothing. The service 'pvecm-serve' does
    /// this by itself while the node has no quorum.
    CatchUp(CatchUp),
}

/// `watch`.
#[derive(Args, Debug)]
pub struct Watch {
    /// Command to run after each change (after '--'); its input has the lines, and its environment
    /// PVECM_HEALTH and PVECM_SUMMARY
    #[arg(last = true)]
    pub command: Vec<String>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub output_format: Format,
}

/// `metrics`.
#[derive(Args, Clone, Copy, Debug)]
pub struct Metrics {
    /// Serve them over HTTP, without a login, for example on 0.0.0.0:9106
    #[arg(long, value_name = "ADDRESS")]
    pub listen: Option<std::net::SocketAddr>,
}

/// A command that shows something.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Show {
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub output_format: Format,
}

/// `status`.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Status {
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub output_format: Format,
    /// Update the output on each change, until Ctrl-C
    #[arg(long)]
    pub watch: bool,
}

/// `quorum`.
#[derive(Args, Clone, Copy, Debug)]
pub struct Quorum {
    /// Make this partition quorate
    #[arg(long, required = true)]
    pub force_local: bool,
    /// Skip the confirmation prompt: the offline nodes are powered off
    #[arg(long)]
    pub yes: bool,
    /// Print the steps without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// `expected`.
#[derive(Args, Debug)]
pub struct Expected {
    /// Votes to expect
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub expected: u32,
    /// Print the steps without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// `mtunnel`.
#[derive(Args, Debug)]
pub struct Mtunnel {
    /// Command that reads from the migration port (with --run-command, after '--')
    pub extra_args: Vec<String>,
    /// Print the migration address, if configured
    #[arg(long = "get_migration_ip", alias = "get-migration-ip")]
    pub get_migration_ip: bool,
    /// Migration network
    #[arg(long = "migration_network", alias = "migration-network", value_parser = network)]
    pub migration_network: Option<IpNet>,
    /// Run a command that reads from the migration port
    #[arg(long)]
    pub run_command: bool,
}

/// `token`.
#[derive(Args, Debug)]
pub struct Token {
    /// Action; creates a token if omitted.
    #[command(subcommand)]
    pub action: Option<TokenAction>,
    /// Minutes until the token expires
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..=10080))]
    pub minutes: u32,
    /// Output format
    #[arg(long, value_enum, default_value_t, global = true)]
    pub output_format: Format,
    /// Print the steps without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// What is done with tokens.
#[derive(Debug, Subcommand)]
pub enum TokenAction {
    /// List the valid tokens, without their secrets.
    List,
    /// Revoke a token.
    Revoke {
        /// ID of the token, as shown by 'pvecm token list'
        id: String,
        /// Print the steps without changing anything
        #[arg(long)]
        dry_run: bool,
    },
}

/// `join-info`.
#[derive(Args, Debug)]
pub struct JoinInfo {
    /// Print one line for the web interface or 'pvecm add --info'
    #[arg(long)]
    pub base64: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub output_format: Format,
}

/// `serve`.
#[derive(Args, Debug)]
pub struct Serve {
    /// Address to listen on
    #[arg(long, default_value = "[::]:8006")]
    pub listen: std::net::SocketAddr,
}

/// `qdevice`.
#[derive(Args, Debug)]
pub struct Qdevice {
    /// What to do.
    #[command(subcommand)]
    pub action: QdeviceAction,
}

/// What is done with the external vote.
#[derive(Debug, Subcommand)]
pub enum QdeviceAction {
    /// Set up the server's vote on all nodes.
    ///
    /// Logs in to the server over SSH as root, and asks for the password if necessary. All nodes must be
    /// online. The server must have the package corosync-qnetd, the nodes corosync-qdevice.
    Setup(qdevice::Setup),
    /// Remove the server's vote.
    Remove(qdevice::DryRun),
    /// Show whether the server responds, and which part of a divided cluster would continue.
    Status(Show),
    /// Give this node the certificate and service that it lacks.
    Repair(qdevice::DryRun),
}

/// `doctor`.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Doctor {
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub output_format: Format,
}

/// `nextid`.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Nextid {
    /// Check whether this VMID is free
    #[arg(long, value_parser = clap::value_parser!(u32).range(100..=999_999_999))]
    pub vmid: Option<u32>,
    /// Reserve the VMID for at least two minutes
    #[arg(long)]
    pub reserve: bool,
    /// Print the VMID without reserving it
    #[arg(long, requires = "reserve")]
    pub dry_run: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub output_format: Format,
}

/// `wait-quorum`.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct WaitQuorum {
    /// Seconds to wait [default: no limit]
    #[arg(long)]
    pub timeout: Option<u64>,
}
