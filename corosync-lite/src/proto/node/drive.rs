//! Moves the outputs of transport, ring and barrier to their destinations until none are left.

use std::collections::BTreeSet;
use std::time::Instant;

use bytes::Bytes;

use super::log::Log;
use super::request::Service;
use super::send_queues::Outgoing;
use super::surface::{Flow, Output};
use super::{Node, log_text, number};
use crate::proto::quorum::Part;
use crate::proto::srp::{self, Lane, Phase};
use crate::proto::sync;
use crate::proto::{keys, knet};
use crate::wire::exec::service;
use crate::wire::pg::{Frame, Group, Message};
use crate::wire::srp::{self as wire, ENCAPSULATED_NOT, Mcast, is_orf_token};
use crate::wire::{NodeId, RingId, exec};

impl Node {
    /// Processes all outputs; called at the end of each input.
    pub(super) fn settle(&mut self, now: Instant) {
        self.change_keys(now);
        loop {
            self.drain_ring(now);
            self.drain_services(now);
            if self.sync.is_processing() && !self.quorum.sync_is_held() {
                self.sync.processed();
                self.drain_sync(now);
            }
            self.queues.pump(now, &mut self.srp);
            let has_news = self.drain_ring(now);
            match self.deferred.next(&mut self.transport) {
                Some(event) => self.handle_transport_event(now, event),
                None if has_news || self.goodbye(now) => {}
                None => break,
            }
        }
        self.control_flow();
    }

    fn handle_transport_event(&mut self, now: Instant, event: knet::Event) {
        match event {
            knet::Event::Deliver { from, payload, .. } if is_orf_token(&payload) => {
                let result = self.handle_token(now, &payload);
                self.note_result(now, from, result);
            }
            knet::Event::Deliver {
                payload,
                is_joined: true,
                ..
            } if self.is_damaged(&payload) => self.malformed += 1,
            knet::Event::Deliver { from, payload, .. } => {
                let result = self.srp.handle_datagram(now, &payload);
                self.note_result(now, from, result);
            }
            knet::Event::LinkUp { host: node, link } => self.log(Log::LinkUp { node, link }),
            knet::Event::LinkDown {
                host: node,
                link,
                reason,
            } => {
                self.egress.forget_link(node, link);
                self.log(Log::LinkDown { node, link, reason });
            }
            knet::Event::PathNarrowed {
                host: node,
                link,
                from,
                to,
            } => self.log(Log::PathNarrowed {
                node,
                link,
                from,
                to,
            }),
            knet::Event::PathKept { host, path } => {
                self.log_line(log_text::of_kept_path(host, path))
            }
            knet::Event::PathClosed { host, path } => self.path_closed(now, host, path),
            // Nodes request missing messages while the token circulates, not while it is held.
            knet::Event::SmallerPackets => self.srp.wake(now),
            knet::Event::HostUp(node) => {
                self.log(Log::NodeReachable(node));
                self.srp.handle_reachable(now, node);
                self.drain_ring(now);
            }
            knet::Event::HostDown(node) => {
                self.log(Log::NodeUnreachable(node));
                self.srp.forget_unreachable(node);
            }
            knet::Event::HostRestarted(node) => {
                self.srp.forget_unreachable(node);
                self.unreadable.forget(node);
            }
            knet::Event::NextKeysUsed(_) => self.srp.repeat(),
        }
    }

    /// Notes why the ring has dropped a message, which it has counted already.
    fn note_result(&mut self, now: Instant, from: NodeId, result: Result<(), srp::Discard>) {
        let why = match result {
            Err(srp::Discard::Malformed) => "their format is unknown",
            Err(srp::Discard::ByteOrder) => "it has another byte order",
            _ => return,
        };
        self.note_unreadable(now, from, why);
    }

    /// Whether to ignore a message joined from fragments, so that it is requested again. If it comes
    /// twice, this is how it was sent.
    fn is_damaged(&mut self, payload: &Bytes) -> bool {
        let Ok(wire::Message::Mcast(mcast)) = wire::Message::decode(payload) else {
            return false;
        };
        let message = (mcast.ring, mcast.seq);
        !is_whole(&mcast) && self.ignored.replace(message) != Some(message)
    }

