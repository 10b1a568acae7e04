//! The changes in a directory, or in the whole tree.

use std::ptr;

use anyhow::Result;
use pmxcfs_core::{memdb::split, merge::paths::is_status};
use pmxcfs_store::history::{Event, Kind, ListedVersion, Origin, PathHistory, Record};

use super::{
    file::Versions,
    past::{Change, Past, Row, Table},
    reader::Reader,
};
use crate::rollback::is_needed;

/// Changes by one program form a run, unless it pauses for more than this many seconds.
const PAUSE_MAX: u32 = 2;
/// How many runs the list of recent changes shows.
const RUNS: usize = 20;
/// How many changes are shown of the start and of the end of a long run.
const ENDS: usize = 3;

/// Whether a file has only ever been an editor's temporary file. The name alone does not prove that: the program that
/// wrote the file must also have removed it.
pub(super) fn is_of_editor(path: &[u8], line: &PathHistory) -> bool {
    let name = split(path).1;
    let is_swap = name.starts_with(b".") && (name.ends_with(b".swp") || name.ends_with(b".swx"));
    let is_cleaned_up = |life: &[ListedVersion]| {
        let Some(removal) = life.last().filter(|it| is_removal(it)) else {
            return false;
        };
        let last = &removal.entry.record;
        life.iter().map(|it| &it.entry.record).all(|record| {
            record.node == last.node
                && match record.author.zip(last.author) {
                    Some((writer, remover)) => writer == remover,
                    // The author is unknown for empty files and for changes on other nodes, so go by the time.
                    None => last.time.abs_diff(record.time) <= PAUSE_MAX,
                }
        })
    };
    (name == b"4913" || name.ends_with(b"~") || is_swap)
        && line.listed.split_inclusive(is_removal).all(is_cleaned_up)
}

fn is_removal(it: &ListedVersion) -> bool {
    it.entry.is_removal()
}

/// Whether a record is that of a temporary file which was renamed at once. Its writer leaves such a file out,
/// but another node may record it, without an author.
pub(super) fn is_temporary(line: &PathHistory, record: &Record) -> bool {
    let at = line
        .listed
        .partition_point(|it| it.origin != Origin::Own || it.entry.record.version < record.version);
    let Some([first, next]) = line.listed[at..].first_chunk() else {
        return false;
    };
    let (first, next) = (&first.entry, &next.entry.record);
    record.author.is_none()
        && (first.kind, first.record.version) == (Kind::Creation, record.version)
        && matches!(&next.event, Event::Removed { to: Some(to) } if !to.starts_with(&record.path))
        && next.author.is_some()
        && next.node == record.node
        && next.time.abs_diff(record.time) <= PAUSE_MAX
}

/// The changes in a directory, oldest first, without those that happen all the time or in passing.
pub(super) fn changes<'a>(past: &'a Past, dir: &[u8]) -> Vec<&'a ListedVersion> {
    let lines = past
        .below(dir)
        .filter(|(path, line)| !is_of_editor(path, line));
    // A move is listed at its new place.
    let is_shown = |it: &&ListedVersion| match &it.entry.record.event {
        _ if it.entry.is_erased() => false,
        // Status files are hidden, except for the removal of one that a restore brings back. Users undo from the first
        // change that is shown, which must not be later than that removal.
        _ if is_status(&it.entry.record.path) => is_needed(&it.entry.record.path) && is_removal(it),
        Event::Removed { to: Some(to) } => {
            let line = past.timeline.lines.get(to);
            !line.is_some_and(|line| is_of_editor(to, line))
                && pmxcfs_core::memdb::inside(to, dir).is_none()
        }
        _ => true,
    };
    let mut changes: Vec<_> = lines
        .flat_map(|(_, line)| {
            let listed = line.listed.iter();
            listed.filter(|it| !past.timeline.in_cluster || !is_temporary(line, &it.entry.record))
        })
        .filter(|it| past.is_listed(it) && it.entry.record.version >= past.since)
        .filter(is_shown)
        .collect();
    changes.sort_by_key(|it| it.order());
    changes
}

