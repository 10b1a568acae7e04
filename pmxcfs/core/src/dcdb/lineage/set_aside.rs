//! The transitions in which a member gives up its tree, or the last changes of it, and what remains of them.

use super::{
    SetAside, Standing,
    election::Election,
    returning::{self, Leader, Meeting, MergePlan},
    watermarks::Watermarks,
};
use crate::{
    memdb::Tree,
    merge::{Divergence, MergeQueue, ReturningNode, Scope, Uncertainty},
    numbers::TreeVersion,
    wire::lineage::{OfflineKind, Trust},
};

const WITHDRAWN: &str = "this node's tree may hold changes that the cluster does not have; it takes \
    them back, and keeps a copy of the old database in the backup directory";
const REPLACED: &str = "this node's tree may hold changes that the cluster does not have; the \
    cluster's tree replaces it, a copy of the old database is kept in the backup directory";

fn merging(count: usize) -> String {
    format!(
        "this node has {count} changes that the cluster does not have; they are merged as soon \
         as it has quorum, and a copy of its database is kept in the backup directory"
    )
}

/// Drops the waiting changes that the leader's tree has outdated. It has this member's up to the version `kept`.
fn drop_outdated(queue: &mut MergeQueue, new: &Tree, leader: &Leader, kept: TreeVersion) {
    let verified = leader.lineage().filter(|it| it.trust == Trust::Verified);
    let past = verified.map(|it| it.stretches(TreeVersion::ZERO, new.version()));
    queue.drop_contained(&past.unwrap_or_default());
    // The tree has no trace of a lock that was granted and released, and a legacy leader does not say.
    let running = leader.claim.as_ref().map(|it| &it.running);
    if running.map_or(queue.is_outbid(new.version()), |it| it.last_release > kept) {
        queue.drop_local_locks();
    }
}

impl Standing {
    /// What a merge needs to know of this node, if it gives up its `tree` for that of the leader.
    fn returning_node(&self, tree: &Tree, leader: &Leader, now: u32) -> ReturningNode {
        ReturningNode {
            id: self.node,
            members: leader.members.clone(),
            has_newer_status: leader.has_older_status,
            abandoned: self.abandoned.clone(),
            in_use: leader.in_use.clone(),
            past: self.past(tree),
            lost_receipts: self.lineage.lost_receipts,
            was_online: self.lineage.offline.is_none(),
            departure: self.departure().cloned(),
            now,
        }
    }

    /// The winner `own` takes back the last changes of its tree if no reader has seen them, because they must not overrule
    /// the offline changes of another member. Returns the tree without them.
    pub(in crate::dcdb) fn withdraw_unshown(
        &mut self,
        tree: &Tree,
        (election, own): (&Election, usize),
        queue: &mut MergeQueue,
        now: u32,
    ) -> Option<(Tree, SetAside)> {
        let answered = self.watermarks.maybe_confirmed;
        let is_sole = |it: &Tree| {
            it.generation() == tree.generation()
                && it.version() >= self.known_committed(tree)
                && election.is_sole_holder(own, it.version())
        };
        let offline = self.shown.as_ref().filter(|it| it.version() == answered);
        let shown = offline.or(self.last_shown.as_ref().filter(|it| is_sole(it)));
        let shown = shown.filter(|it| it.version() < tree.version())?.clone();
        let mut aside = SetAside::default();
        if offline.is_none() && (shown.version() < answered || !election.is_majority(own)) {
            // Another node may have answered their callers, and then lost power. So they are merged after the others.
            if !queue.is_empty() || election.has_recovering_member() {
                return None;
            }
            aside.warning = Some(self.set_aside(tree, &shown, queue, now));
            queue.wait_for_any(&shown);
        }
        Some((self.rewind(shown, tree), aside))
    }

    /// Queues the changes that have led from the tree `before` to this member's `tree`. Returns the warning for that.
    fn set_aside(&self, tree: &Tree, before: &Tree, queue: &mut MergeQueue, now: u32) -> String {
        let fork = before.version();
        tracing::debug!(
            "merge: node {} sets aside its changes after version {fork}",
            self.node
        );
        queue.add(&Divergence {
            own: tree,
            cluster: before,
            fork,
            doubt: Uncertainty::default(),
            base: Some(before),
            scope: Scope::All,
            sessions: &self.lineage.stretches(fork, tree.version()),
            caution: None,
            node: &self.returning_node(tree, &Leader::default(), now),
        });
        merging(queue.len())
    }

    /// An `earlier` state replaces `tree`.
    fn rewind(&mut self, mut earlier: Tree, tree: &Tree) -> Tree {
        let version = earlier.version();
        self.lineage.spans.retain(|span| span.start <= version);
        let marks = &mut self.watermarks;
        marks.committed = marks.committed.min(version);
        marks.maybe_confirmed = marks.maybe_confirmed.min(version);
        self.shown = None;
        earlier.continue_counters(tree);
        earlier
    }

    /// Takes back the changes that no quorum has ordered, if there are any, and returns the tree before them. Changes
    /// of local mode are queued for a merge, even if this node has the newest tree.
    pub(in crate::dcdb) fn return_to_base(
        &mut self,
        tree: &Tree,
        queue: &mut MergeQueue,
        now: u32,
    ) -> Option<(Tree, SetAside)> {
        let is_unordered = (self.lineage.offline).is_some_and(|it| it.kind <= OfflineKind::Local);
        let unordered = self.base.as_ref().filter(|_| is_unordered);
        let base = unordered.or(self.before_local.as_ref())?.clone();
        let mut aside = SetAside::default();
        if self.has_local_changes() {
            let before = self.before_local.as_ref().unwrap_or(&base);
            aside.warning = Some(self.set_aside(tree, before, queue, now));
            // While alone, this member has claimed its whole tree as committed, but the base may end in
            // uncommitted changes.
            self.watermarks.leader_committed = TreeVersion::ZERO;
        } else if self.lineage.is_mixed {
            // Next to legacy members, a tentative change may be one that its writer has answered.
            aside.warning = Some(WITHDRAWN.to_owned());
        }
        if unordered.is_some() {
            self.base = None;
            self.lineage.offline = None;
        }
        self.before_local = None;
        Some((self.rewind(base, tree), aside))
    }

