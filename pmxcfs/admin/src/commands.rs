//! Command-line arguments of the database commands.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use clap::{Arg, ArgAction, ArgMatches, Args, Subcommand, ValueEnum, value_parser};

/// A command on a database, run instead of the daemon.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Check a database or backup by the rules of the daemon
    ///
    /// Changes nothing, and works while the daemon runs. Lists the guests, nodes and keys of this node that a backup
    /// lacks. Exit code 0: good; 2: the daemon starts with
    /// it, but something should be repaired, or a restore needs an option; 3: the daemon rejects it, or the file is not a whole
    /// backup of /etc/pve; 255: the check failed.
    Check {
        /// The database.
        #[command(flatten)]
        target: Target,
    },
    /// Repair a database, keeping a copy
    ///
    /// Asks no questions and loses no entry: entries whose place is unknown are moved to
    /// priv/recovered in the tree. Exits with 0 if the daemon will start. Stop the daemon first.
    Repair {
        /// The database.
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
        /// The database.
        #[command(flatten)]
        database: Named,
    },
    /// Replace a database with a backup
    ///
    /// Takes a database file with the -wal file next to it, a directory that has them, an SQL dump, or a
    /// tar or zip archive of /etc/pve or of the database; also compressed. The backup must be whole.
    /// If an archive has several, or only some files, the command lists them, and --from chooses.
    /// Warns of the guests, nodes and keys that go; the replaced files are kept. Stop the daemon first. A member of a
    /// running cluster gets the cluster's files again when it starts; 'pmxcfs replace' sets the whole
    /// cluster back.
    Restore {
        /// The backup, or - for standard input
        file: PathBuf,
        /// Accept files of an archive that would become readable by more users
        #[arg(long)]
        any_mode: bool,
        /// The database.
        #[command(flatten)]
        database: Named,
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
    },
    /// List a directory of a database
    Ls {
        /// Path in the tree
        #[arg(default_value = "")]
        path: OsString,
        /// List what is in its directories, too
        #[arg(short, long)]
        recursive: bool,
        /// The database.
        #[command(flatten)]
        database: Named,
    },
    /// Print a file of a database
    Cat {
        /// Path in the tree
        path: OsString,
        /// The database.
        #[command(flatten)]
        database: Named,
    },
    /// List changes and earlier versions of files, compare and restore them
    ///
    /// Lists the versions of a file, all changes in a directory, or without a path the recent changes.
    /// Works for removed files and directories, too, and without the daemon. In a cluster, all connected
    /// nodes have the same list; the versions give its order, whatever the clocks say. Of a file that
    /// changes all the time, there are the first 20 versions, then one every ten minutes, and the last
    /// one of each series.
    #[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
    #[command(args = arguments::<Listing>())]
    History {
        /// File or directory
        path: Option<OsString>,
        /// The database.
        #[command(flatten)]
        database: Named,
        /// What to do with a version instead.
        #[command(subcommand)]
        action: Option<HistoryAction>,
    },
    /// Write all files of a database into a tar archive
    ///
    /// Owner, modes and times are those that the mount shows. Works while the daemon runs.
    Export {
        /// Archive to create, compressed if its name ends in .gz or .tgz; or - for standard output
        file: PathBuf,
        /// The database.
        #[command(flatten)]
        database: Named,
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
        /// The database.
        #[command(flatten)]
        database: Named,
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
        /// The mounted tree.
        #[command(flatten)]
        mount: Mountpoint,
        /// What to do with conflicts instead.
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
    /// Users in the group of /etc/pve can watch what they can read.
    Watch(WatchOptions),
}

