//! Reads as much of the history and of the tree as a command needs.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    io,
};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use pmxcfs_client::typed_paths::tree_path;
use pmxcfs_core::{
    layout::RULES,
    memdb::{Tree, inside},
    merge::paths::CONF,
};
use pmxcfs_store::{
    database::Outline,
    history::{self, Changes, Log, Timeline, TreeMark, forget::is_covered},
};

use super::{file::directory_error, names::nodes_in, past::Past};
use crate::{database::Database, inspect};

/// By this factor a search goes further back each time.
const WIDENING: u64 = 4;

pub(super) struct Reader {
    database: Database,
    /// The names in the tree, for questions about single files.
    outline: Option<Outline>,
    /// The whole tree. With an outline, it is read only when a question needs it.
    whole: OnceCell<Tree>,
    mark: OnceCell<TreeMark>,
    /// The version of the tree when this was opened.
    pub(super) version: u64,
    /// Whether lists have the versions that are not the cluster's.
    pub(super) lists_all: bool,
    /// The names of all nodes by ID.
    nodes: BTreeMap<u32, String>,
    /// What the answers have to do without, each with the cause.
    pub(super) lacks: Vec<String>,
}

impl Reader {
    /// Has the daemon fetch what other nodes have, and reads the tree.
    pub(super) fn open(database: Database) -> Result<Self> {
        let fetched = history::fetch(&database.path);
        Self::new(database, fetched, None)
    }

    /// Like [`Reader::open`], for a command that may need only a few files.
    pub(super) fn open_for_files(database: Database) -> Result<Self> {
        let fetched = history::fetch(&database.path);
        let outline = Outline::read(&database.path);
        Self::new(database, fetched, outline)
    }

    /// Like [`Reader::open_for_files`], without asking other nodes.
    pub(super) fn open_own(database: Database) -> Result<Self> {
        let outline = Outline::read(&database.path);
        Self::new(database, Ok(Vec::new()), outline)
    }

    /// `fetched`: the nodes that did not answer.
    fn new(
        database: Database,
        fetched: io::Result<Vec<u32>>,
        outline: Option<Outline>,
    ) -> Result<Self> {
        // Read the tree before the log, so that the log has all of the tree's changes.
        let mut reader = Self {
            outline,
            database,
            whole: OnceCell::new(),
            mark: OnceCell::new(),
            version: 0,
            lists_all: false,
            nodes: BTreeMap::new(),
            lacks: Vec::new(),
        };
        let mut lacks = Vec::new();
        let tree = match reader.tree_with(|path| path == CONF) {
            Ok(tree) => tree,
            Err(error) if reader.log(&[], Changes::All)?.is_empty() => return Err(error),
            Err(error) => {
                lacks.push(format!("the current version: {error:#}"));
                reader.whole.get_or_init(Tree::new).clone()
            }
        };
        reader.version = tree.root().version;
        reader.nodes = nodes_in(&tree.file(CONF).unwrap_or_default());
        match fetched {
            Err(error) => lacks.push(format!("the history of the other nodes: {error}")),
            Ok(silent) => lacks.extend(silent.iter().map(|id| {
                let name = reader.nodes.get(id).cloned().unwrap_or(id.to_string());
                format!("the history of {name}: it does not answer")
            })),
        }
        for lack in &lacks {
            eprintln!("without {lack}");
        }
        reader.lacks = lacks;
        Ok(reader)
    }

    /// The name of this node.
    pub(super) fn node(&self) -> &str {
        &self.database.node
    }

    fn node_id(&self) -> Option<u32> {
        let mut nodes = self.nodes.iter();
        nodes.find_map(|(id, name)| (name == self.node()).then_some(*id))
    }

    pub(super) fn tree(&self) -> Result<&Tree> {
        if let Some(tree) = self.whole.get() {
            return Ok(tree);
        }
        let tree = inspect::tree(&self.database)?;
        Ok(self.whole.get_or_init(|| tree))
    }

    /// The outline, until the whole tree was read.
    fn outline(&self) -> Option<&Outline> {
        self.outline.as_ref().filter(|_| self.whole.get().is_none())
    }

    /// A tree that has at least the wanted files.
    pub(super) fn tree_with(&self, is_wanted: impl Fn(&[u8]) -> bool) -> Result<Tree> {
        let part = self.outline().and_then(|it| it.with_files(is_wanted));
        part.map_or_else(|| self.tree().cloned(), Ok)
    }

    /// Whether the present tree has a file there.
    pub(super) fn is_file(&self, path: &[u8]) -> bool {
        match self.whole.get() {
            Some(tree) => tree.find(path).is_some_and(|it| !it.is_dir()),
            None => self.outline().is_some_and(|it| it.has_file(path)),
        }
    }

    /// Whether the present tree has a directory there.
    fn is_directory(&self, path: &[u8]) -> bool {
        let tree = self.outline().map(Outline::directories);
        let found = tree.or(self.whole.get()).and_then(|it| it.lookup(path));
        found.is_some_and(|entry| entry.is_none_or(|it| it.is_dir()))
    }

    /// Whether a path is a directory, or the history has the creation or removal of one there. This reads nothing of
    /// what was in it.
    pub(super) fn was_directory(&self, path: &[u8]) -> bool {
        let own = [path, b"/"].concat();
        let is_recorded = |log: Log| log.entries().any(|it| it.record.path == own);
        !self.is_file(path)
            && (self.is_directory(path) || self.log(&[&own], Changes::None).is_ok_and(is_recorded))
    }

