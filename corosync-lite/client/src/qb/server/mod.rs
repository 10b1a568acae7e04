//! The server: listeners, connections, fairness and limits.
//!
//! A [`Server`] has no thread of its own. Its owner waits until its descriptor is readable or
//! [`Server::poll_timeout`] is reached, calls [`Server::process`], drains [`Server::poll_event`], and
//! wakes the clients with [`Server::ring`]. Until then, requests stay in the clients' rings; the
//! server reads one from each connection in turn. Responses may be sent at any later time, in the
//! order of the connection's requests.
//!
//! | limit | effect |
//! |---|---|
//! | unfinished handshakes | the oldest is closed |
//! | events not taken by the owner | new clients wait |
//! | open connections | new ones are rejected with `EMFILE` |
//! | message size requested by a client | rejected with `EINVAL` |
//! | events that a client does not read | the client is disconnected |

mod notify;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use nix::errno::Errno;
use nix::poll::PollTimeout;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::sys::socket::{setsockopt, sockopt};

use super::channels::{Channels, Credentials};
use super::connection::{CloseReason, Connection, FlowControl, Open, Progress, State, Traffic};
use super::event::{ConnectionId, Event, Request, SendError, ServiceId};
use super::ring::Memory;
use super::wire::{
    ID_DISCONNECT, RESPONSE_HEADER_LEN, RequestHeader, ResponseHeader, WELCOME_LEN, Welcome,
    abstract_name,
};

/// Maximum length of a service name.
const NAME_MAX: usize = 106;
/// Connections accepted from one listener before it is another's turn.
const ACCEPTS_PER_TURN: usize = 64;
/// With this many events waiting for the owner, no clients are accepted: connecting needs no
/// permission, and clients may be faster than the owner.
const EVENTS_MAX: usize = 256;
/// Maximum number of a disconnected client's requests that are still served.
const LEFT_MAX: u32 = 4096;
/// Stands for the owner's descriptor. Lower numbers are those of services and connections.
const INTERRUPT: u64 = u64::MAX;

/// Limits and paths of a server.
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory for the connections' files.
    pub directory: PathBuf,
    /// Minimum message size of a connection, whatever the client requests.
    pub message_min: u32,
    /// Maximum message size that a client may request. A connection uses three times as much
    /// memory.
    pub message_max: u32,
    /// Maximum number of open connections of all services.
    pub connections_max: usize,
    /// Maximum number of unfinished handshakes.
    pub handshakes_max: usize,
    /// Timeout for the handshake message.
    pub handshake_timeout: Duration,
    /// Maximum bytes of events queued per client, in addition to its ring.
    pub event_bytes_max: usize,
    /// Whether the services send events. If not, a connection uses a third less memory.
    pub sends_events: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            directory: PathBuf::from("/dev/shm"),
            message_min: 12_328,
            message_max: 16 << 20,
            connections_max: 1024,
            handshakes_max: 128,
            handshake_timeout: Duration::from_secs(5),
            // What a cluster ring can deliver while a busy machine keeps the client from running.
            event_bytes_max: 128 << 20,
            sends_events: true,
        }
    }
}

/// Serves any number of services; see the module documentation.
#[derive(Debug)]
pub struct Server {
    options: Options,
    epoll: Epoll,
    services: Vec<Service>,
    connections: BTreeMap<u64, Connection>,
    next: u64,
    /// Connections waiting for their handshake message. All have the same timeout, so the first one
    /// expires first.
    handshakes: BTreeSet<u64>,
    /// Connections that may have requests, each listed once.
    ready: VecDeque<u64>,
    events: VecDeque<Event>,
    /// Closed briefly when no descriptors are left, so that the next client can be rejected.
    spare: Option<File>,
    /// Connections that may need a doorbell.
    ringing: Vec<u64>,
    now: Option<Instant>,
    retry_at: Option<Instant>,
}

#[derive(Debug)]
struct Service {
    name: String,
    listener: UnixListener,
    flow_control: FlowControl,
}

impl Server {
    /// Creates a server without services.
    ///
    /// # Errors
    /// If the system provides no descriptor.
    pub fn new(options: Options) -> io::Result<Self> {
        Ok(Self {
            options,
            epoll: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            services: Vec::new(),
            connections: BTreeMap::new(),
            // Lower numbers are used for services.
            next: 1 << 32,
            handshakes: BTreeSet::new(),
            ready: VecDeque::new(),
            events: VecDeque::new(),
            spare: File::open("/dev/null").ok(),
            ringing: Vec::new(),
            now: None,
            retry_at: None,
        })
    }

