//! A client connection: handshake, doorbells, and the queue of events that do not fit in its ring.

use std::collections::VecDeque;
use std::io::{self, IoSliceMut};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::time::Instant;

use nix::cmsg_space;
use nix::errno::Errno;
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, UnixCredentials, recv, recvmsg, send, setsockopt, sockopt,
};

use super::channels::{Channels, Credentials};
use super::ring::RingError;
use super::wire::{HELLO_LEN, Hello, WireError};

/// Memory overhead of a queued event.
const EVENT_EXTRA: usize = 64;
/// Maximum number of doorbells per call: one byte per event, as the client reads one for each.
const BELLS_MAX: usize = 64;
/// Wake the client once this much is unread, so that it starts before the ring is full.
const UNHEARD_MAX: usize = 128 << 10;

/// Whether clients may send requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FlowControl {
    /// Requests are allowed.
    #[default]
    Free,
    /// Their sends fail with `EAGAIN`.
    Off,
    /// Sends that may fail do so with `EAGAIN`; other requests are sent but not read yet.
    Soft,
}

impl FlowControl {
    pub(super) fn value(self) -> u32 {
        match self {
            Self::Free => 0,
            Self::Off => 1,
            Self::Soft => 2,
        }
    }
}

/// Why a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloseReason {
    /// The client closed it or exited.
    #[error("the client closed the connection")]
    Disconnected,
    /// The service denied access with this error code.
    #[error("rejected with {0}")]
    Refused(i32),
    /// The server closed it.
    #[error("closed by the server")]
    Closed,
    /// The first message was not a handshake.
    #[error("no valid handshake: {0}")]
    BadHandshake(WireError),
    /// The handshake had no credentials.
    #[error("handshake without credentials")]
    NoCredentials,
    /// The handshake did not arrive in time, or newer connections needed its slot.
    #[error("handshake timed out")]
    HandshakeTimeout,
    /// The size field of a request is invalid.
    #[error("invalid request: {0}")]
    BadRequest(WireError),
    /// The shared memory contains invalid data or was truncated.
    #[error("shared memory unusable: the client damaged it")]
    BadMemory,
    /// Too many unread events.
    #[error("the client does not read its events")]
    EventOverrun,
    /// It sent requests without reading the responses.
    #[error("the client does not read its responses")]
    ResponseOverrun,
    /// A system call on its socket failed.
    #[error("socket error {0}")]
    Socket(Errno),
}

impl From<RingError> for CloseReason {
    fn from(error: RingError) -> Self {
        match error {
            RingError::Corrupt | RingError::Lost => Self::BadMemory,
        }
    }
}

/// Counters of one connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Requests read.
    pub requests: u64,
    /// Responses written.
    pub responses: u64,
    /// Events written or queued.
    pub events: u64,
    /// Events waiting for room in the client's ring.
    pub queued: usize,
    /// Whether the client reads so slowly that it may not send requests whose messages come back to
    /// it.
    pub is_behind: bool,
}

/// A client, from its first byte on.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) stream: UnixStream,
    /// Index of the listener.
    pub(super) service: usize,
    pub(super) state: State,
    /// Whether it is queued as possibly having requests.
    pub(super) is_ready: bool,
    /// Whether the kernel reports when the client reads a doorbell.
    pub(super) watches_output: bool,
}

#[derive(Debug)]
pub(super) enum State {
    /// Waiting for the rest of the handshake.
    Hello {
        received: Vec<u8>,
        credentials: Option<Credentials>,
        deadline: Instant,
    },
    /// Waiting for the service's decision.
    Deciding {
        hello: Hello,
        credentials: Credentials,
    },
    /// Serving requests.
    Open(Box<Open>),
}

/// The state of an accepted connection.
#[derive(Debug)]
pub(super) struct Open {
    pub(super) channels: Channels,
    pub(super) credentials: Credentials,
    pub(super) max_message: usize,
    pub(super) traffic: Traffic,
    /// After a disconnect: number of remaining requests that are still served.
    pub(super) left: Option<u32>,
    queue: VecDeque<Vec<u8>>,
    queued_bytes: usize,
    /// Events in the ring whose doorbell has not been sent.
    bells_owed: usize,
    /// Bytes of events since the last doorbell.
    unheard: usize,
    /// Maximum bytes of queued events.
    queued_max: usize,
    /// Flow control set by the service.
    flow: FlowControl,
    /// So much is queued that the client must read before it may cause more.
    is_behind: bool,
}

