//! Writes samples to the files and creates those that are missing.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File},
    io, iter,
    os::unix::fs::DirBuilderExt as _,
    path::Path,
    time::{Duration, Instant},
};

use bytes::Bytes;
use corosync_os::log_limit::LogLimit;
use jiff::{Timestamp, tz::TimeZone};
use nix::sys::statvfs::statvfs;
use pmxcfs_client::{clock, files::free_bytes};
use pmxcfs_core::samples::{Lines, Samples, pairs};

use super::{
    Options,
    layout::{Generation, STEP, Sample, Subject},
    librrd::Librrd,
    rrdcached::{Client, Update},
};

/// Updates per request to `rrdcached`, which reads the header of each file that is new to it.
const BATCH: usize = 128;

/// How long to wait for a response of `rrdcached`.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long samples wait for `rrdcached` to be restarted. It still has older updates in its journal,
/// and files accept no updates that are older than their last one. A gap of less than 120 seconds
/// leaves no trace in the files.
const RESTART_TIME: Duration = Duration::from_secs(60);

/// How long to create files before the next pause. A node that joins a cluster needs more than 1 MB
/// for each guest, and the disk also has the database of the file system.
const CREATE_TIME: Duration = Duration::from_millis(500);

/// No files are created with less free space, in bytes, than this.
const ROOM_MIN: u64 = 256 << 20;

/// Maximum time in seconds by which the clock of another node may be ahead. A file that has a sample
/// from the future accepts no others until then.
const AHEAD_MAX: u64 = 3600;

/// RRDtool's words for a sample that is not newer than the last one of its file.
const TOO_OLD: &str = "illegal attempt to update";

#[derive(Debug)]
struct Pending {
    key: Bytes,
    line: Bytes,
    sample: Sample,
}

/// How updates reach the files.
#[derive(Debug)]
enum Route {
    Rrdcached(Client),
    Direct,
    /// Later.
    Wait,
}

#[derive(Debug)]
pub(super) struct Writer {
    options: Options,
    generation: Option<Generation>,
    library: Option<Librrd>,
    rrdcached: Option<Client>,
    /// When `rrdcached` last responded, unless it is no longer waited for.
    responded: Option<Instant>,
    /// Whether the response to the last request was lost, so that files may have its samples.
    may_repeat: bool,
    has_reported_missing: bool,
    dropped: LogLimit,
    unknown: LogLimit,
    rejected: LogLimit,
    uncreated: LogLimit,
    unresponsive: LogLimit,
}

impl Writer {
    pub(super) fn new(options: Options) -> Self {
        Self {
            generation: options.generation,
            options,
            library: None,
            rrdcached: None,
            responded: None,
            may_repeat: false,
            has_reported_missing: false,
            dropped: LogLimit::default(),
            unknown: LogLimit::default(),
            rejected: LogLimit::default(),
            uncreated: LogLimit::default(),
            unresponsive: LogLimit::default(),
        }
    }

    /// Writes lines of the queue. What has to wait goes back there.
    pub(super) fn write(&mut self, lines: Lines, queue: &Samples) {
        if let Some(count) = self.dropped.add(clock::monotonic(), queue.take_dropped()) {
            tracing::warn!("too many samples are waiting to be written; dropped: {count}");
        }
        let Some(library) = self.take_library() else {
            return;
        };
        let generation = *self.generation.get_or_insert_with(Generation::of_host);
        let pending = self.parse(generation, lines);
        let (missing, existing) = pending
            .into_iter()
            .partition(|pending| is_missing(&self.path(&pending.sample)));
        self.update(&library, existing, queue);
        let created = self.create(&library, generation, missing, queue);
        self.update(&library, created, queue);
        self.library = Some(library);
    }

    /// Loads librrd if necessary. Without it, or without the directory that `rrdcached` creates at
    /// its first start, no service on this host reads statistics.
    fn take_library(&mut self) -> Option<Librrd> {
        let directory = &self.options.directory;
        let found = match self.library.take() {
            _ if !Path::new(directory).is_dir() => Err(format!("'{directory}' does not exist")),
            Some(library) => Ok(library),
            None => Librrd::load().map_err(|error| error.to_string()),
        };
        match found {
            Ok(library) => Some(library),
            Err(cause) => {
                if !std::mem::replace(&mut self.has_reported_missing, true) {
                    tracing::info!(
                        "no statistics are written on this host: {cause}; if it runs Proxmox VE, \
                         install the package 'rrdcached'"
                    );
                }
                None
            }
        }
    }

