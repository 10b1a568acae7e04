//! Delivery of normal messages to the application: at once while this process is in sync, and otherwise through the
//! [queues](super::queue).

use std::collections::BTreeMap;

use super::{Action, App, Dfsm, Mode, NormalMessage, QUEUE_LIMIT};
use crate::wire::MemberId;

impl Dfsm {
    pub(super) fn handle_normal(&mut self, app: &mut impl App, now: u64, message: NormalMessage) {
        if self.mode == Mode::Synced {
            self.deliver(app, now, message);
            return;
        }
        let Some(member) = self.members.iter().find(|member| member.id == message.from) else {
            return self.leave(format!(
                "message from {}, which is not a member",
                message.from
            ));
        };
        if self.queued() >= QUEUE_LIMIT {
            return self.leave(format!(
                "more than {QUEUE_LIMIT} messages wait for synchronization"
            ));
        }
        if self.mode == Mode::Update && member.synced {
            self.sync_queue.push_back(message);
        } else {
            self.queue.insert(message);
        }
    }

    /// Processes queued messages: delivers those of synced members or moves them to the sync queue;
    /// drops those of members that left.
    pub(super) fn drain_queue(&mut self, app: &mut impl App, now: u64) {
        let flags: BTreeMap<MemberId, bool> = self
            .members
            .iter()
            .map(|member| (member.id, member.synced))
            .collect();
        let mut kept = Vec::new();
        let mut waiting = self.queue.take().into_iter();
        for message in waiting.by_ref() {
            match (flags.get(&message.from), self.mode) {
                (None, _) => {
                    let text = format!("dropped a waiting message of {}: it left", message.from);
                    self.actions.push_back(Action::Log(text));
                }
                (Some(false), _) => kept.push(message),
                (Some(true), Mode::Update) => self.sync_queue.push_back(message),
                (Some(true), _) => {
                    if !self.deliver(app, now, message) {
                        return;
                    }
                }
            }
        }
        self.queue.keep(kept);
    }

    /// Returns false if the process must leave.
    pub(super) fn deliver(&mut self, app: &mut impl App, now: u64, message: NormalMessage) -> bool {
        let (from, count, subtype) = (message.from, message.count, message.subtype);
        let is_own = from == self.own;
        let delivery = app.deliver(now, message, is_own);
        if is_own {
            self.actions.push_back(Action::Answer {
                count,
                result: delivery.result,
            });
        }
        if !delivery.ok {
            self.leave(format!(
                "message number {subtype} from {from} could not be applied"
            ));
        }
        delivery.ok
    }

    pub(super) fn resend_queue(&mut self) -> bool {
        for message in self.queue.take() {
            if message.from == self.own {
                self.resent_at = self.count;
                self.actions.push_back(Action::Send {
                    message: message.raw,
                    or_leave: true,
                });
            }
        }
        !self.mode.is_error()
    }
}
