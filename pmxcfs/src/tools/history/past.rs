//! The history with the present tree, and how its entries are shown.

use std::{cell::RefCell, collections::BTreeMap, ffi::OsStr, io::Write, ops::Bound};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use corosync_client::config::Document;
use nix::unistd::{Uid, User};
use serde_json::{Value, json};

use crate::{
    history::{self, Event, Kind, Line, Listed, Origin, Timeline},
    memdb::{Tree, printable},
    merge::paths::CONF,
    tools::{Database, inspect, paths::tree_path, time::utc},
};

pub(super) struct Past {
    pub(super) timeline: Timeline,
    pub(super) tree: Tree,
    /// Whether lists have the versions that are not the cluster's.
    pub(super) lists_all: bool,
    node: String,
    /// Names of the nodes by ID.
    nodes: BTreeMap<u32, String>,
    users: RefCell<BTreeMap<u32, String>>,
}

/// Version, time, node, user, command, size and a note.
pub(super) type Row = [String; 7];

impl Past {
    pub(super) fn read(database: &Database) -> Result<Self> {
        let fetched = history::fetch(&database.path);
        // Read the tree before the log, so that the log has all of the tree's changes.
        let tree = inspect::tree(database);
        let read = || history::read(&database.path).context("cannot read the history");
        let log = read()?;
        let tree = match tree {
            Err(error) if log.is_empty() => return Err(error),
            Err(error) => {
                eprintln!("without the current version: {error:#}");
                Tree::new()
            }
            Ok(tree) => tree,
        };
        let conf = tree.file(CONF).unwrap_or_default();
        let mut named = nodes_in(&conf).into_iter();
        let own = named.find_map(|(id, name)| (name == database.node).then_some(id));
        let mut timeline = Timeline::of_node(&log, &tree, own);
        if !timeline.is_current {
            // A change is in the database a moment before the daemon begins to record it.
            timeline = Timeline::of_node(&read()?, &tree, own);
        }
        let mut nodes = node_names(&timeline);
        // Which member made a change outside the cluster is unknown.
        let alone = if timeline.in_cluster {
            "-"
        } else {
            &database.node
        };
        nodes.insert(0, alone.to_owned());
        match fetched {
            Err(error) => eprintln!("without the history of the other nodes: {error}"),
            Ok(silent) => silent.iter().for_each(|id| {
                let name = nodes.get(id).cloned().unwrap_or(id.to_string());
                eprintln!("without the history of {name}: it does not answer");
            }),
        }
        Ok(Self {
            timeline,
            tree,
            lists_all: false,
            node: database.node.clone(),
            nodes,
            users: RefCell::default(),
        })
    }

    pub(super) fn path(&self, typed: &OsStr) -> Vec<u8> {
        let exists =
            |path: &[u8]| self.timeline.lines.contains_key(path) || self.is_directory(path);
        tree_path(typed, &self.node, exists)
    }

    /// Whether a path is a directory, or was one and has no file.
    pub(super) fn is_directory(&self, path: &[u8]) -> bool {
        match self.tree.lookup(path) {
            Some(entry) => entry.is_none_or(|entry| entry.is_dir()),
            None => self.below(path).next().is_some(),
        }
    }

    /// The lines of a directory and of all that was in it.
    pub(super) fn below(&self, dir: &[u8]) -> impl Iterator<Item = (&Bytes, &Line)> {
        let start = match dir {
            [] => Vec::new(),
            dir => [dir, b"/"].concat(),
        };
        let range = (Bound::Included(&start[..]), Bound::Unbounded);
        let lines = self.timeline.lines.range::<[u8], _>(range);
        lines.take_while(move |(path, _)| path.starts_with(&start))
    }

    /// The names of the nodes in the last known `corosync.conf`.
    pub(super) fn members(&self) -> impl Iterator<Item = &str> {
        self.nodes.range(1..).map(|(_, name)| name.as_str())
    }

    pub(super) fn is_listed(&self, it: &Listed) -> bool {
        self.lists_all || it.origin != Origin::Local
    }

