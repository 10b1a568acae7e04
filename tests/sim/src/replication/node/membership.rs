//! The shell of a group that a bare state machine drives: the status group, and the configuration group
//! of a legacy member.

use std::collections::VecDeque;

use bytes::Bytes;
use pmxcfs::{
    dfsm::{Action, App, Replicated},
    wire::MemberId,
};

use super::Env;
use crate::replication::net::{Group, Refused, node_of};

const REJOIN_PAUSE_MS: u64 = 5_000;
const RETRY_MS: u64 = 100;
const ATTEMPTS: u32 = 100;

#[derive(Clone, Debug, Default)]
pub(super) struct Membership {
    joined: bool,
    join_ms: u64,
    /// Each with whether the process leaves if it cannot be sent, and the attempts so far.
    pub(super) outbox: VecDeque<(Bytes, bool, u32)>,
    send_ms: u64,
}

impl Membership {
    /// When there is something to do without an event.
    pub(super) fn next_ms(&self) -> u64 {
        match (self.joined, self.outbox.is_empty()) {
            (false, _) => self.join_ms,
            (true, false) => self.send_ms,
            (true, true) => u64::MAX,
        }
    }

    pub(super) fn join(&mut self, env: &mut Env, group: Group, member: MemberId) {
        if !self.joined && env.now_ms >= self.join_ms {
            self.joined = env.net.join(group, member);
            self.join_ms = env.now_ms + RETRY_MS;
        }
    }

    /// Executes actions until there are none left. Returns whether the process has left the group.
    pub(super) fn drain<A: App>(
        &mut self,
        env: &mut Env,
        (group, member): (Group, MemberId),
        dfsm: &mut Replicated<A>,
        mut other: impl FnMut(Action),
    ) -> bool {
        loop {
            while let Some(action) = dfsm.poll_action() {
                match action {
                    Action::Send { message, or_leave } => {
                        self.outbox.push_back((message, or_leave, 0));
                    }
                    Action::Leave { reason } => {
                        let text = format!("leaves {group:?}: {reason}");
                        env.trace.log(env.now_ms, node_of(member), text);
                        env.net.leave(group, member);
                        dfsm.restart();
                        *self = Self {
                            join_ms: env.now_ms + REJOIN_PAUSE_MS,
                            ..Self::default()
                        };
                        return true;
                    }
                    action => other(action),
                }
            }
            if self.flush(env, group, member) {
                return false;
            }
            dfsm.handle_send_failure("no");
        }
    }

    /// Sends queued messages. Returns `false` if one has failed that must not.
    fn flush(&mut self, env: &mut Env, group: Group, member: MemberId) -> bool {
        while let Some((message, or_leave, attempts)) = self.outbox.front_mut() {
            *attempts += 1;
            let sent = env.net.send(group, member, message);
            if sent == Err(Refused::Busy) && *attempts < ATTEMPTS {
                self.send_ms = env.now_ms + RETRY_MS;
                return true;
            }
            let must_leave = *or_leave && sent.is_err();
            self.outbox.pop_front();
            if must_leave {
                return false;
            }
        }
        true
    }
}
