//! The command tree, from which the parser, the help and the manual pages are made. The comments of variants
//! and options are their text.

use clap::{Parser, Subcommand};
use corosync_os::cli::with_both_spellings;

use super::args::{
    Doctor, Expected, JoinInfo, Link, Metrics, Mtunnel, Nextid, Node, QdeviceAction, Quorum, Serve,
    Show, Status, Token, WaitQuorum, WatchArgs,
};
use super::commands::login::Login;
use crate::change::add::Add;
use crate::change::addnode::Addnode;
use crate::change::ca::CaAction;
use crate::change::catch_up::CatchUp;
use crate::change::certs::Certs;
use crate::change::create::Create;
use crate::change::delnode::Delnode;
use crate::change::keygen::Keygen;
use crate::change::leave::Leave;
use crate::change::plain::Plain;
use crate::change::readd::Readd;
use crate::change::renumber::Renumber;
use crate::change::rotate_keys::RotateKeys;
use crate::change::ssh_keys::SshKeys;
use crate::change::undo::Undo;
use crate::change::updatecerts::Updatecerts;

/// End of the help and the manual page; commands with other exit codes list them in their help.
pub(super) const AFTER_HELP: &str = "\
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
    mut_subcommands = with_both_spellings
)]
pub struct Cli {
    #[command(subcommand)]
    pub(super) command: Command,
}

/// What a command line asks for.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a cluster with this node as its first member.
    Create(Create),
    /// Join this node to an existing cluster.
    ///
    /// The cluster's files replace those in /etc/pve. If you saved files there, the command names them and asks;
    /// without a terminal, it needs --replace-files. A drop-in host also asks before it joins plain ones, or needs --as-drop-in.
    Add(Add),
    /// Rejoin this node to the cluster that it was in.
    ///
    /// A node that was reinstalled under the same name takes over its old entry, node ID and votes, and the
    /// guests that the cluster still lists for it; the old node must be offline. A node that was removed
    /// while it was powered off first leaves its old cluster, as with 'pvecm leave', once all checks have
    /// passed. If it then fails to join (exit code 1), run the command again.
    Readd(Readd),
    /// Add a node to the configuration (run on a member by the joining node).
    Addnode(Addnode),
    /// Remove a node from the cluster.
    ///
    /// Revokes the join tokens that were created on that node. Exit code 1 can mean that the node is out of
    /// the configuration but still connected, or that some of its files could not be deleted.
    Delnode(Delnode),
    /// Separate this node from its cluster without reinstalling it.
    ///
    /// The node gets its own CA and login keys, and keeps the shared files, including their secrets. On Proxmox VE,
    /// storages that it shares with the cluster are disabled on this node, unless it is the last one, and the command
    /// refuses while guests of this node have disks there.
    Leave(Leave),
    /// Set the expected votes until the offline nodes are back online.
    ///
    /// Fewer expected votes lower the quorum, so that the remaining nodes can continue without the others.
    /// Make sure that the offline nodes are powered off: in a split-brain, the replicas of /etc/pve diverge,
    /// and Proxmox VE can run a guest twice. The configured value applies again when the offline nodes
    /// return or Corosync restarts. Waits until /etc/pve is writable.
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
    /// quorate, waiting for nodes whose changes it may have missed, or not in a cluster, 1 error, also when
    /// /etc/pve is not mounted.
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
    /// Replace the cluster CA at once, after its key has leaked.
    #[command(subcommand)]
    Ca(CaAction),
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
    Link(Link),
    /// Change the address or name of this node, or mark a node as one that sleeps.
    Node(Node),
    /// Give the cluster an external vote, from a server with corosync-qnetd.
    ///
    /// With it, a cluster of two nodes continues when one of them fails. If the network between two halves
    /// of a cluster fails, the server decides which one continues.
    #[command(subcommand)]
    Qdevice(QdeviceAction),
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
    ///
    /// Obeys 'next-id' in datacenter.cfg: with unique=1, it offers no VMID that a guest ever had, and with enforce=1, --vmid
    /// also rejects one that it would not offer. With --vmid, it exits with 2 and names the owner if the VMID is in use.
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
    /// Starts with the current problems, and continues until it is stopped. A new problem is reported after about
    /// a second. One that a boot or a reload also causes briefly is reported after about 30 seconds.
    Watch(WatchArgs),
    /// Print the health of the cluster as metrics for Prometheus, with those of pmxcfs.
    Metrics(Metrics),
    /// Bring a cluster back whose hosts all have other addresses already.
    ///
    /// Run the same command on each node, in any order; it needs no quorum. It changes corosync.conf and
    /// /etc/hosts, and restarts the services. Can be repeated, and undone with OLD and NEW exchanged.
    Renumber(Renumber),
    /// Fetch a corosync.conf that this node missed, and restart Corosync.
    ///
    /// Asks the API of the other nodes, or else SSH. A node that was removed takes nothing. The service 'pvecm-serve' does
    /// this automatically while the node has no quorum.
    CatchUp(CatchUp),
    /// Replace the cluster's keys, to shut a removed node out.
    ///
    /// Replaces Corosync's key, the cluster CA, the TLS keys of all nodes and the keys of logins, revokes all join
    /// tokens and the SSH keys of removed nodes, and renews root keys that such a node shares. Run it on any member.
    /// All nodes must be online, and run the service 'pvecm-serve' (on Proxmox VE, 'pvecm-rs-page'). The cluster keeps
    /// its quorum; all users must log in again. Once begun, it continues if the terminal is closed. If it fails, run it again.
    RotateKeys(RotateKeys),
    /// Print a link that logs in to this node's web page.
    ///
    /// The link works once, within five minutes, and also without quorum.
    Login(Login),
    /// Make this a plain host or a drop-in host.
    ///
    /// A plain host leaves root's SSH files, sshd and cron alone, lets only root read /etc/pve, takes no password on
    /// TCP port 8006, and opens that port only as a member of a cluster. A new installation is plain. Neither direction
    /// revokes a key on another node. Needs quorum, and restarts pve-cluster. If it is interrupted, run it again.
    Plain(Plain),
}
