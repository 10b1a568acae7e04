//! All subcommands, with their help.

use std::{ffi::OsString, path::PathBuf};

use clap::{Args, Subcommand};
use pmxcfs_client::runtime;

use super::{
    conflicts::ConflictAction,
    history::HistoryAction,
    mount_args::{
        AccessAction, DeployOptions, DeploysOptions, LockOptions, RolloutOptions, ShareOptions,
        SharesAction, service_name,
    },
    options::{AllowLoss, Mountpoint, Named, Place, RetiredKeys, Target},
};

const LOCK_CODES: &str = "\
Exit codes:
  that of COMMAND, or 128 plus the number of the signal that ended it
  0    also if COMMAND was skipped (--once-per)
  75   the lock is held by another process (--conflict-exit-code)
  126  COMMAND cannot be executed
  127  COMMAND was not found
  255  the lock could not be taken for another reason, or was lost

Signals:
  INT, QUIT, TERM        passed on; when COMMAND has ended, the processes that it left get
                         SIGTERM, and 15 seconds later SIGKILL
  HUP, ALRM, USR1, USR2  passed on
  KILL                   a helper kills COMMAND and its processes, and releases the lock
  STOP, TSTP             the lock is not refreshed, so a helper ends COMMAND after about 90 seconds";

const AFTER_DEPLOY: &str = "\
Exit codes, with their 'result' in JSON:
  0    deployed: all nodes that are online have the files
       dry-run: the checks pass
  1    rejected: the check failed, and nothing was stored
       failed: a turn failed
       replaced: another deploy began before this one ended
       down, edited: the files are deployed, but a node is in that state
  75   timeout: the rollout continues
  255  refused: the deploy needs --allow; or any other error, without JSON

Other keys in JSON:
  service, detail  the share, and the result as a sentence
  deploy           revision, size, commit, is_modified, user, node, directory and time
  changes          each has a path; a change (create, write, delete, exclude, or adjust for a new
                   mode or owner); the mode and owner, or a link's target, before and after; and
                   with --diff, a diff
  edits            what else happens on single nodes; each has a node, a path and a change (remove,
                   replace, restore or keep)
  notes, reasons   warnings, and the values that --allow needs
  nodes            as for 'pmxcfs shares'";

const AFTER_DEPLOYS: &str = "\
Keys of each deploy in JSON:
  number, deploy           its number, and the same object as for 'pmxcfs deploy'
  result                   open, deployed, failed or replaced
  is_present, is_previous  whether it is the current deploy, or the one that an undo would restore
  is_stored                whether the cluster still has its files";

const AFTER_SHARES: &str = "\
Keys of each share in JSON:
  service        its name
  nodes          each has node, state, detail, has_present_files (whether its files are the
                 latest), copy (the path of its local copy, or null) and has_check
  deploy         the current deploy, as for 'pmxcfs deploy', or null
  failed_deploy  null, or the deploy that failed, with the node and why";

const STOP_WAITING_CODES: &str = "\
Exit codes:
  0    the node is writable, also if it was not waiting
  255  it has no quorum, runs no daemon, or is read-only for another reason";

