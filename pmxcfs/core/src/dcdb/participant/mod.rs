//! This node in the configuration group: connects the state machine with the replica, the session
//! and the lineage, and reports what happens as events.

mod app;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub(super) use self::app::Call;
use super::{
    event::{Admission, Event},
    lineage::{
        OfflinePeers, SetAside, Standing,
        candidacy::{Candidacy, Condition, Elected},
        election::{Election, Votes},
        ledger,
        record::Record,
    },
    replica::{Effect, Replica},
    session::{Kind, Session},
};
use crate::{
    dfsm::{App as _, Violation},
    memdb::{Digest, Tree},
    merge::MergeQueue,
    numbers::{SessionId, TreeVersion},
    wire::{
        MemberId,
        lineage::{OfflineKind, Running},
    },
};

/// What holds during one input of the state machine.
#[derive(Clone, Debug)]
pub(super) struct Context {
    /// Seconds since 1970.
    pub(super) unix: u32,
    pub(super) admission: Admission,
    /// For a claim that the input leads to.
    pub(super) condition: Condition,
}

/// This node's tree, its lineage and its session. The state machine calls it through a [`Call`].
#[derive(Clone, Debug)]
pub(super) struct Participant {
    replica: Replica,
    standing: Standing,
    candidacy: Candidacy,
    merge_queue: MergeQueue,
    session: Option<Session>,
    events: VecDeque<Event>,
    own: MemberId,
    /// By node ID, the name of its directory in `nodes`.
    names: BTreeMap<u32, String>,
    /// The guests that run on this host.
    guests: BTreeSet<u32>,
    is_alone: bool,
    /// Whether the members may have got different messages. Their progress then does not count, until the next election.
    doubts_order: bool,
    election: Option<Election>,
    elected: Option<Elected>,
    /// See [`Election::awaited_voters`].
    awaited_voters: Vec<u32>,
}

impl Participant {
    /// See [`App::PROTOCOL`](crate::dfsm::App::PROTOCOL).
    pub(super) const PROTOCOL: u32 = Replica::PROTOCOL;

    /// `seed`: differs from that of every other process.
    pub(super) fn new(
        replica: Replica,
        mut standing: Standing,
        merge_queue: MergeQueue,
        seed: u64,
    ) -> Self {
        standing.attach(replica.tree());
        Self {
            replica,
            standing,
            candidacy: Candidacy {
                nonce: seed,
                ..Candidacy::default()
            },
            merge_queue,
            session: None,
            events: VecDeque::new(),
            own: MemberId { node: 0, pid: 0 },
            names: BTreeMap::new(),
            guests: BTreeSet::new(),
            is_alone: false,
            doubts_order: false,
            election: None,
            elected: None,
            awaited_voters: Vec::new(),
        }
    }

    pub(super) fn own(&self) -> MemberId {
        self.own
    }

    pub(super) fn replica(&self) -> &Replica {
        &self.replica
    }

    pub(super) fn tree(&self) -> &Tree {
        self.replica.tree()
    }

    pub(super) fn version(&self) -> TreeVersion {
        self.tree().version()
    }

    pub(super) fn standing(&self) -> &Standing {
        &self.standing
    }

    /// See [`Standing::known_committed`].
    pub(super) fn known_committed(&self) -> TreeVersion {
        self.standing.known_committed(self.tree())
    }

    pub(super) fn nonce(&self) -> u64 {
        self.candidacy.nonce
    }

    pub(super) fn votes(&self) -> &Votes {
        &self.candidacy.votes
    }

    pub(super) fn session(&self) -> Option<&Session> {
        self.session.as_ref()
    }

    /// See [`Session::takes_saves`]; false between sessions.
    pub(super) fn takes_saves(&self) -> bool {
        self.session().is_some_and(Session::takes_saves)
    }

    pub(super) fn session_mut(&mut self) -> Option<&mut Session> {
        self.session.as_mut()
    }

