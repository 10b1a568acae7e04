//! Removes files from the history of all nodes.
//!
//! A request is a file in the tree, so it also reaches a node that returns later, and means nothing to
//! other daemons. Each node answers with a file next to it, and keeps an edge that stops other nodes from
//! handing the path back.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    io::{self, Write as _},
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Weak,
};

use bytes::Bytes;

use super::{
    edge::{FORGET_DIR, Log},
    record::{Entry, Event, Fingerprint, Kind},
};
use crate::{
    dcdb::Backend,
    memdb::{GuestPath, Tree, inside, join, printable, split},
    source::Source,
    store::{self},
};

/// Holds each request as `ID`, with the path and a zero byte in it, and the answers as `ID.NODE`.
pub(crate) const DIR: &[u8] = FORGET_DIR;
/// First line of the answer of a node that has forgotten the path. The names of its backups follow.
pub(crate) const DONE: &str = "done";

/// Whether `path` is `wanted`, below it, or the same guest on another node.
pub(crate) fn is_covered(path: &[u8], wanted: &[u8]) -> bool {
    let guest = |path| GuestPath::parse(path).map(|guest| (guest.id, guest.kind));
    inside(path, wanted).is_some() || guest(wanted).is_some_and(|it| guest(path) == Some(it))
}

/// Removes the content of a path: its own records, those of names that it had before or after a move, and
/// those of an editor's copies.
#[derive(Debug)]
pub(super) struct Eraser {
    paths: [Vec<u8>; 3],
    /// Only what was gone in this version of the tree.
    version: u64,
    names: BTreeSet<Bytes>,
    contents: BTreeSet<Fingerprint>,
}

impl Eraser {
    pub(super) fn new<'a>(log: impl Iterator<Item = &'a Entry>, path: &[u8], version: u64) -> Self {
        let (dir, name) = split(path);
        let copies = [[name, b"~"].concat(), [b".", name, b".swp"].concat()];
        let mut eraser = Self {
            paths: [path.to_vec(), join(dir, &copies[0]), join(dir, &copies[1])],
            version,
            names: BTreeSet::new(),
            contents: BTreeSet::new(),
        };
        for entry in log {
            let record = &entry.record;
            let (Event::Written { from: other, .. } | Event::Removed { to: other }) = &record.event;
            if eraser.is_own(entry) {
                eraser.names.extend(other.clone());
                eraser.contents.extend(record.fingerprint());
            }
        }
        eraser
    }

    fn is_own(&self, entry: &Entry) -> bool {
        let mut paths = self.paths.iter();
        entry.until < self.version && paths.any(|it| is_covered(&entry.record.path, it))
    }

    /// Another file keeps a gap, or the version before would seem to have lasted.
    pub(super) fn erase(&self, entries: &mut Vec<Entry>) {
        entries.retain(|entry| !self.is_own(entry));
        for entry in entries.iter_mut().filter(|it| it.until < self.version) {
            let content = || entry.record.fingerprint();
            if self.names.contains(&entry.record.path)
                && content().is_some_and(|it| self.contents.contains(&it))
            {
                (entry.kind, entry.record.event) = (Kind::Gap, Event::Removed { to: None });
            }
        }
    }

    pub(super) fn erase_all(&self, log: &mut Log) {
        self.erase(&mut log.loose);
        for edge in &mut log.edges {
            self.erase(&mut edge.entries);
        }
    }
}

/// Answers that are not in the tree yet, by their paths.
pub(super) type Unsent = BTreeMap<Vec<u8>, String>;

/// The node that answers requests.
pub(super) struct Answerer {
    pub(super) backend: Weak<dyn Backend>,
    pub(super) node: String,
    pub(super) mountpoint: PathBuf,
}

impl std::fmt::Debug for Answerer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Answerer").finish_non_exhaustive()
    }
}

impl Answerer {
    /// The requests of a tree that are still open: the path to forget, the version of the request,
    /// and the path of the answer.
    pub(super) fn requests(&self, tree: &Tree) -> Vec<(Bytes, u64, Vec<u8>)> {
        let names = tree.find(DIR).and_then(|dir| tree.children(dir.inode));
        let request = |name: &[u8]| {
            let (request, newest) = (join(DIR, name), self.backend.upgrade()?.snapshot());
            let answer = [&request[..], b".", self.node.as_bytes()].concat();
            let path = Bytes::copy_from_slice(tree.file(&request)?.strip_suffix(b"\0")?);
            let is_answered = newest.file(&answer).is_some_and(|it| !it.is_empty());
            let version = tree.find(&request)?.version;
            (newest.find(&request).is_some() && !is_answered).then_some((path, version, answer))
        };
        let names = names.into_iter().flatten();
        names.filter_map(|(name, _)| request(name)).collect()
    }

    /// The text of an answer. `result`: whether the path was removed from the log.
    pub(super) fn answer(&self, path: &[u8], database: &Path, result: io::Result<()>) -> String {
        let mut text = match result {
            Ok(()) => format!("{DONE}\n"),
            Err(error) => format!("{error}\n"),
        };
        for backup in store::backups(database).unwrap_or_default() {
            if self.may_hold(&backup, path) {
                text += &printable(backup.as_os_str().as_bytes());
                text.push('\n');
            }
        }
        text
    }

    /// Writes an answer; returns whether that worked.
    ///
    /// The kernel learns of this node's changes only if they come through the mount. Another process
    /// makes the calls: a daemon that is killed while it waits for its own mount could never end.
    pub(super) fn send(&self, path: &[u8], text: &str) -> bool {
        let mut target = OsStr::new("of=").to_owned();
        target.push(self.mountpoint.join(OsStr::from_bytes(path)));
        let write = || {
            let mut dd = Command::new("dd");
            dd.arg(target).stdin(Stdio::piped()).stderr(Stdio::null());
            let mut dd = dd.spawn()?;
            let written = dd.stdin.take().map(|mut it| it.write_all(text.as_bytes()));
            let status = dd.wait()?;
            written.transpose().map(|_| status.success())
        };
        self.is_writable() && write().unwrap_or(false)
    }

    pub(super) fn is_writable(&self) -> bool {
        let backend = self.backend.upgrade();
        backend.is_some_and(|it| it.writable().is_ok())
    }

    /// A backup that cannot be read may hold anything.
    fn may_hold(&self, backup: &Path, wanted: &[u8]) -> bool {
        let report = Source::read(backup, &self.node).and_then(|it| store::check(&it.database));
        report.map_or(true, |report| {
            let guest = GuestPath::parse(wanted);
            report.tree.lookup(wanted).is_some()
                || guest.is_some_and(|guest| report.tree.guests().get(guest.id).is_some())
        })
    }
}
