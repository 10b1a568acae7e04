//! The participant as the application of the state machine: the steps of a synchronization, notes, and the delivery of
//! changes.

use bytes::Bytes;

use super::{Context, Participant};
use crate::{
    dcdb::{
        event::{Admission, Delivered, Event},
        lineage::{
            candidacy::NoElection,
            election::{Candidate, Election, Foreign},
        },
        replica::Rules,
        session::{Kind, Session},
    },
    dfsm::{App, Delivery, Evaluation, NormalMessage, Opening, Violation},
    memdb::{Digest, GuestPath, Tree},
    merge::paths::RECEIPTS,
    numbers::SessionId,
    wire::{
        MemberId,
        fuse_msg::subtype,
        lineage::Claim,
        note::{Mark, Note, Route},
    },
};

/// The participant, as the state machine sees it during one input.
pub(in crate::dcdb) struct Call<'a> {
    pub(in crate::dcdb) participant: &'a mut Participant,
    pub(in crate::dcdb) context: Context,
}

impl App for Call<'_> {
    const PROTOCOL: u32 = Participant::PROTOCOL;

    fn verifies(&self) -> bool {
        self.participant.replica.verifies()
    }

    fn membership(&mut self, members: &[MemberId], lowest: bool) {
        let participant = &mut *self.participant;
        participant.events.push_back(Event::Ended);
        participant.end_session();
        (participant.is_alone, participant.doubts_order) = (members.len() == 1, false);
        participant.replica.membership(members, lowest);
    }

    fn state(&mut self, now: u64) -> Bytes {
        let participant = &mut *self.participant;
        let blob = participant.replica.state(now);
        participant.take_effects(self.context.unix);
        blob
    }

    fn claim(&mut self, now: u64) -> Option<Bytes> {
        let participant = &mut *self.participant;
        if participant.session.is_some() || participant.election.is_some() {
            participant.events.push_back(Event::Ended);
        }
        participant.end_session();
        participant.doubts_order = false;
        participant.return_to_base(now, self.context.unix);
        let mut claim = participant.new_claim(&self.context);
        (claim.index, claim.running) = (participant.replica.index_digest(), participant.running());
        claim.activity.is_merging |= participant.merge_queue.has_changes();
        Some(claim.encode())
    }

    fn state_digests(&self, _: &[(MemberId, Opening)]) -> Option<Vec<Digest>> {
        self.participant.election.as_ref()?.state_digests()
    }

    fn state_among(
        &mut self,
        now: u64,
        openings: &[(MemberId, Opening)],
        own: usize,
    ) -> Result<Option<Bytes>, Violation> {
        let participant = &mut *self.participant;
        let election = match Election::decode(openings) {
            Ok(election) => election,
            Err(NoElection::Malformed(violation)) => return Err(violation),
            Err(NoElection::TooOld(old)) => {
                participant.events.push_back(Event::TooOld(old));
                return Ok(None);
            }
        };
        if let Some(foreign) = election.foreign(own) {
            return Err(participant.refuse(foreign == Foreign::Tied));
        }
        let (tree, queue) = (participant.replica.tree(), &mut participant.merge_queue);
        if election.overrules(own)
            && let Some((shown, aside)) = (participant.standing).withdraw_unshown(
                tree,
                (&election, own),
                queue,
                self.context.unix,
            )
        {
            participant.rewind(shown, aside, now);
        }
        let state = election.present(own, &mut participant.replica, openings, now);
        participant.take_effects(self.context.unix);
        participant.election = Some(election);
        state.map(Some)
    }

    fn evaluate(
        &mut self,
        _now: u64,
        states: &[(MemberId, Bytes)],
        own: usize,
    ) -> Result<Evaluation, Violation> {
        let participant = &mut *self.participant;
        let Some(election) = participant.election.take() else {
            return Err(Violation("states without an election".into()));
        };
        let sender = |leader, synced: &[bool]| election.sender(leader, synced);
        let mut evaluation = participant.replica.compare(states, own, sender)?;
        let Some((leader, index)) = participant.replica.leader() else {
            return Err(Violation("a synchronization without a leader".into()));
        };
        if election.is_stray(own, participant.replica.tree(), index) {
            return Err(participant.refuse(false));
        }
        let leader = states
            .iter()
            .position(|(member, _)| *member == leader)
            .unwrap_or(own);
        let (node, version) = (election.node(leader), index.version);
        evaluation.updater = states
            .get(sender(leader, &evaluation.synced))
            .map(|it| it.0);
        let name = participant
            .names
            .get(&node)
            .cloned()
            .unwrap_or_else(|| format!("node {node}"));
        let reason = match evaluation.synced.contains(&false) {
            true => election.reason(leader),
            false => "all nodes have the same files",
        };
        tracing::info!("election: the files of {name} lead, at version {version}: {reason}");
        participant.conclude(&election, leader, &evaluation.synced, own);
        if participant.has_no_legacy() {
            let keeps_tree = evaluation.synced.get(own) == Some(&true);
            participant.events.push_back(Event::Dropped { keeps_tree });
        }
        Ok(evaluation)
    }

    fn drops_waiting(&self) -> bool {
        self.participant.has_no_legacy()
    }

    fn commit(&mut self, now: u64, updates: Vec<Bytes>) -> Result<(), Violation> {
        let participant = &mut *self.participant;
        participant.replica.commit(now, updates)?;
        participant.take_effects(self.context.unix);
        Ok(())
    }

    fn synced(&mut self, _now: u64) -> Vec<(u16, Bytes)> {
        let participant = &mut *self.participant;
        if participant.is_alone {
            let claim = participant.new_claim(&self.context);
            let claim = Candidate::Claim(claim.into());
            participant.conclude(
                &Election::new(vec![(participant.own, claim)]),
                0,
                &[true],
                0,
            );
        }
        participant.begin(Event::Began, self.context.unix);
        Vec::new()
    }

    fn note(&mut self, from: MemberId, note: Bytes) {
        let participant = &mut *self.participant;
        // Notes that cannot be decoded are ignored: they may be from a later release.
        match (Note::decode(note), &mut participant.session) {
            (Ok(Note::Refused), _) => participant.events.push_back(Event::Foreign(from)),
            (Ok(Note::Control(it)), _) => participant.events.push_back(Event::Control(from, it)),
            (Ok(Note::Ack { .. } | Note::Poll { .. }), _) if participant.doubts_order => {}
            (Ok(Note::Contact { session, contact }), Some(own)) if session == own.id => {
                participant.events.push_back(Event::Contact(from, contact));
            }
            (Ok(Note::Poll { session, version }), Some(own)) if session == own.id => {
                own.prove(version);
                participant.events.push_back(Event::Polled(from, version));
            }
            // Several members may ask, and the first note decides.
            (Ok(Note::Switch { session, degrades }), Some(own))
                if session == own.id && degrades != own.has_fewer_copies() =>
            {
                participant
                    .events
                    .push_back(Event::Switch { from, degrades });
            }
            (Ok(note), Some(session)) => session.handle(from, &note),
            _ => {}
        }
        participant.mark_proven();
    }

    fn deliver(&mut self, now: u64, message: NormalMessage, is_own: bool) -> Delivery {
        let participant = &mut *self.participant;
        let (from, own) = (message.from, is_own.then_some(message.count));
        let session = participant.session.as_ref();
        let (route, count) = match session.is_some_and(Session::allows_direct) {
            true => (Route::of(&message.raw), message.count),
            false => (Route::Ring, 0),
        };
        let route = (message.subtype != subtype::UNLOCK_REQUEST).then_some(route);
        // Whether the writer is known to accept offline changes. Messages from before the session were dropped, and a
        // member sends a caller's change only once it accepts them. An unlock is sent without that wait.
        let is_accepted = session.is_some_and(Session::is_degraded)
            || participant.has_no_legacy()
                && from != participant.own
                && message.subtype != subtype::UNLOCK;
        let admission = self.context.admission;
        let (before, rules) = (
            participant.tree().clone(),
            participant.rules_for(&message, admission, is_accepted),
        );
        let delivery = participant
            .replica
            .apply_message(now, message, is_own, rules);
        let version = participant.version();
        if version != before.version() {
            participant.record_change(&before, from, is_own, is_accepted);
            if let Some(session) = &mut participant.session {
                session.applied(version, from, count);
            }
            participant.mark_proven();
        }
        participant.take_effects(self.context.unix);
        participant.events.push_back(Event::Delivered(Delivered {
            from,
            own,
            delivery,
            admission,
            version,
            route,
        }));
        delivery
    }

    fn checksum(&mut self) -> Digest {
        self.participant.replica.checksum()
    }
}

