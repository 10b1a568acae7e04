//! Builds a tree from the rows of a database or a state transfer, and reports problems.

use std::{collections::BTreeMap, fmt, sync::Arc};

use super::{
    entry::{Inode, TreeEntry},
    guests::{GuestKind, GuestPath, Guests, is_valid_node_name, parse_config_name},
    path::printable,
    tree::{Root, Tree},
};

/// Identifies a row for an administrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowRef {
    /// Inode column.
    pub inode: Inode,
    /// Parent column.
    pub parent: Inode,
    /// Name column, escaped for printing.
    pub name: String,
}

impl RowRef {
    /// Identifies the row of an entry.
    #[must_use]
    pub(crate) fn of(entry: &TreeEntry) -> Self {
        Self {
            inode: entry.inode,
            parent: entry.parent,
            name: printable(&entry.name),
        }
    }
}

impl fmt::Display for RowRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "inode {} (name '{}', parent {})",
            self.inode, self.name, self.parent
        )
    }
}

/// What is wrong with a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoadProblem {
    /// The parent row does not exist.
    MissingParent,
    /// The parent is a file.
    ParentIsFile,
    /// Another row has the same parent and name.
    DuplicateName(RowRef),
    /// The guest has a second configuration.
    DuplicateGuest(u32, RowRef),
    /// There is a file in place of a guest directory.
    GuestFolderIsFile,
    /// The directory is its own ancestor.
    Cycle,
    /// The inode is above the version of the tree, so a new entry could replace this one.
    InodeAboveVersion,
    /// No path can contain this name.
    ImpossibleName,
    /// A virtual file hides it.
    HiddenName,
}

/// Names in the root directory that the mount itself provides.
pub const VIRTUAL_NAMES: [&[u8]; 10] = [
    b"local",
    b"qemu-server",
    b"openvz",
    b"lxc",
    b".version",
    b".members",
    b".vmlist",
    b".rrd",
    b".clusterlog",
    b".debug",
];

/// A problem and the affected row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadIssue {
    /// The row.
    pub row: RowRef,
    /// What is wrong.
    pub problem: LoadProblem,
}

impl LoadIssue {
    /// Whether the tree cannot be represented, so that loading must fail.
    ///
    /// Trees with other problems load, either with entries that cannot be reached, as on other
    /// members, or with a guest that is listed in only one place, where other implementations
    /// refuse to start.
    #[must_use]
    pub(crate) fn is_fatal(&self) -> bool {
        match self.problem {
            LoadProblem::MissingParent | LoadProblem::DuplicateName(_) => true,
            LoadProblem::ParentIsFile
            | LoadProblem::DuplicateGuest(..)
            | LoadProblem::GuestFolderIsFile
            | LoadProblem::Cycle
            | LoadProblem::InodeAboveVersion
            | LoadProblem::ImpossibleName
            | LoadProblem::HiddenName => false,
        }
    }

    /// Whether the database must be repaired before a daemon starts with it: an entry could not be
    /// reached, or could be replaced by a new one.
    #[must_use]
    pub fn needs_repair(&self) -> bool {
        match self.problem {
            LoadProblem::MissingParent
            | LoadProblem::DuplicateName(_)
            | LoadProblem::ParentIsFile
            | LoadProblem::Cycle
            | LoadProblem::InodeAboveVersion
            | LoadProblem::ImpossibleName => true,
            LoadProblem::DuplicateGuest(..)
            | LoadProblem::GuestFolderIsFile
            | LoadProblem::HiddenName => false,
        }
    }
}

impl fmt::Display for LoadIssue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let row = &self.row;
        match &self.problem {
            LoadProblem::MissingParent => write!(f, "{row}: its directory does not exist"),
            LoadProblem::ParentIsFile => write!(f, "{row}: its parent is a file"),
            LoadProblem::DuplicateName(other) => {
                write!(f, "{row}: same directory and name as {other}")
            }
            LoadProblem::DuplicateGuest(id, other) => {
                write!(f, "{row}: guest {id} is configured in {other} as well")
            }
            LoadProblem::GuestFolderIsFile => {
                write!(f, "{row}: a file with the name of a node's guest directory")
            }
            LoadProblem::Cycle => write!(f, "{row}: the directory is its own ancestor"),
            LoadProblem::InodeAboveVersion => write!(
                f,
                "{row}: the inode is above the version of the tree, so a new entry could replace it"
            ),
            LoadProblem::ImpossibleName => write!(f, "{row}: no path can have this name"),
            LoadProblem::HiddenName => write!(f, "{row}: hidden by the virtual file of this name"),
        }
    }
}

