//! Quorum: decides whether this partition is quorate.
//!
//! [`Quorum`] counts the votes of nodes and of a quorum device, and serves the clients of two
//! services: `quorum` (quorum state and members) and `votequorum` (details of the votes, and the
//! device's calls). Both take part in synchronization, in this order; see `Part`.
//!
//! | module | owns |
//! |---|---|
//! | `votes` | the records of nodes and the arithmetic on them |
//! | `messages` | messages from other nodes |
//! | `sync` | the steps of a synchronization |
//! | `device` | the device of this node: calls and timer |
//! | `extra_info` | what the devices attach to their nodes |
//! | `requests` | all other client requests |
//! | `trackers` | events for clients |
//! | `report` | log lines, map keys and status |
//!
//! Without a provider (no `quorum.provider`) every partition is quorate, and there are no votes.
//!
//! Invariants: all members of a partition decide at the same point in the total order, at the end
//! of a synchronization or at a message; the timer of `last_man_standing` is the only exception.
//! The announced state never changes during a synchronization, except that a node which has stood
//! still may report a loss at its start.

mod device;
mod extra_info;
mod messages;
mod report;
mod requests;
mod sync;
mod trackers;
mod votes;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use crate::config;
use crate::config::Conflict;
use crate::config::votes::{PROVIDER, Settings, When};
use crate::proto::srp::Lane;
use crate::service::cmap::Raw;
use crate::service::{ClientId, quorum, votequorum};
use crate::wire::votequorum::{Message, NodeFlags, NodeInfo, Parameter};
use crate::wire::{NodeId, RingId};

use device::Device;
use extra_info::ExtraInfo;
use trackers::Trackers;
use votes::{Decrease, Votes};

pub use report::{Log, Status};

/// The two services that take part in a synchronization.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    /// `quorum`: reports the members to its clients. Sends no messages.
    Quorum,
    /// `votequorum`: exchanges votes. Exists only with a provider.
    Votequorum,
}

/// An action for the caller; actions are in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send a message to all nodes, including this one.
    Mcast {
        /// The send queue.
        lane: Lane,
        /// The message.
        message: Message,
    },
    /// Respond to a client of `quorum`.
    RespondQuorum(ClientId, quorum::Response),
    /// Respond to a client of `votequorum`.
    RespondVotequorum(ClientId, votequorum::Response),
    /// Send an event to a client of `quorum`.
    EventQuorum(ClientId, quorum::Event),
    /// Send an event to a client of `votequorum`.
    EventVotequorum(ClientId, votequorum::Event),
    /// The quorum state, after each synchronization and whenever it changes.
    Quorate {
        /// Whether this partition is quorate.
        quorate: bool,
        /// Its members.
        members: Vec<NodeId>,
        /// Its ring.
        ring: RingId,
    },
    /// Store the highest expected votes persistently.
    Track(u32),
    /// Set a key in the configuration map.
    Key(&'static str, Raw),
    /// Write to the log.
    Log(Log),
}

/// The vote count and its clients.
#[derive(Debug)]
pub struct Quorum {
    us: NodeId,
    provider: bool,
    settings: Settings,
    /// The configuration has been reloaded since startup.
    read_again: bool,
    votes: Votes,
    ring: RingId,
    /// Changes since the last completed synchronization.
    joined: Vec<NodeId>,
    left: Vec<NodeId>,
    /// Members of the last completed synchronization.
    settled: Vec<NodeId>,
    /// Members that a reload has removed from the node list, until they have left the ring.
    removed: Vec<NodeId>,
    announced: Announced,
    device: Device,
    extra_info: ExtraInfo,
    /// When nodes that left stop counting.
    last_man: Option<Instant>,
    /// Permanently disabled, because a node has several votes.
    last_man_off: bool,
    /// The expected votes last reported to tracking clients.
    told_expected: u32,
    trackers: Trackers,
    keys: BTreeMap<&'static str, Raw>,
    outputs: VecDeque<Output>,
}

