//! Who listens on the socket of a service.
//!
//! An abstract socket has no permissions: while no daemon runs, any user can take its name. So a client trusts only
//! root, its own user, and the owner of Corosync's key, who could join the ring anyway.

use std::fmt;
use std::fs;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::time::Duration;

use corosync_os::text::one_line;
use nix::errno::Errno;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, UnixAddr, getsockopt};
use nix::unistd::{Uid, User, geteuid};

use super::wire::abstract_name;
use crate::config::Document;

const CONF: &str = "/etc/corosync/corosync.conf";
const USUAL_KEY: &str = "/etc/corosync/authkey";
/// How long a holder may take to admit a connection.
const PATIENCE: Duration = Duration::from_secs(1);

/// A process that holds the socket of a service, and is not trusted to offer it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stranger {
    service: String,
    /// The process and its user; `None` if it takes no connections.
    holder: Option<(i32, u32)>,
}

impl Stranger {
    /// The stranger that keeps a daemon from offering a service. `None` if the socket is free, or that of another daemon.
    #[must_use]
    pub fn holding(service: &str) -> Option<Self> {
        if let Ok(stream) = connect(service, PATIENCE) {
            return Self::behind(&stream, service).ok()?;
        }
        let address = SocketAddr::from_abstract_name(abstract_name(service)).ok()?;
        let error = UnixListener::bind_addr(&address).err()?;
        (error.kind() == io::ErrorKind::AddrInUse).then(|| Self {
            service: service.to_owned(),
            holder: None,
        })
    }

    /// The server of a connection, unless it is trusted.
    pub(super) fn behind(stream: &UnixStream, service: &str) -> io::Result<Option<Self>> {
        let server = getsockopt(stream, PeerCredentials)?;
        let user = server.uid();
        let is_trusted = user == 0 || user == geteuid().as_raw() || Some(user) == owner_of_key();
        Ok((!is_trusted).then(|| Self {
            service: service.to_owned(),
            holder: Some((server.pid(), user)),
        }))
    }
}

/// Connects to whoever listens on the socket of a service.
pub(super) fn connect(service: &str, timeout: Duration) -> io::Result<UnixStream> {
    let (family, kind) = (AddressFamily::Unix, SockType::Stream);
    let stream = UnixStream::from(socket::socket(family, kind, SockFlag::SOCK_CLOEXEC, None)?);
    // Once the backlog of a daemon that hangs is full, nothing else ends the wait.
    stream.set_write_timeout(Some(timeout))?;
    let address = UnixAddr::new_abstract(&abstract_name(service))?;
    loop {
        match socket::connect(stream.as_raw_fd(), &address) {
            Err(Errno::EINTR) => {}
            connected => return Ok(connected.map(|()| stream)?),
        }
    }
}

fn owner_of_key() -> Option<u32> {
    let conf = Document::parse(&fs::read(CONF).unwrap_or_default()).ok();
    let totems = conf.iter().flat_map(|conf| conf.root().named("totem"));
    let named = totems
        .filter_map(|totem| totem.value("keyfile"))
        .next_back();
    Some(fs::metadata(named.unwrap_or(USUAL_KEY)).ok()?.uid())
}

impl fmt::Display for Stranger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the socket '{}' is held by ", self.service)?;
        let Some((pid, uid)) = self.holder else {
            return f.write_str(
                "a process that takes no connections; find it with 'ss -xap', and end it",
            );
        };
        write!(f, "process {pid}")?;
        if let Ok(name) = fs::read_to_string(format!("/proc/{pid}/comm")) {
            write!(f, " ({})", one_line(name.trim_end()))?;
        }
        let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
        let user = user.map_or(uid.to_string(), |user| user.name);
        write!(
            f,
            " of the user {user}, who is neither root nor the owner of Corosync's key; end that process"
        )
    }
}

impl std::error::Error for Stranger {}
