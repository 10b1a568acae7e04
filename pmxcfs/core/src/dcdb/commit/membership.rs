//! The membership in the group: joining, leaving, and the messages that wait to be sent.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::{
    Committer, Now, Output, Participant, QuorumState, Severity,
    backoff::Backoff,
    timing::{EXCLUDED_PAUSE, REFUSED_PAUSE, REJOIN_PAUSE, TIE_STAGGER},
};
use crate::{
    dcdb::ProposeError,
    dfsm::{Action, Dfsm, Mode},
    group::{
        McastError,
        retry::{self, Busy},
    },
    memdb::is_lock_path,
    wire::{
        MemberId, control::Control, dfsm::Message, fuse_msg::FuseMessage, note::Note, piece::Lane,
    },
};

#[derive(Clone, Debug)]
struct Outgoing {
    message: Bytes,
    /// Whether the process must leave if it cannot be sent.
    or_leave: bool,
}

/// The leader's tree. It can take long to send, so all other messages go first.
#[derive(Clone, Debug, Default)]
pub(super) struct Updates {
    queue: VecDeque<Outgoing>,
    pub(super) busy: Busy,
    retry_at: Option<Instant>,
}

#[derive(Clone, Debug)]
pub(super) struct GroupMembership {
    pub(super) is_joined: bool,
    join_at: Instant,
    outbox: VecDeque<Outgoing>,
    pub(super) updates: Updates,
    pub(super) busy: Busy,
    /// Nothing is sent before this time, because the messaging daemon was busy.
    retry_at: Instant,
    /// The pause and the last message of a member that is about to leave for being refused.
    refusal: Option<(Duration, Bytes)>,
    exclusions: Backoff,
}

impl GroupMembership {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            is_joined: false,
            join_at: now,
            outbox: VecDeque::new(),
            updates: Updates::default(),
            busy: Busy::default(),
            retry_at: now,
            refusal: None,
            exclusions: Backoff::default(),
        }
    }

    pub(super) fn join_at(&self) -> Option<Instant> {
        (!self.is_joined).then_some(self.join_at)
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.outbox.is_empty()
    }

    pub(super) fn may_send(&self, now: Instant) -> bool {
        self.is_joined && now >= self.retry_at
    }

    pub(super) fn was_refused(&mut self, now: Instant) {
        self.busy.refused(now);
        self.retry_at = now + retry::PAUSE;
    }

    pub(super) fn send_control(&mut self, control: Control) {
        let message = Dfsm::<Participant>::make_note(Note::Control(control).encode());
        // A hello is sent only once, so the member must leave if that fails. Other control notes are repeated.
        let or_leave = matches!(control, Control::Hello { .. });
        self.outbox.push_back(Outgoing { message, or_leave });
    }

    pub(super) fn send_note(&mut self, note: &Note) {
        let message = Dfsm::<Participant>::make_note(note.encode());
        self.outbox.push_back(Outgoing {
            message,
            or_leave: false,
        });
    }
}

impl Committer {
    /// How many messages wait for the messaging daemon.
    #[must_use]
    pub fn unsent(&self) -> usize {
        self.group.outbox.len() + self.group.updates.queue.len()
    }

    /// The messaging daemon is connected, and knows this process by that ID.
    pub fn handle_connected(&mut self, now: Now, own: MemberId) {
        self.dfsm.set_own(own);
        self.dfsm.app_mut().set_own(own);
        self.group.join_at = now.at;
    }

    /// The connection to the messaging daemon is lost.
    pub fn handle_disconnected(&mut self, now: Now) {
        self.handle_quorum(now, QuorumState::default());
        self.start_over(now.at);
        self.abort_all();
    }

    /// Whether the shell should join the group now.
    #[must_use]
    pub fn wants_join(&self, now: Now) -> bool {
        // Do not join with a failed or hanging disk: the others would have to wait for it again.
        let has_disk = self.disk.trouble().is_none() && !self.disk.is_overdue(now.at);
        let is_idle = self.mode() == Mode::Start && has_disk;
        is_idle && !self.is_stopping && self.group.join_at().is_some_and(|at| at <= now.at)
    }

