//! `pmxcfs check`, `ls` and `cat`: read a database without changing it.

use std::{collections::BTreeMap, ffi::OsStr, io::Write, path::Path};

use anyhow::{Context as _, Result, bail};

use super::{Database, EXIT_ODD, EXIT_REFUSED, paths::tree_path, time::utc};
use crate::{
    fs::{dir_mode, file_mode},
    memdb::{Inode, RowRef, Tree, TreeEntry, join, printable},
    store::{self, Refusal, Source, StoreError},
};

pub(super) fn check(database: &Database, out: &mut dyn Write) -> Result<u8> {
    let path = database.path.display();
    if database.path != Path::new("-") && !database.path.exists() {
        bail!("cannot check '{path}': there is no such file");
    }
    let source = database.source()?;
    if let Some(damage) = &source.damage {
        writeln!(out, "error: {damage}")?;
        writeln!(out, "'{path}': not whole; {}", database.salvage_advice())?;
        return Ok(EXIT_REFUSED);
    }
    if let Some(part) = &source.part {
        writeln!(out, "{part}")?;
    }
    let report = match database.check_source(&source) {
        Ok(report) if report.tree.entries().is_empty() && source.is_unpacked() => {
            bail!("cannot check '{path}': it holds no entries")
        }
        Ok(report) => report,
        Err(StoreError::Refused(refusal)) => return refused(database, &source, &refusal, out),
        Err(error) => bail!("cannot check '{path}': {}", error.chain()),
    };
    for issue in &report.issues {
        let place = report.tree.path_of(issue.row.parent);
        let place = place.filter(|place| !place.is_empty());
        let place = place.map_or_else(String::new, |place| {
            format!(" (in '{}')", printable(&place))
        });
        writeln!(out, "warning: {issue}{place}")?;
    }
    for note in &report.notes {
        writeln!(out, "warning: {note}")?;
    }
    let tree = &report.tree;
    let (entries, guests) = (tree.entry_count() - 1, tree.guests().iter().count());
    let version = tree.root().version;
    let is_good = report.issues.is_empty() && report.notes.is_empty();
    let verdict = if is_good {
        "good"
    } else {
        "the daemon starts with it; 'pmxcfs repair' removes the warnings"
    };
    writeln!(
        out,
        "'{path}': {verdict}; version {version}, {entries} entries, {guests} guests"
    )?;
    Ok(if is_good { 0 } else { EXIT_ODD })
}

fn refused(
    database: &Database,
    source: &Source,
    refusal: &Refusal,
    out: &mut dyn Write,
) -> Result<u8> {
    // Searching a damaged file for rows takes long.
    let has_rows = refusal.problems.iter().any(|it| it.row().is_some());
    let places = match has_rows {
        true => Places::new(&source.database),
        false => Places::default(),
    };
    for problem in &refusal.problems {
        let place = places.of_row(problem.row());
        writeln!(out, "error: {problem}{place}")?;
    }
    writeln!(out, "'{}': the daemon rejects it", database.path.display())?;
    match source.is_unpacked() {
        true => writeln!(out, "{}", database.salvage_advice())?,
        false => writeln!(out, "{}", refusal.recovery())?,
    }
    Ok(EXIT_REFUSED)
}

/// Paths of rows that do not form a tree, as far as they can be determined.
#[derive(Default)]
struct Places(BTreeMap<Inode, (Inode, Vec<u8>)>);

impl Places {
    fn new(database: &Path) -> Self {
        let rows = store::stored_rows(database).unwrap_or_default().rows;
        let place = |row: store::StoredRow| (row.inode, (row.parent, row.name.to_vec()));
        Self(rows.into_iter().map(place).collect())
    }

    /// Describes the directory of a row, for messages.
    fn of_row(&self, row: Option<&RowRef>) -> String {
        let Some(row) = row else {
            return String::new();
        };
        let mut path = Vec::new();
        let mut at = row.parent;
        for _ in 0..DEEPEST_SHOWN {
            let Some((parent, name)) = self.0.get(&at).filter(|_| at != Inode::ROOT) else {
                break;
            };
            path = if path.is_empty() {
                name.clone()
            } else {
                join(name, &path)
            };
            at = *parent;
        }
        if path.is_empty() {
            return String::new();
        }
        format!(" (in '{}')", printable(&path))
    }
}

/// The tree of a database; if the daemon rejects it, the tree that a repair would produce.
pub(super) fn tree(database: &Database) -> Result<Tree> {
    let content = database.content()?;
    content.warn(database);
    Ok(content.tree)
}

pub(super) fn list(
    database: &Database,
    path: &OsStr,
    is_recursive: bool,
    out: &mut dyn Write,
) -> Result<()> {
    let content = database.content()?;
    content.warn(database);
    list_tree(
        &content.tree,
        &tree_path(path, &database.node, |it| content.tree.lookup(it).is_some()),
        is_recursive,
        out,
    )?;
    content.check_whole(database)
}

fn list_tree(tree: &Tree, path: &[u8], is_recursive: bool, out: &mut dyn Write) -> Result<()> {
    let found = tree.lookup(path);
    let found =
        found.with_context(|| format!("cannot list '{}': no such file", printable(path)))?;
    match found {
        Some(file) if !file.is_dir() => line(tree, file, false, out),
        found => {
            let dir = found.map_or(Inode::ROOT, |entry| entry.inode);
            let mut waiting = vec![dir];
            while let Some(dir) = waiting.pop() {
                let children = tree
                    .children(dir)
                    .into_iter()
                    .flat_map(|names| names.values());
                let children: Vec<_> = children.filter_map(|inode| tree.get(*inode)).collect();
                for entry in &children {
                    line(tree, entry, is_recursive, out)?;
                }
                if is_recursive {
                    let dirs = children.iter().rev().filter(|entry| entry.is_dir());
                    waiting.extend(dirs.map(|entry| entry.inode));
                }
            }
            Ok(())
        }
    }
}

/// Prints one line in the style of `ls -l`.
fn line(tree: &Tree, entry: &TreeEntry, with_path: bool, out: &mut dyn Write) -> Result<()> {
    let path = tree.path_of(entry.inode).unwrap_or_default();
    let (kind, mode) = if entry.is_dir() {
        ('d', dir_mode(&path, true))
    } else {
        ('-', file_mode(&path, true))
    };
    let bit = |at: u16| {
        if mode >> (8 - at) & 1 == 1 {
            ['r', 'w', 'x'][usize::from(at % 3)]
        } else {
            '-'
        }
    };
    let bits: String = (0..9).map(bit).collect();
    let name = if with_path { &path } else { &*entry.name };
    let (size, time, name) = (entry.size(), utc(entry.mtime), printable(name));
    Ok(writeln!(out, "{kind}{bits} {size:>8} {time} {name}")?)
}

pub(super) fn print(database: &Database, path: &OsStr, out: &mut dyn Write) -> Result<()> {
    let content = database.content()?;
    content.warn(database);
    let path = &tree_path(path, &database.node, |it| content.tree.lookup(it).is_some())[..];
    match content.tree.lookup(path) {
        None => bail!("cannot print '{}': no such file", printable(path)),
        Some(Some(file)) if content.cut.contains(&file.inode) => {
            out.write_all(&file.data())?;
            bail!("the end of '{}' is lost", printable(path))
        }
        Some(Some(file)) if !file.is_dir() => Ok(out.write_all(&file.data())?),
        Some(_) => bail!("cannot print '{}': it is a directory", printable(path)),
    }
}

/// Longer paths are truncated at the start.
const DEEPEST_SHOWN: usize = 64;
