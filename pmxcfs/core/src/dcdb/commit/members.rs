//! Carries out what [`Liveness`] decides, and follows the changes of the group's members.

use super::{
    Committer, Now, Severity,
    liveness::{Decision, Facts, Finding, Liveness, Reads},
};
use crate::{
    dfsm::Mode,
    wire::{MemberId, control::Control, note::Note},
};

impl Committer {
    pub(super) fn facts(&self) -> Facts<'_> {
        Facts {
            dfsm: &self.dfsm,
            callers: &self.callers,
            entry: self.entry,
            is_quorate: self.quorum.is_quorate,
            is_merging: self.merging.is_unfinished(),
        }
    }

    /// Gives [`Liveness`] an input, and does what it decides.
    pub(super) fn consult(&mut self, input: impl FnOnce(&mut Liveness, Facts<'_>)) {
        let facts = Facts {
            dfsm: &self.dfsm,
            callers: &self.callers,
            entry: self.entry,
            is_quorate: self.quorum.is_quorate,
            is_merging: self.merging.is_unfinished(),
        };
        input(&mut self.liveness, facts);
        while let Some(decision) = self.liveness.poll() {
            match decision {
                Decision::Send(control) => self.group.send_control(control),
                Decision::Degrade | Decision::Restore => {
                    if let Some(session) = self.session().map(|session| session.id) {
                        let degrades = decision == Decision::Degrade;
                        self.group.send_note(&Note::Switch { session, degrades });
                    }
                }
                Decision::Report(finding) => self.report(finding),
            }
        }
    }

    fn report(&mut self, finding: Finding) {
        match finding {
            Finding::Slow { member, is_own } => {
                let text = format!(
                    "pmxcfs on {} is slow or hangs; going on without it until it keeps up",
                    self.name_of(member.node)
                );
                self.log_once(is_own, text);
            }
            Finding::KeepsUp(member) => {
                let text = format!("pmxcfs on {} keeps up again", self.name_of(member.node));
                self.log(Severity::Detail, text);
            }
            Finding::OnProbation(length) => {
                let text = format!(
                    "this node is too slow for the others; it checks with them before each read until it has \
                     kept up for {} s",
                    length.as_secs()
                );
                self.log(Severity::Warning, text);
            }
            Finding::ProbationServed => self.log(Severity::Notice, "this node keeps up again"),
        }
    }

    /// Logs a warning on every member. Only the member that made the decision (`is_own`) writes it to the cluster
    /// log.
    fn log_once(&mut self, is_own: bool, text: String) {
        let severity = if is_own {
            Severity::Warning
        } else {
            Severity::Detail
        };
        self.log(severity, text);
    }

    /// The members of the group have changed.
    pub fn handle_membership(&mut self, now: Now, members: &[MemberId], joined: &[MemberId]) {
        if !self.group.is_joined {
            return;
        }
        self.settle(now);
        let is_ready = self.is_ready;
        let is_left_alone = self.liveness.is_left_alone(self.facts(), members);
        let is_gone = |old: &MemberId| members.iter().all(|member| member.node != old.node);
        for member in Vec::from_iter(self.members().filter(is_gone)) {
            let state = (self.awaited_merges.contains(member), is_ready);
            self.consult(|liveness, facts| liveness.handle_gone(now.at, facts, member, state));
        }
        self.consult(|liveness, facts| {
            liveness.handle_membership(members, joined);
            if members.len() > 1 && members.contains(&facts.dfsm.own()) {
                liveness.say_hello(now.at, is_ready);
            }
        });
        if !joined.is_empty() {
            self.announce_merge();
        }
        self.regroup(now, members, joined, is_left_alone);
    }

    /// Starts a synchronization of these members.
    fn regroup(&mut self, now: Now, members: &[MemberId], joined: &[MemberId], is_alone: bool) {
        let stays = |node: &u32| {
            let on_node = |member: &MemberId| member.node == *node;
            members.iter().any(on_node) && !joined.iter().any(on_node)
        };
        self.dfsm.app_mut().retain_continuous(stays);
        self.pieces.forget();
        self.admit(is_alone);
        self.drive(now, |dfsm| {
            dfsm.handle_membership(now.steady, members, !joined.is_empty());
        });
        self.admit(false);
    }

    pub(super) fn handle_control(&mut self, now: Now, from: MemberId, control: Control) {
        let own = self.dfsm.own();
        match control {
            Control::Hello { lease, is_current } => {
                self.liveness.greet(from, is_current);
                if from == own {
                    return;
                }
                if self.mode() == Mode::Synced {
                    // A hello precedes its sender's claim, so Corosync has left out a change of membership.
                    let listed = self.liveness.forget_leases();
                    self.handle_membership(now, &listed, &[]);
                }
                self.liveness.set_lease(from, lease);
            }
            Control::Merged { version } => self.awaited_merges.finished(from, version),
            // This member leaves even if the others ignore the note, because its sender has stopped waiting.
            Control::Exclude { member, .. } if member == own => self.leave_excluded(now, from),
            Control::Exclude { member, among } => {
                if self.facts().is_among(member, among) {
                    self.exclude(now, member, from == own);
                }
            }
            _ => self
                .consult(|liveness, facts| liveness.handle_control(now.at, facts, from, control)),
        }
    }

    fn exclude(&mut self, now: Now, member: MemberId, is_own: bool) {
        let text = format!(
            "pmxcfs on {} does not answer; it counts as stopped until it joins again",
            self.name_of(member.node)
        );
        self.log_once(is_own, text);
        self.settle(now);
        self.liveness.exclude(member);
        let members: Vec<MemberId> = self.members().filter(|other| *other != member).collect();
        let is_left_alone = self.liveness.is_left_alone(self.facts(), &members);
        self.regroup(now, &members, &[], is_left_alone);
    }

    /// A member has asked to degrade the session, or to restore it.
    pub(super) fn switch_session(&mut self, now: Now, from: MemberId, degrades: bool) {
        // A member that lacks the last update has dropped out of the ring, and is about to learn of that.
        if !self.dfsm.are_all_synced() {
            return;
        }
        self.settle(now);
        self.drive(now, |dfsm| dfsm.app_mut().switch_session());
        let is_own = from == self.dfsm.own();
        if !degrades {
            let text = "a majority of the nodes stores the changes again";
            let severity = if is_own {
                Severity::Notice
            } else {
                Severity::Detail
            };
            return self.log(severity, text);
        }
        let text = "too few nodes keep up: changes are accepted with fewer copies until the others have \
                    caught up";
        self.log_once(is_own, text.to_owned());
        self.liveness
            .handle_degraded(now.at, self.dfsm.app().version());
        // Activate at once: changes that were under way are delivered right after the switch.
        self.activate(now);
    }

    /// `len` bytes of a long message have arrived. That is a sign of life: its sender cannot answer until it has sent
    /// the rest.
    #[doc(hidden)]
    pub fn handle_unfinished(&mut self, from: MemberId, len: usize) {
        self.liveness.handle_unfinished(from, len);
    }

    /// Notes what this member waits for, and sends the probe that is due.
    pub(super) fn watch_members(&mut self, now: Now) {
        let (published, is_unpublished) = (self.publisher.version(), !self.publisher.is_empty());
        let shown = self.publisher.shown(self.tree().generation());
        let has_failed = self.disk.has_failed();
        // Without a majority, a member shows only what it has stored itself.
        let cannot_show = has_failed && self.facts().is_minority();
        let has_lapsed = self.disk.is_overdue(now.at) || cannot_show;
        let may_send = self.group.is_joined && !self.group.has_unsent();
        let usual_wait = self.direct_timeout();
        self.consult(|liveness, facts| {
            liveness.note_stall(now.at, facts, published, is_unpublished);
            liveness.plan_watch(now.at, facts, usual_wait);
            liveness.keep_lease(now.at, shown, has_lapsed);
            if may_send {
                liveness.report_disk(now.at, facts, has_failed);
                liveness.probe_if_due(now.at, facts);
            }
        });
    }

    /// The process or its messaging daemon has not run for a while, and the others may have stopped
    /// waiting for it.
    pub fn handle_pause(&mut self) {
        self.liveness.handle_pause();
        self.pieces.handle_pause();
    }

    /// Whether this node's tree may lack changes whose callers on other nodes have been answered.
    #[must_use]
    pub fn is_catching_up(&self) -> bool {
        let is_member = self.quorum.is_quorate && self.group.is_joined;
        let is_skipped = self
            .session()
            .is_some_and(|session| session.skipped().is_some());
        is_member && (self.liveness.owes_barrier() || is_skipped)
    }

    /// What readers must do at present.
    #[must_use]
    pub fn reads(&self) -> Reads {
        if self.is_ready && (!self.liveness.holds_lease() || self.is_catching_up()) {
            Reads::AfterBarrier
        } else {
            Reads::Direct
        }
    }

    /// Whether the kernel may answer readers from its cache.
    #[must_use]
    pub fn may_cache(&self) -> bool {
        !self.liveness.is_on_probation() && self.reads() == Reads::Direct
    }

    /// Begins a read barrier for the readers that wait; returns its number.
    pub fn barrier(&mut self) -> u64 {
        self.liveness.barrier()
    }

    /// Whether readers see every change that was answered anywhere before that barrier began.
    #[must_use]
    pub fn has_passed(&self, barrier: u64) -> bool {
        self.liveness.has_passed(barrier)
    }

    /// Whether this node may report quorum, as far as its readers are concerned.
    pub(super) fn has_current_reads(&self) -> bool {
        (self.liveness.holds_lease() || self.liveness.is_on_probation()) && !self.is_catching_up()
    }
}
