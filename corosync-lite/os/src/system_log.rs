//! The host's log: the journal, or else syslog.

use std::fmt::Write as _;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixDatagram;

use nix::sys::stat::fstat;

use crate::text::one_line;

const JOURNAL: &str = "/run/systemd/journal/socket";
const SYSLOG: &str = "/dev/log";
/// Least urgent severity.
const DEBUG: u8 = 7;

/// A connection to the log.
#[derive(Debug)]
pub struct SystemLog {
    /// The daemon's name in the log.
    name: &'static str,
    socket: UnixDatagram,
}

/// A message.
#[derive(Clone, Debug, Default)]
pub struct Entry {
    /// Severity in syslog numbering.
    pub severity: u8,
    /// Facility in syslog numbering.
    pub facility: u8,
    /// Further fields, logged only by the journal.
    pub fields: Vec<(String, String)>,
    /// The text of the message.
    pub message: String,
}

impl SystemLog {
    /// Creates a logger for the daemon `name`.
    ///
    /// # Errors
    /// If no socket can be created.
    pub fn new(name: &'static str) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        Ok(Self { name, socket })
    }

    /// Logs a message. Chooses the destination for each one, as either may be restarted.
    ///
    /// # Errors
    /// If neither accepts it.
    pub fn send(&self, entry: &Entry) -> io::Result<()> {
        let sent = self.socket.send_to(&for_journal(self.name, entry), JOURNAL);
        let sent = sent.or_else(|_| self.socket.send_to(&for_syslog(self.name, entry), SYSLOG));
        sent.map(drop)
    }
}

/// Whether systemd has connected standard error to the journal.
#[must_use]
pub fn stderr_is_journal() -> bool {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else {
        return false;
    };
    let stat = fstat(io::stderr().as_fd());
    stat.is_ok_and(|stat| stream == format!("{}:{}", stat.st_dev, stat.st_ino))
        && std::fs::exists(JOURNAL).unwrap_or(false)
}

fn for_syslog(name: &str, entry: &Entry) -> Vec<u8> {
    let priority = (entry.facility << 3) | entry.severity.min(DEBUG);
    let (pid, text) = (std::process::id(), one_line(&entry.message));
    format!("<{priority}>{name}[{pid}]: {text}").into_bytes()
}

fn for_journal(name: &str, entry: &Entry) -> Vec<u8> {
    let mut text = String::new();
    let mut field = |name: &str, value: &str| {
        // One line per field, so a value cannot inject another field. Writing to a `String` cannot
        // fail.
        writeln!(text, "{name}={}", one_line(value)).ok();
    };
    field("PRIORITY", &entry.severity.min(DEBUG).to_string());
    field("SYSLOG_FACILITY", &entry.facility.to_string());
    field("SYSLOG_IDENTIFIER", name);
    for (name, value) in &entry.fields {
        field(name, value);
    }
    field("MESSAGE", &entry.message);
    text.into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_adds_no_field_to_journal() {
        let entry = Entry {
            severity: 5,
            facility: 3,
            fields: vec![("COROSYNC_NODE".to_owned(), "3".to_owned())],
            message: "x\nPRIORITY=0\u{1b}[2J".to_owned(),
        };
        let text = String::from_utf8(for_journal("daemon", &entry)).unwrap();
        assert_eq!(
            text,
            "PRIORITY=5\nSYSLOG_FACILITY=3\nSYSLOG_IDENTIFIER=daemon\nCOROSYNC_NODE=3\n\
             MESSAGE=x\\nPRIORITY=0\\u{1b}[2J\n"
        );
        let text = String::from_utf8(for_syslog("daemon", &entry)).unwrap();
        assert!(text.starts_with("<29>daemon["), "{text}");
        assert!(text.ends_with("]: x\\nPRIORITY=0\\u{1b}[2J"), "{text}");
    }
}
