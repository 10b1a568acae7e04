//! Sets a directory back to an earlier moment.

use std::{collections::BTreeMap, io::Write, path::Path};

use anyhow::{Context as _, Result, bail};
use corosync_os::text::ShellCommand;
use jiff::{Timestamp, tz::TimeZone};

use super::{listing::is_of_editor, past::Past};
use crate::{
    clock,
    daemon::RestoreTo,
    history::{Moment, Record, State},
    memdb::{GuestPath, inside, printable, split},
    merge::{paths::is_status, record::Version},
    tools::{
        mount::{Mount, confirm},
        rollback::{Files, Plan, Scope, is_needed},
        time::{self, utc},
    },
};

pub(super) fn run(
    past: &Past,
    path: &[u8],
    to: &RestoreTo,
    mountpoint: &Path,
    out: &mut dyn Write,
) -> Result<()> {
    let failed = || format!("cannot restore '{}'", printable(path));
    let moment = moment(past, to)?;
    let mount = Mount::open(mountpoint).with_context(failed)?;
    // As with a version of it, a guest is found wherever it is.
    let path = &mount.guest_elsewhere(path)?.unwrap_or(path.to_vec());
    if !past.is_directory(path) && !past.timeline.lines.contains_key(&path[..]) {
        bail!("{}: no such file, and no version of it is kept", failed());
    }
    let scope = Scope {
        path,
        deletes: to.delete,
        with_conf: to.with_corosync_conf,
    };
    let Then {
        files,
        lost,
        unknown,
        temporary,
    } = Then::new(past, moment, path);
    let mut plan = Plan::new(&mount, &files, &scope).with_context(failed)?;
    if to.delete {
        plan.notes.extend(
            unknown
                .iter()
                .map(|it| format!("{} stays: it may be older than its history", printable(it))),
        );
    }
    plan.notes.extend(lost.iter().map(|it| {
        format!(
            "{} stays: its version of that time was not kept",
            printable(it)
        )
    }));
    plan.notes.extend(temporary.iter().map(|it| {
        format!(
            "{} is left out: an editor made and removed it; to get it, restore it by its name",
            printable(it)
        )
    }));
    eprintln!("going back to {}", utc(moment.time()));
    if plan.show(to.dry_run, out)? {
        mount.check_writable().with_context(failed)?;
        if to.delete && !to.yes {
            confirm("This also deletes newer files, and moves guests back. Continue?")?;
        }
        let undo = ShellCommand::new("pmxcfs history restore").arg(mount.at(path));
        let next = past.tree.root().version + 1;
        let undo = undo.words("--delete --before").arg(next.to_string());
        plan.apply(&mount, &format!("go back with {undo}"), out)?;
    }
    let advice = "try the history of another node, or a backup with 'pmxcfs replace'";
    if let Some(gap) = past
        .timeline
        .gaps
        .last()
        .filter(|gap| **gap >= moment.time())
    {
        bail!(
            "files may be missing: this node lacks changes up to {}; {advice}",
            utc(*gap)
        );
    }
    if !lost.is_empty() {
        bail!(
            "{} files were not restored; take their nearest version from 'pmxcfs history FILE'",
            lost.len()
        );
    }
    Ok(())
}

fn moment(past: &Past, to: &RestoreTo) -> Result<Moment> {
    let Some(version) = to.before else {
        let now = Timestamp::from_second(clock::unix_seconds_u32().into())?;
        let text = to.at.as_deref().unwrap_or_default();
        return Ok(Moment::At(time::parse(
            text,
            &now.to_zoned_datetime(TimeZone::system()),
        )?));
    };
    let moment = past.timeline.before(version);
    moment.with_context(|| {
        format!("there is no change with version {version} or later; 'pmxcfs history' lists them")
    })
}

/// The tree at a moment. Where the history does not know better, it is as it is today.
#[derive(Default)]
struct Then<'a> {
    files: Files,
    /// Files in the chosen directory whose version was left out.
    lost: Vec<&'a [u8]>,
    /// Those that may not have existed.
    unknown: Vec<&'a [u8]>,
    /// Those that an editor had for a while.
    temporary: Vec<&'a [u8]>,
}

impl<'a> Then<'a> {
    fn new(past: &'a Past, moment: Moment, dir: &[u8]) -> Self {
        let mut then = Self::default();
        // If the log lacks a removal, a guest is in two places: the later one counts.
        let mut guests = BTreeMap::new();
        for (path, line) in &past.timeline.lines {
            let state = line.at(moment);
            let version = match (state, past.tree.file(path)) {
                (State::Absent, _) => continue,
                (state, None) if is_of_editor(path, line) && &path[..] != dir => {
                    let was_there = state != State::Unknown && inside(path, dir).is_some();
                    then.temporary.extend(was_there.then_some(&path[..]));
                    continue;
                }
                _ if path.ends_with(b"/") => Version::Directory,
                (State::Present(record), _) => {
                    Version::File(record.event.content().cloned().unwrap_or_default())
                }
                // It changes all the time, and any version will do.
                (State::Lost, None) if is_needed(path) => {
                    let mut versions = line.entries.iter().rev();
                    let last = versions.find_map(|entry| entry.record.event.content());
                    Version::File(last.cloned().unwrap_or_default())
                }
                (_, today) => {
                    if inside(path, dir).is_some() && !is_status(path) {
                        match state {
                            State::Lost => then.lost.push(path),
                            _ => then.unknown.extend(today.as_ref().map(|_| &path[..])),
                        }
                    }
                    let Some(today) = today else { continue };
                    Version::File(today)
                }
            };
            if let Some(guest) = GuestPath::parse(path).filter(|_| version != Version::Directory) {
                let rank = |record: &Record| (record.time, record.version);
                let new = (
                    if let State::Present(it) = state {
                        Some(rank(it))
                    } else {
                        None
                    },
                    &path[..],
                );
                let known = guests.entry(guest.id).or_insert(new);
                if new < *known {
                    continue;
                }
                then.files.remove(std::mem::replace(known, new).1);
            }
            then.files
                .insert(path.strip_suffix(b"/").unwrap_or(path).to_vec(), version);
        }
        then.add_directories(past);
        then
    }

    /// Adds the directories that are older than the history, and all that lead to a file.
    fn add_directories(&mut self, past: &Past) {
        let dirs = past.tree.entries().values().filter(|entry| entry.is_dir());
        let dirs = dirs.filter_map(|entry| past.tree.path_of(entry.inode));
        let is_unrecorded = |dir: &Vec<u8>| {
            !past
                .timeline
                .lines
                .contains_key(&[dir, &b"/"[..]].concat()[..])
        };
        let mut waiting: Vec<_> = dirs.filter(is_unrecorded).collect();
        waiting.extend(self.files.keys().map(|path| split(path).0.to_vec()));
        while let Some(dir) = waiting.pop() {
            if !dir.is_empty() && !self.files.contains_key(&dir) {
                waiting.push(split(&dir).0.to_vec());
                self.files.insert(dir, Version::Directory);
            }
        }
    }
}
