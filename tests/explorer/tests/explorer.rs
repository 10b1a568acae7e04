//! Sequences that have failed, and a shallow search.

mod load;

use explorer::{Cluster, ConfRule, Search, Sequence, Shape, random_script, walk};

/// Each of these once rolled a working node back.
const EVENINGS: [(Shape, &str); 11] = [
    (
        Shape::Three,
        "stop 1, stop 2, stop 3, start 1, work 1, start 2",
    ),
    (
        Shape::Three,
        "shutdown 1, shutdown 2, shutdown 3, boot 1, force 1, work 1, boot 2",
    ),
    (
        Shape::Three,
        "shutdown 1, status 2, status 3, shutdown 2, shutdown 3, boot 1, force 1, work 1, boot 2",
    ),
    (
        Shape::Three,
        "stop 1, stop 2, stop 3, start 1, work 1, start 2 after 5, work 1",
    ),
    (
        Shape::QDevice,
        "stop 2, work 1, shutdown 1, shutdown 2, boot 2, status 2, boot 1",
    ),
    (
        Shape::Three,
        "shutdown 2, shutdown 3, force 1, work 1, shutdown 1, boot 2, boot 3, boot 1",
    ),
    (
        Shape::TwoNode,
        "shutdown 2, work 1, stall 1, boot 2, work 2, resume 1",
    ),
    (
        Shape::Three,
        "stall 2, stall 3, work 1, stall 1, resume 2, resume 3, work 2, resume 1",
    ),
    (
        Shape::Three,
        "stop 1, stop 2, stop 3, local 1, start 1, start 2",
    ),
    (
        Shape::Four,
        "stop 3, stop 4, work 1, stop 2, work 1, stop 1, start 2, start 3, start 4, status 3, start 1",
    ),
    (
        Shape::TwoNode,
        "work 1, stall 1, status 2, cut 1, watchdog 1, status 1, heal",
    ),
];

#[test]
fn ordinary_evenings_go_forward() {
    for (shape, events) in EVENINGS {
        plays(&Cluster::new(shape).unwrap(), &[events]);
    }
}

/// Local mode grants the lock that n2 holds. Afterwards, its removal on n1 frees it for n3, as with the C daemon.
#[test]
fn removal_releases_a_lock_that_two_sides_have_granted() {
    let events = "stop 1, work 2, local 1, start 1, work 1, work 3";
    plays(&Cluster::new(Shape::Three).unwrap(), &[events]);
}

/// One of the two holders releases the lock while the other is out of reach. The other one keeps it.
#[test]
fn release_does_not_have_to_end_the_grant_of_the_other_side() {
    let sequences = [
        "stop 1, work 2, local 1, start 1, stop 1, local 1, start 1",
        "kill 1, stop 2, local 2, local 1, start 2, work 2, start 1",
    ];
    plays(&Cluster::new(Shape::Three).unwrap(), &sequences);
}

#[test]
fn daemon_that_hangs_for_good_holds_nothing_up() {
    let sequences = [
        "work 1, stall 1, work 2",
        "stop 1, work 2 after 1, stall 2",
        "stall 3, stop 2, start 2, stop 1, start 1, work 1, stop 2, start 2, work 2, resume 3",
    ];
    plays(&Cluster::new(Shape::Three).unwrap(), &sequences);
}

#[test]
fn daemon_that_hangs_next_to_a_c_daemon_holds_nothing_up() {
    let sequences = [
        "c-daemon 3, stall 2, work 1, work 3, work 1, resume 2, work 2",
        "c-daemon 1, stall 2, work 3, kill 2, kill 3, start 2, work 2, start 3",
        "c-daemon 3, stall 2, work 1, kill 2, outage, boot 1, boot 2, boot 3",
        "c-daemon 3, stall 2, work 1, resume 2, stall 1, work 2, resume 1",
    ];
    for shape in [Shape::Three, Shape::Four] {
        plays(&Cluster::new(shape).unwrap().extended(), &sequences);
    }
    // With n2 off, the ring would have quorum, since n4 still votes.
    let events = "c-daemon 3, stop 4, stall 2, work 1, resume 2, start 4";
    plays(&Cluster::new(Shape::Four).unwrap().extended(), &[events]);
}

