//! `pmxcfs history`: lists, compares and restores earlier versions of files.

use std::{collections::BTreeMap, ffi::OsStr, io::Write, os::unix::ffi::OsStrExt as _, path::Path};

use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use corosync_lite::config::Document;
use nix::unistd::{Uid, User};

use super::{
    Database, diff,
    inspect::{tree, utc},
    mount::{is_mounted, write},
    tree_path,
};
use crate::{
    confwatch,
    daemon::{HistoryAction, Named},
    history::{self, Event, Record},
    memdb::{Tree, printable},
};

pub(super) fn run(
    path: Option<&OsStr>,
    database: &Named,
    action: Option<&HistoryAction>,
    out: &mut dyn Write,
) -> Result<()> {
    let (path, database) = match action {
        None => (path.unwrap_or_default(), database),
        Some(
            HistoryAction::Show { path, database, .. }
            | HistoryAction::Diff { path, database, .. }
            | HistoryAction::Restore { path, database, .. },
        ) => (path.as_os_str(), database),
    };
    let file = Versions::read(&Database::new(database.path()), path)?;
    match action {
        None => file.list(out),
        Some(HistoryAction::Show { version, .. }) => Ok(out.write_all(file.content(version)?)?),
        Some(HistoryAction::Diff { version, .. }) => file.diff(version.as_deref(), out),
        Some(HistoryAction::Restore {
            version,
            mountpoint,
            ..
        }) => file.restore(version, mountpoint, out),
    }
}

/// A version and its number in the list. If a database was replaced by an older one, the tree uses
/// numbers a second time: they get a suffix.
struct Version {
    number: String,
    record: Record,
}

/// All known versions of one file, oldest first.
struct Versions {
    /// Path as the user gave it, for messages.
    name: String,
    path: Vec<u8>,
    versions: Vec<Version>,
    /// Index of the version that the tree has.
    current: Option<usize>,
    /// Names of the nodes by ID.
    nodes: BTreeMap<u32, String>,
}

impl Versions {
    fn read(database: &Database, name: &OsStr) -> Result<Self> {
        let path = tree_path(name);
        let name = printable(&path);
        let mut records = history::versions(&database.path, &path)
            .with_context(|| format!("cannot read the history of '{name}'"))?;
        // After the history, which may not be ahead of it.
        let tree = match tree(database) {
            Err(error) if records.is_empty() => return Err(error),
            Err(error) => {
                eprintln!("without the current version: {error:#}");
                Tree::new()
            }
            Ok(tree) => tree,
        };
        let entry = tree.find(&path);
        if entry.is_some_and(|entry| entry.is_dir()) {
            bail!("cannot show the history of '{name}': it is a directory");
        }
        let mut current = None;
        if let Some(entry) = entry {
            let data = entry.data();
            let mut newest = records.iter();
            current = newest.rposition(|record| record.event.content() == Some(&data));
            if current.is_none() {
                current = Some(records.len());
                records.push(Record {
                    path: Bytes::from(path.clone()),
                    version: entry.version,
                    time: entry.mtime,
                    node: entry.writer,
                    author: None,
                    event: Event::Written { data, from: None },
                });
            }
        }
        if records.is_empty() {
            bail!(
                "cannot show the history of '{name}': no such file, and no version of it is kept"
            );
        }
        let mut nodes = node_names(&tree);
        nodes.insert(0, database.node.clone());
        Ok(Self {
            versions: numbered(records),
            name,
            path,
            current,
            nodes,
        })
    }

    fn list(&self, out: &mut dyn Write) -> Result<()> {
        let head = ["version", "time", "node", "user", "command", "size", ""].map(str::to_owned);
        let rows = self.versions.iter().enumerate();
        let rows = rows.map(|(at, version)| self.row(version, self.current == Some(at)));
        let rows: Vec<_> = std::iter::once(head).chain(rows).collect();
        let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
        let widths: [usize; 7] = std::array::from_fn(|column| width(column).unwrap_or(0));
        for [version, time, node, user, command, size, note] in &rows {
            let [a, b, c, d, e, f, _] = widths;
            let line = format!(
                "{version:>a$}  {time:b$}  {node:c$}  {user:d$}  {command:e$}  {size:>f$}  {note}"
            );
            writeln!(out, "{}", line.trim_end())?;
        }
        Ok(())
    }