    /// Listens on a service's abstract socket name.
    ///
    /// # Errors
    /// `AddrInUse` if another process in this network namespace uses it.
    pub fn listen(&mut self, name: &str) -> io::Result<ServiceId> {
        if name.is_empty() || name.len() > NAME_MAX || name.contains(['/', '\0']) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let address = SocketAddr::from_abstract_name(abstract_name(name))?;
        let listener = UnixListener::bind_addr(&address)?;
        listener.set_nonblocking(true)?;
        // Accepted sockets inherit the option, so credentials are available whenever the client
        // sends.
        setsockopt(&listener, sockopt::PassCred, &true)?;
        let index = self.services.len();
        let token = u64::try_from(index).map_err(io::Error::other)?;
        self.epoll
            .add(&listener, EpollEvent::new(EpollFlags::EPOLLIN, token))?;
        let flow_control = FlowControl::Free;
        self.services.push(Service {
            name: name.to_owned(),
            listener,
            flow_control,
        });
        Ok(ServiceId(index))
    }

    /// Waits until there is something to process, at most for `timeout`. For programs without a
    /// main loop.
    ///
    /// # Errors
    /// If the system call fails, except when interrupted by a signal.
    #[cfg(test)]
    pub(crate) fn wait(&self, timeout: Option<Duration>) -> io::Result<()> {
        use nix::poll::{PollFd, PollFlags, poll};

        let mut fds = [PollFd::new(self.as_fd(), PollFlags::POLLIN)];
        match poll(&mut fds, rounded_up(timeout)) {
            Ok(_) | Err(Errno::EINTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Processes client input received since the last call. Never blocks.
    ///
    /// # Errors
    /// If the system call fails; never because of a client.
    pub fn process(&mut self, now: Instant) -> io::Result<()> {
        self.process_within(Some(Duration::ZERO), || now).map(drop)
    }

    /// Makes [`Server::process_within`] return while this descriptor is readable.
    ///
    /// # Errors
    /// If the system call fails.
    pub fn interrupt_on(&mut self, descriptor: BorrowedFd<'_>) -> io::Result<()> {
        let event = EpollEvent::new(EpollFlags::EPOLLIN, INTERRUPT);
        Ok(self.epoll.add(descriptor, event)?)
    }

    /// Waits, and does what [`Server::process`] does, with one system call; `now` is asked after the wait. Returns whether
    /// the descriptor of [`Server::interrupt_on`] is readable.
    ///
    /// # Errors
    /// If the system call fails; never because of a client.
    pub fn process_within(
        &mut self,
        timeout: Option<Duration>,
        now: impl FnOnce() -> Instant,
    ) -> io::Result<bool> {
        let mut fired = [EpollEvent::empty(); 128];
        let count = match self.epoll.wait(&mut fired, rounded_up(timeout)) {
            Err(Errno::EINTR) => 0,
            result => result?,
        };
        let (fired, now) = (&fired[..count], now());
        self.now = Some(now);
        for event in fired.iter().filter(|event| event.data() != INTERRUPT) {
            match usize::try_from(event.data())
                .ok()
                .filter(|index| *index < self.services.len())
            {
                Some(index) => self.accept_clients(index, now),
                None => self.handle_connection(event.data(), event.events()),
            }
        }
        self.expire_handshakes(now);
        if self.retry_at.is_some_and(|at| at <= now) {
            self.retry_at = None;
            let slow = self
                .connections
                .iter()
                .filter(|(_, client)| client.watches_output);
            for id in slow.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.flush(id);
            }
        }
        Ok(fired.iter().any(|event| event.data() == INTERRUPT))
    }

    /// Latest time for the next call of [`Server::process`].
    pub fn poll_timeout(&self) -> Option<Instant> {
        let handshake = self.first_handshake().map(|(_, deadline)| deadline);
        handshake.into_iter().chain(self.retry_at).min()
    }

    /// The next event. After `None` and [`Server::ring`], it is safe to wait.
    pub fn poll_event(&mut self) -> Option<Event> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Some(event);
            }
            let id = self.ready.pop_front()?;
            let Some(client) = self.connections.get_mut(&id) else {
                continue;
            };
            client.is_ready = false;
            let service = ServiceId(client.service);
            match self.next_request(id) {
                Ok(Some(request)) => {
                    self.make_ready(id);
                    return Some(Event::Request {
                        connection: ConnectionId(id),
                        service,
                        request,
                    });
                }
                Ok(None) => {}
                Err(reason) => self.end(id, reason),
            }
        }
    }

    /// Whether [`Server::poll_event`] may have more events, in which case the owner must not wait.
    /// For owners that take a limited number of events at a time.
    pub fn has_pending(&self) -> bool {
        !self.events.is_empty() || !self.ready.is_empty()
    }

    /// Accepts a client.
    ///
    /// # Errors
    /// If it has disconnected or its channels cannot be created. It is then rejected with the
    /// corresponding error code, and an [`Event::Closed`] follows.
    pub fn accept(&mut self, connection: ConnectionId) -> Result<(), SendError> {
        let id = connection.0;
        let Some(client) = self.connections.get_mut(&id) else {
            return Err(SendError::Closed);
        };
        let State::Deciding { hello, credentials } = client.state else {
            return Err(SendError::Closed);
        };
        let service = &self.services[client.service];
        let flow_control = service.flow_control;
        let size = hello.max_message.max(self.options.message_min);
        let open_count = self
            .connections
            .values()
            .filter(|client| is_open(client))
            .count();
        let made = if size > self.options.message_max {
            Err(Errno::EINVAL)
        } else if open_count >= self.options.connections_max {
            Err(Errno::EMFILE)
        } else {
            self.make_channels(id, size, &credentials)
        };
        let channels = match made {
            Ok(channels) => channels,
            Err(error) => {
                self.refuse(connection, -errno_number(error));
                return Err(SendError::Closed);
            }
        };
        let welcome = channels.welcome(id, size);
        let limit = usize::try_from(size).unwrap_or(usize::MAX);
        let Some(client) = self.connections.get_mut(&id) else {
            return Err(SendError::Closed);
        };
        let queued_max = self.options.event_bytes_max;
        let mut open = Box::new(Open::new(channels, credentials, limit, queued_max));
        open.set_flow(flow_control);
        client.state = State::Open(open);
        match client.send_whole(&welcome.encode()) {
            Ok(()) => Ok(()),
            Err(reason) => {
                self.end(id, reason);
                Err(SendError::Closed)
            }
        }
    }

    /// Rejects a client. `error` is the code that it receives, for example `-13` for `EACCES`; it
    /// must not be 0.
    pub fn refuse(&mut self, connection: ConnectionId, error: i32) {
        if let Some(client) = self.connections.get(&connection.0)
            && matches!(client.state, State::Deciding { .. })
        {
            // A client that does not read the rejection sees the connection close instead.
            client.send_whole(&Welcome::Refused(error).encode()).ok();
            self.end(connection.0, CloseReason::Refused(error));
        }
    }

    /// Sends the response to the oldest unanswered request; `body` follows the header.
    ///
    /// Responses to the remaining requests of a disconnected client are discarded.
    ///
    /// # Errors
    /// See [`SendError`]. A client that does not read its responses is disconnected.
    pub fn respond(
        &mut self,
        connection: ConnectionId,
        id: i32,
        error: i32,
        body: &[&[u8]],
    ) -> Result<(), SendError> {
        let (open, head) = self.prepare(connection, id, error, body)?;
        if open.left.is_some() {
            return Ok(());
        }
        let parts = parts_of(&head, body);
        let reason = match open.channels.response.put(&parts) {
            Ok(true) => {
                open.traffic.responses += 1;
                return Ok(());
            }
            Ok(false) => CloseReason::ResponseOverrun,
            Err(error) => error.into(),
        };
        self.end(connection.0, reason);
        Err(SendError::Closed)
    }

    /// Sets whether the clients of a service may send requests. While they may not, no requests are
    /// read, but events are still sent.
    pub fn set_flow_control(&mut self, service: ServiceId, flow_control: FlowControl) {
        let Some(entry) = self.services.get_mut(service.0) else {
            return;
        };
        entry.flow_control = flow_control;
        let mut of_service = Vec::new();
        for (id, client) in &mut self.connections {
            if client.service == service.0
                && let Some(open) = client.open_mut()
            {
                open.set_flow(flow_control);
                of_service.push(*id);
            }
        }
        if flow_control == FlowControl::Free {
            for id in of_service {
                self.make_ready(id);
            }
        }
    }

    /// Closes a connection.
    pub fn close(&mut self, connection: ConnectionId) {
        self.end(connection.0, CloseReason::Closed);
    }

    /// Counters of an open connection.
    pub fn traffic(&self, connection: ConnectionId) -> Option<Traffic> {
        self.open(connection).map(|open| open.traffic)
    }

    /// The length of the longest message on an open connection, header included.
    pub fn message_max(&self, connection: ConnectionId) -> Option<usize> {
        self.open(connection).map(|open| open.max_message)
    }

    /// The credentials of an open connection's client.
    pub fn credentials(&self, connection: ConnectionId) -> Option<Credentials> {
        self.open(connection).map(|open| open.credentials)
    }

    /// All open connections, oldest first.
    #[cfg(test)]
    pub(crate) fn connections(&self) -> impl Iterator<Item = (ConnectionId, ServiceId)> {
        let open = self
            .connections
            .iter()
            .filter(|(_, client)| is_open(client));
        open.map(|(id, client)| (ConnectionId(*id), ServiceId(client.service)))
    }

    fn open(&self, connection: ConnectionId) -> Option<&Open> {
        match &self.connections.get(&connection.0)?.state {
            State::Open(open) => Some(open),
            State::Hello { .. } | State::Deciding { .. } => None,
        }
    }

    fn prepare(
        &mut self,
        connection: ConnectionId,
        id: i32,
        error: i32,
        body: &[&[u8]],
    ) -> Result<(&mut Open, [u8; RESPONSE_HEADER_LEN]), SendError> {
        let client = self
            .connections
            .get_mut(&connection.0)
            .ok_or(SendError::Closed)?;
        let open = client.open_mut().ok_or(SendError::Closed)?;
        let size = RESPONSE_HEADER_LEN + body.iter().map(|part| part.len()).sum::<usize>();
        let too_long = SendError::TooLong {
            size,
            limit: open.max_message,
        };
        if size > open.max_message {
            return Err(too_long);
        }
        let size = i32::try_from(size).map_err(|_| too_long)?;
        Ok((open, ResponseHeader { id, size, error }.encode()))
    }

    fn accept_clients(&mut self, index: usize, now: Instant) {
        for _ in 0..ACCEPTS_PER_TURN {
            if self.events.len() >= EVENTS_MAX {
                // The listener stays readable.
                return;
            }
            let accepted = self.services[index].listener.accept();
            match accepted {
                Ok((stream, _)) => self.admit(stream, index, now),
                Err(error) if is_out_of_descriptors(&error) && self.spare.is_some() => {
                    // Otherwise the client would stay in the backlog and wake the server forever.
                    self.spare = None;
                    drop(self.services[index].listener.accept());
                    self.spare = File::open("/dev/null").ok();
                    return;
                }
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(_) => return,
            }
        }
    }

    fn admit(&mut self, stream: UnixStream, index: usize, now: Instant) {
        if self.handshakes.len() >= self.options.handshakes_max
            && let Some((oldest, _)) = self.first_handshake()
        {
            self.end(oldest, CloseReason::HandshakeTimeout);
        }
        let deadline = now + self.options.handshake_timeout;
        let Ok(client) = Connection::new(stream, index, deadline) else {
            return;
        };
        let id = self.next;
        self.next += 1;
        if self
            .epoll
            .add(&client.stream, EpollEvent::new(INPUT, id))
            .is_ok()
        {
            self.connections.insert(id, client);
            self.handshakes.insert(id);
            // The handshake message has usually arrived already.
            self.handle_connection(id, EpollFlags::EPOLLIN);
        }
    }

    fn handle_connection(&mut self, id: u64, what: EpollFlags) {
        if what.contains(EpollFlags::EPOLLOUT) {
            self.flush(id);
        }
        let Some(client) = self.connections.get_mut(&id) else {
            return;
        };
        match client.handle_input() {
            Ok(Progress::Hello(credentials)) => {
                let service = ServiceId(client.service);
                let connection = ConnectionId(id);
                self.handshakes.remove(&id);
                self.events.push_back(Event::Hello {
                    connection,
                    service,
                    credentials,
                });
            }
            Ok(Progress::Pending) if what.intersects(HANGUP) => self.hang_up(id),
            Ok(Progress::Pending) => self.make_ready(id),
            Err(CloseReason::Disconnected) => self.hang_up(id),
            Err(reason) => self.end(id, reason),
        }
    }

    /// The client has disconnected. Its earlier requests are still executed.
    fn hang_up(&mut self, id: u64) {
        let Some(client) = self.connections.get_mut(&id) else {
            return;
        };
        let blocked = self.services[client.service].flow_control != FlowControl::Free;
        let left = client
            .open_mut()
            .map_or(0, |open| open.channels.request.unread());
        if left == 0 || blocked {
            return self.end(id, CloseReason::Disconnected);
        }
        if let Some(open) = client.open_mut()
            && open.left.is_none()
        {
            open.left = Some(left.min(LEFT_MAX));
            // Otherwise the closed stream would be reported forever.
            self.epoll.delete(&client.stream).ok();
        }
        self.make_ready(id);
    }

    fn next_request(&mut self, id: u64) -> Result<Option<Request>, CloseReason> {
        let Some(client) = self.connections.get_mut(&id) else {
            return Ok(None);
        };
        if self.services[client.service].flow_control != FlowControl::Free {
            return Ok(None);
        }
        let Some(open) = client.open_mut() else {
            return Ok(None);
        };
        match &mut open.left {
            Some(0) => return Err(CloseReason::Disconnected),
            Some(left) => *left -= 1,
            None => {}
        }
        let mut message = Vec::new();
        if !open.channels.request.take(&mut message)? {
            return match open.left {
                Some(_) => Err(CloseReason::Disconnected),
                None => Ok(None),
            };
        }
        let (header, whole) = RequestHeader::split(&message).map_err(CloseReason::BadRequest)?;
        if header.id == ID_DISCONNECT {
            return Err(CloseReason::Disconnected);
        }
        let length = whole.len();
        message.truncate(length);
        open.traffic.requests += 1;
        Ok(Some(Request {
            id: header.id,
            message: Bytes::from(message),
        }))
    }

    fn make_ready(&mut self, id: u64) {
        if let Some(client) = self.connections.get_mut(&id)
            && !client.is_ready
            && is_open(client)
        {
            client.is_ready = true;
            self.ready.push_back(id);
        }
    }

    fn make_channels(
        &self,
        id: u64,
        size: u32,
        credentials: &Credentials,
    ) -> Result<Channels, Errno> {
        let client = self.connections.get(&id).ok_or(Errno::ENOTCONN)?;
        let service = &self.services[client.service].name;
        let root = &self.options.directory;
        let stream = client.stream.as_fd();
        let events = if self.options.sends_events {
            Memory::Reserved
        } else {
            Memory::Unused
        };
        Channels::create(root, service, credentials, stream, size, events)
            .map_err(|error| error.raw_os_error().map_or(Errno::EIO, Errno::from_raw))
    }

    fn first_handshake(&self) -> Option<(u64, Instant)> {
        let id = self.handshakes.first()?;
        match self.connections.get(id)?.state {
            State::Hello { deadline, .. } => Some((*id, deadline)),
            State::Deciding { .. } | State::Open(_) => None,
        }
    }

    fn expire_handshakes(&mut self, now: Instant) {
        while let Some((id, _)) = self
            .first_handshake()
            .filter(|(_, deadline)| *deadline <= now)
        {
            self.end(id, CloseReason::HandshakeTimeout);
        }
    }

    fn end(&mut self, id: u64, reason: CloseReason) {
        let Some(client) = self.connections.remove(&id) else {
            return;
        };
        self.handshakes.remove(&id);
        // Connections without a `Hello` event were never reported.
        if !matches!(client.state, State::Hello { .. }) {
            let (connection, service) = (ConnectionId(id), ServiceId(client.service));
            self.events.push_back(Event::Closed {
                connection,
                service,
                reason,
            });
        }
    }
}

