//! Turns a subcommand into a call of [`pmxcfs_admin`] or [`pmxcfs_shares`], and its result into an exit code.

use std::{ffi::OsStr, io::Write};

use anyhow::{Result, ensure};
use pmxcfs_admin::{
    Consent, Database, access, archive,
    copies::{self, Extent},
    history::Selection,
    host, inspect, jobs, repair, replace, stop_waiting, watch,
};
use pmxcfs_client::{messages::fail, mount::confirm};
use pmxcfs_core::memdb::printable;
use pmxcfs_store::{backups::Need, sweeper::Sweeper};

use super::{
    command::{Command, Replace, WatchOptions},
    conflicts::{self, ConflictAction},
    history::{self, HistoryAction},
    mount_args::{AccessAction, SharesAction},
    output::{Output, is_broken_pipe},
    print, streams,
};

/// Runs a command; returns the exit code of the program.
pub(super) fn run(command: &Command) -> u8 {
    let _sweeper = Sweeper::start();
    // A backup that was not read to its end is none, and a watch has no other end.
    let mut out = Output::new(streams::is_output(command) || matches!(command, Command::Watch(_)));
    let done = streams::check(command).and_then(|()| execute(command, &mut out));
    match done.and_then(|code| Ok(out.flush().map(|()| code)?)) {
        Ok(code) => code,
        Err(error) if is_broken_pipe(&error) && only_shows(command) => 0,
        Err(error) => fail(&error),
    }
}

/// Whether a command has nothing left to do when nobody reads what it says.
fn only_shows(command: &Command) -> bool {
    match command {
        Command::Ls { .. } | Command::Cat { .. } | Command::Watch(_) => true,
        Command::History { action, .. } => matches!(
            action,
            None | Some(HistoryAction::Show { .. } | HistoryAction::Diff { .. })
        ),
        Command::Conflicts { action, .. } => {
            matches!(action, None | Some(ConflictAction::Show { .. }))
        }
        _ => false,
    }
}

#[expect(clippy::too_many_lines, reason = "one short arm for each subcommand")]
fn execute(command: &Command, out: &mut dyn Write) -> Result<u8> {
    match command {
        Command::Check {
            target,
            place,
            json,
        } => {
            let verdict = inspect::check(&place.of(target.path(), Need::Whole))?;
            print::verdict(&verdict, *json, out)?;
            return Ok(verdict.code);
        }
        Command::Repair { target } => repair::run(&Database::new(target.path()), out)?,
        Command::Backup {
            file,
            full,
            keep,
            database,
            place,
        } => {
            let extent = match full {
                true => Extent::Full(keep.map(usize::from)),
                false => Extent::Database,
            };
            let database = place.of(database.path(), Need::Whole);
            copies::backup(&database, file.as_deref(), extent, out)?;
        }
        Command::Restore {
            file,
            any_mode,
            database,
            place,
            loss,
        } => {
            let consent = Consent {
                any_mode: *any_mode,
                allows_loss: loss.allow_loss,
                ..Consent::default()
            };
            let backup = place.of(Some(file), Need::Whole);
            copies::restore(&Database::new(database.path()), &backup, consent, out)?;
        }
        Command::RestoreHost {
            file,
            place,
            any_mode,
            loss,
        } => {
            let consent = Consent {
                any_mode: *any_mode,
                allows_loss: loss.allow_loss,
                ..Consent::default()
            };
            host::restore(&place.of(Some(file), Need::Whole), consent, out)?;
        }
        Command::Ls {
            path,
            recursive,
            database,
            place,
            json,
        } => {
            let database = place.of(database.path(), Need::Anything);
            list(&database, path, *recursive, *json, out)?;
        }
        Command::Cat {
            path,
            database,
            place,
            json,
        } => cat(&place.of(database.path(), Need::Anything), path, *json, out)?,
        Command::History {
            action: Some(action),
            ..
        } => history::run(action, out)?,
        Command::History {
            path,
            all,
            database,
            json,
            action: None,
        } => {
            let selection = Selection {
                database: database.path(),
                path: path.as_deref(),
                lists_all: *all,
            };
            history::list(selection, *json, out)?;
        }
        Command::Export {
            file,
            database,
            place,
        } => archive::export(&place.of(database.path(), Need::Part), file, out)?,
        Command::Import {
            file,
            any_mode,
            database,
            place,
            retired,
        } => {
            let consent = Consent {
                any_mode: *any_mode,
                with_retired_keys: retired.with_retired_keys,
                ..Consent::default()
            };
            let backup = place.of(Some(file), Need::Part);
            archive::import(&Database::new(database.path()), &backup, consent, out)?;
        }
        Command::Conflicts {
            action: Some(action),
            ..
        } => conflicts::run(action, out)?,
        Command::Conflicts {
            json,
            database,
            mount,
            action: None,
        } => {
            let open = pmxcfs_admin::conflicts::list(&mount.mountpoint, database.as_deref())?;
            conflicts::print_list(&open, *json, out)?;
        }
        Command::Replace(args) => replace_tree(args, out)?,
        Command::Watch(args) => watch::run(&watch_options(args.clone()), out)?,
        Command::Access {
            action: Some(action),
            ..
        } => change_access(action)?,
        Command::Access {
            json,
            mount,
            action: None,
        } => {
            let rules = access::list(&mount.mountpoint)?;
            print::rules(&rules, *json, out)?;
            access::warn(&rules, &mount.mountpoint);
        }
        Command::Lock(args) => return jobs::run(&args.request()),
        Command::Locks {
            json,
            mount,
            database,
        } => {
            let locks = jobs::list(&mount.mountpoint, database.as_deref())?;
            print::locks(locks, *json, out)?;
        }
        Command::Rollout(args) => pmxcfs_shares::run(&args.request())?,
        Command::Share(args) => pmxcfs_shares::share(&args.request(), out)?,
        Command::Deploy(args) => return pmxcfs_shares::deploy(&args.request(), out),
        Command::Deploys(args) => {
            let (mountpoint, name, action) = args.request();
            return pmxcfs_shares::deploys(&mountpoint, &name, &action, out);
        }
        Command::Shares {
            json,
            mount,
            action,
        } => {
            let action = action.as_ref().map(SharesAction::request);
            return pmxcfs_shares::shares(&mount.mountpoint, *json, action.as_ref(), out);
        }
        Command::StopWaiting { mount, runtime_dir } => {
            stop_waiting::run(&mount.mountpoint, runtime_dir, out)?
        }
        Command::Unshare { name, mount } => pmxcfs_shares::unshare(&mount.mountpoint, name, out)?,
    }
    Ok(0)
}

