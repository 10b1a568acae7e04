//! The steps of [`Committer::advance`]: each gives one part its facts, and carries out what that decides.

use std::time::Duration;

use bytes::Bytes;

use super::{
    Committer, Mcast, Now, Severity,
    callers::{ChangeFacts, Sending, SyncFacts},
    group::Failure,
    liveness::Roster,
    member::{Entry, LocalMember, Phase},
    merging::{self, Parts},
    pulse::Beat,
    readiness::{MergeFacts, ReadyFacts},
    sequence::Sequence,
    view::Shown,
};
use crate::{
    dcdb::{
        ProposeError,
        lineage::record::Record,
        session::{Kind, Session},
    },
    group::McastError,
    memdb::Digest,
    numbers::TreeVersion,
    timing::{GRACE, LAPSE, LONG_PAUSE, TICK},
    wire::{control::Control, fuse_msg::FuseMessage, lineage::OfflineKind, note::Progress},
};

/// Whether a long message is sent in pieces.
fn may_split(own: &LocalMember, roster: &Roster) -> bool {
    let has_peers = |session: &Session| !session.is_alone() && session.legacy().is_empty();
    own.session().is_some_and(has_peers) && roster.have_all_said_hello_since_joining(own)
}

impl Committer {
    /// Takes every step that is possible. `send` sends a message to the group.
    pub fn advance(&mut self, now: Now, send: &mut dyn FnMut(&Bytes) -> Result<(), McastError>) {
        let beat = self.pulse.beat(now.at);
        self.disk.discount_pause(beat.pause());
        if let Some(late) = beat.tick {
            self.tick(now, late);
        }
        // First what the input has made possible: each of these steps can enable the next.
        self.check_disk(now);
        self.trust_order_if_alone();
        self.check_up_to_date(now);
        self.activate(now);
        self.settle(now);
        self.merge(now);
        self.liveness.detector.note_answers(now.at, facts!(self));
        // Then the notes about the result. A probe is queued only if no other note is.
        self.report(now);
        self.check_members(now, beat);
        self.update_readiness(now);
        self.up_to_date.note_progress(&self.member);
        (self.listing).update(self.view.tree(), &self.member, &mut self.out);
        self.write_id(now);
        // Notes go before changes, and changes before the leader's updates, which can take long.
        while let Err(failure) = self.group.flush(now.at, send) {
            self.send_failed(now, &failure);
        }
        self.send_parked(now, send);
        while let Err(failure) = self.send_updates(now, send) {
            self.send_failed(now, &failure);
        }
        // Last, so that one transaction has all that the steps above have changed.
        let demand = self.reports.demand(&self.callers);
        self.disk.store(now.at, &self.member, demand, &mut self.out);
    }

    /// Runs the timers that count in seconds.
    fn tick(&mut self, now: Now, late: Duration) {
        // After a pause of this process, the states that it waits for may be unread in its queue.
        let was_paused = late >= LONG_PAUSE;
        if late >= TICK {
            // The callers' changes may be in that backlog too, so restart their timeout.
            self.callers.note_progress(now.at);
        }
        if was_paused || self.liveness.detector.is_progressing(facts!(self)) {
            self.member.dfsm.wait_longer(now.steady);
        }
        self.drive(now, |dfsm, app| dfsm.handle_tick(app, now.steady));
        self.liveness.roster.note_counted(&self.member);
        self.liveness.tick(now.at, &self.member, &mut self.group);
        self.resync_if_votes_changed(now);
        self.detect_lost_changes(now);
        if self.is_first() {
            self.member.dfsm.take_over_verification();
        }
        let has_said_hello = !self.liveness.roster.owes_hello();
        if self.member.participant.doubts_order() && has_said_hello && !self.group.has_unsent() {
            // An overloaded Corosync drops messages.
            self.say_hello(now);
        }
        self.merging
            .retry_if_changed(self.member.version(), self.member.merge_queue());
    }

    /// Whether this is the lowest member that is not left out.
    fn is_first(&self) -> bool {
        let first = self.liveness.roster.present(&self.member).next();
        first.is_some_and(|member| member.node == self.member.own().node)
    }

    /// After a skipped ring, a member confirms nothing until the trees have been compared. But if all others are left
    /// out, this one continues, and they synchronize when one of them sends a message.
    fn trust_order_if_alone(&mut self) {
        let (own, roster) = (&self.member, &self.liveness.roster);
        if roster.owes_hello() && own.has_entered() && roster.present(own).eq([own.own()]) {
            self.member.participant.set_doubts_order(false);
        }
    }