/// The result of an input.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// Nothing to report.
    Pending,
    /// The handshake message is complete.
    Hello(Credentials),
}

impl Connection {
    pub(super) fn new(stream: UnixStream, service: usize, deadline: Instant) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        setsockopt(&stream, sockopt::PassCred, &true)?;
        let received = Vec::with_capacity(HELLO_LEN);
        let state = State::Hello {
            received,
            credentials: None,
            deadline,
        };
        Ok(Self {
            stream,
            service,
            state,
            is_ready: false,
            watches_output: false,
        })
    }

    /// Reads data from the client's stream.
    pub(super) fn handle_input(&mut self) -> Result<Progress, CloseReason> {
        match self.state {
            State::Hello { .. } => self.read_hello(),
            State::Deciding { .. } => Ok(Progress::Pending),
            State::Open(_) => self.read_doorbells().map(|()| Progress::Pending),
        }
    }

    /// The accepted connection, if it has been accepted.
    pub(super) fn open_mut(&mut self) -> Option<&mut Open> {
        match &mut self.state {
            State::Open(open) => Some(open),
            State::Hello { .. } | State::Deciding { .. } => None,
        }
    }

    /// Sends a handshake message. A new stream always has room for it.
    pub(super) fn send_whole(&self, message: &[u8]) -> Result<(), CloseReason> {
        match send(self.stream.as_raw_fd(), message, SEND_FLAGS) {
            Ok(length) if length == message.len() => Ok(()),
            Ok(_) => Err(CloseReason::Socket(Errno::EMSGSIZE)),
            Err(error) => Err(CloseReason::Socket(error)),
        }
    }

    /// Moves queued events into the ring while there is room, and sends doorbells for them.
    ///
    /// Returns true when nothing is left to do.
    pub(super) fn flush_events(&mut self) -> Result<bool, CloseReason> {
        let fd = self.stream.as_raw_fd();
        let Some(open) = self.open_mut() else {
            return Ok(true);
        };
        while let Some(event) = open.queue.front() {
            if !open.channels.event.put(&[event])? {
                break;
            }
            open.queued_bytes -= taken_by(event);
            open.queue.pop_front();
            open.bells_owed += 1;
        }
        open.slow_down();
        while open.bells_owed > 0 {
            let bells = &[0; BELLS_MAX][..open.bells_owed.min(BELLS_MAX)];
            match send(fd, bells, SEND_FLAGS) {
                Ok(sent) => open.bells_owed -= sent.min(open.bells_owed),
                Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) => break,
                Err(error) => return Err(lost(error)),
            }
        }
        open.unheard = 0;
        open.traffic.queued = open.queue.len();
        Ok(open.bells_owed == 0 && open.queue.is_empty())
    }

    fn read_hello(&mut self) -> Result<Progress, CloseReason> {
        let State::Hello {
            received,
            credentials,
            ..
        } = &mut self.state
        else {
            return Ok(Progress::Pending);
        };
        while received.len() < HELLO_LEN {
            let mut buffer = vec![0; HELLO_LEN - received.len()];
            let (count, who) = match receive_with_credentials(&self.stream, &mut buffer) {
                Ok((0, _)) => return Err(CloseReason::Disconnected),
                Ok(part) => part,
                Err(Errno::EAGAIN) => return Ok(Progress::Pending),
                Err(Errno::EINTR) => continue,
                Err(error) => return Err(lost(error)),
            };
            // The credentials arrive with the first part.
            *credentials = credentials.or(who);
            received.extend(buffer.into_iter().take(count));
        }
        let hello = Hello::decode(received).map_err(CloseReason::BadHandshake)?;
        let credentials = credentials.ok_or(CloseReason::NoCredentials)?;
        setsockopt(&self.stream, sockopt::PassCred, &false).map_err(CloseReason::Socket)?;
        self.state = State::Deciding { hello, credentials };
        Ok(Progress::Hello(credentials))
    }

    /// The number of doorbells is irrelevant: the semaphore contains the number of requests.
    fn read_doorbells(&mut self) -> Result<(), CloseReason> {
        let mut buffer = [0; 4096];
        // More than a socket buffer holds; later data wakes the server again.
        for _ in 0..64 {
            match recv(self.stream.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT) {
                Ok(0) => return Err(CloseReason::Disconnected),
                Ok(count) if count < buffer.len() => break,
                Ok(_) | Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) => break,
                Err(error) => return Err(lost(error)),
            }
        }
        Ok(())
    }
}