    fn handle_token(&mut self, now: Instant, token: &Bytes) -> Result<(), srp::Discard> {
        let path = self.transport.path(self.egress.waiting());
        self.srp.set_path(path);
        self.queues.flush(now, &mut self.srp);
        let resent = self.srp.stats().messages_resent;
        self.srp.handle_datagram(now, token)?;
        self.note_progress();
        self.note_token(now);
        if self.srp.stats().messages_resent != resent
            && let Some(knet) = self.transport.knet_mut()
        {
            knet.handle_loss(now);
        }
        let is_alone = self.members.len() <= 1;
        let window = self.srp.quota().filter(|_| !is_alone);
        self.egress.begin_visit(window, path.copies);
        if !is_alone && self.egress.waiting() > 0 {
            // They leave when the token returns, so an idle ring must not hold it.
            self.srp.wake(now);
        }
        Ok(())
    }

    /// Returns whether there were events.
    fn drain_ring(&mut self, now: Instant) -> bool {
        let mut has_news = false;
        while let Some(output) = self.srp.poll_output() {
            match output {
                srp::Output::Persist(seq) => self.urgent.push_back(Output::PersistRing(seq)),
                srp::Output::Transmit(transmit) => {
                    self.transport.send(now, transmit.to, &transmit.datagram);
                }
                srp::Output::Event(event) => {
                    has_news = true;
                    self.handle_ring_event(now, event);
                }
            }
        }
        if let Some(news) = self.srp.take_back_off_news() {
            self.log_line(log_text::of_back_off(&news));
        }
        has_news
    }

    fn handle_ring_event(&mut self, now: Instant, event: srp::Event) {
        match event {
            srp::Event::Deliver(delivered) => self.deliver(now, &delivered),
            srp::Event::Transitional { members, left, .. } => {
                left.iter().for_each(|node| self.assembler.forget(*node));
                self.sync.handle_transitional(&members);
                self.drain_sync(now);
            }
            srp::Event::Regular {
                ring,
                members,
                joined,
            } => self.change_configuration(now, ring, &members, joined),
            srp::Event::State {
                phase,
                ring,
                reason,
            } => {
                if !matches!(phase, Phase::Operational | Phase::Recovery) {
                    self.egress.forget_messages();
                }
                self.liveness.ring_changed(now);
                self.log(Log::Ring {
                    phase,
                    ring,
                    reason,
                });
            }
            srp::Event::TokenLate(after) => self.log(Log::TokenLate(after)),
            srp::Event::Repeated => self.follow_keys(now),
        }
    }

    fn change_configuration(
        &mut self,
        now: Instant,
        ring: RingId,
        members: &[NodeId],
        joined: Vec<NodeId>,
    ) {
        let members: BTreeSet<NodeId> = members.iter().copied().collect();
        let before = std::mem::replace(&mut self.members, members);
        let left: Vec<_> = before.difference(&self.members).copied().collect();
        let others = || joined.iter().filter(|node| **node != self.local);
        for node in left.iter().chain(others()) {
            self.assembler.forget(*node);
        }
        let others_joined = others().next().is_some();
        self.show_members(&before);
        let members = self.members();
        self.log(Log::Membership {
            ring,
            members: members.clone(),
            joined,
            left,
        });
        self.queues
            .change_configuration(now, &mut self.srp, others_joined);
        self.sync.handle_regular(ring, &members);
        self.drain_sync(now);
    }

    /// Updates the ring members in the configuration map.
    fn show_members(&mut self, before: &BTreeSet<NodeId>) {
        let (config, members) = (&self.config, &self.members);
        self.cmap.update(|map| {
            for node in before.difference(members) {
                keys::put_left(map, *node);
            }
            for node in members.difference(before) {
                let listed = config.nodes.iter().find(|listed| listed.id == node.0);
                let addresses = listed.map(|listed| listed.addresses.clone());
                keys::put_joined(map, *node, &addresses.unwrap_or_default());
            }
        });
    }

    fn deliver(&mut self, now: Instant, delivered: &srp::Delivered) {
        let (lane, sender) = (self.sync.lane(), delivered.sender);
        let Ok(messages) = self.assembler.handle_frame(lane, sender, &delivered.frame) else {
            self.malformed += 1;
            return;
        };
        for message in messages {
            if let Some((group, body)) = Group::split_alone(&message) {
                self.deliver_to(now, sender, &group, &body);
            } else if let Ok(message) = Message::decode(&message) {
                for group in &message.groups {
                    self.deliver_to(now, sender, group, &message.body);
                }
            } else {
                self.malformed += 1;
            }
        }
        self.drain_services(now);
    }

