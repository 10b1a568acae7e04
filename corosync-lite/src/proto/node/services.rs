//! Dispatches requests, messages and outputs of the services.

use std::time::Instant;

use super::facts::{Connection, Facts, facts};
use super::log::{Level, Log};
use super::request::{ClientEvent, Request, Response, Service};
use super::send_queues::Outgoing;
use super::surface::{Output, ShutdownReason};
use super::{Node, log_text};
use crate::proto::knet::Knet;
use crate::proto::srp::Lane;
use crate::proto::{cfg, cmap, cpg, keys, quorum};
use crate::service::ClientId;
use crate::wire::{NodeId, exec};

impl Node {
    pub(super) fn pass_request(&mut self, now: Instant, client: ClientId, request: Request) {
        let Some(connection) = self.connections.get_mut(&client) else {
            return;
        };
        connection.requests += 1;
        match request {
            Request::Cmap(request) => {
                let facts = facts!(self);
                self.cmap.handle_request(now, client, request, &facts);
            }
            Request::Cfg(request) => {
                let facts = cfg::FromConfig {
                    local: self.local,
                    config: &self.config,
                    members: &self.members,
                    links: self.transport.links(),
                    plain_addresses: self.transport.plain_addresses(),
                    shutdown_timeout_ms: self.cmap.shutdown_timeout_ms(),
                };
                self.cfg.handle_request(now, client, request, &facts);
            }
            Request::Cpg(request) => self.cpg.handle_request(client, request),
            Request::Quorum(request) => self.quorum.handle_quorum_request(client, request),
            Request::Votequorum(request) => {
                self.quorum.handle_votequorum_request(now, client, request);
            }
        }
    }

    pub(super) fn forget_client(&mut self, client: ClientId) {
        for (key, _) in self.tracked_values(client) {
            self.cmap.update(|map| map.remove_statistic(&key));
        }
        let Some(connection) = self.connections.remove(&client) else {
            return;
        };
        self.closed += 1;
        match connection.service {
            Service::Cmap => self.cmap.client_gone(client),
            Service::Cfg => self.cfg.client_gone(client),
            Service::Cpg => self.cpg.client_gone(client),
            Service::Quorum | Service::Votequorum => self.quorum.client_gone(client),
        }
    }

    pub(super) fn forget_clients_of(&mut self, service: Service) {
        let of_service = |(id, connection): (&ClientId, &Connection)| {
            (connection.service == service).then_some(*id)
        };
        let clients: Vec<_> = self.connections.iter().filter_map(of_service).collect();
        for client in clients {
            self.forget_client(client);
        }
    }

    /// Dispatches a message that arrived in the total order.
    pub(super) fn pass_message(&mut self, sender: NodeId, message: exec::Message) {
        let (service, function) = message.number();
        self.traffic.received(service, function);
        if matches!(message, exec::Message::Votequorum(_)) {
            // pmxcfs tracks these. The other counters change too often, and are written only when they are read.
            self.cmap
                .update(|map| keys::put_received(map, &self.traffic, service, function));
        }
        match message {
            exec::Message::Cmap(message) => self.cmap.handle_message(sender, &message),
            exec::Message::Cfg(message) => self.cfg.handle_message(sender, &message),
            exec::Message::Cpg(message) => self.cpg.handle_message(sender, message),
            exec::Message::Votequorum(message) => self.quorum.handle_message(sender, message),
        }
    }

    fn mcast(&mut self, lane: Lane, message: exec::Message) {
        let (service, function) = message.number();
        self.traffic.sent(service, function);
        self.queues.push(lane, Outgoing::Executive(message));
    }

    fn respond(&mut self, client: ClientId, response: Response) {
        if let Some(connection) = self.connections.get_mut(&client) {
            connection.responses += 1;
            self.outputs.push_back(Output::Respond(client, response));
        }
    }

    fn notify(&mut self, client: ClientId, event: ClientEvent) {
        if let Some(connection) = self.connections.get_mut(&client) {
            connection.events += 1;
            self.outputs.push_back(Output::Event(client, event));
        }
    }

    pub(super) fn log_line(&mut self, (level, text): (Level, String)) {
        self.log(Log::Service { level, text });
    }

    /// Executes the services' outputs. They can trigger each other, so repeats until none are left.
    pub(super) fn drain_services(&mut self, now: Instant) {
        loop {
            if let Some(output) = self.cpg.poll_output() {
                self.handle_cpg(output);
            } else if let Some(output) = self.quorum.poll_output() {
                self.handle_quorum(output);
            } else if let Some(output) = self.cmap.poll_output() {
                self.handle_cmap(now, output);
            } else if let Some(output) = self.cfg.poll_output() {
                self.handle_cfg(now, output);
            } else {
                break;
            }
        }
    }

