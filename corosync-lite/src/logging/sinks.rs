//! Log destinations: the journal or the system log, files, standard error.
//!
//! Lines that cannot be written are lost, because a failing log must not stop the daemon. A file
//! that cannot be opened is reported once to the other destinations.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use jiff::tz::TimeZone;

use super::settings::{DEBUG, Rules, Settings, Timestamp};
use super::system_log::{Entry, SystemLog, stderr_is_journal};
use crate::text::one_line;

/// The daemon's name in the system log.
const NAME: &str = "corosync-lite";

/// One message.
#[derive(Clone, Debug)]
pub(super) struct Line {
    /// Severity in syslog numbering, plus one for trace.
    pub(super) priority: u8,
    pub(super) subsystem: &'static str,
    pub(super) text: String,
    pub(super) fields: Vec<(&'static str, String)>,
    pub(super) time: Duration,
    pub(super) place: Option<(&'static str, u32)>,
    pub(super) module: Option<&'static str>,
}

/// All open destinations.
#[derive(Debug, Default)]
pub(super) struct Sinks {
    settings: Arc<Settings>,
    /// Whether standard error may have a reader.
    foreground: bool,
    system: Option<SystemLog>,
    files: BTreeMap<PathBuf, Option<File>>,
}

impl Sinks {
    pub(super) fn open(settings: Arc<Settings>, foreground: bool) -> Self {
        Self {
            settings,
            foreground,
            ..Self::default()
        }
    }

    pub(super) fn set(&mut self, settings: Arc<Settings>) {
        self.settings = settings;
        let all = self
            .settings
            .subsystems
            .values()
            .chain([&self.settings.rules]);
        let wanted: Vec<_> = all.filter_map(|rules| rules.file.clone()).collect();
        // Retry files that could not be opened.
        self.files
            .retain(|path, file| file.is_some() && wanted.contains(path));
    }

    pub(super) fn reopen(&mut self) {
        self.files.clear();
    }

    pub(super) fn write(&mut self, line: &Line) {
        let settings = Arc::clone(&self.settings);
        let rules = settings.rules(line.subsystem);
        if rules.reaches_syslog(line.priority) {
            self.write_system(line, rules);
        }
        if !rules.reaches_files(line.priority) {
            return;
        }
        let text = format_line(line, &settings);
        if let Some(path) = &rules.file {
            self.write_file(path, &text);
        }
        if rules.to_stderr && self.foreground && !(rules.to_syslog && stderr_is_journal()) {
            io::stderr().write_all(text.as_bytes()).ok();
        }
    }

    fn write_file(&mut self, path: &Path, text: &str) {
        if !self.files.contains_key(path) {
            let opened = OpenOptions::new()
                .append(true)
                .create(true)
                .mode(0o640)
                .open(path);
            if let Err(error) = &opened {
                let note = Line {
                    priority: 3,
                    subsystem: "MAIN",
                    text: format!("Can't open logfile {}: {error}", path.display()),
                    fields: Vec::new(),
                    time: crate::clock::since_1970(),
                    place: None,
                    module: None,
                };
                let rules = self.settings.rules.clone();
                if rules.to_syslog {
                    self.write_system(&note, &rules);
                }
                if self.foreground {
                    let text = format_line(&note, &self.settings);
                    io::stderr().write_all(text.as_bytes()).ok();
                }
            }
            self.files.insert(path.to_owned(), opened.ok());
        }
        if let Some(Some(file)) = self.files.get_mut(path) {
            file.write_all(text.as_bytes()).ok();
        }
    }

    fn write_system(&mut self, line: &Line, rules: &Rules) {
        if self.system.is_none() {
            self.system = SystemLog::new(NAME).ok();
        }
        if let Some(system) = &self.system {
            system.send(&entry(line, rules)).ok();
        }
    }
}

fn message(line: &Line) -> String {
    let mut text = format!("[{:<6}] {}", line.subsystem, line.text);
    for (name, value) in &line.fields {
        // Writing to a `String` cannot fail.
        write!(text, " {name}={value}").ok();
    }
    one_line(&text).into_owned()
}

fn format_line(line: &Line, settings: &Settings) -> String {
    let mut text = timestamp(line.time, settings.timestamp);
    if settings.fileline
        && let Some((file, number)) = line.place
    {
        write!(text, "{file}:{number} ").ok();
    }
    if settings.function_name
        && let Some(module) = line.module
    {
        write!(text, "{module} ").ok();
    }
    let level = match line.priority {
        0..=3 => "error",
        4 => "warning",
        5 => "notice",
        6 => "info",
        DEBUG => "debug",
        _ => "trace",
    };
    writeln!(text, "{level:<7} {}", message(line)).ok();
    text
}

/// Formats a time since 1970 as local time.
fn timestamp(time: Duration, kind: Timestamp) -> String {
    /// From `TZ` or `/etc/localtime`, read once; UTC if neither is usable.
    static ZONE: LazyLock<TimeZone> = LazyLock::new(TimeZone::system);
    let format = match kind {
        Timestamp::Off => return String::new(),
        Timestamp::Seconds => "%b %d %T ",
        Timestamp::Milliseconds => "%b %d %T%.3f ",
    };
    let millis = i64::try_from(time.as_millis()).unwrap_or(0);
    let time = jiff::Timestamp::from_millisecond(millis).unwrap_or_default();
    ZONE.to_datetime(time).strftime(format).to_string()
}

fn entry(line: &Line, rules: &Rules) -> Entry {
    let fields = line.fields.iter();
    let fields =
        fields.map(|(name, value)| (format!("COROSYNC_{}", name.to_uppercase()), value.clone()));
    let own = [("COROSYNC_SUBSYSTEM".to_owned(), line.subsystem.to_owned())];
    let mut fields: Vec<_> = own.into_iter().chain(fields).collect();
    if let Some((file, number)) = line.place {
        fields.push(("CODE_FILE".to_owned(), file.to_owned()));
        fields.push(("CODE_LINE".to_owned(), number.to_string()));
    }
    Entry {
        severity: line.priority,
        facility: rules.facility,
        fields,
        message: message(line),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn line(text: &str) -> Line {
        Line {
            priority: 5,
            subsystem: "TOTEM",
            text: text.to_owned(),
            fields: vec![("node", "3".to_owned())],
            time: Duration::from_millis(1_000_000_000_123),
            place: Some(("a.rs", 7)),
            module: Some("a"),
        }
    }

    #[test]
    fn lines_have_format_of_corosync() {
        let mut settings = Settings {
            timestamp: Timestamp::Off,
            ..Settings::default()
        };
        let text = format_line(&line("A new membership"), &settings);
        assert_eq!(text, "notice  [TOTEM ] A new membership node=3\n");
        settings.fileline = true;
        settings.timestamp = Timestamp::Milliseconds;
        let text = format_line(&line("two\nlines\u{1b}[2J"), &settings);
        assert!(
            text.contains(".123 a.rs:7 notice  [TOTEM ] two\\nlines\\u{1b}[2J"),
            "{text}"
        );
        assert!(text.starts_with("Sep 0"), "{text}");
        let time = Duration::from_secs(86_400 * 45 + 5);
        let text = timestamp(time, Timestamp::Seconds);
        assert!(matches!(&text[..7], "Feb 14 " | "Feb 15 "), "{text}");
        assert!(text.ends_with(":05 "), "{text}");
        assert!(timestamp(time, Timestamp::Milliseconds).ends_with(":05.000 "));
    }

    #[test]
    fn journal_entry_has_event_fields() {
        let entry = entry(&line("x"), &Rules::default());
        assert_eq!(entry.message, "[TOTEM ] x node=3");
        let fields: Vec<_> = entry
            .fields
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        assert_eq!(
            fields,
            [
                "COROSYNC_SUBSYSTEM=TOTEM",
                "COROSYNC_NODE=3",
                "CODE_FILE=a.rs",
                "CODE_LINE=7"
            ]
        );
    }

    #[test]
    fn files_are_written_and_reopened() {
        let root = tempfile::tempdir().unwrap();
        let (path, moved) = (root.path().join("log"), root.path().join("moved"));
        let rules = Rules {
            to_syslog: false,
            file: Some(path.clone()),
            ..Rules::default()
        };
        let settings = Settings {
            rules,
            ..Settings::default()
        };
        let mut sinks = Sinks::open(Arc::new(settings), false);
        sinks.write(&line("one"));
        fs::rename(&path, &moved).unwrap();
        sinks.write(&line("two"));
        sinks.reopen();
        sinks.write(&line("three"));
        let count = |path: &Path| fs::read_to_string(path).unwrap().lines().count();
        assert_eq!((count(&moved), count(&path)), (2, 1));
        let mut debug = line("no");
        debug.priority = DEBUG;
        sinks.write(&debug);
        assert_eq!(count(&path), 1);
    }
}
