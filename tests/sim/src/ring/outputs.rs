//! Executes the outputs of the nodes, and shows them to the checker.

use std::net::{Ipv4Addr, SocketAddr};

use corosync_lite::{
    config::{Change, Refusal, Reload},
    proto::node::{ClientEvent, Flow, Log, Node, Output, Response, SendFailure, Service, Transmit},
    service::{ClientId, cpg, quorum},
};

use super::{
    check::Claim,
    cluster::{Machine, address, place},
    faults::Repair,
    host::Owner,
    network::{Happening, Packet},
    options::Defect,
    world::{MS, World},
};

/// Maximum number of messages that a ring may queue; more indicates a leak.
const QUEUED_MAX: usize = 20_000;
/// Size of the IP and UDP headers of a datagram.
const HEADERS: usize = 28;

impl World {
    /// Executes the pending outputs of a node.
    pub(super) fn drain(&mut self, id: u32) {
        let at = Self::at(id);
        loop {
            let host = &mut self.hosts[at];
            let Some(output) = host.node.as_mut().and_then(Node::poll_output) else {
                break;
            };
            if let Some(left) = &mut host.dies_after {
                if *left == 0 {
                    self.crash(id);
                    return;
                }
                *left -= 1;
            }
            self.carry_out(id, output);
        }
        let host = &mut self.hosts[at];
        if std::mem::take(&mut host.reload_wanted) {
            self.reload(id);
            return;
        }
        if std::mem::take(&mut host.must_stop) {
            self.note(id, format_args!("shuts down"));
            self.leave(id);
            return;
        }
        self.look_at(id);
        self.plan_wake(id);
    }

    /// Stops a daemon cleanly and schedules its restart.
    pub(super) fn leave(&mut self, id: u32) {
        self.with(id, Node::leave);
        let restart = self.now + MS * self.rng.between(100, 4000);
        let host = self.host(id);
        if let Some(node) = &host.node {
            if node.is_stopped() {
                self.crash(id);
            } else {
                let exit = Repair::Finish(id, host.lives);
                self.agenda
                    .plan(self.now + 1500 * MS, Happening::Repair(exit));
            }
        }
        let repair = Happening::Repair(Repair::Boot(id));
        self.agenda.plan(restart.max(self.now + 1600 * MS), repair);
    }

    /// Checks a node after its outputs were executed.
    fn look_at(&mut self, id: u32) {
        let host = &self.hosts[Self::at(id)];
        let Some(node) = &host.node else { return };
        if node.queued() > QUEUED_MAX {
            let text = format!("n{id} queues {} messages", node.queued());
            self.check.fail("queues are bounded", text);
        }
        let claims = self.options.defect == Some((Defect::ClaimQuorum, id));
        let quorate = node.is_quorate() || claims;
        if node.is_synchronized() && self.check.quorum(id, quorate) {
            self.journal
                .log(self.now, id, format_args!("quorate: {quorate}"));
        }
        if let Some(replicas) = &mut self.replicas {
            replicas.set_quorate(id, node.is_quorate());
        }
        // During a synchronization, the last count stands.
        let seq = host.installed_seq;
        let is_counted = |claim: &Claim| claim.seq == seq || !node.is_synchronized();
        let is_same = host
            .claim
            .as_ref()
            .map_or(!quorate, |it| quorate && is_counted(it));
        if !is_same {
            let claim = quorate.then(|| Claim {
                node: node.id(),
                seq,
                members: node.members(),
            });
            self.host(id).claim = claim;
            self.note_claims();
        }
    }

    /// Shows the checker which running nodes call themselves quorate.
    pub(super) fn note_claims(&mut self) {
        let running = self.hosts.iter().filter(|host| !host.paused);
        let claims: Vec<_> = running.filter_map(|host| host.claim.as_ref()).collect();
        let nodes = self.hosts.len();
        self.check.overlap.note(self.now, &claims, nodes);
    }

