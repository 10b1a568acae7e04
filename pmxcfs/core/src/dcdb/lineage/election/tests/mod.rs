//! Elections among a few claims. `recorded` compares many more with those of the previous release.

mod properties;
mod recorded;

use super::*;
use crate::{
    dcdb::lineage::ledger::name_of,
    numbers::{SessionId, Term, TreeVersion as V, non_zero},
    wire::{
        index::IndexEntry,
        lineage::{Activity, Departure, Lineage, Offline, OfflineKind, Span},
    },
};

fn claim(term: u64, version: u64) -> Claim {
    let version = V(version);
    Claim {
        version,
        maybe_confirmed: version,
        committed: version,
        ring: vec![1, 2, 3],
        votes: vec![(1, 1), (2, 1), (3, 1)],
        lineage: Lineage {
            cluster: Some(7),
            promised: Term::new(term),
            term: Term::new(term),
            nodes: vec![1, 2, 3],
            ..Lineage::default()
        },
        ..Claim::default()
    }
}

/// For [`Claim::recent`].
fn listing(entries: &[(u64, u32)]) -> Vec<(V, u32)> {
    entries.iter().map(|it| (V(it.0), it.1)).collect()
}

fn with(mut claim: Claim, change: impl FnOnce(&mut Claim)) -> Claim {
    change(&mut claim);
    claim
}

fn offline(kind: OfflineKind, term: u64, base: u64) -> Claim {
    with(claim(term, 900), |it| {
        it.lineage.offline = Some(Offline {
            kind,
            base: V(base),
        });
    })
}

fn election(claims: impl IntoIterator<Item = Claim>, legacy: Option<u64>) -> Election {
    let entry = |inode| IndexEntry {
        inode,
        digest: [0; 32],
    };
    let legacy = legacy.map(|version| {
        Candidate::Legacy(MemdbIndex {
            version,
            last_inode: 9,
            writer: 1,
            mtime: 0,
            entries: (0..9).map(entry).collect(),
        })
    });
    let said = claims.into_iter().map(|it| Candidate::Claim(Box::new(it)));
    let members = (1..).map(|node| MemberId { node, pid: 1 });
    Election::new(members.zip(said.chain(legacy)).collect())
}

fn winner<const N: usize>(claims: [Claim; N]) -> usize {
    election(claims, None).winner().unwrap()
}

#[test]
fn term_counts_before_version() {
    assert_eq!(winner([claim(4, 500), claim(5, 20)]), 1);
    assert_eq!(winner([claim(5, 20), claim(5, 21)]), 1);
    assert_eq!(winner([claim(5, 20), claim(5, 20)]), 0);
}

#[test]
fn longer_tree_with_an_identity_that_no_majority_has_stored_loses() {
    let upgraded = with(claim(0, 500), |it| {
        (it.lineage.cluster, it.lineage.promised) = (Some(9), Term::new(1));
        it.lineage.trust = Trust::Unverified { until: V(0) };
    });
    assert_eq!(winner([upgraded, claim(1, 20)]), 1);
}

#[test]
fn member_that_was_not_told_of_a_split_is_no_running_majority() {
    let unaware = with(claim(5, 22), |it| {
        (it.committed, it.continuous_members) = (V(20), vec![1, 2]);
    });
    let forced = offline(OfflineKind::Forced, 5, 20);
    assert_eq!(winner([unaware, forced]), 1);
}

#[test]
fn offline_changes_lead_only_those_who_stood_still() {
    let forced = || offline(OfflineKind::Forced, 5, 20);
    assert_eq!(winner([claim(5, 20), forced()]), 1);
    assert_eq!(winner([claim(5, 21), forced()]), 0);
    assert_eq!(winner([claim(6, 20), forced()]), 0);
    let witnessed = offline(OfflineKind::Witnessed, 5, 20);
    assert_eq!(winner([claim(5, 21), witnessed]), 1);
    let local = offline(OfflineKind::Local, 5, 20);
    assert_eq!(winner([local, claim(5, 20)]), 1);
}

