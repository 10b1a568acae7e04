//! A simulated network of nodes with a common clock. Fully deterministic.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use bytes::Bytes;
use corosync_lite::config::{Config, Host};
use corosync_lite::proto::node::{
    ClientEvent, Credentials, Flow, Log, Node, Output, Request, Response, SendFailure, Service,
    ShutdownReason, SocketId, Stored, Transmit,
};
use corosync_lite::service::ClientId;
use corosync_lite::service::cpg::{self, Group};
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};

pub const MS: Duration = Duration::from_millis(1);
pub const SECOND: Duration = Duration::from_secs(1);

/// The configuration of a cluster.
#[derive(Clone, Debug)]
pub struct Cluster {
    pub transport: &'static str,
    pub links: u8,
    /// Lines of the `totem` section.
    pub totem: String,
    /// Lines of the `quorum` section.
    pub quorum: String,
    pub version: u64,
    pub nodes: Vec<u32>,
    /// Nodes that keep the timers of Corosync.
    pub corosync: Vec<u32>,
}

impl Cluster {
    pub fn knet(nodes: &[u32]) -> Self {
        Self {
            transport: "knet",
            links: 1,
            totem: "crypto_cipher: aes256\ncrypto_hash: sha256\nkeyfile: first\n".to_owned(),
            quorum: "provider: corosync_votequorum\n".to_owned(),
            version: 1,
            nodes: nodes.to_vec(),
            corosync: Vec::new(),
        }
    }

    pub fn plain(transport: &'static str, nodes: &[u32]) -> Self {
        Self {
            transport,
            totem: String::new(),
            ..Self::knet(nodes)
        }
    }

    pub fn text(&self) -> String {
        let Self {
            transport,
            links,
            totem,
            quorum,
            version,
            nodes,
            ..
        } = self;
        let node = |id: &u32| {
            let addresses: String = (0..*links)
                .map(|link| format!("ring{link}_addr: {}\n", address(*id, link)))
                .collect();
            format!("node {{\nnodeid: {id}\nname: n{id}\n{addresses}}}\n")
        };
        let nodes: String = nodes.iter().map(node).collect();
        format!(
            "totem {{\nversion: 2\ncluster_name: test\nconfig_version: {version}\n\
             transport: {transport}\n{totem}}}\nnodelist {{\n{nodes}}}\nquorum {{\n{quorum}}}\n"
        )
    }

    pub fn config(&self, node: u32) -> Config {
        Config::read(self.text().as_bytes(), &Machine(node)).unwrap()
    }
}

/// The machine of a node.
pub struct Machine(pub u32);

impl Host for Machine {
    fn name(&self) -> String {
        format!("n{}", self.0)
    }

    fn addresses(&self) -> Vec<IpAddr> {
        (0..8).map(|link| address(self.0, link)).collect()
    }

    fn read_key(&self, path: &str) -> Result<Vec<u8>, String> {
        Ok(vec![u8::try_from(path.len()).unwrap(); 256])
    }
}

pub fn address(node: u32, link: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, link, u8::try_from(node).unwrap()))
}

/// A node and the events of its clients.
pub struct Member {
    pub node: Node,
    pub stored: Stored,
    pub responses: VecDeque<(ClientId, Response)>,
    pub events: BTreeMap<ClientId, Vec<ClientEvent>>,
    pub blocked: BTreeSet<Service>,
    pub logs: Vec<Log>,
    pub shutdown: Option<ShutdownReason>,
    pub reloads: usize,
    pub socket_changes: usize,
    next_client: u64,
}

struct Packet {
    from: SocketAddr,
    to: SocketAddr,
    datagram: Bytes,
}

