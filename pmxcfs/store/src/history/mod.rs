//! The history of all files: earlier versions, with time, node and author.
//!
//! The history is an append-only log that describes a graph, much like Git's. A vertex is a *state* of the tree,
//! identified by a checksum. An *edge* leads from one state to the next, and holds a *record* for each file that it
//! changes. The edges that lead to a tree are its *ancestors*, and the *tip* is the last state that this node has recorded.
//!
//! | module | task |
//! |---|---|
//! | `queue` | published trees that are not recorded yet |
//! | `lag` | makes readers wait until those are recorded |
//! | `coverage`, `current_tree` | spare readers from loading the whole tree |
//! | `writer` | the thread that records them |
//! | `disk` | the log of this node, as that thread and the exchange use it |
//! | `changes` | what happened to files, by one change or between two trees |
//! | `selector` | which versions are kept |
//! | `recorder` | turns the kept versions into edges |
//! | `record`, `edge` | encoding of one version, and of one step from a state of the tree to the next |
//! | `segments` | the files of the log, in the directory `history` next to the database |
//! | `index`, `excerpt` | where each edge is stored, and reading only the edges that a query needs |
//! | `retention`, `maintenance` | the retention policy; indexing and pruning |
//! | `chain`, `loose` | the ancestry of a tree; edges for the records of release 0.1.0 |
//! | `timeline`, `time_index` | what each path had in each version, and which version there was at a time |
//! | `exchange`, `extent` | fetches the edges that other nodes have, and compares only what is new |
//! | `peers`, `input`, `side_group`, `socket` | the connection to them, and requests of readers |
//! | `forget` | removes a file, or the versions with a text, from the history of all nodes |
//!
//! Invariant: only the thread of [`History`] waits for the disk. If that is full or too slow, the
//! history has gaps, and no change of a file fails or waits. The last segment is not synced: what a power
//! failure takes from it is in the database, unless it was replaced in the last seconds.
//!
//! The logs of all releases can be read. Those of 0.1.0 have no edges (`loose`), and those up to 0.1.3 no index.

mod chain;
mod changes;
mod coverage;
mod current_tree;
mod disk;
mod edge;
mod excerpt;
mod exchange;
mod extent;
pub mod forget;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
mod index;
mod input;
mod lag;
mod loose;
mod maintenance;
mod peers;
mod queue;
mod record;
mod recorder;
mod retention;
mod segments;
mod selector;
mod side_group;
mod socket;
#[cfg(test)]
mod tests;
mod time_index;
mod timeline;
mod writer;

use std::{
    fmt::Display,
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        mpsc::{Receiver, RecvTimeoutError, channel},
    },
    thread,
    time::Duration,
};

use pmxcfs_core::{
    dcdb::{Backend, Observer, Step},
    memdb::Tree,
};

pub use self::{
    current_tree::CurrentTree,
    edge::Log,
    excerpt::Changes,
    extent::Compared,
    record::Kind,
    time_index::UnresolvedTime,
    timeline::{ListedVersion, Origin, PathHistory, State, Timeline, TreeChecksum},
};
use self::{
    forget::Responder,
    lag::{READ_TIMEOUT, Timeout},
    maintenance::SavedState,
    queue::Queue,
    writer::Writer,
};
pub use self::{
    record::{Event, Record},
    segments::Limits,
};
use crate::database::Scrubber;

/// How long the daemon waits at shutdown for pending changes to be recorded.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Directory of the history that belongs to a database.
fn directory(database: &Path) -> PathBuf {
    database.with_file_name("history")
}

/// Logs the failure of an optional step, and discards the error.
fn log_failure<T>(what: &str, result: Result<T, impl Display>) -> Option<T> {
    let log = |error| tracing::debug!("history of files: cannot {what}: {error:#}");
    result.map_err(log).ok()
}

/// The handle of the thread that records changes. Dropping it stops the thread.
#[derive(Debug)]
pub struct History {
    dir: PathBuf,
    queue: Arc<Queue>,
    responder: Arc<OnceLock<Responder>>,
    end: Receiver<()>,
}

