//! SHELL: the daemon's main loop, which connects sockets, clients, signals and the clock to the
//! [`Node`].
//!
//! | module | owns |
//! |---|---|
//! | `buffers` | shared memory from which clients send |
//! | `clients` | connections of the local services: access, requests, responses |
//! | `outbox` | sending datagrams, and the kernel's errors |
//! | `background` | tasks outside the loop |
//! | `names` | repeated lookups of node names |
//! | `reload` | reading a changed configuration outside the loop |
//! | `signals` | signals as a descriptor |
//! | `state` | storing ring numbers, votes and names outside the loop |
//! | `sys` | waiting for descriptors, and the scheduling of threads: the only `unsafe` code |
//! | `waiter` | the descriptors to wait for |
//! | `log_text` | log lines |
//!
//! Each iteration of the loop processes a limited amount of input of each kind and then executes
//! the node's actions. So neither the network nor clients can starve the others, and a token is
//! passed on in the iteration in which it arrived.
//!
//! Invariant: data that the node wants stored is written before any datagram that it outputs later
//! is sent.
//!
//! Threads: the loop runs in one thread. It waits only for its own descriptors.

mod background;
mod buffers;
mod clients;
mod log_text;
mod names;
mod outbox;
mod reload;
mod signals;
mod state;
mod sys;
mod waiter;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use self::state::StateWriter;
use crate::clock;
use crate::config::Reload;
use crate::logging::{Log, Settings};
use crate::names::Addresses;
use crate::net::{AddressWatch, Change, Failure, Inbox, Sockets, bind};
use crate::proto::node::{Node, Output, Pause, ShutdownReason, SocketId};
use crate::qb::Server;
use crate::store::{StateStore, StoreError};
use clients::{Clients, Taken};
use names::Lookups;
use outbox::Outbox;
use reload::{Outcome, Reloads};
pub(crate) use signals::Signals;
use waiter::{Ready, Waiter};

/// Maximum number of datagram batches read from one socket per iteration.
const BATCHES_PER_TURN: usize = 8;
/// The same for multicast datagrams: more than a ring has in flight at a time.
const MULTICAST_BATCHES_PER_TURN: usize = 512;
/// Maximum number of client events handled per iteration.
const CLIENT_EVENTS_PER_TURN: usize = 64;
/// How often to retry sockets that could not be opened, if the kernel does not report a new
/// address.
const BIND_RETRY: Duration = Duration::from_secs(3);
/// Maximum number of times per iteration that send errors are reported to the node, which may then
/// send again.
const SEND_ROUNDS: usize = 16;

/// Why the loop has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ExitReason {
    /// Requested by a signal.
    Signal(Signal),
    /// Requested by the node.
    Shutdown(ShutdownReason),
}

/// An error that ends the loop.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RuntimeError {
    /// An essential system call failed.
    #[error("{what}: {error}")]
    System {
        /// The failed operation.
        what: &'static str,
        /// The system's error.
        error: io::Error,
    },
    /// The ring ID cannot be stored.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The components used by the loop.
#[derive(Debug)]
pub(crate) struct Parts {
    /// The protocol.
    pub node: Node,
    /// Persistent state.
    pub store: StateStore,
    /// The local services.
    pub server: Server,
    /// Signals of the process.
    pub signals: Signals,
    /// The running log.
    pub log: Log,
    /// The configuration file.
    pub config: PathBuf,
    /// Node names that use the addresses of the daemon's last run.
    pub remembered: BTreeSet<String>,
    /// The addresses of the node names in that run.
    pub last_names: Addresses,
}

/// The main loop; see the module documentation.
#[derive(Debug)]
pub(crate) struct Runtime {
    node: Node,
    store: StateWriter,
    clients: Clients,
    waiter: Waiter,
    sockets: Sockets,
    outbox: Outbox,
    watch: Option<AddressWatch>,
    signals: Signals,
    reloads: Reloads,
    lookups: Lookups,
    /// Addresses that are not applied yet.
    found: Addresses,
    log: Log,
    inbox: Inbox,
    failures: Vec<Failure>,
    /// Reused in each iteration.
    readable: Vec<Ready>,
    /// When to retry sockets that are not open.
    bind_at: Option<Instant>,
    /// Whether more input may be waiting.
    is_behind: bool,
    /// Whether clients may have sent something since the last check.
    clients_wait: bool,
    is_serving: bool,
    end: Option<ExitReason>,
}