/// The save is delivered before the session is degraded, and answered afterwards.
#[test]
fn daemon_that_resumes_shows_what_a_degraded_session_has_answered() {
    let events = "stop 3, stall 2, status 4, stall 4, start 3, resume 2";
    plays(&Cluster::new(Shape::Four).unwrap(), &[events]);
}

#[test]
fn lock_goes_although_its_holder_hangs_as_it_releases_it() {
    let events = "work 1, work 1 after 1, stall 1";
    plays(&Cluster::new(Shape::QDevice).unwrap(), &[events]);
}

#[test]
fn daemon_that_hangs_before_its_hello_is_named() {
    let sequences = [
        "stop 1, start 1 after 1, stall 1, resume 1",
        "stop 1, cut 1, start 1, stall 1, heal, resume 1",
    ];
    plays(&Cluster::new(Shape::Three).unwrap(), &sequences);
}

/// Returns how many sequences it has played.
fn search(shape: Shape, is_extended: bool, after: &str, events: usize, interrupts: bool) -> u64 {
    run(&Search {
        shape,
        is_extended,
        is_patient: false,
        after: after.parse().expect("valid events"),
        events,
        interrupts,
        threads: 2,
    })
}

fn run(search: &Search) -> u64 {
    let shape = search.shape;
    let outcome = search.run().expect("the first events keep the guarantees");
    let first = outcome.findings.first();
    let first = first.map(|it| format!("{shape} --play '{}': {}", it.events, it.violation));
    assert_eq!(first, None);
    outcome.sequences
}

#[test]
fn short_sequences_keep_the_guarantees() {
    for shape in Shape::BASIC {
        assert!(search(shape, false, "", 4, false) > 1000);
    }
}

/// Like [`search`], but no administrator overrules a node that waits.
fn search_patiently(shape: Shape, after: &str, events: usize, interrupts: bool) -> u64 {
    run(&Search {
        shape,
        is_extended: false,
        is_patient: true,
        after: after.parse().expect("valid events"),
        events,
        interrupts,
        threads: 2,
    })
}

#[test]
fn nodes_that_may_have_missed_changes_wait_and_no_others() {
    assert!(search_patiently(Shape::QDevice, "shutdown 2, work 1", 4, false) > 1000);
    assert!(search_patiently(Shape::QDevice, "shutdown 2, work 1", 2, true) > 500);
    assert!(search_patiently(Shape::Three, "stop 1, work 2, stop 2", 3, false) > 1000);
}

#[test]
fn larger_clusters_wait_only_if_they_may_have_missed_changes() {
    use Shape::{FourQDevice, LastManStanding, Lms, SixQDevice, TieBreaker};
    for (shape, past) in [
        (FourQDevice, "shutdown 4, shutdown 3"),
        (SixQDevice, "shutdown 6, shutdown 5, shutdown 4"),
        (Lms, "shutdown 3, shutdown 2"),
        (LastManStanding, "shutdown 4, shutdown 3"),
        (TieBreaker, "shutdown 4, shutdown 3"),
    ] {
        assert!(search_patiently(shape, past, 2, false) > 100);
        let cluster = Cluster::new(shape).unwrap().patient();
        let walk = |seed| {
            let finding = |it: explorer::Finding| format!("'{}': {}", it.events, it.violation);
            walk(&cluster, 30, seed).map_err(finding)
        };
        let waits: Result<usize, String> = (1..=25).map(walk).sum();
        assert!(waits.as_ref().is_ok_and(|it| *it > 0), "{shape}: {waits:?}");
    }
}

/// Whether n1 can work after these events.
fn first_works(shape: Shape, past: &str) -> bool {
    works(shape, past, 1)
}

fn works(shape: Shape, past: &str, node: usize) -> bool {
    let mut cluster = Cluster::new(shape).expect("it starts").patient();
    let verdict = cluster.play_all(&past.parse().expect("valid events"));
    assert_eq!(verdict, Ok(()), "{shape}: {past}");
    let work = format!("work {node}").parse().expect("a valid event");
    cluster.events().any(|event| event == work)
}

