//! The event loop of the simulator: delivers scheduled events to the nodes.

use std::{
    fmt,
    time::{Duration, Instant},
};

use corosync_lite::{
    proto::node::{Credentials, Node, Request, SendFailure, Service, SocketId},
    proto::srp::Rules,
    service::ClientId,
};
use corosync_os::clock;

use super::{
    check::{Checker, Counts},
    cluster::{Cluster, place},
    host::{Host, Owner, SOCKET_MAX, Stage},
    journal::Journal,
    network::{Agenda, Happening, Network, Packet},
    options::{Defect, Options},
    replicas::Replicas,
};
use crate::{
    report::{Failure, with_seed},
    rng::Rng,
};

/// Nanoseconds per millisecond.
pub(super) const MS: u64 = 1_000_000;
/// Maximum number of scheduled events; more indicates a storm that feeds itself.
const FLYING_MAX: usize = 400_000;

/// The outcome of a history.
pub type Report = crate::report::Report<Options, Counts>;

/// A simulated ring: its nodes, their network, the agenda and the checker.
#[derive(Debug)]
pub struct World {
    pub(super) options: Options,
    pub(super) cluster: Cluster,
    pub(super) rng: Rng,
    pub(super) journal: Journal,
    pub(super) agenda: Agenda,
    pub(super) network: Network,
    pub(super) hosts: Vec<Host>,
    pub(super) check: Checker,
    pub(super) replicas: Option<Replicas>,
    /// Virtual time in nanoseconds since the start.
    pub(super) now: u64,
    pub(super) steps: u64,
    /// Whether the first phase is running, with workload and faults.
    pub(super) busy: bool,
    pub(super) base: Instant,
    numbers: u32,
}

impl World {
    /// Creates the hosts; the daemons start later.
    #[must_use]
    pub fn new(options: Options) -> Self {
        let rng = Rng::new(options.seed);
        let cluster = Cluster::new(&options);
        let hosts = (1..=options.nodes)
            .map(|id| Host::new(id, cluster.clone(), options.processes))
            .collect();
        Self {
            cluster,
            rng,
            journal: Journal::default(),
            agenda: Agenda::default(),
            network: Network::new(options.conditions, options.narrow),
            hosts,
            check: Checker::new(&options),
            replicas: None,
            now: 0,
            steps: 0,
            busy: true,
            base: clock::now(),
            numbers: 1000,
            options,
        }
    }

    /// Prints each log line immediately.
    #[must_use]
    pub fn loud(mut self) -> Self {
        self.journal.is_loud = true;
        self.replicas.iter_mut().for_each(Replicas::print_events);
        self
    }

    /// Runs both phases.
    #[must_use]
    pub fn run(self) -> Report {
        self.conclude("--rings", Self::phases)
    }