    /// The shell has joined the group, or must try again shortly.
    pub fn handle_join(&mut self, now: Now, has_joined: bool) {
        self.group.is_joined = has_joined;
        self.group.join_at = now.at + retry::PAUSE;
    }

    fn start_over(&mut self, join_at: Instant) {
        self.dfsm.restart();
        self.dfsm.app_mut().start_over();
        (self.entry, self.is_ready) = (None, false);
        self.liveness.start_over();
        self.direct.end_session();
        self.pieces.forget();
        self.group = GroupMembership {
            retry_at: self.group.retry_at,
            exclusions: self.group.exclusions,
            ..GroupMembership::new(join_at)
        };
    }

    pub(super) fn leave(&mut self, now: Now, reason: &str) {
        let text = format!("leaving the configuration group: {reason}");
        self.log(Severity::Detail, text);
        let (pause, last) = self.group.refusal.take().unzip();
        // After a timeout, announce the return. Otherwise the others would take this daemon for stopped, and might go
        // on with an older tree.
        let away = || Dfsm::<Participant>::make_note(Note::Control(Control::Away).encode());
        let has_timed_out = self.dfsm.has_timed_out();
        let last = last.or_else(|| has_timed_out.then(away));
        self.outputs.push_back(Output::Leave(last));
        self.start_over(now.at + pause.unwrap_or(REJOIN_PAUSE));
        // A timeout says nothing against this member's tree, so its callers keep waiting. They are answered if the next
        // session begins with that tree.
        if has_timed_out && !self.merging.is_active() {
            self.callers.leave_round();
        } else {
            self.abort_all();
        }
    }

    /// Another member has gone on without this one. Its callers and readers wait until it is back.
    pub(super) fn leave_excluded(&mut self, now: Now, by: MemberId) {
        let text = format!(
            "this node did not answer in time, and {} has gone on without it; calls wait until \
             it has joined again",
            self.name_of(by.node)
        );
        self.log(Severity::Error, text);
        self.outputs.push_back(Output::Leave(None));
        let pause = self.group.exclusions.next(now.at, EXCLUDED_PAUSE);
        self.dfsm.app_mut().excluded_by(by);
        let is_ready = self.is_ready;
        self.start_over(now.at + pause);
        self.is_ready = is_ready;
        // The changes of a merge do not wait: the merge must look at the new tree before it continues.
        if self.dfsm.app().standing().is_left_behind() && !self.merging.is_active() {
            self.callers.await_return();
        } else {
            self.abort_all();
        }
    }

    /// This member is about to leave, because its database is not of this cluster.
    pub(super) fn refuse(&mut self, is_tie: bool) {
        let text = if is_tie {
            "this node meets a host with the database of another cluster, and is read-only until more \
             members arrive or that host is gone; find out which of the two has the wrong address, key \
             or /var/lib/pve-cluster/config.db"
        } else {
            "the database of this node is from another cluster, or from a standalone node, and is \
             refused; to give this host the files of the cluster that it meets, run 'systemctl stop \
             pve-cluster', move /var/lib/pve-cluster/config.db* away and start it again"
        };
        // After a tie, members return one by one, so that two of the same cluster meet first.
        let stagger = TIE_STAGGER * (self.dfsm.own().node % 8);
        let pause = if is_tie {
            REJOIN_PAUSE + stagger
        } else {
            REFUSED_PAUSE
        };
        let note = Dfsm::<Participant>::make_note(Note::Refused.encode());
        self.group.refusal = Some((pause, note));
        if self.refused.replace(text.to_owned()).as_deref() != Some(text) {
            self.log(Severity::Error, text);
        }
    }

    pub(super) fn take_actions(&mut self, now: Now) {
        let mut leave = None;
        // Notes must not overtake updates if there are legacy members: those are assumed to have all that the leader
        // has sent before a note.
        let may_overtake = self.session().is_some_and(|it| it.legacy().is_empty());
        while let Some(action) = self.dfsm.poll_action() {
            match action {
                Action::Send { message, or_leave }
                    if may_overtake && Message::is_update(&message) =>
                {
                    self.group
                        .updates
                        .queue
                        .push_back(Outgoing { message, or_leave });
                }
                Action::Send { message, or_leave } => {
                    self.group.outbox.push_back(Outgoing { message, or_leave });
                }
                // The participant reports results, with the version that must be confirmed.
                Action::Answer { .. } => {}
                Action::Leave { reason } => leave = Some(reason),
                Action::Log(text) => self.log(Severity::Detail, text),
            }
        }
        if let Some(reason) = leave {
            self.leave(now, &reason);
        }
    }