fn row(past: &Past, it: &ListedVersion) -> Row {
    let record = &it.entry.record;
    past.row(record.version.to_string(), it, Some(&record.path), false)
}

/// A change for programs, with the version number that it has in the list of its file.
pub(super) fn change(past: &Past, it: &ListedVersion) -> Change {
    let record = &it.entry.record;
    let line = past.timeline.lines.get(&record.path);
    let mut twins = line.into_iter().flat_map(|line| &line.listed);
    let is_shared =
        twins.any(|twin| twin.entry.record.version == record.version && !ptr::eq(twin, it));
    let of_file = || {
        let versions = Versions::new(past, &record.path).ok()?.numbered();
        versions.into_iter().find(|version| ptr::eq(version.1, it))
    };
    let number = is_shared.then(of_file).flatten().map(|version| version.0);
    past.change(number.unwrap_or(record.version.to_string()), it)
}

pub(super) fn below(past: &Past, dir: &[u8]) -> Table {
    let rows: Vec<_> = changes(past, dir)
        .into_iter()
        .map(|it| row(past, it))
        .collect();
    Table {
        rows,
        hole: hole(past, dir, 0),
    }
}

/// Where a list of the changes in a directory, from version `first` on, may be incomplete.
fn hole(past: &Past, dir: &[u8], first: u64) -> Option<(u64, u64)> {
    let shown = past.below(dir).filter(|(path, _)| !is_status(path));
    let lines: Vec<_> = shown.map(|(_, line)| line).collect();
    past.timeline.lacks_changes(&lines, first)
}

/// The end of a list that reading further back would not change.
pub(super) fn final_part<'a, 'b>(changes: &'b [&'a ListedVersion]) -> &'b [&'a ListedVersion] {
    let other = changes.iter().rposition(|it| it.origin != Origin::Own);
    &changes[other.map_or(0, |at| at + 1)..]
}

fn is_same_run(one: &&ListedVersion, next: &&ListedVersion) -> bool {
    let is_alike = is_removal(one) == is_removal(next);
    let (one, next) = (&one.entry.record, &next.entry.record);
    is_alike
        && (one.node, one.author) == (next.node, next.author)
        && next.time.abs_diff(one.time) <= PAUSE_MAX
}

/// Reads enough for [`runs`].
pub(super) fn read_runs(reader: &Reader) -> Result<Past> {
    reader.last(b"", RUNS as u64, |past| {
        final_part(&changes(past, b""))
            .chunk_by(is_same_run)
            .count()
            > RUNS
    })
}

/// The last runs of changes, oldest first.
pub(super) fn runs(past: &Past) -> Vec<Vec<&ListedVersion>> {
    let changes = changes(past, b"");
    let runs = changes.chunk_by(is_same_run);
    let mut runs: Vec<_> = runs.rev().take(RUNS).map(<[_]>::to_vec).collect();
    runs.reverse();
    runs
}

/// The last changes. A long run is folded, so that its start stays on the screen.
pub(super) fn recent(past: &Past) -> Table {
    let (mut rows, runs) = (Vec::new(), runs(past));
    let first = runs.iter().flatten().next().filter(|_| runs.len() == RUNS);
    let first = first.map_or(0, |listed| listed.entry.record.version);
    for run in runs {
        let hidden = run.len().saturating_sub(2 * ENDS);
        if hidden <= 1 {
            rows.extend(run.iter().map(|it| row(past, it)));
            continue;
        }
        rows.extend(run[..ENDS].iter().map(|it| row(past, it)));
        let mut folded = Row::default();
        folded[6] = format!("({hidden} more)");
        rows.push(folded);
        rows.extend(run[ENDS + hidden..].iter().map(|it| row(past, it)));
    }
    Table {
        rows,
        hole: hole(past, b"", first),
    }
}