fn list(
    database: &Database,
    path: &OsStr,
    is_recursive: bool,
    is_json: bool,
    out: &mut dyn Write,
) -> Result<()> {
    let mut objects = Vec::new();
    inspect::list(database, path, is_recursive, &mut |entry| {
        match is_json {
            true => objects.push(entry.document()),
            false => writeln!(out, "{entry}")?,
        }
        Ok(())
    })?;
    if is_json {
        print::document(&objects.into(), out)?;
    }
    Ok(())
}

fn cat(database: &Database, path: &OsStr, is_json: bool, out: &mut dyn Write) -> Result<()> {
    let file = inspect::read(database, path)?;
    // A program would take a JSON document for the whole file.
    if !(is_json && file.is_cut) {
        print::content(&file.data, is_json, out)?;
    }
    ensure!(
        !file.is_cut,
        "the end of '{}' is lost",
        printable(&file.path)
    );
    Ok(())
}

fn replace_tree(args: &Replace, out: &mut dyn Write) -> Result<()> {
    let plan = replace::plan(replace::Replace {
        file: &args.file,
        place: args.place.from.as_deref(),
        path: args.path.as_deref().unwrap_or_default(),
        mountpoint: &args.mount.mountpoint,
        database: args.database.path(),
        is_dry: args.dry_run,
        keep_newer: args.keep_newer,
        with_conf: args.with_corosync_conf,
        consent: Consent {
            any_mode: args.any_mode,
            allows_loss: args.loss.allow_loss,
            with_retired_keys: args.retired.with_retired_keys,
        },
    })?;
    if !plan.show(out)? {
        return Ok(());
    }
    if !args.yes {
        confirm(&format!(
            "This overwrites or deletes what the cluster has at {} paths, on all nodes. Continue?",
            plan.count()
        ))?;
    }
    Ok(writeln!(out, "{}", plan.apply()?)?)
}

fn watch_options(args: WatchOptions) -> watch::WatchOptions {
    watch::WatchOptions {
        paths: args.paths,
        json: args.json,
        initial: args.initial,
        mountpoint: args.mount.mountpoint,
        runtime_dir: args.runtime_dir,
        command: args.command,
    }
}

fn change_access(action: &AccessAction) -> Result<()> {
    match action {
        AccessAction::Set {
            directory,
            group,
            mode,
            force,
            mount,
        } => access::set(&mount.mountpoint, directory, group, mode, *force),
        AccessAction::Remove { directory, mount } => access::remove(&mount.mountpoint, directory),
    }
}
