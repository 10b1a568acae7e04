//! `pmxcfs conflicts`: its arguments and its output.

use std::{
    ffi::OsString,
    io::{self, Write},
    path::PathBuf,
};

use anyhow::Result;
use clap::{Subcommand, ValueEnum};
use corosync_os::text;
use pmxcfs_admin::conflicts::{self, Conflict, Merge, Take};

use super::{
    options::{Mountpoint, RetiredKeys},
    print,
};

/// What to do with conflicts.
#[derive(Clone, Debug, Subcommand)]
pub(super) enum ConflictAction {
    /// Show what the offline version would change, as a unified diff
    Show {
        /// ID in the list, or path of a file or directory in the tree [default: all]
        #[arg(value_name = "ID|PATH")]
        conflicts: Vec<OsString>,
        #[command(flatten)]
        mount: Mountpoint,
        /// Print JSON
        #[arg(long)]
        json: bool,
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
        #[command(flatten)]
        mount: Mountpoint,
        #[command(flatten)]
        retired: RetiredKeys,
    },
    /// Combine both sides of a conflict, if their edits do not clash
    ///
    /// Files of Proxmox VE are combined by sections and keys, others by lines. Shows the result as a unified diff
    /// against the cluster's version, and asks before it is written. The history must have the version that both
    /// sides have edited. Check that the settings make sense together.
    Merge {
        /// ID in the list, or path of a file or directory in the tree
        #[arg(value_name = "ID|PATH", required = true)]
        conflicts: Vec<OsString>,
        /// Print the changes without making them
        #[arg(long)]
        dry_run: bool,
        /// Skip the confirmation prompt
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        mount: Mountpoint,
        /// Database whose history is searched, or its directory [default: /var/lib/pve-cluster/config.db]
        #[arg(long, value_name = "FILE")]
        database: Option<PathBuf>,
    },
}

/// A side of a conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Side {
    /// Keep what the cluster has, and discard the offline change
    Cluster,
    /// Apply the offline change
    Offline,
}

pub(super) fn run(action: &ConflictAction, out: &mut dyn Write) -> Result<()> {
    match action {
        ConflictAction::Show {
            conflicts,
            mount,
            json,
        } => {
            let mut diff = Vec::new();
            let shown = conflicts::show(&mount.mountpoint, conflicts, &mut diff);
            // What was shown before an error is still of use to a person.
            if shown.is_ok() || !json {
                print::diff(&diff, *json, out)?;
            }
            shown
        }
        ConflictAction::Take {
            side,
            conflicts,
            all: _,
            yes,
            mount,
            retired,
        } => {
            let request = Take {
                names: conflicts,
                side: match side {
                    Side::Cluster => conflicts::Side::Cluster,
                    Side::Offline => conflicts::Side::Offline,
                },
                is_confirmed: *yes,
                with_retired_keys: retired.with_retired_keys,
            };
            conflicts::take(&mount.mountpoint, request, out)
        }
        ConflictAction::Merge {
            conflicts,
            dry_run,
            yes,
            mount,
            database,
        } => {
            let request = Merge {
                names: conflicts,
                mountpoint: &mount.mountpoint,
                database: database.as_deref(),
                is_dry: *dry_run,
                is_confirmed: *yes,
            };
            conflicts::merge(request, out)
        }
    }
}

pub(super) fn print_list(conflicts: &[Conflict], is_json: bool, out: &mut dyn Write) -> Result<()> {
    if is_json {
        let objects: Vec<_> = conflicts.iter().map(Conflict::json).collect();
        return Ok(writeln!(out, "[{}]", objects.join(",\n "))?);
    }
    if conflicts.is_empty() {
        return Ok(writeln!(out, "no conflicts")?);
    }
    let head = ["id", "time", "node", "change", "path", "reason"].map(str::to_owned);
    let rows: Vec<_> = [head]
        .into_iter()
        .chain(conflicts.iter().map(Conflict::row))
        .collect();
    // One very long path must not widen all lines. A table would wrap it, so it shares a cell with the reason.
    let widths = rows.iter().map(|[.., path, _]| path.chars().count());
    let width = widths.max().unwrap_or(0).min(60);
    let rows = rows
        .into_iter()
        .map(|[id, time, node, change, path, reason]| {
            [id, time, node, change, format!("{path:width$}  {reason}")]
        });
    write!(out, "{}", text::table(rows, &[]))?;
    let advice = "'pmxcfs conflicts show ID' compares; 'pmxcfs conflicts take cluster ID', 'take offline \
                  ID' or 'merge ID' resolves\n";
    Ok(text::write(&mut io::stderr(), advice)?)
}
