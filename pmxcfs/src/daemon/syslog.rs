//! Writes log messages to the journal or syslog.

use std::{
    io::{self, Write},
    sync::Arc,
};

use corosync_os::{
    journal_lines::severity,
    system_log::{Entry, SystemLog},
};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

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
