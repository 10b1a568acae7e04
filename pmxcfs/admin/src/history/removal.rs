//! Finds the changes that have removed a directory.

use pmxcfs_store::history::{Event, Kind, ListedVersion, Origin};

/// The removals of one command lie at most so many seconds apart.
const PAUSE_MAX: u32 = 10;

/// The removals to undo, oldest first, among the `changes` in a directory that is gone.
///
/// If one command has removed the directory with its files, what was deleted earlier stays deleted. Otherwise it was
/// emptied first, which can take any time, so all deletions since its last other change count; and if its last file was
/// moved out, the moves too. The command `stepwise` removes only one entry at a time, however quickly.
pub(super) fn removals<'a, 'b>(
    changes: &'b [&'a ListedVersion],
    stepwise: &[u8],
) -> &'b [&'a ListedVersion] {
    let last = |with_moves: bool| {
        let other = changes.iter().rposition(|it| {
            let is_removal = matches!(&it.entry.record.event, Event::Removed { to } if with_moves || to.is_none());
            !is_removal || it.origin != Origin::Own || it.entry.kind == Kind::Gap
        });
        &changes[other.map_or(0, |at| at + 1)..]
    };
    let all = last(false);
    if !all.is_empty() && all.iter().all(|it| it.entry.is_directory()) {
        return last(true);
    }
    let is_close = |one: &&ListedVersion, next: &&ListedVersion| {
        one.entry.record.time.abs_diff(next.entry.record.time) <= PAUSE_MAX
    };
    let run = all.chunk_by(is_close).next_back().unwrap_or_default();
    let last_file = run.iter().rfind(|it| !it.entry.is_directory());
    let is_recursive = last_file.zip(run.last()).is_some_and(|(file, dir)| {
        let author = dir.entry.record.author;
        author == file.entry.record.author && author.is_none_or(|it| it.command() != stepwise)
    });
    if is_recursive { run } else { all }
}