    pub(super) fn merge_queue(&self) -> &MergeQueue {
        &self.merge_queue
    }

    pub(super) fn merge_queue_mut(&mut self) -> &mut MergeQueue {
        &mut self.merge_queue
    }

    /// The merge queue, and what a merge reads while it changes that.
    pub(super) fn split_for_merge(&mut self) -> (&mut MergeQueue, &Tree, &Standing) {
        (&mut self.merge_queue, self.replica.tree(), &self.standing)
    }

    pub(super) fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    pub(super) fn set_own(&mut self, own: MemberId) {
        self.own = own;
        self.standing.set_node(own.node);
    }

    pub(super) fn set_names(&mut self, names: BTreeMap<u32, String>) {
        self.names = names;
    }

    pub(super) fn set_abandoned(&mut self, digests: BTreeSet<Digest>) {
        self.standing.set_abandoned(digests);
    }

    pub(super) fn set_guests(&mut self, guests: BTreeSet<u32>) {
        self.guests = guests;
    }

    /// What this member's claim says about the programs on its host.
    fn running(&self) -> Running {
        let (tree, name) = (self.tree(), self.names.get(&self.own.node));
        let lineage = self.standing.lineage();
        let is_here = |id: &u32| match tree.guests().get(*id) {
            Some(guest) => name.is_some_and(|name| *guest.node == **name),
            // The file may have been lost with the database.
            None => lineage.term.is_none() || lineage.began_blank(),
        };
        let guests = self.guests.iter().copied().filter(is_here);
        self.standing.running(tree, guests.collect())
    }

    pub(super) fn set_record(&mut self, record: Option<Record>) {
        self.standing.set_record(record);
    }

    pub(super) fn set_doubts_order(&mut self, doubts_order: bool) {
        self.doubts_order = doubts_order;
    }

    pub(super) fn doubts_order(&self) -> bool {
        self.doubts_order
    }

    pub(super) fn set_votes(&mut self, config_version: u64, votes: Votes) {
        (self.candidacy.config_version, self.candidacy.votes) = (config_version, votes);
    }

    pub(super) fn set_ring(&mut self, ring: Vec<u32>) {
        self.candidacy.ring = ring;
    }

    /// Whether this ring has a node whose absence has kept the members from being a majority, although it may only
    /// vote. True only once for each such node.
    pub(super) fn finds_voter(&mut self, ring: &[u32]) -> bool {
        let count = self.awaited_voters.len();
        self.awaited_voters.retain(|node| !ring.contains(node));
        self.awaited_voters.len() < count
    }

    /// The members change. `stays`: whether a node has been in the group without a break.
    pub(super) fn retain_continuous(&mut self, stays: impl FnMut(&u32) -> bool) {
        self.candidacy.continuous_members.retain(stays);
    }

    #[cfg(test)]
    pub(super) fn continuous_members(&self) -> Vec<u32> {
        self.candidacy.continuous_members.clone()
    }

    /// See [`Candidacy::is_upgrading`].
    pub(super) fn is_upgrading(&self) -> bool {
        self.candidacy.is_upgrading(&self.standing)
    }

    /// See [`Candidacy::has_running_tree`].
    pub(super) fn has_running_tree(&self) -> bool {
        self.candidacy.has_running_tree()
    }

    /// `member` has excluded this process from a synchronization.
    pub(super) fn excluded_by(&mut self, member: MemberId) {
        if self.candidacy.runs_with(member.node) {
            self.standing.leave_behind();
        }
    }

    /// Ends the session, and begins its [successor](Session::successor). All members have the same tree at this point
    /// in the order, so each is its own leader.
    pub(super) fn switch_session(&mut self, context: &Context) {
        let Some(session) = self.session.as_ref().filter(|_| self.elected.is_none()) else {
            return;
        };
        // The ID depends on the tree, so that a dropout with other changes ends up in a different session.
        let id = ledger::name_after(session.id, self.replica.tree());
        let Some(successor) = session.successor(id) else {
            return;
        };
        self.events.push_back(Event::Ended);
        self.end_session();
        let elected =
            self.candidacy
                .succeed(id, self.replica.tree(), &self.standing, &context.condition);
        (self.session, self.elected) = (Some(successor), Some(elected));
        self.begin(Event::Switched, context.unix);
    }

