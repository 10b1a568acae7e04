//! `pmxcfs check`, `ls` and `cat`: read a database without changing it.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fmt,
    path::Path,
};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use pmxcfs_client::{access::Rules, typed_paths::tree_path};
use pmxcfs_core::{
    cluster_id::has_nothing_else,
    layout::{Role, role},
    memdb::{Inode, RowRef, Tree, TreeEntry, inside, join, printable},
};
use pmxcfs_store::{
    backups::{Source, UNKNOWN_FORMAT, Undecided},
    database::{self, Outline, Refusal, Report, StoreError},
};
use serde_json::{Value, json};

use super::{
    loss::{self, Loss},
    secrets,
    time::utc,
};
use crate::database::Database;

/// Exit code of `check` for a database that works, but should be repaired.
const EXIT_ODD: u8 = 2;
/// Exit code of `check` for a database that the daemon rejects.
const EXIT_REFUSED: u8 = 3;

/// The result of [`check`].
#[derive(Debug, Default)]
pub struct Verdict {
    /// The exit code of the command.
    pub code: u8,
    /// What was checked, if that is only a part of a backup.
    pub part: Option<String>,
    /// What a backup has and where, and what else is in it.
    pub findings: Vec<String>,
    /// Why it cannot be used.
    pub errors: Vec<String>,
    /// What should be repaired, or needs an option.
    pub warnings: Vec<String>,
    /// The last lines of the text.
    pub summary: String,
    /// Version, entries and guests of a tree that the daemon accepts.
    pub counts: Option<(u64, u64, usize)>,
}

impl Verdict {
    /// Whether the daemon starts with it.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        self.code != EXIT_REFUSED
    }
}

/// Judges a database or backup by the rules of the daemon.
///
/// # Errors
/// If it is missing or cannot be read; damage is a verdict.
pub fn check(database: &Database) -> Result<Verdict> {
    let path = database.path.display();
    if let Some(absence) = database.absence() {
        bail!("cannot check '{path}': {absence}");
    }
    let source = match database.source().map_err(anyhow::Error::downcast) {
        Ok(source) => source,
        Err(Err(error)) => return Err(error),
        Err(Ok(Undecided { reason, advice })) => {
            return Ok(Verdict {
                code: EXIT_REFUSED,
                errors: vec![reason],
                summary: format!("'{path}': cannot be restored as it is\n{advice}"),
                ..Verdict::default()
            });
        }
    };
    if let Some(damage) = &source.damage {
        return Ok(Verdict {
            code: EXIT_REFUSED,
            errors: vec![damage.to_string()],
            summary: format!("'{path}': incomplete; {}", database.salvage_advice()),
            ..Verdict::default()
        });
    }
    let useless = |why: &str| Verdict {
        code: EXIT_REFUSED,
        errors: vec![why.to_owned()],
        summary: format!("'{path}': cannot be restored; use another backup"),
        ..Verdict::default()
    };
    let verdict = match database.check_source(&source) {
        Ok(report) if has_nothing_else(&report.tree) && source.is_unpacked() => {
            bail!("cannot check '{path}': it holds no entries")
        }
        // A backup that has failed leaves an empty file, which SQLite takes for a new database.
        Ok(report) if has_nothing_else(&report.tree) && !database.is_of_a_daemon() => {
            useless("it holds no entries")
        }
        Err(StoreError::Refused(_)) if database.is_no_database(&source) => useless(UNKNOWN_FORMAT),
        Ok(report) => accepted(database, &source, &report),
        Err(StoreError::Refused(refusal)) => refused(database, &source, &refusal),
        Err(error) => bail!("cannot check '{path}': {}", error.chain()),
    };
    let part = source.part.as_ref().map(ToString::to_string);
    Ok(Verdict { part, ..verdict })
}