pub struct Net {
    pub now: Instant,
    start: Instant,
    pub members: BTreeMap<u32, Member>,
    /// Pairs of nodes and links that are disconnected.
    cut: BTreeSet<(u32, u32, u8)>,
    flying: BTreeMap<(Instant, u64), Packet>,
    number: u64,
    pub delay: Duration,
    /// Maximum length of a datagram that gets through, if limited.
    pub longest: Option<usize>,
    /// Whether hosts without a daemon report that no process is listening.
    pub refuses: bool,
    /// Hosts that report the same although their daemon is running, as a firewall can.
    pub rejecting: BTreeSet<u32>,
    /// Datagrams that wait for a paused daemon.
    paused: BTreeMap<u32, Vec<Packet>>,
    /// Loses every n-th datagram, if set.
    pub lose_every: Option<u64>,
    /// A link that loses half of its datagrams at random.
    pub lossy_link: Option<u8>,
    random: ChaCha8Rng,
    /// Changes a datagram on its way, given its sender and its receiver.
    pub tamper: Option<fn(u32, u32, &mut [u8])>,
    pub sent: u64,
    /// Records every datagram sent, if set.
    pub record: Option<Vec<Bytes>>,
}

impl Net {
    pub fn new(cluster: &Cluster) -> Self {
        let now = corosync_os::clock::now();
        let mut net = Self {
            now,
            start: now,
            members: BTreeMap::new(),
            cut: BTreeSet::new(),
            flying: BTreeMap::new(),
            number: 0,
            delay: Duration::from_micros(50),
            longest: None,
            refuses: false,
            rejecting: BTreeSet::new(),
            paused: BTreeMap::new(),
            lose_every: None,
            lossy_link: None,
            random: ChaCha8Rng::seed_from_u64(1),
            tamper: None,
            sent: 0,
            record: None,
        };
        for node in &cluster.nodes {
            net.boot(cluster, *node, Stored::default());
        }
        net
    }

    /// A network on which all nodes have formed a ring.
    pub fn formed(cluster: &Cluster) -> Self {
        let mut net = Self::new(cluster);
        net.wait_for_ring(&cluster.nodes);
        net
    }

    pub fn boot(&mut self, cluster: &Cluster, id: u32, stored: Stored) {
        self.number += 1;
        let mut seed = [u8::try_from(id).unwrap(); 32];
        seed[..8].copy_from_slice(&self.number.to_le_bytes());
        let clock = Duration::from_secs(1000) + self.now.duration_since(self.start);
        let config = cluster.config(id);
        let mut node = Node::new(&config, stored, seed, clock, self.now).unwrap();
        if cluster.corosync.contains(&id) {
            node.keep_corosync_timers();
        }
        node.start(self.now);
        let member = Member {
            node,
            stored,
            responses: VecDeque::new(),
            events: BTreeMap::new(),
            blocked: BTreeSet::new(),
            logs: Vec::new(),
            shutdown: None,
            reloads: 0,
            socket_changes: 0,
            next_client: 1,
        };
        self.members.insert(id, member);
        self.drain(id);
    }

    /// Kills a node without a leave message. Its stored state is kept.
    pub fn kill(&mut self, id: u32) -> Stored {
        self.members.remove(&id).unwrap().stored
    }

    pub fn cut(&mut self, a: u32, b: u32) {
        for link in 0..8 {
            self.cut_link(a, b, link);
        }
    }

    pub fn cut_link(&mut self, a: u32, b: u32, link: u8) {
        self.cut.extend([(a, b, link), (b, a, link)]);
    }

    pub fn heal(&mut self) {
        self.cut.clear();
    }

    /// Nodes in different partitions cannot reach each other.
    pub fn partition(&mut self, sides: &[&[u32]]) {
        for (index, side) in sides.iter().enumerate() {
            for b in sides[index + 1..].concat() {
                side.iter().for_each(|a| self.cut(*a, b));
            }
        }
    }

    /// Stops a daemon for a while; its datagrams wait.
    pub fn pause(&mut self, id: u32) {
        self.paused.entry(id).or_default();
    }

    pub fn resume(&mut self, id: u32) {
        for packet in self.paused.remove(&id).unwrap_or_default() {
            self.arrive(packet);
        }
        self.with(id, |node, now| node.handle_timeout(now));
    }

    pub fn node(&self, id: u32) -> &Node {
        &self.members[&id].node
    }

    pub fn member(&mut self, id: u32) -> &mut Member {
        self.members.get_mut(&id).unwrap()
    }

