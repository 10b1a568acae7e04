//! Reads as much of the history as a command needs.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    path::PathBuf,
};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use pmxcfs_client::typed_paths::tree_path;
use pmxcfs_core::{
    layout::RULES,
    memdb::{Tree, inside},
    merge::paths::CONF,
};
use pmxcfs_store::history::{self, Changes, Log, Timeline};

use super::{file::directory_error, names::nodes_in, past::Past};
use crate::{database::Database, inspect};

/// By this factor a search goes further back each time.
const WIDENING: u64 = 4;

pub(super) struct Reader {
    database: PathBuf,
    pub(super) tree: Tree,
    /// Whether lists have the versions that are not the cluster's.
    pub(super) lists_all: bool,
    /// The name of this node, and those of all by ID.
    pub(super) node: String,
    nodes: BTreeMap<u32, String>,
    /// What the answers have to do without, each with the cause.
    pub(super) lacks: Vec<String>,
}

impl Reader {
    /// Has the daemon fetch what other nodes have, and reads the tree.
    pub(super) fn open(database: &Database) -> Result<Self> {
        let fetched = history::fetch(&database.path);
        let mut reader = Self {
            database: database.path.clone(),
            tree: Tree::new(),
            lists_all: false,
            node: database.node.clone(),
            nodes: BTreeMap::new(),
            lacks: Vec::new(),
        };
        let mut lacks = Vec::new();
        // Read the tree before the log, so that the log has all of the tree's changes.
        match inspect::tree(database) {
            Ok(tree) => reader.tree = tree,
            Err(error) if reader.log(&[], Changes::All)?.is_empty() => return Err(error),
            Err(error) => lacks.push(format!("the current version: {error:#}")),
        }
        reader.nodes = nodes_in(&reader.tree.file(CONF).unwrap_or_default());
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

    fn log(&self, paths: &[&[u8]], changes: Changes<'_>) -> Result<Log> {
        history::read(&self.database, paths, changes).context("cannot read the history")
    }

    pub(super) fn path(&self, typed: &OsStr) -> Vec<u8> {
        let has_existed = |path: &[u8]| {
            let log = self.log(&[path], Changes::None).unwrap_or_default();
            let mut entries = log.entries();
            entries.any(|it| inside(&it.record.path, path).is_some())
        };
        tree_path(typed, &self.node, |path| {
            self.tree.lookup(path).is_some() || has_existed(path)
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

    /// Whether the present tree has a directory there.
    fn is_directory(&self, path: &[u8]) -> bool {
        let found = self.tree.lookup(path);
        found.is_some_and(|entry| entry.is_none_or(|it| it.is_dir()))
    }

    pub(super) fn read(&self, path: Option<&[u8]>, changes: Changes<'_>) -> Result<Past> {
        self.read_paths(path.as_slice(), changes)
    }

    fn read_paths(&self, paths: &[&[u8]], changes: Changes<'_>) -> Result<Past> {
        // A version that is restored brings its access rule.
        let rules = paths.first().map(|_| RULES.as_bytes());
        let paths = &Vec::from_iter(paths.iter().copied().chain([CONF]).chain(rules));
        let mut own = self.nodes.iter();
        let own = own.find_map(|(id, name)| (*name == self.node).then_some(*id));
        let read = |changes| -> Result<_> {
            let log = self.log(paths, changes)?;
            let timeline = Timeline::of_node(&log, &self.tree, own);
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
        let mut past = Past::new(timeline, self.tree.clone(), &self.node);
        (past.lists_all, past.is_whole) = (self.lists_all, !is_excerpt);
        if matches!(changes, Changes::Last(..)) {
            past.since = since;
        }
        Ok(past)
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
            let past = self.read(None, Changes::Last(dir, count, &self.tree))?;
            if past.since == 0 || suffices(&past) {
                return Ok(past);
            }
            count = count.saturating_mul(WIDENING);
        }
    }

    /// What to do about changes between two versions that this node lacks.
    pub(super) fn elsewhere(&self, since: u64, until: u64) -> String {
        let others = history::others(&self.database).into_iter();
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
