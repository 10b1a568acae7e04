//! Turns `--at TIME` and `--before VERSION` into a version of the tree.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use jiff::{Timestamp, tz::TimeZone};
use pmxcfs_client::clock;
use pmxcfs_core::memdb::GuestPath;
use pmxcfs_store::history::{Kind, Origin, UnresolvedTime, forget::is_covered};

use super::{
    listing::{is_of_editor, is_temporary},
    past::Past,
    reader::Reader,
};
use crate::{
    rollback::is_restored,
    time::{self, utc},
};

/// The moment to which a restore goes back.
#[derive(Clone, Copy, Debug)]
pub enum Moment<'a> {
    /// A time, as the user has typed it.
    At(&'a str),
    /// Just before the change with this version.
    Before(u64),
}

/// The search for a time begins with about so many changes.
const FIRST_SEARCH: u64 = 16;
const REPLACED: &str = "a tree that was replaced since; 'pmxcfs history restore FILE VERSION' takes \
    single files from it, and 'pmxcfs replace' a backup";

/// The version of the tree to which `path` goes back, and the history since.
pub(super) fn find(reader: &Reader, path: &[u8], to: Moment<'_>) -> Result<(Past, u64)> {
    let since = |version| reader.to_undo(path, version);
    let text = match to {
        Moment::At(text) => text,
        Moment::Before(version) => {
            let past = since(version.saturating_sub(1))?;
            return before(&past, version).map(|version| (past, version));
        }
    };
    let now = Timestamp::from_second(clock::unix_seconds_u32().into())?;
    let time = time::parse(text, &now.to_zoned_datetime(TimeZone::system()))?;
    let shown = utc(time);
    let past = reader.last(b"", FIRST_SEARCH, |past| {
        at(past, path, time).is_ok_and(|version| version >= past.since)
    })?;
    let earlier = || reader.elsewhere(0, past.timeline.start);
    match at(&past, path, time) {
        Ok(version) if past.since == 0 && past.is_whole => Ok((past, version)),
        Ok(version) => Ok((since(version)?, version)),
        Err(UnresolvedTime::TooEarly(None)) => {
            bail!("there is no history of this tree; {}", earlier())
        }
        Err(UnresolvedTime::TooEarly(Some(first))) => bail!(
            "the history of this tree begins at {}, after {shown}; \
             name a version with --before, {}",
            utc(first),
            earlier()
        ),
        Err(UnresolvedTime::InHole(since, until)) => bail!(
            "the history lacks the changes around {shown}, \
             between versions {since} and {until}; {}",
            reader.elsewhere(since, until)
        ),
        Err(UnresolvedTime::Disputed(first, last)) => bail!(
            "the clocks disagree on which of the versions from {first} to {last} came before {shown}; \
             choose one in 'pmxcfs history', and name it with --before"
        ),
        Err(UnresolvedTime::Replaced) => bail!("at {shown} there was {REPLACED}"),
    }
}

/// The version at `time`. A disputed time does not matter if the restore would not undo that change. So after a dispute
/// this tries again with the changes that any restore could undo, and then with those in `path`. It narrows step by
/// step, because more known times rule out more holes of the history.
fn at(past: &Past, path: &[u8], time: u32) -> Result<u64, UnresolvedTime> {
    let mut found = past.timeline.version_at(time);
    for scope in [&[], path] {
        if let Err(UnresolvedTime::Disputed(..)) = found {
            match past.timeline.version_by(time, &changes(past, scope)) {
                Err(UnresolvedTime::InHole(..)) => {}
                better => found = better,
            }
        }
    }
    found
}

/// The versions of all changes that a restore of `scope` could undo.
fn changes(past: &Past, scope: &[u8]) -> Vec<u64> {
    let timeline = &past.timeline;
    let guest = |path: &[u8]| GuestPath::parse(path).map(|guest| guest.id);
    // A guest that was ever in the directory may have been elsewhere at that time.
    let inside = timeline.lines.keys().filter(|path| is_covered(path, scope));
    let guests: BTreeSet<u32> = inside.filter_map(|path| guest(path)).collect();
    let lines = timeline.lines.iter().filter(|(path, line)| {
        let is_inside =
            is_covered(path, scope) || guest(path).is_some_and(|id| guests.contains(&id));
        is_inside && is_restored(path) && (*path == scope || !is_of_editor(path, line))
    });
    let changes = lines.flat_map(|(_, line)| {
        let mut is_passing = false;
        // Skip the only version of a temporary file, and the removal that follows it.
        line.changes().filter(move |entry| {
            let was_passing = is_passing;
            is_passing = timeline.in_cluster && is_temporary(line, &entry.record);
            !is_passing && !was_passing
        })
    });
    let versions = changes.flat_map(|entry| match entry.kind {
        Kind::Gap => [entry.record.version, entry.until],
        Kind::Version | Kind::Creation => [entry.record.version; 2],
    });
    versions.collect()
}

fn before(past: &Past, version: u64) -> Result<u64> {
    let all = past.timeline.lines.values().flat_map(|line| &line.listed);
    let all = || all.clone().filter(|listed| listed.entry.kind != Kind::Gap);
    let named = all().filter(|listed| listed.entry.record.version == version);
    let origin = named.map(|listed| listed.origin).min();
    if origin == Some(Origin::Other) && version > past.timeline.start {
        bail!("version {version} is of {REPLACED}");
    }
    let own = all().filter(|listed| listed.origin == Origin::Own);
    let last = own.map(|listed| listed.entry.record.version).max();
    if version > last.unwrap_or(0).max(past.tree.root().version) {
        bail!("there is no change with version {version} or later; 'pmxcfs history' lists them");
    }
    Ok(version.saturating_sub(1))
}
