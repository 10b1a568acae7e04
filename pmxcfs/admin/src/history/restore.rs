//! Sets a directory back to an earlier version of the tree.
//!
//! Invariant: a file whose state in that version is unknown is neither written nor deleted.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    io::Write,
    path::Path,
};

use anyhow::{Context as _, Result, bail};
use corosync_os::text::ShellCommand;
use pmxcfs_client::mount::Mount;
use pmxcfs_core::{
    layout::RETIRED,
    memdb::{GuestPath, inside, printable, split},
    merge::record::Version,
};
use pmxcfs_store::history::State;

use super::{
    earlier::earlier_contents,
    listing::{is_of_editor, is_temporary},
    past::Past,
    point::{self, Moment},
    reader::Reader,
};
use crate::{
    database::Database,
    rollback::{Files, Plan, Scope, is_needed, is_restored},
};

/// A request to set a directory or file back to a moment.
#[derive(Clone, Copy, Debug)]
pub struct Rewind<'a> {
    /// As the user has typed it.
    pub path: &'a OsStr,
    /// How far back it goes.
    pub to: Moment<'a>,
    /// Where the tree is mounted.
    pub mountpoint: &'a Path,
    /// The database of that mount, if it is not this node's.
    pub database: Option<&'a Path>,
    /// Whether the changes are only shown, which needs no quorum.
    pub is_dry: bool,
    /// Whether newer files are deleted, and guests are moved back.
    pub deletes: bool,
    /// Whether `corosync.conf` goes back with the whole tree.
    pub with_conf: bool,
    /// Whether retired keys may come back.
    pub with_retired_keys: bool,
}

/// The changes that carry out a [`Rewind`]. None has been made yet.
#[derive(Debug)]
pub struct RewindPlan<'a> {
    /// The version of the tree to which it goes back.
    pub version: u64,
    mount: Mount<'a>,
    plan: Plan,
    is_dry: bool,
    /// The start of its errors.
    failed: String,
    undo: String,
    /// Why the result will differ from that version.
    shortfall: Option<String>,
}

impl RewindPlan<'_> {
    /// Writes the changes and their warnings. Returns whether there are any to make.
    ///
    /// # Errors
    /// If they cannot be written, or are to be made while the tree is read-only.
    pub fn show(&self, out: &mut dyn Write) -> Result<bool> {
        let has_work = self.plan.show(self.is_dry, out)?;
        if has_work {
            self.mount.check_writable().context(self.failed.clone())?;
        }
        Ok(has_work)
    }

    /// Makes the changes. Returns the line that counts them and says how to go back.
    ///
    /// # Errors
    /// If the mount does not take one; the earlier ones stay.
    pub fn apply(&self) -> Result<String> {
        self.plan.apply(&self.mount, &self.undo)
    }

    /// Call this last: what is known is restored even if the rest is not.
    ///
    /// # Errors
    /// If the history does not know the state of all files in that version.
    pub fn check_complete(&self) -> Result<()> {
        match &self.shortfall {
            Some(why) => bail!("{why}"),
            None => Ok(()),
        }
    }
}

/// Compares the mounted tree with the history.
///
/// # Errors
/// If the history does not have the path or the moment, or the tree is not mounted. Unless the request is dry, also if
/// the tree is read-only.
pub fn plan_rewind(request: Rewind<'_>) -> Result<RewindPlan<'_>> {
    let Rewind {
        to,
        mountpoint,
        database,
        is_dry,
        ..
    } = request;
    // Before the history is read: until a node is writable, its tree may not be the cluster's.
    if !is_dry && let Ok(mount) = Mount::open(mountpoint) {
        mount.check_writable().context("cannot restore")?;
    }
    let reader = &Reader::open(Database::new(database))?;
    let path = &reader.path(request.path)[..];
    let failed = || match path.is_empty() {
        true => format!("cannot restore '{}'", mountpoint.display()),
        false => format!("cannot restore '{}'", printable(path)),
    };
    let (past, version) = point::find(reader, path, to)
        .with_context(|| format!("{}, so nothing was changed", failed()))?;
    let mount = Mount::open(mountpoint).with_context(failed)?;
    // A guest is restored on whichever node it is now, as when a single version is restored.
    let path = &mount.guest_elsewhere(path)?.unwrap_or(path.to_vec());
    if !past.is_directory(path) && !past.timeline.lines.contains_key(&path[..]) {
        bail!("{}: no such file, and no version of it is kept", failed());
    }
    let scope = Scope {
        path,
        deletes: request.deletes,
        with_conf: request.with_conf,
        with_retired_keys: request.with_retired_keys,
        history: &earlier_contents(Some(Database::new(database))),
        knows_rules: true,
    };
    let then = Then::new(&past, version, path);
    let mut plan = Plan::new(&mount, &then.files, &scope).with_context(failed)?;
    if matches!(to, Moment::At(_)) && past.timeline.is_last(version) && plan.len() > 0 {
        bail!(
            "{}: the files have changes that the history does not have yet, so nothing was changed; \
             run the command again, or on another node",
            failed()
        );
    }
    let stays = |(path, why): &(&[u8], &str)| format!("{} stays: {why}", printable(path));
    plan.notes.extend(then.unknown.iter().map(stays));
    plan.notes.extend(then.temporary.iter().map(|it| {
        format!(
            "{} is left out: an editor made and removed it; to get it, restore it by its name",
            printable(it)
        )
    }));
    let unknown_range = past.timeline.unknown_range(version);
    let unknown_range = unknown_range.filter(|_| past.is_directory(path));
    let shortfall = shortfall(reader, unknown_range, then.unknown.len(), version);
    plan.is_partial = shortfall.is_some();
    let undo = ShellCommand::new("pmxcfs history restore").arg(mount.at(path));
    let next = past.tree.root().version + 1;
    let undo = undo.words("--delete --before").arg(next.to_string());
    let undo = plan.undo_with(undo, mountpoint, database);
    Ok(RewindPlan {
        version,
        mount,
        plan,
        is_dry,
        failed: failed(),
        undo: format!("go back with {undo}"),
        shortfall,
    })
}

/// Why `version` cannot be restored in full. `unknown_range`: the versions between which the history lacks changes. `unknown`:
/// the number of files whose state in that version is unknown.
fn shortfall(
    reader: &Reader,
    unknown_range: Option<(u64, u64)>,
    unknown: usize,
    version: u64,
) -> Option<String> {
    match unknown_range.map(|(since, until)| (since, until, reader.elsewhere(since, until))) {
        Some((0, start, advice)) => Some(format!(
            "files may be missing: the history begins with version {start}; {advice}"
        )),
        Some((since, until, advice)) => Some(format!(
            "files may be missing: the history lacks changes between versions {since} and {until}; \
             {advice}"
        )),
        None if unknown > 0 => Some(format!(
            "{unknown} files were not restored: their state in version {version} is unknown or was not kept; \
             take their nearest version from 'pmxcfs history FILE'"
        )),
        None => None,
    }
}

/// The tree as it was in an earlier version. A path whose state then is unknown keeps its current state.
#[derive(Default)]
struct Then<'a> {
    files: Files,
    /// Paths in the chosen directory that stay as they are, and why.
    unknown: Vec<(&'a [u8], &'static str)>,
    /// Editors' temporary files in the chosen directory, which are not restored.
    temporary: Vec<&'a [u8]>,
}