#[test]
fn node_that_is_back_is_a_witness_unless_it_has_been_in_a_later_majority() {
    let half = "shutdown 4, shutdown 3, status 1";
    for shape in [Shape::FourQDevice, Shape::TieBreaker] {
        assert!(first_works(shape, &format!("{half}, reboot 2")));
    }
    let past = "shutdown 6, shutdown 5, shutdown 4, stop 2, reboot 3, start 2";
    assert!(first_works(Shape::SixQDevice, past));
    let later = "stop 2, shutdown 1, boot 3, boot 4, start 2, shutdown 2, status 3";
    let past = format!("{half}, {later}, shutdown 3, shutdown 4, boot 1, boot 2");
    assert!(!first_works(Shape::FourQDevice, &past));
}

/// The record of n2 names n1, which has lost power before it could store its own.
#[test]
fn node_is_no_witness_of_a_record_that_is_older_than_its_own() {
    let alone = "shutdown 4, shutdown 3, stop 2, cut 1, boot 3, boot 4, start 2";
    let rest =
        "power-loss 1 after 0, power-loss 2, status 3, shutdown 3, shutdown 4, boot 1, boot 2";
    for steps in 0..40 {
        let past = format!("{alone}, heal after {steps}, {rest}");
        assert!(!first_works(Shape::FourQDevice, &past), "{past}");
    }
}

#[test]
fn restart_is_no_break_unless_the_vote_has_been_away() {
    let alone = "shutdown 3, shutdown 2, status 1";
    for restart in ["restart 1", "kill 1, start 1, restart 1"] {
        assert!(first_works(Shape::Lms, &format!("{alone}, {restart}")));
    }
    // The ring of n1 stays the same.
    let others = "boot 2, boot 3, status 2, shutdown 2, shutdown 3";
    let past = format!("{alone}, stop 1, cut 1, {others}, heal, start 1");
    assert!(!first_works(Shape::Lms, &past));
}

/// n1 reads of the break only after the report on the next ring, in which n3 and n4 have no daemons.
#[test]
fn host_that_has_stood_still_keeps_its_record_afterwards() {
    let apart = "stop 2, shutdown 3, freeze 1, boot 3, stop 4, start 2, kill 3";
    let past = format!("{apart}, thaw 1, stop 2, stop 1, start 1, start 2");
    for shape in [Shape::FourQDevice, Shape::LastManStanding] {
        assert!(first_works(shape, &past));
    }
}

/// n2 brings a status that n3 lacks, so its tree leads. It leaves again at each step of the synchronization.
#[test]
fn survivor_continues_after_a_visit_of_a_node_with_a_later_tree() {
    let apart = "cut 1, cut 3, status 2, power-loss 2, heal, shutdown 1";
    for steps in 0..20 {
        let past = format!("{apart}, boot 2 after {steps}, shutdown 2");
        assert!(works(Shape::Lms, &past, 3), "{past}");
    }
}

/// n1 reads that quorum is lost before it reads the status, which n4 has already answered.
#[test]
fn minority_applies_an_answered_change_that_it_reads_without_quorum() {
    let events = "shutdown 2, cut 3, stall 1, status 4, freeze 4, force 1, heal, resume 1";
    let cluster = Cluster::new(Shape::FourQDevice).unwrap();
    plays(&cluster.patient(), &[events]);
}

/// n1 is a majority by itself. It may begin without the change, but has it back once n2 returns.
#[test]
fn change_that_a_majority_has_lost_with_its_power_returns_with_its_writer() {
    for steps in 0..40 {
        let past = format!("status 2 after {steps}, power-loss 1, cut 2, boot 1, heal");
        assert!(first_works(Shape::Unequal, &past), "{past}");
    }
}

/// It is in doubt whether both sides have had the first status, but the second has replaced it in any case.
#[test]
fn status_from_before_the_fork_gives_way_to_a_later_one() {
    let apart = "cut 1, power-loss 2, status 4 after 16, kill 3, status 4, shutdown 4";
    let forced = "force 3, start 3, status 3, shutdown 3";
    let events = format!("{apart}, {forced}, boot 4, boot 3");
    let cluster = Cluster::new(Shape::FourQDevice).unwrap();
    plays(&cluster.patient(), &[&events]);
}

/// n1 and n3 bring the same new status, but have given up their tree in different elections. So neither waits for the other.
#[test]
fn two_merges_of_one_file_do_not_leave_it_empty() {
    let half =
        "shutdown 2, shutdown 4, status 1, status 3, power-loss 1, shutdown 3, boot 1, cut 1";
    let forced = "boot 4, force 4, boot 2, status 4, status 2, status 4, shutdown 4";
    let events = format!("status 3, {half}, {forced}, heal, boot 3");
    let cluster = Cluster::new(Shape::LastManStanding).unwrap();
    plays(&cluster.patient(), &[&events]);
}