    /// A line of a list as a JSON object.
    pub(super) fn object(&self, number: String, it: &Listed) -> Value {
        let (entry, record) = (&it.entry, &it.entry.record);
        let size = record.event.content().filter(|_| !entry.is_directory());
        let [version, _, node, shown, command, _, note] = self.row(number, it, None, it.is_current);
        let user = record.author.map_or(shown, |author| self.user(author.uid));
        json!({
            "path": String::from_utf8_lossy(&record.path),
            "version": (entry.kind != Kind::Gap).then_some(version),
            "before": (it.origin == Origin::Own).then_some(record.version),
            "time": record.time,
            "node": node,
            "user": user,
            "command": command,
            "task_user": record.author.and_then(|author| author.task_user().map(printable)),
            "size": size.map(|data| data.len()),
            "current": it.is_current,
            "note": note,
        })
    }

    /// Formats a line of a list. `path`, if given, is put at the start of the note column.
    pub(super) fn row(
        &self,
        number: String,
        listed: &Listed,
        path: Option<&[u8]>,
        is_current: bool,
    ) -> Row {
        let entry = &listed.entry;
        let record = &entry.record;
        let node = self.nodes.get(&record.node).cloned();
        let user = record.author.map(|author| match author.task_user() {
            Some(user) => printable(user),
            None => self.user(author.uid),
        });
        let command = record.author.map(|author| printable(author.command()));
        let moved = |word, path: &Bytes| format!("moved {word} '{}'", printable(path));
        let (size, what) = match &record.event {
            _ if entry.is_erased() => (None, Some("forgotten".to_owned())),
            _ if entry.kind == Kind::Gap => {
                (None, Some("versions from here on were not kept".to_owned()))
            }
            Event::Written { .. } if record.path.ends_with(b"/") => {
                (None, Some("created".to_owned()))
            }
            Event::Written { data, from } => {
                (Some(data.len()), from.as_ref().map(|it| moved("from", it)))
            }
            Event::Removed { to: None } => (None, Some("removed".to_owned())),
            Event::Removed { to: Some(to) } => (None, Some(moved("to", to))),
        };
        let current = is_current.then(|| "current".to_owned());
        let local = (listed.origin == Origin::Local).then(|| "not the cluster's".to_owned());
        let notes: Vec<_> = path
            .map(printable)
            .into_iter()
            .chain(what)
            .chain(current)
            .chain(local)
            .collect();
        let known =
            |text: Option<String>| text.filter(|it| !it.is_empty()).unwrap_or("-".to_owned());
        [
            if entry.kind == Kind::Gap {
                "...".to_owned()
            } else {
                number
            },
            utc(record.time),
            node.unwrap_or_else(|| record.node.to_string()),
            known(user),
            known(command),
            known(size.map(|size| size.to_string())),
            notes.join(", "),
        ]
    }

    fn user(&self, uid: u32) -> String {
        let name = || {
            let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
            user.map_or_else(|| uid.to_string(), |user| printable(user.name.as_bytes()))
        };
        self.users
            .borrow_mut()
            .entry(uid)
            .or_insert_with(name)
            .clone()
    }

    /// Prints rows below their heading. `hole`: the versions between which rows may be missing.
    pub(super) fn print(rows: &[Row], hole: Option<(u64, u64)>, out: &mut dyn Write) -> Result<()> {
        let head = ["version", "time", "node", "user", "command", "size", ""].map(str::to_owned);
        let rows = || std::iter::once(&head).chain(rows);
        let width = |column: usize| rows().map(|row| row[column].chars().count()).max();
        let [a, b, c, d, e, f] = std::array::from_fn(|column| width(column).unwrap_or(0));
        let mut out = std::io::BufWriter::new(out);
        for [version, time, node, user, command, size, note] in rows() {
            let line = format!(
                "{version:>a$}  {time:b$}  {node:c$}  {user:d$}  {command:e$}  {size:>f$}  {note}"
            );
            writeln!(out, "{}", line.trim_end())?;
        }
        out.flush()?;
        if let Some((since, until)) = hole {
            eprintln!("this list may lack changes between versions {since} and {until}");
        }
        Ok(())
    }
}

/// The names in the last known `corosync.conf`.
fn node_names(timeline: &Timeline) -> BTreeMap<u32, String> {
    let line = timeline.lines.get(CONF);
    let listed = line.into_iter().flat_map(|line| &line.listed);
    let any = || listed.rev().find_map(|it| it.entry.record.event.content());
    let conf = line.and_then(Line::last_content).or_else(any);
    conf.map(|conf| nodes_in(conf)).unwrap_or_default()
}

fn nodes_in(conf: &[u8]) -> BTreeMap<u32, String> {
    let Ok(conf) = Document::parse(conf) else {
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