#[test]
fn proven_version_counts_before_version() {
    let proven = |proven, version| with(claim(5, version), |it| it.proven = non_zero(V(proven)));
    assert_eq!(winner([proven(20, 23), proven(21, 21)]), 1);
    assert_eq!(winner([proven(21, 21), proven(21, 22)]), 1);
    let forced = with(offline(OfflineKind::Forced, 5, 23), |it| {
        it.proven = Some(V(20))
    });
    assert_eq!(winner([forced.clone(), proven(21, 21)]), 1);
    assert_eq!(winner([forced, proven(20, 21)]), 0);
    // One of the trees was stored without a proof.
    assert_eq!(winner([proven(0, 23), proven(21, 21)]), 0);
}

#[test]
fn offline_changes_do_not_lead_a_tree_that_has_them_all_and_more() {
    let span = |session, start, term| Span {
        session: SessionId(session),
        start: V(start),
        term: Term::new(term),
    };
    let spans = vec![span(1, 3, 5), span(2, 20, 0), span(3, 38, 6)];
    let member = |claim| {
        with(claim, |it| {
            (it.lineage.promised, it.lineage.spans) = (Term::new(6), spans.clone());
            it.committed = V(38);
        })
    };
    let elect = |version| {
        let killed = with(offline(OfflineKind::Forced, 5, 20), |it| {
            (it.version, it.maybe_confirmed) = (V(version), V(version));
        });
        let mut killed = member(killed);
        killed
            .lineage
            .spans
            .extend((version > 38).then_some(span(4, 38, 0)));
        winner([killed, member(claim(6, 42))])
    };
    assert_eq!(elect(38), 1);
    // It has a forced change that the other tree lacks.
    assert_eq!(elect(39), 0);
}

#[test]
fn offline_changes_lead_the_term_that_their_node_has_promised() {
    let spans = |list: &[(u64, u64)]| {
        let span = |&(session, start)| Span {
            session: SessionId(session),
            start: V(start),
            term: Term::new(session % 10),
        };
        list.iter().map(span).collect()
    };
    let excluded = |committed| {
        with(claim(6, 21), |it| {
            (it.committed, it.lineage.spans) = (V(committed), spans(&[(5, 3), (6, 20)]));
        })
    };
    let forced = |promised| {
        with(offline(OfflineKind::Forced, 5, 20), |it| {
            it.lineage.promised = Term::new(promised);
            it.lineage.spans = spans(&[(5, 3), (6, 20), (10, 20)]);
        })
    };
    assert_eq!(winner([excluded(20), forced(6)]), 1);
    assert_eq!(winner([excluded(21), forced(6)]), 0);
    // The sessions in the spans count, and not the promise.
    assert_eq!(winner([excluded(20), forced(5)]), 1);
    let without_term = with(forced(6), |it| {
        (it.lineage.term, it.lineage.trust) = (None, Trust::Unverified { until: V(0) });
    });
    assert_eq!(winner([excluded(20), without_term]), 1);

    // It has stored the term just before the session was degraded, and was stopped during that one.
    let stopped = |degraded| {
        with(offline(OfflineKind::Forced, 6, 20), |it| {
            (it.version, it.maybe_confirmed, it.committed) = (V(30), V(30), V(30));
            it.lineage.spans = spans(&[(5, 3), (6, 20), (degraded, 20)]);
        })
    };
    assert_eq!(winner([stopped(10), forced(6)]), 1);
    assert_eq!(winner([stopped(20), forced(6)]), 1);
}

#[test]
fn member_that_was_killed_before_it_stored_the_term_has_no_offline_changes_left() {
    let span = |(session, start, term)| Span {
        session: SessionId(session),
        start: V(start),
        term: Term::new(term),
    };
    let in_session = |term, version| {
        with(claim(term, version), |it| {
            (it.committed, it.proven, it.lineage.promised) =
                (V(39), Some(V(version)), Term::new(3));
            it.lineage.spans = [(1, 3, 1), (2, 30, 0), (3, 39, 3)].map(span).into();
        })
    };
    let killed = with(in_session(1, 40), |it| {
        let kind = OfflineKind::Forced;
        it.lineage.offline = Some(Offline { kind, base: V(30) });
    });
    assert_eq!(winner([killed, in_session(3, 41)]), 1);
}