    /// The last changes of this tree need no further proof if the leader has this node's report of them, or has gone
    /// through the tree of the only other member, which has made them all.
    fn take_proof(&mut self, leader: &Leader, version: TreeVersion) {
        let (Some(session), Some(claim)) = (self.unproven_session(), &leader.claim) else {
            return;
        };
        let fork = self.lineage.fork(version, &claim.lineage, claim.version);
        let unproven = self.lineage.unproven.get(&session);
        let has_followed = unproven.is_some_and(|after| *after >= self.followed_since)
            && fork.is_some_and(|it| it.version == version);
        if has_followed || claim.has_report(self.node, &self.lineage, version) {
            self.lineage.unproven.remove(&session);
        }
    }

    /// What becomes of the `old` tree, and whether the `new` one is known to continue it.
    fn plan(
        &mut self,
        (old, new): (&Tree, &Tree),
        leader: &Leader,
        is_doubtful: bool,
        queue: &MergeQueue,
    ) -> (MergePlan, bool) {
        self.leave_unproven(old);
        let version = old.version();
        self.take_proof(leader, version);
        let mut marks = self.watermarks;
        marks.committed = if queue.on_top_of(version.previous()).is_empty() {
            marks.known_committed(version)
        } else {
            // Local mode has shown all of the tree, and its changes build on that.
            version
        };
        let meeting = Meeting::new((old, new), &self.lineage, marks, leader);
        let mut plan = meeting.with_waiting(queue).plan(is_doubtful);
        let is_contained = std::mem::take(&mut self.is_left_behind)
            && plan.kept == version
            && returning::builds_on(new, old);
        // A member that was too slow to report may have followed a degraded session, which the lineages cannot show.
        // But any majority that has gone on since includes a node that was with this member and had its changes, so
        // there is nothing to merge.
        let has_later_term = leader
            .lineage()
            .is_some_and(|it| it.term > self.lineage.term);
        let has_followed = is_contained && (leader.is_live || has_later_term);
        // The leader's session must have ended with this tree. It may not have: a member that missed the change of
        // membership applies further changes before it joins the synchronization.
        let is_continued = is_contained && (leader.has_stayed || has_later_term) && plan.ends_alike;
        if has_followed {
            plan = MergePlan::nothing(version);
        }
        (plan, is_continued)
    }

    /// The leader's tree replaces this member's. `is_doubtful`: whether the trees suggest a loss.
    pub(in crate::dcdb) fn replace(
        &mut self,
        (old, new): (&Tree, &Tree),
        leader: &Leader,
        is_doubtful: bool,
        queue: &mut MergeQueue,
        now: u32,
    ) -> SetAside {
        let (plan, is_continued) = self.plan((old, new), leader, is_doubtful, queue);
        tracing::info!(
            "this node takes the leader's files in place of its version {}: {}",
            old.version(),
            plan.outcome
        );
        tracing::debug!("merge: node {} takes the leader's tree: {plan}", self.node);
        drop_outdated(queue, new, leader, plan.kept);
        let waiting = queue.len();
        // A member whose own merge is under way does not wait for earlier mergers: its queued changes may build on the
        // old tree, or be part of it.
        let earlier = if queue.is_empty() || queue.is_waiting() {
            leader.earlier_mergers
        } else {
            0
        };
        // A member that is not the first to merge needs a receipt to learn that an earlier one has merged the changes.
        let has_receipt = !plan.sessions.is_empty();
        let merges = earlier == 0 || has_receipt || !queue.is_empty();
        let merge = plan.merge.filter(|_| merges);
        let unchanged = Scope::Unverified {
            until: TreeVersion::ZERO,
        };
        let (fork, mut scope) = merge.unwrap_or((plan.kept.max(plan.estimate), unchanged));
        let left = std::mem::take(&mut self.left_by_legacy);
        let left = leader.takeover_by.and_then(|node| left.get(&node));
        if let (Scope::Takeover { parted }, Some(left)) = (&mut scope, left) {
            *parted = Some(left.version());
        }
        let divergence = Divergence {
            own: old,
            cluster: new,
            fork,
            doubt: plan.doubt,
            base: left.or(self.base.as_ref()),
            scope,
            sessions: &plan.sessions,
            caution: plan.caution,
            node: &self.returning_node(old, leader, now),
        };
        if merge.is_some() {
            queue.add(&divergence);
            queue.wait_for(earlier, new);
        }
        queue.review(old, new, now);
        queue.keep_running(&divergence);
        self.base = None;
        self.shown = None;
        self.last_shown = None;
        self.lineage.was_writable = false;
        self.last_release = TreeVersion::ZERO;
        self.followed_since = new.version();
        self.watermarks = Watermarks {
            committed: self.watermarks.committed.min(plan.kept),
            leader_committed: TreeVersion::ZERO,
            maybe_confirmed: new.version(),
            proven: TreeVersion::ZERO,
        };
        self.watermarks.assert_order(new.version());
        let warning = match queue.len().saturating_sub(waiting) {
            0 => plan.may_lose.then(|| REPLACED.to_owned()),
            count => Some(merging(count)),
        };
        SetAside {
            warning,
            is_continued,
        }
    }
}