    fn row(&self, Version { number, record }: &Version, is_current: bool) -> [String; 7] {
        let node = self.nodes.get(&record.node).cloned();
        let user = record.author.map(|author| user_name(author.uid));
        let command = record.author.map(|author| printable(author.command()));
        let (size, note) = match &record.event {
            Event::Written { data, from } => {
                let from = from
                    .as_ref()
                    .map(|from| format!("moved from '{}'", printable(from)));
                let current = is_current.then(|| "current".to_owned());
                let notes: Vec<_> = from.into_iter().chain(current).collect();
                (data.len().to_string(), notes.join(", "))
            }
            Event::Removed { to: None } => ("-".to_owned(), "removed".to_owned()),
            Event::Removed { to: Some(to) } => {
                ("-".to_owned(), format!("moved to '{}'", printable(to)))
            }
        };
        let known = |text: Option<String>| text.filter(|text| !text.is_empty());
        [
            number.clone(),
            utc(record.time),
            node.unwrap_or_else(|| record.node.to_string()),
            known(user).unwrap_or_else(|| "-".to_owned()),
            known(command).unwrap_or_else(|| "-".to_owned()),
            size,
            note,
        ]
    }

    /// Index of a version.
    fn find(&self, number: &str) -> Result<usize> {
        let found = self
            .versions
            .iter()
            .position(|version| version.number == number);
        found.with_context(|| {
            let (name, number) = (&self.name, printable(number.as_bytes()));
            format!("there is no version '{number}' of '{name}'; 'pmxcfs history' lists them")
        })
    }

    fn content(&self, number: &str) -> Result<&[u8]> {
        let event = &self.versions[self.find(number)?].record.event;
        let content = event.content().with_context(|| {
            format!(
                "'{}' was removed in version {number}; choose the one before",
                self.name
            )
        });
        Ok(content?)
    }

    fn diff(&self, number: Option<&str>, out: &mut dyn Write) -> Result<()> {
        let from = match number {
            Some(number) => Some(self.find(number)?),
            None => self
                .current
                .unwrap_or(self.versions.len() - 1)
                .checked_sub(1),
        };
        let side = |at: Option<usize>| {
            let version = at.and_then(|at| self.versions.get(at));
            let data = version.and_then(|version| version.record.event.content());
            let name = match (version, data) {
                (Some(version), Some(_)) => format!("{}\tversion {}", self.name, version.number),
                _ => "/dev/null".to_owned(),
            };
            (data.map_or(&[][..], |data| data), name)
        };
        let ((old, old_name), (new, new_name)) = (side(from), side(self.current));
        if old.contains(&0) || new.contains(&0) {
            let differs = if old == new {
                "has not changed"
            } else {
                "has changed"
            };
            return Ok(writeln!(out, "'{}' {differs}; it is not text", self.name)?);
        }
        diff::print((&old_name, old), (&new_name, new), out)
    }

    fn restore(&self, number: &str, mountpoint: &Path, out: &mut dyn Write) -> Result<()> {
        let (name, data) = (&self.name, self.content(number)?);
        let mount = mountpoint.display();
        if !is_mounted(mountpoint) {
            bail!(
                "cannot restore '{name}': the daemon is not running, or has not mounted '{mount}'; \
                 'pmxcfs history show' prints the content"
            );
        }
        let target = mountpoint.join(OsStr::from_bytes(&self.path));
        write(&target, data).map_err(|error| match error.raw_os_error() {
            Some(libc::EACCES) => anyhow!(
                "cannot restore '{name}': this node has no quorum, so '{mount}' is read-only; restore \
                 it on a node with quorum, or when a majority of the nodes is connected again"
            ),
            _ => anyhow!("cannot restore '{name}': {error}; the log of the daemon has the reason"),
        })?;
        Ok(writeln!(out, "restored '{name}' to version {number}")?)
    }
}

fn numbered(records: Vec<Record>) -> Vec<Version> {
    let mut uses: BTreeMap<u64, u32> = BTreeMap::new();
    let numbered = records.into_iter().map(|record| {
        let uses = uses.entry(record.version).or_default();
        *uses += 1;
        let number = match uses {
            1 => record.version.to_string(),
            uses => format!("{}.{uses}", record.version),
        };
        Version { number, record }
    });
    numbered.collect()
}

fn node_names(tree: &Tree) -> BTreeMap<u32, String> {
    let conf = tree
        .file(confwatch::TREE_NAME.as_bytes())
        .unwrap_or_default();
    let Ok(conf) = Document::parse(&conf) else {
        return BTreeMap::new();
    };
    let lists = conf.root().named("nodelist");
    let nodes = lists.flat_map(|list| list.named("node"));
    let named = nodes.filter_map(|node| {
        let id = node.value("nodeid")?.parse().ok()?;
        Some((id, printable(node.value("name")?.as_bytes())))
    });
    named.collect()
}

fn user_name(uid: u32) -> String {
    let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
    user.map_or_else(|| uid.to_string(), |user| printable(user.name.as_bytes()))
}
