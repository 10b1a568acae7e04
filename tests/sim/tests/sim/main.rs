//! Simulated histories of whole clusters: new seeds, regressions, fixed scenarios, and proof that
//! the checkers detect defects.

mod model;
mod removals;
mod rings;

use sim::histories::{assert_reproducible, on_all_cores, replay};
use sim::replication::waits::{Sickness, waits};
use sim::replication::{self, Defect, Fault, Options, Votes, World, check::Counts};

/// Number of histories in a test run, limited to keep it short.
const HISTORIES: u64 = 1200;

/// Runs histories on all cores. The first failure ends the test.
fn run_all(histories: impl Fn(u64) -> Options + Sync, count: u64) -> Counts {
    on_all_cores(count, |at| World::new(histories(at)).run(), Counts::add)
}

/// A cluster with only these faults.
fn with_faults(seed: u64, nodes: usize, faults: &[Fault]) -> Options {
    Options {
        nodes,
        steps: 5000,
        faults: faults.to_vec(),
        fault_gap: 300,
        legacy: 0,
        clients: 2,
        ..Options::plain(seed)
    }
}

#[test]
fn histories_keep_rules() {
    let counts = run_all(Options::draw, HISTORIES);
    // The nodes must have done something.
    assert!(counts.datagrams > HISTORIES * 100, "{counts:?}");
    assert!(counts.acknowledged > HISTORIES * 5, "{counts:?}");
    assert!(counts.replaced > HISTORIES, "{counts:?}");
    assert!(counts.refused > HISTORIES / 20, "{counts:?}");
    assert!(counts.offline > HISTORIES / 20, "{counts:?}");
    assert!(counts.strict > HISTORIES / 5, "{counts:?}");
}

/// From six members on, a group sends fewer notes and probes.
#[test]
fn large_groups_keep_rules() {
    let counts = run_all(|at| Options::draw(at).with_nodes(7), 60);
    assert!(
        counts.acknowledged > 300 && counts.datagrams > 6000,
        "{counts:?}"
    );
}

#[test]
fn old_failures_stay_fixed() {
    replay(include_str!("seeds.txt"), replication::run);
}

#[test]
fn seed_reproduces_events() {
    assert_reproducible(20, replication::run);
}

#[test]
fn silent_new_member_delays_only_while_alive() {
    run_all(|at| with_faults(at, 3, &[Fault::SilentMember]), 40);
}

#[test]
fn synchronization_survives_dying_leader() {
    let faults = [Fault::DieInRound, Fault::OldDatabase, Fault::Partition];
    let counts = run_all(|at| with_faults(at, 5, &faults), 40);
    assert!(counts.replaced > 0, "{counts:?}");
}

#[test]
fn quorum_is_lost_between_proposal_and_delivery() {
    let counts = run_all(
        |at| with_faults(at, 3, &[Fault::Partition, Fault::Burst]),
        60,
    );
    assert!(counts.refused > 0, "{counts:?}");
}

#[test]
fn cluster_survives_disk_failure_at_commit() {
    let counts = run_all(
        |at| with_faults(at, 3, &[Fault::DiskFull, Fault::DiskHangs]),
        40,
    );
    assert_eq!(counts.superseded, 0, "{counts:?}");
}

#[test]
fn cluster_survives_write_storm_on_busy_ring() {
    run_all(
        |at| with_faults(at, 5, &[Fault::Burst, Fault::Backpressure]),
        30,
    );
}

#[test]
fn cluster_survives_node_that_nobody_hears() {
    run_all(|at| with_faults(at, 4, &[Fault::OneWay]), 40);
}

#[test]
fn acknowledged_changes_survive_network_faults() {
    let faults = [
        Fault::Partition,
        Fault::OneWay,
        Fault::Pause,
        Fault::Freeze,
        Fault::CrashAll,
    ];
    for nodes in [3, 5] {
        let counts = run_all(|at| with_faults(at, nodes, &faults), 100);
        assert_eq!(counts.superseded, 0, "{counts:?}");
        assert!(counts.strict > 50 && counts.late > 0, "{counts:?}");
    }
}

/// Among these, some fail without the digest, and one if a majority's direct reports are enough.
#[test]
fn direct_notes_commit_one_history_when_ring_breaks() {
    let counts = run_all(|at| Options::plain(7_000_000_000 + at).breaking(), 400);
    assert!(
        counts.strict == 400 && counts.datagrams > 100_000,
        "{counts:?}"
    );
}

#[test]
fn parts_of_a_broken_ring_that_all_go_on_lose_nothing() {
    let counts = run_all(|at| Options::plain(at).splitting(), 150);
    assert!(counts.undone > 150 && counts.offline > 150, "{counts:?}");
}

#[test]
fn slow_members_keep_the_order() {
    let counts = run_all(|at| Options::plain(at).slow(), 200);
    assert!(counts.offline > 200 && counts.replaced > 50, "{counts:?}");
}

#[test]
fn long_stalls_amid_rejoins_keep_the_order() {
    let history = |at| Options {
        faults: vec![Fault::Hang, Fault::Rejoin, Fault::Rejoin, Fault::Pause],
        ..Options::draw(at).slow().with_nodes(3)
    };
    let counts = run_all(history, 500);
    assert!(counts.replaced > 500, "{counts:?}");
}

#[test]
fn member_that_stored_a_term_first_does_not_overrule_the_one_that_went_on() {
    run_all(
        |_| Options {
            votes: Votes::Equal,
            ..Options::draw(40_000_101_115).slow()
        },
        1,
    );
}

