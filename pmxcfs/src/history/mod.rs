//! The history of all files: earlier versions, with time, node and author.
//!
//! | module | task |
//! |---|---|
//! | `queue` | published trees that are not recorded yet |
//! | `changes` | what happened to files between two trees |
//! | `keeper` | which versions are kept |
//! | `record` | encoding of one version |
//! | `segments` | the files of the log, in the directory `history` next to the database |
//! | `timeline` | what each path had at each time |
//! | `forget` | requests to remove a path from the history of all nodes |
//!
//! Invariant: only the thread of [`History`] waits for the disk. If that is full or too slow, the
//! history has gaps, and no change of a file fails or waits. Nothing is synced: what a power failure
//! takes from the log is in the database, unless it was replaced in the last seconds.

mod changes;
pub(crate) mod forget;
mod keeper;
mod queue;
mod record;
mod segments;
mod timeline;

use std::{
    collections::BTreeSet,
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        mpsc::{Receiver, RecvTimeoutError, channel, sync_channel},
    },
    thread,
    time::Duration,
};

use self::{
    forget::{Answerer, Unsent},
    keeper::Keeper,
    queue::Queue,
    segments::Segments,
};
pub(crate) use self::{
    record::{Entry, Kind, Records},
    timeline::{Line, Moment, State, Timeline},
};
pub use self::{
    record::{Event, Record},
    segments::Limits,
};
use crate::{
    clock,
    dcdb::{Backend, Observer},
    memdb::Tree,
    reports::Reports,
};

/// How long the end of the daemon waits until everything is recorded.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a reader waits for changes that the daemon is recording.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// After this time, an answer that could not be written is tried again.
const ANSWER_RETRY: Duration = Duration::from_secs(1);

/// Most bytes of content that are recorded when another node's tree replaces the whole tree. The old
/// database is backed up then, if it had changes that other nodes lack.
const TRANSFER_MAX: usize = 16 << 20;

/// Directory of the history that belongs to a database.
fn directory(database: &Path) -> PathBuf {
    database.with_file_name("history")
}

/// Records changes. Ends when this is dropped.
#[derive(Debug)]
pub struct History {
    queue: Arc<Queue>,
    answerer: Arc<OnceLock<Answerer>>,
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
        let answerer = Arc::default();
        let mut writer = Writer {
            database: database.to_path_buf(),
            answerer: Arc::clone(&answerer),
            gap: None,
            unsent: Unsent::new(),
            queue: Arc::clone(&queue),
            keeper: Keeper::default(),
            segments: Segments::new(dir, limits),
            lost: Reports::default(),
        };
        thread::Builder::new()
            .name("pmxcfs-history".to_owned())
            .spawn(move || {
                writer.learn();
                writer.run();
                drop(alive);
            })?;
        Ok(Self {
            queue,
            answerer,
            end,
        })
    }

    /// Carries out `pmxcfs history forget` from now on, and answers it as `node`.
    pub(crate) fn answer_as(&self, node: &str, mountpoint: &Path, backend: &Arc<dyn Backend>) {
        self.answerer.get_or_init(|| Answerer {
            backend: Arc::downgrade(backend),
            node: node.to_owned(),
            mountpoint: mountpoint.to_path_buf(),
        });
    }

    /// What must be notified of published trees.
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

struct Writer {
    database: PathBuf,
    answerer: Arc<OnceLock<Answerer>>,
    /// When changes were last lost, if the log does not say so yet.
    gap: Option<u32>,
    unsent: Unsent,
    queue: Arc<Queue>,
    keeper: Keeper,
    segments: Segments,
    lost: Reports,
}

impl Writer {
    /// Learns what is recorded already. What cannot be read counts as missing.
    fn learn(&mut self) {
        let (dir, now) = (&directory(&self.database), clock::steady_seconds());
        for number in segments::numbers(dir).unwrap_or_default() {
            for record in segments::read(dir, number).into_iter().flatten() {
                self.keeper.learn(&record, number, now);
            }
        }
    }

    fn run(&mut self) {
        // The last tree, while answers to its requests are unsent.
        let mut asking = None;
        while let Some(steps) = self.queue.take(asking.as_ref().map(|_| ANSWER_RETRY)) {
            let (now, mut lost) = (clock::steady_seconds(), 0);
            for step in &steps {
                for change in step.changes() {
                    self.keeper.change(&change, step.is_transfer(), now);
                }
                if step.is_transfer() {
                    lost += self.keeper.limit_content(TRANSFER_MAX);
                }
            }
            self.keeper.record_new_files(now);
            if lost > 0 {
                self.gap = Some(clock::unix_seconds_u32());
            }
            let written = self.write();
            self.queue.recorded();
            let reason = match written {
                Ok(()) => "too many changes at once".to_owned(),
                Err((error, count)) => {
                    lost += count;
                    error.to_string()
                }
            };
            if let Some(count) = self.lost.add(clock::monotonic(), lost) {
                tracing::warn!("the history of files lacks {count} changes: {reason}");
            }
            asking = steps.last().map(|last| Arc::clone(&last.new)).or(asking);
            if let Some(tree) = &asking {
                self.forget(tree);
            }
            asking.take_if(|_| self.unsent.is_empty());
        }
    }

