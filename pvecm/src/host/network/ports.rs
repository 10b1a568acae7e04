//! Reservation of ports for single transfers.
//!
//! Programs that listen for a transfer take a lock and write their port and the time to a file. For
//! five seconds, no other program uses that port, so that no peer connects to the wrong one. File
//! and lock are shared with the tools of Proxmox VE.
//!
//! Invariant: the file is replaced and never followed, so it cannot be used to overwrite another
//! file.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, TcpListener};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use corosync_os::file::{self, Durability};

use crate::error::{CommandError, CommandResult};
use crate::host::lock::NodeLock;
use crate::host::{Paths, files, unix_time};

/// First port for migrations.
const FIRST: u16 = 60000;
/// End of the range (exclusive).
const END: u16 = 60050;
/// How long a reservation lasts, in seconds.
const KEPT_FOR: u64 = 5;
/// Maximum size of the file.
const NOTE_MAX: u64 = 64 * 1024;

/// Listens on the first free migration port of `ip`.
///
/// # Errors
/// If no port is free, or the lock or the file cannot be written.
pub(crate) fn listen(paths: &Paths, ip: IpAddr) -> CommandResult<TcpListener> {
    let note = paths.at("var/tmp/pve-reserved-ports");
    let _turn = NodeLock::take(&paths.at("var/lock/pve-ports.lck"))?;
    let now = unix_time().as_secs();
    let mut noted = read(&note, now);
    let free = (FIRST..END).filter(|port| !noted.contains_key(port));
    let (mut listener, mut refused) = (None, None);
    for port in free {
        match TcpListener::bind((ip, port)) {
            Ok(bound) => {
                noted.insert(port, now);
                listener = Some(bound);
                break;
            }
            Err(error) => refused = Some(error),
        }
    }
    let listener = listener.ok_or_else(|| {
        let why = refused.map_or_else(
            || "all are reserved; try again in some seconds".to_owned(),
            |error| error.to_string(),
        );
        CommandError::failed(format!(
            "unable to find free port ({FIRST}-{END}) on {ip}: {why}"
        ))
    })?;
    let written = write(&note, &noted);
    written.map_err(|error| files::failed("write", &note, &error))?;
    Ok(listener)
}

/// Ports with a valid reservation. A file of another owner is ignored.
fn read(path: &Path, now: u64) -> BTreeMap<u16, u64> {
    let text = || -> io::Result<String> {
        let file = OpenOptions::new()
            .read(true)
            .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
            .open(path)?;
        if file.metadata()?.uid() != nix::unistd::geteuid().as_raw() {
            return Ok(String::new());
        }
        let mut text = String::new();
        file.take(NOTE_MAX).read_to_string(&mut text)?;
        Ok(text)
    };
    let text = text().unwrap_or_default();
    let line = |line: &str| -> Option<(u16, u64)> {
        let (port, time) = line.split_once(' ')?;
        Some((port.parse().ok()?, time.parse().ok()?))
    };
    let lines = text.lines().filter_map(line);
    lines
        .filter(|(_, time)| now < time.saturating_add(KEPT_FOR))
        .collect()
}

fn write(path: &Path, noted: &BTreeMap<u16, u64>) -> io::Result<()> {
    let lines = noted.iter().map(|(port, time)| format!("{port} {time}\n"));
    let beside = files::temporary(path);
    file::replace_exclusively(path, &beside, files::PUBLIC, Durability::Cached, |file| {
        file.write_all(lines.collect::<String>().as_bytes())
    })
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::host::test_node::TestNode;
    use crate::test_support::AssertText as _;

    /// Each test uses its own address; all of 127.0.0.0/8 is local.
    fn node(last: u8) -> (TestNode, IpAddr) {
        let node = TestNode::new("n1", &["var/lock", "var/tmp"]);
        (node, [127, 60, 0, last].into())
    }

    fn port(listener: &TcpListener) -> u16 {
        listener.local_addr().unwrap().port()
    }

    #[test]
    fn port_is_given_once() {
        let (node, ip) = node(1);
        let first = listen(&node.paths, ip).unwrap();
        assert_eq!(port(&first), FIRST);
        // The port is free again, but still reserved.
        drop(first);
        let second = listen(&node.paths, ip).unwrap();
        assert_eq!(port(&second), FIRST + 1);
        // In use, but not reserved.
        std::fs::remove_file(node.paths.at("var/tmp/pve-reserved-ports")).unwrap();
        let blocker = TcpListener::bind((ip, FIRST)).unwrap();
        assert_eq!(port(&listen(&node.paths, ip).unwrap()), FIRST + 2);
        drop(blocker);
    }

    #[test]
    fn reservation_lasts_five_seconds() {
        let (node, _) = node(2);
        let note = node.paths.at("var/tmp/pve-reserved-ports");
        let text = "60000 100\n60001 95\n60002 96\nx y\n60003\n70000 100\n";
        std::fs::write(&note, text).unwrap();
        let kept: Vec<u16> = read(&note, 100).into_keys().collect();
        assert_eq!(kept, [60000, 60002]);
    }

    #[test]
    fn reservation_file_replaces_symlink() {
        let (node, ip) = node(3);
        let note = node.paths.at("var/tmp/pve-reserved-ports");
        let secret = node.paths.at("var/secret");
        std::fs::write(&secret, "60000 99999999999\n").unwrap();
        std::os::unix::fs::symlink(&secret, &note).unwrap();
        assert_eq!(port(&listen(&node.paths, ip).unwrap()), FIRST);
        assert_eq!(node.read("var/secret"), "60000 99999999999\n");
        assert!(note.symlink_metadata().unwrap().is_file());
    }

    #[test]
    fn missing_free_port_is_reported() {
        let (node, ip) = node(4);
        let now = unix_time().as_secs();
        let all = (FIRST..END).map(|port| (port, now + 60)).collect();
        write(&node.paths.at("var/tmp/pve-reserved-ports"), &all).unwrap();
        let failure = listen(&node.paths, ip).unwrap_err();
        failure.assert_starts_with("unable to find free port (60000-60050) on 127.60.0.4");
    }
}