#[test]
fn forced_quorum_is_told_from_that_of_the_last_man_standing() {
    let (shape, half) = (Shape::LastManStanding, "shutdown 4, shutdown 3");
    for forced in [
        "shutdown 2, force 1",
        "stop 1, shutdown 2, force 1, start 1",
    ] {
        assert!(first_works(shape, &format!("{half}, {forced}")));
    }
    let past = format!("{half}, stop 1, status 2, stop 2, start 1");
    assert!(!first_works(shape, &past));
}

#[test]
fn outdated_node_cannot_work() {
    for (shape, past) in [
        (Shape::QDevice, "shutdown 2, work 1, shutdown 1, boot 2"),
        (Shape::QDevice, "kill 2, work 1, power-loss 1, start 2"),
        (Shape::QDevice, "cut 2, work 1, shutdown 1, heal"),
        (Shape::QDevice, "freeze 2, work 1, shutdown 1, thaw 2"),
        (Shape::Three, "stop 2, work 1, stop 1, stop 3, start 2"),
    ] {
        let mut cluster = Cluster::new(shape).unwrap().patient();
        cluster.play_all(&past.parse().unwrap()).unwrap();
        let work = "work 2".parse().unwrap();
        assert!(cluster.events().all(|event| event != work), "{past}");
    }
}

#[test]
fn no_save_of_corosync_conf_leaves_two_writable_sides() {
    use Shape::{QDevice, Three, TwoNode};
    for shape in [TwoNode, QDevice, Three] {
        assert!(search_patiently(shape, "conf 1", 3, false) > 100);
    }
    assert!(search_patiently(TwoNode, "conf 1", 2, true) > 100);
    assert!(search_patiently(Three, WITHOUT_TWO, 3, false) > 100);
}

/// n1 works with the vote of n2, and neither n2 nor n3 would get a new file.
const WITHOUT_TWO: &str = "conf 1, stop 2, power-loss 3";

#[test]
fn search_notices_a_missing_rule_for_corosync_conf() {
    let finding = |shape, rule, events: &str| {
        let events: Sequence = events.parse().unwrap();
        let cluster = Cluster::new(shape).unwrap();
        cluster.clone().play_all(&events).unwrap();
        cluster.without(rule).play_all(&events).unwrap_err().rule
    };
    for shape in [Shape::TwoNode, Shape::QDevice] {
        let rule = finding(shape, ConfRule::Listed, "conf 1, shrink 1");
        assert_eq!(rule, "unlisted members accept no changes");
    }
    let events = format!("{WITHOUT_TWO}, shrink 1, start 2, boot 3");
    let rule = finding(Shape::Three, ConfRule::CountsAll, &events);
    assert_eq!(rule, "no save leaves two writable sides");
}

#[test]
fn interrupted_return_of_a_node_that_has_worked_keeps_the_guarantees() {
    let after = "stop 1, stop 2, stop 3, start 1, work 1";
    assert!(search(Shape::Three, false, after, 2, true) > 1000);
}

/// Among the steps are those between a commit and its note.
#[test]
fn interrupted_work_keeps_the_guarantees() {
    assert!(search(Shape::Three, false, "work 1", 2, true) > 1000);
}

/// n1 gets its write bits between the commit on n4 and the note of it. The caller then waits for n1.
#[test]
fn node_becomes_writable_while_a_change_is_under_way() {
    let cluster = Cluster::new(Shape::Four).expect("it starts");
    plays(&cluster, &["stop 1, work 4 after 2, start 1"]);
}

/// Plays each sequence on a copy of the cluster, with both kinds of saves, and expects no finding.
fn plays(cluster: &Cluster, sequences: &[&str]) {
    let finding = |events: &&str| {
        let mut both = [cluster.clone(), cluster.clone().saving_in_steps()].into_iter();
        let verdict =
            both.try_for_each(|mut it| it.play_all(&events.parse().expect("valid events")));
        verdict.err().map(|it| format!("'{events}': {it}"))
    };
    let findings = Vec::from_iter(sequences.iter().filter_map(finding));
    assert!(findings.is_empty(), "{}", findings.join("\n"));
}

