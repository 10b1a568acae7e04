//! What holds for all claims.

use proptest::prelude::*;

use super::*;

/// A tree that has parted from the others in the first session, and may have had a later term and offline changes. The
/// ranges are small, so that ties are common.
fn any_claim() -> impl Strategy<Value = Claim> {
    use OfflineKind::*;
    let kind = prop::option::of(prop::sample::select(vec![
        Tentative, Local, Forced, Witnessed,
    ]));
    let trust = prop_oneof![
        6 => Just(Trust::Verified),
        1 => Just(Trust::Unverified { until: V(0) }),
        1 => Just(Trust::Repaired { until: V(20) }),
    ];
    let lengths = prop::array::uniform5(0..3u64);
    let parts = (5..8u64, kind, trust, lengths, prop::bool::weighted(0.2));
    parts.prop_map(|(term, kind, trust, lengths, is_running)| {
        let [left, later, own, unshown, unproven] = lengths;
        let span = |session, start, term| Span {
            session: SessionId(session),
            start: V(start),
            term: Term::new(term),
        };
        let left = 20 + left;
        let base = left + if term > 5 { later } else { 0 };
        let version = base + kind.map_or(0, |_| own + 1);
        let mut it = claim(term, version);
        it.lineage.spans.push(span(1, 3, 5));
        (it.lineage.spans).extend((term > 5).then(|| span(100 * term + left, left, term)));
        (it.lineage.spans).extend(kind.map(|_| span(10_000 * base + own, base, 0)));
        it.lineage.offline = kind.map(|kind| Offline {
            kind,
            base: V(base),
        });
        (it.committed, it.proven) = (V(version - unshown), Some(V(base - unproven)));
        it.lineage.trust = trust;
        if is_running && kind.is_none() {
            it.continuous_members = vec![1, 2, 3];
        }
        it
    })
}

/// Elects among the nodes 1 to 3 in this order of members.
fn in_order(claims: &[Claim; 3], order: [u8; 3]) -> Election {
    let member = |at: u8| {
        let claim = Candidate::Claim(claims[usize::from(at)].clone().into());
        let node = u32::from(at) + 1;
        (MemberId { node, pid: 1 }, claim)
    };
    Election::new(order.map(member).into())
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::with_cases(2000) })]

    /// It only breaks ties, and trees of different versions never tie.
    #[test]
    fn order_of_the_members_does_not_matter(claims in prop::array::uniform3(any_claim())) {
        let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
        let leaders = orders.map(|order| {
            let election = in_order(&claims, order);
            election.claim(election.winner().unwrap()).unwrap().version
        });
        prop_assert_eq!(leaders, [leaders[0]; 6]);
    }

    #[test]
    fn continuation_never_loses_to_its_past(
        past in any_claim(),
        third in any_claim(),
        is_witnessed in any::<bool>(),
        missed_terms in 0..3u64,
    ) {
        let mut past = past;
        (past.lineage.offline, past.lineage.trust) = (None, Trust::Verified);
        let mut later = past.clone();
        let kind = if is_witnessed { OfflineKind::Witnessed } else { OfflineKind::Forced };
        later.lineage.offline = Some(Offline { kind, base: past.version });
        let span = |session, term| Span { session: SessionId(session), start: past.version, term };
        later.lineage.spans.push(span(2, None));
        later.departure = Some(Departure { base: name_of(0, past.version), ..Departure::default() });
        (later.version, later.continuous_members) = (V(40), Vec::new());
        (later.maybe_confirmed, later.committed) = (V(40), V(40));
        // The other nodes have had further sessions, without changes.
        let term = Term::new(Term::number(past.lineage.term) + missed_terms);
        past.lineage.spans.extend((missed_terms > 0).then(|| span(3, term)));
        (past.lineage.term, past.lineage.promised) = (term, term);
        prop_assert_ne!(in_order(&[past, later, third], [0, 1, 2]).winner(), Some(0));
    }
}
