//! Turns a set of rows into a tree that loads without problems and contains all of them.
//!
//! The loader reports what is wrong, and each problem is repaired here, until the loader reports
//! none. So there is only one set of rules.

use std::{collections::BTreeSet, sync::Arc};

use pmxcfs_core::memdb::{
    Content, Inode, LoadIssue, LoadProblem, Name, Tree, TreeEntry, printable,
};
use pmxcfs_store::database::{KIND_DIRECTORY, KIND_FILE, StoredRow, StoredRows, VERSION_ROW_NAME};

use super::{
    places::{Known, place_of},
    work::{Work, data},
};

/// Maximum number of passes; repairs can reveal further problems.
const ROUNDS: usize = 10_000;

/// Result of planning a repair.
#[derive(Debug)]
pub(crate) struct Plan {
    /// The tree to store.
    pub tree: Tree,
    /// What was done, one line each; empty if nothing was wrong.
    pub steps: Vec<String>,
}

/// Builds a tree from rows. `lost`: files of a backup that may have been lost here. `node`: name of
/// this node, for entries that belong to no other.
///
/// `None` if that fails, which is not known to happen for any set of rows.
#[must_use]
pub(crate) fn plan(
    stored: &StoredRows,
    lost: &[StoredRow],
    known: &Known,
    node: &str,
) -> Option<Plan> {
    let mut work = take_rows(stored);
    let mut completed = BTreeSet::new();
    for (inode, bytes) in &stored.cut {
        if complete(&mut work, *inode, lost) {
            completed.insert(*inode);
        } else {
            work.record(*inode, format!("its last {bytes} bytes are lost"));
        }
    }
    for row in lost.iter().filter(|row| !completed.contains(&row.inode)) {
        let why = "a backup has it, and it may have been in the damaged pages";
        add_file(&mut work, row, why);
    }
    for row in stored.ignored.iter().filter(|row| row.kind == KIND_FILE) {
        let why = "a newer state, from behind the damaged part of the write-ahead log";
        add_file(&mut work, row, why);
    }
    for _ in 0..ROUNDS {
        let (tree, issues) = work.load();
        if issues.is_empty() {
            let mut tree = tree?;
            let steps = work.steps();
            if !steps.is_empty() {
                // If two trees have the same version, the nodes choose the one with the later time:
                // with time 0, this one loses to an intact tree.
                tree.touch(0);
            }
            return Some(Plan { tree, steps });
        }
        repair(&mut work, &issues, known, node);
    }
    None
}

/// Completes a file whose end is lost, if a backup has the same version of it.
fn complete(work: &mut Work, inode: Inode, lost: &[StoredRow]) -> bool {
    let is_whole = |row: &&StoredRow| {
        let entry = work.entries.get(&inode).filter(|_| row.inode == inode);
        entry.is_some_and(|it| it.version == row.version && row.data.starts_with(&data(it)))
    };
    let Some(whole) = lost.iter().find(is_whole) else {
        return false;
    };
    work.put(whole.entry(Content::File(whole.data.clone())));
    work.record(
        inode,
        "its end was lost: completed from a backup".to_owned(),
    );
    true
}

/// Converts the rows, replacing invalid values.
fn take_rows(stored: &StoredRows) -> Work {
    let parents: BTreeSet<Inode> = stored.rows.iter().map(|row| row.parent).collect();
    let root = stored.version_row();
    let mut work = Work::new(stored.state());
    let version = work.root.version;
    if root.is_none_or(|row| row.version != version) {
        work.record_for_all(format!(
            "the version row was missing or behind: version {version} was derived from the entries"
        ));
    }
    let entries = || stored.rows.iter().filter(|row| row.inode != Inode::ROOT);
    for row in entries() {
        take_row(&mut work, row, parents.contains(&row.inode));
    }
    if let Some(row) = root.filter(|row| *row.name != *VERSION_ROW_NAME) {
        let name = printable(&row.name);
        work.record_for_all(format!("the version row was named '{name}'"));
        if !row.data.is_empty() {
            add_file(&mut work, row, "it was in the version row");
        }
    }
    // Only now is it known which inodes are free.
    for row in entries().filter(|row| row.kind != KIND_FILE && !row.data.is_empty()) {
        if work.entries[&row.inode].is_dir() {
            add_file(&mut work, row, "it was the data of a directory");
        }
    }
    work
}

