//! Claims and notes: the messages that members without them ignore.
//!
//! A member that makes a claim holds back its state until every member has sent a claim or a state.
//! All of them reach that point with the same message, and so with the same knowledge. If the claims show that
//! some states are equal, each is sent only once.
//!
//! All members send their states if one runs a legacy daemon, or if a state may differ from its
//! claim: a member is foreign, may withdraw offline changes, or has a file with a length but no
//! data.

use bytes::Bytes;

use super::{Action, App, Dfsm, Message, Mode, Opening, Peer, Violation, seconds};
use crate::wire::{
    MemberId,
    control::Control,
    dfsm::Epoch,
    note::{Aside, Note},
};

/// The last step of a synchronization: the leader sends its updates.
pub(crate) const UPDATE_STEP: u8 = 3;

impl Dfsm {
    /// Creates a message for [`App::note`].
    pub(crate) fn make_note(protocol: u32, note: Bytes) -> Bytes {
        Aside::Note(note).into_message().encode(protocol)
    }

    /// Whether a message opens a synchronization, and is sent again for the next.
    pub(crate) fn is_opening(protocol: u32, message: &Bytes) -> bool {
        let Ok(message) = Message::decode(protocol, message.clone()) else {
            return false;
        };
        match Aside::of(&message) {
            Some(Aside::Claim(..)) => true,
            Some(Aside::Note(note)) => {
                matches!(Note::decode(note), Ok(Note::Control(Control::Hello { .. })))
            }
            None => matches!(message, Message::SyncStart { .. }),
        }
    }

    /// The members have changed again before the shell has taken these messages.
    pub(super) fn drop_openings(&mut self) {
        if self.has_claimed {
            let is_opening = |message: &Bytes| Self::is_opening(self.protocol, message);
            self.actions
                .retain(|it| !matches!(it, Action::Send { message, .. } if is_opening(message)));
        }
    }

    /// Starts a synchronization without a change of membership. All members must make claims: a C
    /// daemon would not take part.
    pub(crate) fn synchronize_again(&mut self, now: u64) {
        let (time, epoch) = (seconds(now), self.next_epoch(now));
        self.send(&Message::SyncStart { time, epoch }, false);
    }

    /// The step of the synchronization that this process waits for, and the members that have yet to
    /// take it.
    pub(crate) fn awaited(&self) -> (u8, Vec<MemberId>) {
        let members = |is_due: &dyn Fn(&Peer) -> bool| {
            let due = self.members.iter().filter(|member| is_due(member));
            due.map(|member| member.id).collect()
        };
        match self.mode {
            Mode::StartSync if !self.state_timer.is_started() => {
                (0, self.members().take(1).collect())
            }
            Mode::StartSync if self.owes_state => {
                (1, members(&|it| it.claim.is_none() && it.state.is_none()))
            }
            Mode::StartSync => (
                2,
                members(&|it| it.state.is_none() && it.same_state_as.is_none()),
            ),
            Mode::Update => (UPDATE_STEP, self.updater_of(self.own).into_iter().collect()),
            _ => (UPDATE_STEP + 1, Vec::new()),
        }
    }

    /// Continues a synchronization that waits only for members on these nodes, as if their states were empty.
    ///
    /// Each member decides that independently, so it is only for a group whose members need not evaluate the same states.
    pub fn do_without(&mut self, app: &mut impl App, now: u64, nodes: &[u32]) {
        let is_left_out = |member: &MemberId| nodes.contains(&member.node);
        let (step, awaited) = self.awaited();
        if self.mode != Mode::StartSync || !awaited.iter().all(is_left_out) {
            return;
        }
        if step > 0 {
            let members = self.members.iter_mut();
            for member in members.filter(|member| awaited.contains(&member.id)) {
                member.state = Some(Bytes::new());
            }
            self.continue_synchronization(app, now);
        } else if self.members().find(|member| !is_left_out(member)) == Some(self.own) {
            self.state_timer.started();
            self.synchronize_again(now);
        }
    }

    /// The members that have yet to send their states are slow, and have not missed the synchronization. To
    /// leave and rejoin would not help.
    pub fn wait_longer(&mut self, now: u64) {
        self.state_timer.extend(now);
    }

    /// Whether this process leaves because it has waited too long for states.
    pub(crate) fn has_timed_out(&self) -> bool {
        self.state_timer.has_run_out()
    }

    /// Whether no member waits for states or updates.
    pub(crate) fn are_all_synced(&self) -> bool {
        self.mode == Mode::Synced && self.members.iter().all(|it| it.synced)
    }

    /// The member whose updates this one waits for, if it does.
    pub(crate) fn updater_of(&self, id: MemberId) -> Option<MemberId> {
        let waits = self.members.iter().any(|it| it.id == id && !it.synced);
        let leader = self.members.iter().find(|it| it.synced && waits)?;
        self.updater.or(Some(leader.id))
    }

    pub(super) fn handle_aside(
        &mut self,
        app: &mut impl App,
        now: u64,
        from: MemberId,
        aside: Aside,
    ) {
        match aside {
            Aside::Note(note) => app.note(from, note),
            Aside::Claim(epoch, claim) if epoch == self.epoch && self.owes_state => {
                if let Some(member) = self.members.iter_mut().find(|member| member.id == from) {
                    member.claim = Some(claim);
                    self.state_timer.extend(now);
                }
                self.continue_synchronization(app, now);
            }
            Aside::Claim(..) => {}
        }
    }

    /// Ignores the rest of this synchronization, by taking an epoch that no other member has. The others may finish it
    /// without this member's state, and their updates would then be a reason to leave.
    fn skip_synchronization(&mut self, now: u64) {
        self.epoch = self.next_epoch(now);
    }

    pub(super) fn next_epoch(&mut self, now: u64) -> Epoch {
        self.epoch_counter = self.epoch_counter.wrapping_add(1);
        Epoch::new(self.epoch_counter, seconds(now), self.own)
    }

    pub(super) fn send_state_if_due(&mut self, app: &mut impl App, now: u64) {
        let has_opened = |it: &Peer| it.claim.is_some() || it.state.is_some();
        if !self.owes_state || self.mode != Mode::StartSync || !self.members.iter().all(has_opened)
        {
            return;
        }
        let opening = |member: &Peer| {
            let claim = member.claim.clone().map(Opening::Claim);
            let opening = claim.or_else(|| member.state.clone().map(Opening::State))?;
            Some((member.id, opening))
        };
        let openings: Option<Vec<_>> = self.members.iter().map(opening).collect();
        let own = self.members.iter().position(|member| member.id == self.own);
        let (Some(openings), Some(own)) = (openings, own) else {
            return;
        };
        self.owes_state = false;
        let blob = match app.state_among(now, &openings, own) {
            Ok(Some(blob)) => blob,
            Ok(None) => return self.skip_synchronization(now),
            Err(Violation(reason)) => return self.leave(reason),
        };
        let digests = app.state_digests(&openings).unwrap_or_default();
        for (at, (member, digest)) in self.members.iter_mut().zip(&digests).enumerate() {
            member.same_state_as = digests
                .iter()
                .take(at)
                .position(|earlier| earlier == digest);
        }
        if self
            .members
            .iter()
            .skip(1)
            .all(|it| it.same_state_as == Some(0))
        {
            let states = Vec::from_iter(self.members().map(|id| (id, blob.clone())));
            self.evaluate(app, now, &states);
        } else if self
            .members
            .get(own)
            .is_some_and(|it| it.same_state_as.is_none())
        {
            self.send_state(now, blob);
        }
    }
}