/// The same on an extended cluster.
fn keeps_the_guarantees(shape: Shape, sequences: &[&str]) {
    plays(
        &Cluster::new(shape).expect("it starts").extended(),
        sequences,
    );
}

/// With `idle 1`, n1 has made more changes than n2.
#[test]
fn guest_stays_on_node_that_qdevice_lets_start_it() {
    let sequences = [
        "shutdown 1, work 2, run 2, shutdown 2, boot 1, run 1, status 1, boot 2",
        "shutdown 1, work 2, run 2, shutdown 2, boot 1, run 1, idle 1, boot 2",
    ];
    keeps_the_guarantees(Shape::QDevice, &sequences);
}

#[test]
fn guest_stays_on_forced_node() {
    let sequences = [
        "shutdown 1, work 2, shutdown 2, shutdown 3, boot 1, force 1, run 1, status 1, boot 2, boot 3",
        "shutdown 1, work 2, shutdown 2, shutdown 3, boot 1, force 1, run 1, idle 1, boot 2, boot 3",
    ];
    keeps_the_guarantees(Shape::Three, &sequences);
}

#[test]
fn lock_from_before_a_boot_does_not_displace_that_of_a_forced_node() {
    let sequences = [
        "shutdown 1, work 2, shutdown 2, shutdown 3, boot 1, force 1, lock 1, status 1, boot 2, boot 3",
        "shutdown 1, work 2, shutdown 2, shutdown 3, boot 1, force 1, lock 1, idle 1, boot 2, boot 3",
    ];
    keeps_the_guarantees(Shape::Three, &sequences);
}

#[test]
fn lost_database_does_not_help_older_files_to_win() {
    let events = "shutdown 3, work 1, outage, wipe 2, boot 3, status 2, status 3, boot 1";
    keeps_the_guarantees(Shape::Three, &[events]);
}

#[test]
fn forced_work_on_c_daemons_survives_the_switch() {
    let events = "c-work 1, boot 2, boot 3, status 2, status 3, boot 1";
    keeps_the_guarantees(Shape::Three, &[events]);
}

#[test]
fn lock_of_local_mode_does_not_outlast_a_grant_and_release() {
    let events = "stop 1, local 1, work 2, work 2, start 1";
    keeps_the_guarantees(Shape::Three, &[events]);
}

/// The history of the simulator's seed 84000091128: n2 adopts a change that no reader has seen, and restarts. n1 loses that
/// change, and acknowledges another one of the same file. The steps are those around n1's change of the journal.
#[test]
fn adopted_change_that_nobody_has_seen_overrules_nothing() {
    let rest = "kill 2 after 0, power-loss 1, cut 2, boot 1, work 1, heal, start 2";
    let steps = (14..20).flat_map(|work| (12..25).map(move |boot| (work, boot)));
    let events =
        |(work, boot)| format!("shutdown 2, work 1 after {work}, boot 2 after {boot}, {rest}");
    let sequences = Vec::from_iter(steps.map(events));
    keeps_the_guarantees(
        Shape::QDevice,
        &Vec::from_iter(sequences.iter().map(String::as_str)),
    );
}

/// The synchronization waits for the other daemon, which hangs. A C daemon would show what it has read until then.
#[test]
fn resumed_daemon_shows_its_queue_while_another_one_hangs() {
    let events = "stall 1, work 2, stop 2, start 2, stall 2, resume 1";
    keeps_the_guarantees(Shape::TwoNode, &[events]);
    let events = "stall 1, work 2, stall 2, work 3, stop 3, resume 1";
    keeps_the_guarantees(Shape::Three, &[events]);
}

/// n1 shows the first grant of the lock and then its release. The second grant is waiting on n2, or was made there in local mode.
#[test]
fn waiting_grant_is_not_taken_for_one_that_is_shown() {
    let events = "stall 1, work 2, cut 1, work 2, heal, work 2, resume 1";
    keeps_the_guarantees(Shape::TwoNode, &[events]);
    let events = "stall 1, work 2, stall 3, work 2, stop 2, local 2, resume 1";
    keeps_the_guarantees(Shape::Three, &[events]);
}

