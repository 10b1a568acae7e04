//! Whose tree survives: where a tree comes from, which one leads, and what a returning node brings.
//!
//! Invariant: only the transitions of [`Standing`] change a lineage.
//!
//! A majority's session takes a term above all that its members have promised, and callers wait until a majority has
//! synced that promise. So no two sessions commit under one term, and every later majority includes a member with every
//! committed change.

pub(super) mod candidacy;
mod departure;
pub(super) mod election;
mod idle;
pub(super) mod ledger;
pub(super) mod offline;
mod recent;
pub(super) mod record;
mod returning;
mod set_aside;
mod spans;
mod watermarks;

use std::collections::{BTreeMap, BTreeSet};

use self::{candidacy::Elected, record::Record, watermarks::Watermarks};
use crate::{
    layout::CONF,
    memdb::{Digest, GuestPath, Tree, TreeEntry},
    merge::{Stretch, lock_count, lost_receipts, own_locks},
    numbers::{SessionId, Term, TreeVersion, capped, non_zero},
    wire::lineage::{Departure, Lineage, Offline, OfflineKind, Running, Span, Trust},
};

/// Where the tree of this node stands.
#[derive(Clone, Debug, Default)]
pub(super) struct Standing {
    lineage: Lineage,
    /// The tree before the offline changes, if this node had it.
    base: Option<Tree>,
    /// The tree before the changes of local mode, if those follow other offline changes.
    before_local: Option<Tree>,
    /// The record of the offline changes, unless an earlier release has made some of them.
    departure: Option<Departure>,
    /// The last session that could accept changes, if that is known. See `commit::up_to_date`.
    record: Option<Record>,
    /// The ID of this node, and the locks and temporary files that it had when its host booted.
    node: u32,
    abandoned: BTreeSet<Digest>,
    /// See [`Running::last_release`]. It is not stored.
    last_release: TreeVersion,
    watermarks: Watermarks,
    /// The tree at the version `maybe_confirmed`, once this member has accepted offline changes.
    shown: Option<Tree>,
    /// The last tree that readers were shown, in any session.
    last_shown: Option<Tree>,
    /// The kind of offline changes that this member accepts; `None` while it accepts none.
    accepted: Option<OfflineKind>,
    /// Whether the running majority has gone on without this member, whose tree has not changed since.
    is_left_behind: bool,
    /// All later changes have come from the only other member of their session. It is not stored.
    followed_since: TreeVersion,
    /// By node, this tree as it was when a legacy member left. If that member overrules the majority on its return, it
    /// shows what each side has deleted. It is not stored.
    left_by_legacy: BTreeMap<u32, Tree>,
}

/// The other members of an offline session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OfflinePeers {
    /// This member is alone, or the session is a majority's.
    None,
    /// All of them make claims.
    Current,
    /// Some of them are legacy members.
    Legacy,
}

/// What remains of a tree that a member gives up.
#[derive(Debug, Default)]
pub(super) struct SetAside {
    /// The warning with which a copy of the database is kept, if one is.
    pub(super) warning: Option<String>,
    /// Whether the new tree is known to continue the old one: the next session began with exactly the old tree.
    pub(super) is_continued: bool,
}

impl Standing {
    pub(super) fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    pub(super) fn set_node(&mut self, node: u32) {
        self.node = node;
    }

    pub(super) fn record(&self) -> Option<&Record> {
        self.record.as_ref()
    }

    pub(super) fn set_record(&mut self, record: Option<Record>) {
        self.record = record;
    }

    pub(super) fn set_abandoned(&mut self, digests: BTreeSet<Digest>) {
        self.abandoned = digests;
    }

    /// What a claim for this tree says about the programs on this host, on which these `guests` run.
    pub(super) fn running(&self, tree: &Tree, guests: BTreeSet<u32>) -> Running {
        Running {
            guests,
            locks: own_locks(tree, self.node, &self.abandoned),
            last_release: self.last_release,
            partners: self.lineage.partners.clone(),
        }
    }

    /// The record of the offline changes, if the tree has any.
    pub(in crate::dcdb) fn departure(&self) -> Option<&Departure> {
        self.lineage.offline.and(self.departure.as_ref())
    }