impl Runtime {
    /// Opens the sockets and offers the services.
    ///
    /// # Errors
    /// If a required system resource is unavailable, or another daemon offers the services.
    pub(crate) fn new(parts: Parts) -> Result<Self, RuntimeError> {
        let system = |what| move |error| RuntimeError::System { what, error };
        let clients = Clients::new(parts.server, &parts.node)
            .map_err(system("cannot offer local services"))?;
        let reloads = Reloads::new(parts.config).map_err(system("no descriptor available"))?;
        let lookups = Lookups::new(parts.remembered, parts.last_names)
            .map_err(system("no descriptor available"))?;
        let watch = AddressWatch::new();
        if let Err(error) = &watch {
            tracing::warn!(
                target: "TOTEM",
                "the kernel does not report address changes: {error}; checking every {} s instead",
                BIND_RETRY.as_secs()
            );
        }
        let watched = watch.as_ref().map(|watch| (Ready::Watch, watch.as_fd()));
        let always = [
            (Ready::Server, clients.as_fd()),
            (Ready::Signals, parts.signals.as_fd()),
            (Ready::Reload, reloads.as_fd()),
            (Ready::Names, lookups.as_fd()),
        ];
        let waiter = Waiter::new(always.into_iter().chain(watched.ok()))
            .map_err(system("no descriptor available"))?;
        let mut this = Self {
            sockets: Sockets::marking(parts.node.config().dscp()),
            node: parts.node,
            store: StateWriter::start(parts.store).map_err(system("cannot start a thread"))?,
            clients,
            waiter,
            outbox: Outbox::default(),
            watch: watch.ok(),
            signals: parts.signals,
            reloads,
            lookups,
            found: Addresses::new(),
            log: parts.log,
            inbox: Inbox::default(),
            failures: Vec::new(),
            readable: Vec::new(),
            bind_at: None,
            is_behind: false,
            clients_wait: false,
            is_serving: false,
            end: None,
        };
        this.sockets.set(this.node.sockets());
        this.refresh_sockets(clock::now());
        this.follow_names(clock::now());
        Ok(this)
    }

    /// Runs until the daemon must stop. Calls `ready` when the first membership is installed and
    /// the daemon is serving.
    ///
    /// # Errors
    /// If the loop cannot continue. The node has then not left the ring cleanly.
    pub(crate) fn run(mut self, mut ready: impl FnMut()) -> Result<ExitReason, RuntimeError> {
        self.node.start(clock::now());
        self.settle(clock::now())?;
        loop {
            if !self.is_serving && self.node.is_synchronized() {
                self.is_serving = true;
                self.clients.open();
                ready();
            }
            if self.end.is_some() {
                self.node.leave(clock::now());
                self.settle(clock::now())?;
                if self.node.is_stopped()
                    && let Some(end) = self.end.take()
                {
                    return Ok(end);
                }
            }
            let deadline = self.deadline();
            self.wait(deadline)?;
            let now = clock::now();
            self.report_pause(deadline, now);
            self.turn(now)?;
            corosync_os::watchdog::turn();
        }
    }

    /// Processes all pending input once.
    fn turn(&mut self, now: Instant) -> Result<(), RuntimeError> {
        let mut readable = std::mem::take(&mut self.readable);
        self.is_behind = false;
        for ready in readable.drain(..) {
            match ready {
                Ready::Signals => self.take_signals(),
                Ready::Watch => {
                    if self.watch.as_ref().is_some_and(AddressWatch::has_changed) {
                        self.refresh_sockets(now);
                    }
                }
                Ready::Reload => self.finish_reload(now),
                Ready::Names => self.take_names(now),
                Ready::Server => {
                    self.clients_wait = true;
                    self.serve_clients(now)?;
                }
                Ready::Socket(id, has_reports) => self.receive(id, has_reports, now)?,
            }
        }
        self.readable = readable;
        if self.bind_at.is_some_and(|at| at <= now) {
            self.refresh_sockets(now);
        }
        if self.lookups.next().is_some_and(|at| at <= now) {
            self.lookups.start(self.node.config());
        }
        if self.node.poll_timeout().is_some_and(|at| at <= now) {
            self.node.handle_timeout(now);
        }
        self.settle(now)?;
        self.serve_clients(now)
    }