    /// Runs a history, which `sim` repeats with this option.
    pub(super) fn conclude(
        mut self,
        option: &str,
        history: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Report {
        let failure = with_seed(self.options.seed, || history(&mut self).err());
        let (mut events, mut nodes) = (Vec::new(), Vec::new());
        if failure.is_some() {
            events = self.journal.lines();
            nodes = self.hosts.iter().map(Host::describe).collect();
            if let Some(replicas) = &self.replicas {
                nodes.extend(replicas.describe());
            }
        }
        let mut counts = self.check.counts;
        if let Some(replicas) = &self.replicas {
            counts.acknowledged = replicas.acknowledged();
        }
        Report {
            arguments: format!("{option} {}", self.options.seed),
            steps: self.steps,
            hash: self.journal.hash(),
            counts,
            failure,
            events,
            nodes,
            options: self.options,
        }
    }

    pub(super) fn at(id: u32) -> usize {
        usize::try_from(id).unwrap_or(0).saturating_sub(1)
    }

    pub(super) fn host(&mut self, id: u32) -> &mut Host {
        &mut self.hosts[Self::at(id)]
    }

    pub(super) fn instant(&self) -> Instant {
        self.base + Duration::from_nanos(self.now)
    }

    /// Adds a line to the event log. Node 0 stands for the simulator itself.
    pub(super) fn note(&mut self, id: u32, text: fmt::Arguments<'_>) {
        self.journal.log(self.now, id, text);
    }

    /// Returns a number that no process had before.
    pub(super) fn new_number(&mut self) -> u32 {
        self.numbers += 1;
        self.numbers
    }

    /// Starts a daemon.
    pub(super) fn boot(&mut self, id: u32) {
        let now = self.instant();
        let mut seed = [0; 32];
        for byte in &mut seed {
            *byte = u8::try_from(self.rng.below(256)).unwrap_or(0);
        }
        let clock = Duration::from_secs(1000) + Duration::from_nanos(self.now);
        let forgets = self.options.defect == Some((Defect::ForgetRing, id));
        let host = &mut self.hosts[Self::at(id)];
        if host.node.is_some() {
            return;
        }
        if forgets {
            host.stored.ring_seq = 0;
        }
        let config = host.file.config(id);
        match Node::new(&config, host.stored, seed, clock, now) {
            Ok(mut node) => {
                if self.options.corosync.contains(&id) {
                    node.keep_corosync_timers();
                    node.follow(Rules::Corosync);
                }
                host.node = Some(node);
                host.lives += 1;
                // Every other time that a daemon dies, its host is off too.
                host.is_silent = !host.lives.is_multiple_of(2);
            }
            Err(error) => {
                self.check.fail("nodes start", format!("n{id}: {error}"));
                return;
            }
        }
        host.sockets = host.node.as_ref().map(Node::sockets).unwrap_or_default();
        host.paused = false;
        host.is_blocked = false;
        host.wake_at = None;
        self.check.started(id);
        self.note(id, format_args!("starts"));
        self.with(id, Node::start);
        if let Some(replicas) = &mut self.replicas {
            replicas.messaging_started(id);
        }
    }

    /// Kills a daemon.
    pub(super) fn crash(&mut self, id: u32) {
        let host = &mut self.hosts[Self::at(id)];
        if host.node.take().is_none() {
            return;
        }
        host.paused = false;
        host.waiting.clear();
        host.wake_at = None;
        host.dies_after = None;
        host.reload_wanted = false;
        host.must_stop = false;
        host.owners.clear();
        for process in &mut host.processes {
            process.stage = Stage::Away;
            process.client = None;
            process.partial = None;
        }
        host.claim = None;
        self.check.stopped(id);
        self.note_claims();
        self.note(id, format_args!("exits"));
        if let Some(replicas) = &mut self.replicas {
            replicas.messaging_gone(id);
        }
    }

    /// Calls a function on a running node and executes the resulting outputs.
    pub(super) fn with<T>(
        &mut self,
        id: u32,
        act: impl FnOnce(&mut Node, Instant) -> T,
    ) -> Option<T> {
        let now = self.instant();
        let node = self.hosts[Self::at(id)].node.as_mut()?;
        let result = act(node, now);
        self.drain(id);
        Some(result)
    }

    /// Connects a client to a service.
    pub(super) fn connect(&mut self, id: u32, service: Service, owner: Owner) -> Option<ClientId> {
        let number = self.new_number();
        let client = ClientId(number.into());
        let who = Credentials {
            pid: i32::try_from(number).unwrap_or(0),
            uid: 0,
            gid: 0,
        };
        self.hosts[Self::at(id)].owners.insert(client, owner);
        let connected = self.with(id, |node, now| {
            node.client_connected(now, client, service, who)
        })?;
        if let Err(refusal) = connected {
            self.check.fail("root may connect", refusal.to_string());
        }
        Some(client)
    }

    pub(super) fn request(&mut self, id: u32, client: ClientId, request: Request) {
        self.with(id, |node, now| node.handle_request(now, client, request));
    }

    /// Closes a client connection.
    pub(super) fn hang_up(&mut self, id: u32, client: ClientId) {
        self.hosts[Self::at(id)].owners.remove(&client);
        self.check.hung_up(id, client);
        self.with(id, |node, now| node.client_gone(now, client));
    }

    /// Processes events until the given time. Stops at the first violated invariant.
    pub(super) fn run_until(&mut self, end: u64) -> Result<(), Failure> {
        while self.step(end)? {}
        self.now = self.now.max(end);
        Ok(())
    }

    /// Processes the next event if it is due by `end`, and returns whether it was.
    pub(super) fn step(&mut self, end: u64) -> Result<bool, Failure> {
        let Some((at, happening)) = self.agenda.next(end) else {
            return Ok(false);
        };
        self.now = self.now.max(at);
        self.steps += 1;
        self.happen(happening);
        if let Some(failure) = self.check.take_failure() {
            return Err(failure);
        }
        if self.agenda.len() > FLYING_MAX {
            let text = format!("{} datagrams in flight", self.agenda.len());
            return Err(Failure::new("no storm", text));
        }
        Ok(true)
    }

    fn happen(&mut self, happening: Happening) {
        match happening {
            Happening::Arrival(packet) => self.arrive(packet),
            Happening::Port(packet) => self.network.enter(self.now, packet, &mut self.agenda),
            Happening::Refusal(packet) => self.refuse(&packet),
            Happening::Wake(id) => self.wake(id),
            Happening::Operation(id, slot) => self.operate(id, slot),
            Happening::Replica(id) => self.run_replica(id),
            Happening::Fault => self.inject(),
            Happening::Repair(repair) => self.repair(repair),
        }
    }

    fn wake(&mut self, id: u32) {
        let now = self.now;
        let host = self.host(id);
        if host.wake_at == Some(now) {
            host.wake_at = None;
        }
        if host.awake().is_some() {
            self.with(id, Node::handle_timeout);
        }
    }

    fn arrive(&mut self, packet: Packet) {
        if !self.network.passes(&packet) {
            return;
        }
        let (id, _) = place(packet.to.ip());
        let Some(host) = self.hosts.get_mut(Self::at(id)) else {
            return;
        };
        if !packet.to_all && !host.addresses.contains(&packet.to.ip()) {
            return;
        }
        if host.rejects {
            host.has_rejected = host.is_filtered;
            self.refuse_soon(&packet);
            return;
        }
        if host.paused {
            if host.waiting.len() < SOCKET_MAX {
                host.waiting.push_back(packet);
            }
            return;
        }
        self.hand_in(id, &packet);
    }

    fn hand_in(&mut self, id: u32, packet: &Packet) {
        let host = &self.hosts[Self::at(id)];
        let socket = if packet.to_all {
            SocketId::Multicast
        } else {
            let spec = host.sockets.iter().find(|spec| spec.bind == packet.to);
            match spec {
                Some(spec) if host.node.is_some() => spec.id,
                _ => return self.report(packet),
            }
        };
        self.journal.mix((self.now, id, packet.datagram.len()));
        self.with(id, |node, now| {
            node.handle_datagram(now, socket, packet.from, &packet.datagram);
        });
    }

    /// Reports a closed port to the sender of a datagram, unless the host is silent.
    fn report(&mut self, packet: &Packet) {
        let (id, _) = place(packet.to.ip());
        if !self.hosts[Self::at(id)].is_silent {
            self.refuse_soon(packet);
        }
    }

    fn refuse_soon(&mut self, packet: &Packet) {
        let at = self.now + 50_000;
        self.agenda.plan(at, Happening::Refusal(packet.clone()));
    }

    fn refuse(&mut self, packet: &Packet) {
        let back = Packet {
            from: packet.to,
            to: packet.from,
            ..packet.clone()
        };
        let (id, _) = place(packet.from.ip());
        let Some(host) = self.hosts.get_mut(Self::at(id)) else {
            return;
        };
        let socket = host.sockets.iter().find(|spec| spec.bind == packet.from);
        let Some(socket) = socket.map(|spec| spec.id) else {
            return;
        };
        if self.network.passes(&back) && self.host(id).awake().is_some() {
            self.with(id, |node, now| {
                node.handle_network_error(now, socket, packet.to, SendFailure::Refused);
            });
        }
    }

    /// Continues a paused daemon.
    pub(super) fn go_on(&mut self, id: u32) {
        let timers_first = self.rng.chance(500);
        let host = self.host(id);
        if !host.paused {
            return;
        }
        host.paused = false;
        let waiting = std::mem::take(&mut host.waiting);
        self.note(id, format_args!("continues"));
        self.note_claims();
        if timers_first {
            self.with(id, Node::handle_timeout);
        }
        for packet in waiting {
            self.hand_in(id, &packet);
        }
        self.with(id, Node::handle_timeout);
    }
}