impl Participant {
    /// Whether there is a session, and none of its members is a legacy daemon.
    fn has_no_legacy(&self) -> bool {
        self.session().is_some_and(|it| it.legacy().is_empty())
    }

    fn new_claim(&mut self, context: &Context) -> Claim {
        (self.candidacy).claim(self.replica.tree(), &self.standing, &context.condition)
    }

    /// `is_accepted`: whether the writer of the message is known to accept offline changes.
    fn rules_for(&self, message: &NormalMessage, admission: Admission, is_accepted: bool) -> Rules {
        // The loss of quorum may be reported before a change that the others commit, or that its writer has answered. So
        // such a change is applied without quorum, and the members' notes decide whether it is committed.
        let is_majority = |it: &Session| matches!(it.kind, Kind::Majority(_));
        let has_no_legacy = self.has_no_legacy();
        Rules {
            is_quorate: admission == Admission::Applied
                || has_no_legacy && (is_accepted || self.session().is_some_and(is_majority)),
            mark: if has_no_legacy {
                Mark::of(&message.raw)
            } else {
                Mark::None
            },
            has_atomic_renames: has_no_legacy,
            takes_saves: self.takes_saves(),
        }
    }

    /// Records in the lineage that a message has changed the tree. `is_accepted`: whether its writer is known to accept
    /// offline changes.
    fn record_change(&mut self, before: &Tree, from: MemberId, is_own: bool, is_accepted: bool) {
        let (session, tree) = (self.session.as_ref(), self.replica.tree());
        let (id, kind) =
            session.map_or((SessionId::OUTSIDE, Kind::Minority), |it| (it.id, it.kind));
        self.standing.note_work(before, tree);
        if kind.is_offline() {
            let (writer, queue) = (self.names.get(&from.node), &self.merge_queue);
            let is_owner = |guest: &GuestPath| {
                writer.is_some_and(|name| **name == *guest.node)
                    || is_own && queue.destroys(guest.id)
            };
            self.standing.change_offline(id, before, is_accepted);
            self.standing.note_removals((before, tree), is_owner);
        } else {
            self.standing.change(id, before.version());
        }
        if let Some(receipts) = before.find(RECEIPTS) {
            self.standing.check_receipts(receipts, tree);
        }
        let is_pair = |it: &Session| it.kind.is_offline() && it.members().count() == 2;
        if from == self.own || !session.is_some_and(is_pair) {
            self.standing.stop_following(tree.version());
        }
    }
}
