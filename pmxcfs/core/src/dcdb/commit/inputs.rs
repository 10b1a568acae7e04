//! The committer's inputs. Each is passed to the parts that it concerns.
//!
//! When the connection to Corosync is lost, the node handles the messages that were already
//! delivered, and then acts as without quorum. It shows only itself as online, tries to reconnect
//! five times a second, and then joins both groups.

use bytes::Bytes;

use super::{
    Committer, Endpoint, Now, Output, QuorumState, Request, Severity, Ticket,
    callers::{Proposal, Who},
    liveness::checksum,
};
use crate::{
    dcdb::{ProposeError, StorageError, participant::Participant},
    dfsm::Mode,
    group::{NodeList, Tally},
    memdb::{Op, is_lock_path},
    numbers::TreeVersion,
    timing::Limits,
    wire::{
        MemberId,
        control::Control,
        dfsm::Message,
        fuse_msg::FuseMessage,
        lineage::Activity,
        note::Mark,
        piece::{Lane, Piece},
    },
};

/// Callers, readers and the disk.
impl Committer {
    /// A request of a caller, who gets exactly one [`Output::Answer`].
    pub fn handle_request(&mut self, now: Now, ticket: Ticket, request: Request) {
        match request {
            Request::Change(op, seen) => self.handle_change(now, ticket, op, Mark::None, seen),
            Request::Append(op) => self.handle_change(now, ticket, op, Mark::Append, 0),
            Request::Sync if self.member.readiness.is_stopping() => self
                .out
                .push(Output::Answer(ticket, Err(ProposeError::Busy))),
            Request::Sync => {
                // If the tree was replaced, wait for all of the new one, which has what the cluster kept of the old.
                let version = match self.view.follows(self.tree()) {
                    true => self.view.version(),
                    false => self.member.version(),
                };
                self.callers
                    .await_durable(now.at, Who::Caller(ticket), version);
            }
        }
    }

    /// Like [`Self::handle_request`], for a change with a mark. `seen` is the generation of the tree that the caller
    /// saw.
    pub fn handle_change(&mut self, now: Now, ticket: Ticket, op: Op, mark: Mark, seen: u64) {
        let proposal = Proposal::new(now.at, Who::Caller(ticket), op, mark);
        self.callers.park(proposal, seen);
    }

    /// Asks the members to release an old lock; does not wait for it.
    ///
    /// # Errors
    /// If this node is read-only.
    pub fn request_unlock(&mut self, now: Now, path: &Bytes) -> Result<(), ProposeError> {
        let entry = self.tree().find(path);
        let lock = entry.filter(|entry| entry.is_dir() && is_lock_path(path));
        let Some(checksum) = lock.map(|entry| entry.lock_checksum()) else {
            if self.view.tree().find(path).is_some() {
                // Its release is not committed yet, and the caller that waits for that may be on a node that hangs.
                self.liveness.lease.begin_barrier();
            }
            return Ok(());
        };
        self.listing.check()?;
        self.accepts()?;
        if self.member.has_entered() {
            let path = path.clone();
            self.send_unawaited(now, &FuseMessage::UnlockRequest { checksum, path });
        }
        Ok(())
    }

    /// Begins a read barrier for the readers that wait; returns its number.
    pub fn barrier(&mut self) -> u64 {
        self.liveness.lease.begin_barrier()
    }

    /// All readers see the tree of this generation and version, or a later one.
    pub fn handle_seen(&mut self, generation: u64, version: u64) {
        self.view.handle_seen(generation, TreeVersion(version));
    }

    /// The job has finished.
    pub fn handle_stored(&mut self, now: Now, result: Result<(), StorageError>) {
        let Some(error) = self.disk.handle_stored(result) else {
            return;
        };
        if let Some(tree) = self.disk.roll_back(self.member.tree()) {
            // No other node has these changes, so they can be refused, as on a standalone node.
            self.view.roll_back(&tree);
            self.callers
                .fail_after(tree.version(), &error.clone().into(), &mut self.out);
            self.member.participant.roll_back(tree, now.steady);
            let text = format!("the database could not be written: {error}");
            self.out.log(Severity::DaemonLog, text);
            if !self.disk.has_failed() {
                return;
            }
            self.disk.try_again();
        }
        self.disk.fail(now.at, error, &mut self.out);
    }

    /// The sync has finished.
    pub fn handle_synced(&mut self, now: Now, result: Result<(), StorageError>) {
        self.disk.handle_synced(result.is_ok());
        if let Err(error) = result {
            self.callers
                .fail_syncing(&error.clone().into(), &mut self.out);
            self.disk.try_again();
            self.disk.fail(now.at, error, &mut self.out);
        }
    }