    /// The samples in the order of their files (nodes, storages, guests), and then of their times.
    fn parse(&mut self, generation: Generation, lines: Lines) -> Vec<Pending> {
        let latest = clock::unix_seconds() + AHEAD_MAX;
        let mut sorted: BTreeMap<(String, u64), Pending> = BTreeMap::new();
        for (key, line) in pairs(lines) {
            let Some(sample) = Sample::parse(generation, &key, &line) else {
                if let Some(count) = self.unknown.add(clock::monotonic(), 1) {
                    let key = String::from_utf8_lossy(&key);
                    tracing::warn!("ignored the unknown sample '{key}' (ignored samples: {count})");
                }
                continue;
            };
            if sample.time > latest {
                self.reject(
                    &sample,
                    "the sample is from the future; check the clocks of the nodes",
                );
                continue;
            }
            // A file takes one sample per second.
            let place = (sample.file.clone(), sample.time);
            sorted.entry(place).or_insert(Pending { key, line, sample });
        }
        sorted.into_values().collect()
    }

    fn path(&self, sample: &Sample) -> String {
        format!("{}/{}", self.options.directory, sample.file)
    }

    fn update(&mut self, library: &Librrd, all: Vec<Pending>, queue: &Samples) {
        if all.is_empty() {
            return;
        }
        match self.route(clock::monotonic()) {
            Route::Rrdcached(client) => self.send(client, library, all, queue),
            Route::Direct => {
                for pending in all {
                    if queue.is_closed() {
                        return;
                    }
                    self.update_file(library, &pending.sample);
                }
            }
            Route::Wait => put_back(all, queue),
        }
    }

    fn route(&mut self, now: Instant) -> Route {
        if let Some(client) = self.rrdcached.take() {
            return Route::Rrdcached(client);
        }
        let error = match Client::connect(&self.options.socket, RESPONSE_TIMEOUT) {
            Ok(client) => return Route::Rrdcached(client),
            Err(error) => error,
        };
        if !matches!(
            error.kind(),
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused
        ) {
            self.report_unresponsive(&error);
            return Route::Wait;
        }
        match self.responded {
            Some(last) if now.duration_since(last) < RESTART_TIME => Route::Wait,
            Some(_) => {
                tracing::warn!("rrdcached is not running: RRD files are updated without it");
                self.responded = None;
                Route::Direct
            }
            None => Route::Direct,
        }
    }

    fn send(&mut self, mut client: Client, library: &Librrd, all: Vec<Pending>, queue: &Samples) {
        let mut left = all.into_iter().peekable();
        while left.peek().is_some() {
            let batch: Vec<Pending> = left.by_ref().take(BATCH).collect();
            let files: Vec<String> = batch.iter().map(|one| self.path(&one.sample)).collect();
            let pairs = files.iter().zip(&batch);
            let updates: Vec<Update<'_>> = pairs
                .map(|(file, one)| Update {
                    file,
                    values: &one.sample.update,
                })
                .collect();
            match client.update(&updates) {
                Ok(rejected) => {
                    self.responded = Some(clock::monotonic());
                    for rejected in rejected {
                        let Some(pending) = batch.get(rejected.at) else {
                            continue;
                        };
                        // It writes nothing outside of the directory that it was started for.
                        if rejected.reason.contains("Permission denied") {
                            self.update_file(library, &pending.sample);
                        } else if !rejected.reason.starts_with("No such file") {
                            self.reject(&pending.sample, &rejected.reason);
                        }
                    }
                }
                Err(error) => {
                    if !is_end(&error) {
                        self.report_unresponsive(&error);
                    }
                    self.may_repeat = true;
                    put_back(batch.into_iter().chain(left), queue);
                    return;
                }
            }
        }
        self.may_repeat = false;
        self.rrdcached = Some(client);
    }

    fn update_file(&mut self, library: &Librrd, sample: &Sample) {
        if let Err(reason) = library.update(&self.path(sample), &sample.update) {
            self.reject(sample, &reason);
        }
    }

    /// Creates files for a limited time, and returns the samples for them.
    fn create(
        &mut self,
        library: &Librrd,
        generation: Generation,
        missing: Vec<Pending>,
        queue: &Samples,
    ) -> Vec<Pending> {
        let start = clock::monotonic();
        let mut created = Vec::new();
        let mut left = missing.into_iter().peekable();
        while let Some(pending) = left.next() {
            let is_same = |next: &Pending| next.sample.file == pending.sample.file;
            let later: Vec<Pending> = iter::from_fn(|| left.next_if(is_same)).collect();
            match self.create_file(library, generation, &pending.sample) {
                Ok(()) => created.extend(iter::once(pending).chain(later)),
                Err(cause) => {
                    if let Some(count) = self.uncreated.add(clock::monotonic(), 1) {
                        let file = self.path(&pending.sample);
                        tracing::warn!("cannot create '{file}': {cause} (missing files: {count})");
                    }
                }
            }
            if clock::monotonic().duration_since(start) >= CREATE_TIME || queue.is_closed() {
                break;
            }
        }
        put_back(left, queue);
        created
    }