impl Tree {
    /// Builds a tree from all entries except the root.
    ///
    /// Also returns the problems that did not prevent loading.
    ///
    /// # Errors
    /// All problems, if at least one of them is fatal.
    pub fn load(
        root: Root,
        rows: Vec<Arc<TreeEntry>>,
    ) -> Result<(Self, Vec<LoadIssue>), Vec<LoadIssue>> {
        let mut tree = Self::new();
        tree.root = root;
        let mut issues = Vec::new();
        let directories: BTreeMap<Inode, bool> =
            rows.iter().map(|row| (row.inode, row.is_dir())).collect();
        for entry in rows {
            let mut report = |problem| {
                issues.push(LoadIssue {
                    row: RowRef::of(&entry),
                    problem,
                })
            };
            if entry.inode.0 > root.version {
                report(LoadProblem::InodeAboveVersion);
            }
            if matches!(&*entry.name, b"." | b"..") || entry.name.contains(&b'/') {
                report(LoadProblem::ImpossibleName);
            }
            if entry.parent == Inode::ROOT {
                if VIRTUAL_NAMES.contains(&&*entry.name) {
                    report(LoadProblem::HiddenName);
                }
            } else {
                match directories.get(&entry.parent) {
                    None => report(LoadProblem::MissingParent),
                    Some(false) => report(LoadProblem::ParentIsFile),
                    Some(true) => {}
                }
            }
            if let Some(other) = tree.child(entry.parent, &entry.name) {
                report(LoadProblem::DuplicateName(RowRef::of(other)));
                continue;
            }
            tree.load_row(entry, &directories);
        }
        tree.report_cycles(&mut issues);
        let (guests, guest_issues) = tree.list_guests(&Guests::default());
        tree.guests = guests;
        issues.extend(guest_issues);
        if issues.iter().any(LoadIssue::is_fatal) {
            Err(issues)
        } else {
            Ok((tree, issues))
        }
    }

    /// Adds a row whose parent may follow later.
    fn load_row(&mut self, entry: Arc<TreeEntry>, directories: &BTreeMap<Inode, bool>) {
        if directories.get(&entry.parent) == Some(&true) {
            self.children.entry(entry.parent).or_default();
        }
        self.put(entry);
    }

    /// Reports each directory of a cycle. Visits every directory once.
    fn report_cycles(&self, issues: &mut Vec<LoadIssue>) {
        let mut walks: BTreeMap<Inode, Inode> = BTreeMap::new();
        for start in self.children.keys() {
            let mut at = *start;
            let mut entry = self.entries.get(&at);
            while let Some(found) = entry
                && !walks.contains_key(&at)
            {
                walks.insert(at, *start);
                at = found.parent;
                entry = self.entries.get(&at);
            }
            // Only a walk that reaches itself has found a cycle.
            let first = at;
            while let Some(found) = entry
                && walks.get(&at) == Some(start)
            {
                issues.push(LoadIssue {
                    row: RowRef::of(found),
                    problem: LoadProblem::Cycle,
                });
                at = found.parent;
                entry = (at != first).then(|| self.entries.get(&at)).flatten();
            }
        }
    }

    /// Builds the guest list from the tree, continuing the counters of `previous`.
    pub(super) fn list_guests(&self, previous: &Guests) -> (Guests, Vec<LoadIssue>) {
        let mut issues = Vec::new();
        let nodes = self
            .child(Inode::ROOT, b"nodes")
            .filter(|entry| entry.is_dir());
        let mut guests = previous.rebuild(nodes.is_some());
        let mut seen: BTreeMap<u32, RowRef> = BTreeMap::new();
        let node_dirs = nodes
            .and_then(|entry| self.children(entry.inode))
            .into_iter()
            .flatten();
        for (node, dir) in node_dirs {
            let Ok(node) = std::str::from_utf8(node) else {
                continue;
            };
            if !is_valid_node_name(node.as_bytes()) || !self.is_dir(*dir) {
                continue;
            }
            for kind in GuestKind::ALL {
                let Some(folder) = self.child(*dir, kind.folder().as_bytes()) else {
                    continue;
                };
                let Some(files) = self.children(folder.inode) else {
                    let row = RowRef::of(folder);
                    issues.push(LoadIssue {
                        row,
                        problem: LoadProblem::GuestFolderIsFile,
                    });
                    continue;
                };
                for entry in files.values().filter_map(|inode| self.get(*inode)) {
                    let Some(id) = parse_config_name(&entry.name).filter(|_| !entry.is_dir())
                    else {
                        continue;
                    };
                    let row = RowRef::of(entry);
                    if let Some(other) = seen.get(&id) {
                        let problem = LoadProblem::DuplicateGuest(id, other.clone());
                        issues.push(LoadIssue { row, problem });
                        continue;
                    }
                    seen.insert(id, row);
                    guests.list(&GuestPath {
                        id,
                        node: node.into(),
                        kind,
                    });
                }
            }
        }
        (guests, issues)
    }
}