    /// Checks the invariants, for a tree of this version.
    pub(super) fn validate(&self, version: TreeVersion) -> Result<(), &'static str> {
        let (lineage, marks) = (&self.lineage, self.watermarks);
        lineage.validate()?;
        ensure!(
            lineage.offline.is_none_or(|it| it.base <= version),
            "offline changes follow their base"
        );
        ensure!(
            marks.committed <= version.min(marks.maybe_confirmed),
            "nothing counts as committed that the tree lacks, or that no caller may know of"
        );
        Ok(())
    }

    /// The sessions that have made the tree, also before a repair.
    pub(super) fn past(&self, tree: &Tree) -> Vec<Stretch> {
        self.lineage.sessions(tree.version())
    }

    /// The changes up to this version have been shown to readers.
    pub(super) fn committed(&self) -> TreeVersion {
        self.watermarks.committed
    }

    /// The changes up to this version are known to be in the order of the ring.
    pub(super) fn proven(&self) -> TreeVersion {
        self.watermarks.proven
    }

    /// The version up to which the changes are known to be committed. Local mode and other programs
    /// leave no change open.
    pub(super) fn known_committed(&self, tree: &Tree) -> TreeVersion {
        let version = tree.version();
        if self.has_local_changes() {
            return version;
        }
        let recorded = self.watermarks.known_committed(version);
        match self.lineage.trust {
            Trust::Verified => recorded,
            _ => recorded.max(self.lineage.last_unrecorded(version)),
        }
    }

    /// The session that has made the last changes, if some of them are not proven.
    pub(super) fn unproven_session(&self) -> Option<SessionId> {
        let last = self.lineage.last_session()?;
        self.lineage.unproven.contains_key(&last).then_some(last)
    }

    pub(super) fn has_local_changes(&self) -> bool {
        let offline = self.lineage.offline;
        self.before_local.is_some()
            || offline.is_some_and(|offline| offline.kind == OfflineKind::Local)
    }

    /// Prepares the lineage when the daemon starts as a cluster member. A tree that has served a standalone
    /// node keeps its lineage only if its `corosync.conf` is the one with which it left the cluster. Otherwise
    /// it begins a new cluster.
    pub(super) fn attach(&mut self, tree: &Tree) {
        let conf = |tree: &Tree| tree.file(CONF.as_bytes());
        let left = self.before_local.as_ref().or(self.base.as_ref());
        let is_same = left.is_some_and(|left| conf(left) == conf(tree));
        if std::mem::take(&mut self.lineage.is_detached) && !is_same {
            *self = Self::default();
            self.lineage.trust = Trust::Unverified {
                until: TreeVersion::ZERO,
            };
        }
        self.watermarks.maybe_confirmed = tree.version();
        self.followed_since = tree.version();
        if self.lineage.trust != Trust::Verified && tree.root().writer == 0 {
            // Another daemon has changed it in local mode.
            let ordered = tree.entries().values().filter(|entry| entry.writer != 0);
            self.watermarks.maybe_confirmed = ordered
                .map(|entry| entry.changed())
                .max()
                .unwrap_or_default();
        }
        self.mark_committed(self.watermarks.committed);
    }

    /// The tree serves a standalone node.
    fn detach(&mut self) {
        self.lineage.is_detached = true;
    }

    /// A repair has made `tree` from what was left at this version.
    fn repair(&mut self, tree: &Tree, version: TreeVersion) {
        self.lineage.trust = Trust::Repaired { until: version };
        self.lineage.repaired = non_zero(tree.version());
        self.lineage.offline = None;
        self.lineage.idle_since = None;
        self.record = None;
        self.base = None;
        self.before_local = None;
    }

    /// Another program has changed the tree, which had the version `sealed`. `session` names its changes.
    fn outdate(&mut self, sealed: TreeVersion, version: TreeVersion, session: SessionId) {
        let lineage = &mut self.lineage;
        let committed = std::mem::take(&mut self.watermarks.committed);
        let until = match (lineage.trust, lineage.offline.take()) {
            (_, Some(_)) => sealed,
            (Trust::Verified, None) => committed,
            (Trust::Unverified { until } | Trust::Repaired { until }, None) => until,
        };
        lineage.trust = Trust::Unverified { until };
        lineage.idle_since = None;
        if version < sealed {
            lineage.spans.clear();
        } else {
            self.change(session, sealed);
        }
    }

    /// This member has the leader's tree, at this version, and takes the leader's lineage. `term`: the term of the
    /// session, if it is a majority's.
    pub(super) fn begin(
        &mut self,
        elected: Elected,
        version: TreeVersion,
        term: Option<Term>,
        peers: OfflinePeers,
    ) {
        self.is_left_behind &= term.is_none();
        (self.left_by_legacy).retain(|node, _| !elected.leader.members.contains(node));
        let own = std::mem::take(&mut self.lineage);
        let claimed = elected.leader.claim.as_ref().map(|it| it.committed);
        self.watermarks.leader_committed = claimed.unwrap_or(version).min(version);
        let proven = elected.leader.claim.as_ref().and_then(|it| it.proven);
        self.watermarks.proven = term.map_or(proven.unwrap_or_default().min(version), |_| version);
        let mut lineage = match elected.leader.claim {
            Some(claim) => {
                let answered = claim.maybe_confirmed.min(version);
                self.watermarks.maybe_confirmed = answered.max(self.watermarks.committed);
                self.departure = claim.departure;
                let seen = claim.running.last_release;
                self.last_release = self.last_release.max(seen).min(version);
                claim.lineage
            }
            None => Lineage {
                is_mixed: true,
                trust: Trust::Verified,
                offline: None,
                spans: Vec::new(),
                repaired: None,
                idle_since: None,
                ..own.clone()
            },
        };
        // The leader may have withdrawn changes since its claim.
        lineage.spans.retain(|span| span.start <= version);
        // The leader may have got its tree from a legacy daemon, which does not pass `lost_receipts` on.
        let lost = own.lost_receipts.filter(|_| own.cluster == lineage.cluster);
        lineage.lost_receipts = lineage.lost_receipts.or(lost).map(|lost| lost.min(version));
        if lineage.offline != own.offline {
            self.base = None;
        }
        lineage.promised = lineage.promised.max(own.promised).max(lineage.term);
        lineage.was_writable = own.was_writable;
        lineage.partners = own.partners;
        lineage.is_recovering = elected.is_recovering;
        lineage.idle_since = Some(capped(version, lineage.idle_since));
        lineage.is_mixed |= peers == OfflinePeers::Legacy;
        lineage.is_shared |= peers != OfflinePeers::None;
        if term.is_some() {
            if lineage.cluster != elected.cluster {
                // The new identity counts only once a majority has stored it. Without a term, no member is
                // refused because of it.
                lineage.term = None;
            }
            // The other members may commit all of this tree, so its unshown changes can no longer be withdrawn.
            lineage.promised = term;
            self.shown = None;
            lineage.cluster = elected.cluster;
            lineage.nodes = elected.nodes;
        }
        if term.is_some() || lineage.spans.is_empty() {
            lineage.enter(Span {
                session: elected.session,
                start: version,
                term,
            });
        }
        self.lineage = lineage;
        self.watermarks.assert_order(version);
    }

    /// Records that a session without a term begins at this version.
    pub(super) fn enter(&mut self, session: SessionId, start: TreeVersion) {
        let term = None;
        self.lineage.enter(Span {
            session,
            start,
            term,
        });
    }

    /// The tree becomes a majority's: it counts as verified, and its offline changes become ordinary ones. `term` is
    /// `None` if the majority needs legacy members.
    pub(super) fn establish(&mut self, term: Option<Term>) {
        let lineage = &mut self.lineage;
        lineage.term = term.or(lineage.term);
        lineage.is_mixed = term.is_none();
        lineage.is_shared = false;
        lineage.trust = Trust::Verified;
        lineage.offline = None;
        lineage.was_writable = false;
        lineage.is_recovering = false;
        lineage.partners.clear();
        self.base = None;
        self.before_local = None;
        self.shown = None;
    }

    /// A minority begins to accept offline changes on top of `tree`. `shown`: the committed tree, if callers
    /// wait for later changes. `partners`: the other nodes of the session.
    pub(super) fn open_offline(
        &mut self,
        kind: OfflineKind,
        (session, partners): (SessionId, Vec<u32>),
        tree: &Tree,
        shown: Option<&Tree>,
    ) {
        self.accepted = Some(kind);
        self.leave_unproven(tree);
        // If the ring broke, the nodes beyond the break may have other changes under the same versions.
        if let Some(shown) = shown.filter(|_| self.lineage.offline.is_none()) {
            self.go_offline(kind, shown);
        }
        // Another member may have made offline changes in this session before this one accepted any.
        let has_changes = self.lineage.last_session() == Some(session);
        // A lineage begins with a span even if nothing changes.
        self.lineage.was_writable = !has_changes || self.lineage.spans.len() == 1;
        self.lineage.partners = partners;
        if let Some(offline) = &mut self.lineage.offline
            && (offline.kind == OfflineKind::Tentative || has_changes)
        {
            offline.kind = offline.kind.max(kind);
        }
        // This session answers the callers of the changes that the last one left uncommitted.
        self.mark_shown(tree);
    }

    /// Notes that offline changes of this kind follow `tree`. If they are the first, `tree` becomes their base.
    fn go_offline(&mut self, kind: OfflineKind, tree: &Tree) {
        let offline = self.lineage.offline.get_or_insert_with(|| {
            self.base = Some(tree.clone());
            self.departure = Some(Departure::new(tree));
            Offline {
                kind,
                base: tree.version(),
            }
        });
        offline.kind = offline.kind.max(kind);
    }

    /// The running majority continues without this member.
    pub(super) fn leave_behind(&mut self) {
        self.is_left_behind = true;
    }

    pub(super) fn is_left_behind(&self) -> bool {
        self.is_left_behind
    }

    /// A session ends with this tree. The legacy members on these `nodes` may be absent from the next one.
    pub(super) fn part_from_legacy(&mut self, nodes: impl Iterator<Item = u32>, tree: &Tree) {
        let trees = nodes.map(|node| (node, tree.clone()));
        self.left_by_legacy.extend(trees);
    }

    /// A minority accepts no more changes.
    pub(super) fn close_offline(&mut self) {
        self.accepted = None;
    }

    /// The tree was changed in this session, after the version `start`.
    pub(super) fn change(&mut self, session: SessionId, start: TreeVersion) {
        self.is_left_behind = false;
        self.enter(session, start);
    }

    /// Follows a change for what the tree will not show later: see [`Lineage::note_work`].
    pub(super) fn note_work(&mut self, before: &Tree, after: &Tree) {
        if lock_count(after) < lock_count(before) {
            self.last_release = after.version();
        }
        if self.lineage.idle_since.is_some() {
            self.lineage.note_work(before, after);
        }
    }

    /// Records in the lineage whether a change has deleted or overwritten receipts, since the tree cannot show that
    /// later. `before`: the file of receipts before the change; `tree`: the tree after it.
    pub(super) fn check_receipts(&mut self, before: &TreeEntry, tree: &Tree) {
        let lost = &mut self.lineage.lost_receipts;
        *lost = lost_receipts(before, tree).max(*lost);
    }

    /// The tree `before` was changed in a session without a majority. `is_accepted`: whether the writer is known
    /// to accept offline changes, and so may answer its caller before this member does.
    pub(super) fn change_offline(&mut self, session: SessionId, before: &Tree, is_accepted: bool) {
        self.leave_unproven(before);
        self.change(session, before.version());
        let least = if is_accepted {
            OfflineKind::Forced
        } else {
            OfflineKind::Tentative
        };
        let kind = self.accepted.unwrap_or(least);
        self.lineage.was_writable &= kind == OfflineKind::Tentative;
        self.go_offline(kind, before);
    }

    /// This member has made the change of this version, or a member of a session with more than two.
    pub(super) fn stop_following(&mut self, version: TreeVersion) {
        self.followed_since = version;
    }

    /// Records what an offline change has removed. `is_owner`: whether its writer is entitled to delete that guest.
    pub(super) fn note_removals(
        &mut self,
        trees: (&Tree, &Tree),
        is_owner: impl Fn(&GuestPath) -> bool,
    ) {
        if let (Some(departure), Some(offline)) = (&mut self.departure, self.lineage.offline) {
            departure.has_erased |= departure.note_removals(offline.base, trees, is_owner);
        }
    }

    /// Records which changes of a majority's session are unproven. Called when the tree is changed offline or given up,
    /// after which they can no longer be proven.
    fn leave_unproven(&mut self, tree: &Tree) {
        let (lineage, version) = (&mut self.lineage, tree.version());
        let mut proven = self.watermarks.known_committed(version);
        if lineage.promised == lineage.term {
            // A term that was merely promised proves nothing.
            proven = proven.max(self.watermarks.proven);
        }
        lineage.leave_unproven(proven, version);
    }

    /// In this session of a minority, all other members have reported the changes up to `reported`. Returns whether the
    /// last unproven changes of the tree, which is at `version`, have just become proven.
    pub(super) fn mark_reported(
        &mut self,
        session: SessionId,
        reported: TreeVersion,
        version: TreeVersion,
    ) -> bool {
        if reported < version {
            self.lineage.unproven.insert(session, reported);
            return false;
        }
        self.lineage.unproven.remove(&session).is_some()
    }

    /// The tree `before` was changed in local mode. That leaves earlier offline changes as they are.
    pub(super) fn change_locally(&mut self, session: SessionId, before: &Tree) {
        self.leave_unproven(before);
        match self.lineage.offline {
            None => self.go_offline(OfflineKind::Local, before),
            Some(offline) if offline.kind == OfflineKind::Local => {}
            Some(_) => drop(self.before_local.get_or_insert_with(|| before.clone())),
        }
        self.change(session, before.version());
        self.lineage.was_writable = true;
        self.lineage.partners = Vec::new();
    }

    /// Records what a change in local mode has removed. It has no writer, so a guest counts as taken over if it has
    /// been moved.
    pub(super) fn note_local_removals(&mut self, trees: (&Tree, &Tree)) {
        self.note_work(trees.0, trees.1);
        let base = self.before_local.as_ref().or(self.base.as_ref());
        let was_moved = |guest: &GuestPath| {
            let earlier = base.and_then(|base| base.guests().get(guest.id));
            earlier.is_some_and(|it| it.node != guest.node)
        };
        if let (Some(departure), Some(offline)) = (&mut self.departure, self.lineage.offline) {
            departure.note_removals(offline.base, trees, was_moved);
        }
    }

    /// Readers are shown this tree, so its callers may be answered.
    pub(super) fn mark_shown(&mut self, tree: &Tree) {
        let version = tree.version();
        if version >= self.watermarks.maybe_confirmed {
            self.watermarks.maybe_confirmed = version;
            self.shown = self.accepted.map(|_| tree.clone());
        }
        self.last_shown = Some(tree.clone());
    }

    /// `shown` is the tree that readers saw when the last daemon was killed, and `tree` the one that it had stored. The
    /// changes between them can still be withdrawn. If that daemon made them offline and alone, no caller knows of them.
    pub(super) fn restore_shown(&mut self, shown: &Tree, tree: &Tree) {
        let (lineage, version) = (&self.lineage, shown.version());
        // `shown` must belong to the last session. Otherwise it may be a tree that the stored one has replaced.
        let Some(last) = lineage.spans.last().filter(|it| it.start <= version) else {
            return;
        };
        let since = version.min(last.start.next());
        let is_alone = last.term.is_none() && lineage.offline.is_some() && !lineage.is_shared;
        if is_alone && (since..=version).contains(&self.watermarks.committed) {
            self.watermarks.maybe_confirmed = version;
            self.shown = Some(shown.clone());
        } else if returning::builds_on(tree, shown) {
            // As an earlier state of the stored tree, it gets that tree's generation.
            let earlier = self.last_shown.insert(shown.clone());
            earlier.continue_counters(shown);
        }
    }

    pub(super) fn mark_proven(&mut self, version: TreeVersion) {
        self.watermarks.proven = self.watermarks.proven.max(version);
    }

    pub(super) fn mark_committed(&mut self, version: TreeVersion) {
        self.watermarks.committed = self.watermarks.committed.max(version);
        self.watermarks.maybe_confirmed = self.watermarks.maybe_confirmed.max(version);
    }
}

/// For tests that restart a member with another past.
#[cfg(test)]
impl Standing {
    pub(super) fn accepted(&self) -> Option<OfflineKind> {
        self.accepted
    }

    pub(super) fn set_committed(&mut self, version: TreeVersion) {
        self.watermarks.committed = version;
    }

    pub(super) fn lineage_mut(&mut self) -> &mut Lineage {
        &mut self.lineage
    }
}