/// Arguments of [`Command::Watch`].
#[derive(Args, Clone, Debug)]
pub struct WatchOptions {
    /// Files, or directories with all that is below them
    #[arg(value_name = "PATH", required = true)]
    pub paths: Vec<OsString>,
    /// Print one JSON object per line; a command gets these as its input
    #[arg(long)]
    pub json: bool,
    /// Begin with the files that are present; a command runs once at the start
    #[arg(long)]
    pub initial: bool,
    /// The mounted tree.
    #[command(flatten)]
    pub mount: Mountpoint,
    /// Run-time directory of the daemon
    #[arg(long, value_name = "DIR", default_value = "/run/pve-cluster")]
    pub runtime_dir: PathBuf,
    /// Run this after each burst of changes, and again after the second of the last save if it has started within that
    /// second. Its input has the paths, each with a NUL at its end
    #[arg(value_name = "COMMAND", last = true)]
    pub command: Vec<OsString>,
}

/// Arguments of [`Command::Replace`].
#[derive(Args, Clone, Debug)]
pub struct Replace {
    /// Any backup that 'pmxcfs restore' takes, or - for standard input
    pub file: PathBuf,
    /// Replace only this file or directory
    pub path: Option<OsString>,
    /// Delete no file, and move no guest
    #[arg(long)]
    pub keep_newer: bool,
    /// Print the changes without making them
    #[arg(long)]
    pub dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub yes: bool,
    /// Replace corosync.conf too, under the next config_version
    #[arg(long)]
    pub with_corosync_conf: bool,
    /// Accept files of an archive that would become readable by more users
    #[arg(long)]
    pub any_mode: bool,
    /// The mounted tree.
    #[command(flatten)]
    pub mount: Mountpoint,
    /// Its database.
    #[command(flatten)]
    pub database: Named,
}

/// What to do with conflicts.
#[derive(Clone, Debug, Subcommand)]
pub enum ConflictAction {
    /// Show what the offline version would change, as a unified diff
    Show {
        /// ID in the list, or path of a file or directory in the tree [default: all]
        #[arg(value_name = "ID|PATH")]
        conflicts: Vec<OsString>,
        /// The mounted tree.
        #[command(flatten)]
        mount: Mountpoint,
    },
    /// Resolve conflicts by taking one side
    ///
    /// This is a change like any other: it needs quorum and reaches all nodes. 'pmxcfs history' has the
    /// versions that it replaces.
    Take {
        /// The version that stands
        side: Side,
        /// ID in the list, or path of a file or directory in the tree
        #[arg(value_name = "ID|PATH", required_unless_present = "all")]
        conflicts: Vec<OsString>,
        /// Resolve all conflicts
        #[arg(long, conflicts_with = "conflicts")]
        all: bool,
        /// Skip the confirmation prompt before guests are deleted or later changes undone
        #[arg(long)]
        yes: bool,
        /// The mounted tree.
        #[command(flatten)]
        mount: Mountpoint,
    },
}

/// Combine both sides of a conflict, if their edits do not clash
///
/// Files of Proxmox VE are combined by sections and keys, others by lines. Shows the result as a unified diff
/// against the cluster's version, and asks before it is written. The history must have the version that both
/// sides have edited. Check that the settings make sense together.
#[derive(Args, Clone, Debug)]
pub struct MergeConflicts {
    /// ID in the list, or path of a file or directory in the tree
    #[arg(value_name = "ID|PATH", required = true)]
    pub(crate) conflicts: Vec<OsString>,
    /// Print the changes without making them
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) mount: Mountpoint,
    /// Database whose history is searched, or its directory [default: /var/lib/pve-cluster/config.db]
    #[arg(long, value_name = "FILE")]
    pub(crate) database: Option<PathBuf>,
}

impl MergeConflicts {
    /// Adds the subcommand to `conflicts`. [`ConflictAction`] is public, and cannot get a new variant.
    pub fn add_to(command: clap::Command) -> clap::Command {
        match command.get_name() {
            "conflicts" => command.subcommand(Self::augment_args(clap::Command::new("merge"))),
            _ => command,
        }
    }
}

/// A side of a conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Side {
    /// Keep what the cluster has, and discard the offline change
    Cluster,
    /// Apply the offline change
    Offline,
}

