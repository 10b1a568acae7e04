//! Reloads that change addresses and links.

use sim::histories::{assert_reproducible, on_all_cores};
use sim::ring::{Counts, Options, Report, World};

const HISTORIES: u64 = 30;

fn edits(seed: u64) -> Report {
    World::new(Options::draw_for_edits(seed)).run_edits()
}

#[test]
fn no_edit_isolates_a_node() {
    let counts = on_all_cores(HISTORIES, edits, Counts::add);
    assert!(counts.edits > HISTORIES * 5, "{counts:?}");
    assert!(counts.breaks > HISTORIES, "{counts:?}");
}

#[test]
fn seed_reproduces_edits() {
    assert_reproducible(1, edits);
}
