//! A complete cluster node: transport, ring, packing, synchronization and services.
//!
//! [`Node`] is the protocol's only interface to the daemon's main loop and to the simulator. It
//! does no I/O: its inputs are datagrams, expired timers and client requests, and
//! [`Node::poll_output`] returns the actions in order. The caller may pass in any number of inputs
//! before it executes the outputs, so a batch of datagrams costs one wake-up.
//!
//! | module | does |
//! |---|---|
//! | `settings`, `transport` | settings of the components; the transport in use |
//! | `send_queues` | send queues of the ring |
//! | `egress` | pacing and priority of outgoing datagrams |
//! | `drive` | moves the outputs of transport, ring and barrier |
//! | `services` | requests, messages and outputs of the services |
//! | `reload` | configuration changes at run time |
//! | `missed_reload` | catches up with a key change whose reload message was lost |
//! | `rekey` | key changes; messages held back during a reload |
//! | `liveness` | the failure detector |
//! | `unreadable` | reports dropped datagrams; keeps away from nodes that it cannot read |
//! | `facts` | the node's state for services |
//! | `log_text` | log lines of the services |
//!
//! Invariants: a service's message is delivered in the configuration in which it is sent, and
//! ordinary messages are sent only when all services are synchronized; a ring ID is output for
//! storage before any datagram that contains it; responses to a client are in the order of its
//! requests.
//!
//! # Limits
//!
//! Anything beyond these is rejected or dropped:
//!
//! - 65536 bytes in a decompressed ring message, and 1114112 in a reassembled one.
//! - Per peer, 16384 remembered datagrams, and 32 messages in reassembly, for 1 s.
//! - 65536 datagrams waiting to be sent; 4096 or 4 MiB that no key decrypts, the oldest dropped first.
//! - 64 MiB of messages received out of order; more are requested again.
//!
//! These push back instead:
//!
//! - With 16384 messages of a ring in memory, no new ones are sent.
//! - A queue holds 4 MiB of frames. Clients are held back from 75 % until it is below 70 %.

mod drive;
mod egress;
mod facts;
mod liveness;
mod log;
pub(crate) mod log_text;
mod missed_reload;
mod rekey;
mod reload;
mod request;
mod send_queues;
mod services;
mod settings;
mod surface;
mod transport;
mod unreadable;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use self::egress::Egress;
use self::facts::{Connection, Facts, facts};
use self::liveness::Liveness;
pub use self::log::{Level, Log};
use self::missed_reload::MissedReload;
use self::rekey::Deferred;
pub use self::request::{ClientEvent, Request, Response, Service};
use self::send_queues::SendQueues;
pub use self::surface::{
    Credentials, Flow, Multicast, NodeError, Output, Purpose, Refusal, SendFailure, ShutdownReason,
    SocketId, SocketSpec, Stored, Transmit,
};
use self::transport::TransportCore;
use self::unreadable::Unreadable;
use super::cfg::Cfg;
use super::cmap::Cmap;
use super::cpg::Cpg;
pub use super::keys::Pause;
use super::keys::Traffic;
use super::knet::{Discard, Knet, LinkStatus};
use super::pg::Assembler;
use super::quorum::{self, Part, Quorum};
use super::srp::{self, Phase, Srp};
use super::sync::Sync;
use crate::config::Config;
use crate::service::ClientId;
use crate::wire::exec::service;
use crate::wire::srp::SeqNo;
use crate::wire::{NodeId, RingId};

/// How long a leaving node waits for its last messages to be sent.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// A cluster node; see the module documentation.
#[derive(Debug)]
pub struct Node {
    local: NodeId,
    config: Config,
    transport: TransportCore,
    egress: Egress,
    srp: Srp,
    queues: SendQueues,
    assembler: Assembler,
    sync: Sync,
    cmap: Cmap,
    cfg: Cfg,
    cpg: Cpg,
    quorum: Quorum,
    connections: BTreeMap<ClientId, Connection>,
    closed: u64,
    /// Times when the daemon was not scheduled, newest first.
    pauses: VecDeque<Pause>,
    traffic: Traffic,
    /// Invalid messages from ring members.
    malformed: u64,
    /// The last message that was ignored because it seemed damaged.
    ignored: Option<(RingId, SeqNo)>,
    /// Members of the installed ring.
    members: BTreeSet<NodeId>,
    liveness: Liveness,
    unreadable: Unreadable,
    flow: Flow,
    /// Deadline for the leave message, if the node is leaving.
    leaving: Option<Instant>,
    /// Set while a changed configuration is being read.
    deferred: Deferred,
    missed_reload: MissedReload,
    /// Outputs that precede the next datagram.
    urgent: VecDeque<Output>,
    outputs: VecDeque<Output>,
}

