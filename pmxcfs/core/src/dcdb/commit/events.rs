//! The committer's calls of the group's state machine, and its handlers for the events and actions that result.

use std::{sync::Arc, time::Instant};

use super::{Committer, Now, Output, Severity, readiness::Refusal, too_old::Verdict};
use crate::{
    dcdb::{
        event::{Admission, Delivered, Event},
        lineage::candidacy::{Condition, TooOld},
        participant::{Call, Context},
    },
    dfsm::{Action, Dfsm, Mode},
    layout::BACKUP_REQUEST,
    memdb::{Change, Tree},
    merge::missing_holders,
    timing::TOO_OLD_PAUSE,
    wire::{MemberId, control::Control, dfsm::Message, fuse_msg::FuseMessage},
};

impl Committer {
    /// Gives the state machine an input, and handles the events and actions that result.
    ///
    /// Handling an event can lead here again, through [`Self::handle_control`] or [`Self::switch_session`]. There is
    /// only one queue, so the inner call also takes the events that the outer one has left, before its own. That keeps
    /// all events in the order in which they have happened.
    pub(super) fn drive(&mut self, now: Now, input: impl FnOnce(&mut Dfsm, &mut Call<'_>)) {
        self.drive_admitting(now, self.member.admission(false), input);
    }

    /// Like [`Self::drive`], for an input that may have to postpone the changes which it delivers.
    pub(super) fn drive_admitting(
        &mut self,
        now: Now,
        admission: Admission,
        input: impl FnOnce(&mut Dfsm, &mut Call<'_>),
    ) {
        let context = Context {
            unix: now.unix,
            admission,
            condition: Condition {
                is_slow: self.liveness.lease.is_on_probation(),
                activity: self.activity_at_last_message,
                knowledge: self.up_to_date.knowledge(&self.member, &self.disk),
            },
        };
        let participant = &mut self.member.participant;
        input(
            &mut self.member.dfsm,
            &mut Call {
                participant,
                context,
            },
        );
        if self.mode() != Mode::Synced {
            self.member.leave_session();
        }
        if !self.member.takes_pieces() {
            self.pieces.forget();
        }
        while let Some(event) = self.member.participant.poll_event() {
            self.handle_event(now, event);
        }
        if self.mode() == Mode::Update && self.member.dfsm.queued() > 0 {
            self.up_to_date.fall_behind();
        }
        self.take_actions(now);
    }

    fn handle_event(&mut self, now: Now, event: Event) {
        match event {
            Event::Applied(change, own, tree) => self.applied(change, own, *tree),
            Event::Delivered(event) => self.delivered(now.at, &event),
            Event::Replaced {
                tree,
                warning,
                is_continued,
            } => self.replace_tree(*tree, warning, is_continued),
            Event::Conf { reload } => self.view.conf_changed(reload),
            Event::GrantUnlock { path, checksum } => {
                self.send_unawaited(now, &FuseMessage::Unlock { checksum, path });
                // No caller waits for the commit, so a barrier must detect a silent member that blocks it.
                self.liveness.lease.begin_barrier();
            }
            Event::Ledger(edits) => drop(self.disk.edit(edits)),
            Event::Dropped { keeps_tree: true } => self.callers.send_again(u64::MAX),
            Event::Dropped { .. } if self.callers.awaits_return() => {}
            Event::Dropped { .. } => self.callers.abort_sent(&mut self.out),
            Event::Ended => self.end_session(),
            Event::Contact(from, contact) => {
                self.reports
                    .handle_contact(now.at, from, contact, &self.member)
            }
            Event::Polled(from, version) => {
                if from != self.member.own() {
                    self.reports.recheck_paths(now.at, report_facts!(self));
                }
                self.reports.handle_poll(from, version, &self.member);
                self.disk.prove(self.member.standing().proven());
            }
            Event::Control(from, control) => self.handle_control(now, from, control),
            Event::Switch { from, degrades } => self.switch_session(now, from, degrades),
            Event::Elected {
                mergers,
                has_writable_majority,
                evidence,
            } => {
                self.up_to_date.handle_election(evidence, &self.member);
                let own = self.member.own();
                self.member.readiness.handle_election(mergers, own);
                if has_writable_majority {
                    self.liveness.absent.clear();
                }
            }
            Event::Began(version) => {
                self.begin(now, version);
                self.out.push(Output::Synchronized);
            }
            Event::Switched(version) => self.begin(now, version),
            Event::Refused { is_tie } => self.refuse(is_tie),
            Event::TooOld(old) => self.meet_too_old(now, &old),
            Event::Foreign(member) => self.log_foreign(member.node),
        }
    }

    fn take_actions(&mut self, now: Now) {
        let mut leave = None;
        // Notes must not overtake updates if there are legacy members: those are assumed to have all that the leader
        // has sent before a note.
        let may_overtake = self
            .member
            .session()
            .is_some_and(|it| it.legacy().is_empty());
        while let Some(action) = self.member.dfsm.poll_action() {
            match action {
                Action::Send { message, or_leave }
                    if may_overtake && Message::is_update(&message) =>
                {
                    self.group.send_update(message, or_leave);
                }
                Action::Send { message, or_leave } => {
                    self.group.send(message, or_leave);
                }
                // The participant reports results, with the version that must be confirmed.
                Action::Answer { .. } => {}
                Action::Leave { reason } => leave = Some(reason),
                Action::Log(text) => self.out.log(Severity::DaemonLog, text),
            }
        }
        if let Some(reason) = leave {
            self.leave(now, &reason);
        }
    }

    /// See [`Event::Applied`].
    fn applied(&mut self, change: Change, own: Option<u64>, tree: Tree) {
        let is_request = |entry: &Arc<_>| tree.find(BACKUP_REQUEST.as_bytes()) == Some(entry);
        let is_alone = self.member.is_alone();
        self.disk.changed(!is_alone);
        if change.upsert.as_ref().is_some_and(is_request) {
            self.disk.keep_copy();
        }
        let ticket = own.and_then(|count| self.callers.ticket(count));
        self.view.applied(change, ticket, tree);
    }

    fn delivered(&mut self, now: Instant, event: &Delivered) {
        let (member, from, version) = (&self.member, event.from, event.version);
        self.view.delivered(member, from, version);
        if self.member.readiness.awaits_merge_of(from.node) {
            self.callers.note_progress(now);
        }
        (self.reports).note_delivery(now, from, event.route, version, member);
        self.callers.delivered(now, member, event, &mut self.out);
    }

    /// See [`Event::Ended`].
    fn end_session(&mut self) {
        self.group.end_session();
        self.callers.end_session();
        self.liveness.lease.end_session();
        self.reports.end_session();
    }

    /// See [`Event::Replaced`].
    fn replace_tree(&mut self, tree: Tree, warning: Option<String>, is_continued: bool) {
        let lacks_nothing = warning.is_none() && self.member.merge_queue().is_empty();
        self.callers.handle_replaced_tree(
            tree.version(),
            is_continued,
            lacks_nothing,
            &mut self.out,
        );
        let lacks_locks = missing_holders(self.view.tree(), &tree)
            .any(|it| self.member.readiness.awaits_merge_of(it));
        let queue = self.member.participant.merge_queue_mut();
        self.merging.interrupt(queue, lacks_locks);
        self.announce_merge();
        self.disk.replaced();
        self.view.replaced(tree, is_continued);
        if let Some(text) = warning {
            self.disk.keep_copy();
            self.out.log(Severity::Warning, text);
        }
    }

    /// Gives up the lease during a merge, so that the others do not wait for this member's readers.
    ///
    /// It comes from another partition, so what its kernel has cached is no older than what it has shown until now.
    pub(super) fn announce_merge(&mut self) {
        if self.merging.is_unfinished() && (self.member.is_ready() || self.liveness.lease.is_held())
        {
            self.liveness.lease.give_up();
            self.group.send_control(Control::Merging);
        }
    }

    /// See [`Event::TooOld`].
    fn meet_too_old(&mut self, now: Now, old: &TooOld) {
        match (self.too_old).meet(&self.member, old, &mut self.group, &mut self.out) {
            Verdict::Stay => self.member.readiness.outvote_old_nodes(),
            Verdict::GiveWay(refusal) => {
                self.record_refusal(refusal);
                self.out.push(Output::Leave(None));
                self.start_over(now.at + TOO_OLD_PAUSE);
                self.callers.abort_all(&mut self.out);
            }
        }
    }

    /// See [`Event::Foreign`].
    fn log_foreign(&mut self, node: u32) {
        let text = format!(
            "the host at the address of {} has the database of another cluster, or of a \
             standalone node; it is refused and changes nothing",
            self.member.name_of(node)
        );
        self.out.log(Severity::Warning, text);
    }

    /// This member is about to leave, because its database is not of this cluster.
    fn refuse(&mut self, is_tie: bool) {
        let text = if is_tie {
            "this node has found a host with the database of another cluster, and is read-only until more \
             members arrive or that host is gone; find out which of the two has the wrong address, key \
             or /var/lib/pve-cluster/config.db"
        } else {
            "the database of this node is from another cluster, or from a standalone node, and is \
             refused; to give this host the files of the other nodes, run 'systemctl stop \
             pve-cluster', move /var/lib/pve-cluster/config.db* away and start it again"
        };
        self.group.refuse(self.member.own().node, is_tie);
        self.record_refusal(Refusal::ForeignDatabase(text.to_owned()));
    }

    /// Makes this node read-only, and logs why unless that is known already.
    fn record_refusal(&mut self, refusal: Refusal) {
        if self.member.readiness.refuse(&refusal) {
            self.out.log(Severity::Error, refusal.text());
        }
    }

    pub(super) fn leave(&mut self, now: Now, reason: &str) {
        let text = format!("leaving the configuration group: {reason}");
        self.out.log(Severity::DaemonLog, text);
        let has_timed_out = self.member.dfsm.has_timed_out();
        let (last, pause) = self.group.last_message(has_timed_out);
        self.out.push(Output::Leave(last));
        self.start_over(now.at + pause);
        // A timeout does not mean that this member's tree is wrong, so its callers keep waiting. They are answered if the next
        // session begins with that tree.
        if has_timed_out && !self.merging.is_active() {
            self.callers.leave_synchronization();
        } else {
            self.callers.abort_all(&mut self.out);
        }
    }

    /// Another member has excluded this one. Its callers and readers wait until it is back.
    pub(super) fn leave_excluded(&mut self, now: Now, by: MemberId) {
        let text = format!(
            "this node did not answer in time, and {} has gone on without it; calls wait until \
             it has joined again",
            self.member.name_of(by.node)
        );
        self.out.log(Severity::Error, text);
        self.out.push(Output::Leave(None));
        let pause = self.group.pause_after_exclusion(now.at);
        self.member.start_over_excluded(by);
        self.forget_group(now.at + pause);
        // The changes of a merge do not wait: the merge must look at the new tree before it continues.
        if self.member.standing().is_left_behind() && !self.merging.is_active() {
            self.callers.await_return();
        } else {
            self.callers.abort_all(&mut self.out);
        }
    }

    /// This process is out of the group, and joins again at that time.
    pub(super) fn start_over(&mut self, join_at: Instant) {
        self.member.start_over();
        self.forget_group(join_at);
    }

    /// Resets what the other parts know about the group.
    fn forget_group(&mut self, join_at: Instant) {
        self.liveness.start_over();
        self.up_to_date.start_over();
        self.reports.end_session();
        self.pieces.forget();
        self.group.start_over(join_at);
    }
}