/// A command that is run instead of the daemon.
#[derive(Clone, Debug, Subcommand)]
pub(super) enum Command {
    /// Check a database or backup by the rules of the daemon
    ///
    /// Changes nothing, and works while the daemon runs. Lists the guests, nodes and keys of this node that a backup
    /// lacks. Exit code 0: good; 2: the daemon starts with
    /// it, but something should be repaired, or a restore needs an option; 3: the daemon rejects it, or the file is not a whole
    /// backup of /etc/pve; 255: the check failed.
    Check {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        place: Place,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Repair a database, keeping a copy
    ///
    /// Asks no questions and loses no entry: entries whose place is unknown are moved to
    /// priv/recovered in the tree. Exits with 0 if the daemon will start. Stop the daemon first.
    Repair {
        #[command(flatten)]
        target: Target,
    },
    /// Copy a database into one file
    ///
    /// Works while the daemon runs. The file is compressed if its name ends in .gz.
    Backup {
        /// File to create, its directory, or - for standard output [default: backup/config-SECONDS.db
        /// next to the database]
        file: Option<PathBuf>,
        /// Write a tar archive that has the key and configuration of Corosync too; implied by a name
        /// that ends in .tar, .tar.gz or .tgz
        #[arg(long)]
        full: bool,
        /// Name it config-SECONDS-auto.tar.gz, and delete all but the newest N of these
        #[arg(long, value_name = "N", requires = "full", value_parser = clap::value_parser!(u16).range(1..))]
        keep: Option<u16>,
        #[command(flatten)]
        database: Named,
        #[command(flatten)]
        place: Place,
    },
    /// Replace a database with a backup
    ///
    /// Takes a database file with the -wal file next to it, a directory that has them, an SQL dump, or a
    /// tar or zip archive of /etc/pve or of the database; also compressed. The backup must be whole.
    /// If an archive has several, or only some files, the command lists them, and --from chooses.
    /// Warns of the guests, nodes and keys that would be lost; the replaced files are kept. Stop the daemon first. A member of a
    /// running cluster gets the cluster's files again when it starts; 'pmxcfs replace' rolls back the whole
    /// cluster.
    Restore {
        /// The backup, or - for standard input
        file: PathBuf,
        /// Accept files of an archive that would become readable by more users
        #[arg(long)]
        any_mode: bool,
        #[command(flatten)]
        database: Named,
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        loss: AllowLoss,
    },
    /// Bring a newly installed host back from a full backup
    ///
    /// Stops the services, restores the database, /etc/corosync and /etc/pmxcfs.conf, and starts them
    /// again. The host needs the name and address of a node; the backup of any node will do. Its own
    /// backup also brings back its shared services, its units as they were enabled, edited or masked,
    /// and the options 'group' and 'metrics'. A plain host stays or becomes plain, and a masked unit
    /// stays masked. Refuses a host that has guests or is a member of a cluster.
    RestoreHost {
        /// A backup made by 'pmxcfs backup --full' or the daily timer, or - for standard input
        file: PathBuf,
        #[command(flatten)]
        place: Place,
        /// Accept files of an archive that would become readable by more users
        #[arg(long)]
        any_mode: bool,
        #[command(flatten)]
        loss: AllowLoss,
    },
    /// List a directory of a database
    Ls {
        /// Path in the tree
        #[arg(default_value = "")]
        path: OsString,
        /// List what is in its directories, too
        #[arg(short, long)]
        recursive: bool,
        #[command(flatten)]
        database: Named,
        #[command(flatten)]
        place: Place,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Print a file of a database
    Cat {
        /// Path in the tree
        path: OsString,
        #[command(flatten)]
        database: Named,
        #[command(flatten)]
        place: Place,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List changes and earlier versions of files, compare and restore them
    ///
    /// Lists the versions of a file, all changes in a directory, or without a path the recent changes.
    /// Works for removed files and directories, too, and without the daemon. In a cluster, all connected
    /// nodes have the same list; the versions give its order, whatever the clocks say. Of a file that
    /// changes all the time, there are the first 20 versions, then one every ten minutes, and the last
    /// one of each series.
    #[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
    History {
        /// File or directory
        path: Option<OsString>,
        /// Also list this node's versions that are not the cluster's: from before it joined, or made offline
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        database: Named,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(subcommand)]
        action: Option<HistoryAction>,
    },
    /// Write all files of a database into a tar archive
    ///
    /// Owner, modes and times are those that the mount shows. Works while the daemon runs.
    Export {
        /// Archive to create, compressed if its name ends in .gz or .tgz; or - for standard output
        file: PathBuf,
        #[command(flatten)]
        database: Named,
        #[command(flatten)]
        place: Place,
    },
    /// Add the files of an archive or another backup to a database
    ///
    /// Files that are there already are replaced, others stay. All or nothing is imported, and a copy
    /// of the database is kept. Stop the daemon first; while it runs, unpack into the mount.
    Import {
        /// Any backup that 'pmxcfs restore' takes, or an archive with a part of /etc/pve; - for standard
        /// input
        file: PathBuf,
        /// Accept files of an archive that would become readable by more users
        #[arg(long)]
        any_mode: bool,
        #[command(flatten)]
        database: Named,
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        retired: RetiredKeys,
    },
    /// List offline changes that were not merged, compare and resolve them
    ///
    /// When a node that was changed away from the cluster returns, its changes are merged. One that
    /// collides with the cluster's is not applied, and is kept as a conflict until you resolve it.
    /// All nodes have the same conflicts.
    #[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
    Conflicts {
        /// Print the list as JSON
        #[arg(long)]
        json: bool,
        /// List those of a database file or its directory instead of the mounted tree
        #[arg(long, value_name = "FILE", conflicts_with = "mountpoint")]
        database: Option<PathBuf>,
        #[command(flatten)]
        mount: Mountpoint,
        #[command(subcommand)]
        action: Option<ConflictAction>,
    },
    /// Replace the files of the running cluster with those of a database or backup
    ///
    /// Writes and deletes files in the mounted tree until it, or PATH in it, equals FILE; this needs quorum and reaches
    /// all nodes. Each node keeps a copy of its database first. Locks, status files of the HA services,
    /// open conflicts and corosync.conf stay. If it is interrupted, run it again.
    Replace(Replace),
    /// Print the changes of files, or run a command after them
    ///
    /// Reports changes from all nodes until it is stopped, also across a restart of the daemon. Quick
    /// changes of a file may be reported as one; the last one is never missed. A path need not exist yet.
    /// Users in the group of /etc/pve can watch what they can read. In JSON, each line has path, type (file or directory)
    /// and event (created, changed, removed, or present after --initial).
    Watch(WatchOptions),
    /// List and set who may read and execute the files of a directory
    ///
    /// A rule gives a directory at the top of /etc/pve, and everything in it, its own group and mode on all nodes.
    /// Only root can write. The rules are kept in /etc/pve/priv/pmxcfs-access.conf. While that file is missing or
    /// empty, the last rules apply. Nodes that run Proxmox VE's daemon ignore them,
    /// so 'set' refuses a rule that www-data would get around there.
    #[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
    Access {
        /// Print the list as JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        mount: Mountpoint,
        #[command(subcommand)]
        action: Option<AccessAction>,
    },
    /// Run a command while holding a lock of the whole cluster
    ///
    /// Waits for the lock /etc/pve/priv/lock/NAME, runs the command, waits for any work that it left in the
    /// background, and releases the lock. Signals and the exit code are passed on. The lock is refreshed every 10
    /// seconds. If that fails for 90 seconds, or the lock was removed, the command and all its child processes get
    /// SIGTERM, and 15 seconds later SIGKILL. Other nodes can take the lock 120 seconds after its last refresh. 'pmxcfs
    /// locks' lists the holders.
    #[command(after_long_help = LOCK_CODES)]
    Lock(LockOptions),
    /// List the locks of the cluster, with the nodes that hold them and wait for them
    ///
    /// In JSON, each has name, node, refreshed (seconds since 1970) and waiting, with null for what is unknown. A waiter
    /// that was killed stays in the list until its turn, and delays the next one by up to five seconds.
    Locks {
        /// Print the list as JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        mount: Mountpoint,
        /// Database of that mount, or its directory [default: /var/lib/pve-cluster/config.db]
        #[arg(long, value_name = "FILE")]
        database: Option<PathBuf>,
    },
    /// Take this node's turns in the rollouts of a share
    ///
    /// The rollout service pmxcfs-watch@NAME runs this. After a deploy, or 2 seconds after the last change in
    /// /etc/pve/NAME, the nodes take turns. Each runs the unit pmxcfs-check@NAME, updates its local copy if it has one,
    /// reloads or restarts the service, and runs pmxcfs-probe@NAME. If a step fails, no other node follows, and 'pmxcfs
    /// shares' says why. A unit that failed is started again, but one that was stopped is not.
    Rollout(RolloutOptions),
    /// Keep a service's directory on this node the same as on the others
    ///
    /// Run this on each node that has the service. DIRECTORY becomes the local copy of the share NAME. With --adopt, the
    /// first node's files become the first deploy, and you change them with 'pmxcfs deploy'. Without it, a new share
    /// follows the directory /etc/pve/NAME; point the service at DIRECTORY first. This command waits for the node's first
    /// turn, and changes nothing if that fails. Run it again to change the options.
    Share(ShareOptions),
    /// Roll a directory out to a share, as one change
    ///
    /// Takes DIRECTORY with its modes, owners and symbolic links; its own owner becomes root. Its file .pmxcfs-deploy can
    /// set modes, and exclude paths that belong to each host. Lists the changes on all nodes, asks before it destroys
    /// anything, and runs the service's check if this node shares it. Then the nodes take turns. If one fails, all roll
    /// back to the last good deploy, even if this command is interrupted. 'pmxcfs deploys' lists and undoes deploys.
    #[command(after_long_help = AFTER_DEPLOY)]
    Deploy(DeployOptions),
    /// List the deploys of a share, and compare, fetch or undo one
    #[command(
        args_conflicts_with_subcommands = true,
        after_long_help = AFTER_DEPLOYS,
        subcommand_negates_reqs = true,
        disable_help_subcommand = true
    )]
    Deploys(DeploysOptions),
    /// Show the shared services on all nodes, wait for a rollout, or retry one
    #[command(
        args_conflicts_with_subcommands = true,
        after_long_help = AFTER_SHARES,
        disable_help_subcommand = true
    )]
    Shares {
        /// Print the list as JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        mount: Mountpoint,
        #[command(subcommand)]
        action: Option<SharesAction>,
    },
    /// Let this node continue without the changes that it may have missed
    ///
    /// A node that has quorum without most of the other daemons, as with a QDevice, stays read-only until it reconnects to
    /// them, unless it knows that it was writable last. 'pvecm status' names the nodes that it waits for. Start those if you
    /// can. Otherwise, this command makes the node writable with the files that it has: a removed user may be back, a held
    /// lock is granted again, and HA starts guests from their old files. The changes of both sides are merged when the nodes
    /// reconnect. No votes are changed. While /etc/pve/priv/prefer-availability exists, no node of the cluster waits.
    #[command(after_long_help = STOP_WAITING_CODES)]
    StopWaiting {
        #[command(flatten)]
        mount: Mountpoint,
        /// Run-time directory of the daemon
        #[arg(long, value_name = "DIR", default_value = runtime::USUAL)]
        runtime_dir: PathBuf,
    },
    /// Stop sharing a service on this node; its local copy and the service stay as they are
    Unshare {
        /// Name of the share
        #[arg(value_parser = service_name)]
        name: String,
        #[command(flatten)]
        mount: Mountpoint,
    },
}