    pub(super) fn resync_if_votes_changed(&mut self, now: Now) {
        let would_block = (self.liveness.roster).would_block_synchronization(&self.member);
        if !self.is_first() || would_block || !self.member.takes_new_votes() {
            return;
        }
        if self.member.is_alone() {
            let own = [self.member.own()];
            self.drive(now, |dfsm, app| {
                dfsm.handle_membership(app, now.steady, &own, false)
            });
        } else {
            self.drive(now, |dfsm, _| dfsm.synchronize_again(now.steady));
        }
    }

    /// Sends a message whose delivery shows whether earlier changes are lost.
    fn detect_lost_changes(&mut self, now: Now) {
        self.callers.expire(now.at, &mut self.out);
        if self.callers.is_late(now.at) && self.member.has_entered() && !self.group.has_unsent() {
            // No such lock exists, so the message has no effect.
            let message = FuseMessage::UnlockRequest {
                checksum: Digest::default(),
                path: Bytes::from_static(b"priv/lock/-"),
            };
            self.send_unawaited(now, &message);
        }
    }

    /// Sends a message for which no caller waits.
    pub(super) fn send_unawaited(&mut self, now: Now, message: &FuseMessage) {
        let (subtype, payload) = (message.subtype(), message.encode());
        let (_, message) = self.member.dfsm.make_normal(now.unix, subtype, payload);
        self.group.send(message, false);
    }

    /// Detects a disk that is slow or hangs, and leaves the group if commits have waited too long for it. While another
    /// daemon hangs, leaving would only make the others wait longer.
    fn check_disk(&mut self, now: Now) {
        self.disk.check_delay(now.at, &mut self.out);
        let (roster, failed_disk) = (&self.liveness.roster, &mut self.liveness.failed_disk);
        failed_disk.update(now.at, &self.member, roster, self.disk.has_failed());
        let can_degrade = || roster.allows_fewer_copies(&self.member);
        let is_blocked = |it: &Session| !it.is_alone() && it.committed() < self.member.version();
        if let Some(patience) = self.disk.patience(can_degrade)
            && self.member.session().is_some_and(is_blocked)
            && let Some(since) = self.liveness.stall.since()
            && now.at >= failed_disk.free_since(since) + patience
        {
            self.leave(now, "the other nodes wait for the disk of this node");
        }
    }

    /// Withholds quorum from a member that may have missed changes, and otherwise keeps its record current.
    fn check_up_to_date(&mut self, now: Now) {
        if self.up_to_date.is_settled() {
            return;
        }
        let is_grace_over = self.is_grace_over(now);
        (self.up_to_date).update_wait(&self.member, is_grace_over, &mut self.out);
        let quorum = self.up_to_date.quorum();
        if quorum.is_quorate != self.member.quorum.is_quorate {
            self.apply_quorum(now, quorum);
        }
        if let Some(change) = self.up_to_date.update_record(&self.member) {
            let state = self.set_record(change.record);
            if change.adds_member {
                self.up_to_date.replace_record_at(state);
            }
            if change.needs_sync {
                self.disk.want_synced(state);
            }
        }
    }

    /// Returns the state of the database that has this record.
    pub(super) fn set_record(&mut self, record: Option<Record>) -> Sequence {
        self.member.participant.set_record(record);
        self.disk.standing_changed()
    }

    /// This member has the tree of a new session, at this version.
    pub(super) fn begin(&mut self, now: Now, version: TreeVersion) {
        let Some(kind) = self.member.session().map(|session| session.kind) else {
            return;
        };
        self.too_old.forget_members(&self.member);
        self.up_to_date.catch_up();
        if !self.member.is_alone() {
            self.member.readiness.join_others();
        }
        if kind.relies_on_legacy() {
            self.member.participant.establish(kind);
        }
        let state = self.disk.begin_session(self.member.standing().lineage());
        // No caller waits for that in a fallback, but it shows whose disks work well enough to restore the session.
        if let Kind::Majority(_) | Kind::Fallback(_) = kind {
            self.disk.want_synced(state);
        }
        let grace_ends = if self.member.is_degraded() {
            now.at
        } else {
            now.at + GRACE.saturating_sub(self.liveness.stall.waited(now.at))
        };
        let entry = Entry {
            promise: state,
            start: version,
        };
        if kind.relies_on_legacy() {
            self.member.activate(entry, state);
        } else {
            self.member.enter_session(entry, grace_ends);
        }
        self.reports.begin(version);
        self.merging.wake();
    }