    fn create_file(
        &self,
        library: &Librrd,
        generation: Generation,
        sample: &Sample,
    ) -> Result<(), String> {
        let directory = &self.options.directory;
        let disk = statvfs(directory.as_str()).map_err(|error| error.to_string())?;
        let free = free_bytes(disk);
        if free < ROOM_MIN {
            return Err(format!("only {} MiB are free on the disk", free >> 20));
        }
        // Proxmox VE 9 sends samples of the new kinds as soon as their directories exist.
        let kinds = Subject::ALL.map(|subject| subject.directory(generation));
        let parent = sample.file.rsplit_once('/').map(|(parent, _)| parent);
        for name in kinds.into_iter().chain(parent) {
            let path = format!("{directory}/{name}");
            let made = DirBuilder::new()
                .mode(generation.directory_mode())
                .create(&path);
            match made {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                    return Err(format!("cannot create '{path}': {error}"));
                }
                _ => {}
            }
        }
        let path = self.path(sample);
        let start = last_midnight().map_err(|error| error.to_string())?;
        let definition = sample.subject.definition(generation);
        library.create(&path, STEP, start, &definition)?;
        // Otherwise a transaction of the database may have to wait for many of these files.
        sync_or_remove(&path).map_err(|error| error.to_string())
    }

    fn reject(&mut self, sample: &Sample, reason: &str) {
        if is_repetition(reason) || (self.may_repeat && reason.contains(TOO_OLD)) {
            return;
        }
        if let Some(count) = self.rejected.add(clock::monotonic(), 1) {
            let file = self.path(sample);
            tracing::warn!("cannot update '{file}': {reason} (rejected samples: {count})");
        }
    }

    fn report_unresponsive(&mut self, error: &io::Error) {
        if self.unresponsive.add(clock::monotonic(), 1).is_some() {
            tracing::warn!(
                "rrdcached does not respond, and statistics wait for it: {error}; if this persists, \
                 run 'systemctl restart rrdcached'"
            );
        }
    }
}

/// The start of this day in the time zone of the host, in seconds since 1970.
fn last_midnight() -> Result<i64, jiff::Error> {
    let now = Timestamp::from_second(clock::unix_seconds().cast_signed())?;
    let start = now.to_zoned_datetime(TimeZone::system()).start_of_day()?;
    Ok(start.timestamp().as_second())
}

fn put_back(all: impl IntoIterator<Item = Pending>, queue: &Samples) {
    queue.put_back(all.into_iter().map(|one| (one.key, one.line)));
}

/// A new file whose sync has failed may lack pages, so the next sample must create it again.
fn sync_or_remove(path: &str) -> io::Result<()> {
    let synced = File::open(path)?.sync_data();
    synced.inspect_err(|_| drop(fs::remove_file(path)))
}

/// Also true for an empty file, which a power failure can leave.
fn is_missing(path: &str) -> bool {
    match fs::metadata(path) {
        Ok(found) => found.is_file() && found.len() == 0,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Whether `rrdcached` has closed the connection, as it does when it is restarted.
fn is_end(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset
    )
}

/// Whether the file already has the sample, because the response to an earlier request was lost.
fn is_repetition(reason: &str) -> bool {
    let words = reason.split(' ').filter(|word| word.parse::<f64>().is_ok());
    let times: Vec<&str> = words.collect();
    reason.contains(TOO_OLD) && matches!(times[..], [new, last] if new == last)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn updates_wait_one_minute_for_rrdcached() {
        skip::own_process!();
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("socket");
        let mut writer = Writer::new(Options {
            socket: socket.clone(),
            ..Options::default()
        });
        let start = clock::monotonic();
        let later = start + RESTART_TIME;
        assert!(matches!(writer.route(start), Route::Direct));

        let listener = UnixListener::bind(&socket).unwrap();
        assert!(matches!(writer.route(start), Route::Rrdcached(_)));
        writer.responded = Some(start);
        drop(listener);
        assert!(matches!(writer.route(start), Route::Wait));
        fs::remove_file(&socket).unwrap();
        assert!(matches!(writer.route(start), Route::Wait));
        assert!(matches!(writer.route(later), Route::Direct));
        assert!(matches!(writer.route(later), Route::Direct));

        let _listener = UnixListener::bind(&socket).unwrap();
        assert!(matches!(writer.route(later), Route::Rrdcached(_)));
    }

    #[test]
    fn file_is_missing_after_failed_sync() {
        let dir = tempfile::tempdir().unwrap();
        let path = format!("{}/100", dir.path().display());
        // A device that cannot be synced.
        std::os::unix::fs::symlink("/dev/null", &path).unwrap();
        assert!(!is_missing(&path));
        sync_or_remove(&path).unwrap_err();
        assert!(is_missing(&path));
    }

    #[test]
    fn repeated_updates_are_no_problem() {
        let text = |new, last| {
            format!(
                "illegal attempt to update using time {new} when last update time is {last} \
                 (minimum one second step)"
            )
        };
        assert!(is_repetition(&text("9.000000", "9.000000")));
        assert!(is_repetition(&format!("/db/x: {}", text("9", "9"))));
        assert!(!is_repetition(&text("8.000000", "9.000000")));
        assert!(!is_repetition("expected 2 data source readings (got 2)"));
    }
}
