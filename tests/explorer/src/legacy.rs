//! A model of a legacy member, such as the C daemon. It adopts the whole tree with the highest version, and has
//! no lineage and no merge. It stores a change when that is delivered, and answers at once.

use std::time::{Duration, Instant};

use bytes::Bytes;
use pmxcfs::{
    dcdb::{
        ProposeError, Replica,
        commit::{Now, Request},
        guard,
    },
    dfsm::{Action, Mode, Replicated},
    memdb::{Op, Tree},
    wire::MemberId,
};

use crate::{
    daemon::{Input, Turn},
    disk::Disk,
};

/// How long it stays out of the group after it has left.
const REJOIN_PAUSE: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(crate) struct Legacy {
    pub(crate) dfsm: Replicated<Replica>,
    /// `None` while it is in the group.
    joins_at: Option<Instant>,
    /// What its client has asked for since the last turn.
    pub(crate) request: Option<Request>,
    /// The number of the message for which that client waits.
    awaited: Option<u64>,
}

impl Legacy {
    pub(crate) fn new(now: Now, tree: Tree, member: MemberId) -> Self {
        Self {
            dfsm: Replicated::new(Replica::new(tree, now.steady), member),
            joins_at: Some(now.at),
            request: None,
            awaited: None,
        }
    }

    pub(crate) fn tree(&self) -> &Tree {
        self.dfsm.app().tree()
    }

    pub(crate) fn is_joined(&self) -> bool {
        self.joins_at.is_none()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.request.is_none() && self.awaited.is_none()
    }

    pub(crate) fn deadline(&self, now: Now) -> Instant {
        self.joins_at.unwrap_or(now.at + REJOIN_PAUSE).max(now.at)
    }

    /// The real one has write bits whenever it has quorum, but lets its callers wait until it is in sync.
    pub(crate) fn writable(&self) -> Result<(), ProposeError> {
        if !self.dfsm.app().is_quorate() {
            return Err(ProposeError::NoQuorum);
        }
        match self.dfsm.mode() {
            Mode::Synced => Ok(()),
            _ => Err(ProposeError::Busy),
        }
    }

    pub(crate) fn handle(&mut self, now: Now, input: Input) {
        let (dfsm, now) = (&mut self.dfsm, now.steady);
        match input {
            Input::Quorum(quorum) => dfsm.app_mut().set_quorate(quorum.is_quorate),
            Input::Members(all, new) => dfsm.handle_membership(now, &all, !new.is_empty()),
            Input::Message(from, message) => dfsm.handle_message(now, from, &message),
            _ => {}
        }
    }

    fn propose(&mut self, now: Now, op: Op) -> Result<Bytes, ProposeError> {
        self.writable()?;
        let message = Replica::message_for(guard::checked(self.tree(), op)?);
        let (count, bytes) = (self.dfsm).make_normal(now.unix, message.subtype(), message.encode());
        self.awaited = Some(count);
        Ok(bytes)
    }

    /// Takes the steps that follow from its inputs.
    pub(crate) fn advance(&mut self, now: Now, disk: &mut Disk, turn: &mut Turn) {
        if std::iter::from_fn(|| self.dfsm.app_mut().poll_effect()).count() > 0 {
            disk.store_without_ledger(self.tree().clone());
            turn.shown.push(self.tree().clone());
        }
        while let Some(action) = self.dfsm.poll_action() {
            self.carry_out(now, action, turn);
        }
        match self.request.take() {
            Some(Request::Change(op, _)) => match self.propose(now, op) {
                Ok(message) => turn.messages.push(message),
                Err(error) => turn.answer = Some(Err(error)),
            },
            // No client appends in place, so this is an `fsync`.
            Some(_) => {
                disk.sync();
                turn.answer = Some(Ok(0));
            }
            None => {}
        }
        turn.has_acted |= self.joins_at.take_if(|at| *at <= now.at).is_some();
    }

    fn carry_out(&mut self, now: Now, action: Action, turn: &mut Turn) {
        match action {
            Action::Send { message, .. } => turn.messages.push(message),
            Action::Answer { count, result } => {
                if self.awaited.take_if(|it| *it == count).is_some() {
                    turn.answer = Some(result.map_err(Into::into));
                }
            }
            Action::Leave { reason } => {
                self.dfsm.restart();
                (self.joins_at, turn.has_acted) = (Some(now.at + REJOIN_PAUSE), true);
                turn.log.push(format!("leaves the group: {reason}"));
                if self.awaited.take().is_some() {
                    turn.answer = Some(Err(ProposeError::Busy));
                }
            }
            Action::Log(text) => turn.log.push(text),
        }
    }
}
