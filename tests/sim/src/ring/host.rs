//! A simulated host: the daemon with its disk and sockets, and the processes that use it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;

use bytes::Bytes;
use corosync_lite::{
    proto::node::{
        ClientEvent, Flow, Log, Node, Output, Response, Service, ShutdownReason, SocketSpec, Stored,
    },
    service::ClientId,
};

use super::{
    check::Claim,
    cluster::{Cluster, address},
    network::Packet,
};
use crate::replication::net::Group as ReplicaGroup;

/// Maximum number of datagrams queued for a paused daemon, as in a socket buffer.
pub(super) const SOCKET_MAX: usize = 400;

/// The owner of a client connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// The process in a slot.
    Process(usize),
    /// A group of the replica.
    Replica(ReplicaGroup),
    /// A client that sends a single request, or one of a scenario.
    Passerby,
}

/// The state of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// Not connected.
    #[default]
    Away,
    /// Connected, but not in a group.
    Idle,
    /// Waiting for its own join.
    Joining,
    /// A member of its group.
    Joined,
    /// Waiting for its own leave.
    Leaving,
}

/// A process that repeatedly joins a group, each time with a new PID.
#[derive(Clone, Debug, Default)]
pub(super) struct Process {
    pub(super) stage: Stage,
    pub(super) client: Option<ClientId>,
    pub(super) pid: u32,
    pub(super) group: u64,
    /// Number of messages sent, and how many of those were too short for a sequence number.
    pub(super) sent: u32,
    pub(super) short: u32,
    /// A message that is sent in parts, and how much of it was sent.
    pub(super) partial: Option<(Bytes, usize)>,
}

/// The outputs of a node in a scenario.
#[derive(Debug, Default)]
pub struct Observed {
    /// Responses that the test has not taken yet.
    pub responses: Vec<(ClientId, Response)>,
    /// The events of each client.
    pub events: BTreeMap<ClientId, Vec<ClientEvent>>,
    /// Services that flow control blocks.
    pub blocked: BTreeSet<Service>,
    /// The log.
    pub logs: Vec<Log>,
    /// Why the node has asked to shut down.
    pub shutdown: Option<ShutdownReason>,
    /// How often it has asked to reload since it last did.
    pub reloads: usize,
    /// How often it has asked for other sockets.
    pub socket_changes: usize,
}

impl Observed {
    pub(super) fn add(&mut self, output: Output) {
        match output {
            Output::Respond(client, response) => self.responses.push((client, response)),
            Output::Event(client, event) => self.events.entry(client).or_default().push(event),
            Output::FlowControl(service, Flow::Blocked) => _ = self.blocked.insert(service),
            Output::FlowControl(service, Flow::Open) => _ = self.blocked.remove(&service),
            Output::Log(log) => self.logs.push(log),
            Output::Shutdown(reason) => self.shutdown = Some(reason),
            Output::Reload => self.reloads += 1,
            Output::Sockets => self.socket_changes += 1,
            _ => {}
        }
    }

    /// Returns the number of log lines with this text.
    #[must_use]
    pub fn logged(&self, text: &str) -> usize {
        let has_text = |log: &&Log| log.to_string().contains(text);
        self.logs.iter().filter(has_text).count()
    }
}

/// A host with its daemon, its stored state and its processes.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) id: u32,
    /// The daemon, if it is running.
    pub(super) node: Option<Node>,
    /// The configuration file on this host.
    pub(super) file: Cluster,
    pub(super) stored: Stored,
    /// The addresses of its interfaces.
    pub(super) addresses: BTreeSet<IpAddr>,
    pub(super) sockets: Vec<SocketSpec>,
    /// How often the daemon was started.
    pub(super) lives: u32,
    pub(super) paused: bool,
    /// Whether the host does not report closed ports, as if it were off.
    pub(super) is_silent: bool,
    /// Set while the daemon calls itself quorate.
    pub(super) claim: Option<Claim>,
    /// Whether the host reports closed ports although the daemon is running.
    pub(super) rejects: bool,
    /// Whether the firewall of the host drops what the daemon sends.
    pub(super) is_filtered: bool,
    /// Whether the host has reported a closed port since then.
    pub(super) has_rejected: bool,
    /// Datagrams that arrived while the daemon was paused.
    pub(super) waiting: VecDeque<Packet>,
    pub(super) wake_at: Option<u64>,
    /// Whether flow control blocks requests to process groups.
    pub(super) is_blocked: bool,
    /// Links on which sending fails.
    pub(super) unusable: BTreeSet<u8>,
    /// The daemon dies after this many more outputs.
    pub(super) dies_after: Option<u64>,
    pub(super) owners: BTreeMap<ClientId, Owner>,
    pub(super) processes: Vec<Process>,
    pub(super) reload_wanted: bool,
    pub(super) must_stop: bool,
    /// Highest ring sequence installed since the node last lost its stored state.
    pub(super) installed_seq: u64,
    /// Set in a scenario.
    pub(super) observed: Option<Observed>,
}

impl Host {
    pub(super) fn new(id: u32, file: Cluster, processes: u32) -> Self {
        Self {
            id,
            node: None,
            file,
            stored: Stored::default(),
            addresses: (0..8).map(|link| address(id, link)).collect(),
            sockets: Vec::new(),
            lives: 0,
            paused: false,
            is_silent: false,
            claim: None,
            rejects: false,
            is_filtered: false,
            has_rejected: false,
            waiting: VecDeque::new(),
            wake_at: None,
            is_blocked: false,
            unusable: BTreeSet::new(),
            dies_after: None,
            owners: BTreeMap::new(),
            processes: (0..processes).map(|_| Process::default()).collect(),
            reload_wanted: false,
            must_stop: false,
            installed_seq: 0,
            observed: None,
        }
    }

    /// Deletes the stored state.
    pub(super) fn forget(&mut self) {
        self.stored = Stored::default();
        self.installed_seq = 0;
    }

    /// Returns the daemon if it is running and not paused.
    pub(super) fn awake(&mut self) -> Option<&mut Node> {
        self.node.as_mut().filter(|_| !self.paused)
    }

    /// Describes the node in one line, for failure reports.
    pub(super) fn describe(&self) -> String {
        let Some(node) = &self.node else {
            return format!("n{} down", self.id);
        };
        let members: Vec<u32> = node.members().iter().map(|member| member.0).collect();
        let stages: Vec<Stage> = self.processes.iter().map(|it| it.stage).collect();
        format!(
            "n{} ring {} {:?} members {members:?} synchronized={} quorate={} paused={} blocked={} \
             queued={} stored={} processes {stages:?}",
            self.id,
            node.ring(),
            node.phase(),
            u8::from(node.is_synchronized()),
            u8::from(node.is_quorate()),
            u8::from(self.paused),
            u8::from(self.is_blocked),
            node.queued(),
            self.stored.ring_seq,
        )
    }
}