/// Option that selects a mount other than the usual one.
#[derive(Args, Clone, Debug)]
pub struct Mountpoint {
    /// Where the tree is mounted
    #[arg(long, value_name = "DIR", default_value = "/etc/pve")]
    pub mountpoint: PathBuf,
}

/// What to do with earlier versions of a file.
#[derive(Clone, Debug, Subcommand)]
pub enum HistoryAction {
    /// Print a version of a file
    Show {
        /// Path in the tree
        path: OsString,
        /// Its number in the list
        version: String,
        /// The database.
        #[command(flatten)]
        database: Named,
    },
    /// Show what has changed since a version, as a unified diff
    Diff {
        /// Path in the tree
        path: OsString,
        /// Its number in the list [default: the last one before the current]
        version: Option<String>,
        /// The database.
        #[command(flatten)]
        database: Named,
    },
    /// Set a file or a directory in the mounted tree back
    ///
    /// These are changes like any others: they need quorum, reach all nodes, and can be undone the same
    /// way. Newer files stay, and guests stay on their nodes, unless you add --delete. corosync.conf is
    /// checked, and gets the next config_version. A file whose state at that point is unknown is neither
    /// written nor deleted, and the command fails.
    Restore {
        /// File or directory
        path: OsString,
        /// Number of a version of the file in the list
        #[arg(default_value = "", hide_default_value = true)]
        version: String,
        /// The moment to go back to instead.
        #[command(flatten)]
        to: RestoreTo,
        /// Where the tree is mounted
        #[arg(long, value_name = "DIR", default_value = "/etc/pve")]
        mountpoint: PathBuf,
        /// The database.
        #[command(flatten)]
        database: Named,
    },
    /// Delete the earlier versions that contain a secret, or those of a path, on all nodes
    ///
    /// With --stdin, every version that contains the text goes, and the current files and backups that have it are
    /// named. With a path, its versions go, and those of its temporary files, the copies of editors and its resolved
    /// conflicts; other files are not searched. Each node also clears the unused parts of its database. Fails if nothing
    /// is found, if a current file or a backup has the secret, or if a node has not confirmed. A node that is offline forgets when it returns.
    #[command(args = arguments::<Forgetting>())]
    Forget {
        /// File or directory
        #[arg(default_value = "", hide_default_value = true)]
        #[arg(required_unless_present = "stdin", conflicts_with = "stdin")]
        path: OsString,
        /// Skip the confirmation prompt
        #[arg(long)]
        yes: bool,
        /// The mounted tree.
        #[command(flatten)]
        mount: Mountpoint,
        /// The database.
        #[command(flatten)]
        database: Named,
    },
}

/// Options of [`HistoryAction::Restore`].
#[derive(Args, Clone, Debug)]
pub struct RestoreTo {
    /// Go back to a time: '10 minutes ago', '14:30', 'yesterday 9am', '2026-12-23 14:30'; local time,
    /// unless it ends in Z, UTC or an offset such as +0100
    #[arg(long, value_name = "TIME", conflicts_with = "before")]
    pub at: Option<String>,
    /// Go back to just before the change with this number in the list
    #[arg(long, value_name = "VERSION")]
    pub before: Option<u64>,
    /// Print the changes without making them
    #[arg(long)]
    pub dry_run: bool,
    /// Delete newer files, and move guests back to their nodes
    #[arg(long)]
    pub delete: bool,
    /// Skip the confirmation prompt of --delete
    #[arg(long)]
    pub yes: bool,
    /// With the whole tree, roll corosync.conf back too
    #[arg(long)]
    pub with_corosync_conf: bool,
}

/// Option that selects a database other than the one of this node.
#[derive(Args, Clone, Debug)]
pub struct Named {
    /// Database file or its directory. Commands that only read it also take a backup, or - for standard
    /// input [default: /var/lib/pve-cluster/config.db]
    #[arg(long, value_name = "FILE")]
    database: Option<PathBuf>,
    /// The variants of [`Command`] cannot get new fields.
    #[arg(skip)]
    pub listing: Listing,
    #[arg(skip)]
    pub forgetting: Forgetting,
}