fn accepted(database: &Database, source: &Source, report: &Report) -> Verdict {
    let tree = &report.tree;
    let issues = report.issues.iter().map(|issue| {
        match tree.path_of(issue.row.parent).filter(|it| !it.is_empty()) {
            Some(place) => format!("{issue} (in '{}')", printable(&place)),
            None => issue.to_string(),
        }
    });
    let mut warnings: Vec<_> = issues
        .chain(report.notes.iter().map(ToString::to_string))
        .collect();
    let (entries, guests) = (tree.entry_count() - 1, tree.guests().iter().count());
    let (path, version) = (database.path.display(), tree.root().version);
    let mut errors = Vec::new();
    let (lacks, choice) = lacks(database, source, tree);
    let groups = secrets::groups_for(tree);
    let (code, verdict) = match secrets::exposure(source, tree, None, &groups, |_| true) {
        Some(exposure) if exposure.is_certain => {
            errors.push(exposure.text);
            (EXIT_REFUSED, "cannot be restored as it is")
        }
        Some(exposure) => {
            warnings.push(exposure.text);
            (EXIT_ODD, "can be restored only with --any-mode")
        }
        None if choice.is_some() => (EXIT_ODD, "can be restored here only with --allow-loss"),
        None if warnings.is_empty() => (0, "good"),
        None => (
            EXIT_ODD,
            "the daemon starts with it; 'pmxcfs repair' removes the warnings",
        ),
    };
    warnings.extend(choice);
    // The summary says all about a database that was named.
    let found = source
        .is_unpacked()
        .then(|| source.finding(&database.path, tree));
    Verdict {
        code,
        findings: found
            .into_iter()
            .chain(source.notes.clone())
            .chain(lacks)
            .collect(),
        errors,
        warnings,
        summary: format!(
            "'{path}': {verdict}; version {version}, {}",
            size_of_tree(entries, guests)
        ),
        counts: Some((version, entries, guests)),
        ..Verdict::default()
    }
}

/// Such as "74 entries, 12 guests". Only Proxmox VE has guests, so none are not mentioned.
pub(super) fn size_of_tree(entries: impl fmt::Display, guests: usize) -> String {
    match guests {
        0 => format!("{entries} entries"),
        _ => format!("{entries} entries, {guests} guests"),
    }
}

/// What a backup lacks, one line each, and why a restore on this node would need a choice of the user.
fn lacks(database: &Database, source: &Source, tree: &Tree) -> (Vec<String>, Option<String>) {
    let mut lines = Vec::from_iter(loss::absent_kinds(source, tree));
    let present = (!database.is_own).then(|| Database::new(None).content().ok());
    let Some(loss) = present.flatten().map(|own| Loss::of_trees(&own.tree, tree)) else {
        let unknown = "it may lack files: this host has no database to compare it with";
        lines.extend(source.may_be_selection.then(|| unknown.to_owned()));
        return (lines, None);
    };
    let parts = loss.parts.iter();
    lines.extend(parts.map(|part| format!("compared with this node, it lacks {part}")));
    let choice = loss.check(source, false).err();
    (lines, choice.map(|why| why.to_string()))
}

fn refused(database: &Database, source: &Source, refusal: &Refusal) -> Verdict {
    // Searching a damaged file for rows takes long.
    let has_rows = refusal.problems.iter().any(|it| it.row().is_some());
    let places = match has_rows {
        true => Places::new(&source.database),
        false => Places::default(),
    };
    let problems = refusal.problems.iter();
    let errors = problems.map(|it| format!("{it}{}", places.of_row(it.row())));
    let advice: &dyn fmt::Display = match source.is_unpacked() {
        true => &database.salvage_advice(),
        false => &refusal.recovery(),
    };
    Verdict {
        code: EXIT_REFUSED,
        errors: errors.collect(),
        summary: format!(
            "'{}': the daemon rejects it\n{advice}",
            database.path.display()
        ),
        ..Verdict::default()
    }
}

/// Paths of rows that do not form a tree, as far as they can be determined.
#[derive(Default)]
struct Places(BTreeMap<Inode, (Inode, Vec<u8>)>);

