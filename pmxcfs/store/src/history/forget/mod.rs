//! Removes a file and its copies, or the versions that contain a text, from the history and the database files of all nodes.
//!
//! A request is a file in the tree, so it also reaches a node that returns later, and daemons without a history ignore
//! it. Each node answers with a file next to the request, and records an edge that keeps it from fetching the versions back
//! from other nodes.
//!
//! | module | task |
//! |---|---|
//! | `order` | what a request asks for |
//! | `needle` | finds a text by its hashes |
//! | `names` | recognizes the copies that editors make |
//! | `eraser` | finds the records of a path and of its copies, or those with a text, and removes them |
//! | `leftovers` | lists what is removed, and the files that stay |
//! | `answer` | what a node reports |

mod answer;
mod eraser;
mod leftovers;
mod names;
mod needle;
mod order;
#[cfg(test)]
mod tests;

use std::{
    ffi::OsStr,
    fs,
    io::{self, Write as _},
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Weak,
};

use pmxcfs_client::files::sidecar;
use pmxcfs_core::{
    dcdb::{Backend, earlier_content},
    layout::FORGET_REQUESTS,
    memdb::{Tree, join, printable},
    merge::paths::CONF,
};

pub use self::{
    answer::{Answer, Finding, Outcome},
    names::{is_covered, original},
    needle::Needle,
    order::{Order, Subject},
};
pub(super) use self::{
    eraser::{Eraser, Forgotten},
    leftovers::versions_by_file,
};
use crate::{
    backups::Source,
    database::{self, ScrubError, Scrubber},
};

/// The directory of the requests. A request is a file `ID` that contains an [`Order`]; each node
/// answers in `ID.NODE`.
pub const DIR: &[u8] = FORGET_REQUESTS.as_bytes();
/// Suffix of a request's ID. Without it, the command of release 0.1.7 removes the request as soon as all have answered.
pub const DETAILED: &[u8] = b"-2";

/// A request in the tree.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Request {
    /// Path of the request itself.
    file: Vec<u8>,
    pub(super) order: Order,
    /// Version of the tree in which the request was written.
    pub(super) version: u64,
}

/// This node's side of the protocol: it checks for pending requests, and writes the answers.
pub(super) struct Responder {
    pub(super) backend: Weak<dyn Backend>,
    pub(super) scrubber: Scrubber,
    pub(super) node: String,
    pub(super) mountpoint: PathBuf,
}

impl std::fmt::Debug for Responder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Answerer").finish_non_exhaustive()
    }
}

/// The requests in a tree, answered or not.
pub(super) fn requests(tree: &Tree) -> Vec<Request> {
    let names = tree.find(DIR).and_then(|dir| tree.children(dir.inode));
    let request = |name: &[u8]| {
        let file = join(DIR, name);
        Some(Request {
            order: Order::parse(&tree.file(&file)?)?,
            version: tree.find(&file)?.version,
            file,
        })
    };
    let names = names.into_iter().flatten();
    names.filter_map(|(name, _)| request(name)).collect()
}

impl Responder {
    fn answer_path(&self, request: &Request) -> Vec<u8> {
        [&request.file[..], b".", self.node.as_bytes()].concat()
    }

    /// Whether the newest tree still has the request, and no answer of this node.
    pub(super) fn is_awaited(&self, request: &Request) -> bool {
        self.backend.upgrade().is_some_and(|backend| {
            let newest = backend.snapshot();
            let answer = newest.file(&self.answer_path(request));
            newest.find(&request.file).is_some() && answer.is_none_or(|text| text.is_empty())
        })
    }

    /// Removes the versions that a request in this `tree` has erased from the files of the database.
    pub(super) fn scrub(
        &self,
        request: &Request,
        eraser: &Eraser,
        tree: &Tree,
    ) -> Result<(), ScrubError> {
        let entry = tree.find(&request.file).ok_or(ScrubError::Behind)?;
        let is_standalone = tree.find(CONF).is_none();
        (self.scrubber).scrub(entry, is_standalone, |data| eraser.is_secret(data))
    }

    /// The backups of a database that have the text, or a version of the path that the `present` tree lacks.
    pub(super) fn backups_with(
        &self,
        eraser: &Eraser,
        database: &Path,
        present: &Tree,
    ) -> Vec<String> {
        // A backup that cannot be read may hold anything.
        let may_hold = |backup: &PathBuf| {
            let source = Source::read(backup, &self.node);
            source.map_or(true, |it| is_in_database(eraser, &it.database, present))
        };
        let backups = super::log_failure("list the backups", database::backups(database));
        let backups = backups.into_iter().flatten();
        let name = |backup: PathBuf| printable(backup.as_os_str().as_bytes());
        backups.filter(may_hold).map(name).collect()
    }

    /// Writes an answer; returns whether that worked.
    ///
    /// The answer is written through the mount, because the kernel learns of this node's changes only that way. A child
    /// process writes it: a daemon that is killed while it waits for its own mount could never exit.
    pub(super) fn send(&self, request: &Request, answer: &Answer) -> bool {
        let text = answer.encode();
        let path = self.answer_path(request);
        let mut target = OsStr::new("of=").to_owned();
        target.push(self.mountpoint.join(OsStr::from_bytes(&path)));
        let write = || -> io::Result<bool> {
            let mut dd = Command::new("dd");
            dd.arg(target).stdin(Stdio::piped()).stderr(Stdio::null());
            let mut dd = dd.spawn()?;
            let input = dd.stdin.take();
            let written = input.map(|mut input| input.write_all(text.as_bytes()));
            let status = dd.wait()?;
            written.transpose().map(|_| status.success())
        };
        self.is_writable() && write().unwrap_or(false)
    }

    pub(super) fn left_out_nodes(&self) -> Vec<u32> {
        let backend = self.backend.upgrade();
        backend.map_or_else(Vec::new, |backend| backend.left_out_nodes())
    }

    pub(super) fn is_writable(&self) -> bool {
        let backend = self.backend.upgrade();
        backend.is_some_and(|backend| backend.writable().is_ok())
    }
}

/// Whether a copy of a database may have what is forgotten: in its tree, in its ledger, or in unused parts of its files.
fn is_in_database(eraser: &Eraser, database: &Path, present: &Tree) -> bool {
    let has_text =
        |suffix| fs::read(sidecar(database, suffix)).is_ok_and(|content| eraser.has_text(&content));
    database::check(database).map_or(true, |report| eraser.is_in(&report.tree, present))
        || (database::readable_ledger(database).iter())
            .filter_map(earlier_content)
            .any(|data| eraser.is_secret(&data))
        || eraser.is_for_text() && ["", "-wal"].into_iter().any(has_text)
}