/// Arguments of [`Command::Watch`].
#[derive(Args, Clone, Debug)]
pub(super) struct WatchOptions {
    /// Files, or directories with all that is below them
    #[arg(value_name = "PATH", required = true)]
    pub(super) paths: Vec<OsString>,
    /// Print one JSON object per line; a command gets these as its input
    #[arg(long)]
    pub(super) json: bool,
    /// Begin with the existing files; a command runs once at the start
    #[arg(long)]
    pub(super) initial: bool,
    #[command(flatten)]
    pub(super) mount: Mountpoint,
    /// Run-time directory of the daemon
    #[arg(long, value_name = "DIR", default_value = runtime::USUAL)]
    pub(super) runtime_dir: PathBuf,
    /// Run this after each burst of changes, and again after the second of the last save if it started within that
    /// second. Its input has the paths, each with a NUL at its end
    #[arg(value_name = "COMMAND", last = true)]
    pub(super) command: Vec<OsString>,
}

/// Arguments of [`Command::Replace`].
#[derive(Args, Clone, Debug)]
pub(super) struct Replace {
    /// Any backup that 'pmxcfs restore' takes, or - for standard input
    pub(super) file: PathBuf,
    /// Replace only this file or directory
    pub(super) path: Option<OsString>,
    /// Delete no file, and move no guest
    #[arg(long)]
    pub(super) keep_newer: bool,
    /// Print the changes without making them
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub(super) yes: bool,
    /// Replace corosync.conf too, under the next config_version
    #[arg(long)]
    pub(super) with_corosync_conf: bool,
    /// Accept files of an archive that would become readable by more users
    #[arg(long)]
    pub(super) any_mode: bool,
    #[command(flatten)]
    pub(super) mount: Mountpoint,
    #[command(flatten)]
    pub(super) database: Named,
    #[command(flatten)]
    pub(super) place: Place,
    #[command(flatten)]
    pub(super) loss: AllowLoss,
    #[command(flatten)]
    pub(super) retired: RetiredKeys,
}
