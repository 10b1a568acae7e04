//! Reads as much of the history and of the tree as a command needs.

use std::{
    cell::OnceCell,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    io,
};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use pmxcfs_client::{restore_rules::is_consulted, typed_paths::tree_path};
use pmxcfs_core::{
    layout::RULES,
    memdb::{GuestPath, Tree, inside},
    merge::paths::{CONF, is_status},
};
use pmxcfs_store::{
    database::Outline,
    history::{self, Changes, CurrentTree, Log, Timeline, TreeChecksum, forget::is_covered},
};

use super::{file::directory_error, names::nodes_in, past::Past};
use crate::{database::Database, inspect};

/// By this factor a search goes further back each time.
const WIDENING: u64 = 4;

/// What a command wants to know besides the versions of the paths that it names.
#[derive(Clone, Copy)]
enum Question<'a> {
    Nothing,
    /// At least so many of the last changes in a directory.
    Last(&'a [u8], u64),
    /// All that a restore of a file or directory to a version needs.
    Undo(&'a [u8], u64),
}

impl<'a> Question<'a> {
    fn changes(self, tree: &'a dyn CurrentTree) -> Changes<'a> {
        match self {
            Self::Nothing => Changes::None,
            Self::Last(dir, count) => Changes::Last(dir, count, tree),
            Self::Undo(_, version) => Changes::Undone(version, tree),
        }
    }
}

pub(super) struct Reader {
    database: Database,
    /// The names in the tree, if a daemon serves it.
    outline: Option<Outline>,
    /// The whole tree. With an outline, it is read only when a question needs it.
    whole: OnceCell<Tree>,
    mark: OnceCell<TreeChecksum>,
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
    /// Has the daemon fetch what other nodes have, and reads the names in the tree.
    pub(super) fn open(database: Database) -> Result<Self> {
        let fetched = history::fetch(&database.path);
        Self::new(database, fetched)
    }

    /// Like [`Reader::open`], without asking other nodes.
    pub(super) fn open_own(database: Database) -> Result<Self> {
        Self::new(database, Ok(Vec::new()))
    }

    /// `fetched`: the nodes that did not answer.
    fn new(database: Database, fetched: io::Result<Vec<u32>>) -> Result<Self> {
        // Read the tree before the log, so that the log has all of the tree's changes.
        let mut reader = Self {
            outline: Outline::read(&database.path),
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

    fn tree(&self) -> Result<&Tree> {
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
    fn is_file(&self, path: &[u8]) -> bool {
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
        self.read(&[path], Question::Nothing)
    }

    /// All versions of several files.
    pub(super) fn of_all(&self, paths: &BTreeSet<Bytes>) -> Result<Past> {
        let paths = Vec::from_iter(paths.iter().map(|path| &path[..]));
        self.read(&paths, Question::Nothing)
    }

    /// All versions of a file. A directory is refused first, since its history can be the whole log.
    pub(super) fn of_file(&self, path: &[u8]) -> Result<Past> {
        if self.is_directory(path) {
            return Err(directory_error(path));
        }
        self.of(path)
    }

    /// The whole history, with the whole tree.
    pub(super) fn all(&self) -> Result<Past> {
        self.read_with_tree(&[], Changes::All)
    }

    /// What a restore of a file or directory to a version needs.
    pub(super) fn to_undo(&self, path: &[u8], version: u64) -> Result<Past> {
        // Only the history knows a path that the tree lacks.
        let gone = (!self.is_file(path) && !self.is_directory(path)).then_some(path);
        self.read(gone.as_slice(), Question::Undo(path, version))
    }

    fn read(&self, paths: &[&[u8]], question: Question<'_>) -> Result<Past> {
        // A version that is restored brings its access rule.
        let rules = paths.first().map(|_| RULES.as_bytes());
        let paths = &Vec::from_iter(paths.iter().copied().chain([CONF]).chain(rules));
        match self.read_with_outline(paths, question) {
            Some(past) => Ok(past),
            None => self.read_with_tree(paths, question.changes(self.tree()?)),
        }
    }

    /// Reads the content of only those files that the answer depends on. `None` if that might give another answer, or
    /// one of them has changed since the outline was read.
    fn read_with_outline(&self, paths: &[&[u8]], question: Question<'_>) -> Option<Past> {
        let outline = self.outline()?;
        let read = || self.log(paths, question.changes(outline)).ok();
        // A change is in the database a moment before the daemon begins to record it.
        let log = read()
            .filter(|log| !log.ends_before(self.version))
            .or_else(read)?;
        let (since, changed) = match question {
            Question::Nothing => (0, BTreeSet::new()),
            Question::Last(dir, count) => {
                // Where the log is short, the older files fill the list.
                let since = match log.since {
                    0 => version_back(outline, dir, count),
                    since => since,
                };
                let mut changed = log.paths_since(since, outline)?;
                changed.retain(|path| inside(path, dir).is_some());
                (since, changed)
            }
            Question::Undo(_, version) => (0, log.paths_since(version, outline)?),
        };
        let is_listed =
            |path: &[u8]| changed.contains(path) || paths.iter().any(|it| is_covered(path, it));
        let is_compared = match question {
            Question::Undo(scope, _) => Some(compared_in_restore(&log, scope)),
            _ => None,
        };
        let part = outline.with_files(|path| {
            // Status files change all the time, and lists leave them out.
            is_listed(path) && (!is_status(path) || paths.contains(&path))
                || is_compared.as_ref().is_some_and(|it| it(path))
        })?;
        let timeline = Timeline::of_part(&log, &part, self.node_id())?;
        let mut past = Past::new(timeline, part, self.node());
        (past.lists_all, past.is_whole, past.since) = (self.lists_all, false, since);
        Some(past)
    }

    fn read_with_tree(&self, paths: &[&[u8]], changes: Changes<'_>) -> Result<Past> {
        let tree = self.tree()?;
        let read = |changes| -> Result<_> {
            let log = self.log(paths, changes)?;
            let timeline = match changes {
                Changes::Last(..) => {
                    let mark = *self.mark.get_or_init(|| TreeChecksum::of(tree));
                    Timeline::of_recent(&log, tree, mark, self.node_id())
                }
                _ => Timeline::of_node(&log, tree, self.node_id()),
            };
            Ok((timeline, log.since, log.is_excerpt()))
        };
        let (mut timeline, mut since, mut is_excerpt) = read(changes)?;
        if !timeline.is_current {
            // The daemon may be about to record the last change.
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

    /// The last changes in a directory: at first twice `count`, since some are not shown, and then more until they suffice.
    pub(super) fn last(
        &self,
        dir: &[u8],
        count: u64,
        suffices: impl Fn(&Past) -> bool,
    ) -> Result<Past> {
        let mut count = count.max(1).saturating_mul(2);
        loop {
            let past = self.read(&[], Question::Last(dir, count))?;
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

/// The version from which on a directory has `count` files; 0 if it has no more than that.
fn version_back(outline: &Outline, dir: &[u8], count: u64) -> u64 {
    let files = outline.files().filter(|it| inside(it.0, dir).is_some());
    let mut versions = Vec::from_iter(files.map(|it| Reverse(it.1)));
    match usize::try_from(count) {
        Ok(count) if count < versions.len() => versions.select_nth_unstable(count).1.0 + 1,
        _ => 0,
    }
}

/// The files that a restore of `scope` looks at. A guest that was ever there is restored wherever it is now.
fn compared_in_restore(log: &Log, scope: &[u8]) -> impl Fn(&[u8]) -> bool {
    let guest = |path: &[u8]| GuestPath::parse(path).map(|guest| guest.id);
    let recorded = log.entries().map(|it| &it.record.path[..]);
    let inner = recorded.filter(|path| is_covered(path, scope));
    let guests = BTreeSet::from_iter(inner.chain([scope]).filter_map(guest));
    move |path| {
        is_covered(path, scope)
            || is_consulted(path)
            || guest(path).is_some_and(|id| guests.contains(&id))
    }
}