    fn log(&self, paths: &[&[u8]], changes: Changes<'_>) -> Result<Log> {
        history::read(&self.database.path, paths, changes).context("cannot read the history")
    }

    pub(super) fn path(&self, typed: &OsStr) -> Vec<u8> {
        let has_existed = |path: &[u8]| {
            let log = self.log(&[path], Changes::None).unwrap_or_default();
            let mut entries = log.entries();
            entries.any(|it| inside(&it.record.path, path).is_some())
        };
        tree_path(typed, self.node(), |path| {
            self.is_file(path) || self.is_directory(path) || has_existed(path)
        })
    }

    /// All versions of a file, or of all that was in a directory.
    pub(super) fn of(&self, path: &[u8]) -> Result<Past> {
        self.read(Some(path), Changes::None)
    }

    /// All versions of several files.
    pub(super) fn of_all(&self, paths: &BTreeSet<Bytes>) -> Result<Past> {
        let paths = Vec::from_iter(paths.iter().map(|path| &path[..]));
        self.read_paths(&paths, Changes::None)
    }

    /// All versions of a file. A directory is refused first, since its history can be the whole log.
    pub(super) fn of_file(&self, path: &[u8]) -> Result<Past> {
        if self.is_directory(path) {
            return Err(directory_error(path));
        }
        self.of(path)
    }

    pub(super) fn read(&self, path: Option<&[u8]>, changes: Changes<'_>) -> Result<Past> {
        self.read_paths(path.as_slice(), changes)
    }

    fn read_paths(&self, paths: &[&[u8]], changes: Changes<'_>) -> Result<Past> {
        // A version that is restored brings its access rule.
        let rules = paths.first().map(|_| RULES.as_bytes());
        let paths = &Vec::from_iter(paths.iter().copied().chain([CONF]).chain(rules));
        if matches!(changes, Changes::None)
            && let Some(past) = self.read_files(paths)
        {
            return Ok(past);
        }
        let tree = self.tree()?;
        let read = |changes| -> Result<_> {
            let log = self.log(paths, changes)?;
            let timeline = match changes {
                Changes::Last(..) => {
                    let mark = *self.mark.get_or_init(|| TreeMark::of(tree));
                    Timeline::of_recent(&log, tree, mark, self.node_id())
                }
                _ => Timeline::of_node(&log, tree, self.node_id()),
            };
            Ok((timeline, log.since, log.is_excerpt()))
        };
        let (mut timeline, mut since, mut is_excerpt) = read(changes)?;
        if !timeline.is_current {
            // A change is in the database a moment before the daemon begins to record it.
            (timeline, since, is_excerpt) = read(changes)?;
        }
        if !timeline.is_current && is_excerpt {
            // Only all records can tell how the tree is related to the log.
            (timeline, since, is_excerpt) = read(Changes::All)?;
        }
        let mut past = Past::new(timeline, tree.clone(), self.node());
        (past.lists_all, past.is_whole) = (self.lists_all, !is_excerpt);
        if matches!(changes, Changes::Last(..)) {
            past.since = since;
        }
        Ok(past)
    }

    /// The versions of files without the rest of the tree, if that gives the same answer.
    fn read_files(&self, paths: &[&[u8]]) -> Option<Past> {
        let is_wanted = |path: &[u8]| paths.iter().any(|wanted| is_covered(path, wanted));
        // The list of a directory says whether any changes are missing, which only all files can tell.
        if paths.iter().any(|path| self.is_directory(path)) {
            return None;
        }
        let part = self.outline()?.with_files(is_wanted)?;
        let log = self.log(paths, Changes::None).ok()?;
        let timeline = Timeline::of_files(&log, &part, self.node_id(), is_wanted)?;
        let mut past = Past::new(timeline, part, self.node());
        (past.lists_all, past.is_whole) = (self.lists_all, false);
        (!paths.iter().any(|path| past.is_directory(path))).then_some(past)
    }

    /// The last changes in a directory: at first twice `count`, since some are not shown, and then more until they suffice.
    pub(super) fn last(
        &self,
        dir: &[u8],
        count: u64,
        suffices: impl Fn(&Past) -> bool,
    ) -> Result<Past> {
        let mut count = count.max(1).saturating_mul(2);
        loop {
            let past = self.read(None, Changes::Last(dir, count, self.tree()?))?;
            if past.since == 0 || suffices(&past) {
                return Ok(past);
            }
            count = count.saturating_mul(WIDENING);
        }
    }

    /// What to do about changes between two versions that this node lacks.
    pub(super) fn elsewhere(&self, since: u64, until: u64) -> String {
        let others = history::others(&self.database.path).into_iter();
        let others = others.filter(|(_, extent)| extent.has_some(since, until));
        let names = Vec::from_iter(others.filter_map(|(id, _)| self.nodes.get(&id).cloned()));
        let other_ways = "start the nodes that are offline, or use a backup with 'pmxcfs replace'";
        match names.is_empty() {
            true => other_ways.to_owned(),
            false => format!(
                "try it on {}, where the history has more; or {other_ways}",
                names.join(" or ")
            ),
        }
    }
}
