//! Nodes that were writable in turn, or lack a past, meet again. Each script in `scripts` says what has to hold.

use tests::lab::daemon::{needed_peer, needed_release};
use tests::or_skip;
use tests::replay::parse;

use crate::support::stage;

fn play(text: &str) {
    for script in parse(text).unwrap() {
        let mut stage = or_skip!(stage(script.layout, false));
        let differences = stage.play(&script.lines);
        assert_eq!(differences.first().map(ToString::to_string), None);
    }
}

#[test]
fn guest_stays_on_node_that_qdevice_lets_start_it() {
    play(include_str!("scripts/qdevice-in-turn.txt"));
}

#[test]
fn guest_and_lock_stay_on_forced_node() {
    play(include_str!("scripts/forced-in-turn.txt"));
}

#[test]
fn lost_database_does_not_help_older_files_to_win() {
    play(include_str!("scripts/lost-database.txt"));
}

#[test]
fn forced_work_on_c_daemons_survives_the_switch() {
    or_skip!(needed_peer());
    play(include_str!("scripts/past-on-c-daemons.txt"));
}

#[test]
fn work_in_turn_is_kept_next_to_last_release() {
    or_skip!(needed_release());
    play(include_str!("scripts/older-member.txt"));
}

#[test]
fn guest_stays_next_to_last_release() {
    or_skip!(needed_release());
    play(include_str!("scripts/guest-next-to-older-member.txt"));
}