    fn receive(
        &mut self,
        id: SocketId,
        has_reports: bool,
        now: Instant,
    ) -> Result<(), RuntimeError> {
        if has_reports && let Some(socket) = self.sockets.get(id) {
            socket.take_reports(&mut self.failures);
        }
        // The token must not overtake the multicast messages sent before it.
        let batches = if id == SocketId::Multicast {
            MULTICAST_BATCHES_PER_TURN
        } else {
            BATCHES_PER_TURN
        };
        for batch in 1.. {
            if let Err(error) = self
                .sockets
                .receive(id, &mut self.inbox, &mut self.failures)
            {
                tracing::error!(target: "TOTEM", "{id:?}: {error}; reopening the socket");
                self.bind_at = Some(now);
                break;
            }
            for (from, datagram) in self.inbox.iter() {
                self.node.handle_datagram(now, id, from, datagram);
            }
            if !self.inbox.is_full() {
                break;
            }
            if batch >= batches {
                self.is_behind = true;
                break;
            }
            self.settle(now)?;
        }
        self.outbox
            .notify(&mut self.node, id, &mut self.failures, now);
        Ok(())
    }

    fn serve_clients(&mut self, now: Instant) -> Result<(), RuntimeError> {
        let is_due = self.clients.poll_timeout().is_some_and(|at| at <= now);
        if std::mem::take(&mut self.clients_wait) || is_due {
            self.clients
                .process(now)
                .map_err(|error| RuntimeError::System {
                    what: "local services failed",
                    error,
                })?;
        }
        for _ in 0..CLIENT_EVENTS_PER_TURN {
            match self.clients.take_event(&mut self.node, now) {
                Taken::Nothing => break,
                Taken::Keys => self.apply_logging(),
                Taken::Other => {}
            }
            // At once, as flow control applies from the next request on.
            self.carry_out(now)?;
        }
        self.settle(now)
    }

    /// Executes the node's actions until there are none left. Clients are woken last: what they are told
    /// has then left this node, and they run as soon as this thread waits again.
    fn settle(&mut self, now: Instant) -> Result<(), RuntimeError> {
        for _ in 0..SEND_ROUNDS {
            self.carry_out(now)?;
            if !self.outbox.send(&self.sockets, &mut self.node, now) {
                self.clients.ring();
                return Ok(());
            }
        }
        // All sends fail and are retried, so let other work go first.
        self.is_behind = true;
        self.clients.ring();
        Ok(())
    }

    fn carry_out(&mut self, now: Instant) -> Result<(), RuntimeError> {
        while let Some(output) = self.node.poll_output() {
            match output {
                Output::Transmit(transmit) => self.outbox.push(transmit),
                Output::PersistRing(sequence) => self.store.store_ring(sequence)?,
                Output::PersistExpectedVotes(votes) => self.store.store_expected_votes(votes),
                Output::Respond(client, response) => {
                    self.clients.respond(client, &response.encode());
                }
                Output::Event(client, event) => self.clients.notify(client, &event.encode()),
                Output::FlowControl(service, flow) => self.clients.set_flow(service, flow),
                Output::Sockets => {
                    self.sockets.set(self.node.sockets());
                    self.refresh_sockets(now);
                }
                Output::Reload => self.reload(),
                Output::ReopenLogs => {
                    self.log.reopen();
                    tracing::info!(target: "CFG", "log files reopened");
                }
                Output::Shutdown(reason) => {
                    match reason {
                        ShutdownReason::OutdatedConfig { .. } => {
                            tracing::error!(target: "CFG", "Node was shut down: {reason}");
                        }
                        _ => tracing::info!(target: "CFG", "Node was shut down: {reason}"),
                    }
                    self.end = Some(ExitReason::Shutdown(reason));
                }
                Output::Log(log) => log_text::log(&log),
            }
        }
        Ok(())
    }

    fn refresh_sockets(&mut self, now: Instant) {
        let present: Vec<IpAddr> = match bind::addresses() {
            Ok(present) => present,
            Err(error) => {
                tracing::warn!(target: "TOTEM", "cannot read the addresses of this host: {error}");
                self.bind_at = Some(now + BIND_RETRY);
                return;
            }
        };
        for change in self.sockets.refresh(&present) {
            match change {
                Change::Bound(id, address) => {
                    tracing::info!(target: "TOTEM", "{} uses {address}", log_text::socket(id));
                }
                Change::Lost(id, address) => tracing::warn!(
                    target: "TOTEM",
                    "{} is down: this host has lost the address {}; waiting for it",
                    log_text::socket(id),
                    address.ip()
                ),
                Change::Failed(id, address, error) => tracing::warn!(
                    target: "TOTEM",
                    "{} cannot use {address}: {error}; retrying",
                    log_text::socket(id)
                ),
            }
        }
        let unsure = self.sockets.is_incomplete() || self.watch.is_none();
        self.bind_at = unsure.then(|| now + BIND_RETRY);
    }

