//! Decides when a change is confirmed.
//!
//! A session lasts from one synchronization to the next, or until a switch begins its [successor](Session::successor).
//! Its members tell each other how far they have come, in versions of the tree:
//!
//! | a version is | when |
//! |---|---|
//! | committed, and shown to readers | a majority has it in its database, under the term of the session |
//! | confirmed, and its caller answered | it is committed, and every member that holds a read lease shows it |
//! | durable, and `fsync` answered | a majority has it on disk |
//!
//! A member must know that the sender of a report has the same changes as itself. A note in the ring shows that by its
//! place in the order of delivery, and a direct report by a digest of the changes.
//!
//! A member that drops out of the ring can miss changes and apply later ones in their place, before it
//! learns of that. A version is *proven* once a poll that names it has been delivered: its sender was still
//! in the ring after it had applied that version.
//!
//! Invariants:
//! - nothing counts as stored under a term before a majority has promised that term, so no two sessions
//!   store under the same one;
//! - no tree with other changes in place of committed ones wins an election. Either *every* member has
//!   reported directly that it has applied them, or a majority has stored that they are proven.

mod kind;

use std::collections::{BTreeMap, BTreeSet};

pub(super) use self::kind::Kind;
use super::{
    chain::Chain,
    lineage::election::{Members, Votes},
};
use crate::{
    numbers::{SessionId, Term, TreeVersion, capped},
    wire::{
        MemberId,
        direct::{Position, Report},
        note::{Note, Progress},
    },
};

/// What the disk of a member has yet to get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owed {
    /// The promise for the term, which takes a sync.
    Promise,
    /// A change, which needs no sync.
    Change,
    /// The sync that a caller has asked for.
    Sync,
}

/// What the members report, one after the other; with the version that they must have reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Promise,
    Apply(TreeVersion),
    Show(TreeVersion),
    Sync(TreeVersion),
}

/// Tells whether a member holds a read lease.
pub(super) trait HasLease: Fn(MemberId) -> bool + Copy {}

impl<F: Fn(MemberId) -> bool + Copy> HasLease for F {}

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    /// The peer's progress according to its notes in the ring.
    noted: Progress,
    /// The peer's furthest direct report whose digest matches this member's changes.
    reported: Report,
    /// A report about a version that this member has yet to reach.
    early: Option<Report>,
}

impl Peer {
    /// The furthest progress that the peer has reported, in the ring or directly.
    fn progress(&self) -> Progress {
        let (noted, reported) = (self.noted, self.reported);
        Progress {
            stored: noted.stored.max(reported.stored),
            shown: noted.shown.max(reported.shown),
            synced: noted.synced.max(reported.synced),
            ..noted
        }
    }

    fn take_report(&mut self, report: Report, chain: &Chain) {
        let (version, known) = (report.applied.version, self.reported);
        if version > chain.last().version {
            let is_news = |early: &Report| early.applied.version <= version;
            self.early = self.early.filter(|early| !is_news(early)).or(Some(report));
        } else if chain.near(version) == report.applied && version >= known.applied.version {
            self.reported = Report {
                applied: report.applied,
                stored: known.stored.max(report.stored.min(version)),
                shown: known.shown.max(report.shown.min(version)),
                synced: known.synced.max(report.synced.min(version)),
            };
        }
    }
}

/// The members since the last synchronization, and how far each has come.
#[derive(Clone, Debug)]
pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) kind: Kind,
    pub(super) votes: Votes,
    own: MemberId,
    /// The members that confirm changes, this one included.
    peers: BTreeMap<MemberId, Peer>,
    /// Those whose last direct report has a version that they do not show yet, or that this member lacks.
    reporting: BTreeSet<MemberId>,
    /// The highest version that another member wants to be durable.
    wanted: TreeVersion,
    legacy: Vec<MemberId>,
    /// See [`Members::have_level`].
    has_level: bool,
    /// The version that legacy members are assumed to have stored.
    presumed: TreeVersion,
    /// The progress in this member's last note that the ring has delivered back to it.
    pub(super) returned: Progress,
    /// The number of that note.
    pub(super) returned_count: u64,
    /// The version of the tree at the start of the session.
    start: TreeVersion,
    chain: Chain,
    /// The highest version that may be shown to readers.
    committed: TreeVersion,
    /// The highest version that a writer has called committed.
    told: TreeVersion,
    /// The highest proven version; `None` if notes in the ring count without a proof.
    proven: Option<TreeVersion>,
}

