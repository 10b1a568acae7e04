//! The other side: a client of a service, this project's or Corosync's own.
//!
//! One request at a time, as the C libraries do it: [`Caller::call`] sends one and waits for its
//! response. Events are taken from the [`Listener`], whose descriptor is readable when there may be
//! one. The two halves can be used on two threads: waiting for a response keeps no events from
//! being read.

use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corosync_os::clock;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{setsockopt, sockopt};

use super::datagram::{Datagrams, EventSocket};
use super::holder::{self, Stranger};
use super::ring::{Ring, RingError};
use super::wire::{ChannelKind, Channels, Hello, WELCOME_LEN, Welcome, WireError};

/// Bytes of the largest message that clients of Corosync ask for.
pub(crate) const MESSAGE_MAX: u32 = 1 << 20;
/// The server could make us map more than it has any use for.
const MESSAGE_LIMIT: u32 = 64 << 20;
/// Both sides of a ring.
const ATTACHED: u32 = 2;
/// While waiting, how often it is looked whether the server still lives.
const SLICE: Duration = Duration::from_millis(250);
const ACCESS: i32 = -13;
const AGAIN: i32 = -11;
/// Words of flow control: at the first nothing is sent, at the second nothing that may be refused.
const HARD_STOP: u32 = 1;
const SOFT_STOP: u32 = 2;
/// Waits are counted in whole milliseconds.
const ALMOST_A_MS: Duration = Duration::from_nanos(999_999);

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No process offers the service.
    #[error(
        "no daemon offers the service '{0}' here: start corosync, or enter its network namespace"
    )]
    NotRunning(String),
    /// This user may not.
    #[error("this user may not connect: run as root, or name the user in a uidgid section")]
    NotAllowed,
    /// The daemon has not got so far.
    #[error("the daemon is not ready yet: it has no membership")]
    NotReady,
    /// The daemon rejected the connection with this error code.
    #[error("the daemon refused the connection with {0}")]
    Refused(i32),
    /// The daemon is gone.
    #[error("the daemon closed the connection")]
    Disconnected,
    /// No response in time.
    #[error("the daemon did not answer within {} ms", .0.as_millis())]
    TimedOut(Duration),
    /// The daemon takes no requests at present.
    #[error("the daemon takes no requests while a membership is being formed")]
    Busy,
    /// The daemon asks for more memory than any message needs.
    #[error("the daemon offers messages of {0} bytes, which is not supported")]
    Unsupported(u32),
    /// The system does not carry messages of this length over sockets.
    #[error(
        "a message is too long for a socket: remove 'qb_ipc_type: socket' from the section system of \
         corosync.conf, or raise net.core.wmem_max"
    )]
    TooLong,
    /// The daemon does not keep to the rules.
    #[error("the daemon sent an invalid response: {0}")]
    Malformed(#[from] WireError),
    /// The same, in memory.
    #[error("the memory shared with the daemon is damaged")]
    Damaged,
    /// A system call failed.
    #[error("connection to the daemon: {0}")]
    System(#[from] io::Error),
}

impl From<RingError> for ClientError {
    fn from(_: RingError) -> Self {
        Self::Damaged
    }
}

/// A connection to a service. It ends when both halves are dropped.
#[derive(Debug)]
pub struct Client {
    /// Sends requests.
    pub caller: Caller,
    /// Receives events.
    pub listener: Listener,
}

/// The half of a connection that sends requests.
#[derive(Debug)]
pub struct Caller {
    stream: Arc<UnixStream>,
    channels: Requests,
}

/// How requests travel, and their responses.
#[derive(Debug)]
enum Requests {
    Memory { request: Ring, response: Ring },
    Datagrams(Datagrams),
}

/// The half of a connection that gets events.
#[derive(Debug)]
pub struct Listener {
    stream: Arc<UnixStream>,
    channel: Events,
}

/// How events travel.
#[derive(Debug)]
enum Events {
    Memory(Ring),
    Datagrams(EventSocket),
}

impl Client {
    /// Connects to a service, and waits for the daemon's word for `timeout`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn connect(service: &str, timeout: Duration) -> Result<Self, ClientError> {
        Self::connect_with(service, MESSAGE_MAX, timeout)
    }

    /// Like [`Self::connect`], for messages of up to so many bytes. The daemon allocates three buffers of that size.
    pub(crate) fn connect_with(
        service: &str,
        max_message: u32,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        let mut stream = connect(service, timeout)?;
        setsockopt(&stream, sockopt::PassCred, &true).map_err(io::Error::from)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.write_all(&Hello { max_message }.encode())?;
        let mut answer = vec![0; WELCOME_LEN];
        stream
            .read_exact(&mut answer)
            .map_err(|error| match error.kind() {
                io::ErrorKind::WouldBlock => ClientError::TimedOut(timeout),
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
                    ClientError::Disconnected
                }
                _ => error.into(),
            })?;
        let channels = match Welcome::decode(&answer)? {
            Welcome::Accepted(channels) => channels,
            Welcome::Refused(ACCESS) => return Err(ClientError::NotAllowed),
            Welcome::Refused(AGAIN) => return Err(ClientError::NotReady),
            Welcome::Refused(error) => return Err(ClientError::Refused(error)),
        };
        if channels.max_message > MESSAGE_LIMIT {
            return Err(ClientError::Unsupported(channels.max_message));
        }
        stream.set_nonblocking(true)?;
        let (requests, events) = open(&channels, &stream)?;
        let stream = Arc::new(stream);
        Ok(Self {
            caller: Caller {
                stream: Arc::clone(&stream),
                channels: requests,
            },
            listener: Listener {
                stream,
                channel: events,
            },
        })
    }
}