    /// Passes a datagram to the first link of a node, as if `from` had sent it.
    pub fn inject(&mut self, from: u32, to: u32, datagram: &[u8]) {
        let from = SocketAddr::new(address(from, 0), 5405);
        self.with(to, |node, now| {
            node.handle_datagram(now, SocketId::Link(0), from, datagram);
        });
    }

    /// Waits until these are the last members that a process was told of.
    pub fn wait_for_view(&mut self, process: Process, ids: &[u32]) {
        self.wait("view", |net| {
            net.views(process).last().is_some_and(|view| view == ids)
        });
    }

    /// Applies `act` to a node and executes its outputs.
    pub fn with<T>(&mut self, id: u32, act: impl FnOnce(&mut Node, Instant) -> T) -> T {
        let now = self.now;
        let result = act(&mut self.members.get_mut(&id).unwrap().node, now);
        self.drain(id);
        result
    }

    fn drain(&mut self, id: u32) {
        loop {
            let Some(member) = self.members.get_mut(&id) else {
                return;
            };
            let Some(output) = member.node.poll_output() else {
                return;
            };
            match output {
                Output::Transmit(transmit) => self.transmit(id, &transmit),
                Output::PersistRing(seq) => member.stored.ring_seq = seq,
                Output::PersistExpectedVotes(votes) => member.stored.expected_votes = Some(votes),
                Output::Respond(client, response) => {
                    member.responses.push_back((client, response));
                }
                Output::Event(client, event) => {
                    member.events.entry(client).or_default().push(event);
                }
                Output::FlowControl(service, Flow::Blocked) => {
                    member.blocked.insert(service);
                }
                Output::FlowControl(service, Flow::Open) => {
                    member.blocked.remove(&service);
                }
                Output::Sockets => member.socket_changes += 1,
                Output::Reload => member.reloads += 1,
                Output::ReopenLogs => {}
                Output::Shutdown(reason) => member.shutdown = Some(reason),
                Output::Log(log) => member.logs.push(log),
            }
        }
    }

    fn transmit(&mut self, id: u32, transmit: &Transmit) {
        let sockets = self.members[&id].node.sockets();
        let socket = sockets.iter().find(|spec| spec.id == transmit.socket);
        let from = socket.expect("a socket that the node asked for").bind;
        let receivers: Vec<SocketAddr> = if transmit.to.ip().is_multicast() {
            let others = self.members.keys().filter(|other| **other != id);
            let port = transmit.to.port();
            others
                .map(|other| SocketAddr::new(address(*other, 0), port))
                .collect()
        } else {
            vec![transmit.to]
        };
        if let Some(record) = &mut self.record {
            record.push(transmit.datagram.clone());
        }
        for to in receivers {
            self.number += 1;
            self.sent += 1;
            let length = transmit.datagram.len();
            if self.longest.is_some_and(|longest| length > longest) {
                continue;
            }
            if self
                .lose_every
                .is_some_and(|every| self.sent.is_multiple_of(every))
            {
                continue;
            }
            let packet = Packet {
                from,
                to,
                datagram: transmit.datagram.clone(),
            };
            self.flying
                .insert((self.now + self.delay, self.number), packet);
        }
    }

    fn arrive(&mut self, mut packet: Packet) {
        let place = |at: &SocketAddr| match at.ip() {
            IpAddr::V4(ip) => (u32::from(ip.octets()[3]), ip.octets()[2]),
            IpAddr::V6(_) => panic!("these networks have IPv4"),
        };
        let ((from, link), (to, _)) = (place(&packet.from), place(&packet.to));
        if self.cut.contains(&(from, to, link)) {
            return;
        }
        if self.lossy_link == Some(link) && self.random.next_u32().is_multiple_of(2) {
            return;
        }
        let is_running = self.members.contains_key(&to);
        if !is_running || self.rejecting.contains(&to) {
            let can_hear = self.members.contains_key(&from) && !self.paused.contains_key(&from);
            if (self.refuses || is_running) && can_hear {
                let (socket, failure) = (SocketId::Link(link), SendFailure::Refused);
                self.with(from, |node, now| {
                    node.handle_network_error(now, socket, packet.to, failure);
                });
            }
            return;
        }
        if let Some(waiting) = self.paused.get_mut(&to) {
            waiting.push(packet);
            return;
        }
        if let Some(tamper) = self.tamper {
            let mut bytes = packet.datagram.to_vec();
            tamper(from, to, &mut bytes);
            packet.datagram = bytes.into();
        }
        let sockets = self.members[&to].node.sockets();
        let bound = sockets.iter().find(|spec| spec.bind == packet.to);
        let id = bound.map_or(SocketId::Multicast, |spec| spec.id);
        self.with(to, |node, now| {
            node.handle_datagram(now, id, packet.from, &packet.datagram);
        });
    }