fn take_row(work: &mut Work, row: &StoredRow, has_children: bool) {
    let (is_dir, is_file) = (row.kind == KIND_DIRECTORY, row.kind == KIND_FILE);
    let is_empty = row.data.is_empty();
    // A parent that is a file stays one; a directory for its children is restored later.
    let content = if !is_file && (has_children || is_dir && is_empty) {
        Content::Directory
    } else {
        match row.sparse {
            Some(size) if is_empty => Content::Sparse(size),
            _ => Content::File(row.data.clone()),
        }
    };
    if !is_dir && !is_file {
        work.record(row.inode, format!("had the unknown type {}", row.kind));
    } else if is_dir && content != Content::Directory {
        let what = "was a directory with data: now a file";
        work.record(row.inode, what.to_owned());
    }
    let mut entry = row.entry(content);
    if row.name.is_empty() {
        entry.name = Name::from(format!("unnamed-{}", row.inode).as_bytes());
        work.record(row.inode, "had no name".to_owned());
    }
    if row.version > work.root.version {
        entry = entry.restamped(work.root.version, row.writer, row.mtime);
        let what = format!("had version {}, above that of the tree", row.version);
        work.record(row.inode, what);
    }
    work.put(entry);
}

/// Keeps the data of a row that is not a file.
fn add_file(work: &mut Work, row: &StoredRow, why: &str) {
    let inode = work.free_number();
    let copy = StoredRow {
        inode,
        version: row.version.min(work.root.version),
        ..row.clone()
    };
    work.put(copy.entry(Content::File(row.data.clone())));
    work.quarantine(inode, why);
}

/// Repairs one class of problems at a time: directories first, since everything else is in them.
fn repair(work: &mut Work, issues: &[LoadIssue], known: &Known, node: &str) {
    let is_lost = |issue: &&LoadIssue| {
        matches!(
            issue.problem,
            LoadProblem::MissingParent | LoadProblem::ParentIsFile | LoadProblem::InodeAboveVersion
        )
    };
    let is_round = |issue: &&LoadIssue| issue.problem == LoadProblem::Cycle;
    let is_double = |issue: &&LoadIssue| matches!(issue.problem, LoadProblem::DuplicateName(_));
    let classes: [&dyn Fn(&&LoadIssue) -> bool; 4] = [&is_lost, &is_round, &is_double, &|_| true];
    for class in classes {
        let chosen: Vec<_> = issues.iter().filter(class).collect();
        if !chosen.is_empty() {
            let mut broken = BTreeSet::new();
            for issue in chosen {
                if issue.problem == LoadProblem::Cycle {
                    break_cycle(work, issue.row.inode, &mut broken, known, node);
                } else {
                    repair_one(work, issue, known, node);
                }
            }
            return;
        }
    }
}

fn repair_one(work: &mut Work, issue: &LoadIssue, known: &Known, node: &str) {
    let inode = issue.row.inode;
    let Some((parent, name)) = work
        .entries
        .get(&inode)
        .map(|entry| (entry.parent, Arc::clone(&entry.name)))
    else {
        return;
    };
    match &issue.problem {
        LoadProblem::MissingParent | LoadProblem::ParentIsFile => {
            if parent != Inode::ROOT && !work.entries.get(&parent).is_some_and(TreeEntry::is_dir) {
                restore_directory(work, parent, known, node);
            }
        }
        LoadProblem::InodeAboveVersion => {
            let free = work.free_number();
            work.place(inode, free, parent, name);
            work.record(
                free,
                format!("had the number {inode}, above the version of the tree"),
            );
        }
        // The whole cycle is repaired at once.
        LoadProblem::Cycle => {}
        // One merge fixes all problems with that name.
        LoadProblem::DuplicateName(_) if parent != issue.row.parent => {}
        LoadProblem::DuplicateName(_) => merge(work, parent, &name),
        LoadProblem::ImpossibleName => work.quarantine(inode, "no path can have its name"),
        LoadProblem::HiddenName => {
            let is_dir = work.entries[&inode].is_dir();
            let place = is_dir
                .then(|| place_of(work, known, node, inode, Some(&name)))
                .flatten();
            match place {
                Some((parent, name)) if parent != Inode::ROOT => {
                    let from = work.path(inode);
                    work.move_to(inode, parent, &name);
                    work.record(
                        inode,
                        format!("moved here from '{from}', where the mount hid it"),
                    );
                }
                _ => work.quarantine(inode, "a virtual file of the mount hid it"),
            }
        }
        LoadProblem::GuestFolderIsFile => {
            work.quarantine(inode, "it was in place of a guest directory");
        }
        LoadProblem::DuplicateGuest(id, other) => {
            let version = |inode: Inode| work.entries.get(&inode).map(|entry| entry.version);
            let older = if version(inode) > version(other.inode) {
                other.inode
            } else {
                inode
            };
            work.quarantine(older, &format!("an older configuration of guest {id}"));
        }
    }
}