impl Places {
    fn new(database: &Path) -> Self {
        let rows = database::stored_rows(database).unwrap_or_default().rows;
        let place = |row: database::StoredRow| (row.inode, (row.parent, row.name.to_vec()));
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

/// Passes the entries of a directory to `out`, or a file itself.
///
/// # Errors
/// If there is no such path or `out` fails; after the entries, also if some of them may be lost.
pub fn list(
    database: &Database,
    path: &OsStr,
    is_recursive: bool,
    out: &mut dyn FnMut(Listed<'_>) -> Result<()>,
) -> Result<()> {
    let is_wanted = |file: &[u8], path: &[u8]| {
        let below = inside(file, path);
        below.is_some_and(|rest| is_recursive || !rest.contains(&b'/'))
            || matches!(role(file), Role::AccessRules | Role::LastAccessRules)
    };
    if let Some((tree, path)) = served_part(database, path, is_wanted) {
        return list_tree(&tree, &path, is_recursive, out);
    }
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

/// The path that the user has typed, and a tree with the files that `is_wanted` accepts for it. `None` unless a daemon
/// serves the database: any other has to be read whole, since it may be damaged.
fn served_part(
    database: &Database,
    typed: &OsStr,
    is_wanted: impl Fn(&[u8], &[u8]) -> bool,
) -> Option<(Tree, Vec<u8>)> {
    if database.place.is_some() {
        return None;
    }
    let outline = Outline::read(&database.path)?;
    let path = tree_path(typed, &database.node, |it| outline.has(it));
    Some((outline.with_files(|file| is_wanted(file, &path))?, path))
}

fn list_tree(
    tree: &Tree,
    path: &[u8],
    is_recursive: bool,
    out: &mut dyn FnMut(Listed<'_>) -> Result<()>,
) -> Result<()> {
    let found = tree.lookup(path);
    let found =
        found.with_context(|| format!("cannot list '{}': no such file", printable(path)))?;
    let rules = &Rules::of(tree);
    match found {
        Some(file) if !file.is_dir() => out(Listed::new(tree, rules, file, false)),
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
                    out(Listed::new(tree, rules, entry, is_recursive))?;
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

/// An entry of a listing; as text, a line in the style of `ls -l`.
#[derive(Debug)]
pub struct Listed<'a> {
    entry: &'a TreeEntry,
    path: Vec<u8>,
    mode: u16,
    with_path: bool,
}

impl<'a> Listed<'a> {
    fn new(tree: &Tree, rules: &Rules, entry: &'a TreeEntry, with_path: bool) -> Self {
        let path = tree.path_of(entry.inode).unwrap_or_default();
        Self {
            entry,
            mode: rules.grant(&path, entry.is_dir()).mode,
            path,
            with_path,
        }
    }

    /// The entry as a JSON object.
    #[must_use]
    pub fn document(&self) -> Value {
        let path = str::from_utf8(&self.path).map_or_else(|_| printable(&self.path), str::to_owned);
        json!({
            "path": path,
            "type": if self.entry.is_dir() { "directory" } else { "file" },
            "mode": format!("{:04o}", self.mode),
            "size": self.entry.size(),
            "mtime": self.entry.mtime,
            "version": self.entry.version,
        })
    }
}

impl fmt::Display for Listed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (entry, mode) = (self.entry, self.mode);
        let kind = if entry.is_dir() { 'd' } else { '-' };
        let bit = |at: u16| match mode >> (8 - at) & 1 {
            1 => ['r', 'w', 'x'][usize::from(at % 3)],
            _ => '-',
        };
        let bits: String = (0..9).map(bit).collect();
        let name = if self.with_path {
            &self.path
        } else {
            &*entry.name
        };
        let (size, time, name) = (entry.size(), utc(entry.mtime), printable(name));
        write!(f, "{kind}{bits} {size:>8} {time} {name}")
    }
}

/// A file of a database.
#[derive(Debug)]
pub struct StoredFile {
    /// Its path in the tree.
    pub path: Vec<u8>,
    /// As much of its content as is left.
    pub data: Bytes,
    /// Whether damage has taken its end.
    pub is_cut: bool,
}

/// Reads the file at a path as the user has typed it.
///
/// # Errors
/// If the database cannot be read, or has no such file.
pub fn read(database: &Database, path: &OsStr) -> Result<StoredFile> {
    let (tree, path, cut) = match served_part(database, path, |file, path| file == path) {
        Some((tree, path)) => (tree, path, BTreeSet::new()),
        None => {
            let content = database.content()?;
            content.warn(database);
            let path = tree_path(path, &database.node, |it| content.tree.lookup(it).is_some());
            (content.tree, path, content.cut)
        }
    };
    match tree.lookup(&path) {
        None => bail!("cannot print '{}': no such file", printable(&path)),
        Some(Some(file)) if !file.is_dir() => Ok(StoredFile {
            data: file.data(),
            is_cut: cut.contains(&file.inode),
            path,
        }),
        Some(_) => bail!("cannot print '{}': it is a directory", printable(&path)),
    }
}

/// Longer paths are truncated at the start.
const DEEPEST_SHOWN: usize = 64;
