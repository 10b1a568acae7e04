//! Client connections of the local services.
//!
//! Invariant: the node knows exactly the clients in the table, each under a number that is never
//! reused.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::time::Instant;

use nix::sys::resource::{Resource, getrlimit};

use crate::config::votes::PROVIDER;
use crate::proto::node::{Credentials, Flow, Node, Request, Service};
use crate::qb::{
    self, CloseReason, ConnectionId, Event, FlowControl, SendError, Server, ServiceId, Stranger,
};
use crate::service::{ClientId, Message, Status, cmap, cpg};

use super::buffers::{Buffers, Outcome};

/// The daemon has no membership yet; clients retry.
const NOT_READY: i32 = -11;
/// Where libcpg creates its shared buffers.
const SHARED_MEMORY: &str = "/dev/shm";
/// ID of the response to a message sent from such a buffer.
const MCAST: i32 = 2;

/// The kind of event that was handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Taken {
    /// There was no event.
    Nothing,
    /// A client wrote keys of the configuration map.
    Keys,
    /// Any other event.
    Other,
}

/// Names the holder of a socket that is in use.
fn explained(error: io::Error, service: &str) -> io::Error {
    if error.kind() != io::ErrorKind::AddrInUse {
        return error;
    }
    if let Some(stranger) = Stranger::holding(service) {
        return io::Error::other(stranger);
    }
    let text = format!(
        "the service '{service}' is offered by another program in this network namespace: is another \
         Corosync running?"
    );
    io::Error::new(io::ErrorKind::AddrInUse, text)
}

#[derive(Debug)]
pub(super) struct Clients {
    server: Server,
    services: Vec<(ServiceId, Service)>,
    table: BTreeMap<ClientId, (ConnectionId, Service)>,
    buffers: Buffers,
    is_open: bool,
}

impl Clients {
    /// Offers the node's services.
    ///
    /// # Errors
    /// `AddrInUse` if another daemon in this network namespace offers them; another error for a [`Stranger`].
    pub(super) fn new(mut server: Server, node: &Node) -> io::Result<Self> {
        let provider = node.config().quorum.provider.as_deref();
        let offered =
            |service: &Service| *service != Service::Votequorum || provider == Some(PROVIDER);
        let mut services = Vec::new();
        for service in Service::ALL.into_iter().filter(offered) {
            let name = service.name();
            let id = server
                .listen(name)
                .map_err(|error| explained(error, name))?;
            services.push((id, service));
        }
        Ok(Self {
            server,
            services,
            table: BTreeMap::new(),
            buffers: Buffers::new(Path::new(SHARED_MEMORY), descriptors()),
            is_open: false,
        })
    }

    /// Starts to accept clients.
    pub(super) fn open(&mut self) {
        self.is_open = true;
    }

    pub(super) fn count(&self) -> usize {
        self.table.len()
    }

    pub(super) fn process(&mut self, now: Instant) -> io::Result<()> {
        self.server.process(now)
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.server.poll_timeout()
    }

    pub(super) fn has_pending(&self) -> bool {
        self.server.has_pending()
    }

    /// Handles the next client event.
    pub(super) fn take_event(&mut self, node: &mut Node, now: Instant) -> Taken {
        let Some(event) = self.server.poll_event() else {
            return Taken::Nothing;
        };
        match event {
            Event::Hello {
                connection,
                service,
                credentials,
            } => {
                if let Some(service) = self.service(service) {
                    self.admit(node, now, connection, service, credentials);
                }
            }
            Event::Request {
                connection,
                request,
                ..
            } => {
                return self.handle_request(node, now, connection, &request);
            }
            Event::Closed {
                connection, reason, ..
            } => {
                let client = ClientId(connection.number());
                if let Some((_, service)) = self.table.remove(&client) {
                    log_close(service, reason);
                    self.buffers.client_gone(client);
                    node.client_gone(now, client);
                }
            }
        }
        Taken::Other
    }

    pub(super) fn respond(&mut self, client: ClientId, message: &Message) {
        if let Some((connection, service)) = self.table.get(&client).copied() {
            let (id, error) = (message.id, message.status.0);
            let sent = self.server.respond(connection, id, error, &message.parts());
            self.check(connection, service, sent);
        }
    }

    pub(super) fn notify(&mut self, client: ClientId, message: &Message) {
        if let Some((connection, service)) = self.table.get(&client).copied() {
            let (id, error) = (message.id, message.status.0);
            let sent = self.server.notify(connection, id, error, &message.parts());
            self.check(connection, service, sent);
        }
    }

    /// Wakes the clients that were sent events.
    pub(super) fn ring(&mut self) {
        self.server.ring();
    }

    pub(super) fn set_flow(&mut self, service: Service, flow: Flow) {
        let flow = match flow {
            Flow::Open => FlowControl::Free,
            Flow::Blocked => FlowControl::Soft,
        };
        if let Some((id, _)) = self.services.iter().find(|(_, other)| *other == service) {
            self.server.set_flow_control(*id, flow);
        }
    }

    fn service(&self, id: ServiceId) -> Option<Service> {
        let mut services = self.services.iter();
        services
            .find(|(other, _)| *other == id)
            .map(|(_, service)| *service)
    }