/// The C daemon fails no call on such a cluster either.
#[test]
fn slowness_alone_fails_no_call() {
    let history = |at| Options {
        faults: vec![
            Fault::Pause,
            Fault::Stutter,
            Fault::SlowDisk,
            Fault::DiskHangs,
        ],
        fault_gap: 1200,
        ..Options::plain(at).slow()
    };
    let counts = run_all(history, 100);
    assert!(counts.offline > 0, "{counts:?}");
    assert_eq!((counts.late, counts.refused, counts.leaves), (0, 0, 0));
}

#[test]
fn offline_changes_are_merged_or_listed() {
    let faults = [
        Fault::Partition,
        Fault::ForcedQuorum,
        Fault::LocalMode,
        Fault::Stopped,
    ];
    for nodes in [2, 3, 5] {
        let counts = run_all(|at| with_faults(at, nodes, &faults), 100);
        assert_eq!(counts.superseded, 0, "{counts:?}");
        assert!(counts.offline > 0, "{counts:?}");
    }
}

/// Two or four nodes with a QDevice, which crash and lose each other.
fn with_qdevice(at: u64) -> Options {
    let faults = [
        Fault::Partition,
        Fault::Crash,
        Fault::MessagingLoss,
        Fault::Stopped,
    ];
    Options {
        votes: Votes::QDevice,
        legacy: 0,
        ..with_faults(at, if at.is_multiple_of(3) { 4 } else { 2 }, &faults)
    }
}

#[test]
fn minority_that_has_missed_changes_does_not_begin() {
    let counts = run_all(with_qdevice, 100);
    assert!(counts.offline > 100, "{counts:?}");
}

#[test]
fn returning_nodes_bring_back_only_what_is_new() {
    let counts = run_all(|at| Options::plain(at).returning(), 150);
    assert!(counts.undone > 150 && counts.offline > 150, "{counts:?}");
}

#[test]
fn sick_node_delays_the_others_once_and_for_less_than_5_s() {
    use Sickness::{
        DiskFull, DiskHangs, FastRestartLoop, Hang, HangAndRestart, NeededDisksHang, NeededStutter,
        RestartLoop, Stutter,
    };
    let any: &[usize] = &[2, 3, 5];
    let mut wrong = Vec::new();
    for (sickness, sizes) in [
        (Hang, any),
        (Stutter, any),
        (HangAndRestart, &[5]),
        (RestartLoop, &[2, 2, 2, 3, 5]),
        (FastRestartLoop, any),
        (DiskHangs, any),
        (DiskFull, any),
        (NeededDisksHang, &[5]),
        (NeededStutter, &[3]),
    ] {
        let large = (24..28).zip(&[7; 4]).filter(|_| sizes == any);
        for (seed, nodes) in (0..24).zip(sizes.iter().cycle()).chain(large) {
            let waits = waits(seed, *nodes, sickness).unwrap_or_else(|it| {
                panic!("{sickness:?}, seed {seed}: {}: {}", it.checker, it.text)
            });
            // A member that is needed for a majority is waited for, as long as it answers.
            let is_needed = sickness == NeededStutter
                || (*nodes == 2 && matches!(sickness, Stutter | RestartLoop));
            if waits.longest >= 5000
                || waits.failed > 0
                || (!is_needed && waits.longest_later >= 1000)
            {
                wrong.push(format!(
                    "{sickness:?}, {nodes} nodes, seed {seed}: {waits:?}"
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn daemon_that_hangs_for_good_holds_nothing_up() {
    for (seed, nodes) in (0..24).zip([2, 3, 3, 4, 5, 7].into_iter().cycle()) {
        replication::hang::hang_for_good(seed, nodes)
            .unwrap_or_else(|it| panic!("seed {seed}: {}: {}", it.checker, it.text));
    }
}

/// Returns the checker that first detects a defect.
fn noticed(defect: Defect) -> Option<&'static str> {
    if defect == Defect::Impatient {
        let history = |at: u64| {
            let defect = Some((defect, 0));
            World::new(Options {
                defect,
                ..with_qdevice(2 * at)
            })
            .run()
        };
        return (0..400).find_map(|at| Some(history(at).failure?.checker));
    }
    let history = |seed| {
        let mut options = Options::plain(seed);
        options.nodes = 3;
        options.steps = 6000;
        options.legacy = 0;
        options.faults = vec![Fault::Partition, Fault::Crash, Fault::Pause];
        options.fault_gap = 400;
        options.clients = 2;
        options.defect = Some((defect, usize::try_from(seed % 3).expect("small")));
        World::new(options).run()
    };
    (0..60).find_map(|seed| Some(history(seed).failure?.checker))
}

#[test]
fn checkers_detect_defects() {
    for defect in Defect::ALL {
        let checker = noticed(defect);
        let expected: &[&str] = match defect {
            Defect::IgnoreQuorum => &["no change without quorum"],
            Defect::SwapOrder => &["synchronized members are equal", "one committed history"],
            Defect::AnswerEarly => &["stored before acknowledged"],
            Defect::DropRow => &["database equals tree"],
            Defect::HighestWins => &[
                "the healed cluster recovers",
                "acknowledged changes survive",
            ],
            Defect::StaleCache => &["seen when acknowledged", "acknowledged changes survive"],
            Defect::NoSync => &["durable when synced"],
            Defect::Impatient => &["a minority has missed nothing"],
        };
        let is_expected = checker.is_some_and(|checker| expected.contains(&checker));
        assert!(is_expected, "{defect:?}: {checker:?}");
    }
}