/// n3 stays writable while n1 takes the lock from n2, which is absent.
#[test]
fn lock_is_never_free_while_it_changes_its_holder() {
    let events = "cut 1, force 1, work 1, work 2, kill 2, heal";
    keeps_the_guarantees(Shape::Three, &[events]);
}

#[test]
fn guest_stays_on_node_that_has_lost_its_database() {
    let sequences = [
        "kill 1, local 1, run 2, kill 2, wipe 2, start 1",
        "run 1, kill 2, kill 1, wipe 1, local 2, start 2",
    ];
    keeps_the_guarantees(Shape::QDevice, &sequences);
}

#[test]
fn status_outlasts_pasts_on_c_daemons() {
    let events = "c-work 1, c-idle 2, alone 1, work 1, alone 2, boot 1";
    keeps_the_guarantees(Shape::Two, &[events]);
}

#[test]
fn files_of_a_c_daemon_reach_a_majority_that_has_started_over() {
    keeps_the_guarantees(Shape::Unequal, &["c-work 1, wipe 1, status 1, boot 2"]);
    let events = "c-work 1, wipe 1, wipe 2, status 1, boot 3";
    keeps_the_guarantees(Shape::Three, &[events]);
}

/// One node of two has the votes of a majority, but is not a serving one.
#[test]
fn guest_that_a_c_daemon_has_deleted_stays_deleted() {
    let sequences = [
        "c-daemon 2, c-work 2, boot 1, boot 2",
        "c-daemon 2, kill 2, local 2, start 2",
    ];
    keeps_the_guarantees(Shape::Unequal, &sequences);
}

/// The guests that both sides destroy are newer than all entries which the trees still share.
#[test]
fn deletions_of_the_newest_files_outlast_a_takeover() {
    let sequences = [
        "c-daemon 1, kill 1, local 1, work 2, start 1",
        "c-daemon 1, c-work 1, boot 2, boot 3, boot 1",
    ];
    keeps_the_guarantees(Shape::Three, &sequences);
    let sequences = ["c-daemon 2, kill 1, local 1, idle 2, alone 1, boot 2"];
    keeps_the_guarantees(Shape::Unequal, &sequences);
}

#[test]
fn only_a_serving_majority_overrules_a_c_daemon() {
    let sequences = [
        "c-daemon 2, edit 1, kill 2, local 2, start 2",
        "c-daemon 2, kill 2, edit 1, local 2, start 2",
        "c-daemon 2, work 1, outage, restore 1, boot 2",
    ];
    keeps_the_guarantees(Shape::Unequal, &sequences);
}

#[test]
fn majority_that_has_started_over_does_not_outbid_a_c_daemon() {
    let sequences = ["c-daemon 2, outage, wipe 1, status 1, boot 2"];
    keeps_the_guarantees(Shape::Unequal, &sequences);
}

#[test]
fn move_of_a_running_guest_is_listed_before_it_is_taken_back() {
    keeps_the_guarantees(Shape::TwoNode, &["cut 1, work 1, run 2, heal"]);
}

#[test]
fn work_outlasts_old_images_empty_databases_and_higher_versions() {
    let sequences = [
        "work 1, outage, restore 2, status 2, boot 1",
        "c-work 1, wipe 1, idle 1, boot 2",
        "c-work 1, c-idle 2, boot 1, work 1, boot 2",
    ];
    keeps_the_guarantees(Shape::QDevice, &sequences);
    let sequences = [
        "c-work 1, c-idle 2, alone 1, work 1, boot 2",
        "c-work 1, c-idle 2, boot 1, boot 3, boot 2",
        "work 1, outage, restore 1, restore 2, boot 3",
    ];
    keeps_the_guarantees(Shape::Three, &sequences);
}

#[test]
fn guests_and_locks_of_a_c_daemon_stay_as_among_c_daemons() {
    let sequences = [
        "c-daemon 1, run 1, kill 2, idle 1, local 2, start 2",
        "c-daemon 1, kill 2, work 1, work 1, local 2, start 2",
        "c-daemon 1, cut 1, run 1, work 1, work 2, heal",
        "c-daemon 1, cut 1, work 1, work 2, run 2, heal",
    ];
    keeps_the_guarantees(Shape::TwoNode, &sequences);
}