impl AsFd for Server {
    /// Readable when [`Server::process`] has work to do.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.epoll.0.as_fd()
    }
}

const INPUT: EpollFlags = EpollFlags::EPOLLIN.union(EpollFlags::EPOLLRDHUP);
const HANGUP: EpollFlags = EpollFlags::EPOLLHUP
    .union(EpollFlags::EPOLLRDHUP)
    .union(EpollFlags::EPOLLERR);

const _: () = assert!(
    WELCOME_LEN == 12_328,
    "a welcome fits the least message size"
);

/// Waking too early would cause a busy loop.
fn rounded_up(timeout: Option<Duration>) -> PollTimeout {
    timeout.map_or(PollTimeout::NONE, |timeout| {
        let ms = timeout.as_nanos().div_ceil(1_000_000);
        PollTimeout::try_from(ms).unwrap_or(PollTimeout::MAX)
    })
}

fn is_open(client: &Connection) -> bool {
    matches!(client.state, State::Open(_))
}

fn parts_of<'a>(head: &'a [u8], body: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let mut parts = Vec::with_capacity(body.len() + 1);
    parts.push(head);
    parts.extend(body);
    parts
}

fn errno_number(error: Errno) -> i32 {
    io::Error::from(error).raw_os_error().unwrap_or(5)
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    let number = error.raw_os_error().map(Errno::from_raw);
    matches!(number, Some(Errno::EMFILE | Errno::ENFILE))
}