impl Node {
    /// Creates a node that is not started yet.
    ///
    /// `seed` must be unpredictable to others. `clock` is the machine's monotonic time, which must
    /// not repeat after a restart of the program.
    ///
    /// # Errors
    /// If the transport's settings are invalid or quorum options conflict.
    pub fn new(
        config: &Config,
        stored: Stored,
        seed: [u8; 32],
        clock: Duration,
        now: Instant,
    ) -> Result<Self, NodeError> {
        let local = settings::local(config)?;
        let ring = settings::ring(config);
        let delays = u64::from_le_bytes(seed[..8].try_into().unwrap_or_default());
        let quorum = Quorum::new(local, config, stored.expected_votes.unwrap_or(0))?;
        let mut services = vec![service::CMAP, service::CPG, service::QUORUM];
        if quorum.has_votequorum() {
            services.push(service::VOTEQUORUM);
        }
        Ok(Self {
            local,
            transport: TransportCore::new(config, local, seed, clock, now)?,
            egress: Egress::default(),
            queues: SendQueues::new(ring.frame_len_max, ring.send_queue_len_max),
            srp: Srp::new(ring, local, stored.ring_seq, delays),
            assembler: Assembler::default(),
            sync: Sync::new(services),
            cmap: Cmap::new(local, config),
            cfg: Cfg::new(local),
            cpg: Cpg::new(local),
            quorum,
            config: config.clone(),
            connections: BTreeMap::new(),
            closed: 0,
            pauses: VecDeque::new(),
            traffic: Traffic::default(),
            malformed: 0,
            ignored: None,
            members: BTreeSet::new(),
            liveness: Liveness::default(),
            unreadable: Unreadable::default(),
            flow: Flow::Open,
            leaving: None,
            deferred: Deferred::default(),
            missed_reload: MissedReload::default(),
            urgent: VecDeque::new(),
            outputs: VecDeque::new(),
        })
    }

    /// The sockets that the node needs. [`Output::Sockets`] reports changes.
    #[must_use]
    pub fn sockets(&self) -> Vec<SocketSpec> {
        let mut sockets = settings::sockets(&self.config);
        // A path that the configuration has dropped keeps its socket.
        for (_, path) in self.transport.knet().into_iter().flat_map(Knet::paths) {
            let socket = settings::socket_of_link(path.link, path.local);
            if !sockets.contains(&socket) {
                sockets.push(socket);
            }
        }
        sockets
    }

    /// Starts to look for other nodes. The caller must have tried to open the sockets.
    pub fn start(&mut self, now: Instant) {
        self.announce_timeouts();
        self.srp.start(now);
        self.settle(now);
    }

    /// Handles a datagram received on one of the sockets. Those waiting on [`SocketId::Multicast`]
    /// must be passed in first.
    pub fn handle_datagram(
        &mut self,
        now: Instant,
        socket: SocketId,
        from: SocketAddr,
        datagram: &[u8],
    ) {
        if socket != SocketId::Sender {
            let from = from.ip().to_canonical();
            if let Err(reason) = self.transport.handle_datagram(now, socket, from, datagram) {
                self.note_dropped(now, from, reason);
                if matches!(reason, Discard::Unauthentic | Discard::Malformed) {
                    self.suspect_missed_reload(now, from);
                }
            }
            // There are none after most fragments of a long message.
            if self.transport.has_events() {
                self.settle(now);
            }
        }
    }

    /// Handles the system's rejection of a datagram.
    pub fn handle_send_failure(&mut self, now: Instant, sent: &Transmit, failure: SendFailure) {
        self.transport.handle_send_failure(now, sent, failure);
        self.settle(now);
    }

    /// Takes back datagrams for which the system has no room now (ENOBUFS, EAGAIN): all of a socket
    /// from the first rejected one on, in order. They are output again after a pause.
    pub fn handle_no_room(&mut self, now: Instant, refused: Vec<Transmit>) {
        self.egress.take_back(now, refused);
    }

    /// Whether datagrams must be passed to the system one at a time: it recently had no room, and
    /// may silently drop some of a batch.
    #[must_use]
    pub(crate) fn wants_each_alone(&self, now: Instant) -> bool {
        self.egress.was_refused(now)
    }

    /// Handles an error that was reported later through the socket's error queue, given the
    /// datagram's destination address.
    pub fn handle_network_error(
        &mut self,
        now: Instant,
        socket: SocketId,
        to: SocketAddr,
        failure: SendFailure,
    ) {
        let Some(node) = self.transport.node_at(socket, to) else {
            return;
        };
        let sent = Transmit {
            socket,
            to,
            node,
            purpose: Purpose::Data,
            datagram: bytes::Bytes::new(),
        };
        self.handle_send_failure(now, &sent, failure);
    }