/// The state last reported to clients of `quorum`.
#[derive(Clone, Debug, Default)]
struct Announced {
    quorate: bool,
    members: Vec<NodeId>,
    ring: RingId,
}

impl Quorum {
    /// Creates the vote count of node `us`, before it has met any other.
    ///
    /// `tracked` is the last value of [`Output::Track`], or 0.
    ///
    /// # Errors
    /// If quorum options conflict.
    pub(crate) fn new(us: NodeId, config: &config::Config, tracked: u32) -> Result<Self, Conflict> {
        let provider = match config.quorum.provider.as_deref() {
            None => false,
            Some(PROVIDER) => true,
            Some(other) => return Err(Conflict::Provider(other.to_owned())),
        };
        let (settings, conflicts) = match Settings::read(config, When::Start) {
            Err(_) if !provider => (Settings::none(), Vec::new()),
            read => read?,
        };
        let mut quorum = Self {
            us,
            provider,
            settings,
            read_again: false,
            votes: Votes::new(us, tracked),
            ring: RingId::default(),
            joined: Vec::new(),
            left: Vec::new(),
            settled: Vec::new(),
            removed: Vec::new(),
            announced: Announced::default(),
            device: Device::default(),
            extra_info: ExtraInfo::default(),
            last_man: None,
            last_man_off: false,
            told_expected: 0,
            trackers: Trackers::default(),
            keys: BTreeMap::new(),
            outputs: VecDeque::new(),
        };
        quorum.announced.quorate = !provider;
        if provider {
            conflicts
                .into_iter()
                .for_each(|conflict| quorum.log(Log::Conflict(conflict)));
            quorum.take_settings();
            quorum.votes.set_waiting(quorum.settings.wait_for_all);
            quorum.recount(Decrease::Refused);
            quorum.publish();
        }
        Ok(quorum)
    }

    /// Whether the `votequorum` service exists; if not, connections to it are denied.
    pub(crate) fn has_votequorum(&self) -> bool {
        self.provider
    }

    /// Whether these members could be quorate without the others.
    pub(crate) fn may_suffice(&self, nodes: &BTreeSet<NodeId>) -> bool {
        !self.provider || self.votes.may_suffice(&self.settings, nodes)
    }

    /// Applies a changed configuration, after a reload or a change of a key under `quorum.` or
    /// `nodelist.`.
    pub(crate) fn reload(&mut self, config: &config::Config) {
        if !self.provider {
            return;
        }
        self.read_again = true;
        let when = When::Running {
            device_registered: self.device.is_registered(&self.votes),
        };
        let listed = self.settings.expected;
        match Settings::read(config, when) {
            Ok((settings, conflicts)) => {
                conflicts
                    .into_iter()
                    .for_each(|conflict| self.log(Log::Conflict(conflict)));
                self.settings = settings;
            }
            Err(conflict) => return self.log(Log::Conflict(conflict)),
        }
        let is_listed = |id: &NodeId| config.nodes.iter().any(|node| node.id == id.0);
        self.removed.retain(|id| !is_listed(id));
        if self.settings.expected < listed && !config.nodes.is_empty() {
            let members = self.votes.members.iter();
            self.removed = members.copied().filter(|id| !is_listed(id)).collect();
        }
        let before = self.votes.own();
        self.take_settings();
        // Expected votes that were lowered by a command stay lowered until the missing nodes
        // return; these options lower them without a command.
        let lowers = self.settings.last_man_standing || self.settings.allow_downscale;
        if before.expected < listed && !lowers {
            let own = self.votes.own_mut();
            own.expected = own.expected.min(before.expected);
            self.votes.barrier = own.expected;
        }
        if self.settings.wait_for_all_follows && !self.settings.wait_for_all {
            self.votes.set_waiting(false);
        }
        self.send_node_info(Lane::Ordinary);
        self.send_device_info(Lane::Ordinary);
        let now = self.votes.own();
        if now.votes != before.votes {
            self.send_reconfigure(self.us, Parameter::Votes, now.votes);
        }
        if now.expected != before.expected {
            self.send_reconfigure(self.us, Parameter::ExpectedVotes, now.expected);
        }
        self.publish();
    }

