//! The socket on which a command asks the daemon of a database to fetch history.
//!
//! The socket is in the abstract namespace: a socket file next to the database makes backup programs fail, and a
//! command knows the database but not the run-time directory. An abstract socket has no permissions, so each end checks
//! the user of the other.

use std::{
    fs, io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::{
            fs::MetadataExt as _,
            net::{SocketAddr, UnixListener, UnixStream},
        },
    },
    path::Path,
};

use nix::{
    sys::socket::{getsockopt, sockopt::PeerCredentials},
    unistd::geteuid,
};
use pmxcfs_client::files::directory_of;

/// Users may delete the directory `log` at any time, so the socket is named after the device and inode of its parent.
fn address(log: &Path) -> io::Result<SocketAddr> {
    let dir = fs::metadata(directory_of(log))?;
    SocketAddr::from_abstract_name(format!("pmxcfs-history-{}-{}", dir.dev(), dir.ino()))
}

fn is_trusted(stream: &UnixStream) -> bool {
    let peer = getsockopt(stream, PeerCredentials);
    peer.is_ok_and(|peer| [0, geteuid().as_raw()].contains(&peer.uid()))
}

pub(super) fn listen(log: &Path) -> io::Result<UnixListener> {
    let listener = UnixListener::bind_addr(&address(log)?)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// The next reader that waits, if any.
pub(super) fn accept(listener: &UnixListener) -> Option<UnixStream> {
    listener.incoming().map_while(Result::ok).find(is_trusted)
}

/// The connection to the daemon that keeps `log`, if one listens.
pub(super) fn connect(log: &Path) -> io::Result<Option<UnixStream>> {
    match address(log).and_then(|address| UnixStream::connect_addr(&address)) {
        Ok(daemon) if is_trusted(&daemon) => Ok(Some(daemon)),
        Ok(_) => Err(io::Error::other("another user holds the daemon's socket")),
        Err(_) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_reaches_only_daemon_of_its_database() {
        let (served, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let log = served.path().join("history");
        let listener = listen(&log).unwrap();
        assert_eq!(fs::read_dir(&served).unwrap().count(), 0);
        assert!(connect(&copy.path().join("history")).unwrap().is_none());
        assert!(accept(&listener).is_none());
        assert!(connect(&log).unwrap().is_some());
        assert!(accept(&listener).is_some());
    }
}