    /// The process or its messaging daemon has not run for a while, and the others may have stopped
    /// waiting for it.
    pub fn handle_pause(&mut self) {
        self.liveness.lease.handle_pause();
        self.pieces.handle_pause();
    }

    /// Lets the members continue without the changes that they may have missed. Returns whether they were waiting.
    pub fn stop_waiting(&mut self, now: Now) -> bool {
        let was_waiting = self.up_to_date.stop_waiting(&self.member, &mut self.out);
        if was_waiting && !self.member.is_alone() {
            // The others learn of it from this member's claim.
            self.drive(now, |dfsm, _| dfsm.synchronize_again(now.steady));
        }
        was_waiting
    }

    /// Rejects changes from now on, answers all callers, and has the last state stored.
    pub fn stop(&mut self) {
        self.member.readiness.stop();
        self.callers.abort_all(&mut self.out);
        self.disk.finish(self.member.standing().committed());
    }
}

/// The messaging daemon, and the other members.
impl Committer {
    /// The messaging daemon is connected, and knows this process by that ID.
    pub fn handle_connected(&mut self, now: Now, own: MemberId) {
        self.member.dfsm.set_own(own);
        self.member.participant.set_own(own);
        self.group.handle_connected(now.at);
    }

    /// The connection to the messaging daemon is lost.
    pub fn handle_disconnected(&mut self, now: Now) {
        self.handle_quorum(now, QuorumState::default());
        self.start_over(now.at);
        self.callers.abort_all(&mut self.out);
    }

    /// The shell has joined the group, or must try again shortly.
    pub fn handle_join(&mut self, now: Now, has_joined: bool) {
        self.group.handle_join(now.at, has_joined);
    }

    /// Quorum or the ring has changed. Callers whose changes are confirmed by now still succeed.
    pub fn handle_quorum(&mut self, now: Now, quorum: QuorumState) {
        self.up_to_date.handle_quorum(quorum, &self.member);
        self.apply_quorum(now, self.up_to_date.quorum());
    }

    /// Nodes have left the ring, and quorum is not reported for the new one yet. That restarts the wait for stopped daemons,
    /// which the failover would have used up.
    pub fn handle_broken_ring(&mut self, now: Now) {
        self.up_to_date.handle_broken_ring();
        self.apply_quorum(now, self.up_to_date.quorum());
    }

    /// The host has been suspended, and the others may have worked without it, although no loss of quorum was reported. To be
    /// called just before the change of members that shows them gone.
    pub fn handle_absence(&mut self) {
        self.up_to_date.handle_break(&self.member);
    }

    /// The messaging daemon has this tally. Unless it has just been connected, all its reports up to then have been handled.
    pub fn handle_tally(&mut self, tally: Tally) {
        self.up_to_date.handle_tally(tally);
    }

    pub(super) fn apply_quorum(&mut self, now: Now, quorum: QuorumState) {
        self.settle(now);
        let was_quorate = self.member.quorum.is_quorate;
        self.liveness.handle_quorum(quorum.is_quorate, &quorum.ring);
        self.too_old.handle_ring(&quorum.ring);
        self.member.participant.set_ring(quorum.ring.clone());
        self.member.quorum = quorum;
        if !self.member.quorum.is_quorate {
            self.member.readiness.lose_quorum();
            self.callers.abort_delivered(&mut self.out);
            self.callers
                .fail_syncing(&ProposeError::Busy, &mut self.out);
            if was_quorate {
                self.callers.lose_quorum(now.at);
            }
        } else if !was_quorate {
            // Quorum may be reported before the membership change that ends this session, so the tree may be outdated.
            self.handle_pause();
        }
        self.member.restart_grace(now.at, was_quorate);
    }

    /// The configured nodes have changed.
    pub fn handle_nodes(&mut self, now: Now, nodes: NodeList) {
        self.member.set_nodes(nodes);
        self.resync_if_votes_changed(now);
    }

    /// This process receives datagrams on these endpoints, the preferred one first. `secret`: random bytes.
    pub fn handle_endpoints(&mut self, secret: [u8; 32], endpoints: Vec<Endpoint>) {
        self.reports.handle_endpoints(secret, endpoints);
    }

    /// A datagram has arrived, from anywhere.
    pub fn handle_datagram(&mut self, datagram: &[u8]) {
        if let Some(session) = self.member.entered_mut() {
            self.reports.handle_datagram(datagram, session);
        }
    }

