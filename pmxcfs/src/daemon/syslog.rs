//! Writes log messages to the journal or syslog.

use std::{
    fmt,
    io::{self, Write},
    sync::Arc,
};

use corosync_os::system_log::{Entry, SystemLog};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::{
    fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter, format::Writer},
    registry::LookupSpan,
};

/// Facility "daemon".
const DAEMON: u8 = 3;

/// Creates a writer for each message.
#[derive(Clone, Debug)]
pub(super) struct Syslog(Arc<SystemLog>);

impl Syslog {
    /// Logs as `pmxcfs`.
    ///
    /// # Errors
    /// If no socket can be created.
    pub(super) fn new() -> io::Result<Self> {
        SystemLog::new("pmxcfs").map(Arc::new).map(Self)
    }
}

/// One message.
#[derive(Debug)]
pub(super) struct Message {
    log: Arc<SystemLog>,
    entry: Entry,
}

impl<'a> MakeWriter<'a> for Syslog {
    type Writer = Message;

    fn make_writer(&'a self) -> Message {
        let entry = Entry {
            severity: severity(Level::INFO),
            facility: DAEMON,
            ..Entry::default()
        };
        let log = Arc::clone(&self.0);
        Message { log, entry }
    }

    fn make_writer_for(&'a self, meta: &Metadata<'_>) -> Message {
        let mut message = self.make_writer();
        message.entry.severity = severity(*meta.level());
        let fields = [
            ("TARGET", Some(meta.target().to_owned())),
            ("CODE_FILE", meta.file().map(str::to_owned)),
            ("CODE_LINE", meta.line().map(|line| line.to_string())),
        ];
        let fields = fields.into_iter();
        message.entry.fields = fields
            .filter_map(|(name, value)| Some((name.to_owned(), value?)))
            .collect();
        message
    }
}

impl Write for Message {
    /// Takes a whole message; the layer above writes each with one call.
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        let message = String::from_utf8_lossy(text.trim_ascii());
        self.entry.message = message.into_owned();
        self.log.send(&self.entry)?;
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Lines for a standard error that leads to the journal, which takes `<N>` as the priority and adds the
/// time. Unlike a datagram, such a line is filed under the unit even if the process has already exited.
#[derive(Clone, Copy, Debug)]
pub struct JournalLines;

impl<S, N> FormatEvent<S, N> for JournalLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut text = String::new();
        context.format_fields(Writer::new(&mut text), event)?;
        let priority = severity(*event.metadata().level());
        text.lines()
            .try_for_each(|line| writeln!(writer, "<{priority}>{line}"))
    }
}

fn severity(level: Level) -> u8 {
    match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        Level::DEBUG | Level::TRACE => 7,
    }
}