    fn plan_wake(&mut self, id: u32) {
        let (base, now) = (self.base, self.now);
        let host = &mut self.hosts[Self::at(id)];
        let Some(due) = host.node.as_ref().and_then(Node::poll_timeout) else {
            return;
        };
        let due = due.saturating_duration_since(base).as_nanos();
        let earliest = now + u64::from(!self.agenda.timers_last);
        let due = u64::try_from(due).unwrap_or(u64::MAX).max(earliest);
        if host.wake_at.is_none_or(|planned| due < planned) {
            host.wake_at = Some(due);
            self.agenda.plan(due, Happening::Wake(id));
        }
    }

    fn carry_out(&mut self, id: u32, output: Output) {
        let host = &mut self.hosts[Self::at(id)];
        if let Some(observed) = &mut host.observed {
            observed.add(output.clone());
            // The test decides whether and when these happen.
            if matches!(output, Output::Reload | Output::Shutdown(_)) {
                return;
            }
        }
        match output {
            Output::Transmit(transmit) => self.transmit(id, &transmit),
            Output::PersistRing(seq) => {
                if seq <= host.stored.ring_seq {
                    let text = format!("n{id}: {seq} after {}", host.stored.ring_seq);
                    self.check.fail("ring sequences increase", text);
                }
                host.stored.ring_seq = seq;
            }
            Output::PersistExpectedVotes(votes) => host.stored.expected_votes = Some(votes),
            Output::Respond(client, response) => self.respond(id, client, &response),
            Output::Event(client, event) => self.event(id, client, event),
            Output::FlowControl(Service::Cpg, flow) => host.is_blocked = flow == Flow::Blocked,
            Output::FlowControl(..) | Output::ReopenLogs => {}
            Output::Sockets => {
                host.sockets = host.node.as_ref().map(Node::sockets).unwrap_or_default();
            }
            Output::Reload => host.reload_wanted = true,
            Output::Shutdown(reason) => {
                host.must_stop = true;
                self.note(id, format_args!("shutdown: {reason}"));
            }
            Output::Log(log) => self.log(id, &log),
        }
    }

    fn log(&mut self, id: u32, log: &Log) {
        self.note(id, format_args!("{log}"));
        match log {
            Log::Ring { phase, .. } => self.check.phase(id, *phase),
            Log::Membership {
                ring,
                members,
                joined,
                ..
            } => {
                let host = &mut self.hosts[Self::at(id)];
                if ring.seq > host.stored.ring_seq {
                    let text = format!("n{id} is in ring {ring}");
                    self.check.fail("stored before used", text);
                }
                if ring.seq <= host.installed_seq {
                    let text = format!("n{id}: {ring} after {}", host.installed_seq);
                    self.check.fail("ring sequences increase", text);
                }
                host.installed_seq = ring.seq;
                self.check.installed(id, *ring, members, joined);
            }
            Log::Synchronized(ring) => self.check.synchronized(id, *ring),
            _ => {}
        }
    }