    /// `len` bytes of a long message have arrived. That is a sign of life: its sender cannot answer until it has sent
    /// the rest.
    pub fn handle_unfinished(&mut self, from: MemberId, len: usize) {
        self.liveness
            .handle_unfinished(self.pulse.last(), from, len);
    }

    /// The members of the group have changed.
    pub fn handle_membership(&mut self, now: Now, members: &[MemberId], joined: &[MemberId]) {
        if !self.group.is_joined() {
            return;
        }
        self.settle(now);
        let interrupts = matches!(self.mode(), Mode::StartSync | Mode::Update);
        let gather = Limits::new(members.len()).gather * interrupts.into();
        self.group.regroup(now.at, gather);
        let is_left_alone = self.liveness.roster.is_left_alone(&self.member, members);
        self.liveness.handle_membership(members, joined);
        if members.len() > 1 && members.contains(&self.member.own()) {
            self.say_hello(now);
        }
        if !joined.is_empty() {
            self.announce_merge();
        }
        self.regroup(now, members, joined, is_left_alone);
    }

    /// Corosync has skipped a ring, so the members may have got different messages, even if it reports no change.
    ///
    /// They synchronize at the first hello, since not every member may notice the ring. Until then, this one
    /// confirms nothing. A legacy member would ignore that synchronization, so the trees are verified instead.
    ///
    /// If the others have had to wait for this member, it sends a roll call first, and says hello when it hears one of them.
    /// So it continues if they all hang.
    ///
    /// For example, n1 grants a lock, and n3 misses that because its Corosync is paused. n1 and n2 form a ring, and then
    /// another with n3, and both break before they have reported anything. In the third ring, no member seems to have left
    /// or joined, and n3 would grant the lock again.
    pub fn handle_skipped_ring(&mut self, now: Now) {
        if !matches!(self.mode(), Mode::Synced | Mode::Update) || self.members().count() < 2 {
            return;
        }
        let says_hello = |member: &MemberId| self.liveness.roster.has_said_hello(*member);
        if self.members().all(|member| says_hello(&member)) {
            self.settle(now);
            self.member.participant.set_doubts_order(true);
            let others = self.members().filter(|it| *it != self.member.own());
            let is_needed = !self.member.is_majority(others);
            if is_needed && self.liveness.lease.is_held() {
                self.liveness.roster.owe_hello();
                self.liveness.detector.hurry();
            } else {
                self.liveness.roster.take_hello();
                self.say_hello(now);
            }
        } else if self.members().find(says_hello) == Some(self.member.own()) {
            self.member.dfsm.verify_soon();
        }
    }

    pub(super) fn say_hello(&mut self, now: Now) {
        let lineage = self.member.standing().lineage();
        let lacks_past = lineage.is_recovering || lineage.cluster.is_none();
        let hello = self
            .liveness
            .lease
            .hello(now.at, self.member.is_ready(), lacks_past);
        self.group.send_control(hello);
    }

    /// Starts a synchronization of these members.
    fn regroup(&mut self, now: Now, members: &[MemberId], joined: &[MemberId], is_alone: bool) {
        let stays = |node: &u32| {
            let on_node = |member: &MemberId| member.node == *node;
            members.iter().any(on_node) && !joined.iter().any(on_node)
        };
        self.member.participant.retain_continuous(stays);
        self.pieces.forget();
        self.drive_admitting(now, self.member.admission(is_alone), |dfsm, app| {
            dfsm.handle_membership(app, now.steady, members, !joined.is_empty());
        });
    }

    /// A message of the group.
    pub fn handle_message(&mut self, now: Now, from: MemberId, message: &Bytes) {
        if !self.group.is_joined() || self.liveness.roster.is_excluded(from) {
            return;
        }
        self.liveness.heard(now.at, from, message.len());
        if from != self.member.own() && self.liveness.roster.take_hello() {
            self.settle(now);
            self.member.participant.set_doubts_order(true);
            self.say_hello(now);
        }
        if self.mode() == Mode::StartSync
            && from != self.member.own()
            && self.member.dfsm.awaited().1.contains(&from)
        {
            // The sender still owes its state, but is working through its backlog, so callers keep waiting.
            self.callers.note_progress(now.at);
        }
        let Some(message) = self.assemble(now, from, message) else {
            return;
        };
        if Message::is_update(&message) {
            self.reports.note_path_progress(now.at);
            self.callers.note_progress(now.at);
            if from == self.member.own() {
                self.pieces.pace(Lane::Update).returned(now.at);
            }
        }
        // The message may start a synchronization, which needs this member's claim.
        self.activity_at_last_message = Activity {
            is_serving: self.member.is_ready(),
            is_merging: self.expects_changes(now),
            is_withholding: self.view.is_withheld(),
        };
        let admission = self.member.admission(self.member.is_alone_and_inactive());
        self.drive_admitting(now, admission, |dfsm, app| {
            dfsm.handle_message(app, now.steady, from, &message)
        });
    }