/// Options of [`HistoryAction::Forget`].
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Forgetting {
    /// Read the secret from standard input, and search all files for it
    #[arg(long)]
    pub(crate) stdin: bool,
    /// Print what would be deleted, without deleting it
    #[arg(long)]
    pub(crate) dry_run: bool,
}

/// Options for the lists of [`Command::History`].
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Listing {
    /// Also list this node's versions that are not the cluster's: from before it joined, or made offline
    #[arg(long)]
    pub(crate) all: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// The options of `T`, for a variant that cannot get them as fields.
fn arguments<T: Args>() -> Vec<Arg> {
    let command = T::augment_args(clap::Command::new("history"));
    command.get_arguments().cloned().collect()
}

/// Options of the commands that read a backup; the variants of [`Command`] cannot get new fields.
#[derive(Clone, Debug, Default)]
pub struct Reading {
    /// The place in an archive.
    pub(crate) from: Option<OsString>,
    /// `--any-mode` of `restore-host`.
    pub(crate) any_mode: bool,
    pub(crate) allows_loss: bool,
    /// Also of `history restore` and `conflicts take`.
    pub(crate) with_retired_keys: bool,
}

impl Reading {
    pub fn add_to(command: clap::Command) -> clap::Command {
        let from = Arg::new("from").long("from").value_name("PLACE");
        let from = from.value_parser(value_parser!(OsString)).help(
            "Take this database, directory or inner archive of an archive; '.' is its top directory",
        );
        let any_mode = Arg::new("any_mode").long("any-mode");
        let any_mode = any_mode
            .action(ArgAction::SetTrue)
            .help("Accept files of an archive that would become readable by more users");
        let allow_loss = Arg::new("allow_loss").long("allow-loss");
        let allow_loss = allow_loss
            .action(ArgAction::SetTrue)
            .help("Accept an archive that has none of the present keys, VMs or containers");
        let retired = Arg::new("with_retired_keys").long("with-retired-keys");
        let retired = retired
            .action(ArgAction::SetTrue)
            .help("Also bring back keys and join tokens that were retired or revoked");
        match command.get_name() {
            "history" | "conflicts" => command.mut_subcommands(|it| match it.get_name() {
                "restore" | "take" => it.arg(&retired),
                _ => it,
            }),
            "import" => command.args([from, retired]),
            "replace" => command.args([from, allow_loss, retired]),
            "restore-host" => command.args([from, any_mode, allow_loss]),
            "restore" => command.args([from, allow_loss]),
            "backup" | "cat" | "check" | "export" | "ls" => command.arg(from),
            _ => command,
        }
    }

    pub fn from_matches(matches: &ArgMatches) -> Self {
        let last = matches.subcommand().map_or(matches, |(_, below)| below);
        Self {
            with_retired_keys: matches!(last.try_get_one("with_retired_keys"), Ok(Some(true))),
            from: matches.try_get_one("from").ok().flatten().cloned(),
            any_mode: matches!(matches.try_get_one("any_mode"), Ok(Some(true))),
            allows_loss: matches!(matches.try_get_one("allow_loss"), Ok(Some(true))),
        }
    }
}

impl Named {
    /// The selected database.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        self.database.as_deref()
    }
}

/// Like [`Named`], but the database can also be given as an argument.
#[derive(Args, Clone, Debug)]
pub struct Target {
    /// Database file or its directory. 'check' also takes a backup, or - for standard input [default:
    /// /var/lib/pve-cluster/config.db]
    #[arg(conflicts_with = "database")]
    file: Option<PathBuf>,
    #[command(flatten)]
    named: Named,
}

impl Target {
    /// The selected database.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        self.file.as_deref().or(self.named.path())
    }
}
