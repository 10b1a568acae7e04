//! The QDevice's daemon on this node, `corosync-qdevice`, and the certificate of its server.

mod rejection;
mod server;

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use crate::host::Paths;
pub(crate) use rejection::Rejection;
pub(crate) use server::certificate;

/// Its socket.
const SOCKET: &str = "var/run/corosync-qdevice/corosync-qdevice.sock";
/// Time limit for its response.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of its response.
const SIZE: u64 = 64 * 1024;

/// What the daemon reports: values by label, as `corosync-qdevice-tool -sv` shows them.
pub(crate) type Report = BTreeMap<String, String>;

/// Asks the daemon, if it is running.
#[must_use]
pub(crate) fn report(paths: &Paths) -> Option<Report> {
    let mut socket = UnixStream::connect(paths.at(SOCKET)).ok()?;
    socket.set_read_timeout(Some(TIMEOUT)).ok()?;
    socket.set_write_timeout(Some(TIMEOUT)).ok()?;
    socket.write_all(b"status verbose\n").ok()?;
    let mut text = String::new();
    socket.take(SIZE).read_to_string(&mut text).ok()?;
    Some(parse(&text))
}

/// Whether the daemon is connected to the server.
#[must_use]
pub(crate) fn is_connected(report: &Report) -> bool {
    report
        .get("State")
        .is_some_and(|state| state == "Connected")
}

/// Reads the lines that have a label and a value.
#[must_use]
pub(crate) fn parse(text: &str) -> Report {
    let pairs = text.lines().filter_map(|line| line.split_once(':'));
    pairs
        .map(|(label, value)| (label.to_owned(), value.trim().to_owned()))
        .collect()
}