#[test]
fn running_majority_leads() {
    let live = || with(claim(5, 20), |it| it.continuous_members = vec![1, 2]);
    assert_eq!(winner([live(), live(), claim(9, 500)]), 0);
    // It was not told that the others went on without it.
    let unaware = with(claim(5, 20), |it| it.continuous_members = vec![1, 2, 3]);
    assert_eq!(winner([unaware, claim(6, 25), claim(6, 25)]), 1);
}

#[test]
fn doubtful_trees_lead_only_blank_ones() {
    let repaired = with(claim(5, 500), |it| {
        it.lineage.trust = Trust::Repaired { until: V(500) };
    });
    let restored = with(claim(0, 500), |it| it.lineage = Lineage::default());
    let blank = with(claim(9, 3), |it| it.is_blank = true);
    for doubtful in [repaired, restored] {
        assert_eq!(winner([doubtful.clone(), claim(5, 20)]), 1);
        assert_eq!(winner([blank.clone(), doubtful]), 1);
    }
}

#[test]
fn stored_change_overrules_forced_ones_only_if_it_is_known_to_be_committed() {
    let forced = || offline(OfflineKind::Forced, 5, 20);
    let restarted = with(claim(5, 21), |it| it.committed = V(20));
    assert_eq!(winner([restarted, forced()]), 1);
}

#[test]
fn forced_changes_that_were_never_answered_overrule_no_stored_change() {
    let unanswered = || {
        with(offline(OfflineKind::Forced, 5, 20), |it| {
            it.maybe_confirmed = V(20)
        })
    };
    let restarted = with(claim(5, 21), |it| it.committed = V(20));
    assert_eq!(winner([unanswered(), restarted]), 1);
    assert_eq!(winner([claim(5, 20), unanswered()]), 1);
}

#[test]
fn forced_changes_that_were_shown_lead_those_that_may_not_have_been() {
    let forced = |version, committed| {
        with(offline(OfflineKind::Forced, 5, 20), |it| {
            (it.version, it.committed) = (V(version), V(committed));
        })
    };
    assert_eq!(winner([forced(23, 20), forced(21, 21)]), 1);
    assert_eq!(winner([forced(23, 21), forced(21, 21)]), 0);
}

/// Both have the forced changes up to version 36, and readers have seen those.
#[test]
fn tree_that_is_withheld_for_a_merge_gives_way_to_changes_that_were_shown() {
    let forced = |session, version, committed, is_withholding| {
        with(offline(OfflineKind::Forced, 5, 20), |it| {
            (it.version, it.committed) = (V(version), V(committed));
            it.activity.is_withholding = is_withholding;
            let span = |(session, start)| Span {
                session: SessionId(session),
                start: V(start),
                term: None,
            };
            it.lineage.spans = [(1, 3), (2, 20), (session, 36)].map(span).into();
        })
    };
    let merging = || forced(3, 48, 48, true);
    assert_eq!(winner([merging(), forced(4, 38, 38, false)]), 1);
    assert_eq!(winner([merging(), forced(4, 38, 36, false)]), 0);
}

#[test]
fn one_of_two_nodes_has_missed_no_committed_change() {
    let of_two = |claim, proven| {
        with(claim, |it| {
            (it.votes, it.proven, it.committed) = (vec![(1, 1), (2, 1)], Some(V(proven)), V(20));
        })
    };
    let forced = of_two(offline(OfflineKind::Forced, 5, 20), 19);
    assert_eq!(winner([of_two(claim(5, 21), 21), forced]), 1);
}