impl Session {
    /// `term`: above the promises of all members.
    pub(super) fn new(
        id: SessionId,
        term: Term,
        own: MemberId,
        members: Members,
        votes: Votes,
    ) -> Self {
        let Members {
            confirming, legacy, ..
        } = members;
        let nodes = || confirming.iter().map(|member| member.node);
        let kind = if members.lacks_witness {
            Kind::Minority
        } else if votes.is_majority(nodes()) {
            Kind::Majority(term)
        } else if votes.is_majority(nodes().chain(legacy.iter().map(|member| member.node))) {
            Kind::Mixed
        } else {
            Kind::Minority
        };
        // Proofs guard against dropouts. If a commit needs every member, no member can have other changes in its place.
        let is_spare = |spare| votes.is_majority(nodes().filter(|node| *node != spare));
        let needs_proofs = legacy.is_empty() && kind != Kind::Minority && nodes().any(is_spare);
        Self {
            id,
            kind,
            votes,
            own,
            peers: confirming.iter().map(|id| (*id, Peer::default())).collect(),
            legacy,
            has_level: members.have_level,
            reporting: BTreeSet::new(),
            wanted: TreeVersion::ZERO,
            presumed: TreeVersion::ZERO,
            returned: Progress::default(),
            returned_count: 0,
            start: TreeVersion::ZERO,
            chain: Chain::default(),
            committed: TreeVersion::ZERO,
            told: TreeVersion::ZERO,
            proven: needs_proofs.then_some(TreeVersion::ZERO),
        }
    }

    /// The next session of the same members, begun without a synchronization. A majority's session is followed by a
    /// degraded one, or next to legacy members by a fallback. Those are followed by a majority's again, with the next
    /// term. No other session has a successor.
    pub(super) fn successor(&self, id: SessionId) -> Option<Self> {
        let members = Members {
            confirming: self.peers.keys().copied().collect(),
            legacy: self.legacy.clone(),
            lacks_witness: false,
            have_level: self.has_level,
        };
        let with_term = |term| Self::new(id, term, self.own, members, self.votes.clone());
        let kind = match self.kind {
            Kind::Majority(term) if self.legacy.is_empty() => Kind::Degraded(term),
            Kind::Majority(term) => Kind::Fallback(Some(term)),
            Kind::Mixed => Kind::Fallback(None),
            Kind::Degraded(term) | Kind::Fallback(Some(term)) => {
                return Some(with_term(term.next()));
            }
            Kind::Fallback(None) => Kind::Mixed,
            Kind::Minority => return None,
        };
        // None of these has a term.
        Some(Self {
            kind,
            proven: None,
            ..with_term(Term::FIRST)
        })
    }

    /// See [`Kind::Degraded`].
    pub(super) fn is_degraded(&self) -> bool {
        matches!(self.kind, Kind::Degraded(_))
    }

    /// Whether it is degraded or a fallback: its members are a majority, but too few of them keep up.
    pub(super) fn has_fewer_copies(&self) -> bool {
        matches!(self.kind, Kind::Degraded(_) | Kind::Fallback(_))
    }

    /// Whether it has legacy members, on whose copies the others could rely.
    pub(super) fn can_fall_back(&self) -> bool {
        !self.legacy.is_empty() && !self.kind.is_offline()
    }

    /// Whether the copies of these members are enough for a session that has all its copies. Legacy members count only
    /// if the others are no majority without them.
    pub(super) fn is_majority(&self, members: impl Iterator<Item = MemberId>) -> bool {
        let needs_legacy = matches!(self.kind, Kind::Mixed | Kind::Fallback(None));
        let legacy = self.legacy.iter().copied().filter(|_| needs_legacy);
        let confirming = members.filter(|member| self.peers.contains_key(member));
        self.votes
            .is_majority(confirming.chain(legacy).map(|member| member.node))
    }

    pub(super) fn members(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.peers.keys().chain(&self.legacy).copied()
    }

    pub(super) fn legacy(&self) -> &[MemberId] {
        &self.legacy
    }

    /// Whether all members know [`Op::Save`](crate::memdb::Op::Save).
    pub(super) fn takes_saves(&self) -> bool {
        self.has_level
    }

    /// Whether this is a member that has made a claim, and so confirms changes.
    pub(super) fn confirms(&self, member: MemberId) -> bool {
        self.peers.contains_key(&member)
    }

    pub(super) fn is_alone(&self) -> bool {
        self.peers.len() + self.legacy.len() == 1
    }

    /// Whether its members may report directly to a writer.
    pub(super) fn allows_direct(&self) -> bool {
        matches!(self.kind, Kind::Majority(_)) && self.legacy.is_empty() && !self.is_alone()
    }