    fn admit(
        &mut self,
        node: &mut Node,
        now: Instant,
        connection: ConnectionId,
        service: Service,
        who: qb::Credentials,
    ) {
        let name = service.name();
        if !self.is_open {
            tracing::debug!(
                target: "QB",
                "Denied connection of process {} to '{name}', corosync is not ready",
                who.pid
            );
            return self.server.refuse(connection, NOT_READY);
        }
        let client = ClientId(connection.number());
        let credentials = Credentials {
            pid: who.pid,
            uid: who.uid,
            gid: who.gid,
        };
        if let Err(refusal) = node.client_connected(now, client, service, credentials) {
            tracing::warn!(
                target: "QB",
                "Denied connection of process {} to '{name}': {refusal}",
                who.pid
            );
            return self.server.refuse(connection, refusal.errno());
        }
        node.name_client(client, &process_name(who.pid));
        // The node already knows the client, so if this fails, the close event must reach it too.
        self.table.insert(client, (connection, service));
        if let Err(error) = self.server.accept(connection) {
            tracing::debug!(target: "QB", "cannot accept process {}: {error}", who.pid);
        }
    }

    fn handle_request(
        &mut self,
        node: &mut Node,
        now: Instant,
        connection: ConnectionId,
        request: &qb::Request,
    ) -> Taken {
        let client = ClientId(connection.number());
        let Some((_, service)) = self.table.get(&client).copied() else {
            return Taken::Other;
        };
        if service == Service::Cpg && self.handle_buffer(node, now, connection, request) {
            return Taken::Other;
        }
        match Request::decode(service, &request.message) {
            Ok(request) => {
                if service == Service::Cmap && node.looks_at_statistics(client) {
                    self.count_waiting(node);
                }
                let writes = matches!(
                    request,
                    Request::Cmap(cmap::Request::Set { .. } | cmap::Request::Delete { .. })
                );
                node.handle_request(now, client, request);
                if writes {
                    return Taken::Keys;
                }
            }
            Err(error) => {
                let (id, name) = (request.id, service.name());
                tracing::debug!(target: "QB", "request {id} to '{name}' rejected: {error}");
                node.note_invalid(client);
                if service.is_answered(id) {
                    self.respond(client, &Message::rejected(error));
                }
            }
        }
        Taken::Other
    }

    /// Handles requests for shared buffers. Returns true if it was one.
    fn handle_buffer(
        &mut self,
        node: &mut Node,
        now: Instant,
        connection: ConnectionId,
        request: &qb::Request,
    ) -> bool {
        let client = ClientId(connection.number());
        let Some(who) = self.server.credentials(connection) else {
            return false;
        };
        let traffic = self.server.traffic(connection);
        let is_behind = traffic.is_some_and(|traffic| traffic.is_behind);
        let outcome = self
            .buffers
            .handle(client, who.uid, request.id, &request.message);
        let answer = match outcome {
            Outcome::NotMine => return false,
            Outcome::Done(status) => Message::plain(0, status),
            Outcome::Send(message) => match Request::decode(Service::Cpg, &message) {
                Ok(Request::Cpg(cpg::Request::Mcast { data, .. }))
                    if data.len() > cpg::MESSAGE_MAX =>
                {
                    Message::plain(MCAST, Status::TOO_BIG)
                }
                // The client library ignores flow control for these.
                Ok(Request::Cpg(cpg::Request::Mcast { .. })) if is_behind => {
                    Message::plain(MCAST, Status::TRY_AGAIN)
                }
                Ok(Request::Cpg(send @ cpg::Request::Mcast { .. })) => {
                    let is_member = node.groups().can_send(client);
                    node.handle_request(now, client, Request::Cpg(send));
                    let status = if is_member {
                        Status::OK
                    } else {
                        Status::NOT_EXIST
                    };
                    Message::plain(MCAST, status)
                }
                _ => Message::plain(MCAST, Status::INVALID_PARAM),
            },
        };
        self.respond(client, &answer);
        true
    }

    /// Updates the node's counters from the connections.
    fn count_waiting(&self, node: &mut Node) {
        for (client, (connection, _)) in &self.table {
            if let Some(traffic) = self.server.traffic(*connection) {
                node.note_queue(*client, traffic.queued);
            }
        }
    }

    fn check(&mut self, connection: ConnectionId, service: Service, sent: Result<(), SendError>) {
        match sent {
            // A closed connection is reported by an event.
            Ok(()) | Err(SendError::Closed) => {}
            Err(error @ SendError::TooLong { .. }) => {
                tracing::warn!(
                    target: "QB",
                    "client of '{}' is disconnected: {error}",
                    service.name()
                );
                self.server.close(connection);
            }
        }
    }
}

/// Maximum number of descriptors of this process.
fn descriptors() -> usize {
    let granted = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(granted, _)| granted);
    usize::try_from(granted).unwrap_or(usize::MAX)
}

/// The process name as shown by tools; empty if the process has exited or is hidden.
fn process_name(pid: i32) -> String {
    let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    name.trim_end().to_owned()
}

/// Most clients simply exit; only forced disconnects, and clients for which there was no memory or
/// descriptor, are worth a log line.
fn log_close(service: Service, reason: CloseReason) {
    let name = service.name();
    if matches!(
        reason,
        CloseReason::EventOverrun
            | CloseReason::ResponseOverrun
            | CloseReason::BadMemory
            | CloseReason::Refused(_)
    ) {
        tracing::warn!(target: "QB", "client of '{name}' was disconnected: {reason}");
    } else {
        tracing::debug!(target: "QB", "client of '{name}': {reason}");
    }
}

impl AsFd for Clients {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.server.as_fd()
    }
}
