//! The log of the daemon, routed as configured in the `logging` section; changes apply at once.
//!
//! | module | owns |
//! |---|---|
//! | `settings` | the `logging` section |
//! | `sinks` | system log, files, standard error, and what a line looks like there |
//! | `system_log` | the journal, or else syslog |
//!
//! Messages are `tracing` events; their target is the subsystem with Corosync's name (`TOTEM`,
//! `KNET`, `QUORUM`, ...). An event of level `info` is what Corosync calls a notice.
//!
//! The node thread never waits for a disk or another program: it queues lines for a writer thread.
//! If the queue is full, lines are dropped and counted; changes of the rules and requests to reopen
//! files wait for room.

use std::fmt::{self, Write as _};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::thread::JoinHandle;
use std::time::Duration;

use corosync_os::locks::Unpoisoned as _;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::{Layer, Registry};

use self::settings::{DEBUG, TRACE};
use self::sinks::{Line, Sinks};
use crate::clock;

pub(crate) mod settings;
mod sinks;
#[cfg(test)]
mod tests;

pub use corosync_os::system_log;
pub(crate) use settings::Settings;

/// Length of the queue to the writer thread.
const QUEUE: usize = 4096;
/// How long shutdown waits for the last lines.
const FLUSH: Duration = Duration::from_secs(2);

/// The running log. Clones share it.
#[derive(Clone, Debug)]
pub struct Log(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    settings: RwLock<Arc<Settings>>,
    way: Mutex<Way>,
}

#[derive(Debug)]
enum Way {
    /// Used while there is only one thread, which may still fork.
    Direct(Box<Sinks>),
    Thread {
        queue: SyncSender<Job>,
        owed: Owed,
        thread: JoinHandle<()>,
    },
}

#[derive(Debug)]
enum Job {
    Line(Line),
    Settings(Arc<Settings>),
    Reopen,
    End(SyncSender<()>),
}

impl Log {
    /// Starts logging, also to standard error if `foreground`.
    ///
    /// # Errors
    /// If the process already has a logger.
    pub(crate) fn start(settings: Settings, foreground: bool) -> Result<Self, String> {
        let settings = Arc::new(settings);
        let sinks = Sinks::open(Arc::clone(&settings), foreground);
        let log = Self(Arc::new(Shared {
            settings: RwLock::new(settings),
            way: Mutex::new(Way::Direct(Box::new(sinks))),
        }));
        let subscriber = Registry::default().with(ToLog(log.clone()));
        tracing::subscriber::set_global_default(subscriber).map_err(|error| error.to_string())?;
        Ok(log)
    }

    /// Starts the writer thread. Must be called after any fork.
    ///
    /// # Errors
    /// If the thread cannot be created.
    pub(crate) fn start_thread(&self) -> std::io::Result<()> {
        let mut way = self.way();
        let Way::Direct(sinks) = &mut *way else {
            return Ok(());
        };
        let sinks = std::mem::take(&mut **sinks);
        let (queue, jobs) = sync_channel(QUEUE);
        let thread = std::thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || write_all(sinks, &jobs))?;
        *way = Way::Thread {
            queue,
            owed: Owed::default(),
            thread,
        };
        Ok(())
    }

    /// Whether these are the active settings.
    pub(crate) fn has(&self, settings: &Settings) -> bool {
        *self.settings() == *settings
    }

    /// Changes the routing.
    pub(crate) fn set(&self, settings: Settings) {
        let settings = Arc::new(settings);
        let mut current = self.0.settings.write().unpoisoned();
        *current = Arc::clone(&settings);
        drop(current);
        self.send(Job::Settings(settings));
        tracing::callsite::rebuild_interest_cache();
    }

    /// Reopens log files after a rotation.
    pub(crate) fn reopen(&self) {
        self.send(Job::Reopen);
    }

    /// Waits briefly until all lines are written.
    pub(crate) fn finish(&self) {
        let (done, wait) = sync_channel(1);
        let way = self.way();
        if let Way::Thread { queue, thread, .. } = &*way
            && !thread.is_finished()
            && queue.try_send(Job::End(done)).is_ok()
        {
            // A hanging log must not block the exit.
            wait.recv_timeout(FLUSH).ok();
        }
    }

    fn settings(&self) -> Arc<Settings> {
        let settings = self.0.settings.read().unpoisoned();
        Arc::clone(&settings)
    }

    fn way(&self) -> MutexGuard<'_, Way> {
        self.0.way.lock().unpoisoned()
    }

    fn send(&self, job: Job) {
        match &mut *self.way() {
            Way::Direct(sinks) => {
                handle(sinks, job);
            }
            Way::Thread { queue, owed, .. } => {
                owed.pay(queue);
                owed.send(queue, job);
            }
        }
    }
}

