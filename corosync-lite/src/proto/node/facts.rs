//! The state of the node that services can query when handling a client's request.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use super::Node;
use super::request::Service;
use super::send_queues::SendQueues;
use super::surface::{Credentials, Flow};
use super::transport::TransportCore;
use crate::config::Config;
use crate::proto::cmap::View;
use crate::proto::keys::{self, Pause, Statistics, Traffic};
use crate::proto::knet::{Knet, LinkStatus};
use crate::proto::srp::Srp;
use crate::service::ClientId;
use crate::service::cmap::Raw;

/// Number of pauses remembered.
const PAUSES_MAX: usize = 10;

/// An accepted client.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    pub(super) service: Service,
    who: Credentials,
    pub(super) requests: u64,
    pub(super) responses: u64,
    pub(super) events: u64,
    pub(super) invalid: u64,
    pub(super) blocked: u64,
    pub(super) queued: u32,
    /// Name of the client's process.
    pub(super) process: String,
}

impl Connection {
    pub(super) fn new(service: Service, who: Credentials) -> Self {
        Self {
            service,
            who,
            requests: 0,
            responses: 0,
            events: 0,
            invalid: 0,
            blocked: 0,
            queued: 0,
            process: String::new(),
        }
    }

    /// Whether its requests can be paused under load.
    pub(super) fn can_wait(&self) -> bool {
        matches!(self.service, Service::Cfg | Service::Cpg)
    }

    pub(super) fn clear(&mut self) {
        let fresh = Self::new(self.service, self.who);
        let (queued, process) = (self.queued, std::mem::take(&mut self.process));
        *self = Self {
            queued,
            process,
            ..fresh
        };
    }
}

/// Data for the configuration map: the whole node except the map.
pub(super) struct Facts<'a> {
    pub(super) config: &'a Config,
    pub(super) traffic: &'a Traffic,
    pub(super) transport: &'a TransportCore,
    pub(super) srp: &'a Srp,
    pub(super) queues: &'a SendQueues,
    pub(super) connections: &'a BTreeMap<ClientId, Connection>,
    pub(super) closed: u64,
    pub(super) pauses: &'a VecDeque<Pause>,
    pub(super) flow: Flow,
}

/// Borrows a node's data separately from its map, which can be modified at the same time.
macro_rules! facts {
    ($node:ident) => {
        Facts {
            config: &$node.config,
            traffic: &$node.traffic,
            transport: &$node.transport,
            srp: &$node.srp,
            queues: &$node.queues,
            connections: &$node.connections,
            closed: $node.closed,
            pauses: &$node.pauses,
            flow: $node.flow,
        }
    };
}
pub(super) use facts;

impl View for Facts<'_> {
    fn config(&self) -> &Config {
        self.config
    }

    fn traffic(&self) -> Traffic {
        self.traffic.clone()
    }

    fn statistics(&self) -> Statistics {
        let (queued, room) = self.queues.frames(self.srp);
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        Statistics {
            queue_room: count(room),
            queued: count(queued),
            ring: self.srp.stats().clone(),
            links: self.links(),
            transport: self.transport.knet().map(Knet::stats),
            connections: self.connections().collect(),
            closed: self.closed,
            pauses: self.pauses.iter().copied().collect(),
            dropped: self.transport.dropped(),
        }
    }

    fn more_statistics(&self) -> Vec<(&'static str, Raw)> {
        vec![
            ("stats.srp.back_offs", Raw::u64(self.srp.back_offs())),
            (
                "stats.srp.backing_off",
                Raw::u8(self.srp.is_backing_off().into()),
            ),
        ]
    }
}

impl Facts<'_> {
    /// The node's link to itself never fails.
    fn links(&self) -> Vec<LinkStatus> {
        let mut links = self.transport.links();
        let local = self.srp.node();
        let address = self.config.local_node().and_then(|node| {
            let (link, address) = node.addresses.first_key_value()?;
            Some((*link, *address))
        });
        if let (Some((link, address)), true) = (address, self.transport.knet().is_some()) {
            links.push(LinkStatus::of_oneself(local, link, address));
        }
        links
    }

    fn connections(&self) -> impl Iterator<Item = keys::Connection> {
        let all = self.connections.iter();
        all.map(|(client, it)| self.connection(*client, it))
    }

    fn connection(&self, client: ClientId, it: &Connection) -> keys::Connection {
        keys::Connection {
            service: it.service.number(),
            pid: u32::try_from(it.who.pid).unwrap_or(0),
            id: client.0,
            requests: it.requests,
            responses: it.responses,
            events: it.events,
            flow_control: it.can_wait() && self.flow == Flow::Blocked,
            flow_control_count: it.blocked,
            process: it.process.clone(),
            queued: it.queued,
            invalid: it.invalid,
        }
    }
}

impl Node {
    /// Records that the daemon was not scheduled for a while, for the statistics.
    pub(crate) fn note_pause(&mut self, now: Instant, pause: Pause) {
        self.pauses.truncate(PAUSES_MAX - 1);
        self.pauses.push_front(pause);
        self.cmap.count(now, &facts!(self));
    }

    /// Records the name of a client's process and notifies those who track connections.
    pub fn name_client(&mut self, client: ClientId, process: &str) {
        if let Some(connection) = self.connections.get_mut(&client) {
            process.clone_into(&mut connection.process);
        }
        for (key, value) in self.tracked_values(client) {
            self.cmap.update(|map| map.set_statistic(&key, value));
        }
    }

    /// Statistics of a client, if they are tracked: it may have disconnected before the next
    /// update.
    pub(super) fn tracked_values(&self, client: ClientId) -> Vec<(String, Raw)> {
        let is_tracked = self.cmap.map().tracks_statistics();
        let connection = self.connections.get(&client).filter(|_| is_tracked);
        let values = connection.map(|it| self.facts().connection(client, it).values().collect());
        values.unwrap_or_default()
    }

    /// Records an invalid request.
    pub(crate) fn note_invalid(&mut self, client: ClientId) {
        if let Some(connection) = self.connections.get_mut(&client) {
            connection.invalid += 1;
        }
    }

    /// Records how many events are queued for a client.
    pub(crate) fn note_queue(&mut self, client: ClientId, queued: usize) {
        if let Some(connection) = self.connections.get_mut(&client) {
            connection.queued = u32::try_from(queued).unwrap_or(u32::MAX);
        }
    }

    /// Whether a client reads the statistics map rather than the configuration map.
    #[must_use]
    pub(crate) fn looks_at_statistics(&self, client: ClientId) -> bool {
        self.cmap.map().looks_at_statistics(client)
    }

    /// Counters of all components.
    #[must_use]
    pub fn statistics(&self) -> Statistics {
        self.facts().statistics()
    }

    fn facts(&self) -> Facts<'_> {
        facts!(self)
    }
}
