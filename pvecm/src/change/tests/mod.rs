//! Tests that interrupt commands at each of their steps, in a temporary directory.

mod cluster;
pub(super) mod fake;
mod node;
mod qdevice;
mod root_keys;
mod step;
mod undo;
mod unknown;

use fake::{Break, Fake};

use crate::error::CommandResult;

const WAYS: [fn(usize) -> Break; 3] = [Break::Fails, Break::Signal, Break::Killed];

/// Breaks a command at each of its points in turn, on a new node each time, and rolls back after a
/// kill. `check` gets the `state` before the command, and its result unless it was killed. Returns
/// the number of points.
fn at_each_point<S>(
    way: fn(usize) -> Break,
    make: impl Fn() -> Fake,
    state: impl Fn(&Fake) -> S,
    command: impl Fn(&Fake) -> CommandResult,
    check: impl Fn(&Fake, Break, S, Option<CommandResult>),
) -> usize {
    let mut number = 0;
    loop {
        let node = make();
        let before = state(&node);
        node.break_at(way(number));
        let ended = node.run(|| command(&node));
        if node.points.get() <= number {
            assert_eq!(ended, Some(Ok(())));
            return number;
        }
        if ended.is_none() {
            node.recover();
        }
        check(&node, way(number), before, ended);
        number += 1;
    }
}

/// A counter of this thread's reads and writes.
fn io_count(name: &str) -> usize {
    let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    let count = counts.lines().find_map(|line| line.strip_prefix(name));
    count.unwrap().trim_matches([':', ' ']).parse().unwrap()
}