#[test]
fn version_without_term_counts_unless_tree_has_branched_off() {
    let upgraded = |entry| {
        with(claim(0, 500), |it| {
            (it.newest, it.lineage.trust) = (1, Trust::Unverified { until: V(0) });
            it.recent = listing(&[(500, 1), entry]);
        })
    };
    let majority = |committed| {
        with(claim(5, 20), |it| {
            (it.mtime, it.committed) = (3600, V(committed));
            it.recent = listing(&[(20, 1), (18, 1), (3, 1)]);
        })
    };
    for (entry, committed, leader) in [
        ((18, 1), 20, 0),
        ((18, 2), 19, 1),
        ((17, 1), 20, 1),
        ((17, 1), 19, 0),
        ((20, 2), 19, 0),
    ] {
        let found = winner([upgraded(entry), majority(committed)]);
        assert_eq!(found, leader, "{entry:?} {committed}");
    }
}

/// The majority began at version 17. It has restarted, and does not know what it has committed.
#[test]
fn version_without_term_does_not_count_if_tree_has_no_change_of_the_majority() {
    let upgraded = |recent: &[(u64, u32)]| {
        with(claim(0, 500), |it| {
            (it.recent, it.lineage.trust) = (listing(recent), Trust::Unverified { until: V(0) });
        })
    };
    let majority = with(claim(5, 20), |it| {
        (it.committed, it.recent) = (V(0), listing(&[(20, 1), (18, 1), (3, 1)]));
        it.lineage.spans = vec![Span {
            session: SessionId(1),
            start: V(17),
            term: Term::new(1),
        }];
    });
    let forced = with(majority.clone(), |it| {
        let (kind, base) = (OfflineKind::Forced, V(19));
        it.lineage.offline = Some(Offline { kind, base });
    });
    for (recent, leader) in [
        (&[(19, 2), (3, 1)][..], 1),
        (&[(18, 2)], 1),
        (&[(20, 2), (19, 2), (18, 1)], 0),
        (&[(17, 2)], 0),
    ] {
        for majority in [&majority, &forced] {
            let found = winner([upgraded(recent), majority.clone()]);
            assert_eq!(found, leader, "{recent:?}");
        }
    }
}

#[test]
fn time_of_a_tree_without_term_does_not_count() {
    let majority = || with(claim(5, 20), |it| it.mtime = 7);
    let upgraded = |mtime| {
        with(claim(0, 500), |it| {
            (it.newest, it.lineage.trust) = (mtime, Trust::Unverified { until: V(0) });
        })
    };
    assert_eq!(winner([upgraded(6), majority()]), 0);
    assert_eq!(winner([upgraded(7), majority()]), 0);
    let forced = with(offline(OfflineKind::Forced, 5, 20), |it| it.mtime = 7);
    // Its forced changes have taken it to version 900.
    assert_eq!(winner([upgraded(6), forced]), 1);
    let downgraded = with(upgraded(6), |it| it.lineage.term = Term::new(5));
    assert_eq!(winner([downgraded, majority()]), 0);
}

#[test]
fn unanswered_changes_do_not_overrule_legacy_member() {
    let cut_off = || with(claim(5, 24), |it| it.maybe_confirmed = V(20));
    let winner = |claim, legacy| election([claim], Some(legacy)).winner();
    assert_eq!(winner(cut_off(), 21), None);
    assert_eq!(winner(cut_off(), 19), Some(0));
    assert_eq!(winner(claim(5, 24), 21), Some(0));
}

#[test]
fn other_cluster_is_refused() {
    let other = || {
        with(claim(50, 500), |it| {
            (it.lineage.cluster, it.conf) = (Some(8), 1)
        })
    };
    let foreign = |election: Election| [0, 1, 2].map(|at| election.foreign(at));
    let three = election([other(), claim(5, 20), claim(5, 20)], None);
    assert_eq!(foreign(three), [Some(Foreign::Outvoted), None, None]);
    let two = election([other(), claim(5, 20)], None);
    let tied = Some(Foreign::Tied);
    assert_eq!(foreign(two), [tied, tied, None]);
    let reborn = with(other(), |it| it.conf = 0);
    assert_eq!(foreign(election([reborn, claim(5, 20)], None)), [None; 3]);
}