    /// Sends a message for which no caller waits.
    pub(super) fn send_aside(&mut self, now: Now, message: &FuseMessage) {
        let (subtype, payload) = (message.subtype(), message.encode());
        let (_, message) = self.dfsm.make_normal(now.unix, subtype, payload);
        self.group.outbox.push_back(Outgoing {
            message,
            or_leave: false,
        });
    }

    /// Asks the lowest node to release an old lock; does not wait for it.
    ///
    /// # Errors
    /// If this node is read-only.
    pub fn request_unlock(&mut self, now: Now, path: &Bytes) -> Result<(), ProposeError> {
        let entry = self.tree().find(path);
        let lock = entry.filter(|entry| entry.is_dir() && is_lock_path(path));
        let Some(checksum) = lock.map(|entry| entry.lock_checksum()) else {
            return Ok(());
        };
        self.accepts()?;
        if self.entry.is_some() {
            let path = path.clone();
            self.send_aside(now, &FuseMessage::UnlockRequest { checksum, path });
        }
        Ok(())
    }

    /// Sends the messages that wait, in order.
    pub(super) fn flush(
        &mut self,
        now: Now,
        send: &mut dyn FnMut(&Bytes) -> Result<(), McastError>,
    ) {
        while self.group.may_send(now.at)
            && let Some(queued) = self.group.outbox.pop_front()
        {
            if self.hand_over(now, &queued, self.group.busy, send) {
                self.group.busy.end();
            } else {
                self.group.outbox.push_front(queued);
                self.group.was_refused(now.at);
            }
        }
    }

    /// Sends updates, if nothing else waits. If the messaging daemon is too busy for them, only the updates back off.
    pub(super) fn send_updates(
        &mut self,
        now: Now,
        send: &mut dyn FnMut(&Bytes) -> Result<(), McastError>,
    ) {
        while self.pieces.pace(Lane::Update).may_send(now.at)
            && self.group.may_send(now.at)
            && Some(now.at) >= self.group.updates.retry_at
            && !self.pieces.is_under_way(now.at, Lane::Update)
            && let Some(update) = self.group.updates.queue.pop_front()
        {
            let piece = self.next_piece(Lane::Update, &update.message);
            let is_piece = piece.is_some();
            let rest = || self.pieces.rest_of(Lane::Update, update.message.clone());
            let next = Outgoing {
                message: piece.unwrap_or_else(rest),
                or_leave: update.or_leave,
            };
            let is_done = self.hand_over(now, &next, self.group.updates.busy, send);
            let updates = &mut self.group.updates;
            if !is_done {
                updates.queue.push_front(update);
                updates.busy.refused(now.at);
                updates.retry_at = Some(now.at + retry::PAUSE);
                return;
            }
            updates.busy.end();
            if !is_piece {
                self.pieces
                    .pace(Lane::Update)
                    .sent(now.at, next.message.len());
                self.pieces.sent_rest(Lane::Update);
            } else if self.group.is_joined {
                updates.queue.push_front(update);
                self.pieces.sent_piece(now.at, Lane::Update);
            }
        }
    }

    /// Returns false if the message must be sent again, because the messaging daemon is busy.
    fn hand_over(
        &mut self,
        now: Now,
        Outgoing { message, or_leave }: &Outgoing,
        busy: Busy,
        send: &mut dyn FnMut(&Bytes) -> Result<(), McastError>,
    ) -> bool {
        let result = send(message);
        if result == Err(McastError::Backpressure) && !busy.is_hopeless(now.at) {
            return false;
        }
        if let Err(error) = result {
            let text = format!("a message to the configuration group could not be sent: {error}");
            self.log(Severity::Detail, text);
            if *or_leave {
                self.drive(now, |dfsm| dfsm.handle_send_failure(&error.to_string()));
            }
        }
        true
    }
}
