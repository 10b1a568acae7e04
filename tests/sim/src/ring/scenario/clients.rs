//! The clients of a scenario: their requests, and what they have received.

use bytes::Bytes;
use corosync_lite::{
    proto::node::{ClientEvent, Request, Response, Service},
    service::{ClientId, cpg},
};

use super::Scenario;
use crate::ring::{host::Owner, workload::group};

/// A member of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// Its node.
    pub id: u32,
    client: ClientId,
}

impl Scenario {
    /// Connects a client to a service.
    pub fn connect(&mut self, id: u32, service: Service) -> ClientId {
        let client = self.world.connect(id, service, Owner::Passerby);
        self.check();
        client.expect("the daemon runs")
    }

    /// Sends a request.
    pub fn request(&mut self, id: u32, client: ClientId, request: Request) {
        self.with(id, |node, now| node.handle_request(now, client, request));
    }

    /// Sends a request and waits for the response.
    pub fn ask(&mut self, id: u32, client: ClientId, request: Request) -> Response {
        self.request(id, client, request);
        let position = |scenario: &Self| {
            let mut responses = scenario.observed(id).responses.iter();
            responses.position(|(to, _)| *to == client)
        };
        self.wait("response", |scenario| position(scenario).is_some());
        let at = position(self).expect("it has arrived");
        self.observed_mut(id).responses.remove(at).1
    }

    /// Creates a process that joins the first group.
    pub fn join(&mut self, id: u32) -> Process {
        self.join_group(id, 0)
    }

    /// Creates a process that joins the group with this number.
    pub fn join_group(&mut self, id: u32, number: u64) -> Process {
        let (client, pid) = (self.connect(id, Service::Cpg), 1000 + id);
        self.world.check.joining_foreign(id, client, number, pid);
        let join = cpg::Request::Join {
            group: group(number),
            pid,
            flags: 0,
        };
        let response = self.ask(id, client, Request::Cpg(join));
        assert!(matches!(response, Response::Cpg(cpg::Response::Join(_))));
        let process = Process { id, client };
        self.wait("own join", |scenario| !scenario.views(process).is_empty());
        process
    }

    /// Kills a process without a leave.
    pub fn kill_process(&mut self, process: Process) {
        self.world.hang_up(process.id, process.client);
    }

    /// Sends a message to the group of a process.
    pub fn mcast(&mut self, process: Process, data: &Bytes) {
        let data = data.clone();
        let request = cpg::Request::Mcast { guarantee: 0, data };
        self.request(process.id, process.client, Request::Cpg(request));
    }

    /// Returns the events that a process has received.
    pub fn events(&self, process: Process) -> impl Iterator<Item = &cpg::Event> {
        let events = self.observed(process.id).events.get(&process.client);
        let events = events.into_iter().flatten();
        events.filter_map(|event| match event {
            ClientEvent::Cpg(event) => Some(event),
            _ => None,
        })
    }

    /// Returns the messages that a process has received, with their senders.
    #[must_use]
    pub fn received(&self, process: Process) -> Vec<(u32, &Bytes)> {
        let messages = self.events(process).filter_map(|event| match event {
            cpg::Event::Deliver { nodeid, data, .. } => Some((*nodeid, data)),
            _ => None,
        });
        messages.collect()
    }

    /// Returns the memberships that were reported to a process.
    #[must_use]
    pub fn views(&self, process: Process) -> Vec<Vec<u32>> {
        let views = self.events(process).filter_map(|event| match event {
            cpg::Event::Confchg { members, .. } => Some(members.iter().map(|it| it.nodeid)),
            _ => None,
        });
        views.map(Iterator::collect).collect()
    }

    /// Waits until these are the last members that a process was told of.
    pub fn wait_for_view(&mut self, process: Process, ids: &[u32]) {
        self.wait("view", |scenario| {
            scenario.views(process).last().is_some_and(|it| it == ids)
        });
    }
}