    fn take_signals(&mut self) {
        while let Some(signal) = self.signals.next() {
            match signal {
                Signal::SIGHUP => {
                    self.log.reopen();
                    tracing::info!(target: "MAIN", "log files reopened");
                }
                Signal::SIGUSR2 => log_text::state(&self.node, self.clients.count()),
                signal => {
                    tracing::info!(target: "MAIN", "Node was shut down by a signal");
                    self.end = Some(ExitReason::Signal(signal));
                }
            }
        }
    }

    /// Applies the `logging` section if it has changed.
    fn apply_logging(&self) {
        let settings = Settings::read(&self.node.config().keys);
        if !self.log.has(&settings) {
            self.log.set(settings);
        }
    }

    fn reload(&mut self) {
        self.reloads.request(self.node.config());
    }

    fn finish_reload(&mut self, now: Instant) {
        if let Some(result) = self.reloads.finish() {
            self.take_over(now, result);
        }
    }

    fn take_over(&mut self, now: Instant, result: Outcome) {
        match result {
            Ok(reload) => self.node.reload(now, &reload),
            Err(refusal) => self.node.reload_failed(now, &refusal),
        }
        self.apply_logging();
        self.apply_names(now);
        self.reloads.next(self.node.config());
    }

    fn take_names(&mut self, now: Instant) {
        if let Some(found) = self.lookups.finish() {
            self.found.extend(found);
            self.apply_names(now);
        }
    }

    /// Applies what the lookups have found. A reload in progress would replace it, so that goes first.
    fn apply_names(&mut self, now: Instant) {
        if self.reloads.is_busy() {
            return;
        }
        let found = std::mem::take(&mut self.found);
        if let Some(change) = Reload::of_names(self.node.config(), &found) {
            self.node.names_found(now, &change);
        }
        self.follow_names(now);
    }

    fn follow_names(&mut self, now: Instant) {
        self.lookups.follow(self.node.config(), &self.store, now);
    }

    /// When the next iteration is due without any input.
    fn deadline(&self) -> Option<Instant> {
        let others = [
            self.clients.poll_timeout(),
            self.bind_at,
            self.lookups.next(),
        ];
        others
            .into_iter()
            .flatten()
            .chain(self.node.poll_timeout())
            .min()
    }

    /// Whether there is work that no descriptor reports.
    fn has_work(&self) -> bool {
        self.is_behind || self.clients.has_pending()
    }

    /// Waits for input, at most until `deadline`.
    fn wait(&mut self, deadline: Option<Instant>) -> Result<(), RuntimeError> {
        let timeout = if self.has_work() {
            Some(Duration::ZERO)
        } else {
            deadline.map(|at| at.saturating_duration_since(clock::now()))
        };
        self.waiter
            .follow(&self.sockets)
            .and_then(|()| self.waiter.wait(timeout, &mut self.readable))
            .map_err(|error| RuntimeError::System {
                what: "waiting for descriptors failed",
                error,
            })
    }

    /// Tells the node, and logs a warning, if the process was not scheduled in time.
    fn report_pause(&mut self, deadline: Option<Instant>, now: Instant) {
        let token = u64::from(self.node.config().totem.timers.token);
        let threshold = Duration::from_millis(token).mul_f32(0.8);
        let late = deadline.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        self.node.handle_late_turn(now, late);
        if late <= threshold {
            return;
        }
        let length_ms = late.as_secs_f32() * 1e3;
        tracing::warn!(
            target: "MAIN",
            "Corosync main process was not scheduled for {length_ms:.4} ms (threshold is {:.4} \
             ms). Consider token timeout increase.",
            threshold.as_secs_f32() * 1e3
        );
        let at_ms = u64::try_from(clock::since_1970().as_millis()).unwrap_or(u64::MAX);
        self.node.note_pause(now, Pause { at_ms, length_ms });
    }
}
