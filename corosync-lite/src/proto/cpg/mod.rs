//! Closed process groups: membership, and totally ordered messages to groups.
//!
//! [`Cpg`] is one node's part of the service, without I/O. Its inputs are client requests, messages
//! from other nodes, and the steps of a synchronization; `Cpg::poll_output` returns the actions
//! in order. Ordering, flow control and message encoding are handled elsewhere.
//!
//! A client's join, leave or message takes effect when it comes back in the total order, on its own
//! node as on all others. A new configuration costs one exchange: each node lists its own
//! processes, and when all lists have arrived, each node computes the same new state and notifies
//! its clients of the differences.
//!
//! # Invariants
//!
//! - A client gets events of a group from its own join to its own leave, both included, and of no
//!   other group.
//! - Group members on nodes that went through the same configurations get the same membership
//!   changes, with the same messages between them, in the same order.
//! - Nodes that missed a configuration are reported as left before they are reported as joined,
//!   even if the synchronizations in between were aborted.
//! - A fragment is delivered only to clients that got the previous ones, and never exceeds the
//!   message.
//!
//! # Limits
//!
//! Processes per node, members in a list for clients, and iterations per client. The caller bounds
//! what clients send: it passes on a request only when there is room.

mod client;
mod deliver;
mod request;
mod sync;
mod table;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub use super::srp::Lane;
use crate::service::cpg::{Address, Event, Group, Reason, Response};
use crate::service::{ClientId, RingId as ClientRingId};
use crate::wire::cpg::{self as wire, Message};
use crate::wire::{NodeId, RingId};
use client::{Client, Membership, State};
use sync::Sync;
use table::{Process, Table};

/// Maximum number of members in a list for clients: libraries and clients use arrays of this size
/// without checking. A group with this many accepts no more local members.
const LIST_MAX: usize = 128;
/// Flag of a join request: also report the ring configuration.
const FLAG_RING: u32 = 1;

/// An action for the caller; actions are in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send a message to all nodes, this one included.
    Mcast {
        /// When the message may be sent.
        lane: Lane,
        /// The message.
        message: Message,
    },
    /// Respond to a client.
    Respond(ClientId, Response),
    /// Send an event to a client.
    Event(ClientId, Event),
    /// Log an anomaly. May occur for every message.
    Log(Log),
}

/// An anomaly for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Log {
    /// A message was dropped: no process of its node is in the group.
    UnknownSender {
        /// The group.
        group: Group,
        /// The node.
        node: NodeId,
        /// The process.
        pid: u32,
    },
    /// A fragment was dropped because it does not continue the previous ones. Expected for messages
    /// that began before this node knew the sender.
    StrayPart {
        /// The group.
        group: Group,
        /// The node.
        node: NodeId,
        /// The process.
        pid: u32,
    },
    /// A process was not added to a group because its node has too many.
    TooManyProcesses {
        /// The group.
        group: Group,
        /// The node.
        node: NodeId,
        /// The process.
        pid: u32,
    },
}

/// The process groups of one node; see the module documentation.
#[derive(Debug)]
pub struct Cpg {
    local: NodeId,
    clients: BTreeMap<ClientId, Client>,
    /// Local processes from the join request until the leave is delivered, with their connection
    /// while it exists.
    holders: BTreeMap<Group, BTreeMap<u32, Option<ClientId>>>,
    table: Table,
    /// Members and ring of the last completed synchronization.
    members: BTreeSet<NodeId>,
    ring: RingId,
    /// Members that have shared all configurations since then.
    survivors: BTreeSet<NodeId>,
    sync: Option<Sync>,
    /// Position of the message being delivered.
    position: u64,
    outputs: VecDeque<Output>,
}

impl Cpg {
    /// Creates the service without groups and configuration.
    #[must_use]
    pub(crate) fn new(local: NodeId) -> Self {
        Self {
            local,
            clients: BTreeMap::new(),
            holders: BTreeMap::new(),
            table: Table::default(),
            members: BTreeSet::new(),
            ring: RingId::default(),
            survivors: BTreeSet::new(),
            sync: None,
            position: 0,
            outputs: VecDeque::new(),
        }
    }

    /// The next action.
    #[must_use]
    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// All members of all groups in the total order: group, node, process.
    #[cfg(test)]
    pub(crate) fn processes(&self) -> impl Iterator<Item = (&Group, NodeId, u32)> {
        let all = self.table.all();
        all.map(|(group, process)| (group, process.node, process.pid))
    }

    /// Whether messages from a client reach its group.
    pub(crate) fn can_send(&self, client: ClientId) -> bool {
        let client = self.clients.get(&client);
        client.is_some_and(Client::can_send)
    }

    /// A client has connected.
    pub(crate) fn client_connected(&mut self, client: ClientId) {
        self.clients.insert(client, Client::default());
    }

    /// A client has disconnected: nothing more is sent to it.
    pub(crate) fn client_gone(&mut self, client: ClientId) {
        let Some(gone) = self.clients.remove(&client) else {
            return;
        };
        if let Some(member) = gone.membership() {
            let holder = holder(&mut self.holders, member.group.as_bytes(), member.pid);
            if let Some(holder) = holder {
                *holder = None;
            }
        }
        if let State::Joining(member) | State::Joined(member) = gone.state {
            self.mcast_leave(&member, wire::Reason::ProcessDown);
        }
    }

    /// Handles a message from any node, including this one, in total order.
    pub(crate) fn handle_message(&mut self, sender: NodeId, message: Message) {
        self.position += 1;
        match message {
            Message::Join(process) => self.deliver_join(sender, &process),
            Message::Leave(process) => self.deliver_leave(sender, &process),
            Message::Joinlist(entries) => self.deliver_joinlist(sender, &entries),
            Message::Mcast(mcast) => self.deliver_mcast(sender, &mcast),
            Message::Partial(partial) => self.deliver_partial(sender, &partial),
            // Only informative: each node relies on what it has seen itself.
            Message::Downlist(_) => (),
        }
    }

    fn mcast_leave(&mut self, member: &Membership, reason: wire::Reason) {
        self.mcast_ordinary(Message::Leave(wire::Process {
            group: member.group.to_bytes(),
            pid: member.pid,
            reason,
        }));
    }

    fn mcast_ordinary(&mut self, message: Message) {
        let lane = Lane::Ordinary;
        self.outputs.push_back(Output::Mcast { lane, message });
    }

    /// Sends an event to a client unless it wants none.
    fn notify(&mut self, client: ClientId, event: Event) {
        if self
            .clients
            .get(&client)
            .is_some_and(|client| !client.finalized)
        {
            self.outputs.push_back(Output::Event(client, event));
        }
    }

    fn totem_event(&self) -> Event {
        let members = self.members.iter().take(LIST_MAX);
        Event::TotemConfchg {
            ring: ClientRingId {
                nodeid: self.ring.rep.0,
                seq: self.ring.seq,
            },
            members: members.map(|node| node.0).collect(),
        }
    }
}

fn holder<'a>(
    holders: &'a mut BTreeMap<Group, BTreeMap<u32, Option<ClientId>>>,
    group: &[u8],
    pid: u32,
) -> Option<&'a mut Option<ClientId>> {
    holders.get_mut(group)?.get_mut(&pid)
}

fn address(process: Process, reason: Reason) -> Address {
    Address {
        nodeid: process.node.0,
        pid: process.pid,
        reason,
    }
}

#[cfg(test)]
mod tests;
