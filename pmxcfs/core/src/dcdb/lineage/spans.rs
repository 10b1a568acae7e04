//! What the lineage of a tree shows: which sessions made it, and where it forked from another one.
//!
//! Invariant: a session and a proven version name the same tree on every node.

use crate::{
    dcdb::update::is_blank,
    merge::Stretch,
    numbers::{SessionId, Term, TreeVersion, capped},
    wire::lineage::{Claim, Lineage, Offline, Span},
};

/// How many spans a lineage keeps.
const SPANS_MAX: usize = 512;
/// How many spans the first releases keep. A lineage with fewer cannot have dropped any.
const SPANS_MIN: usize = 64;

/// The last state that two trees have in common.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Fork {
    pub(super) version: TreeVersion,
    /// The last version that this tree has from the last common session.
    pub(super) session_end: TreeVersion,
    /// The last version that the other tree has from the last common session.
    pub(super) other_end: TreeVersion,
    /// Whether the other tree has changes after the fork.
    pub(super) has_other_gone_on: bool,
    /// Whether this tree has been that of a majority in a later session.
    pub(super) has_later_term: bool,
    /// The first term in which the other tree went on from there.
    pub(super) next_term: Option<Term>,
    /// Whether the other lineage has forgotten the sessions that would show a later fork.
    pub(super) is_forgotten: bool,
    /// The start of the last common session, if it was a majority's and this tree has begun another term since.
    pub(super) unproven_after: Option<TreeVersion>,
    /// The version after which the other tree has unproven changes of that session.
    pub(super) other_unproven_after: Option<TreeVersion>,
    /// The version after which this tree has unproven changes of that session, if it is before the fork and another
    /// member of a minority may have answered their callers.
    pub(super) disputed_after: Option<TreeVersion>,
    /// Whether the last common session had no majority, or was degraded.
    pub(super) is_offline: bool,
    /// Whether the last common session began at the fork. The trees were then known to be equal: a synchronization has
    /// compared them, or the ID of a degraded session, which is derived from the tree, shows it.
    pub(super) is_at_start: bool,
}

impl Span {
    /// Whether the session had a term, and no later one than `last`.
    pub(super) fn has_term_up_to(&self, last: Option<Term>) -> bool {
        self.term.is_some() && self.term <= last
    }
}

impl Claim {
    /// Whether `node` has reported to this member all of its tree, which has that lineage and version. It was no
    /// dropout then, even if a third member has left the changes unproven.
    pub(super) fn has_report(&self, node: u32, lineage: &Lineage, version: TreeVersion) -> bool {
        self.lineage.last_session() == lineage.last_session()
            && self.reports.contains(&(node, version))
    }
}

impl Lineage {
    pub(super) fn last_session(&self) -> Option<SessionId> {
        self.spans.last().map(|span| span.session)
    }

    /// How far a tree of this version had come when its lineage began.
    pub(super) fn start(&self, version: TreeVersion) -> TreeVersion {
        capped(version, self.spans.first().map(|span| span.start))
    }

    /// The version after which no legacy member can have followed the tree: all sessions since have had a term.
    pub(in crate::dcdb) fn last_with_legacy(&self) -> Option<TreeVersion> {
        let with_term = self.spans.iter().rev().take_while(|it| it.term.is_some());
        with_term.last().map(|span| span.start)
    }

    /// Whether the tree has grown from an empty database.
    pub(in crate::dcdb) fn began_blank(&self) -> bool {
        self.spans
            .first()
            .is_some_and(|span| is_blank(span.start.0, 0))
    }

    /// Whether a repair may have lost the change of this version.
    pub(super) fn was_repaired_since(&self, version: TreeVersion) -> bool {
        self.repaired.is_some_and(|repaired| version <= repaired)
    }