    /// Carries out the open requests of a tree whose changes are recorded.
    fn forget(&mut self, tree: &Tree) {
        let answerer = Arc::clone(&self.answerer);
        let Some(answerer) = answerer.get() else {
            return;
        };
        let mut earlier = std::mem::take(&mut self.unsent);
        for (path, answer) in answerer.requests(tree) {
            let text = earlier.remove(&answer).unwrap_or_else(|| {
                let log = read(&directory(&self.database));
                let selector = log.map(|log| forget::selector(&log, &path));
                let removed = selector.and_then(|selector| self.segments.remove(selector));
                self.keeper = Keeper::default();
                self.learn();
                answerer.answer(&path, &self.database, removed)
            });
            if !answerer.send(&answer, &text) {
                self.unsent.insert(answer, text);
            }
        }
    }

    /// Writes the records of a round. Returns the cause of a failure with the number of lost records.
    fn write(&mut self) -> Result<(), (io::Error, u64)> {
        let mut records = self.keeper.take_records();
        let count = records.len() as u64;
        records.extend(self.gap.take().map(Entry::gap_until));
        self.append(&records).map_err(|error| {
            self.gap = Some(clock::unix_seconds_u32());
            self.keeper.forget(&records);
            (error, count)
        })
    }

    fn append(&mut self, records: &[Entry]) -> io::Result<()> {
        let now = clock::unix_seconds();
        for record in records {
            if let Some((segment, oldest)) = self.segments.append(record, now)? {
                self.keeper.begin_segment(segment, oldest);
            }
        }
        self.segments.flush()
    }
}

/// All recorded versions of the file at a path, oldest first. Waits a moment for changes that a daemon
/// is recording.
///
/// # Errors
/// If the log cannot be read. A database without a history has no versions.
pub fn versions(database: &Path, path: &[u8]) -> io::Result<Vec<Record>> {
    let entries = entries(database)?.into_iter();
    let versions = entries.filter(|it| it.kind != Kind::Gap && it.record.path == path);
    Ok(versions.map(|entry| entry.record).collect())
}

/// Like [`versions`], for the whole log.
pub(crate) fn entries(database: &Path) -> io::Result<Vec<Entry>> {
    let dir = directory(database);
    let lock = match File::open(&dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened?,
    };
    let (done, wait) = sync_channel(1);
    thread::spawn(move || drop(done.try_send(lock.lock_shared())));
    // After that time, the versions until then are shown.
    wait.recv_timeout(READ_TIMEOUT).unwrap_or(Ok(()))?;
    let mut entries = read(&dir)?;
    // A version can be recorded again, in a later segment or after a fault.
    let mut seen = BTreeSet::new();
    entries.retain(|Entry { record, kind }| {
        *kind == Kind::Gap
            || seen.insert((record.path.clone(), record.version, record.fingerprint()))
    });
    Ok(entries)
}

fn read(dir: &Path) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for number in segments::numbers(dir)? {
        match segments::read(dir, number) {
            // The daemon has just deleted it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            records => entries.extend(records?),
        }
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use nix::{sys::stat::Mode, unistd::mkfifo};

    use super::*;
    use crate::{
        dcdb::{Applied, Step},
        test_support::{new_file, stamp},
    };

    const LIMITS: Limits = Limits {
        size: 64 << 20,
        age: 1 << 40,
    };

    /// Writes files, each of which a daemon publishes with its creation.
    fn write(observer: &dyn Observer, count: usize) {
        let mut old = Arc::new(Tree::new());

        for number in 0..count {
            let mut tree = (*old).clone();
            let applied = new_file(&format!("f{number}"), "x").map(|op| Applied {
                change: tree.apply(&op, stamp(0, 1)).change.unwrap(),
                own: true,
                author: None,
            });
            let new = Arc::new(tree);
            observer.published(&old, &new, Step::Changes(&applied));
            old = new;
        }
    }

    #[test]
    fn writers_do_not_wait_for_hanging_log() {
        let dir = tempfile::tempdir().unwrap();
        let database = dir.path().join("config.db");
        // Whoever reads this file hangs until it has been opened for writing.
        let hanging = directory(&database).join("1.log");
        fs::create_dir(directory(&database)).unwrap();
        mkfifo(&hanging, Mode::S_IRWXU).unwrap();
        let history = History::start(&database, LIMITS).unwrap();
        write(&*history.observer(), queue::STEPS_MAX + 1);

        let disk = File::options().write(true).open(&hanging).unwrap();
        fs::remove_file(&hanging).unwrap();
        drop(disk);
        let is_kept = |number: usize| {
            let path = format!("f{number}");
            !versions(&database, path.as_bytes()).unwrap().is_empty()
        };
        while !is_kept(queue::STEPS_MAX - 1) {
            thread::yield_now();
        }
        assert!(is_kept(0));
        assert!(is_kept(queue::STEPS_MAX), "joined to the last step");
    }
}
