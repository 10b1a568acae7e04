//! The options of the commands that show something or serve others, and the actions of the commands that have
//! several. The options of a change are with the change. These comments are the help text and the manual pages.

use clap::{Args, Subcommand};
use ipnet::IpNet;

use crate::change::link::LinkChange;
use crate::change::mark::{Marked, Marking};
use crate::change::node::NodeChange;
use crate::change::qdevice;
use crate::cluster::value::network;
use crate::host::terminal::output::Format;

/// `watch`.
#[derive(Args, Clone, Debug)]
pub(crate) struct WatchArgs {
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
pub(crate) struct Metrics {
    /// Serve them over HTTP, without a login, for example on 0.0.0.0:9106
    #[arg(long, value_name = "ADDRESS")]
    pub listen: Option<std::net::SocketAddr>,
    /// Output format
    #[arg(long, value_enum, default_value_t, conflicts_with = "listen")]
    pub output_format: Format,
}

/// A command that shows something.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct Show {
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub output_format: Format,
}

/// `status`.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct Status {
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub output_format: Format,
    /// Update the output on each change, until Ctrl-C
    #[arg(long)]
    pub watch: bool,
}

/// `quorum`.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Quorum {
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
#[derive(Args, Clone, Debug)]
pub(crate) struct Expected {
    /// Votes to expect
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub expected: u32,
    /// Print the steps without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// `mtunnel`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Mtunnel {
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
#[derive(Args, Clone, Debug)]
pub(crate) struct Token {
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
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum TokenAction {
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
#[derive(Args, Clone, Debug)]
pub(crate) struct JoinInfo {
    /// Print one line for the web interface or 'pvecm add --info'
    #[arg(long)]
    pub base64: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub output_format: Format,
}

/// `serve`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Serve {
    /// Address to listen on
    #[arg(long, default_value = "[::]:8006")]
    pub listen: std::net::SocketAddr,
}

/// `link`.
#[derive(Args, Debug)]
pub(crate) struct Link {
    #[command(subcommand)]
    pub action: LinkAction,
    /// Print the steps without changing anything
    #[arg(long, global = true)]
    pub dry_run: bool,
}

/// What is done with links.
#[derive(Debug, Subcommand)]
pub(crate) enum LinkAction {
    #[command(flatten)]
    Change(LinkChange),
    /// List the links, with the address and state of each node.
    #[command(display_order = 0)]
    List(Show),
}

/// `node`.
#[derive(Args, Debug)]
pub(crate) struct Node {
    #[command(subcommand)]
    pub action: NodeAction,
    /// Print the steps without changing anything
    #[arg(long, global = true)]
    pub dry_run: bool,
}

/// What is done with a node.
#[derive(Debug, Subcommand)]
pub(crate) enum NodeAction {
    #[command(flatten)]
    Change(NodeChange),
    /// Mark a node as one that sleeps, or only votes.
    ///
    /// While the cluster has quorum, 'status', 'doctor', 'watch', the metrics and the web page then do not report
    /// that the node is off, or that it does not run pve-cluster. Its votes count as before. Run it on any member.
    Mark(Marking),
    /// Remove the marks of a node.
    Unmark(Marked),
}

/// What is done with the external vote.
#[derive(Debug, Subcommand)]
pub(crate) enum QdeviceAction {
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
    #[command(hide = true)]
    On(qdevice::On),
}

/// `doctor`.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct Doctor {
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub output_format: Format,
}

/// `nextid`.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct Nextid {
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
pub(crate) struct WaitQuorum {
    /// Seconds to wait [default: no limit]
    #[arg(long)]
    pub timeout: Option<u64>,
}