impl<'a> Then<'a> {
    fn new(past: &'a Past, version: u64, dir: &[u8]) -> Self {
        let timeline = &past.timeline;
        let lines = timeline.lines.iter().filter(|(_, line)| line.is_own());
        let states: Vec<_> = lines
            .map(|it| (it, timeline.state(it.1, version)))
            .collect();
        // Where each guest was, and those of which that is unknown.
        let (mut places, mut unplaced) = (BTreeMap::new(), BTreeSet::new());
        for ((path, _), state) in &states {
            match (GuestPath::parse(path), state) {
                (None, _) | (_, State::Absent) => {}
                // If the log lacks a removal, a guest is in two places: the later one counts.
                (Some(guest), State::Present(it)) => {
                    let place = places.entry(guest.id).or_insert((it.version, *path));
                    *place = (it.version, *path).max(*place);
                }
                (Some(guest), _) => drop(unplaced.insert(guest.id)),
            }
        }
        let mut then = Self::default();
        for ((path, line), state) in states {
            let name = path.strip_suffix(b"/").unwrap_or(path);
            let is_dir = name.len() < path.len();
            let today = past.tree.find(name).filter(|it| it.is_dir() == is_dir);
            let today = today.map(|entry| Version::new(Some(entry)));
            let guest = GuestPath::parse(path).map(|guest| guest.id);
            let is_inside = inside(name, dir).is_some();
            let state = match (state, guest.and_then(|id| places.get(&id))) {
                (_, Some((_, place))) if *place != path => State::Absent,
                (State::Absent, _)
                    if today.is_some() && guest.is_some_and(|id| unplaced.contains(&id)) =>
                {
                    State::Unknown
                }
                (state, _) => state,
            };
            let wanted = match (state, today) {
                (State::Absent, _) => continue,
                (State::Present(it), None)
                    if timeline.in_cluster && guest.is_none() && is_temporary(line, it) =>
                {
                    continue;
                }
                (state, None) if is_of_editor(path, line) && name != dir => {
                    let was_there = state != State::Unknown && is_inside;
                    then.temporary.extend(was_there.then_some(name));
                    continue;
                }
                (State::Present(_), _) if is_dir => Version::Directory,
                (State::Present(record), _) => {
                    Version::File(record.event.content().cloned().unwrap_or_default())
                }
                // A required status file changes all the time, so any version of it will do.
                (_, None) if is_needed(path) && timeline.unknown_range(version).is_none() => {
                    Version::File(line.last_content().cloned().unwrap_or_default())
                }
                // Today's would vouch for the keys of that time.
                _ if name == RETIRED.as_bytes() => continue,
                (state, today) => {
                    let why = match state {
                        State::Lost => "its version of that time was not kept",
                        _ => "its state at that time is unknown",
                    };
                    then.unknown
                        .extend((is_inside && is_restored(name)).then_some((name, why)));
                    let Some(today) = today else { continue };
                    // An entry that is known to have had this name in that version takes precedence.
                    then.files.entry(name.to_vec()).or_insert(today);
                    continue;
                }
            };
            then.files.insert(name.to_vec(), wanted);
        }
        then.add_directories();
        then
    }

    /// Adds the directories that lead to a file.
    fn add_directories(&mut self) {
        let mut waiting: Vec<_> = self.files.keys().map(|it| split(it).0.to_vec()).collect();
        while let Some(dir) = waiting.pop() {
            if !dir.is_empty() && !self.files.contains_key(&dir) {
                waiting.push(split(&dir).0.to_vec());
                self.files.insert(dir, Version::Directory);
            }
        }
    }
}