/// Jobs that did not fit in the queue.
#[derive(Debug, Default)]
struct Owed {
    settings: Option<Arc<Settings>>,
    reopen: bool,
    /// Number of dropped lines.
    dropped: u64,
}

impl Owed {
    fn send(&mut self, queue: &SyncSender<Job>, job: Job) {
        match queue.try_send(job) {
            Err(TrySendError::Full(Job::Line(_))) => self.dropped += 1,
            Err(TrySendError::Full(Job::Settings(settings))) => self.settings = Some(settings),
            Err(TrySendError::Full(Job::Reopen)) => self.reopen = true,
            // Do not wait for room at the end; without the thread there is no log.
            Err(TrySendError::Full(Job::End(_)) | TrySendError::Disconnected(_)) | Ok(()) => {}
        }
    }

    fn pay(&mut self, queue: &SyncSender<Job>) {
        if let Some(settings) = self.settings.take() {
            self.send(queue, Job::Settings(settings));
        }
        if std::mem::take(&mut self.reopen) {
            self.send(queue, Job::Reopen);
        }
        if self.dropped > 0
            && queue
                .try_send(Job::Line(dropped_line(self.dropped)))
                .is_ok()
        {
            self.dropped = 0;
        }
    }
}

fn dropped_line(count: u64) -> Line {
    Line {
        priority: 4,
        subsystem: "MAIN",
        text: format!("{count} messages were dropped: the log could not keep up"),
        fields: Vec::new(),
        time: clock::since_1970(),
        place: None,
        module: None,
    }
}

fn write_all(mut sinks: Sinks, jobs: &Receiver<Job>) {
    while let Ok(job) = jobs.recv() {
        if let Some(done) = handle(&mut sinks, job) {
            done.send(()).ok();
        }
    }
}

fn handle(sinks: &mut Sinks, job: Job) -> Option<SyncSender<()>> {
    match job {
        Job::Line(line) => sinks.write(&line),
        Job::Settings(settings) => sinks.set(settings),
        Job::Reopen => sinks.reopen(),
        Job::End(done) => return Some(done),
    }
    None
}

/// Formats events as lines.
#[derive(Debug)]
struct ToLog(Log);

impl<S: Subscriber> Layer<S> for ToLog {
    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        let settings = self.0.settings();
        severity(metadata) <= settings.rules(metadata.target()).most()
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(match self.0.settings().most() {
            0..=2 => LevelFilter::OFF,
            3 => LevelFilter::ERROR,
            4 => LevelFilter::WARN,
            5..=6 => LevelFilter::INFO,
            DEBUG => LevelFilter::DEBUG,
            _ => LevelFilter::TRACE,
        })
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let metadata = event.metadata();
        let mut line = Line {
            priority: severity(metadata),
            subsystem: metadata.target(),
            text: String::new(),
            fields: Vec::new(),
            time: clock::since_1970(),
            place: metadata.file().zip(metadata.line()),
            module: metadata.module_path(),
        };
        event.record(&mut Fields(&mut line));
        self.0.send(Job::Line(line));
    }
}

fn severity(metadata: &Metadata<'_>) -> u8 {
    match *metadata.level() {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 5,
        Level::DEBUG => DEBUG,
        Level::TRACE => TRACE,
    }
}

struct Fields<'a>(&'a mut Line);

impl Visit for Fields<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            // Writing to a `String` cannot fail.
            write!(self.0.text, "{value:?}").ok();
        } else {
            self.0.fields.push((field.name(), format!("{value:?}")));
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.0.text.push_str(value);
        } else {
            self.0.fields.push((field.name(), value.to_owned()));
        }
    }
}
