//! What a daemon runs: our commit rules, or the old protocol.

use std::time::Instant;

use pmxcfs::{
    dcdb::{
        ProposeError,
        commit::{Committer, Now, Request},
    },
    dfsm::Mode,
    memdb::Tree,
    wire::MemberId,
};

use crate::{daemon::Input, legacy::Legacy};

#[derive(Clone, Debug)]
pub(crate) enum Engine {
    Ours(Box<Committer>),
    Legacy(Box<Legacy>),
}

impl Engine {
    pub(crate) fn ours(&self) -> Option<&Committer> {
        match self {
            Self::Ours(core) => Some(core),
            Self::Legacy(_) => None,
        }
    }

    pub(crate) fn ours_mut(&mut self) -> Option<&mut Committer> {
        match self {
            Self::Ours(core) => Some(core),
            Self::Legacy(_) => None,
        }
    }

    pub(crate) fn tree(&self) -> &Tree {
        match self {
            Self::Ours(core) => core.tree(),
            Self::Legacy(legacy) => legacy.tree(),
        }
    }

    pub(crate) fn mode(&self) -> Mode {
        match self {
            Self::Ours(core) => core.mode(),
            Self::Legacy(legacy) => legacy.dfsm.mode(),
        }
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = MemberId> + '_ {
        let (ours, legacy) = match self {
            Self::Ours(core) => (Some(core.members()), None),
            Self::Legacy(legacy) => (None, Some(legacy.dfsm.members())),
        };
        let ours = ours.into_iter().flatten();
        ours.chain(legacy.into_iter().flatten())
    }

    pub(crate) fn writable(&self) -> Result<(), ProposeError> {
        match self {
            Self::Ours(core) => core.writable(),
            Self::Legacy(legacy) => legacy.writable(),
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        match self {
            Self::Ours(core) => core.is_idle(),
            Self::Legacy(legacy) => legacy.is_idle(),
        }
    }

    pub(crate) fn is_catching_up(&self) -> bool {
        self.ours().is_some_and(Committer::is_catching_up)
    }

    pub(crate) fn deadline(&self, now: Now) -> Instant {
        match self {
            Self::Ours(core) => core.deadline(now),
            Self::Legacy(legacy) => legacy.deadline(now),
        }
    }

    pub(crate) fn handle_pause(&mut self) {
        if let Self::Ours(core) = self {
            core.handle_pause();
        }
    }

    pub(crate) fn handle_request(&mut self, now: Now, request: Request) {
        match self {
            Self::Ours(core) => core.handle_request(now, 1, request),
            Self::Legacy(legacy) => legacy.request = Some(request),
        }
    }

    pub(crate) fn handle(&mut self, now: Now, input: Input) {
        let core = match self {
            Self::Ours(core) => core,
            Self::Legacy(legacy) => return legacy.handle(now, input),
        };
        match input {
            Input::Quorum(quorum) => core.handle_quorum(now, quorum),
            Input::BrokenRing => core.handle_broken_ring(now),
            Input::Tally(tally) => core.handle_tally(tally),
            Input::Absence => core.handle_absence(),
            Input::Disconnected => core.handle_disconnected(now),
            Input::Connected(member) => core.handle_connected(now, member),
            Input::Members(all, new) => core.handle_membership(now, &all, &new),
            Input::Message(from, message) => core.handle_message(now, from, &message),
            Input::Datagram(datagram) => core.handle_datagram(&datagram),
        }
    }
}
