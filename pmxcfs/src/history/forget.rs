//! Removes files from the history of all nodes.
//!
//! A request is a file in the tree, so it also reaches a node that returns later, and means nothing to
//! other daemons. Each node answers with a file next to it.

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

use super::record::{Entry, Event, Record};
use crate::{
    dcdb::Backend,
    memdb::{GuestPath, Tree, inside, join, printable, split},
    store::{self, Source},
};

/// Holds each request as `ID`, with the path and a zero byte in it, and the answers as `ID.NODE`.
pub(crate) const DIR: &[u8] = b"priv/forget";
/// First line of the answer of a node that has forgotten the path. The names of its backups follow.
pub(crate) const DONE: &str = "done";

/// Whether `path` is `wanted`, below it, or the same guest on another node.
pub(crate) fn is_covered(path: &[u8], wanted: &[u8]) -> bool {
    let guest = |path| GuestPath::parse(path).map(|guest| (guest.id, guest.kind));
    inside(path, wanted).is_some() || guest(wanted).is_some_and(|it| guest(path) == Some(it))
}

/// Tells which records have the content of a path: its own, those of names that it had before or
/// after a move, and those of an editor's copies.
pub(super) fn selector(log: &[Entry], wanted: &[u8]) -> impl Fn(&Record) -> bool + use<> {
    let (dir, name) = split(wanted);
    let copies = [[name, b"~"].concat(), [b".", name, b".swp"].concat()];
    let paths = [
        wanted.to_vec(),
        join(dir, &copies[0]),
        join(dir, &copies[1]),
    ];
    let is_own = move |record: &Record| paths.iter().any(|it| is_covered(&record.path, it));
    let (mut names, mut contents) = (BTreeSet::new(), BTreeSet::new());
    for record in log.iter().map(|it| &it.record).filter(|it| is_own(it)) {
        let (Event::Written { from: other, .. } | Event::Removed { to: other }) = &record.event;
        names.extend(other.clone());
        contents.extend(record.fingerprint());
    }
    move |record| {
        let has_content = || {
            record
                .fingerprint()
                .is_some_and(|it| contents.contains(&it))
        };
        is_own(record) || names.contains(&record.path) && has_content()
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
    /// The requests of a tree that are still open: the path to forget, and that of the answer.
    pub(super) fn requests(&self, tree: &Tree) -> Vec<(Bytes, Vec<u8>)> {
        let names = tree.find(DIR).and_then(|dir| tree.children(dir.inode));
        let request = |name: &[u8]| {
            let (request, newest) = (join(DIR, name), self.backend.upgrade()?.snapshot());
            let answer = [&request[..], b".", self.node.as_bytes()].concat();
            let path = Bytes::copy_from_slice(tree.file(&request)?.strip_suffix(b"\0")?);
            let is_answered = newest.file(&answer).is_some_and(|it| !it.is_empty());
            (newest.find(&request).is_some() && !is_answered).then_some((path, answer))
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
        let is_writable = self
            .backend
            .upgrade()
            .is_some_and(|it| it.writable().is_ok());
        is_writable && write().unwrap_or(false)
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