    /// Processes the next event before `end`.
    fn step(&mut self, end: Instant) -> bool {
        let packet = self.flying.first_key_value().map(|((at, _), _)| *at);
        let timers = self.members.iter();
        let timer = timers
            .filter(|(id, _)| !self.paused.contains_key(id))
            .filter_map(|(id, member)| Some((member.node.poll_timeout()?, *id)))
            .min();
        let is_packet = packet.is_some_and(|at| timer.is_none_or(|(due, _)| at <= due));
        if is_packet && packet.is_some_and(|at| at <= end) {
            let ((at, _), packet) = self.flying.pop_first().unwrap();
            self.now = self.now.max(at);
            self.arrive(packet);
            return true;
        }
        match timer.filter(|(due, _)| !is_packet && *due <= end) {
            Some((due, id)) => {
                self.now = self.now.max(due);
                self.with(id, |node, now| node.handle_timeout(now));
                true
            }
            None => false,
        }
    }

    /// Advances the time.
    pub fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.step(end) {}
        self.now = end;
    }

    /// Advances the time until a condition holds. Returns how long it took.
    pub fn wait(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) -> Duration {
        let start = self.now;
        let end = start + Duration::from_secs(120);
        while !is_so(self) {
            assert!(
                self.step(end),
                "{what}: never within two minutes\n{}",
                self.state()
            );
        }
        self.now.duration_since(start)
    }

    fn state(&self) -> String {
        let line = |(id, member): (&u32, &Member)| {
            let node = &member.node;
            let (ring, members) = (node.ring(), node.members());
            let phase = node.phase();
            let synchronized = node.is_synchronized();
            format!("{id}: {ring} {phase:?} {members:?} synchronized {synchronized}\n")
        };
        self.members.iter().map(line).collect()
    }

    /// Waits until exactly these nodes form a synchronized ring.
    pub fn wait_for_ring(&mut self, ids: &[u32]) -> Duration {
        self.wait("ring", |net| net.is_ring(ids))
    }

    pub fn is_ring(&self, ids: &[u32]) -> bool {
        let first = self.node(ids[0]).ring();
        ids.iter().all(|id| {
            let node = self.node(*id);
            let members: Vec<u32> = node.members().iter().map(|node| node.0).collect();
            node.ring() == first && members == ids && node.is_synchronized()
        })
    }

    pub fn connect(&mut self, id: u32, service: Service) -> ClientId {
        let member = self.members.get_mut(&id).unwrap();
        let client = ClientId(member.next_client);
        member.next_client += 1;
        let who = Credentials {
            pid: 1000 + i32::try_from(id).unwrap(),
            uid: 0,
            gid: 0,
        };
        self.with(id, |node, now| {
            node.client_connected(now, client, service, who)
        })
        .unwrap();
        client
    }

    pub fn request(&mut self, id: u32, client: ClientId, request: Request) {
        self.with(id, |node, now| node.handle_request(now, client, request));
    }

    /// Sends a request and returns the response.
    pub fn ask(&mut self, id: u32, client: ClientId, request: Request) -> Response {
        self.request(id, client, request);
        let is_mine = |net: &Self| {
            let mut responses = net.members[&id].responses.iter();
            responses.position(|(to, _)| *to == client)
        };
        self.wait("response", |net| is_mine(net).is_some());
        let at = is_mine(self).unwrap();
        let responses = &mut self.members.get_mut(&id).unwrap().responses;
        responses.remove(at).unwrap().1
    }

    /// Creates a process that joins a group.
    pub fn join(&mut self, id: u32, group: &str) -> Process {
        let client = self.connect(id, Service::Cpg);
        let group = Group::new(group.as_bytes()).unwrap();
        let join = cpg::Request::Join {
            group: group.clone(),
            pid: 1000 + id,
            flags: 0,
        };
        let response = self.ask(id, client, Request::Cpg(join));
        assert!(matches!(response, Response::Cpg(cpg::Response::Join(_))));
        let process = Process { id, client };
        self.wait("own join", |net| !net.views(process).is_empty());
        process
    }

    pub fn mcast(&mut self, process: Process, data: &Bytes) {
        let request = cpg::Request::Mcast {
            guarantee: 0,
            data: data.clone(),
        };
        self.request(process.id, process.client, Request::Cpg(request));
    }

    fn cpg_events(&self, process: Process) -> impl Iterator<Item = &cpg::Event> {
        let events = self.members[&process.id].events.get(&process.client);
        events
            .into_iter()
            .flatten()
            .filter_map(|event| match event {
                ClientEvent::Cpg(event) => Some(event),
                _ => None,
            })
    }

    /// Messages that a process has received, with their senders.
    pub fn received(&self, process: Process) -> Vec<(u32, Bytes)> {
        let message = |event: &cpg::Event| match event {
            cpg::Event::Deliver { nodeid, data, .. } => Some((*nodeid, data.clone())),
            _ => None,
        };
        self.cpg_events(process).filter_map(message).collect()
    }

    /// Number of its own messages that a process has received.
    pub fn own_received(&self, process: Process) -> usize {
        let is_own = |event: &&cpg::Event| match event {
            cpg::Event::Deliver { nodeid, .. } => *nodeid == process.id,
            _ => false,
        };
        self.cpg_events(process).filter(is_own).count()
    }

    /// Memberships reported to a process.
    pub fn views(&self, process: Process) -> Vec<Vec<u32>> {
        let view = |event: &cpg::Event| match event {
            cpg::Event::Confchg { members, .. } => {
                Some(members.iter().map(|member| member.nodeid).collect())
            }
            _ => None,
        };
        self.cpg_events(process).filter_map(view).collect()
    }

    /// Nodes of the processes reported as left, with the reasons.
    pub fn left(&self, process: Process) -> Vec<(u32, cpg::Reason)> {
        let left = |event: &cpg::Event| match event {
            cpg::Event::Confchg { left, .. } => left.clone(),
            _ => Vec::new(),
        };
        let all = self.cpg_events(process).flat_map(left);
        all.map(|gone| (gone.nodeid, gone.reason)).collect()
    }

    /// Sender and first byte of the messages that a process has received since these members were
    /// last reported to it.
    pub fn marks_since(&self, process: Process, view: &[u32]) -> Vec<(u32, u8)> {
        let mut marks = Vec::new();
        for event in self.cpg_events(process) {
            match event {
                cpg::Event::Confchg { members, .. } => {
                    let nodes = members.iter().map(|member| &member.nodeid);
                    if nodes.eq(view) {
                        marks.clear();
                    }
                }
                cpg::Event::Deliver { nodeid, data, .. } => marks.push((*nodeid, data[0])),
                _ => {}
            }
        }
        marks
    }

    /// Number of lines with this text in the log of a node.
    pub fn logged(&self, id: u32, text: &str) -> usize {
        let logs = self.members[&id].logs.iter();
        logs.filter(|log| log.to_string().contains(text)).count()
    }

    pub fn log_has(&self, id: u32, is_it: impl Fn(&Log) -> bool) -> bool {
        self.members[&id].logs.iter().any(is_it)
    }
}

/// A member of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    pub id: u32,
    pub client: ClientId,
}

/// Bytes that identify their position.
pub fn payload(len: usize, seed: usize) -> Bytes {
    (0..len)
        .map(|at| u8::try_from((at * 7 + seed * 13) % 251).unwrap())
        .collect()
}
