//! All members must elect alike, so the rules must not change within a level. This test compares them with what release
//! 0.1.7 has elected from the same claims; see `tests/vectors/elections/README.md`.

use rand_core::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64Mcg;

use super::*;
use crate::wire::lineage::{Knowledge, Majority};

const ELECTIONS: u64 = 3000;

/// The ranges are small, so that ties are common.
struct Dice(Pcg64Mcg);

impl Dice {
    fn below(&mut self, limit: u64) -> u64 {
        self.0.next_u64() % limit
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[usize::try_from(self.below(items.len() as u64)).unwrap()].clone()
    }

    /// A tree of the cluster, one that has started over, or one from before the switch.
    fn past(&mut self) -> Claim {
        let version = 20 + self.below(3);
        let mut it = claim(5, version);
        it.lineage.spans.push(span(1, 10, 5));
        match self.below(8) {
            0 => {
                it = claim(self.below(2), self.pick(&[8, 21, 1200]));
                (it.lineage.cluster, it.lineage.nodes) =
                    (Some(8), self.pick(&[vec![1], vec![1, 2]]));
                it.lineage.spans = vec![span(2, 1, Term::number(it.lineage.term))];
            }
            1 | 2 => {
                it = claim(0, self.pick(&[version, 25, 2000]));
                (it.lineage.cluster, it.lineage.nodes) = (None, Vec::new());
                it.lineage.trust = Trust::Unverified { until: V(0) };
                it.lineage.spans = vec![span(3 + self.below(1000), it.version.0, 0)];
            }
            3 => it.lineage.nodes = vec![1, 2],
            _ => {}
        }
        it
    }

    /// Adds a later term, which may only have been promised, and offline changes.
    fn go_on(&mut self, it: &mut Claim) {
        use OfflineKind::{Forced, Local, Tentative, Witnessed};
        if it.lineage.term.is_some() && self.one_in(2) {
            let (term, start) = (6 + self.below(2), it.version.0);
            it.lineage
                .spans
                .push(span(10_000 * term + start, start, term));
            it.lineage.promised = Term::new(term);
            if !self.one_in(4) {
                it.lineage.term = it.lineage.promised;
            }
            it.version.0 += self.below(3);
        }
        it.proven = Some(V(it.version.0 - self.below(3)));
        if self.one_in(2) {
            let (kind, base) = (
                self.pick(&[Tentative, Local, Forced, Forced, Witnessed]),
                it.version,
            );
            it.lineage.offline = Some(Offline { kind, base });
            it.lineage
                .spans
                .push(span(100_000 * base.0 + self.below(2), base.0, 0));
            it.departure = Some(Departure {
                base: name_of(0, base),
                has_erased: self.one_in(5),
                ..Departure::default()
            });
            it.version.0 += 1 + self.below(4);
        } else if it.lineage.term.is_some() && self.one_in(3) {
            it.continuous_members = self.pick(&[vec![1], vec![1, 2], vec![1, 2, 3]]);
        }
    }

    fn claim(&mut self, votes: &[(u32, u32)]) -> Claim {
        let mut it = self.past();
        self.go_on(&mut it);
        let version = it.version.0;
        it.maybe_confirmed = V(version - self.pick(&[0, 0, 1]));
        it.committed = V(it.maybe_confirmed.0 - self.below(3));
        (it.mtime, it.newest) = (self.pick(&[1, 2]), self.pick(&[1, 2]));
        (it.votes, it.conf, it.is_blank) = (votes.into(), self.one_in(8).into(), self.one_in(20));
        it.recent = listing(&[(version, self.pick(&[1, 2])), (19, self.pick(&[1, 1, 2]))]);
        it.lineage.idle_since = self.one_in(2).then_some(it.lineage.spans[0].start);
        (it.lineage.is_mixed, it.lineage.is_recovering) = (self.one_in(12), self.one_in(8));
        it.lineage.was_writable = self.one_in(4);
        if self.one_in(15) {
            it.lineage.trust = Trust::Repaired { until: V(20) };
        }
        it.activity = Activity {
            is_serving: self.one_in(2),
            is_withholding: self.one_in(6),
            ..Activity::default()
        };
        it.running.guests = self.pick(&[[].into(), [100].into(), [101].into()]);
        it
    }