    /// This process is out of the group.
    pub(super) fn start_over(&mut self) {
        self.end_session();
        self.doubts_order = false;
        self.candidacy.continuous_members.clear();
    }

    /// See [`Standing::establish`].
    pub(super) fn establish(&mut self, kind: Kind) {
        self.standing.establish(kind.own_term());
    }

    /// This session accepts changes without a majority of the copies. See [`Standing::open_offline`].
    pub(super) fn open_offline(
        &mut self,
        kind: OfflineKind,
        now: u64,
        unix: u32,
        shown: Option<&Tree>,
    ) {
        if self.standing.has_local_changes() {
            self.return_to_base(now, unix);
        }
        let session = self.session.as_ref().map_or(SessionId::OUTSIDE, |it| it.id);
        let members = self.session.iter().flat_map(Session::members);
        let partners = members.filter(|it| *it != self.own).map(|it| it.node);
        let session = (session, partners.collect());
        self.standing
            .open_offline(kind, session, self.replica.tree(), shown);
    }

    pub(super) fn close_offline(&mut self) {
        self.standing.close_offline();
    }

    pub(super) fn mark_shown(&mut self, tree: &Tree) {
        self.standing.mark_shown(tree);
    }

    pub(super) fn restore_shown(&mut self, shown: &Tree) {
        self.standing.restore_shown(shown, self.replica.tree());
    }

    pub(super) fn mark_committed(&mut self, version: TreeVersion) {
        self.standing.mark_committed(version);
    }

    /// Returns to the stored tree, after changes that no other member has and the disk has refused.
    pub(super) fn roll_back(&mut self, tree: Tree, now: u64) {
        self.replica.reset(tree, now);
    }

    /// Ends the session. Until the next one begins, this member neither counts nor sends notes about progress.
    fn end_session(&mut self) {
        let begun = self.session.take().filter(|_| self.elected.is_none());
        let legacy = begun.iter().flat_map(Session::legacy).map(|it| it.node);
        self.standing.part_from_legacy(legacy, self.replica.tree());
        if let Some(session) = begun.filter(|it| self.standing.unproven_session() == Some(it.id)) {
            self.candidacy.reports = Some((session.id, session.reports().collect()));
        }
        self.election = None;
        self.elected = None;
        self.standing.close_offline();
    }

    fn return_to_base(&mut self, now: u64, unix: u32) {
        let (tree, queue) = (self.replica.tree(), &mut self.merge_queue);
        if let Some((base, aside)) = self.standing.return_to_base(tree, queue, unix) {
            self.rewind(base, aside, now);
        }
    }

    fn rewind(&mut self, earlier: Tree, aside: SetAside, now: u64) {
        self.replica.reset(earlier.clone(), now);
        self.report_replaced(earlier.into(), aside);
        self.events.push_back(Event::Conf { reload: true });
    }

    fn save_merge_queue(&mut self) {
        let rows = self.merge_queue.take_unsaved();
        if !rows.is_empty() {
            let edits = rows.into_iter().map(ledger::unmerged_edit);
            self.events.push_back(Event::Ledger(edits.collect()));
        }
    }

    fn report_replaced(&mut self, tree: Box<Tree>, aside: SetAside) {
        // The reports were about the old tree.
        self.candidacy.reports = None;
        self.save_merge_queue();
        self.events.push_back(Event::Replaced {
            tree,
            warning: aside.warning,
            is_continued: aside.is_continued,
        });
    }

