//! The changes in a directory, or in the whole tree.

use std::io::Write;

use anyhow::Result;

use super::past::{Past, Row};
use crate::{
    history::{Entry, Event, Kind, Line},
    memdb::split,
    merge::paths::is_status,
};

/// Changes of one program belong together unless it pauses for longer, in seconds.
const PAUSE_MAX: u32 = 2;
/// How many such runs are recent.
const RUNS: usize = 20;
/// How many changes are shown of the start and of the end of a long run.
const ENDS: usize = 3;

/// Whether a file was only ever one that an editor keeps while it saves another. The name alone does
/// not tell: the program that wrote it must have removed it too.
pub(super) fn is_of_editor(path: &[u8], line: &Line) -> bool {
    let name = split(path).1;
    let is_swap = name.starts_with(b".") && (name.ends_with(b".swp") || name.ends_with(b".swx"));
    let is_cleaned_up = |life: &[Entry]| {
        let Some(removal) = life.last().filter(|it| is_removal(it)) else {
            return false;
        };
        let last = &removal.record;
        life.iter().map(|it| &it.record).all(|record| {
            record.node == last.node
                && match record.author.zip(last.author) {
                    Some((writer, remover)) => writer == remover,
                    // Programs are not known for empty files, and on other nodes.
                    None => last.time - record.time <= PAUSE_MAX,
                }
        })
    };
    (name == b"4913" || name.ends_with(b"~") || is_swap)
        && line.entries.split_inclusive(is_removal).all(is_cleaned_up)
}

fn is_removal(entry: &Entry) -> bool {
    entry.kind != Kind::Gap && entry.record.event.content().is_none()
}

/// The changes in a directory, oldest first, without those that happen all the time or in passing.
pub(super) fn changes<'a>(past: &'a Past, dir: &[u8]) -> Vec<&'a Entry> {
    let lines = past
        .below(dir)
        .filter(|(path, line)| !is_status(path) && !is_of_editor(path, line));
    // A move is listed at its new place.
    let is_shown = |entry: &&Entry| match &entry.record.event {
        Event::Removed { to: Some(to) } => {
            let line = past.timeline.lines.get(to);
            !line.is_some_and(|line| is_of_editor(to, line))
                && crate::memdb::inside(to, dir).is_none()
        }
        _ => true,
    };
    let mut changes: Vec<_> = lines
        .flat_map(|(_, line)| &line.entries)
        .filter(is_shown)
        .collect();
    changes.sort_by_key(|entry| (entry.record.time, entry.record.version));
    changes
}

pub(super) fn row(past: &Past, entry: &Entry) -> Row {
    let record = &entry.record;
    past.row(record.version.to_string(), entry, Some(&record.path), false)
}

pub(super) fn below(past: &Past, dir: &[u8], out: &mut dyn Write) -> Result<()> {
    let rows: Vec<_> = changes(past, dir)
        .into_iter()
        .map(|it| row(past, it))
        .collect();
    past.print(&rows, out)
}

/// The last changes; a mass of them is folded, so that its start is in view.
pub(super) fn recent(past: &Past, out: &mut dyn Write) -> Result<()> {
    let changes = changes(past, b"");
    let runs = changes.chunk_by(|one, next| {
        let is_alike = is_removal(one) == is_removal(next);
        let (one, next) = (&one.record, &next.record);
        is_alike
            && (one.node, one.author) == (next.node, next.author)
            && next.time - one.time <= PAUSE_MAX
    });
    let runs: Vec<_> = runs.rev().take(RUNS).collect();
    let mut rows = Vec::new();
    for run in runs.into_iter().rev() {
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
    past.print(&rows, out)
}