impl History {
    /// Starts the thread that continues the history next to a database.
    ///
    /// # Errors
    /// If its directory or the thread cannot be created.
    pub fn start(database: &Path, limits: Limits) -> io::Result<Self> {
        let dir = directory(database);
        segments::create_directory(&dir)?;
        let queue = Arc::new(Queue::new(File::open(&dir)?));
        let (alive, end) = channel();
        let responder = Arc::default();
        let writer = Writer::new(database, dir.clone(), limits, &queue, &responder);
        thread::Builder::new()
            .name("pmxcfs-history".to_owned())
            .spawn(move || {
                writer.run();
                drop(alive);
            })?;
        Ok(Self {
            dir,
            queue,
            responder,
            end,
        })
    }

    /// Starts recording at the current tree of `backend`. From now on, requests of `pmxcfs history forget` are carried
    /// out, and answered in the name of `node`.
    pub fn answer_as(
        &self,
        node: &str,
        mountpoint: &Path,
        backend: &Arc<dyn Backend>,
        scrubber: Scrubber,
    ) {
        self.responder.get_or_init(|| Responder {
            backend: Arc::downgrade(backend),
            scrubber,
            node: node.to_owned(),
            mountpoint: mountpoint.to_path_buf(),
        });
        let tree = backend.snapshot();
        self.queue.published(&tree, &tree, Step::Changes(&[]));
    }

    /// Shares the history with the other nodes of the cluster from now on.
    ///
    /// # Errors
    /// If its thread cannot be started.
    pub fn share(&self) -> io::Result<()> {
        peers::start(&self.dir, Arc::clone(&self.queue))
    }

    /// The observer to attach to the backend.
    #[must_use]
    pub fn observer(&self) -> Arc<dyn Observer> {
        Arc::clone(&self.queue) as Arc<dyn Observer>
    }
}

impl Drop for History {
    fn drop(&mut self) {
        self.queue.close();
        if self.end.recv_timeout(STOP_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!(
                "exiting before the history of files is written: the disk does not respond"
            );
        }
    }
}

/// All recorded versions of the file at a path, oldest first. Waits a moment for changes that a daemon
/// is recording.
///
/// # Errors
/// If the log cannot be read. A database without a history has no versions.
pub fn versions(database: &Path, path: &[u8]) -> io::Result<Vec<Record>> {
    let mut timeline = Timeline::new(&read(database, &[path], Changes::None)?, &Tree::new());
    let listed = timeline.lines.remove(path).unwrap_or_default().listed;
    let versions = listed.into_iter().filter(|it| it.entry.kind != Kind::Gap);
    Ok(versions.map(|it| it.entry.record).collect())
}

/// Asks the daemon to fetch what other nodes have, if it runs in a cluster. Returns the IDs of the nodes that
/// did not answer.
///
/// # Errors
/// If the daemon makes no progress, or another user holds its socket.
pub fn fetch(database: &Path) -> io::Result<Vec<u32>> {
    peers::request(&directory(database))
}

/// What the other nodes had when the daemon last fetched from them.
pub fn others(database: &Path) -> Compared {
    SavedState::read(&directory(database))
        .unwrap_or_default()
        .compared
}

/// Like [`versions`], for a part of the log.
///
/// # Errors
/// If the log cannot be read.
pub fn read(database: &Path, paths: &[&[u8]], changes: Changes<'_>) -> io::Result<Log> {
    let dir = directory(database);
    let Some(opened) = segments::if_found(File::open(&dir))? else {
        return Ok(Log::default());
    };
    // If the wait times out, the reader gets what is recorded so far.
    lag::wait(&opened, Timeout::new(&dir, READ_TIMEOUT))?;
    let covered = coverage::open(database).and_then(|file| coverage::read(&file));
    let log = excerpt::read(&dir, paths, changes)?;
    Ok(Log { covered, ..log })
}