    /// This member has the leader's tree, at this version.
    pub(super) fn begin(&mut self, version: TreeVersion) {
        (self.start, self.chain) = (version, Chain::starting_at(version));
        self.prove(version);
    }

    /// A poll has named this version.
    pub(super) fn prove(&mut self, version: TreeVersion) {
        self.proven = self.proven.map(|proven| proven.max(version));
    }

    /// The highest proven version; `None` if this session needs no proofs.
    pub(super) fn proven(&self) -> Option<TreeVersion> {
        self.proven
    }

    /// The message with this sender and sequence number has led to a new version.
    pub(super) fn applied(&mut self, version: TreeVersion, from: MemberId, count: u64) {
        if !self.allows_direct() {
            return;
        }
        self.chain
            .extend(version, from, count, self.proven.unwrap_or_default());
        let mut has_news = false;
        for member in &self.reporting {
            if let Some(peer) = self.peers.get_mut(member)
                && let Some(report) = peer.early.take_if(|it| it.applied.version <= version)
            {
                peer.take_report(report, &self.chain);
                has_news = true;
            }
        }
        if has_news {
            self.update_committed();
        }
    }

    /// See [`Chain::near`].
    pub(super) fn position(&self, version: TreeVersion) -> Position {
        self.chain.near(version)
    }

    /// Records this member's own progress, which counts without waiting for its note to be delivered. `noted`: the part
    /// of `progress` that it may report in the ring.
    pub(super) fn set_own(&mut self, progress: Progress, noted: Progress) {
        let Some(peer) = self.peers.get_mut(&self.own) else {
            return;
        };
        let before = (peer.reported.stored, peer.noted.stored);
        peer.noted = noted;
        (peer.reported.stored, peer.reported.synced) = (progress.stored, progress.synced);
        // A change of another writer is committed when that says so.
        let is_counted = before.0 != progress.stored && self.has_direct_reports();
        if is_counted || before.1 != noted.stored {
            self.update_committed();
        }
    }