    /// Handles expired timers.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.deferred.handle_timeout(now);
        self.egress.handle_timeout(now);
        if let Some(knet) = self.transport.knet_mut() {
            knet.handle_timeout(now);
            for (node, link, percent) in knet.take_loss_changes() {
                self.log_line(log_text::of_loss(node, link, percent));
            }
        }
        self.check_liveness(now);
        self.srp.handle_timeout(now);
        self.quorum.handle_timeout(now);
        self.cfg.handle_timeout(now);
        self.cmap.handle_timeout(now, &facts!(self));
        self.settle(now);
    }

    /// When to call [`Node::handle_timeout`].
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let all = [
            self.egress.poll_timeout(),
            self.transport.knet().and_then(Knet::poll_timeout),
            self.liveness.poll_timeout(),
            self.srp.poll_timeout(),
            self.quorum.poll_timeout(),
            self.cfg.poll_timeout(),
            self.cmap.poll_timeout(),
            self.leaving,
            self.deferred.poll_timeout(),
        ];
        all.into_iter().flatten().min()
    }

    /// Registers a client if it may connect to a service.
    ///
    /// # Errors
    /// The reason why it may not. The caller must not pass this client's ID to the node again.
    pub fn client_connected(
        &mut self,
        now: Instant,
        client: ClientId,
        service: Service,
        who: Credentials,
    ) -> Result<(), Refusal> {
        if service == Service::Votequorum && !self.quorum.has_votequorum() {
            return Err(Refusal::NotLoaded);
        }
        let Credentials { uid, gid, .. } = who;
        if !self.cmap.allows(uid, gid) {
            return Err(Refusal::NotAllowed { uid, gid });
        }
        self.connections
            .insert(client, Connection::new(service, who));
        if service == Service::Cpg {
            self.cpg.client_connected(client);
        }
        self.settle(now);
        Ok(())
    }

    /// Handles a request. Requests passed in despite [`Output::FlowControl`] are served too, so
    /// execute the outputs before passing in many more.
    pub fn handle_request(&mut self, now: Instant, client: ClientId, request: Request) {
        self.pass_request(now, client, request);
        self.settle(now);
    }

    /// A client has disconnected. Nothing more is sent to it.
    pub fn client_gone(&mut self, now: Instant, client: ClientId) {
        self.forget_client(client);
        self.settle(now);
    }

    /// Announces the departure to the others and stops. The caller must continue to execute outputs
    /// and handle timers until [`Node::is_stopped`], which is usually at once.
    pub fn leave(&mut self, now: Instant) {
        if self.leaving.is_none() {
            // Other members first learn that these processes have left, and then that the node
            // leaves.
            self.forget_clients_of(Service::Cpg);
            self.quorum.leave();
            self.leaving = Some(now + LEAVE_TIMEOUT);
            self.settle(now);
        }
    }

    /// Whether the node has left or was never started.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.srp.phase() == Phase::Stopped
    }

    /// The next action. Call after inputs until it returns `None`.
    #[must_use]
    pub fn poll_output(&mut self) -> Option<Output> {
        // Other nodes wait for the token, so it is sent before clients are served.
        if let Some(output) = self.urgent.pop_front() {
            return Some(output);
        }
        if let Some(transmit) = self.egress.poll(|| self.transport.poll_transmit()) {
            return Some(Output::Transmit(transmit));
        }
        self.outputs.pop_front()
    }

    /// The active configuration.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// This node.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.local
    }

    /// The ring that is installed or being formed.
    #[must_use]
    pub fn ring(&self) -> RingId {
        self.srp.ring()
    }

    /// The state of the ring protocol.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.srp.phase()
    }

    /// Members of the installed ring, in ascending order; empty before the first ring.
    #[must_use]
    pub fn members(&self) -> Vec<NodeId> {
        self.members.iter().copied().collect()
    }

    /// Whether the membership is complete: a ring is installed and all services are synchronized.
    #[must_use]
    pub fn is_synchronized(&self) -> bool {
        self.sync.is_done()
    }

    /// Whether this partition is quorate.
    #[must_use]
    pub fn is_quorate(&self) -> bool {
        self.quorum.status().quorate
    }

    /// The vote count.
    #[must_use]
    pub fn votes(&self) -> quorum::Status {
        self.quorum.status()
    }

    /// The process groups.
    #[must_use]
    pub(crate) fn groups(&self) -> &Cpg {
        &self.cpg
    }

    /// All links to other nodes; empty for transports that do not monitor links.
    #[must_use]
    pub fn links(&self) -> Vec<LinkStatus> {
        self.transport.links()
    }

    /// Counters of the ring.
    #[must_use]
    pub fn ring_stats(&self) -> &srp::Stats {
        self.srp.stats()
    }

    /// Number of messages stored for retransmission or waiting to be sent. Must stay bounded.
    #[must_use]
    pub fn queued(&self) -> usize {
        self.srp.queued()
    }
}

/// Service number of a quorum component in the synchronization.
const fn number(part: Part) -> u16 {
    match part {
        Part::Quorum => service::QUORUM,
        Part::Votequorum => service::VOTEQUORUM,
    }
}
