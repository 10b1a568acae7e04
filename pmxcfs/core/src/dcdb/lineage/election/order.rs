//! The order of the trees. The first field in which two trees differ decides, and greater is better.
//!
//! Witnessed changes rank first, since no other partition can have had quorum at the same time.
//!
//! A repaired or rebuilt database may lack committed changes, so it is *doubtful*, and ranks below a *sound* one, whose
//! history is known. A *blank* tree, which has nothing but the `corosync.conf` of a first start, ranks last.
//!
//! Forced changes count towards a tree's version, as among C daemons, unless they could then overrule better changes:
//! next to a legacy member, if the tree lacks changes of another, or if it is from before the switch from C daemons and a
//! majority has committed work since.

use std::cmp::{Ordering, Reverse};

use super::{Election, fork_of, has_shown_offline, has_term, lacks};
use crate::{
    dcdb::{
        lineage::recent::{has_branched_off, lacks_committed},
        update::is_blank,
    },
    numbers::{Term, TreeVersion, capped},
    wire::{
        index::MemdbIndex,
        lineage::{Claim, Offline, OfflineKind, Trust},
    },
};

/// The place of a tree among all that are claimed. [`Place::compare`] has the order.
#[derive(Clone, Copy, Debug)]
struct Place {
    /// Set for the tree of a running majority.
    running: Option<(Rank, Reverse<usize>)>,
    /// Of the trees with a term, only the best in rank contends. One without a term contends unless it has left the
    /// history of that tree.
    contends: bool,
    strength: Strength,
    has_term: bool,
    member: Reverse<usize>,
    /// It has decided `running` and `contends`, and only explains them here.
    rank: Rank,
}

/// Compares trees that have a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    term: Option<Term>,
    tier: Tier,
    proven: Option<TreeVersion>,
    version: TreeVersion,
}

/// Compares the trees of one term by their offline changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Tier {
    /// They are merged into another tree.
    Merged,
    /// It has none.
    Plain,
    /// They are forced and stored, but may never have been shown to readers.
    MaybeShown,
    Forced,
    Witnessed,
}

/// Compares trees whose terms cannot be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Strength {
    condition: Condition,
    /// The version up to which the changes count.
    counted: TreeVersion,
    rest: Rest,
    version: TreeVersion,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    Blank,
    /// Repaired, or without the past of its node.
    Doubtful,
    Sound,
}

/// What follows the changes that count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rest {
    /// Changes that must not overrule others.
    Unanswered,
    Nothing,
    /// Offline changes that callers were told of. They break a tie with a tree that has none.
    Offline,
}

const HIGHEST: &str = "they have the highest version";
const LOWEST_ID: &str = "the versions are equal, and it has the lowest node ID";
const LACK_CHANGES: &str = "the other nodes lack changes that a majority may have committed";