    /// The message to deliver: `message` itself if it is not a piece, or the whole message if it is a head. `None` for a
    /// piece of a tail, and for a message that is incomplete.
    fn assemble(&mut self, now: Now, from: MemberId, message: &Bytes) -> Option<Bytes> {
        let Some(piece) = Piece::of(Participant::PROTOCOL, message) else {
            return Some(message.clone());
        };
        if !self.member.takes_pieces() {
            return None;
        }
        if !piece.is_head {
            self.callers.note_progress(now.at);
            let is_own = from == self.member.own();
            self.pieces.add(now.at, from, is_own, &piece);
            return None;
        }
        let message = self.pieces.complete(from, &piece);
        if message.is_none() {
            // Either all members lack a piece, or this member has dropped out of the ring and is about
            // to learn of that.
            let text = format!(
                "a long message of {} is incomplete",
                self.member.name_of(from.node)
            );
            self.out.log(Severity::DaemonLog, text);
        }
        message
    }

    pub(super) fn handle_control(&mut self, now: Now, from: MemberId, control: Control) {
        let own = self.member.own();
        match control {
            Control::Hello { lease, lacks_past } => {
                self.liveness.roster.greet(from);
                self.liveness.roster.set_lacks_past(from, lacks_past);
                // A hello precedes its sender's claim, so Corosync has left out a change of membership.
                let is_unexpected = from != own && self.mode() == Mode::Synced;
                if is_unexpected || self.member.participant.doubts_order() {
                    let listed = self.liveness.roster.forget_leases();
                    self.handle_membership(now, &listed, &[]);
                }
                if from != own {
                    self.liveness.roster.set_lease(from, lease);
                }
            }
            Control::Merged { version } => {
                if !self.member.is_ready() && self.member.readiness.awaits_merge_of(from.node) {
                    // That member may have brought changes that readers have seen here.
                    self.callers.sync_at_least(version);
                }
                self.member.readiness.handle_merged(from, version);
            }
            Control::Exclude { among, .. } if self.liveness.roster.is_outdated(from, among) => {}
            // This member leaves even if it lists other members than the sender, which may have stopped waiting.
            Control::Exclude { member, .. } if member == own => self.leave_excluded(now, from),
            Control::Exclude { member, among } => {
                if among == checksum(self.members()) && self.members().any(|it| it == member) {
                    self.exclude(now, member, from == own);
                }
            }
            _ => {
                let (member, callers) = (&self.member, &self.callers);
                let (group, out) = (&mut self.group, &mut self.out);
                (self.liveness).handle_note(now.at, (from, control), member, callers, group, out);
            }
        }
    }

    fn exclude(&mut self, now: Now, member: MemberId, is_own: bool) {
        let text = format!(
            "pmxcfs on {} does not answer; it counts as stopped until it joins again",
            self.member.name_of(member.node)
        );
        self.out.log_once(Severity::Warning, is_own, text);
        self.settle(now);
        self.liveness.roster.exclude(member);
        let members: Vec<MemberId> = self.members().filter(|other| *other != member).collect();
        let is_left_alone = self.liveness.roster.is_left_alone(&self.member, &members);
        self.regroup(now, &members, &[], is_left_alone);
    }

    /// A member has asked to degrade the session, or to restore it.
    pub(super) fn switch_session(&mut self, now: Now, from: MemberId, degrades: bool) {
        // A member that lacks the last update has dropped out of the ring, and is about to learn of that.
        if !self.member.dfsm.are_all_synced() {
            return;
        }
        self.settle(now);
        self.drive(now, |_, app| app.participant.switch_session(&app.context));
        let is_own = from == self.member.own();
        if !degrades {
            let text = "a majority of the nodes stores the changes again";
            return self.out.log_once(Severity::Notice, is_own, text);
        }
        let text = "too few nodes keep up: changes are accepted with fewer copies until the others have \
                    caught up";
        self.out.log_once(Severity::Warning, is_own, text);
        self.liveness.degraded.begin(now.at, self.member.version());
        self.view.degraded(&self.member, from);
        // Activate at once: changes that were under way are delivered right after the switch.
        self.activate(now);
    }
}
