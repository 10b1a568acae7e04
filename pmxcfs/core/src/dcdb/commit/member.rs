//! The local member: its state machine, tree, session and write bits. The parts read it, and only the committer changes it.

use std::time::Instant;

use super::{QuorumState, readiness::Readiness, sequence::Sequence};
use crate::{
    dcdb::{
        event::Admission,
        lineage::{Standing, election::Votes},
        participant::Participant,
        session::{Kind, Session},
    },
    dfsm::{Dfsm, Mode},
    group::{NodeInfo, NodeList},
    memdb::Tree,
    merge::MergeQueue,
    numbers::TreeVersion,
    timing::{GRACE, Limits},
    wire::MemberId,
};

/// The point at which this member has entered a session.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    /// The sequence number of the database state that holds this member's promise.
    pub(super) promise: Sequence,
    /// The version of the tree at the start of the session.
    pub(super) start: TreeVersion,
}

/// How far this member has entered its session.
#[derive(Clone, Copy, Debug)]
pub(super) enum Phase {
    /// It is not in sync.
    Outside,
    /// It has the tree of the session, but what it stores does not count yet. A majority waits for its promises, and a
    /// minority until `grace_ends` for the nodes that are in the ring but not in the session.
    Entering { entry: Entry, grace_ends: Instant },
    /// The database states count from the one with the sequence number `from`.
    Active { entry: Entry, from: Sequence },
}

impl Phase {
    pub(super) fn entry(self) -> Option<Entry> {
        match self {
            Self::Outside => None,
            Self::Entering { entry, .. } | Self::Active { entry, .. } => Some(entry),
        }
    }

    pub(super) fn active_from(self) -> Option<Sequence> {
        match self {
            Self::Active { from, .. } => Some(from),
            _ => None,
        }
    }

    pub(super) fn grace_ends(self) -> Option<Instant> {
        match self {
            Self::Entering { grace_ends, .. } => Some(grace_ends),
            _ => None,
        }
    }
}

/// This process as a member of the configuration group.
#[derive(Clone, Debug)]
pub(crate) struct LocalMember {
    pub(super) dfsm: Dfsm,
    pub(super) participant: Participant,
    /// Changed only by the transitions below.
    phase: Phase,
    pub(super) quorum: QuorumState,
    pub(super) nodes: NodeList,
    /// The name of this node.
    pub(super) name: String,
    pub(super) readiness: Readiness,
    /// Whether a session was started for the last list of nodes.
    has_resynced: bool,
}

impl LocalMember {
    pub(super) fn new(name: &str, participant: Participant) -> Self {
        Self {
            dfsm: Dfsm::new(Participant::PROTOCOL, participant.own()),
            participant,
            phase: Phase::Outside,
            quorum: QuorumState::default(),
            nodes: NodeList::default(),
            name: name.to_owned(),
            readiness: Readiness::default(),
            has_resynced: false,
        }
    }

    pub(super) fn own(&self) -> MemberId {
        self.dfsm.own()
    }

    pub(super) fn mode(&self) -> Mode {
        self.dfsm.mode()
    }

    pub(super) fn members(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.dfsm.members()
    }

    pub(super) fn limits(&self) -> Limits {
        Limits::new(self.members().count())
    }

    pub(super) fn phase(&self) -> Phase {
        self.phase
    }

    /// See [`Readiness::is_ready`].
    pub(super) fn is_ready(&self) -> bool {
        self.readiness.is_ready()
    }

    /// The working tree.
    pub(super) fn tree(&self) -> &Tree {
        self.participant.tree()
    }

    pub(super) fn version(&self) -> TreeVersion {
        self.participant.version()
    }

    pub(super) fn known_committed(&self) -> TreeVersion {
        self.participant.known_committed()
    }

    pub(super) fn standing(&self) -> &Standing {
        self.participant.standing()
    }

    pub(crate) fn merge_queue(&self) -> &MergeQueue {
        self.participant.merge_queue()
    }

    pub(super) fn session(&self) -> Option<&Session> {
        self.participant.session()
    }

    /// Whether this member has the tree of its session.
    pub(super) fn has_entered(&self) -> bool {
        self.phase.entry().is_some()
    }

    /// The session, once this member has its tree.
    pub(super) fn entered(&self) -> Option<&Session> {
        self.session().filter(|_| self.has_entered())
    }

    pub(super) fn entered_mut(&mut self) -> Option<&mut Session> {
        let has_entered = self.has_entered();
        self.participant.session_mut().filter(|_| has_entered)
    }

    /// Whether what this member stores counts in its session.
    pub(super) fn is_active(&self) -> bool {
        self.phase.active_from().is_some()
    }

    /// See [`Kind::is_offline`].
    pub(super) fn is_offline(&self) -> bool {
        self.session().is_some_and(|it| it.kind.is_offline())
    }

    pub(super) fn is_degraded(&self) -> bool {
        self.session().is_some_and(Session::is_degraded)
    }

    /// See [`Session::has_fewer_copies`].
    pub(super) fn has_fewer_copies(&self) -> bool {
        self.session().is_some_and(Session::has_fewer_copies)
    }

    pub(super) fn is_alone(&self) -> bool {
        self.session().is_some_and(Session::is_alone)
    }