    /// A record is one of a few groups, so that members often hold the same one.
    fn knowledge(&mut self, own: u32) -> Knowledge {
        let group = self.pick::<&[u32]>(&[&[], &[1, 2], &[1, 2], &[2, 3], &[1, 2, 3]]);
        let others = group.iter().copied().filter(|node| *node != own);
        Knowledge {
            is_up_to_date: self.one_in(5),
            has_earlier_record: self.one_in(6),
            companions: (!self.one_in(4)).then(|| others.collect()),
            // The members of level 3 say as much as they can, which must make no difference next to one of level 2.
            has_older_level: own == 2,
            majority: (own != 2).then_some(Majority {
                cluster: 1,
                term: Term::FIRST,
            }),
            has_kept_ring: own != 2,
        }
    }
}

fn span(session: u64, start: u64, term: u64) -> Span {
    Span {
        session: SessionId(session),
        start: V(start),
        term: Term::new(term),
    }
}

/// The claims of two or three members, as they are sent, and the version of a legacy member.
fn openings(seed: u64) -> (Vec<bytes::Bytes>, Option<u64>) {
    let mut dice = Dice(Pcg64Mcg::seed_from_u64(seed));
    let votes = dice.pick::<&[_]>(&[&[(1, 1), (2, 1), (3, 1)], &[(1, 3), (2, 1), (3, 1)]]);
    let count = 2 + dice.below(2);
    let mut claims = Vec::from_iter((0..count).map(|_| dice.claim(votes)));
    for (node, claim) in (1..).zip(&mut claims) {
        claim.knowledge = dice.knowledge(node);
    }
    let legacy = (count == 2 && dice.one_in(3)).then(|| 20 + dice.below(6));
    (claims.iter().map(Claim::encode).collect(), legacy)
}

/// The winner's place or `-`, and `f` with the place of each foreign member. `m` with the node of
/// each merger follows, and `w` if the members lack a witness. After that comes the evidence for the first member: `c`
/// if some member is up to date, `r` with the nodes of each whole record, and `h` with the node of each holder.
fn outcome(seed: u64) -> String {
    let (claims, legacy) = openings(seed);
    let election = election(
        claims.into_iter().map(|it| Claim::decode(it).unwrap()),
        legacy,
    );
    let mut text = election.winner().map_or("-".into(), |at| at.to_string());
    let foreign = (0..3).filter(|at| election.foreign(*at).is_some());
    text.extend(foreign.map(|at| format!("f{at}")));
    text.extend(election.mergers().iter().map(|it| format!("m{}", it.node)));
    text.extend(election.lacks_witness().then_some('w'));
    let evidence = election.evidence(0, 0, true);
    text.extend(evidence.is_continued.then_some('c'));
    for record in &evidence.whole_records {
        text.push('r');
        let cleared = (1..=3).filter(|node| !record.may_have_worked(*node));
        text.extend(cleared.map(|node| node.to_string()));
    }
    text.extend(evidence.holders.iter().map(|it| format!("h{}", it.node)));
    text
}

#[test]
fn members_elect_as_release_0_1_7_does() {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/vectors/elections");
    let recorded = std::fs::read_to_string(format!("{dir}/0.1.7.txt")).unwrap();
    let recorded = Vec::from_iter(recorded.split_whitespace());
    assert_eq!(recorded.len() as u64, ELECTIONS);
    for (seed, expected) in (0..).zip(recorded) {
        assert_eq!(outcome(seed), expected, "seed {seed}");
    }
}
