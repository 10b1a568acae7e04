//! `pmxcfs history`: its arguments and its output.

use std::{ffi::OsString, io::Write};

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use corosync_os::text;
use pmxcfs_admin::history::{self, FileHistory, Forget, Moment, Rewind, Selection, Table};
use pmxcfs_client::mount::confirm;

use super::{
    options::{Mountpoint, Named, RetiredKeys},
    print,
};

/// What to do with earlier versions of a file.
#[derive(Clone, Debug, Subcommand)]
pub(super) enum HistoryAction {
    /// Print a version of a file
    Show {
        /// Path in the tree
        path: OsString,
        /// Its number in the list
        version: String,
        #[command(flatten)]
        database: Named,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show what has changed since a version, as a unified diff
    Diff {
        /// Path in the tree
        path: OsString,
        /// Its number in the list [default: the last one before the current]
        version: Option<String>,
        #[command(flatten)]
        database: Named,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Roll back a file or a directory in the mounted tree
    ///
    /// These are changes like any others: they need quorum, reach all nodes, and can be undone the same
    /// way. Newer files stay, and guests stay on their nodes, unless you add --delete. corosync.conf is
    /// checked, and gets the next config_version. A file whose state at that point is unknown is neither
    /// written nor deleted, and the command fails.
    Restore(Restore),
    /// Delete the earlier versions that contain a secret, or those of a path, on all nodes
    ///
    /// With --stdin, every version that contains the text is deleted, and the current files and backups that have it are
    /// named. With a path, its versions are deleted, and those of its temporary files, the copies of editors and its resolved
    /// conflicts; other files are not searched. Each node also clears the unused parts of its database. Fails if nothing
    /// is found, if a current file or a backup has the secret, or if a node has not confirmed. A node that is offline forgets when it returns.
    Forget {
        /// File or directory
        #[arg(required_unless_present = "stdin", conflicts_with = "stdin")]
        path: Option<OsString>,
        /// Read the secret from standard input, and search all files for it
        #[arg(long)]
        stdin: bool,
        /// Skip the confirmation prompt
        #[arg(long)]
        yes: bool,
        /// Print what would be deleted, without deleting it
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        mount: Mountpoint,
        #[command(flatten)]
        database: Named,
    },
}

/// Arguments of [`HistoryAction::Restore`].
#[derive(Args, Clone, Debug)]
pub(super) struct Restore {
    /// File or directory
    path: OsString,
    /// Number of a version of the file in the list
    version: Option<String>,
    /// Roll back to a time: '10 minutes ago', '14:30', 'yesterday 9am', '2026-12-23 14:30'; local time,
    /// unless it ends in Z, UTC or an offset such as +0100
    #[arg(long, value_name = "TIME", conflicts_with = "before")]
    at: Option<String>,
    /// Roll back to just before the change with this number in the list
    #[arg(long, value_name = "VERSION")]
    before: Option<u64>,
    /// Print the changes without making them
    #[arg(long)]
    dry_run: bool,
    /// Delete newer files, and move guests back to their nodes
    #[arg(long)]
    delete: bool,
    /// Skip the confirmation prompt of --delete
    #[arg(long)]
    yes: bool,
    /// With the whole tree, roll corosync.conf back too
    #[arg(long)]
    with_corosync_conf: bool,
    #[command(flatten)]
    mount: Mountpoint,
    #[command(flatten)]
    database: Named,
    #[command(flatten)]
    retired: RetiredKeys,
}

impl HistoryAction {
    /// The database whose history it uses.
    pub(super) fn database(&self) -> &Named {
        match self {
            Self::Show { database, .. }
            | Self::Diff { database, .. }
            | Self::Restore(Restore { database, .. })
            | Self::Forget { database, .. } => database,
        }
    }
}

pub(super) fn list(selection: Selection<'_>, is_json: bool, out: &mut dyn Write) -> Result<()> {
    match is_json {
        true => print::document(&serde_json::to_value(selection.changes()?)?, out),
        false => print_table(&selection.table()?, out),
    }
}

/// Prints the rows below their heading.
fn print_table(Table { rows, hole }: &Table, out: &mut dyn Write) -> Result<()> {
    let head = ["version", "time", "node", "user", "command", "size", ""].map(str::to_owned);
    let rows = std::iter::once(&head).chain(rows);
    write!(out, "{}", text::table(rows, &[0, 5]))?;
    out.flush()?;
    if let Some((since, until)) = hole {
        eprintln!("this list may lack changes between versions {since} and {until}");
    }
    Ok(())
}

pub(super) fn run(action: &HistoryAction, out: &mut dyn Write) -> Result<()> {
    let database = action.database().path();
    match action {
        HistoryAction::Show {
            path,
            version,
            json,
            ..
        } => print::content(
            &FileHistory::read(database, path)?.content(version)?,
            *json,
            out,
        ),
        HistoryAction::Diff {
            path,
            version,
            json,
            ..
        } => {
            let diff = FileHistory::read(database, path)?.diff(version.as_deref())?;
            print::diff(&diff, *json, out)
        }
        HistoryAction::Restore(args) => match (&args.version, &args.at, args.before) {
            (Some(version), None, None) => restore_version(args, version, out),
            (None, Some(time), _) => rewind(args, Moment::At(time), out),
            (None, None, Some(version)) => rewind(args, Moment::Before(version), out),
            _ => bail!(
                "name one of a version, --at TIME and --before VERSION; 'pmxcfs history' lists them"
            ),
        },
        HistoryAction::Forget {
            path,
            yes,
            dry_run,
            mount,
            ..
        } => {
            // First, so that the nodes also erase what their databases still have of those revisions.
            let is_confirmed = match path {
                Some(path) => {
                    pmxcfs_shares::forget_revisions(&mount.mountpoint, path, *dry_run, *yes, out)?
                }
                None => *yes,
            };
            let request = Forget {
                path: path.as_deref(),
                mountpoint: &mount.mountpoint,
                database,
                is_dry: *dry_run,
                is_confirmed,
            };
            history::forget(request, out)
        }
    }
}

fn restore_version(args: &Restore, version: &str, out: &mut dyn Write) -> Result<()> {
    let file = FileHistory::read(args.database.path(), &args.path)?;
    let plan = file.plan(version, &args.mount.mountpoint)?;
    match args.dry_run {
        true => write!(out, "{}", plan.preview()?)?,
        false => writeln!(out, "{}", plan.apply()?)?,
    }
    Ok(())
}

fn rewind(args: &Restore, to: Moment<'_>, out: &mut dyn Write) -> Result<()> {
    let plan = history::plan_rewind(Rewind {
        path: &args.path,
        to,
        mountpoint: &args.mount.mountpoint,
        database: args.database.path(),
        is_dry: args.dry_run,
        deletes: args.delete,
        with_conf: args.with_corosync_conf,
        with_retired_keys: args.retired.with_retired_keys,
    })?;
    eprintln!("going back to version {}", plan.version);
    if plan.show(out)? {
        if args.delete && !args.yes {
            confirm("This also deletes newer files, and moves guests back. Continue?")?;
        }
        writeln!(out, "{}", plan.apply()?)?;
    }
    plan.check_complete()
}
