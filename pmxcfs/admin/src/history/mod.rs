//! `pmxcfs history`: lists, compares, restores and forgets earlier versions of files.

mod api;
mod file;
mod forget;
mod listing;
mod names;
mod past;
mod point;
mod reader;
mod removal;
mod restore;
mod withheld;

use std::{ffi::OsStr, io::Write};

use anyhow::{Result, bail, ensure};
use pmxcfs_client::mount::Mount;
use pmxcfs_store::history::Changes;
use serde_json::Value;

pub use self::api::{HistoryError, PathHistory};
use self::{file::Versions, past::Past, reader::Reader};
use crate::{
    commands::{HistoryAction, Named, Reading},
    database::Database,
};

pub(super) fn run(
    path: Option<&OsStr>,
    database: &Named,
    action: Option<&HistoryAction>,
    reading: &Reading,
    out: &mut dyn Write,
) -> Result<()> {
    let listing = database.listing;
    let (typed, database) = match action {
        None => (path.unwrap_or_default(), database),
        Some(
            HistoryAction::Show { path, database, .. }
            | HistoryAction::Diff { path, database, .. }
            | HistoryAction::Restore { path, database, .. }
            | HistoryAction::Forget { path, database, .. },
        ) => (path.as_os_str(), database),
    };
    if let Some(HistoryAction::Restore { to, mountpoint, .. }) = action {
        restore::check_member(to, mountpoint)?;
    }
    let mut reader = Reader::open(&Database::new(database.path()))?;
    reader.lists_all = listing.all;
    let found = reader.path(typed);
    let past = match action {
        None if path.is_none() => listing::read_runs(&reader)?,
        Some(HistoryAction::Restore {
            version,
            mountpoint,
            to,
            ..
        }) => match (version.is_empty(), to.at.is_some() || to.before.is_some()) {
            (false, false) => reader.of_file(&found)?,
            (true, true) => {
                let (to, database) = ((to, reading), database.path());
                return restore::run(&reader, &found, to, mountpoint, database, out);
            }
            _ => bail!(
                "name one of a version, --at TIME and --before VERSION; 'pmxcfs history' lists them"
            ),
        },
        // It suggests similar paths.
        Some(HistoryAction::Forget { .. }) => reader.read(None, Changes::All)?,
        Some(_) => reader.of_file(&found)?,
        None => reader.of(&found)?,
    };
    let file = || Versions::new(&past, &found);
    match action {
        None if listing.json => {
            let objects = objects(&past, path.map(|_| &found[..]))?;
            Ok(writeln!(out, "{objects:#}")?)
        }
        None if path.is_none() => listing::recent(&past, out),
        None if past.is_directory(&found) => listing::below(&past, &found, out),
        None => file()?.list(out),
        Some(HistoryAction::Show { version, .. }) => Ok(out.write_all(file()?.content(version)?)?),
        Some(HistoryAction::Diff { version, .. }) => file()?.diff(version.as_deref(), out),
        Some(HistoryAction::Restore {
            version,
            mountpoint,
            to,
            ..
        }) => file()?.restore(version, mountpoint, to.dry_run, out),
        Some(HistoryAction::Forget { yes, mount, .. }) => {
            let options = database.forgetting;
            ensure!(
                options.stdin || !typed.is_empty(),
                "cannot forget: the path is empty"
            );
            forget::run(
                &past,
                &found,
                &Mount::open(&mount.mountpoint)?,
                (options, *yes),
                out,
            )
        }
    }
}

/// A list for scripts, oldest first. Nothing is folded.
fn objects(past: &Past, path: Option<&[u8]>) -> Result<Value> {
    let changes = match path {
        None => listing::runs(past).concat(),
        Some(dir) if past.is_directory(dir) => listing::changes(past, dir),
        Some(file) => {
            let versions = Versions::new(past, file)?.numbered().into_iter();
            return Ok(versions.map(|it| past.object(it.0, it.1)).collect());
        }
    };
    Ok(changes.iter().map(|it| listing::object(past, it)).collect())
}