#[test]
fn majority_that_has_started_over_gives_way_to_the_old_tree() {
    let events = "work 1, outage, wipe 1, wipe 2, work 1, boot 3";
    keeps_the_guarantees(Shape::Three, &[events]);
    let sequences = [
        "work 1, kill 1, cut 1, wipe 1, status 1, heal",
        "run 1, kill 1, kill 2, wipe 1, local 2, start 2",
        "kill 1, kill 2, wipe 1, work 1, local 2, start 2",
    ];
    keeps_the_guarantees(Shape::Unequal, &sequences);
}

/// With `idle 2`, n2 has the higher version, and the files that both have changed are conflicts.
#[test]
fn node_that_has_started_over_alone_leads_only_by_a_higher_version() {
    let sequences = [
        "work 1, outage, wipe 2, alone 2, work 2, boot 1",
        "work 1, outage, wipe 2, alone 2, work 2, idle 2, boot 1",
    ];
    for shape in [Shape::Two, Shape::QDevice, Shape::Three] {
        keeps_the_guarantees(shape, &sequences);
    }
}

/// n1 has missed that a guest was destroyed, and returns before n3 or together with it.
#[test]
fn outdated_node_brings_no_guest_back_to_one_that_has_started_over_alone() {
    let past = "shutdown 1, work 2, outage, wipe 2, alone 2, work 2, idle 2, work 2";
    for returns in ["boot 1, boot 3", "cut 2, boot 1, cut 1, boot 3, heal"] {
        keeps_the_guarantees(Shape::Three, &[&format!("{past}, {returns}")]);
    }
}

#[test]
fn majority_of_old_images_gets_the_work_that_it_has_forgotten() {
    let events = "work 1, kill 1, outage, restore 2, restore 3, boot 1";
    keeps_the_guarantees(Shape::Three, &[events]);
    let sequences = [
        "work 1, kill 1, work 2, outage, restore 1, boot 2",
        "work 1, image 1, work 1, outage, restore 1, boot 2",
    ];
    keeps_the_guarantees(Shape::Unequal, &sequences);
}

/// The node that is killed has stored the status before its commit, and nothing has followed.
#[test]
fn majority_of_old_images_gets_a_single_change_that_it_has_forgotten() {
    let events = "status 1, kill 1, outage, restore 2, restore 3, boot 1";
    keeps_the_guarantees(Shape::Three, &[events]);
    let events = "status 1, kill 2, kill 1, restore 1, start 2";
    keeps_the_guarantees(Shape::Unequal, &[events]);
}

/// n1 merges what it has made together with n2, except the lock of n2.
#[test]
fn lock_is_never_free_while_two_members_merge() {
    let events = "kill 1, status 2, alone 1, wipe 2, work 2, boot 3";
    keeps_the_guarantees(Shape::Three, &[events]);
}

#[test]
fn only_a_node_that_has_been_writable_apart_keeps_its_guests() {
    let sequences = [
        "run 1, kill 1, kill 2, local 2, start 2, start 1",
        "kill 2, run 1, kill 1, local 2, start 2, start 1",
    ];
    keeps_the_guarantees(Shape::Unequal, &sequences);
    let sequences = [
        "alone 1, run 1, wipe 2, kill 1, work 2, start 1",
        "cut 1, force 1, work 1, run 2, cut 2, heal",
    ];
    keeps_the_guarantees(Shape::Three, &sequences);
}

#[test]
fn status_from_c_daemons_follows_the_highest_version() {
    let sequences = [
        "c-work 1, c-work 2, c-idle 3, boot 1, boot 2, boot 3",
        "c-without 1, c-idle 1, c-work 2, boot 1, boot 3, boot 2",
        "c-without 1, c-work 2, c-idle 3, alone 2, idle 2, boot 3",
        "c-without 1, c-work 2, alone 1, run 1, boot 3, boot 2",
    ];
    keeps_the_guarantees(Shape::Three, &sequences);
    let events = "c-idle 1, c-idle 2, alone 2, status 2, alone 1, boot 2";
    keeps_the_guarantees(Shape::Unequal, &[events]);
}

/// Both sides have created guest 201 in the first two.
#[test]
fn work_on_c_daemons_is_told_from_none() {
    let sequences = [
        "c-without 1, c-work 2, c-work 3, boot 1, boot 2, boot 3",
        "c-without 1, c-work 2, c-work 3, alone 2, idle 2, boot 3",
        "c-without 1, c-work 1, c-work 1, alone 3, work 3, boot 1",
        "c-without 1, boot 1, boot 2, alone 3, work 3, boot 1",
    ];
    keeps_the_guarantees(Shape::Three, &sequences);
}

