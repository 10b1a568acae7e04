//! The thread that serves clients.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt, io,
    os::fd::AsFd as _,
    path::PathBuf,
    sync::{Arc, Mutex},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use corosync_client::qb::{self, ConnectionId, Credentials, Event, Request, Server};
use corosync_os::locks::Unpoisoned as _;
use nix::{
    errno::Errno,
    sys::eventfd::{EfdFlags, EventFd},
};
use pmxcfs_client::clock;

use super::{
    answer::{Answers, Caller},
    pieces::{Pieces, Recipient},
};
use crate::{cluster::StatusService, fs::Fs, metrics::METRICS};

/// Directory for the memory shared with clients.
pub(crate) const SHARED_MEMORY: &str = "/dev/shm";

/// Code that rejected clients get; no error number, but what they expect.
const REFUSED: i32 = 1;
/// Connections of clients that may only read. The rest of the limit remains for root.
const READERS_MAX: usize = 768;
/// Events to handle before new input is looked at.
const EVENTS_PER_TURN: usize = 64;
/// Pause before trying to listen again while another process uses the name.
const LISTEN_PAUSE: Duration = Duration::from_secs(1);

/// What the service must know.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// Name of the socket.
    pub name: String,
    /// Group whose processes may read.
    pub readers: u32,
    /// Directory for the memory shared with clients.
    pub directory: PathBuf,
}

impl Options {
    /// Where clients look for the service.
    #[must_use]
    pub(crate) fn new(readers: u32) -> Self {
        Self {
            name: "pve2".to_owned(),
            readers,
            directory: PathBuf::from(SHARED_MEMORY),
        }
    }
}

/// The running service.
pub(crate) struct Service {
    stop: EventFd,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Service {
    /// Closes all connections; returns when the name is free.
    pub(crate) fn stop(&self) {
        if let Err(error) = self.stop.write(1) {
            tracing::error!("cannot stop the service for local clients: {error}");
            return;
        }
        let thread = self.thread.lock().unpoisoned().take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the service for local clients ended in a panic");
        }
    }
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").finish_non_exhaustive()
    }
}

/// A service that does not answer yet. Clients can connect, and wait.
pub(crate) struct Listening(Serving);

impl Listening {
    /// Listens for clients. If another process uses the name, that is logged, and retried. The answers come from the tree
    /// that the mount shows, so that both agree.
    pub(crate) fn beside(
        options: Options,
        status: Arc<StatusService>,
        fs: Arc<Fs>,
    ) -> io::Result<Self> {
        let access = Arc::clone(fs.access());
        let tree = Box::new(move || {
            fs.catch_up();
            fs.snapshot()
        });
        let server = Server::new(qb::Options {
            directory: options.directory.clone(),
            sends_events: false,
            ..qb::Options::default()
        })?;
        let mut serving = Serving {
            options,
            server,
            answers: Answers::new(status, tree, access),
            pieces: Pieces::new(),
            arrivals: VecDeque::new(),
            readers: 0,
            callers: BTreeMap::new(),
            listen_at: Some(clock::monotonic()),
            is_taken: false,
        };
        serving.listen();
        Ok(Self(serving))
    }

    pub(crate) fn serve(mut self) -> io::Result<Service> {
        let stop = EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?;
        self.0.server.interrupt_on(stop.as_fd())?;
        let thread = thread::Builder::new()
            .name("pve2".into())
            .spawn(move || self.0.run())?;
        Ok(Service {
            stop,
            thread: Mutex::new(Some(thread)),
        })
    }
}

struct Serving {
    options: Options,
    server: Server,
    answers: Answers,
    pieces: Pieces<ConnectionId>,
    /// Clients waiting for their connection, which takes longer than an answer.
    arrivals: VecDeque<(ConnectionId, Caller)>,
    callers: BTreeMap<ConnectionId, Caller>,
    /// Number of callers that may only read.
    readers: usize,
    /// When to try to listen; `None` once it has worked.
    listen_at: Option<Instant>,
    /// Whether the log says that another process uses the name.
    is_taken: bool,
}

impl Serving {
    fn run(mut self) {
        loop {
            match self.wait() {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => {
                    tracing::error!("cannot serve local clients: {error}; restart the daemon");
                    return;
                }
            }
            self.listen();
            self.turn();
        }
    }