impl Open {
    pub(super) fn new(
        channels: Channels,
        credentials: Credentials,
        max_message: usize,
        queued_max: usize,
    ) -> Self {
        Self {
            channels,
            credentials,
            max_message,
            traffic: Traffic::default(),
            left: None,
            queue: VecDeque::new(),
            queued_bytes: 0,
            bells_owed: 0,
            unheard: 0,
            queued_max,
            flow: FlowControl::Free,
            is_behind: false,
        }
    }

    /// Sets the service's flow control for the client's requests.
    pub(super) fn set_flow(&mut self, flow: FlowControl) {
        self.flow = flow;
        self.show_flow();
    }

    /// A client that reads too slowly cannot send more requests whose messages come back to it
    /// until it has read half of its queue. Its other requests are served normally.
    fn slow_down(&mut self) {
        let is_behind = if self.is_behind {
            self.queued_bytes > self.queued_max / 4
        } else {
            self.queued_bytes > self.queued_max / 2
        };
        if is_behind != self.is_behind {
            self.is_behind = is_behind;
            self.traffic.is_behind = is_behind;
            self.show_flow();
        }
    }

    fn show_flow(&self) {
        let flow = match self.flow {
            FlowControl::Free if self.is_behind => FlowControl::Soft,
            flow => flow,
        };
        self.channels.request.set_flow_control(flow.value());
    }

    /// Whether there are events without a doorbell.
    pub(super) fn has_pending_wakeups(&self) -> bool {
        self.bells_owed > 0 || !self.queue.is_empty()
    }

    /// Whether the client has enough to read, or its ring is full.
    pub(super) fn needs_wakeup(&self) -> bool {
        self.bells_owed >= BELLS_MAX || self.unheard >= UNHEARD_MAX || !self.queue.is_empty()
    }

    /// Queues an event, up to the limit.
    pub(super) fn queue_event(&mut self, parts: &[&[u8]]) -> Result<(), CloseReason> {
        self.traffic.events += 1;
        self.unheard += parts.iter().map(|part| part.len()).sum::<usize>();
        // The fast path without an intermediate copy.
        if self.queue.is_empty() && self.channels.event.put(parts)? {
            self.bells_owed += 1;
            return Ok(());
        }
        let event = parts.concat();
        if self.queued_bytes + taken_by(&event) > self.queued_max {
            return Err(CloseReason::EventOverrun);
        }
        self.queued_bytes += taken_by(&event);
        self.queue.push_back(event);
        self.slow_down();
        Ok(())
    }
}

/// Memory used by a queued event.
fn taken_by(event: &[u8]) -> usize {
    event.len() + EVENT_EXTRA
}

const SEND_FLAGS: MsgFlags = MsgFlags::MSG_DONTWAIT.union(MsgFlags::MSG_NOSIGNAL);

fn receive_with_credentials(
    stream: &UnixStream,
    buffer: &mut [u8],
) -> Result<(usize, Option<Credentials>), Errno> {
    let mut space = cmsg_space!(UnixCredentials);
    let mut parts = [IoSliceMut::new(buffer)];
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(stream.as_raw_fd(), &mut parts, Some(&mut space), flags)?;
    let credentials = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::ScmCredentials(ids) => Some(Credentials {
            pid: ids.pid(),
            uid: ids.uid(),
            gid: ids.gid(),
        }),
        _ => None,
    });
    Ok((message.bytes, credentials))
}

fn lost(error: Errno) -> CloseReason {
    match error {
        Errno::ECONNRESET | Errno::EPIPE | Errno::ENOTCONN => CloseReason::Disconnected,
        other => CloseReason::Socket(other),
    }
}
