//! Examples for each rule of the schedule.

use super::*;

fn digest(text: &str) -> Digest {
    Digest::new(text)
}

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Without `failed_on`, a turn on the files `b` is unfinished.
fn last(node: &str, is_connected: bool, failed_on: Option<&str>) -> Last {
    Last {
        node: node.to_owned(),
        presence: if is_connected {
            Presence::Connected
        } else {
            Presence::Away
        },
        files: digest(failed_on.unwrap_or("b")),
        has_failed: failed_on.is_some(),
    }
}

/// The step when files that were saved at `time` have paused.
fn saved(schedule: &mut Schedule, files: &str, last: Option<&Last>, time: u64) -> Step {
    assert_eq!(
        schedule.next(&digest(files), last, at(time)),
        Step::Pause(PAUSE)
    );
    schedule.next(&digest(files), last, at(time) + PAUSE)
}

/// A node whose service runs with the files `a`.
fn serving(node: &str) -> Schedule {
    let mut schedule = Schedule::new(node, None);
    assert_eq!(saved(&mut schedule, "a", None, 0), Step::Turn);
    schedule.end(End::Done, &digest("a"));
    assert_eq!(schedule.next(&digest("a"), None, at(5)), Step::Rest);
    schedule
}

#[test]
fn saves_in_a_row_make_one_turn() {
    let mut schedule = serving("n1");
    for time in 10..17 {
        let step = schedule.next(&digest(&time.to_string()), None, at(time));
        assert_eq!(step, Step::Pause(PAUSE));
    }
    assert_eq!(
        schedule.next(&digest("16"), None, at(17)),
        Step::Pause(at(1))
    );
    assert_eq!(schedule.next(&digest("16"), None, at(18)), Step::Turn);
    schedule.end(End::Done, &digest("16"));
    assert_eq!(schedule.next(&digest("16"), None, at(19)), Step::Rest);
}

#[test]
fn passing_file_makes_no_turn() {
    let mut schedule = serving("n1");
    schedule.next(&digest("a and a temporary file"), None, at(10));
    assert_eq!(saved(&mut schedule, "a", None, 11), Step::Rest);
}

#[test]
fn failure_halts_all_nodes() {
    for is_connected in [true, false] {
        let failed = last("n1", is_connected, Some("b"));
        for mut schedule in [serving("n1"), serving("n2"), Schedule::new("n2", None)] {
            assert_eq!(saved(&mut schedule, "b", Some(&failed), 10), Step::Halt);
            assert_eq!(
                schedule.next(&digest("b"), Some(&failed), at(9999)),
                Step::Halt
            );
        }
    }
}

#[test]
fn own_failure_is_repeated_once_on_request() {
    let (mut schedule, failed) = (Schedule::new("n1", None), last("n1", true, Some("b")));
    assert_eq!(saved(&mut schedule, "b", Some(&failed), 0), Step::Halt);
    schedule.begin_anew();
    assert_eq!(
        schedule.next(&digest("b"), Some(&failed), at(3)),
        Step::Turn
    );
    schedule.end(End::Failed, &digest("b"));
    assert_eq!(
        schedule.next(&digest("b"), Some(&failed), at(9)),
        Step::Halt
    );
    assert_eq!(schedule.next(&digest("b"), None, at(10)), Step::Turn);
}

#[test]
fn next_attempt_begins_on_last_node() {
    for failed_on in [Some("b"), None] {
        let step = |node, is_connected| {
            let last = last("n1", is_connected, failed_on);
            saved(&mut serving(node), "c", Some(&last), 10)
        };
        assert_eq!(step("n1", true), Step::Turn);
        assert_eq!(step("n2", true), Step::Yield);
        assert_eq!(step("n2", false), Step::Turn);
    }
}

#[test]
fn patience_ends_and_restarts_with_each_save() {
    let (mut schedule, failed) = (serving("n2"), last("n1", true, Some("b")));
    assert_eq!(saved(&mut schedule, "c", Some(&failed), 10), Step::Yield);
    assert_eq!(
        schedule.next(&digest("c"), Some(&failed), at(131)),
        Step::Yield
    );
    assert_eq!(
        schedule.next(&digest("c"), Some(&failed), at(132)),
        Step::Turn
    );
    assert_eq!(saved(&mut schedule, "d", Some(&failed), 140), Step::Yield);
}

#[test]
fn undone_change_is_rolled_out() {
    let (mut schedule, failed) = (serving("n2"), last("n1", true, Some("b")));
    assert_eq!(saved(&mut schedule, "b", Some(&failed), 10), Step::Halt);
    assert_eq!(saved(&mut schedule, "a", Some(&failed), 20), Step::Yield);
    assert_eq!(schedule.next(&digest("a"), None, at(25)), Step::Turn);
}

#[test]
fn change_during_turn_makes_another() {
    let mut schedule = serving("n1");
    assert_eq!(saved(&mut schedule, "b", None, 10), Step::Turn);
    schedule.end(End::Done, &digest("c"));
    assert_eq!(schedule.next(&digest("b"), None, at(20)), Step::Turn);
}

#[test]
fn served_node_ignores_turns_of_others() {
    let begun = last("n1", true, None);
    assert_eq!(
        serving("n2").next(&digest("a"), Some(&begun), at(9)),
        Step::Rest
    );
}

#[test]
fn nobody_follows_an_unfinished_turn() {
    for is_connected in [true, false] {
        let (mut schedule, begun) = (serving("n2"), last("n1", is_connected, None));
        assert_eq!(saved(&mut schedule, "b", Some(&begun), 10), Step::Yield);
        assert_eq!(
            schedule.next(&digest("b"), Some(&begun), at(9999)),
            Step::Yield
        );
    }
}

#[test]
fn removed_node_stops_nothing() {
    for failed_on in [Some("b"), None] {
        let mut removed = last("n1", false, failed_on);
        removed.presence = Presence::Removed;
        assert_eq!(
            saved(&mut serving("n2"), "b", Some(&removed), 10),
            Step::Turn
        );
    }
}

#[test]
fn current_copy_takes_no_turn_at_boot() {
    let mut schedule = Schedule::new("n1", Some(digest("a")));
    assert_eq!(saved(&mut schedule, "a", None, 0), Step::Rest);
    assert_eq!(saved(&mut schedule, "b", None, 10), Step::Turn);
}