    /// Makes this member count in its session. In a majority's session, that is once it and a majority have synced
    /// their promises; in a minority's, once the wait for missing members is over.
    pub(super) fn activate(&mut self, now: Now) {
        self.note_progress();
        let (Some(session), Phase::Entering { mut entry, .. }) =
            (self.member.session(), self.member.phase())
        else {
            return;
        };
        let kind = session.kind;
        if kind.is_offline() {
            if !self.member.quorum.is_quorate || !self.is_grace_over(now) {
                return;
            }
            self.open_offline(now, self.member.is_whole());
        } else if session.is_promised() && self.disk.synced().sequence >= entry.promise {
            self.member.participant.establish(kind);
            self.liveness.degraded.handle_established();
            // A returning legacy daemon ignores terms. If its tree wins by version, an earlier attempt can
            // still take effect.
            if !self.member.participant.is_upgrading() {
                self.callers.forget_attempts();
            }
        } else {
            return;
        }
        let from = self.disk.begin_session(self.member.standing().lineage());
        if kind.is_offline() {
            self.disk.want_synced(from);
        }
        entry.start = entry.start.min(self.member.version());
        self.member.activate(entry, from);
    }

    /// Whether a minority has given the daemons of the other nodes in its ring enough time to arrive.
    fn is_grace_over(&self, now: Now) -> bool {
        let own = &self.member;
        let has_waited = own.phase().grace_ends().is_none_or(|end| now.at >= end);
        own.is_whole() || has_waited && (!self.expects_changes(now) || own.is_degraded())
    }

    /// Accepts changes without a majority of the copies.
    fn open_offline(&mut self, now: Now, is_whole: bool) {
        if is_whole {
            self.member.readiness.meet_whole_ring();
        }
        // Changes count as witnessed only if no other partition can have quorum. A majority that is degraded, or
        // has lost a database, does not show that.
        let is_minority = !self.member.is_majority(self.member.members());
        let kind = if is_whole && !self.member.quorum.is_forced && is_minority {
            OfflineKind::Witnessed
        } else {
            OfflineKind::Forced
        };
        let is_adopted = !self.view.follows(self.tree());
        if is_adopted {
            // This member adopted its tree from a majority whose session ended before the tree was committed.
            // It has no earlier state of that tree to use as a base, so it could not merge the last changes.
            // Their outcome is unknown.
            self.callers.fail_after(
                self.member.known_committed(),
                &ProposeError::Busy,
                &mut self.out,
            );
        }
        let is_awaited = !is_adopted && self.callers.last_version() > Some(self.view.version());
        let shown = is_awaited.then(|| self.view.tree().clone());
        self.drive(now, |_, app| {
            app.participant
                .open_offline(kind, now.steady, now.unix, shown.as_ref())
        });
        if !is_whole && !self.member.is_degraded() {
            let text = "pmxcfs runs on too few nodes: changes are accepted here, and merged when the \
                        other nodes are back";
            self.out.log(Severity::Warning, text);
        }
    }

    fn progress(&self) -> Progress {
        self.reports.progress(report_facts!(self))
    }

    fn note_progress(&mut self) {
        let (progress, noted) = (
            self.progress(),
            self.reports.proven_progress(report_facts!(self)),
        );
        if let Some(session) = self.member.participant.session_mut() {
            session.set_own(progress, noted);
        }
    }

    /// Shows what is committed, and answers the callers of what is confirmed. Also called just before a session ends.
    pub(super) fn settle(&mut self, now: Now) {
        if self.member.participant.doubts_order() {
            return;
        }
        self.note_progress();
        self.show();
        if self.callers.first_version().is_some()
            && let Some(facts) = self.change_facts(now)
        {
            self.callers.answer_changes(now.at, facts, &mut self.out);
        }
        if self.callers.is_syncing() {
            let facts = self.sync_facts();
            self.callers.answer_syncs(now.at, &facts, &mut self.out);
        }
    }

    /// Shows what is committed to readers, and gives the host a committed `corosync.conf`.
    fn show(&mut self) {
        let shown = (self.view).publish(&self.member, &self.merging, &self.disk, &mut self.out);
        self.record_shown(&shown);
        // This reads the committed version and the wanted sync, which have just been recorded.
        (self.view).release_conf(&self.member, &self.disk, &mut self.out);
        if shown.is_released {
            self.callers.sync_at_least(self.view.version());
        }
    }