    /// Makes all nodes stop waiting for nodes that were never seen: `quorum.cancel_wait_for_all`
    /// was set to 1. The caller resets the key to 0.
    pub(crate) fn cancel_wait_for_all(&mut self) {
        if self.provider {
            self.send_reconfigure(self.us, Parameter::CancelWaitForAll, 0);
        }
    }

    /// This node is stopping: tells the others if that changes their count. Its messages must be
    /// delivered before it leaves the ring.
    pub(crate) fn leave(&mut self) {
        if self.provider && self.settings.allow_downscale {
            self.votes.set_own_flag(NodeFlags::LEAVING, true);
            self.send_node_info(Lane::Ordinary);
        }
    }

    /// When to call [`Self::handle_timeout`].
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        // During a synchronization some records are outdated; the timer fires after it.
        let last_man = self.last_man.filter(|_| !self.votes.in_sync);
        [last_man, self.device.deadline].into_iter().flatten().min()
    }

    /// Handles expired timers.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        let is_due = |deadline: &Instant| *deadline <= now;
        if self.device.deadline.as_ref().is_some_and(is_due) {
            self.device_timeout();
        }
        if !self.votes.in_sync && self.last_man.as_ref().is_some_and(is_due) {
            self.last_man = None;
            if self.votes.quorate {
                self.recount(Decrease::ToMembers);
            }
        }
        self.publish();
    }

    /// The next action.
    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Applies the new settings.
    fn take_settings(&mut self) {
        if self.last_man_off {
            self.settings.last_man_standing = false;
        }
        let (votes, settings) = (&mut self.votes, &self.settings);
        let mut expected = settings.expected;
        if settings.tracking {
            expected = expected.max(votes.tracked);
        }
        votes.own_mut().votes = settings.own_votes;
        votes.own_mut().expected = expected;
        votes.barrier = expected;
        if let Some(device) = settings.device.votes {
            votes.device = device;
        }
    }

    /// Recounts the votes and notifies nodes and clients.
    fn recount(&mut self, decrease: Decrease) {
        let (quorate, tracked) = (self.votes.quorate, self.votes.tracked);
        self.votes.recount(&self.settings, decrease);
        self.after_count(tracked);
        if self.votes.quorate != quorate {
            self.announce();
        }
    }

    fn after_count(&mut self, tracked: u32) {
        if self.votes.tracked != tracked {
            self.outputs.push_back(Output::Track(self.votes.tracked));
        }
        if self.votes.own().expected != self.told_expected {
            self.notify_expected();
        }
    }

    fn send(&mut self, lane: Lane, message: Message) {
        self.outputs.push_back(Output::Mcast { lane, message });
    }

    fn send_node_info(&mut self, lane: Lane) {
        let own = self.votes.own();
        let has_extra_info = self.extra_info.has(self.us);
        let info = NodeInfo {
            node: self.us,
            votes: own.votes,
            expected_votes: own.expected,
            flags: own.flags.with(NodeFlags::DEVICE_EXTRA_INFO, has_extra_info),
        };
        self.send(lane, Message::NodeInfo(info));
    }

    /// Must not be this node's first message: the others must know the node before.
    fn send_device_info(&mut self, lane: Lane) {
        let info = NodeInfo {
            node: NodeId::NONE,
            votes: self.votes.device,
            expected_votes: 0,
            flags: NodeFlags::default(),
        };
        self.send(lane, Message::NodeInfo(info));
    }

    fn send_reconfigure(&mut self, node: NodeId, parameter: Parameter, value: u32) {
        let message = Message::Reconfigure {
            node,
            value,
            parameter,
        };
        self.send(Lane::Ordinary, message);
    }

    fn log(&mut self, log: Log) {
        self.outputs.push_back(Output::Log(log));
    }
}