#[test]
fn higher_version_of_a_c_daemon_loses_to_a_majority_that_has_lost_power() {
    let events = "c-idle 2, boot 1, work 1, power-loss 1, boot 2, boot 1";
    keeps_the_guarantees(Shape::Unequal, &[events]);
    let events = "c-idle 3, boot 1, boot 2, work 1, power-loss 1, power-loss 2, boot 3, boot 1";
    keeps_the_guarantees(Shape::Three, &[events]);
}

/// n1 gets a change of n2, but not the note that follows it.
#[test]
fn last_change_of_the_only_other_member_makes_no_conflict() {
    let events = |steps| format!("stall 1, work 2 after {steps}, cut 1, heal, resume 1");
    let sequences = Vec::from_iter((25..45).map(events));
    let sequences = Vec::from_iter(sequences.iter().map(String::as_str));
    keeps_the_guarantees(Shape::QDevice, &sequences);
}

#[test]
fn running_guest_gets_no_firewall_of_another_with_its_vmid() {
    keeps_the_guarantees(
        Shape::TwoNode,
        &["cut 1, work 1, idle 1, work 2, run 2, heal"],
    );
}

#[test]
fn node_with_most_votes_overrules_no_running_guest() {
    keeps_the_guarantees(
        Shape::Unequal,
        &["shutdown 2, work 1, alone 2, run 2, idle 2, cut 2, boot 1, heal"],
    );
}

#[test]
fn ha_gets_the_state_of_one_side() {
    let sequences = [
        "ha, shutdown 1, work 2, alone 1, work 1, idle 1, outage, boot 1, boot 2",
        "ha, shutdown 1, work 2, idle 2, alone 1, work 1, boot 2",
        "ha, shutdown 1, work 2, alone 1, run 1, boot 2",
    ];
    keeps_the_guarantees(Shape::QDevice, &sequences);
}

#[test]
fn status_on_c_daemons_deletes_no_guest() {
    keeps_the_guarantees(
        Shape::Three,
        &["c-without 3, c-idle 3, boot 1, boot 2, idle 1, boot 3"],
    );
}

#[test]
fn node_recovers_next_to_one_that_only_votes() {
    let events = "stop 2, wipe 2, work 1, cut 2, force 2, work 2, idle 2, heal";
    keeps_the_guarantees(Shape::Voter, &[events]);
}

#[test]
fn short_extended_sequences_keep_the_guarantees() {
    for shape in [Shape::TwoNode, Shape::QDevice, Shape::Three] {
        assert!(search(shape, true, "", 3, false) > 300);
    }
}

#[test]
fn scripts_have_calls_and_end_with_all_nodes_writable() {
    let (cluster, none) = (Cluster::new(Shape::Three).unwrap(), Sequence::default());
    let script = |seed| random_script(cluster.clone(), &none, 7, seed).unwrap();
    let scripts = Vec::from_iter((1..=10).map(script));
    assert!(
        scripts
            .iter()
            .any(|it| it.contains("ha/manager_status = ok"))
    );
    for script in scripts {
        let sights = script.lines().rev().filter(|line| line.starts_with("see "));
        let writable = sights.take(3).filter(|it| it.contains(" writable "));
        assert_eq!(writable.count(), 3, "{script}");
    }
}

#[test]
fn scripts_spell_out_the_extended_events() {
    let cluster = Cluster::new(Shape::Three).unwrap().extended();
    let first = "run 1, status 1, restore 2, stop 3, wipe 3, work 2, alone 1";
    let script = random_script(cluster, &first.parse().unwrap(), 0, 1).unwrap();
    let is_event = |line: &&str| !["#", "c", "see"].iter().any(|it| line.starts_with(it));
    assert_eq!(
        Vec::from_iter(script.lines().filter(is_event)).join(", "),
        "image 1, image 2, image 3, run 1 100, run 1 101, \
         power-loss 2, restore 2, boot 2, stop 3, wipe 3, start 3, halt 1 100, halt 1 101, \
         &shutdown 1, &shutdown 2, &shutdown 3, boot 1, force 1, boot 2, boot 3"
    );
}
