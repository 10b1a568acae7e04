//! `pmxcfs replace`: makes the mounted tree equal to a database, by ordinary changes.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};
use corosync_os::text::ShellCommand;
use pmxcfs_client::{
    clock,
    mount::{Mount, USUAL, confirm},
    typed_paths::tree_path,
};
use pmxcfs_core::{
    layout::{BACKUP_REQUEST, RULES},
    memdb::{Tree, inside, printable, split},
    merge::record::Version,
};
use pmxcfs_store::{backups::Need, database};

use super::{
    access,
    rollback::{Files, Plan, Scope},
};
use crate::{
    commands::{Reading, Replace},
    database::Database,
};

pub(super) fn run(args: &Replace, reading: &Reading, out: &mut dyn Write) -> Result<()> {
    let failed = || format!("cannot replace the tree with '{}'", args.file.display());
    let mount = Mount::open(&args.mount.mountpoint).with_context(failed)?;
    let typed = args.path.as_deref().unwrap_or_default();
    let need = match !args.keep_newer && tree_path(typed, "", |_| false).is_empty() {
        true => Need::Whole,
        false => Need::Part,
    };
    let backup = Database::backup(Some(&args.file), reading, need);
    // What a damaged backup lacks would be deleted on all nodes.
    let content = backup.whole_content().with_context(failed)?;
    let exists = |path: &[u8]| content.tree.lookup(path).is_some();
    let path = &tree_path(typed, &backup.node, exists);
    if !exists(path) {
        bail!(
            "{}: it has no '{}'; 'pmxcfs ls' lists its files",
            failed(),
            printable(path)
        );
    }
    let is_taken = |file: &[u8]| inside(file, path).is_some();
    let has_rules = content.tree.find(RULES.as_bytes()).is_some();
    let replaces_rules = is_taken(RULES.as_bytes()) && (has_rules || !args.keep_newer);
    let rules = access::read(&args.mount.mountpoint)?;
    content
        .check_secrets(
            args.any_mode,
            (!replaces_rules).then_some(&rules),
            &mount.groups()?,
            is_taken,
        )
        .with_context(failed)?;
    let scope = Scope {
        path,
        deletes: !args.keep_newer,
        with_conf: args.with_corosync_conf,
        with_retired_keys: reading.with_retired_keys,
        knows_rules: content.source.knows_rules(&content.tree),
    };
    let mut plan = Plan::new(&mount, &stored(&content.tree), &scope)?;
    match content.source.is_unpacked() {
        true => plan.notes.extend(content.findings(&backup)),
        // Scripts take all of standard output for the changes.
        false => content.print_findings(&backup, &mut io::stderr())?,
    }
    let choice = plan.loss.check(&content.source, reading.allows_loss);
    if let (true, Err(why)) = (args.dry_run, &choice) {
        plan.notes.push(format!("{why}"));
    }
    if !plan.show(args.dry_run, out)? {
        return Ok(());
    }
    choice.with_context(failed)?;
    mount.check_writable().with_context(failed)?;
    if !args.yes {
        confirm(&format!(
            "This overwrites or deletes what the cluster has at {} paths, on all nodes. Continue?",
            plan.len()
        ))?;
    }
    let copy = back_up(args, &mount).context("cannot keep a copy, so nothing was changed")?;
    let place = mount.guest_elsewhere(path)?;
    let way_back = match copy {
        Some(copy) => undo(args, &mount, &plan, &copy, place.as_ref().unwrap_or(path)).to_string(),
        None => "the newest copy in the backup directory of any node".to_owned(),
    };
    plan.apply(&mount, &format!("go back with {way_back}"), out)
}

/// The command that undoes the replacement of `path`, which is yet to be made. It touches as little else as it can.
fn undo(args: &Replace, mount: &Mount<'_>, plan: &Plan, copy: &Path, path: &[u8]) -> ShellCommand {
    let is_new = |path: &[u8]| !path.is_empty() && !mount.at(path).exists();
    if is_new(path) && !plan.moves_guests {
        return ShellCommand::new("rm -r").arg(mount.at(path));
    }
    let mut path = path;
    while is_new(path) {
        path = split(path).0;
    }
    let command = ShellCommand::new("pmxcfs replace");
    let command = plan.undo_with(command, &args.mount.mountpoint, args.database.path());
    match path {
        [] => command.arg(copy),
        _ => command.arg(copy).arg(mount.at(path)),
    }
}

fn stored(tree: &Tree) -> Files {
    let entries = tree.entries().values();
    entries
        .filter_map(|entry| Some((tree.path_of(entry.inode)?, Version::new(Some(entry)))))
        .collect()
}

/// Has every node keep a copy of its database. Returns this node's, if its database is known.
fn back_up(args: &Replace, mount: &Mount<'_>) -> Result<Option<PathBuf>> {
    // An interrupted run may have left the lock.
    for version in [Version::Absent, Version::Directory, Version::Absent] {
        mount.put(BACKUP_REQUEST.as_bytes(), &version)?;
    }
    mount.sync()?;
    // Other daemons ignore the lock, and returning nodes push automatic copies out, so this node gets another.
    if args.database.path().is_none() && args.mount.mountpoint != Path::new(USUAL) {
        return Ok(None);
    }
    let database = Database::new(args.database.path());
    let copy = database::new_backup(
        &database::backup_folder(&database.path)?,
        clock::unix_seconds(),
    );
    database::copy(&database.path, &copy)?;
    database::rotate_safety_copies(&copy)?;
    Ok(Some(copy))
}