/// Restores the missing directory `dir`, with all entries that refer to it.
fn restore_directory(work: &mut Work, dir: Inode, known: &Known, node: &str) {
    let count = work.children(dir).len();
    let place = place_of(work, known, node, dir, None);
    let inode = if work.entries.contains_key(&dir) || dir.0 > work.root.version {
        let free = work.free_number();
        work.move_children(dir, free);
        free
    } else {
        dir
    };
    match place {
        Some((parent, name)) => {
            work.add_dir(inode, parent, &name);
            work.record(
                inode,
                format!("the directory was missing: restored with {count} entries"),
            );
        }
        None => {
            let parent = work.quarantine_dir();
            work.add_dir(inode, parent, format!("directory-{dir}").as_bytes());
            let what = format!("a directory of unknown name was missing: {count} entries are here");
            work.record(inode, what);
        }
    }
}

/// Breaks a cycle by moving one of its directories, preferably one whose place is known.
///
/// `broken` contains the members of cycles that are already broken.
fn break_cycle(
    work: &mut Work,
    start: Inode,
    broken: &mut BTreeSet<Inode>,
    known: &Known,
    node: &str,
) {
    // Directories are created before their content, so the lowest inode was the topmost.
    let mut members = BTreeSet::new();
    let mut at = start;
    while !broken.contains(&at)
        && members.insert(at)
        && let Some(entry) = work.entries.get(&at)
    {
        at = entry.parent;
    }
    broken.extend(&members);
    if at != start || members.is_empty() {
        return;
    }
    for inode in &members {
        let name = Arc::clone(&work.entries[inode].name);
        let place = place_of(work, known, node, *inode, Some(&name));
        let Some((parent, name)) = place.filter(|(parent, _)| !members.contains(parent)) else {
            continue;
        };
        work.move_to(*inode, parent, &name);
        if !work.is_in_cycle(*inode) {
            work.record(
                *inode,
                "the directory was its own ancestor: back in its place".to_owned(),
            );
            return;
        }
    }
    if let Some(top) = members.first() {
        work.quarantine(*top, "the directory was its own ancestor");
    }
}

/// Merges all entries with the same parent and name.
fn merge(work: &mut Work, parent: Inode, name: &Name) {
    let same = work
        .child_entries(parent)
        .filter(|entry| entry.name == *name);
    let mut same: Vec<_> = same
        .map(|entry| (entry.is_dir(), entry.version, entry.inode))
        .collect();
    // A directory is kept, since it may have children; otherwise the file that was changed last.
    same.sort_unstable();
    let Some((keeps_dir, _, kept)) = same.pop() else {
        return;
    };
    for (is_dir, _, other) in same {
        if is_dir {
            let count = work.children(other).len();
            work.move_children(other, kept);
            work.remove(other);
            work.record(
                kept,
                format!("the directory was there twice: {count} entries moved together"),
            );
        } else if !keeps_dir && data(&work.entries[&other]) == data(&work.entries[&kept]) {
            work.remove(other);
            work.record(
                kept,
                "the file was there twice, with the same content".to_owned(),
            );
        } else {
            work.quarantine(other, "another entry has its name");
        }
    }
}