    fn deliver_to(&mut self, now: Instant, sender: NodeId, group: &Group, body: &Bytes) {
        match group {
            Group::Executive => match exec::Message::decode(body) {
                Ok(message) => self.pass_message(sender, message),
                // From services that this daemon does not offer.
                Err(crate::wire::DecodeError::UnknownKind(_)) => {}
                Err(_) => self.malformed += 1,
            },
            Group::Sync => match crate::wire::sync::Message::decode(body) {
                Ok(message) => {
                    // Messages of services go first, because the barrier must follow them.
                    self.drain_services(now);
                    self.sync.handle_message(sender, &message);
                    self.drain_sync(now);
                }
                Err(_) => self.malformed += 1,
            },
            Group::Other(_) => {}
        }
    }

    pub(super) fn drain_sync(&mut self, now: Instant) {
        while let Some(output) = self.sync.poll_output() {
            match output {
                sync::Output::Init {
                    ring,
                    members,
                    transitional,
                } => {
                    if self.liveness.may_be_given_up() {
                        self.quorum.handle_absence(&transitional);
                    }
                    self.cmap.sync_init(&members, &transitional, ring);
                    self.cpg.sync_init(&members, &transitional, ring);
                    self.quorum.sync_init(now, &members, &transitional, ring);
                }
                sync::Output::Process(service) => {
                    self.process(service);
                    self.drain_services(now);
                    let held = service == number(Part::Votequorum) && self.quorum.sync_is_held();
                    if !held {
                        self.sync.processed();
                    }
                }
                sync::Output::Activate(service) => self.activate(service),
                sync::Output::Abort(service) => self.abort(service),
                sync::Output::Mcast(message) => {
                    self.queues.push(Lane::Sync, Outgoing::Sync(message));
                }
                sync::Output::Done(ring) => {
                    self.srp.sync_done(now, ring);
                    self.log(Log::Synchronized(ring));
                }
            }
            self.drain_services(now);
        }
    }

    fn process(&mut self, service: u16) {
        match service {
            service::CMAP => self.cmap.sync_process(),
            service::CPG => self.cpg.sync_process(),
            service::QUORUM => self.quorum.sync_process(Part::Quorum),
            service::VOTEQUORUM => self.quorum.sync_process(Part::Votequorum),
            _ => {}
        }
    }

    fn activate(&mut self, service: u16) {
        match service {
            service::CMAP => self.cmap.sync_activate(),
            service::CPG => self.cpg.sync_activate(),
            service::QUORUM => self.quorum.sync_activate(Part::Quorum),
            service::VOTEQUORUM => self.quorum.sync_activate(Part::Votequorum),
            _ => {}
        }
    }

    fn abort(&mut self, service: u16) {
        match service {
            service::CMAP => self.cmap.sync_abort(),
            service::CPG => self.cpg.sync_abort(),
            service::QUORUM | service::VOTEQUORUM => self.quorum.sync_abort(),
            _ => {}
        }
    }

    /// Leaves the ring once the last messages are out or the time is up. Returns whether it left
    /// now.
    fn goodbye(&mut self, now: Instant) -> bool {
        let Some(deadline) = self.leaving else {
            return false;
        };
        let can_send = self.srp.phase() == Phase::Operational && self.sync.is_done();
        let is_sent = self.queues.is_empty(&self.srp) && self.egress.waiting() == 0;
        if can_send && !is_sent && now < deadline {
            return false;
        }
        let changed = !self.is_stopped();
        self.srp.leave();
        self.leaving = None;
        changed
    }

    /// Pauses clients during synchronization and while the send queue is too long.
    fn control_flow(&mut self) {
        let blocked = !self.sync.is_done() || self.queues.is_full(&self.srp);
        let flow = if blocked { Flow::Blocked } else { Flow::Open };
        if flow != self.flow {
            self.flow = flow;
            let waiting = self.connections.values_mut().filter(|it| it.can_wait());
            waiting.for_each(|it| it.blocked += u64::from(blocked));
            for service in [Service::Cfg, Service::Cpg] {
                self.outputs.push_back(Output::FlowControl(service, flow));
            }
        }
    }

    pub(super) fn log(&mut self, log: Log) {
        self.outputs.push_back(Output::Log(log));
    }
}

/// Whether the lengths in a message match its own.
fn is_whole(mcast: &Mcast) -> bool {
    let is_frame = |mcast: &Mcast| {
        mcast.header.encapsulated == ENCAPSULATED_NOT && Frame::decode(&mcast.body).is_ok()
    };
    let of_old_ring = || wire::Message::decode(&mcast.body);
    is_frame(mcast) || matches!(of_old_ring(), Ok(wire::Message::Mcast(inner)) if is_frame(&inner))
}