    /// Waits for input; whether the service is to stop.
    fn wait(&mut self) -> io::Result<bool> {
        let until = [self.server.poll_timeout(), self.listen_at];
        let timeout = if self.server.has_pending() || !self.arrivals.is_empty() {
            Some(Duration::ZERO)
        } else {
            let until = until.into_iter().flatten().min();
            until.map(|until| until.saturating_duration_since(clock::monotonic()))
        };
        self.server.process_within(timeout, clock::monotonic)
    }

    fn listen(&mut self) {
        let now = clock::monotonic();
        if self.listen_at.is_none_or(|at| at > now) {
            return;
        }
        let name = &self.options.name;
        let Err(error) = self.server.listen(name) else {
            self.listen_at = None;
            return tracing::info!("serving local clients on socket '{name}'");
        };
        self.listen_at = Some(now + LISTEN_PAUSE);
        if self.is_taken {
            return;
        }
        self.is_taken = true;
        if error.kind() == io::ErrorKind::AddrInUse {
            tracing::warn!(
                "cannot serve local clients: another process uses the socket '{name}'; files are \
                 not affected, retrying until it is free"
            );
        } else {
            tracing::warn!("cannot listen on socket '{name}': {error}; retrying");
        }
    }

    fn turn(&mut self) {
        for _ in 0..EVENTS_PER_TURN {
            let event = self.server.poll_event();
            let is_idle = event.is_none();
            if let Some(event) = event {
                self.handle(event);
            }
            // One arrival at a time, so that connected clients do not wait for many new ones.
            match self.arrivals.pop_front() {
                Some((connection, caller)) => self.admit(connection, caller),
                None if is_idle => return,
                None => {}
            }
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Hello {
                connection,
                credentials,
                ..
            } => match self.caller(credentials) {
                Some(caller) => self.arrivals.push_back((connection, caller)),
                None => {
                    let Credentials { pid, uid, gid } = credentials;
                    tracing::debug!(pid, uid, gid, "a local client is not allowed to connect");
                    self.server.refuse(connection, REFUSED);
                }
            },
            Event::Request {
                connection,
                request,
                ..
            } => self.respond(connection, &request),
            Event::Closed {
                connection, reason, ..
            } => {
                self.pieces.forget(connection);
                if let Some(caller) = self.callers.remove(&connection) {
                    self.readers -= usize::from(caller.is_read_only);
                    METRICS.connections.set(self.callers.len());
                    tracing::debug!(pid = caller.pid, "a local client is gone: {reason}");
                }
            }
        }
    }

    /// What a process may do, if it may connect at all.
    fn caller(&self, credentials: Credentials) -> Option<Caller> {
        let Credentials { pid, uid, gid } = credentials;
        let is_read_only = gid == self.options.readers;
        ((uid, gid) == (0, 0) || is_read_only).then(|| Caller {
            pid: u32::try_from(pid).unwrap_or_default(),
            is_read_only,
        })
    }

    fn admit(&mut self, connection: ConnectionId, caller: Caller) {
        if caller.is_read_only && self.readers >= READERS_MAX {
            tracing::warn!(pid = caller.pid, "too many local clients, one was rejected");
            return self.server.refuse(connection, -(Errno::EMFILE as i32));
        }
        if self.server.accept(connection).is_ok() {
            self.readers += usize::from(caller.is_read_only);
            self.callers.insert(connection, caller);
            METRICS.connections.set(self.callers.len());
        }
    }

    fn respond(&mut self, connection: ConnectionId, request: &Request) {
        let caller = self.callers.get(&connection).copied();
        let Some((caller, message_max)) = caller.zip(self.server.message_max(connection)) else {
            return;
        };
        let to = Recipient {
            connection,
            caller,
            message_max,
        };
        let (message, start) = (&request.message, clock::monotonic());
        let answer = |id, limit| self.answers.answer(caller, id, message, limit);
        let reply = self.pieces.reply(to, request.id, message, answer);
        METRICS.clients.record(clock::monotonic() - start);
        let (error, data) = match &reply.data {
            Ok(data) => (0, &data[..]),
            Err(error) => (-(*error as i32), &[][..]),
        };
        // A client that has gone is reported by an event.
        let body = [&reply.header[..], data];
        self.server.respond(connection, reply.id, error, &body).ok();
    }
}
