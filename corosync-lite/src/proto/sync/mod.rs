//! The synchronization barrier after each new membership: each service in turn sends its state to
//! all members, and is activated when all have done so.
//!
//! | step | message | ends when |
//! |---|---|---|
//! | building | `build` with the services of this node | all members have sent theirs |
//! | each service of any member | its own messages, then `barrier` | all members have sent theirs |
//!
//! Messages are totally ordered, so when a service's last barrier is delivered, all its messages
//! have been delivered at every member.
//!
//! Invariants: services are activated in ascending order, each once per membership, at the same
//! point in the total order on all members; when a newer configuration arrives, services that were
//! initialized for the current one but not activated are aborted; messages of other rings are
//! ignored.
//!
//! The wire format does not contain the lane in which a message was sent. It follows from the
//! order: after the last barrier there are no more messages of the sync lane. So barriers are
//! counted to the end, even if the phase was aborted and messages of the old ring still arrive.

#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};

use super::srp::Lane;
use crate::wire::sync::{MAX_SERVICES, Message};
use crate::wire::{NodeId, RingId};

/// An action for the caller; actions are in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// A membership was installed: initialize all services of this node.
    Init {
        /// Its ring.
        ring: RingId,
        /// Its members, in ascending order.
        members: Vec<NodeId>,
        /// Members that moved with this node from the previous configuration.
        transitional: Vec<NodeId>,
    },
    /// Make this service send its messages in the sync lane, then call `Sync::processed`.
    Process(u16),
    /// All members have sent this service's messages: activate it.
    Activate(u16),
    /// A newer configuration replaces this one: abort this service.
    Abort(u16),
    /// Multicast in the sync lane, to the group [`crate::wire::pg::Group::Sync`].
    Mcast(Message),
    /// All services are synchronized.
    Done(RingId),
}

/// The barrier; see the module documentation.
#[derive(Debug)]
pub struct Sync {
    /// Participating services of this node, in ascending order.
    services: Vec<u16>,
    ring: RingId,
    members: BTreeSet<NodeId>,
    transitional: Vec<NodeId>,
    state: State,
    /// Services of this node that were initialized but not activated yet.
    waiting: BTreeSet<u16>,
    /// The phase was aborted; barriers are only counted.
    given_up: bool,
    /// A service of this node must still send messages before the barrier.
    processing: bool,
    /// Members whose message of the current step has arrived.
    heard: BTreeSet<NodeId>,
    outputs: VecDeque<Output>,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    /// Before the first configuration.
    New,
    /// Waiting for `build` messages.
    Building {
        /// Services of the members whose message has arrived.
        services: BTreeSet<u32>,
    },
    /// Waiting for barriers of the first of these services.
    Running {
        /// Remaining services.
        left: VecDeque<u32>,
    },
    /// All services are synchronized.
    Done,
}

impl Sync {
    /// Creates the barrier for `services` of this node.
    #[must_use]
    pub(crate) fn new(mut services: Vec<u16>) -> Self {
        services.sort_unstable();
        services.dedup();
        Self {
            services,
            ring: RingId::default(),
            members: BTreeSet::new(),
            transitional: Vec::new(),
            state: State::New,
            waiting: BTreeSet::new(),
            given_up: false,
            processing: false,
            heard: BTreeSet::new(),
            outputs: VecDeque::new(),
        }
    }

    /// A transitional configuration was installed: the current phase cannot complete.
    pub(crate) fn handle_transitional(&mut self, members: &[NodeId]) {
        self.transitional = members.to_vec();
        self.given_up = true;
        self.processing = false;
        for service in std::mem::take(&mut self.waiting) {
            self.outputs.push_back(Output::Abort(service));
        }
    }

    /// A regular configuration was installed.
    pub(crate) fn handle_regular(&mut self, ring: RingId, members: &[NodeId]) {
        // Without a preceding transitional configuration, no other member moved with this node.
        let mut transitional = std::mem::take(&mut self.transitional);
        if !self.given_up {
            self.handle_transitional(&[]);
        }
        self.ring = ring;
        self.members = members.iter().copied().collect();
        self.given_up = false;
        self.heard.clear();
        self.state = State::Building {
            services: BTreeSet::new(),
        };
        self.waiting = self.services.iter().copied().collect();
        transitional.retain(|node| self.members.contains(node));
        let services = self.services.iter().copied().map(u32::from).collect();
        self.outputs.push_back(Output::Init {
            ring,
            members: self.members.iter().copied().collect(),
            transitional,
        });
        self.outputs
            .push_back(Output::Mcast(Message::Build { ring, services }));
    }

    /// Handles a message, including this node's own.
    pub(crate) fn handle_message(&mut self, sender: NodeId, message: &Message) {
        let (Message::Build { ring, .. } | Message::Barrier { ring }) = message;
        if *ring != self.ring || !self.members.contains(&sender) {
            return;
        }
        match (message, &mut self.state) {
            (Message::Build { services, .. }, State::Building { services: all }) => {
                all.extend(services);
                self.heard.insert(sender);
                if self.all_heard() {
                    let State::Building { services } =
                        std::mem::replace(&mut self.state, State::Done)
                    else {
                        return;
                    };
                    let left = services.into_iter().take(MAX_SERVICES).collect();
                    self.state = State::Running { left };
                    self.begin_service();
                }
            }
            (Message::Barrier { .. }, State::Running { left }) => {
                self.heard.insert(sender);
                let service = left.front().copied();
                if self.all_heard() {
                    self.end_service(service);
                }
            }
            _ => {}
        }
    }

    fn all_heard(&self) -> bool {
        self.heard.len() == self.members.len()
    }

    fn begin_service(&mut self) {
        self.heard.clear();
        let State::Running { left } = &self.state else {
            return;
        };
        let Some(service) = left.front().copied() else {
            self.state = State::Done;
            if !self.given_up {
                self.outputs.push_back(Output::Done(self.ring));
            }
            return;
        };
        if self.given_up {
            return;
        }
        self.processing = true;
        match self.own(service) {
            Some(own) => self.outputs.push_back(Output::Process(own)),
            None => self.processed(),
        }
    }

    /// The service named in [`Output::Process`] has sent all its messages.
    pub(crate) fn processed(&mut self) {
        if std::mem::take(&mut self.processing) {
            let ring = self.ring;
            self.outputs
                .push_back(Output::Mcast(Message::Barrier { ring }));
        }
    }

    /// Whether the caller must still call [`Sync::processed`].
    #[must_use]
    pub(crate) fn is_processing(&self) -> bool {
        self.processing
    }

    fn end_service(&mut self, service: Option<u32>) {
        if let Some(own) = service.and_then(|service| self.own(service))
            && self.waiting.remove(&own)
        {
            self.outputs.push_back(Output::Activate(own));
        }
        if let State::Running { left } = &mut self.state {
            left.pop_front();
        }
        self.begin_service();
    }

    fn own(&self, service: u32) -> Option<u16> {
        let service = u16::try_from(service).ok()?;
        self.services.contains(&service).then_some(service)
    }

    /// The lane in which the messages delivered now were sent.
    #[must_use]
    pub(crate) fn lane(&self) -> Lane {
        match self.state {
            State::Done => Lane::Ordinary,
            _ => Lane::Sync,
        }
    }

    /// Whether all services are synchronized and no newer configuration is coming.
    #[must_use]
    pub(crate) fn is_done(&self) -> bool {
        self.state == State::Done && !self.given_up
    }

    /// The next action.
    #[must_use]
    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }
}
