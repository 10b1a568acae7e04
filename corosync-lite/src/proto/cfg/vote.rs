//! The vote of local clients on the shutdown of this node.

use std::collections::BTreeMap;
use std::time::Instant;

use super::Log;
use crate::service::cfg::Event;
use crate::service::{ClientId, Status};

/// Asks the clients, but stops whatever they reply.
const REGARDLESS: u32 = 1;
/// Stops without asking.
pub(super) const IMMEDIATE: u32 = 2;

/// A vote in progress.
#[derive(Debug)]
pub(super) struct Vote {
    /// The client that requested the shutdown.
    pub(super) asker: ClientId,
    /// As in the request.
    pub(super) flags: u32,
    /// Clients that have not replied by then count as refusing.
    pub(super) deadline: Instant,
    /// The clients asked, and their replies.
    replies: BTreeMap<ClientId, Option<bool>>,
    ended: bool,
}

/// The result of a vote.
#[derive(Debug)]
pub(super) struct Decision {
    /// This node stops.
    pub(super) stops: bool,
    /// The number of votes.
    pub(super) log: Log,
}

impl Vote {
    pub(super) fn new(
        asker: ClientId,
        flags: u32,
        deadline: Instant,
        voters: impl Iterator<Item = ClientId>,
    ) -> Self {
        Self {
            asker,
            flags,
            deadline,
            replies: voters.map(|client| (client, None)).collect(),
            ended: false,
        }
    }

    /// The event sent to each client.
    pub(super) fn question(&self) -> Event {
        Event {
            status: Status::OK,
            flags: self.flags,
        }
    }

    pub(super) fn add(&mut self, client: ClientId) {
        self.replies.insert(client, None);
    }

    /// Records a reply; the last one of a client counts. Returns false if the client was not asked.
    pub(super) fn reply(&mut self, client: ClientId, yes: bool) -> bool {
        let reply = self.replies.get_mut(&client);
        reply.map(|reply| *reply = Some(yes)).is_some()
    }

    /// Stops waiting for replies.
    pub(super) fn end(&mut self) {
        self.ended = true;
    }

    pub(super) fn silent(&self) -> impl Iterator<Item = ClientId> {
        let silent = self.replies.iter().filter(|(_, reply)| reply.is_none());
        silent.map(|(client, _)| *client)
    }

    /// The result; `None` while replies are missing.
    pub(super) fn decision(&self) -> Option<Decision> {
        let count = |what| {
            self.replies
                .values()
                .filter(|reply| **reply == what)
                .count()
        };
        let (yes, no, silent) = (count(Some(true)), count(Some(false)), count(None));
        if silent > 0 && !self.ended {
            return None;
        }
        let stops = no + silent == 0 || self.flags == REGARDLESS;
        let log = Log::ShutdownVote {
            stops,
            yes,
            no,
            silent,
        };
        Some(Decision { stops, log })
    }
}