/// Opens the channels that the server made.
fn open(channels: &Channels, stream: &UnixStream) -> io::Result<(Requests, Events)> {
    let longest = channels.max_message;
    if channels.kind == ChannelKind::Socket {
        let longest = usize::try_from(longest).map_err(io::Error::other)?;
        let base = &channels.response;
        let requests = Datagrams::open(&channels.request, base, longest)?;
        let events = EventSocket::open(base, stream, longest)?;
        return Ok((Requests::Datagrams(requests), Events::Datagrams(events)));
    }
    let ring = |name: &str| Ring::open(&path_of(name), longest);
    let (request, response) = (ring(&channels.request)?, ring(&channels.response)?);
    let requests = Requests::Memory { request, response };
    Ok((requests, Events::Memory(ring(&channels.event)?)))
}

impl Requests {
    /// What the server set.
    fn flow_control(&self) -> Result<u32, ClientError> {
        match self {
            Self::Memory { request, .. } if request.attached() != ATTACHED => {
                Err(ClientError::Disconnected)
            }
            Self::Memory { request, .. } => Ok(request.flow_control()),
            Self::Datagrams(sockets) => Ok(sockets.flow_control()?),
        }
    }

    fn put(&mut self, message: &[&[u8]]) -> Result<bool, ClientError> {
        match self {
            Self::Memory { request, .. } => Ok(request.put(message)?),
            Self::Datagrams(sockets) => sockets.put(message).map_err(of_datagrams),
        }
    }

    fn take(&mut self, message: &mut Vec<u8>) -> Result<bool, ClientError> {
        match self {
            Self::Memory { response, .. } => Ok(response.take(message)?),
            Self::Datagrams(sockets) => sockets.take(message).map_err(of_datagrams),
        }
    }

    fn wait(&self, timeout: Duration) {
        match self {
            Self::Memory { response, .. } => response.wait(timeout),
            Self::Datagrams(sockets) => sockets.wait(timeout),
        }
    }
}

fn of_datagrams(error: io::Error) -> ClientError {
    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EMSGSIZE) => ClientError::TooLong,
        Some(Errno::ECONNREFUSED | Errno::ENOTCONN | Errno::ECONNRESET) => {
            ClientError::Disconnected
        }
        _ => error.into(),
    }
}

impl Caller {
    /// Sends a request, head included and in parts, and waits for its response, head included.
    ///
    /// While the daemon holds back what may be refused, the request waits for its turn.
    ///
    /// # Errors
    /// See [`ClientError`]. After a timeout the connection is of no more use: the response may
    /// still come.
    pub fn call(&mut self, request: &[&[u8]], timeout: Duration) -> Result<Vec<u8>, ClientError> {
        self.put(request, HARD_STOP)?;
        let end = clock::now() + timeout;
        let mut message = Vec::new();
        loop {
            if self.channels.take(&mut message)? {
                return Ok(message);
            }
            let left = end.saturating_duration_since(clock::now());
            if left.is_zero() {
                return Err(ClientError::TimedOut(timeout));
            }
            self.channels.wait(left.min(SLICE));
            if self.is_over_after(Duration::ZERO)? && !self.channels.take(&mut message)? {
                return Err(ClientError::Disconnected);
            }
            if !message.is_empty() {
                return Ok(message);
            }
        }
    }

    /// Sends a request that has no response, in parts.
    ///
    /// # Errors
    /// See [`ClientError`]. [`ClientError::Busy`] also while the daemon holds back only such requests,
    /// or has not heard of many earlier ones.
    pub fn send(&mut self, request: &[&[u8]]) -> Result<(), ClientError> {
        // A daemon that stands still must not make its clients wait for room for the bell.
        let room = PollFlags::POLLOUT;
        if !wait(self.stream.as_fd(), room, Duration::ZERO)?.contains(room) {
            return Err(ClientError::Busy);
        }
        self.put(request, SOFT_STOP)
    }

    /// Whether the response to a request of [`Self::send`] has come; it is dropped.
    pub(crate) fn drop_response(&mut self) -> Result<bool, ClientError> {
        self.channels.take(&mut Vec::new())
    }

    /// Whether the daemon holds back what may be refused.
    ///
    /// # Errors
    /// When the connection is over.
    pub(crate) fn is_held_back(&self) -> Result<bool, ClientError> {
        Ok(self.channels.flow_control()? != 0)
    }