    /// Prepares the session that follows an election. `synced`: who has the leader's tree.
    fn conclude(&mut self, election: &Election, leader: usize, synced: &[bool], own: usize) {
        let elected = election.conclude(leader, synced, own);
        let (members, votes) = (election.session_members(), election.votes.clone());
        let term = election.next_term();
        let session = Session::new(elected.session, term, self.own, members, votes);
        (self.session, self.elected) = (Some(session), Some(elected));
        self.awaited_voters = election.awaited_voters();
        let mut mergers = election.mergers();
        mergers.retain(|_| !self.is_alone);
        self.events.push_back(Event::Elected {
            mergers,
            has_writable_majority: !self.is_alone && election.has_writable_majority(),
            evidence: election.evidence(own, leader, synced.get(own) == Some(&true)),
        });
    }

    /// This member has the leader's tree.
    fn begin(&mut self, event: fn(TreeVersion) -> Event, unix: u32) {
        let version = self.version();
        let (Some(mut elected), Some(session)) = (self.elected.take(), &mut self.session) else {
            return;
        };
        session.begin(version);
        // The claim leaves out a guest whose move to this node waits to be merged.
        let in_use = &mut elected.leader.in_use;
        in_use.used.guests.extend(&self.guests);
        self.merge_queue
            .leave_running(in_use, self.replica.tree(), &self.names, unix);
        let peers = match session.legacy() {
            _ if !session.kind.is_offline() || session.is_alone() => OfflinePeers::None,
            [] => OfflinePeers::Current,
            _ => OfflinePeers::Legacy,
        };
        self.standing
            .begin(elected, version, session.kind.own_term(), peers);
        if session.is_degraded() {
            // Record the session even if it makes no change: it may answer the callers of earlier changes, and the
            // record shows a returning member that the others had those changes.
            self.standing.enter(session.id, version);
        }
        let is_running = session.kind != Kind::Minority;
        let nodes = session.members().filter(|_| is_running);
        self.candidacy.continuous_members = nodes.map(|member| member.node).collect();
        self.save_merge_queue();
        self.events.push_back(event(version));
    }

    /// Records how far the changes are proven. That is capped at the tree's version, because a note can overtake
    /// changes that are queued until a synchronization ends.
    fn mark_proven(&mut self) {
        let version = self.version();
        let Some(session) = self.session.as_ref().filter(|_| self.elected.is_none()) else {
            return;
        };
        if let Some(proven) = session.proven() {
            self.standing.mark_proven(proven.min(version));
        } else if let Some(reported) = session.reported()
            && self.standing.mark_reported(session.id, reported, version)
        {
            // Store the proof now, since there may be no later transaction to carry it.
            self.events.push_back(Event::Ledger(Vec::new()));
        }
    }

    /// Turns the effects of the replica into events.
    fn take_effects(&mut self, unix: u32) {
        while let Some(effect) = self.replica.poll_effect() {
            let event = match effect {
                Effect::Applied { change, own } => {
                    Event::Applied(change, own, self.tree().clone().into())
                }
                Effect::Replaced { old, new, diverged } => {
                    self.replaced(&old, new, diverged, unix);
                    continue;
                }
                Effect::Conf { reload } => Event::Conf { reload },
                Effect::GrantUnlock { path, checksum } => Event::GrantUnlock { path, checksum },
            };
            self.events.push_back(event);
        }
    }

    fn replaced(&mut self, old: &Tree, new: Box<Tree>, is_doubtful: bool, unix: u32) {
        let leader = self.elected.as_ref().map(|elected| elected.leader.clone());
        let (leader, queue) = (leader.unwrap_or_default(), &mut self.merge_queue);
        let aside = self
            .standing
            .replace((old, &new), &leader, is_doubtful, queue, unix);
        self.candidacy.continuous_members.clear();
        self.report_replaced(new, aside);
    }

    fn refuse(&mut self, is_tie: bool) -> Violation {
        self.events.push_back(Event::Refused { is_tie });
        Violation("the database of this node is not from this cluster".into())
    }
}