#[test]
fn slow_leader_sends_the_updates_only_if_a_legacy_member_expects_them_from_it() {
    let slow = || with(claim(1, 9), |it| it.is_slow = true);
    let sender = |election: Election| election.sender(0, &[true, true, false]);
    assert_eq!(
        sender(election([slow(), claim(1, 9), claim(1, 8)], None)),
        1
    );
    assert_eq!(sender(election([slow(), claim(1, 9)], Some(8))), 0);
}

/// The claims of a member whose tree has had a later term without changes, and of one that has gone on from it.
fn idle_and_continuation() -> [Claim; 2] {
    let span = |session, start, term| Span {
        session: SessionId(session),
        start: V(start),
        term: Term::new(term),
    };
    let mut claims = [claim(6, 20), offline(OfflineKind::Forced, 5, 20)];
    for (claim, last) in claims.iter_mut().zip([span(2, 20, 6), span(3, 20, 0)]) {
        claim.lineage.spans = vec![span(1, 3, 5), last];
    }
    claims[1].departure = Some(Departure {
        base: name_of(0, V(20)),
        ..Departure::default()
    });
    claims
}

#[test]
fn continuation_leads_with_the_term_of_the_winner() {
    assert_eq!(winner(idle_and_continuation()), 1);
    let election = election(idle_and_continuation(), None);
    assert_eq!(election.claim(1).unwrap().lineage.term, Term::new(6));
    assert_eq!(election.mergers(), []);
}

#[test]
fn tree_that_is_no_safe_continuation_is_merged() {
    let changes: [fn(&mut Claim, &mut Claim); 5] = [
        |idle, _| idle.version = idle.version.next(),
        // A dropout has other changes under the same versions.
        |idle, _| idle.sum = u128::MAX,
        |_, later| later.departure.as_mut().unwrap().has_erased = true,
        |_, later| later.departure = None,
        // No caller was answered.
        |_, later| later.committed = V(20),
    ];
    for (at, change) in changes.into_iter().enumerate() {
        let [mut idle, mut later] = idle_and_continuation();
        change(&mut idle, &mut later);
        let election = election([idle, later], None);
        let mergers = Vec::from_iter(election.mergers().iter().map(|it| it.node));
        assert_eq!((election.winner(), mergers), (Some(0), vec![2]), "{at}");
    }
}

#[test]
fn majority_keeps_the_lead_once_it_is_serving() {
    for (is_serving, leader) in [(false, 2), (true, 0)] {
        let [mut idle, later] = idle_and_continuation();
        idle.continuous_members = vec![1, 2];
        idle.activity.is_serving = is_serving;
        assert_eq!(winner([idle.clone(), idle, later]), leader);
    }
}

/// The C daemon has the higher version, so the majority has to put its changes back.
#[test]
fn guests_of_an_overruled_majority_do_not_count_for_the_other_tree() {
    let live = with(claim(5, 20), |it| {
        (it.continuous_members, it.activity.is_serving) = (vec![1, 2], true);
    });
    let running = with(live.clone(), |it| it.running.guests = [100].into());
    assert_eq!(
        election([live, running], Some(30)).in_use(0).on_leader,
        [].into()
    );
}

/// The C daemon leads in both cases, since forced changes do not count against it.
#[test]
fn guests_and_locks_stand_against_a_c_daemon_with_a_lower_version() {
    let forced = with(offline(OfflineKind::Forced, 5, 20), |it| {
        let running = &mut it.running;
        (running.guests, running.locks) = ([100].into(), [1].into());
    });
    for (version, count) in [(30, 1), (901, 0)] {
        let election = election([forced.clone()], Some(version));
        let own = election.in_use(0).own;
        assert_eq!(election.winner(), None);
        assert_eq!([own.guests.len(), own.locks.len()], [count; 2]);
    }
}

