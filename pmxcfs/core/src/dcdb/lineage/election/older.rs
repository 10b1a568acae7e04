//! The rules of releases 0.1.0 to 0.1.5. They apply while such a member takes part, since all must decide alike.
//!
//! They build on the current rules, so a change of those needs an entry here. `tests::recorded` fails without one.

use super::{
    Election, Rules,
    continuation::fork_at_end,
    fork_of, has_shown_offline, has_term,
    order::{Rank, Tier},
};
use crate::{
    dcdb::{
        lineage::recent::has_branched_off,
        release::{Feature, Release},
    },
    numbers::TreeVersion,
    wire::lineage::{Claim, OfflineKind},
};

impl Rules {
    pub(super) fn of(release: Release) -> Self {
        match release {
            Release::V0_1_6 | Release::V0_1_7 => Self::CURRENT,
            Release::V0_1_5 => Self {
                is_doubtful: Election::lacks_past,
                counts_forced: |election, claim| !election.may_lack_changes(claim),
                ..Self::CURRENT
            },
            Release::V0_1_4 => Self {
                credit_terms: |election| {
                    election.credit_terms();
                    revoke_terms_in_0_1_4(election);
                },
                counts_forced: |_, _| false,
                brings_guests: |election, at| {
                    election.winner.is_some()
                        && !election.has_writable_majority()
                        && !election.insisted(at).guests.is_empty()
                },
                ..Self::of(Release::V0_1_5)
            },
            Release::V0_1_3 => Self {
                credit_terms: Election::credit_terms,
                rank: rank_in_0_1_3,
                has_branched_off: |_, claim, (_, majority)| has_branched_off(claim, majority),
                is_doubtful: |election, at, claim| {
                    election.has_lost_identity(at) || election.has_missed_identity(at, claim)
                },
                ..Self::of(Release::V0_1_4)
            },
            Release::V0_1_2 => Self {
                rank: rank_in_0_1_2,
                ..Self::of(Release::V0_1_1)
            },
            Release::V0_1_1 => Self {
                credit_terms: |election| election.credit(has_missed_term, |_| {}),
                hand_over: |_| {},
                ..Self::of(Release::V0_1_3)
            },
            Release::V0_1_0 => Self {
                credit_terms: |_| {},
                has_parted: |claim, other| other.lineage.promised > claim.lineage.promised,
                rank: rank_in_0_1_0,
                has_branched_off: |_, claim, (_, majority)| {
                    majority.lineage.offline.is_none()
                        && claim.newest.is_some_and(|time| time < majority.mtime)
                },
                is_doubtful: |election, at, _| election.has_lost_identity(at),
                clock: |claim| Some(claim.mtime),
                hand_over: |_| {},
                withdraws: false,
                ..Self::of(Release::V0_1_4)
            },
        }
    }
}

impl Election {
    /// Whether a member of release 0.1.3 waits for a daemon that has died, and no node goes on without that one.
    pub(in crate::dcdb) fn is_adjourned(&self) -> bool {
        let activities = || self.claims().filter_map(|(_, claim)| claim.activity);
        activities().any(|it| it.is_adjourning)
            && self.oldest.knows(Feature::Adjournment)
            && self.best_legacy().is_none()
            && activities().all(|it| it.is_adjourning || !it.is_serving)
            && !self.has_writable_majority()
    }
}

/// Whether the member with `claim` promised the term of the `other` tree, but made forced changes before it learned
/// that the term was established. The `other` tree must have no offline changes, or share its first ones with `claim`
/// from a degraded session.
fn has_missed_term(claim: &Claim, other: &Claim) -> bool {
    let (own, theirs) = (&claim.lineage, &other.lineage);
    let Some(offline) = own.offline.filter(|it| it.kind == OfflineKind::Forced) else {
        return false;
    };
    let span = theirs.spans.iter().find(|span| span.term >= theirs.term);
    let start = span.map_or(other.version, |span| span.start);
    let Some(fork) = fork_of(claim, other) else {
        return false;
    };
    (has_term(claim) || own.term.is_none())
        && has_term(other)
        && theirs.offline.is_none_or(|offline| fork > offline.base)
        && own.term < theirs.term
        && theirs.term <= own.promised
        && fork >= start.max(offline.base)
}

/// Release 0.1.4 takes its term only from a tree that has started over, up to version 1,000.
fn revoke_terms_in_0_1_4(election: &mut Election) {
    for at in 0..election.members.len() {
        let gives_way = |own: &Claim| {
            let is_old = |(other, old): (usize, &Claim)| {
                election.has_started_over((at, own), (other, old))
                    && own.conf == old.conf
                    && own.version < old.version
            };
            own.version <= TreeVersion(1000) && election.claims().any(is_old)
        };
        if election.claim(at).is_some_and(gives_way) {
            election.revoke_term(at);
        }
    }
}

/// Release 0.1.3 takes a tree that is withheld for one that readers have seen.
fn rank_in_0_1_3(election: &Election, claim: &Claim) -> Rank {
    let mut claim = claim.clone();
    claim.activity = None;
    election.rank(&claim)
}

/// In place of a handover, release 0.1.2 has two exceptions for a tree with offline changes.
fn rank_in_0_1_2(election: &Election, claim: &Claim) -> Rank {
    let has_established = |other: &Claim| {
        has_term(other)
            && other.lineage.offline.is_none()
            && fork_at_end(other, claim).is_some_and(|it| it.is_at_start && !it.is_offline)
    };
    let is_extended = |other: &Claim| {
        has_shown_offline(other)
            && fork_at_end(claim, other)
                .is_some_and(|it| it.is_offline && it.disputed_after.is_none())
    };
    let rank = rank_in_0_1_3(election, claim);
    let tier = match rank.tier {
        _ if election.rivals(claim).any(has_established) => Tier::Plain,
        Tier::MaybeShown if election.rivals(claim).any(is_extended) => Tier::Forced,
        tier => tier,
    };
    Rank { tier, ..rank }
}

/// Release 0.1.0 has no proofs, and takes a stored change for an answered one.
fn rank_in_0_1_0(election: &Election, claim: &Claim) -> Rank {
    let is_behind = |base| {
        let mut rivals = election.rivals(claim);
        rivals.any(|it| it.lineage.offline.is_none() && it.maybe_confirmed > base)
    };
    let tier = match claim.lineage.offline.map(|it| (it.kind, it.base)) {
        None => Tier::Plain,
        Some((OfflineKind::Witnessed, _)) => Tier::Witnessed,
        Some((OfflineKind::Forced, base)) if !is_behind(base) => Tier::Forced,
        Some(_) => Tier::Merged,
    };
    Rank {
        tier,
        proven: None,
        ..election.rank(claim)
    }
}
