//! A model of a legacy member, such as the C daemon: it makes no claims, stores a change
//! when it is delivered, and answers at once.

use std::collections::BTreeMap;

use pmxcfs::{
    dcdb::{Effect, ProposeError, Replica, Storage as _, commit::Ticket, guard},
    dfsm::{Action, Mode, Replicated},
    memdb::{Op, OpError, Tree},
    wire::MemberId,
};

use super::{Daemon, Engine, Env, Membership};
use crate::replication::net::Group;

/// The state of a legacy member.
#[derive(Debug)]
pub(super) struct Legacy {
    pub(super) dfsm: Replicated<Replica>,
    pub(super) membership: Membership,
    /// Callers by the sequence number of their message.
    waiting: BTreeMap<u64, Ticket>,
    answers: Vec<(Ticket, Result<u32, ProposeError>)>,
}

impl Legacy {
    pub(super) fn new(tree: Tree, member: MemberId, now: u64) -> Self {
        Self {
            dfsm: Replicated::new(Replica::new(tree, now), member),
            membership: Membership::default(),
            waiting: BTreeMap::new(),
            answers: Vec::new(),
        }
    }

    pub(super) fn abort(&mut self) {
        let waiting = std::mem::take(&mut self.waiting).into_values();
        self.answers
            .extend(waiting.map(|ticket| (ticket, Err(ProposeError::Busy))));
    }

    pub(super) fn propose(&mut self, now: u32, ticket: Ticket, op: Op, is_checked: bool) {
        let replica = self.dfsm.app();
        let op = match op {
            _ if !replica.is_quorate() => Err(ProposeError::NoQuorum),
            _ if self.dfsm.mode() != Mode::Synced => Err(ProposeError::Busy),
            Op::Save { .. } => Err(OpError::Unsupported.into()),
            op if is_checked => guard::checked(replica.tree(), op),
            op => Ok(op),
        };
        match op.map(Replica::message_for) {
            Ok(message) => {
                let (count, bytes) =
                    self.dfsm
                        .make_normal(now, message.subtype(), message.encode());
                self.waiting.insert(count, ticket);
                self.membership.outbox.push_back((bytes, true, 0));
            }
            Err(error) => self.answers.push((ticket, Err(error))),
        }
    }
}

impl Daemon {
    pub(super) fn advance_legacy(&mut self, env: &mut Env) {
        let Engine::Legacy(legacy) = &mut self.config else {
            return;
        };
        while let Some(effect) = legacy.dfsm.app_mut().poll_effect() {
            let stored = match effect {
                Effect::Applied { change, .. } => self.disk.commit(&[change]),
                Effect::Replaced { old, new, .. } => {
                    let mut stored = Ok(());
                    env.check
                        .erode(self.node, |_| stored = self.disk.replace(&old, &new));
                    stored
                }
                Effect::Conf { .. } | Effect::GrantUnlock { .. } => Ok(()),
            };
            stored.expect("the disk of a legacy member is never full");
        }
        let (waiting, answers) = (&mut legacy.waiting, &mut legacy.answers);
        let has_left = legacy.membership.drain(
            env,
            (Group::Config, self.member),
            &mut legacy.dfsm,
            |action| {
                if let Action::Answer { count, result } = action {
                    answers.extend(
                        waiting
                            .remove(&count)
                            .map(|it| (it, result.map_err(Into::into))),
                    );
                }
            },
        );
        if has_left {
            legacy.abort();
        }
        for (ticket, result) in std::mem::take(&mut legacy.answers) {
            self.answer(env, ticket, &result, false);
        }
    }
}