/// The C daemon of n3 does not say what it runs. If it has the tree of n2, it has taken part in the moves that n2 brings.
#[test]
fn silent_member_holds_back_no_move_of_its_own_side() {
    // The entries of the C daemon have the sum 0.
    for (sum, silent) in [(0, vec![]), (1, vec![3])] {
        let forced = with(offline(OfflineKind::Forced, 5, 20), |it| it.sum = sum);
        let election = election([claim(6, 1000), forced], Some(900));
        assert_eq!(election.winner(), Some(0));
        assert_eq!(election.in_use(1).silent, silent);
    }
}

#[test]
fn reason_names_what_has_decided() {
    let live = with(claim(5, 20), |it| {
        (it.continuous_members, it.votes) = (vec![1], vec![(1, 2), (2, 1)])
    });
    let forced = || offline(OfflineKind::Forced, 5, 20);
    let repaired = with(claim(5, 500), |it| {
        it.lineage.trust = Trust::Repaired { until: V(500) }
    });
    let without_term = with(claim(0, 20), |it| it.sum = 1);
    for (claims, words) in [
        ([without_term, claim(5, 20)], "a majority has had them"),
        ([live, claim(5, 21)], "stayed together"),
        ([claim(6, 20), claim(5, 21)], "later majority"),
        ([claim(5, 21), claim(5, 20)], "highest version"),
        ([forced(), claim(5, 20)], "have offline changes"),
        ([claim(5, 21), forced()], "may have committed"),
        ([claim(5, 20), repaired], "repaired"),
        (idle_and_continuation(), "and more"),
    ] {
        let election = election(claims, None);
        let reason = election.reason(election.winner().unwrap());
        assert!(reason.contains(words), "{words}: {reason}");
    }
    assert!(
        election([claim(5, 20)], Some(30))
            .reason(1)
            .contains("older pmxcfs")
    );
}

/// The tree of a forced node that has had no term, and whose lineage begins at this version.
fn forced_without_term(start: u64) -> Claim {
    with(offline(OfflineKind::Forced, 0, start), |it| {
        (it.lineage.cluster, it.lineage.nodes) = (None, Vec::new());
        it.lineage.trust = Trust::Unverified { until: V(0) };
        it.lineage.spans = vec![Span {
            session: SessionId(9),
            start: V(start),
            term: None,
        }];
    })
}

#[test]
fn tree_that_began_blank_leads_by_its_version_once_it_has_had_work() {
    let worked = || forced_without_term(3);
    let against =
        |new, versions: [u64; 2]| winner([claim(5, versions[0]), new, claim(5, versions[1])]);
    assert_eq!(against(worked(), [20, 20]), 1);
    assert_eq!(against(worked(), [901, 901]), 0);
    let idle = with(worked(), |it| it.lineage.idle_since = Some(V(3)));
    assert_eq!(against(idle, [20, 20]), 0);
    // An old tree is outdated, or may be.
    assert_eq!(against(worked(), [21, 20]), 0);
    assert_eq!(winner([claim(5, 20), worked()]), 0);
    // A member without a term would not merge its files.
    let from_c_daemon = with(claim(0, 20), |it| it.lineage.cluster = None);
    assert_eq!(winner([claim(5, 20), from_c_daemon, worked()]), 0);
}

#[test]
fn forced_changes_from_before_the_switch_do_not_count_against_committed_work() {
    let majority = |idle_since| {
        with(claim(1, 23), |it| {
            (it.lineage.nodes, it.lineage.idle_since) = (vec![1, 3], idle_since);
            it.lineage.spans = vec![Span {
                session: SessionId(1),
                start: V(20),
                term: Term::new(1),
            }];
        })
    };
    let forced = || forced_without_term(20);
    assert_eq!(winner([majority(None), forced()]), 0);
    assert_eq!(winner([majority(Some(V(20))), forced()]), 1);
}