    pub(super) fn handle_report(&mut self, from: MemberId, report: Report) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let before = peer.reported;
        peer.take_report(report, &self.chain);
        match peer.early.is_some() || peer.reported.shown < peer.reported.applied.version {
            true => self.reporting.insert(from),
            false => self.reporting.remove(&from),
        };
        if (before.applied, before.stored) != (peer.reported.applied, peer.reported.stored)
            && self.has_direct_reports()
        {
            self.update_committed();
        }
    }

    /// A writer has announced that this version is committed, after checking this member's digest.
    pub(super) fn handle_commit(&mut self, version: TreeVersion) {
        self.told = self.told.max(version.min(self.chain.last().version));
        self.committed = self.committed.max(self.told);
    }

    /// The members that do not show a committed version yet, each with the version to announce to it as committed. That
    /// is never above the version that the member has reported directly.
    pub(super) fn unaware(&self) -> impl Iterator<Item = (MemberId, TreeVersion)> {
        self.reporting.iter().filter_map(|member| {
            let peer = self.peers.get(member)?;
            let version = self.committed.min(peer.reported.applied.version);
            (version > peer.progress().shown).then_some((*member, version))
        })
    }

    /// A note in the ring.
    pub(super) fn handle(&mut self, from: MemberId, note: &Note) {
        let Note::Ack {
            session,
            count,
            progress,
        } = *note
        else {
            return;
        };
        let Some(peer) = self.peers.get_mut(&from).filter(|_| session == self.id) else {
            return;
        };
        self.presumed = self.presumed.max(progress.stored);
        if from == self.own {
            (self.returned, self.returned_count) = (progress, count);
        } else if std::mem::replace(&mut peer.noted, progress).wanted != progress.wanted {
            let others = self.peers.iter().filter(|(id, _)| **id != self.own);
            self.wanted = others
                .map(|(_, it)| it.noted.wanted)
                .max()
                .unwrap_or_default();
        }
        if progress.stored > self.committed {
            self.update_committed();
        }
    }

    /// Whether a majority has promised the term. A member stores only after its promise, and its direct report of that
    /// can overtake the note in the ring.
    pub(super) fn is_promised(&self) -> bool {
        let promised = self.peers.iter().filter(|(_, peer)| {
            peer.noted.has_promised || peer.reported.stored > TreeVersion::ZERO
        });
        self.votes
            .is_majority(promised.map(|(member, _)| member.node))
    }

    /// The highest version that a majority has reached.
    fn of_majority(&self, reached: impl Fn(&Peer) -> TreeVersion) -> TreeVersion {
        let presumed = self.legacy.iter().filter(|_| self.kind.relies_on_legacy());
        let peers = self.peers.iter();
        let mut all: Vec<(TreeVersion, u32)> = peers
            .map(|(member, peer)| (reached(peer), member.node))
            .chain(presumed.map(|member| (self.presumed, member.node)))
            .collect();
        all.sort_unstable_by(|a, b| b.cmp(a));
        let last = self.votes.majority_at(all.iter().map(|(_, node)| *node));
        last.and_then(|at| all.get(at))
            .map_or(TreeVersion::ZERO, |(version, _)| *version)
    }

    fn update_committed(&mut self) {
        let own = self.peers.get(&self.own);
        let stored_here = own.map_or(TreeVersion::ZERO, |own| own.noted.stored);
        if self.kind.is_offline() {
            self.committed = stored_here;
            return;
        }
        self.committed = self.told.max(self.of_majority(|it| it.noted.stored));
        if let Kind::Fallback(_) = self.kind {
            self.committed = self.committed.max(stored_here.min(self.presumed));
        }
        let unanimous = self.unanimous();
        if unanimous > self.committed {
            let stored = self.of_majority(|it| it.progress().stored);
            self.committed = self.committed.max(stored.min(unanimous));
        }
    }

    /// Whether all other members have directly reported a version that is not committed.
    fn has_direct_reports(&self) -> bool {
        let mut others = self.peers.iter().filter(|(id, _)| **id != self.own);
        others.all(|(_, it)| it.reported.applied.version > self.committed)
    }

    /// The highest version that all other members have reported directly.
    fn unanimous(&self) -> TreeVersion {
        let others = self.peers.iter().filter(|(id, _)| **id != self.own);
        let applied = others.map(|(_, it)| it.reported.applied.version);
        applied.min().unwrap_or_default()
    }

    /// In an offline session, the other nodes, each with the version that it has reported. Up to that version the
    /// node has the same changes as this one, even if the ring breaks.
    pub(super) fn reports(&self) -> impl Iterator<Item = (u32, TreeVersion)> {
        let is_wanted = |id: &MemberId| self.kind.is_offline() && *id != self.own;
        let others = self.peers.iter().filter(move |(id, _)| is_wanted(id));
        others.map(|(id, it)| (id.node, it.noted.stored.max(self.start)))
    }

    /// In an offline session, the highest version that all other nodes have reported.
    pub(super) fn reported(&self) -> Option<TreeVersion> {
        self.reports().map(|(_, version)| version).min()
    }

    /// The highest version that may be shown to readers.
    pub(super) fn committed(&self) -> TreeVersion {
        self.committed
    }

    fn awaited(&self, has_lease: impl HasLease) -> impl Iterator<Item = (MemberId, Progress)> {
        let awaited = self
            .peers
            .iter()
            .filter(move |(id, _)| **id == self.own || has_lease(**id));
        awaited.map(|(id, peer)| (*id, peer.progress()))
    }

    /// The highest version whose callers may be answered.
    pub(super) fn confirmed(&self, has_lease: impl HasLease) -> TreeVersion {
        let shown = self.awaited(has_lease).map(|(_, progress)| progress.shown);
        shown.fold(self.received(), TreeVersion::min)
    }

    /// The highest committed version that legacy members are assumed to have too.
    pub(super) fn received(&self) -> TreeVersion {
        let presumed = (!self.legacy.is_empty()).then_some(self.presumed);
        capped(self.committed(), presumed)
    }

    /// The highest version that survives a power cut of all nodes: a majority has synced it, or in an offline session,
    /// each member that `must_sync`.
    pub(super) fn durable(&self, must_sync: impl HasLease) -> TreeVersion {
        let on_all_awaited = || {
            let synced = self.awaited(must_sync).map(|(_, progress)| progress.synced);
            synced.min().unwrap_or_default()
        };
        let on_majority = || {
            let reported = self.of_majority(|it| it.progress().synced);
            let noted = self.of_majority(|it| it.noted.synced);
            noted.max(reported.min(self.committed).min(self.unanimous()))
        };
        match self.kind {
            Kind::Degraded(_) | Kind::Minority => on_all_awaited(),
            Kind::Majority(_) | Kind::Mixed => on_majority(),
            Kind::Fallback(_) => on_majority().max(on_all_awaited().min(self.committed)),
        }
    }

    /// The highest version that a member wants to be durable.
    pub(super) fn wanted(&self) -> TreeVersion {
        let own = self.peers.get(&self.own);
        own.map_or(TreeVersion::ZERO, |it| it.noted.wanted)
            .max(self.wanted)
    }

    /// The other members for which a caller of this version waits.
    pub(super) fn late(&self, version: TreeVersion, has_lease: impl HasLease) -> Vec<MemberId> {
        let late = self.awaited(has_lease).filter(|(_, it)| it.shown < version);
        late.map(|(id, _)| id)
            .filter(|id| *id != self.own)
            .collect()
    }

    /// Whether the other members' notes in the ring commit this version without this member.
    pub(super) fn is_stored_by_others(&self, version: TreeVersion) -> bool {
        let others = self.holders(version).filter(|member| *member != self.own);
        self.allows_direct() && self.votes.is_majority(others.map(|member| member.node))
    }

    /// Whether the other members' promises establish the term without this member.
    pub(super) fn is_promised_by_others(&self) -> bool {
        self.is_stored_by_others(TreeVersion::ZERO)
    }

    /// The members that have yet to report this.
    pub(super) fn lacking(&self, stage: Stage) -> impl Iterator<Item = MemberId> {
        let lacks = move |peer: &Peer| match stage {
            Stage::Promise => !peer.noted.has_promised,
            Stage::Apply(version) => {
                peer.progress().stored.max(peer.reported.applied.version) < version
            }
            Stage::Show(version) => peer.progress().shown < version,
            Stage::Sync(version) => peer.progress().synced < version,
        };
        self.peers
            .iter()
            .filter(move |(_, peer)| lacks(peer))
            .map(|(member, _)| *member)
    }

    /// What the caller of this version waits for.
    pub(super) fn stage(&self, version: TreeVersion) -> Stage {
        match version > self.committed {
            true => Stage::Apply(version),
            false => Stage::Show(version),
        }
    }

    /// The members that have begun the session on their disks, and have stored this version.
    pub(super) fn holders(&self, version: TreeVersion) -> impl Iterator<Item = MemberId> {
        let peers = self.peers.iter();
        peers
            .filter(move |(_, peer)| peer.noted.has_promised && peer.noted.stored >= version)
            .map(|(member, _)| *member)
    }

    /// Whether the member's disk counts as a copy: it has promised the term, and stored something since.
    pub(super) fn is_counted(&self, member: MemberId) -> bool {
        self.holders(TreeVersion(1)).any(|holder| holder == member)
    }

    /// The members whose disks are needed to establish the term, to commit `version`, or to make `wanted` durable. Each
    /// comes with what it owes, and with a counter that grows whenever its disk or the majority makes progress.
    pub(super) fn storing(
        &self,
        version: TreeVersion,
        wanted: TreeVersion,
        must_sync: impl HasLease,
    ) -> impl Iterator<Item = (MemberId, Owed, u64)> {
        let is_offline = self.kind.is_offline();
        let has_term = matches!(self.kind, Kind::Majority(_));
        let is_unpromised = has_term && !self.is_promised();
        let is_uncommitted = !is_offline && self.committed() < version;
        let durable = self.durable(must_sync);
        let is_polled = self.proven >= Some(version.max(wanted));
        self.peers.iter().filter_map(move |(member, peer)| {
            let progress = if is_polled {
                peer.noted
            } else {
                peer.progress()
            };
            let lacks_change = is_uncommitted && progress.stored < version;
            let lacks_sync =
                durable < wanted && progress.synced < wanted && (!is_offline || must_sync(*member));
            if has_term && !progress.has_promised && (is_unpromised || lacks_change || lacks_sync) {
                Some((*member, Owed::Promise, 0))
            } else if is_unpromised {
                None
            } else if lacks_change {
                let mark = self.committed().0.wrapping_add(progress.stored.0);
                Some((*member, Owed::Change, mark))
            } else {
                lacks_sync.then_some((
                    *member,
                    Owed::Sync,
                    durable.0.wrapping_add(progress.synced.0),
                ))
            }
        })
    }

    pub(super) fn validate(&self) -> Result<(), &'static str> {
        ensure!(
            self.confirmed(|_| false) <= self.committed,
            "a confirmed version is committed"
        );
        ensure!(
            self.durable(|_| false) <= self.committed,
            "a durable version is committed"
        );
        ensure!(
            !matches!(self.kind, Kind::Majority(_))
                || self.committed == self.told
                || self.is_promised(),
            "nothing is committed under a term before a majority has promised it"
        );
        Ok(())
    }

    /// Whether this member forms a majority with each single other member. The writer's note then suffices to commit a
    /// change here, so this member can report `stored` and `shown` in one note.
    pub(super) fn commits_in_pairs(&self) -> bool {
        let pair = |other: &MemberId| self.votes.is_majority([self.own.node, other.node]);
        matches!(self.kind, Kind::Majority(_))
            && self.peers.keys().all(|id| *id == self.own || pair(id))
    }
}

#[cfg(test)]
mod tests;