    fn handle_cpg(&mut self, output: cpg::Output) {
        match output {
            cpg::Output::Mcast { lane, message } => self.mcast(lane, exec::Message::Cpg(message)),
            cpg::Output::Respond(client, response) => {
                self.respond(client, Response::Cpg(response));
            }
            cpg::Output::Event(client, event) => self.notify(client, ClientEvent::Cpg(event)),
            cpg::Output::Log(log) => self.log_line(log_text::of_cpg(&log)),
        }
    }

    fn handle_quorum(&mut self, output: quorum::Output) {
        match output {
            quorum::Output::Mcast { lane, message } => {
                self.mcast(lane, exec::Message::Votequorum(message));
            }
            quorum::Output::RespondQuorum(client, response) => {
                self.respond(client, Response::Quorum(response));
            }
            quorum::Output::RespondVotequorum(client, response) => {
                self.respond(client, Response::Votequorum(response));
            }
            quorum::Output::EventQuorum(client, event) => {
                self.notify(client, ClientEvent::Quorum(event));
            }
            quorum::Output::EventVotequorum(client, event) => {
                self.notify(client, ClientEvent::Votequorum(event));
            }
            // Process groups work without quorum; their users check it themselves.
            quorum::Output::Quorate { .. } => {}
            quorum::Output::Track(votes) => {
                self.outputs.push_back(Output::PersistExpectedVotes(votes));
            }
            quorum::Output::Key(key, value) => self.cmap.update(|map| map.set(key, value)),
            quorum::Output::Log(log) => {
                if let quorum::Log::Changed(status) = &log {
                    self.log(Log::Quorate(status.quorate));
                }
                self.log_line(log_text::of_quorum(&log));
            }
        }
    }

    fn handle_cmap(&mut self, now: Instant, output: cmap::Output) {
        match output {
            cmap::Output::Mcast { lane, message } => {
                self.mcast(lane, exec::Message::Cmap(message));
            }
            cmap::Output::Respond(client, response) => {
                self.respond(client, Response::Cmap(response));
            }
            cmap::Output::Event(client, event) => self.notify(client, ClientEvent::Cmap(event)),
            cmap::Output::Reconfigure(reload) => self.apply(now, &reload.plan, false),
            cmap::Output::CancelWaitForAll => self.quorum.cancel_wait_for_all(),
            cmap::Output::ForceGather => self.srp.gather(now),
            cmap::Output::DumpState => {
                let text = log_text::of_state(self);
                self.log_line((Level::Info, text));
            }
            cmap::Output::DumpFlightData => {
                let text = "there is no flight recorder: the journal has the log".to_owned();
                self.log_line((Level::Info, text));
            }
            cmap::Output::ClearStatistics(which) => self.clear_statistics(now, which),
            cmap::Output::Stop { own, highest } => {
                let reason = ShutdownReason::OutdatedConfig { own, highest };
                self.outputs.push_back(Output::Shutdown(reason));
            }
            cmap::Output::Log(log) => self.log_line(log_text::of_cmap(&log)),
        }
    }

    fn handle_cfg(&mut self, now: Instant, output: cfg::Output) {
        match output {
            cfg::Output::Mcast { lane, message } => self.mcast(lane, exec::Message::Cfg(message)),
            cfg::Output::Respond(client, response) => {
                self.respond(client, Response::Cfg(response));
            }
            cfg::Output::Event(client, event) => self.notify(client, ClientEvent::Cfg(event)),
            cfg::Output::Reload => {
                self.defer_messages(now);
                self.read_file();
            }
            cfg::Output::ReopenLogs => self.outputs.push_back(Output::ReopenLogs),
            // Members that lack a message may lack the new keys, too.
            cfg::Output::FollowKeys if self.transport.knet().is_some_and(Knet::is_behind) => {
                self.srp.repeat_now()
            }
            cfg::Output::FollowKeys => {}
            cfg::Output::Shutdown => {
                let reason = ShutdownReason::Requested;
                self.outputs.push_back(Output::Shutdown(reason));
            }
            cfg::Output::Killed { by, reason } => {
                let reason = ShutdownReason::Killed { by, reason };
                self.outputs.push_back(Output::Shutdown(reason));
            }
            cfg::Output::Log(log) => self.log_line(log_text::of_cfg(&log)),
        }
    }

    fn clear_statistics(&mut self, now: Instant, which: cmap::Counters) {
        use cmap::Counters::{self, All, Ipc, Schedmiss, Totem};
        if let (All | Counters::Knet, Some(knet)) = (which, self.transport.knet_mut()) {
            knet.clear_stats();
        }
        if matches!(which, All | Totem) {
            self.srp.clear_stats();
        }
        if matches!(which, All | Ipc) {
            self.closed = 0;
            self.connections.values_mut().for_each(Connection::clear);
        }
        if matches!(which, All | Schedmiss) {
            self.pauses.clear();
            self.cmap.count(now, &facts!(self));
        }
    }
}
