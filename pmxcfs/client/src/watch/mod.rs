//! Learns from the daemon which files have changed, on whichever node.
//!
//! [`record`] encodes the state of one path, and `follow` turns records into events.
//!
//! A watcher sends its paths, each with a NUL at its end, and shuts its side down. It gets batches of
//! records: first all that is at or below these paths, then what changes.
//!
//! Invariant: a watcher compares each first batch with what it knew. So no connection has to last: the
//! daemon closes those that fall behind, all when its tree is replaced, and those of other users than root when the
//! access rules change, and nothing is missed.

mod follow;
pub mod record;

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, ErrorKind},
    os::unix::fs::FileExt as _,
    path::Path,
    process::{Command, ExitStatus},
    time::Duration,
};

use anyhow::{Result, anyhow};
use nix::sys::memfd::{MFdFlags, memfd_create};

pub use self::follow::{Event, Kind, TreeWatch};
use crate::clock;

/// Name of the socket in the run-time directory.
pub const SOCKET: &str = "watch.sock";
/// Most bytes of all paths of a watcher.
pub const REQUEST_MAX: usize = 64 << 10;

/// A burst ends with a pause of this length.
pub const PAUSE: Duration = Duration::from_millis(100);

/// A command is not put off for longer.
const BURST_MAX: Duration = Duration::from_secs(1);

/// Begins to watch paths of the tree; also returns what is present.
///
/// # Errors
/// If the daemon cannot be reached; the message says what to do.
pub fn connect(runtime_dir: &Path, paths: &[Vec<u8>]) -> Result<(TreeWatch, Vec<Event>)> {
    let socket = runtime_dir.join(SOCKET);
    TreeWatch::begin(socket.clone(), paths).map_err(|error| {
        let advice = match error.kind() {
            ErrorKind::PermissionDenied => "run this as root, or in the group that owns /etc/pve",
            ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
                "start or restart the daemon with 'systemctl restart pve-cluster'"
            }
            _ => "the daemon is stopping, or has too many watchers",
        };
        anyhow!(
            "cannot watch through '{}': {error}; {advice}",
            socket.display()
        )
    })
}

/// The last event of each path in the next burst of changes, and the second in which the last has arrived. With a
/// `timeout`, there may be none.
pub fn burst(watch: &mut TreeWatch, timeout: Option<Duration>) -> (Vec<Event>, u64) {
    burst_until_pause(watch, timeout, PAUSE)
}

/// Like [`burst`], which ends with a pause of this length.
pub fn burst_until_pause(
    watch: &mut TreeWatch,
    timeout: Option<Duration>,
    pause: Duration,
) -> (Vec<Event>, u64) {
    // A socket takes no timeout of 0.
    let mut events = watch.changes(timeout.map(|it| it.max(Duration::from_millis(1))));
    if events.is_empty() && !watch.is_connected() {
        clock::pause(PAUSE);
    }
    let end = clock::monotonic() + BURST_MAX;
    let (mut last, mut second) = (BTreeMap::new(), 0);
    while !events.is_empty() {
        second = clock::unix_seconds();
        last.extend(events.drain(..).map(|event| (event.path.clone(), event)));
        if clock::monotonic() < end {
            events = watch.changes(Some(pause));
        }
    }
    (last.into_values().collect(), second)
}

/// Runs a command with `input` as its standard input, and waits for it.
///
/// # Errors
/// If it cannot be started.
pub fn run_with_input(command: &mut Command, input: &[u8]) -> io::Result<ExitStatus> {
    // Unlike a pipe, a file does not make this wait for a command that ignores its input.
    let file = File::from(memfd_create("changes", MFdFlags::MFD_CLOEXEC)?);
    file.write_all_at(input, 0)?;
    command.stdin(file).status()
}
