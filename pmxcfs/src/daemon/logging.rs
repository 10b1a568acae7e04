//! Destination and level of log messages: standard error in the foreground, otherwise the journal
//! or syslog.

use std::{
    io::{self, IsTerminal as _},
    sync::atomic::{AtomicBool, Ordering},
};

use corosync_os::{journal_lines::JournalLines, system_log::stderr_is_journal, text::log_fields};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::{
    Layer as _, Registry, filter::Targets, fmt, layer::SubscriberExt as _, reload,
};

use super::syslog::Syslog;

/// Turns debug messages on and off while the daemon runs.
#[derive(Debug)]
pub struct LogControl {
    filter: reload::Handle<Targets, Registry>,
    debug: AtomicBool,
}

/// All messages of this program, but only warnings and errors of libraries.
fn targets(debug: bool) -> Targets {
    let own = if debug {
        LevelFilter::DEBUG
    } else {
        LevelFilter::INFO
    };
    Targets::new()
        .with_default(LevelFilter::WARN)
        .with_target("pmxcfs", own)
}

/// Starts logging. With `foreground`, logs to standard error even if there is a journal.
///
/// # Errors
/// If logging is already set up, or no socket can be created.
pub fn start(foreground: bool, debug: bool) -> io::Result<LogControl> {
    let (filter, handle) = reload::Layer::new(targets(debug));
    let syslog = match foreground {
        true => None,
        false => Some(Syslog::new()?),
    };
    let syslog = syslog.map(|writer| {
        fmt::layer()
            .fmt_fields(log_fields())
            .with_writer(writer)
            .with_ansi(false)
            .with_level(false)
            .with_target(false)
            .without_time()
    });
    // Under systemd, standard error goes to the journal too. In the background it is used to report
    // why the start failed.
    let is_terminal = io::stderr().is_terminal();
    let layer = fmt::layer()
        .fmt_fields(log_fields())
        .with_writer(io::stderr)
        .with_ansi(false);
    let stderr = if stderr_is_journal() {
        layer.event_format(JournalLines).boxed()
    } else if is_terminal || !foreground {
        layer.without_time().boxed()
    } else {
        layer.boxed()
    };
    let subscriber = Registry::default().with(filter).with(syslog).with(stderr);
    tracing::subscriber::set_global_default(subscriber)
        .map_err(|error| io::Error::other(error.to_string()))?;
    Ok(LogControl {
        filter: handle,
        debug: AtomicBool::new(debug),
    })
}

impl LogControl {
    /// Whether debug messages are on.
    pub(crate) fn debug(&self) -> bool {
        self.debug.load(Ordering::Relaxed)
    }

    /// Turns debug messages on or off.
    pub(crate) fn set_debug(&self, on: bool) {
        self.debug.store(on, Ordering::Relaxed);
        if let Err(error) = self.filter.reload(targets(on)) {
            tracing::error!("debug messages could not be switched: {error}");
        }
        tracing::info!("debug messages are {}", if on { "on" } else { "off" });
    }
}