    /// Records in the lineage what is shown and committed.
    fn record_shown(&mut self, shown: &Shown) {
        for tree in &shown.trees {
            self.member.participant.mark_shown(tree);
        }
        let Some(committed) = shown.committed else {
            return;
        };
        let is_offline = self.member.has_entered() && self.member.is_offline();
        let standing = self.member.standing();
        let base = standing.lineage().offline.map(|offline| offline.base);
        let first = base.or(is_offline.then(|| standing.committed()));
        if first.is_some_and(|first| (standing.committed()..committed).contains(&first)) {
            // Store the committed version now: the next election depends on it, and there may be no
            // later transaction.
            let state = self.disk.edit(Vec::new());
            if base.is_none() {
                // Sync it too. Otherwise the changes that the last session left uncommitted would be
                // dropped after a power cut.
                self.disk.want_synced(state);
            }
        }
        self.member.participant.mark_committed(committed);
    }

    fn change_facts(&self, now: Now) -> Option<ChangeFacts> {
        let session = self.member.entered()?;
        let has_disk = self.disk.trouble().is_none() && !self.disk.is_behind(now.at);
        Some(ChangeFacts {
            received: session.received(),
            confirmed: session.confirmed(|member| self.liveness.roster.is_awaited(member)),
            stored: has_disk.then(|| self.progress().stored),
            is_merging: self.merging.is_unfinished(),
        })
    }

    fn sync_facts(&self) -> SyncFacts {
        let (member, roster) = (&self.member, &self.liveness.roster);
        let (synced, session) = (self.disk.synced(), member.entered());
        let is_current =
            synced.generation == self.tree().generation() && !self.disk.may_lose_record(member);
        SyncFacts {
            synced: is_current.then_some(synced.version),
            durable: session.map_or(TreeVersion::ZERO, |it| {
                it.durable(|peer| roster.must_sync(it, peer))
            }),
            durable_on_prompt: session.map_or(TreeVersion::ZERO, |it| {
                it.durable(|peer| roster.is_awaited(peer))
            }),
            has_majority: session.is_some() && !member.is_offline(),
            is_cut_off: !member.quorum.is_quorate || member.readiness.refusal().is_some(),
            is_unmerged: self.view.is_withheld()
                || self.merging.is_unfinished() && self.disk.trouble().is_some()
                || !member.is_ready() && member.readiness.awaits_merges(),
            trouble: self.disk.trouble().cloned().map(ProposeError::from),
        }
    }

    /// Takes the steps of the merge that are possible, and shows its result once it has finished.
    fn merge(&mut self, now: Now) {
        let may_submit =
            self.member.is_active() && self.accepts().is_ok() && self.view.follows(self.tree());
        let has_others = !self.member.readiness.has_all_merges(self.view.version());
        let (id, nonce) = (self.member.own().node, self.member.participant.nonce());
        let (queue, tree, standing) = self.member.participant.split_for_merge();
        let facts = merging::Facts {
            id,
            name: &self.member.name,
            nodes: &self.member.nodes,
            nonce,
            tree,
            standing,
            may_submit,
            has_others,
        };
        let mut parts = Parts {
            queue,
            disk: &mut self.disk,
            callers: &mut self.callers,
            out: &mut self.out,
        };
        if self.merging.advance(now, &facts, &mut parts) {
            self.show();
        }
    }

    /// Sends the notes about progress that are due.
    fn report(&mut self, now: Now) {
        if self.member.participant.doubts_order() {
            // A member that has not noticed the skipped ring would count them.
            return;
        }
        self.reports
            .exchange_directly(now.at, report_facts!(self), &mut self.group);
        self.note_progress();
        self.reports
            .send_progress(now.at, report_facts!(self), &mut self.group);
    }

    /// Updates the failure detector and the lease, and sends the probe that is due.
    fn check_members(&mut self, now: Now, beat: Beat) {
        // While a minority waits for the other daemons, its tree may lack their changes, and passes no barrier.
        let shown = match self.member.is_ready() {
            true => self.progress().shown,
            false => self.view.shown(self.tree().generation()),
        };
        let has_failed = self.disk.has_failed();
        // Without a majority, a member shows only what it has stored itself.
        let cannot_show = has_failed && self.member.is_offline();
        if beat.gap > LAPSE || self.disk.is_overdue(now.at) || cannot_show {
            self.liveness.lease.restart_probation(now.at);
        }
        let stall = &mut self.liveness.stall;
        stall.update(now.at, &self.member, &self.callers, &self.view);
        let usual_wait = self.reports.usual_wait(report_facts!(self));
        self.liveness
            .detector
            .plan(now.at, facts!(self), usual_wait);
        self.liveness.lease.pass_barriers(shown);
        if self.group.is_joined() && !self.group.has_unsent() {
            let (roster, failed_disk) = (&self.liveness.roster, &mut self.liveness.failed_disk);
            if failed_disk.take_report(now.at, &self.member, roster, has_failed) {
                self.group.send_control(Control::Disk { has_failed });
            }
            let (member, callers) = (&self.member, &self.callers);
            let is_merging = self.merging.is_unfinished();
            if let Some(probe) = self
                .liveness
                .next_probe(now.at, member, callers, is_merging)
            {
                self.group.send_control(probe);
            }
        }
    }

