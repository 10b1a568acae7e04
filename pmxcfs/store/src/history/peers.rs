//! The I/O of the exchange: a process group that only daemons with a history join, and the socket on which
//! readers wait for a fetch.

use std::{
    io::{self, Read as _, Write as _},
    os::{
        fd::AsFd as _,
        unix::net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use corosync_os::locks::Unpoisoned as _;
use corosync_os::readiness::{Ready, wait_ready};
use pmxcfs_client::clock;

use super::{
    exchange::{Body, EdgeStore, Exchange, Message, Output},
    input::Input,
    lag::{self, Timeout},
    log_failure,
    queue::Queue,
    socket,
};
use crate::history::side_group::{self, SideEvent, SideReceiver, SideSender};

const GROUP: &str = "pmxcfs_history_v1";
/// After this time, joining the group and listening are tried again.
const RETRY: Duration = Duration::from_millis(500);
/// The interval of the heartbeat that other nodes and readers get during long work.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// How long a reader waits for a fetch that makes no progress.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of readers that wait for the next fetch. Further ones read the log as it is.
const READERS_MAX: usize = 64;

/// The part that runs on the history's thread: it sends messages, and answers readers.
#[derive(Debug, Default)]
pub(super) struct Peers {
    sender: Option<Arc<Mutex<SideSender>>>,
    /// Readers that wait for the next fetch, and for the one that is under way.
    waiting: Vec<UnixStream>,
    served: Vec<UnixStream>,
}

impl Peers {
    /// `is_member`: whether this node has the tree of a majority. `taken`: when the inputs were taken; later ones
    /// are still in the queue.
    pub(super) fn serve(
        &mut self,
        inputs: Vec<Input>,
        exchange: &mut Exchange,
        store: &mut dyn EdgeStore,
        is_member: bool,
        taken: Instant,
    ) {
        for input in inputs {
            match input {
                Input::Joined(node, sender) => (exchange.node, self.sender) = (node, Some(sender)),
                Input::Others(others) => exchange.set_others(others),
                Input::Message(from, message, _) => {
                    let store = is_member.then_some(&mut *store as _);
                    exchange.receive(from, message, store, clock::monotonic());
                }
                Input::Reader(reader) if self.waiting.len() < READERS_MAX => {
                    self.waiting.push(reader);
                    exchange.fetch_now();
                }
                Input::Reader(_) => {}
            }
        }
        exchange.advance(is_member.then_some(store), taken);
        self.carry_out(exchange);
    }

    /// Announces the last authors before the daemon exits.
    pub(super) fn leave(&mut self, exchange: &mut Exchange) {
        exchange.send_notes();
        self.carry_out(exchange);
    }

    fn carry_out(&mut self, exchange: &mut Exchange) {
        for output in exchange.take_outputs() {
            match output {
                Output::Send(message) => {
                    if let Some(sender) = &self.sender {
                        let sent = sender.lock().unpoisoned().mcast(&message.encode());
                        log_failure("send to other nodes", sent);
                    }
                }
                Output::Begun => self.served.append(&mut self.waiting),
                Output::Ended(silent) => {
                    let silent: Vec<_> = silent.into_iter().flat_map(u32::to_le_bytes).collect();
                    for mut reader in self.served.drain(..) {
                        // The reader may have given up already.
                        log_failure("answer a reader", reader.write_all(&silent));
                    }
                }
            }
        }
    }
}

/// Asks the daemon to fetch, and returns the nodes that did not answer.
pub(super) fn request(dir: &Path) -> io::Result<Vec<u32>> {
    // There is no daemon, or it is standalone.
    let Some(mut daemon) = socket::connect(dir)? else {
        return Ok(Vec::new());
    };
    daemon.set_read_timeout(Some(HEARTBEAT))?;
    let (mut silent, mut timeout) = (Vec::new(), Timeout::new(dir, FETCH_TIMEOUT));
    while let Err(error) = daemon.read_to_end(&mut silent) {
        if error.kind() != io::ErrorKind::WouldBlock || timeout.has_expired(clock::monotonic()) {
            return Err(error);
        }
    }
    let (nodes, _) = silent.as_chunks();
    Ok(nodes.iter().copied().map(u32::from_le_bytes).collect())
}

/// Starts the receiving thread. It never waits for the log to be written, so messages do not pile up in the
/// messaging daemon.
pub(super) fn start(dir: &Path, queue: Arc<Queue>) -> io::Result<()> {
    let listener = socket::listen(dir).inspect_err(|error| {
        tracing::warn!("cannot listen for 'pmxcfs history': {error}; retrying");
    });
    let mut receiver = Receiver {
        listener: listener.ok(),
        dir: dir.to_path_buf(),
        queue,
        group: None,
        sender: None,
        heartbeat: (clock::monotonic(), [0; 64]),
    };
    let thread = thread::Builder::new().name("pmxcfs-peers".to_owned());
    thread.spawn(move || receiver.run()).map(drop)
}

struct Receiver {
    dir: PathBuf,
    listener: Option<UnixListener>,
    queue: Arc<Queue>,
    /// The connection to the group, with the ID of this node.
    group: Option<(u32, SideReceiver)>,
    sender: Option<Arc<Mutex<SideSender>>>,
    /// The time of the last heartbeat, and the history thread's progress at that time.
    heartbeat: (Instant, [u8; 64]),
}

impl Receiver {
    fn run(&mut self) {
        while !self.queue.is_closed() {
            if self.group.is_none()
                && let Ok((node, sender, receiver)) = side_group::join(GROUP)
            {
                self.group = Some((node, receiver));
                let sender = self.sender.insert(Arc::new(Mutex::new(sender)));
                self.queue.push(Input::Joined(node, Arc::clone(sender)));
            }
            let is_working = self.heartbeat();
            let group = self.group.iter().map(|it| it.1.as_fd());
            let fds: Vec<_> = group
                .chain(self.listener.iter().map(|it| it.as_fd()))
                .collect();
            let is_incomplete = self.group.is_none() || self.listener.is_none();
            let ready = wait_ready(&fds, (is_incomplete || is_working).then_some(RETRY));
            if self.group.is_some() && (!self.receive() || ready[0] == Ready::HungUp) {
                self.group = None;
                self.queue.push(Input::Others([].into()));
            }
            while let Some(reader) = self.listener.as_ref().and_then(socket::accept) {
                self.queue.push(Input::Reader(reader));
            }
            // Retry: the previous daemon holds the socket's name until its process has exited.
            if self.listener.is_none() {
                self.listener = socket::listen(&self.dir).ok();
            }
        }
    }

    /// Sends a heartbeat, if the thread of the history has worked for long and is not hanging. Returns whether
    /// that thread has work.
    fn heartbeat(&mut self) -> bool {
        let (work, now) = (self.queue.work(), clock::monotonic());
        if work
            .flatten()
            .is_some_and(|taken| now >= taken.max(self.heartbeat.0) + HEARTBEAT)
        {
            let progress = self.queue.progress();
            if std::mem::replace(&mut self.heartbeat, (now, progress)).1 != progress {
                lag::report_progress(&self.dir);
                let busy = Message::new(0, 0, Body::Busy);
                // If the lock is taken, the answer is on its way.
                if let Some(mut sender) = self.sender.as_ref().and_then(|it| it.try_lock().ok()) {
                    log_failure("send to other nodes", sender.mcast(&busy.encode()));
                }
            }
        }
        work.is_some()
    }

    /// Queues the received events. Returns whether the connection is still open.
    fn receive(&mut self) -> bool {
        let Some((own, group)) = &mut self.group else {
            return false;
        };
        loop {
            match group.take() {
                Ok(Some(SideEvent::Members(nodes))) => {
                    let others = nodes.into_iter().filter(|node| node != own);
                    self.queue.push(Input::Others(others.collect()));
                }
                Ok(Some(SideEvent::Message(from, bytes))) => {
                    let size = bytes.len();
                    let is_for_us = |it: &Message| from != *own && [0, *own].contains(&it.to);
                    if let Some(message) = Message::decode(bytes).ok().filter(is_for_us) {
                        if matches!(message.body, Body::Part(_) | Body::Give(..) | Body::Busy) {
                            lag::report_progress(&self.dir);
                        }
                        self.queue.push(Input::Message(from, message, size));
                    }
                }
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }
}