    /// Checks the invariants that hold whatever the tree is.
    pub(super) fn validate(&self) -> Result<(), &'static str> {
        ensure!(
            self.term <= self.promised,
            "a tree has only a term that its node has promised"
        );
        ensure!(
            self.spans.is_sorted_by_key(|span| span.start),
            "spans begin at ascending versions"
        );
        ensure!(
            self.spans.iter().all(|span| span.term <= self.promised),
            "no span has a term above the promise"
        );
        Ok(())
    }

    /// Notes that the changes after `span.start` are made in that session. Does nothing if the last
    /// ones were made in it as well.
    pub(super) fn enter(&mut self, span: Span) {
        if let [.., last] = self.spans[..]
            && last.session == span.session
        {
            return;
        }
        // A run of sessions without changes must not push older spans out, so drop those in its middle. Keep
        // the first one with a term, which gives `Fork::next_term`, and the last one, from which an absent
        // member may have changes.
        if let [earlier @ .., _, _] = &self.spans[..]
            && (earlier.iter().rev())
                .take_while(|it| it.start == span.start)
                .any(|it| it.term.is_some())
        {
            self.spans.remove(self.spans.len() - 2);
        }
        if self.spans.len() >= SPANS_MAX {
            self.spans.remove(0);
        }
        self.spans.push(span);
        let spans = &self.spans;
        self.unproven
            .retain(|session, _| spans.iter().any(|span| span.session == *session));
    }

    /// The spans of a tree with this version, each with its last version.
    fn with_ends(&self, version: TreeVersion) -> impl Iterator<Item = (&Span, TreeVersion)> {
        let ends = self.spans.iter().skip(1).map(|next| next.start);
        self.spans.iter().zip(ends.chain([version]))
    }

    /// Notes that the changes of majorities after `proven` are unproven, in a tree of this version.
    pub(super) fn leave_unproven(&mut self, proven: TreeVersion, version: TreeVersion) {
        let spans = self
            .with_ends(version)
            .filter(|(span, _)| span.term.is_some());
        let open = spans.map(|(span, end)| (span.session, proven.max(span.start), end));
        for (session, after, _) in Vec::from_iter(open.filter(|(_, after, end)| after < end)) {
            self.unproven.entry(session).or_insert(after);
        }
    }

    /// Notes that all members of a session have its changes up to `proven`. It has ended at `end`.
    pub(super) fn prove(&mut self, session: SessionId, proven: TreeVersion, end: TreeVersion) {
        if proven >= end {
            self.unproven.remove(&session);
        } else if let Some(after) = self.unproven.get_mut(&session) {
            *after = proven.max(*after);
        }
    }

    /// The last version that was made before the node went offline, for a tree of this version. It is above
    /// the base if a minority has acknowledged changes that the session before it left open.
    pub(super) fn last_online(&self, version: TreeVersion) -> TreeVersion {
        let Some(Offline { base, .. }) = self.offline else {
            return version;
        };
        let mut spans = self.with_ends(version);
        let first =
            spans.find(|(span, end)| span.term.is_none() && (base..*end).contains(&span.start));
        first.map_or(version, |(span, _)| span.start)
    }

    /// The last version that a repair or another program may have made, in an unverified tree of this version.
    /// Majorities and offline changes have made the rest.
    pub(super) fn last_unrecorded(&self, version: TreeVersion) -> TreeVersion {
        let online = self.offline.map_or(version, |offline| offline.base);
        let is_offline = |span: &&Span| self.offline.is_some() && span.start >= online;
        let spans = self.spans.iter().rev().skip_while(is_offline);
        let first = spans.take_while(|span| span.term.is_some()).last();
        let last = first.map_or(online, |span| span.start);
        last.max(self.repaired.unwrap_or(last)).min(version)
    }

    /// The sessions that have changed a tree of this version.
    pub(super) fn sessions(&self, version: TreeVersion) -> Vec<Stretch> {
        let changed = (self.with_ends(version)).filter(|(span, end)| *end > span.start);
        let stretch = |(span, end): (&Span, TreeVersion)| Stretch {
            session: span.session,
            end,
            proven: capped(end, self.unproven.get(&span.session).copied()),
        };
        changed.map(stretch).collect()
    }

    /// The sessions that have changed a tree of this version `after` an earlier one, and after the last repair: the tree
    /// may have lost earlier changes.
    pub(super) fn stretches(&self, after: TreeVersion, version: TreeVersion) -> Vec<Stretch> {
        let mut stretches = self.sessions(version);
        stretches.retain(|it| it.end > after && !self.was_repaired_since(it.end));
        stretches
    }

    /// Where the tree with this lineage and version forked from another one, if the lineages show it.
    pub(super) fn fork(
        &self,
        version: TreeVersion,
        other: &Self,
        other_version: TreeVersion,
    ) -> Option<Fork> {
        let end = |spans: &[Span], at: usize, version: TreeVersion| {
            spans
                .get(at + 1)
                .map_or(version, |next| next.start.min(version))
        };
        let common = self.spans.iter().enumerate().rev().find_map(|(at, span)| {
            let is_same = |theirs: &Span| theirs.session == span.session;
            Some((at, other.spans.iter().position(is_same)?))
        });
        let Some((own, theirs)) = common else {
            return self.fork_before(version, other);
        };
        let mut later = other.spans.iter().skip(theirs + 1);
        let (last, since) = self.spans.get(own..)?.split_first()?;
        let has_other_term = last.term.is_some() && since.iter().any(|span| span.term.is_some());
        let session_end = end(&self.spans, own, version);
        let other_end = end(&other.spans, theirs, other_version);
        let version = session_end.min(other_end);
        let [own_open, other_open] =
            [self, other].map(|it| it.unproven.get(&last.session).copied());
        let disputed = match last.term {
            // A change is in both trees if either side knows that all members have reported it.
            None => own_open.zip(other_open).map(|(own, other)| own.max(other)),
            Some(_) => own_open.filter(|_| self.is_shared),
        };
        Some(Fork {
            version,
            session_end,
            other_end,
            has_other_gone_on: other_version > version,
            has_later_term: since.iter().any(|span| span.has_term_up_to(self.term)),
            next_term: later.find_map(|span| span.term),
            is_forgotten: false,
            unproven_after: has_other_term.then_some(last.start),
            other_unproven_after: other_open,
            disputed_after: disputed.filter(|it| *it < version),
            is_offline: last.term.is_none() && own > 0,
            is_at_start: own > 0 && last.start == version,
        })
    }

    /// The fork if the other lineage has forgotten all sessions of this one.
    fn fork_before(&self, version: TreeVersion, other: &Self) -> Option<Fork> {
        let oldest = other.spans.first()?;
        let version = self.offline.map_or(version, |offline| offline.base);
        let is_forgotten = other.spans.len() >= SPANS_MIN
            && (self.cluster, self.is_mixed) == (other.cluster, false)
            && self.term < other.term
            && version <= oldest.start;
        is_forgotten.then_some(Fork {
            version,
            session_end: version,
            other_end: version,
            has_other_gone_on: true,
            next_term: other.term,
            is_forgotten,
            ..Fork::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{numbers::TreeVersion as V, wire::lineage::OfflineKind};

    fn lineage(spans: impl IntoIterator<Item = (u64, u64)>) -> Lineage {
        let mut lineage = Lineage::default();
        for (session, start) in spans {
            lineage.term = Term::new(session);
            lineage.enter(Span {
                session: SessionId(session),
                start: V(start),
                term: Term::new(session),
            });
        }
        lineage
    }

    #[test]
    fn fork_is_where_first_tree_left_common_session() {
        let (away, cluster) = (
            lineage([(1, 3), (2, 10)]),
            lineage([(1, 3), (2, 10), (3, 15)]),
        );
        let fork = |version| away.fork(version, &cluster, V(40)).unwrap();
        assert_eq!((fork(V(12)).version, fork(V(17)).version), (V(12), V(15)));
        assert_eq!(fork(V(17)).next_term, Term::new(3));
        let offline = lineage([(1, 3), (2, 10), (9, 12)]);
        assert_eq!(offline.fork(V(50), &cluster, V(40)).unwrap().version, V(12));
        assert_eq!(lineage([(8, 3)]).fork(V(5), &cluster, V(40)), None);
    }

    #[test]
    fn offline_changes_begin_with_the_first_session_without_a_term_that_has_changes() {
        let mut lineage = lineage([(1, 15), (2, 15), (3, 17), (4, 18)]);
        (lineage.spans[0].term, lineage.spans[3].term) = (None, None);
        let kind = OfflineKind::Forced;
        lineage.offline = Some(Offline { kind, base: V(15) });
        assert_eq!(lineage.last_online(V(30)), V(18));
    }

    #[test]
    fn other_programs_have_made_nothing_since_the_last_terms_began() {
        let mut lineage = lineage([(1, 3), (2, 10), (3, 15), (4, 17), (5, 20)]);
        lineage.spans[1].term = None;
        assert_eq!(lineage.last_unrecorded(V(30)), V(15));
        lineage.spans[4].term = None;
        assert_eq!(lineage.last_unrecorded(V(30)), V(30));
        let kind = OfflineKind::Forced;
        lineage.offline = Some(Offline { kind, base: V(20) });
        assert_eq!(lineage.last_unrecorded(V(30)), V(15));
        lineage.repaired = Some(V(18));
        assert_eq!(lineage.last_unrecorded(V(30)), V(18));
    }

    #[test]
    fn idle_sessions_push_out_nothing() {
        let away = lineage([(1, 3)]);
        let cluster = lineage([(1, 3)].into_iter().chain((2..500).map(|it| (it, 7))));
        let fork = away.fork(V(9), &cluster, V(7)).unwrap();
        assert_eq!((fork.version, fork.next_term), (V(7), Term::new(2)));
    }

    #[test]
    fn node_that_was_away_for_long_is_behind() {
        let away = lineage([(1, 10)]);
        let cluster = lineage((1..900).map(|session| (session, 10 * session)));
        assert_eq!(cluster.spans.len(), SPANS_MAX);
        assert_eq!(away.fork(V(15), &cluster, V(9000)).unwrap().version, V(15));
        assert_eq!(away.fork(V(8990), &cluster, V(9000)), None);
    }
}