/// The text of the first field that differs.
fn first_difference<const N: usize>(fields: [(bool, &'static str); N]) -> Option<&'static str> {
    let first = fields.into_iter().find(|(differs, _)| *differs);
    first.map(|(_, text)| text)
}

impl Place {
    /// Compares two places by the first field that differs. The text says why this one leads, if it does.
    fn compare(&self, other: &Self) -> (Ordering, &'static str) {
        let of_rank = match self.rank.advantage(other.rank) {
            _ if !other.has_term => LACK_CHANGES,
            Some(advantage) => advantage,
            None => LOWEST_ID,
        };
        let of_running = match other.running {
            Some(_) => of_rank,
            None => "a majority has stayed together with them",
        };
        let of_strength = self.strength.advantage(other.strength).unwrap_or(HIGHEST);
        let of_term = "the versions are equal, and a majority has had them";
        let fields = [
            (self.running.cmp(&other.running), of_running),
            (self.contends.cmp(&other.contends), of_rank),
            (self.strength.cmp(&other.strength), of_strength),
            (self.has_term.cmp(&other.has_term), of_term),
            (self.member.cmp(&other.member), LOWEST_ID),
        ];
        let first = fields.into_iter().find(|(order, _)| order.is_ne());
        first.unwrap_or((Ordering::Equal, LOWEST_ID))
    }
}

/// The best of these places, each with its member and claim.
fn best<'a>(
    places: impl Iterator<Item = (Place, usize, &'a Claim)>,
) -> Option<(Place, usize, &'a Claim)> {
    places.max_by(|(one, ..), (other, ..)| one.compare(other).0)
}

impl Rank {
    /// Why this is above the other, for the log.
    fn advantage(self, other: Self) -> Option<&'static str> {
        let Self {
            term,
            tier,
            proven,
            version,
        } = self;
        let of_tier = if tier > Tier::Plain {
            "they have offline changes, and lack nothing that a majority has committed"
        } else {
            LACK_CHANGES
        };
        first_difference([
            (term != other.term, "a later majority has had them"),
            (tier != other.tier, of_tier),
            (proven != other.proven, LACK_CHANGES),
            (version != other.version, HIGHEST),
        ])
    }
}

impl Strength {
    /// Why this is above the other, for the log.
    fn advantage(self, other: Self) -> Option<&'static str> {
        let Self {
            condition,
            counted,
            rest,
            version,
        } = self;
        let damaged = "the other nodes have lost their databases, or have had them repaired";
        let of_changes = if version > other.version {
            HIGHEST
        } else {
            "the last changes of the other nodes were made without a majority"
        };
        first_difference([
            (condition != other.condition, damaged),
            ((counted, rest) != (other.counted, other.rest), of_changes),
            (version != other.version, HIGHEST),
        ])
    }
}

impl Election {
    fn places(&self) -> impl Iterator<Item = (Place, usize, &Claim)> {
        let latest = self.best_ranked(has_term);
        self.claims().map(move |(at, claim)| {
            let place = Place {
                running: self.is_live(claim).then(|| self.ranked(at, claim)),
                contends: if has_term(claim) {
                    latest.is_some_and(|(latest, _)| latest == at)
                } else {
                    latest.is_none_or(|latest| !self.predates(claim, latest))
                },
                strength: self.strength(at, claim),
                has_term: has_term(claim),
                member: Reverse(at),
                rank: self.rank(claim),
            };
            (place, at, claim)
        })
    }

    /// Why the tree of a member leads, for the log: the first field in which it differs from the next best one.
    pub(in crate::dcdb) fn reason(&self, leader: usize) -> &'static str {
        let has_won =
            |(_, at, _): &(Place, usize, &Claim)| Some(*at) == self.winner && self.leads(leader);
        let Some((own, ..)) = self.places().find(has_won) else {
            return "it has an older pmxcfs, which goes by the highest version";
        };
        if self.has_handed_over {
            return "they have all changes of the node that would have led, and more";
        }
        let others = self.places().filter(|(_, at, _)| !self.leads(*at));
        match best(others) {
            None => "no node has other files with a higher version",
            Some((next, ..)) if next.strength.condition == Condition::Blank => {
                "the other nodes have no files"
            }
            Some((next, ..)) => own.compare(&next).1,
        }
    }

    /// The member whose tree comes first; `None` if that of a legacy member is better.
    pub(super) fn first(&self) -> Option<usize> {
        let (_, at, claim) = best(self.places())?;
        // At equal versions, a legacy member picks the tree with the later time, so this decision must do the same.
        let legacy = self.best_legacy().map(|it| (legacy_strength(it), it.mtime));
        let beats_legacy =
            legacy.is_none_or(|legacy| legacy <= (self.strength(at, claim), claim.mtime));
        (self.is_live(claim) || beats_legacy).then_some(at)
    }

    /// Of the selected claims, the one with the best rank.
    pub(super) fn best_ranked(
        &self,
        is_selected: impl Fn(&Claim) -> bool,
    ) -> Option<(usize, &Claim)> {
        let selected = self.claims().filter(|(_, claim)| is_selected(claim));
        selected.max_by_key(|(at, claim)| self.ranked(*at, claim))
    }

    /// The order of the members breaks a tie.
    fn ranked(&self, at: usize, claim: &Claim) -> (Rank, Reverse<usize>) {
        (self.rank(claim), Reverse(at))
    }

    fn rank(&self, claim: &Claim) -> Rank {
        Rank {
            term: claim.lineage.term,
            tier: (claim.lineage.offline).map_or(Tier::Plain, |it| self.tier(claim, it)),
            proven: self.proven(claim),
            version: claim.version,
        }
    }

    /// The claims with the same term as this one.
    fn rivals(&self, claim: &Claim) -> impl Iterator<Item = &Claim> {
        let (term, all) = (claim.lineage.term, self.claims().map(|(_, other)| other));
        all.filter(move |other| other.lineage.term == term)
    }

    /// The proven version of a tree without offline changes, if all trees of its term record one. It ranks above the
    /// tree's version, because unproven changes may be those of a dropout.
    fn proven(&self, claim: &Claim) -> Option<TreeVersion> {
        let is_known = (self.rivals(claim)).all(|it| it.proven.is_some() || !has_term(it));
        (is_known && claim.lineage.offline.is_none()).then_some(claim.proven.unwrap_or_default())
    }

    /// Offline changes lead unless another member knows of a committed change that their tree lacks.
    fn tier(&self, claim: &Claim, offline: Offline) -> Tier {
        // n1 and n2 commit version 41, while n3 is isolated and forced on top of version 40. If none of n3's callers can
        // have been answered, it is enough that version 41 may be committed.
        let is_ahead = |other: &Claim| {
            let is_answered = claim.maybe_confirmed > offline.base;
            let committed = is_answered.then_some(other.committed);
            let reached = capped(other.maybe_confirmed, committed);
            other.lineage.offline.is_none()
                && reached > offline.base
                && lacks(claim, other, reached)
        };
        // n3 has a version 41 too, but as it dropped out of the ring, it may have got another one than n1 has proven.
        let last_online = claim.lineage.last_online(claim.version);
        let may_be_dropout = self.votes.can_spare_one()
            && claim.proven.is_some_and(|it| it < last_online)
            && self.rivals(claim).any(|it| self.proven(it) > claim.proven);
        // n2 is merging into a tree whose last change nobody has seen, while n1 has shown others in its place.
        let has_shown_more = |other: &Claim| {
            has_shown_offline(other)
                && fork_of(other, claim).is_some_and(|fork| other.committed > fork)
        };
        let is_unseen = claim.activity.is_withholding && self.rivals(claim).any(has_shown_more);
        match offline.kind {
            _ if may_be_dropout => Tier::Merged,
            OfflineKind::Witnessed => Tier::Witnessed,
            OfflineKind::Tentative | OfflineKind::Local => Tier::Merged,
            OfflineKind::Forced if self.rivals(claim).any(is_ahead) => Tier::Merged,
            OfflineKind::Forced if has_shown_offline(claim) && !is_unseen => Tier::Forced,
            OfflineKind::Forced => Tier::MaybeShown,
        }
    }

    /// Whether a tree from before the upgrade loses to that of a majority, whatever its version.
    fn predates(&self, claim: &Claim, (at, majority): (usize, &Claim)) -> bool {
        let lineage = &claim.lineage;
        let is_witnessed = lineage.offline.map(|it| it.kind) == Some(OfflineKind::Witnessed);
        let is_unknown =
            lineage.term.is_none() && lineage.trust != Trust::Verified && !is_witnessed;
        is_unknown
            && (has_branched_off(claim, majority)
                || lacks_committed(claim, majority, self.is_majority(at)))
    }

    pub(super) fn is_sound(&self, at: usize, claim: &Claim) -> bool {
        self.condition(at, claim) == Condition::Sound
    }

    fn condition(&self, at: usize, claim: &Claim) -> Condition {
        let is_doubtful = matches!(claim.lineage.trust, Trust::Repaired { .. })
            || self.lacks_past(at, claim) && !self.has_started_over_alone(at, claim);
        condition(claim.is_blank, is_doubtful)
    }

    /// Whether a tree may lack changes of another: the spans show that, or a legacy member takes part, which could not merge them.
    fn may_lack_changes(&self, claim: &Claim) -> bool {
        let is_ahead =
            |other: &Claim| fork_of(claim, other).is_some_and(|fork| fork < other.version);
        self.best_legacy().is_some() || self.claims().any(|(_, other)| is_ahead(other))
    }

    /// Whether a tree from before the switch meets work that a majority has committed since. It lacks that, although the two
    /// share no session.
    fn lacks_work_since_switch(&self, claim: &Claim) -> bool {
        let has_committed_work = |other: &Claim| {
            let lineage = &other.lineage;
            let start = lineage.start(other.version);
            has_term(other)
                && lineage.idle_from_start().is_none()
                && lineage.offline.is_none_or(|offline| offline.base > start)
                && fork_of(claim, other).is_none()
        };
        claim.lineage.term.is_none()
            && !claim.lineage.began_blank()
            && self.claims().any(|(_, other)| has_committed_work(other))
    }

    /// Whether the forced changes of a tree count when versions are compared. They do as among C daemons, unless that
    /// would overrule better changes.
    fn counts_forced(&self, claim: &Claim) -> bool {
        !self.may_lack_changes(claim) && !self.lacks_work_since_switch(claim)
    }

    /// The version up to which the changes of a tree count.
    pub(super) fn counted(&self, claim: &Claim) -> TreeVersion {
        let Some(offline) = claim.lineage.offline else {
            return claim.maybe_confirmed;
        };
        match offline.kind {
            OfflineKind::Witnessed => claim.version,
            OfflineKind::Forced if self.counts_forced(claim) => claim.version,
            OfflineKind::Forced | OfflineKind::Tentative | OfflineKind::Local => offline.base,
        }
    }

    fn strength(&self, at: usize, claim: &Claim) -> Strength {
        let rest = match claim.lineage.offline {
            Some(offline) if offline.kind >= OfflineKind::Forced => Rest::Offline,
            // A majority may have committed changes that nobody has answered yet.
            None if has_term(claim) || claim.maybe_confirmed >= claim.version => Rest::Nothing,
            Some(_) | None => Rest::Unanswered,
        };
        Strength {
            condition: self.condition(at, claim),
            counted: self.counted(claim),
            rest,
            version: claim.version,
        }
    }
}

fn condition(is_blank: bool, is_doubtful: bool) -> Condition {
    match (is_blank, is_doubtful) {
        (true, _) => Condition::Blank,
        (false, true) => Condition::Doubtful,
        (false, false) => Condition::Sound,
    }
}

fn legacy_strength(index: &MemdbIndex) -> Strength {
    let is_blank = is_blank(index.version, index.entries.len().saturating_sub(1));
    Strength {
        condition: condition(is_blank, false),
        counted: TreeVersion(index.version),
        rest: Rest::Nothing,
        version: TreeVersion(index.version),
    }
}