    fn transmit(&mut self, id: u32, transmit: &Transmit) {
        let now = self.instant();
        let host = &mut self.hosts[Self::at(id)];
        let Some(spec) = host.sockets.iter().find(|it| it.id == transmit.socket) else {
            let wanted = host.node.as_ref().map(Node::sockets).unwrap_or_default();
            if host.observed.is_some() && wanted.iter().all(|it| it.id != transmit.socket) {
                let text = format!("n{id} sends on {:?}", transmit.socket);
                self.check.fail("sockets are asked for", text);
            }
            return;
        };
        let (from, dont_fragment) = (spec.bind, spec.dont_fragment);
        let (_, link) = place(from.ip());
        let mtu = self.network.mtu;
        let exceeds = |mtu| HEADERS + transmit.datagram.len() > usize::from(mtu);
        let failure = if host.unusable.contains(&link) || !host.addresses.contains(&from.ip()) {
            Some(SendFailure::LinkUnusable)
        } else if host.is_filtered {
            Some(SendFailure::Other)
        } else if dont_fragment && mtu.is_some_and(exceeds) {
            Some(SendFailure::TooLarge { mtu })
        } else {
            None
        };
        if let (Some(failure), Some(node)) = (failure, &mut host.node) {
            node.handle_send_failure(now, transmit, failure);
            if host.has_rejected {
                node.handle_rejecting_firewall(now);
            }
            return;
        }
        let sent = self.network.leave(self.now, from, transmit.datagram.len());
        let sent = match (sent, &mut host.node) {
            (Ok(sent), _) => sent,
            (Err(true), Some(node)) => {
                node.handle_no_room(now, vec![transmit.clone()]);
                return;
            }
            (Err(_), _) => return,
        };
        let to_all = transmit.to.ip().is_multicast() || transmit.to.ip() == Ipv4Addr::BROADCAST;
        let receivers: Vec<SocketAddr> = if to_all {
            let others = (1..=self.options.nodes).filter(|other| *other != id);
            let port = transmit.to.port();
            others
                .map(|other| SocketAddr::new(address(other, link), port))
                .collect()
        } else {
            vec![transmit.to]
        };
        for to in receivers {
            let packet = Packet {
                from,
                to,
                to_all,
                datagram: transmit.datagram.clone(),
            };
            self.network
                .send(sent, packet, &mut self.rng, &mut self.agenda);
        }
    }

    /// Reloads the configuration file of a node.
    pub(super) fn reload(&mut self, id: u32) {
        let host = self.host(id);
        let Some(running) = host.node.as_ref().map(|node| node.config().clone()) else {
            return;
        };
        let result = Reload::of_file(&running, host.file.text().as_bytes(), [], &Machine(id));
        let version = host.file.version;
        let is_move = |change: &Change| matches!(change, Change::AddressChanged { .. });
        let result = result.and_then(|reload| {
            match self.options.corosync.contains(&id) && reload.plan.changes.iter().any(is_move) {
                true => Err(Refusal::Unreadable(
                    "Corosync changes no address".to_owned(),
                )),
                false => Ok(reload),
            }
        });
        self.note(id, format_args!("loads configuration {version}"));
        self.with(id, |node, now| match &result {
            Ok(reload) => node.reload(now, reload),
            Err(refusal) => node.reload_failed(now, refusal),
        });
    }

    fn respond(&mut self, id: u32, client: ClientId, response: &Response) {
        let owner = self.hosts[Self::at(id)].owners.get(&client).copied();
        self.journal.mix((self.now, id, client));
        if let (Some(owner), Response::Cpg(response)) = (owner, response) {
            self.responded(id, owner, response);
        }
    }

    fn event(&mut self, id: u32, client: ClientId, event: ClientEvent) {
        let owner = self.hosts[Self::at(id)].owners.get(&client).copied();
        match event {
            ClientEvent::Cpg(event) => {
                if self.options.defect.is_some_and(|(_, at)| at == id) {
                    self.spoil(id, client, owner, event);
                } else {
                    self.cpg_event(id, client, owner, event);
                }
            }
            ClientEvent::Quorum(quorum::Event::Quorum { quorate, .. }) => {
                self.journal.mix((self.now, id, quorate));
            }
            _ => {}
        }
    }

    pub(super) fn cpg_event(
        &mut self,
        id: u32,
        client: ClientId,
        owner: Option<Owner>,
        event: cpg::Event,
    ) {
        if let cpg::Event::Deliver {
            nodeid, pid, data, ..
        } = &event
        {
            self.journal.mix((self.now, id, nodeid, pid, data.len()));
        } else if let cpg::Event::Confchg { members, .. } = &event {
            let members: Vec<_> = members.iter().map(|it| (it.nodeid, it.pid)).collect();
            let number = client.0;
            self.note(id, format_args!("client {number} members {members:?}"));
        }
        self.check.event(id, client, &event);
        if let Some(owner) = owner {
            self.told(id, owner, event);
        }
    }
}