    /// Whether a member that has left will come back with changes that the members lack.
    pub(super) fn expects_changes(&self, now: Now) -> bool {
        self.liveness.absent.expects_any(now.at, &self.member)
    }

    fn merge_facts(&self, now: Now) -> MergeFacts {
        MergeFacts {
            is_unfinished: self.merging.is_unfinished(),
            has_changes: self.merging.has_changes(),
            is_active: self.merging.is_active(),
            expects_changes: self.expects_changes(now),
        }
    }

    /// Makes this node ready, which is one condition for its write bits. The rule is in
    /// [`Readiness::update`](super::readiness::Readiness::update).
    fn update_readiness(&mut self, now: Now) {
        let lease = &self.liveness.lease;
        let facts = ReadyFacts {
            is_quorate: self.member.quorum.is_quorate,
            session_start: self.member.phase().entry().map(|entry| entry.start),
            is_active: self.member.is_active(),
            shown: self.progress().shown,
            has_lease_or_probation: lease.is_held() || lease.is_on_probation(),
            is_catching_up: self.is_catching_up(),
            has_disk_trouble: self.disk.trouble().is_some(),
            merge: self.merge_facts(now),
            progress_at: self.callers.progress_at(),
        };
        let decision = self.member.readiness.update(now.at, &facts);
        if decision.announces_merged {
            let version = self.member.version();
            self.group.send_control(Control::Merged { version });
        }
        for member in decision.given_up {
            let text = format!(
                "{} has not merged its offline changes; this node continues without them",
                self.member.name_of(member.node)
            );
            self.out.log(Severity::Warning, text);
        }
        if decision.has_become_ready {
            self.show();
        }
        if self.member.is_ready() && self.member.has_entered() {
            self.liveness.absent.forget_returned(&self.member);
        }
    }

    fn write_id(&mut self, now: Now) {
        let is_settled = self.member.is_active()
            && self.writable().is_ok()
            && !self.member.readiness.lacks_merges(self.merge_facts(now))
            && !self.member.readiness.awaits_merges();
        if let Some(writer) = self.id_writer.as_mut().filter(|_| is_settled)
            && let Some(proposal) = writer.next_change(now.at, &self.member)
        {
            self.callers.park(proposal, self.tree().generation());
        }
    }

    fn send_parked(&mut self, now: Now, send: Mcast<'_>) {
        if !self.callers.has_parked() {
            if !self.group.has_unsent() {
                self.group.end_busy();
            }
            return;
        }
        let mut sending = Sending {
            accepts: self.accepts(),
            merge_step: self.merging.step(),
            holds_callers: self.member.readiness.lacks_merges(self.merge_facts(now))
                || self.member.participant.doubts_order()
                || self.reports.awaits_paths(now.at, report_facts!(self)),
            may_split: may_split(&self.member, &self.liveness.roster),
            route: self.reports.route(now.at, report_facts!(self)),
            shown: self.view.tree(),
            listing: &self.listing,
            is_active: self.member.is_active(),
            node_name: &self.member.name,
            participant: &self.member.participant,
            callers: &mut self.callers,
            dfsm: &mut self.member.dfsm,
            group: &mut self.group,
            pieces: &mut self.pieces,
            out: &mut self.out,
            direct: 0,
        };
        sending.send_parked(now, send);
        self.reports.count_direct(sending.direct);
    }

    fn send_updates(&mut self, now: Now, send: Mcast<'_>) -> Result<(), Failure> {
        let may_split = || may_split(&self.member, &self.liveness.roster);
        self.group
            .flush_updates(now.at, &mut self.pieces, may_split, send)
    }

    fn send_failed(&mut self, now: Now, Failure { error, or_leave }: &Failure) {
        let text = format!("a message to the configuration group could not be sent: {error}");
        self.out.log(Severity::DaemonLog, text);
        if *or_leave {
            self.drive(now, |dfsm, _| dfsm.handle_send_failure(&error.to_string()));
        }
    }
}