    /// Waits for `time`, or until the daemon closes the connection; whether it did.
    ///
    /// # Errors
    /// When the system cannot wait.
    pub fn is_over_after(&self, time: Duration) -> Result<bool, ClientError> {
        let over = PollFlags::POLLHUP | PollFlags::POLLERR;
        Ok(wait(self.stream.as_fd(), PollFlags::empty(), time)?.intersects(over))
    }

    fn put(&mut self, request: &[&[u8]], stop: u32) -> Result<(), ClientError> {
        let is_stopped = (1..=stop).contains(&self.channels.flow_control()?);
        if is_stopped || !self.channels.put(request)? {
            return Err(ClientError::Busy);
        }
        if let Requests::Datagrams(_) = self.channels {
            return Ok(());
        }
        self.ring_bell()
    }

    /// Tells the daemon of one request. It counts: Corosync stands still until it has heard as many
    /// bells as it took requests.
    fn ring_bell(&self) -> Result<(), ClientError> {
        loop {
            match (&*self.stream).write(b"r") {
                Ok(_) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    wait(self.stream.as_fd(), PollFlags::POLLOUT, SLICE)?;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                    return Err(ClientError::Disconnected);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl Listener {
    /// The next event, head included, if there is one. The descriptor stays readable until there
    /// is none.
    ///
    /// # Errors
    /// See [`ClientError`]. Events that came before the end are taken first.
    pub(crate) fn take(&mut self) -> Result<Option<Vec<u8>>, ClientError> {
        let mut message = Vec::new();
        // A bell is rung after its event, so a second look finds the events of all bells that were heard.
        // Any other bell, and the end of the connection, keep the descriptor readable.
        let is_there = self.look(&mut message)? || self.hear_bells()? && self.look(&mut message)?;
        Ok(is_there.then_some(message))
    }

    /// False if there is certainly no event. Makes no system call, and does not notice the end of the connection.
    pub(crate) fn may_have_event(&self) -> bool {
        match &self.channel {
            Events::Memory(ring) => ring.unread() > 0,
            Events::Datagrams(_) => true,
        }
    }

    fn look(&mut self, message: &mut Vec<u8>) -> Result<bool, ClientError> {
        match &mut self.channel {
            Events::Memory(ring) => Ok(ring.take(message)?),
            Events::Datagrams(socket) => socket.take(message).map_err(of_datagrams),
        }
    }

    /// The next event, head included, if one comes before `until`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub(crate) fn wait(&mut self, until: Instant) -> Result<Option<Vec<u8>>, ClientError> {
        loop {
            if let Some(event) = self.take()? {
                return Ok(Some(event));
            }
            let left = until.saturating_duration_since(clock::now());
            if left.is_zero() {
                return Ok(None);
            }
            // An end is found when the next event is looked for.
            wait(self.as_fd(), PollFlags::POLLIN, left)?;
        }
    }

    /// Takes bells from the stream; whether there were any.
    fn hear_bells(&mut self) -> Result<bool, ClientError> {
        let mut bells = [0; 1024];
        match (&*self.stream).read(&mut bells) {
            Ok(0) => Err(ClientError::Disconnected),
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {
                Err(ClientError::Disconnected)
            }
            Err(error) => Err(error.into()),
        }
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.channel {
            Events::Memory(_) => self.stream.as_fd(),
            Events::Datagrams(socket) => socket.as_fd(),
        }
    }
}

/// Connects to a trusted server.
fn connect(service: &str, timeout: Duration) -> Result<UnixStream, ClientError> {
    let stream = holder::connect(service, timeout).map_err(|error| match error.kind() {
        io::ErrorKind::ConnectionRefused => ClientError::NotRunning(service.to_owned()),
        io::ErrorKind::WouldBlock => ClientError::TimedOut(timeout),
        _ => error.into(),
    })?;
    match Stranger::behind(&stream, service)? {
        Some(stranger) => Err(io::Error::other(stranger).into()),
        None => Ok(stream),
    }
}

/// Waits for `events`, or the end of a connection; gives what happened.
fn wait(fd: BorrowedFd<'_>, events: PollFlags, time: Duration) -> io::Result<PollFlags> {
    // Rounded up, so that the last bit of a wait is not spent in a loop.
    let time = PollTimeout::try_from(time + ALMOST_A_MS).unwrap_or(PollTimeout::MAX);
    let mut fds = [PollFd::new(fd, events)];
    match poll(&mut fds, time) {
        Ok(_) | Err(Errno::EINTR) => {}
        Err(error) => return Err(error.into()),
    }
    let [fd] = fds;
    Ok(fd.revents().unwrap_or(PollFlags::empty()))
}

/// A channel as a file. Old servers name no directory.
fn path_of(name: &str) -> PathBuf {
    if name.contains('/') {
        PathBuf::from(name)
    } else {
        PathBuf::from(format!("/dev/shm/qb-{name}"))
    }
}

#[cfg(test)]
mod tests;