    /// Whether each node of the ring has a member in the session.
    pub(super) fn is_whole(&self) -> bool {
        let has_member = |node: &u32| {
            let mut members = self.session().into_iter().flat_map(Session::members);
            members.any(|member| member.node == *node)
        };
        self.quorum.ring.iter().all(has_member)
    }

    pub(super) fn is_alone_and_inactive(&self) -> bool {
        matches!(self.phase, Phase::Entering { .. }) && self.is_offline() && self.is_alone()
    }

    /// Whether this node has quorum, and this process is in the group.
    pub(super) fn is_member(&self) -> bool {
        self.quorum.is_quorate && self.mode() != Mode::Start
    }

    pub(super) fn is_majority(&self, members: impl Iterator<Item = MemberId>) -> bool {
        let votes = self.participant.votes();
        votes.is_majority(members.map(|member| member.node))
    }

    /// See [`Session::proven`].
    pub(super) fn proven(&self) -> Option<TreeVersion> {
        self.session()?.proven()
    }

    /// Whether this member has a session, or is getting its tree.
    pub(super) fn takes_pieces(&self) -> bool {
        matches!(self.mode(), Mode::Synced | Mode::Update)
    }

    pub(super) fn name_of(&self, id: u32) -> String {
        let node = self.nodes.nodes.iter().find(|node| node.id == id);
        node.map_or_else(|| format!("node {id}"), |node| node.name.clone())
    }

    /// What becomes of a change that is delivered now. `postpones`: see [`Admission::Postponed`].
    pub(super) fn admission(&self, postpones: bool) -> Admission {
        match (self.quorum.is_quorate, postpones) {
            (false, _) => Admission::NoQuorum,
            (true, true) => Admission::Postponed,
            (true, false) => Admission::Applied,
        }
    }

    /// The configured nodes have changed.
    pub(super) fn set_nodes(&mut self, nodes: NodeList) {
        let votes = Votes::from(&nodes);
        self.participant.set_votes(nodes.config_version, votes);
        let name = |node: &NodeInfo| node.name.split('.').next().unwrap_or_default().to_owned();
        let names = nodes.nodes.iter().map(|node| (node.id, name(node)));
        self.participant.set_names(names.collect());
        self.nodes = nodes;
        self.has_resynced = false;
    }

    /// Whether a new session is due, because the configured votes differ from those of the current
    /// one, or a node that only votes has booted. True only once for each list of nodes, and for each such node.
    pub(super) fn takes_new_votes(&mut self) -> bool {
        let is_outdated =
            |it: &Session| it.votes != *self.participant.votes() && it.legacy().is_empty();
        let Some(is_outdated) = self.entered().map(is_outdated) else {
            return false;
        };
        self.dfsm.are_all_synced()
            && (is_outdated && !std::mem::replace(&mut self.has_resynced, true)
                || self.participant.finds_voter(&self.quorum.ring))
    }

    pub(super) fn validate(&self) -> Result<(), &'static str> {
        ensure!(
            !self.has_entered() || (self.mode() == Mode::Synced && self.session().is_some()),
            "a member enters a session only in sync"
        );
        ensure!(
            self.quorum.is_quorate || !self.is_ready(),
            "a node reports quorum only while it has it"
        );
        if let Some(session) = self.entered() {
            let lineage = self.standing().lineage();
            if let Kind::Majority(term) = session.kind {
                ensure!(
                    lineage.promised == Some(term),
                    "a member of a majority's session has promised its term"
                );
                ensure!(
                    !self.is_active() || lineage.term == Some(term) && lineage.offline.is_none(),
                    "a member counts in a majority's session once its tree has that term"
                );
            }
            session.validate()?;
        }
        self.standing().validate(self.version())?;
        self.merge_queue().validate()
    }
}

/// The transitions of the [`Phase`].
impl LocalMember {
    /// This member has the tree of a new session. It does not count there until it is [activated](Self::activate).
    pub(super) fn enter_session(&mut self, entry: Entry, grace_ends: Instant) {
        self.phase = Phase::Entering { entry, grace_ends };
    }

    /// What this member stores counts in its session, from the database state `from` on.
    pub(super) fn activate(&mut self, entry: Entry, from: Sequence) {
        self.phase = Phase::Active { entry, from };
    }

    /// A minority that has gained or lost quorum waits for the missing daemons again.
    pub(super) fn restart_grace(&mut self, now: Instant, was_quorate: bool) {
        if let Some(entry) = self.phase.entry()
            && self.is_offline()
            && !(was_quorate && self.quorum.is_quorate && self.is_active())
        {
            let grace_ends = now + GRACE;
            self.phase = Phase::Entering { entry, grace_ends };
            self.participant.close_offline();
        }
    }

    /// The state machine is no longer in sync.
    pub(super) fn leave_session(&mut self) {
        self.phase = Phase::Outside;
    }

    /// This process has left the group, and is read-only until it has the cluster's tree again.
    pub(super) fn start_over(&mut self) {
        self.leave_group();
        self.readiness.start_over();
    }

    /// The member `by` has excluded this one, which leaves the group and returns at once. It keeps its write bits, so that
    /// its callers wait for that rather than fail.
    pub(super) fn start_over_excluded(&mut self, by: MemberId) {
        self.participant.excluded_by(by);
        self.leave_group();
    }

    fn leave_group(&mut self) {
        self.dfsm.restart();
        self.participant.start_over();
        self.leave_session();
    }
}
