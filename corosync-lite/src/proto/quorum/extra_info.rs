//! Extra information: bytes that a quorum device attaches to its node, for clients on all nodes to read.
//! They never affect the votes.
//!
//! Invariants: only members have an entry. However often a client sets it, one message is queued at a
//! time. Events go only to clients that have set or read it, since the library of Corosync 3.1 fails on
//! an unknown event, which would end its `corosync-qdevice` and cost the vote.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::proto::srp::Lane;
use crate::service::votequorum::{Event, Response};
use crate::service::{ClientId, Status};
use crate::wire::NodeId;
use crate::wire::votequorum::Message;

use super::{Output, Quorum};

/// The extra information of all members.
#[derive(Debug, Default)]
pub(super) struct ExtraInfo {
    /// No value is empty.
    of: BTreeMap<NodeId, Bytes>,
    /// A message of this node has not been delivered yet.
    is_sending: bool,
}

impl ExtraInfo {
    pub(super) fn has(&self, node: NodeId) -> bool {
        self.of.contains_key(&node)
    }

    fn get(&self, node: NodeId) -> Bytes {
        self.of.get(&node).cloned().unwrap_or_default()
    }

    pub(super) fn put(&mut self, node: NodeId, info: Bytes) {
        if info.is_empty() {
            self.of.remove(&node);
        } else {
            self.of.insert(node, info);
        }
    }

    /// A new ring was installed. Its synchronization sends every member's information again.
    pub(super) fn enter(&mut self, members: &[NodeId]) {
        self.of.retain(|node, _| members.contains(node));
        self.is_sending = false;
    }
}

impl Quorum {
    pub(super) fn set_extra_info(&mut self, client: ClientId, info: Bytes) {
        self.note_extra_info_reader(client);
        let status = if self.settings.device.excluded {
            Status::ACCESS
        } else if self.device.is_registered(&self.votes) {
            self.change_extra_info(info);
            Status::OK
        } else {
            Status::NOT_EXIST
        };
        self.done(client, status);
    }

    pub(super) fn get_extra_info(&mut self, client: ClientId, node: NodeId) {
        self.note_extra_info_reader(client);
        let found = if self.settings.device.excluded {
            Err(Status::ACCESS)
        } else if node == NodeId::NONE || self.votes.record(node).is_some() {
            Ok(self.extra_info.get(node))
        } else {
            Err(Status::NOT_EXIST)
        };
        let response = Response::ExtraInfo(found);
        self.outputs
            .push_back(Output::RespondVotequorum(client, response));
    }

    /// Replaces this node's information. Sends nothing without a change, as Corosync 3.1 logs a warning
    /// for each such message.
    pub(super) fn change_extra_info(&mut self, info: Bytes) {
        let is_new = info != self.extra_info.get(self.us);
        self.extra_info.put(self.us, info);
        if is_new && !self.extra_info.is_sending {
            self.send_extra_info(Lane::Ordinary);
        }
    }

    pub(super) fn send_extra_info(&mut self, lane: Lane) {
        self.extra_info.is_sending = true;
        let (node, info) = (self.us, self.extra_info.get(self.us));
        self.send(lane, Message::ExtraInfo { node, info });
    }

    pub(super) fn handle_extra_info(&mut self, sender: NodeId, info: &Bytes) {
        if sender != self.us {
            self.extra_info.put(sender, info.clone());
        } else if *info == self.extra_info.get(sender) {
            self.extra_info.is_sending = false;
        } else {
            // It has changed since this message was queued.
            self.send_extra_info(Lane::Ordinary);
        }
        for (client, context) in self.trackers.votequorum.clone() {
            self.notify_extra_info(client, context, sender, info.clone());
        }
    }

    /// The client's library knows the event. If it tracks changes, it gets what it has missed.
    fn note_extra_info_reader(&mut self, client: ClientId) {
        if self.trackers.extra_info_readers.insert(client)
            && let Some(&context) = self.trackers.votequorum.get(&client)
        {
            self.notify_all_extra_info(client, context);
        }
    }

    pub(super) fn notify_all_extra_info(&mut self, client: ClientId, context: u64) {
        for (node, info) in self.extra_info.of.clone() {
            self.notify_extra_info(client, context, node, info);
        }
    }

    fn notify_extra_info(&mut self, client: ClientId, context: u64, node: NodeId, info: Bytes) {
        if self.trackers.extra_info_readers.contains(&client) {
            let event = Event::ExtraInfo {
                context,
                nodeid: node.0,
                info,
            };
            self.outputs
                .push_back(Output::EventVotequorum(client, event));
        }
    }
}
