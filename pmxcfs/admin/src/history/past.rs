//! The history with the present tree, and how its entries are shown.

use std::{cell::RefCell, collections::BTreeMap, ops::Bound};

use bytes::Bytes;
use nix::unistd::{Uid, User};
use pmxcfs_core::memdb::{Tree, printable};
use pmxcfs_store::history::{Event, Kind, ListedVersion, Origin, PathHistory, Timeline};
use serde::Serialize;

use super::names::Names;
use crate::time::utc;

/// The part of the history that a command has asked for. Other paths may lack versions.
pub(super) struct Past {
    pub(super) timeline: Timeline,
    /// It may lack the files that were not asked for.
    pub(super) tree: Tree,
    /// Whether lists have the versions that are not the cluster's.
    pub(super) lists_all: bool,
    /// The version below which changes were not read.
    pub(super) since: u64,
    /// Whether all was read, as when the log has no index.
    pub(super) is_whole: bool,
    pub(super) names: Names,
    users: RefCell<BTreeMap<u32, String>>,
}

/// Version, time, node, user, command, size and a note.
pub(super) type Row = [String; 7];

/// A list of changes for people, oldest first.
#[derive(Debug)]
pub struct Table {
    /// The version, time, node, user, command and size of each change, and a note.
    pub rows: Vec<Row>,
    /// The versions between which rows may be missing.
    pub hole: Option<(u64, u64)>,
}

/// A change of a file or directory, for programs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Change {
    /// Its path in the tree.
    pub path: String,
    /// Its number in the list of its file; none for versions that were not kept.
    pub version: Option<String>,
    /// The number with which a restore goes back to just before it; none if it is not in the past of this tree.
    pub before: Option<u64>,
    /// In seconds since 1970.
    pub time: u32,
    /// The node on which it was made.
    pub node: String,
    /// The user of the process that made it, or `-`.
    pub user: String,
    /// The command of that process, or `-`.
    pub command: String,
    /// The user for whom a task of Proxmox VE made it.
    pub task_user: Option<String>,
    /// The size of the new content, if there is any.
    pub size: Option<usize>,
    /// Whether the file still has this version.
    pub current: bool,
    /// What else a list says about it.
    pub note: String,
}

impl Past {
    /// `node`: the name of this node.
    pub(super) fn new(timeline: Timeline, tree: Tree, node: &str) -> Self {
        Self {
            names: Names::new(&timeline, &tree, node),
            timeline,
            tree,
            lists_all: false,
            since: 0,
            is_whole: true,
            users: RefCell::default(),
        }
    }

    /// Whether a path is a directory, or was one and has no file.
    pub(super) fn is_directory(&self, path: &[u8]) -> bool {
        match self.tree.lookup(path) {
            Some(entry) => entry.is_none_or(|entry| entry.is_dir()),
            None => self.below(path).next().is_some(),
        }
    }

    /// The lines of a directory and of all that was in it.
    pub(super) fn below(&self, dir: &[u8]) -> impl Iterator<Item = (&Bytes, &PathHistory)> {
        let start = match dir {
            [] => Vec::new(),
            dir => [dir, b"/"].concat(),
        };
        let range = (Bound::Included(&start[..]), Bound::Unbounded);
        let lines = self.timeline.lines.range::<[u8], _>(range);
        lines.take_while(move |(path, _)| path.starts_with(&start))
    }

    pub(super) fn is_listed(&self, it: &ListedVersion) -> bool {
        self.lists_all || it.origin != Origin::Local
    }

    /// A line of a list, for programs.
    pub(super) fn change(&self, number: String, it: &ListedVersion) -> Change {
        let (entry, record) = (&it.entry, &it.entry.record);
        let size = record.event.content().filter(|_| !entry.is_directory());
        let [version, _, node, shown, command, _, note] = self.row(number, it, None, it.is_current);
        let user = record.author.map_or(shown, |author| self.user(author.uid));
        Change {
            path: String::from_utf8_lossy(&record.path).into_owned(),
            version: (entry.kind != Kind::Gap).then_some(version),
            before: (it.origin == Origin::Own).then_some(record.version),
            time: record.time,
            node,
            user,
            command,
            task_user: record
                .author
                .and_then(|author| author.task_user().map(printable)),
            size: size.map(|data| data.len()),
            current: it.is_current,
            note,
        }
    }

    /// Formats a line of a list. `path`, if given, is put at the start of the note column.
    pub(super) fn row(
        &self,
        number: String,
        listed: &ListedVersion,
        path: Option<&[u8]>,
        is_current: bool,
    ) -> Row {
        let entry = &listed.entry;
        let record = &entry.record;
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
            self.names.of_writer(listed),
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
}
