//! Decides when this node takes its turn. It has no I/O, and is passed the time.
//!
//! Invariants:
//! * files on which a turn has failed get no other turn, unless the watch of that same node is restarted;
//! * a turn stays due until one has worked, even if the files change back: the service may have read them in between.

use std::time::Duration;

use crate::memdb::LOCK_LIFETIME_SECS;

/// How long the files must stay as they are. It is longer than the gaps between the saves of a playbook, and than the
/// second in which a further save would get the same time.
pub(super) const PAUSE: Duration = Duration::from_secs(2);

/// How long a connected node may keep the others waiting without the lock. Its watch may have been stopped.
const PATIENCE: Duration = Duration::from_secs(LOCK_LIFETIME_SECS);

/// The node whose turn was the last, if that has failed or was interrupted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Last {
    pub(super) node: String,
    pub(super) is_connected: bool,
    /// The digest of the files on which it has failed; none if it was interrupted.
    pub(super) failed_on: Option<String>,
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The service has the present files.
    Rest,
    /// The files have to stay as they are for this much longer.
    Pause(Duration),
    /// A turn has failed on the present files.
    Halt,
    /// Another node goes first.
    Yield,
    Turn,
}

/// How a turn has ended, unless it was interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The service runs with the files, or the admin has stopped it.
    Done,
    Failed,
}

#[derive(Debug)]
pub(super) struct Plan {
    node: String,
    /// The digest of the files, and since when they have it.
    seen: Option<(String, Duration)>,
    /// The last digest that has lasted for a pause.
    settled: Option<String>,
    is_due: bool,
    /// No turn has ended since the watch began.
    is_new: bool,
    /// For whom this node waits, and since when.
    waiting: Option<(Last, Duration)>,
}

impl Plan {
    pub(super) fn new(node: &str) -> Self {
        Self {
            node: node.to_owned(),
            seen: None,
            settled: None,
            is_due: true,
            is_new: true,
            waiting: None,
        }
    }

    /// Only what this returns under the lock counts; without the lock, it says whether to ask for it.
    pub(super) fn next(&mut self, files: &str, last: Option<&Last>, now: Duration) -> Step {
        self.seen.take_if(|(seen, _)| seen != files);
        let (_, since) = self.seen.get_or_insert_with(|| (files.to_owned(), now));
        let left = (*since + PAUSE).saturating_sub(now);
        if !left.is_zero() {
            return Step::Pause(left);
        }
        if self.settled.as_deref() != Some(files) {
            (self.settled, self.is_due, self.waiting) = (Some(files.to_owned()), true, None);
        }
        self.waiting.take_if(|(waited, _)| Some(&*waited) != last);
        let is_own = last.is_some_and(|last| last.node == self.node);
        match last {
            Some(last) if last.failed_on.as_deref() == Some(files) => match is_own && self.is_new {
                true => Step::Turn,
                false => Step::Halt,
            },
            _ if is_own => Step::Turn,
            _ if !self.is_due => Step::Rest,
            Some(last) if last.is_connected => {
                let (_, since) = self.waiting.get_or_insert_with(|| (last.clone(), now));
                match now < *since + PATIENCE {
                    true => Step::Yield,
                    false => Step::Turn,
                }
            }
            _ => Step::Turn,
        }
    }

    /// `files` is the digest after the turn. If it is another, nobody knows which files the service has read.
    pub(super) fn end(&mut self, end: End, files: &str) {
        self.is_new = false;
        self.is_due = end == End::Failed || self.settled.as_deref() != Some(files);
        self.waiting = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn last(node: &str, is_connected: bool, failed_on: Option<&str>) -> Last {
        Last {
            node: node.to_owned(),
            is_connected,
            failed_on: failed_on.map(str::to_owned),
        }
    }

    /// The step when files that were saved at `time` have paused.
    fn saved(plan: &mut Plan, files: &str, last: Option<&Last>, time: u64) -> Step {
        assert_eq!(plan.next(files, last, at(time)), Step::Pause(PAUSE));
        plan.next(files, last, at(time) + PAUSE)
    }

    /// A node whose service runs with the files `a`.
    fn serving(node: &str) -> Plan {
        let mut plan = Plan::new(node);
        assert_eq!(saved(&mut plan, "a", None, 0), Step::Turn);
        plan.end(End::Done, "a");
        assert_eq!(plan.next("a", None, at(5)), Step::Rest);
        plan
    }

    #[test]
    fn saves_in_a_row_make_one_turn() {
        let mut plan = serving("n1");
        for time in 10..17 {
            let step = plan.next(&time.to_string(), None, at(time));
            assert_eq!(step, Step::Pause(PAUSE));
        }
        assert_eq!(plan.next("16", None, at(17)), Step::Pause(at(1)));
        assert_eq!(plan.next("16", None, at(18)), Step::Turn);
        plan.end(End::Done, "16");
        assert_eq!(plan.next("16", None, at(19)), Step::Rest);
    }

    #[test]
    fn passing_file_makes_no_turn() {
        let mut plan = serving("n1");
        plan.next("a and a temporary file", None, at(10));
        assert_eq!(saved(&mut plan, "a", None, 11), Step::Rest);
    }

    #[test]
    fn failure_halts_all_nodes() {
        for is_connected in [true, false] {
            let failed = last("n1", is_connected, Some("b"));
            for mut plan in [serving("n1"), serving("n2"), Plan::new("n2")] {
                assert_eq!(saved(&mut plan, "b", Some(&failed), 10), Step::Halt);
                assert_eq!(plan.next("b", Some(&failed), at(9999)), Step::Halt);
            }
        }
    }

    #[test]
    fn restarted_watch_repeats_own_failure_once() {
        let (mut plan, failed) = (Plan::new("n1"), last("n1", true, Some("b")));
        assert_eq!(saved(&mut plan, "b", Some(&failed), 0), Step::Turn);
        plan.end(End::Failed, "b");
        assert_eq!(plan.next("b", Some(&failed), at(9)), Step::Halt);
        assert_eq!(plan.next("b", None, at(10)), Step::Turn);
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
        let (mut plan, failed) = (serving("n2"), last("n1", true, Some("b")));
        assert_eq!(saved(&mut plan, "c", Some(&failed), 10), Step::Yield);
        assert_eq!(plan.next("c", Some(&failed), at(131)), Step::Yield);
        assert_eq!(plan.next("c", Some(&failed), at(132)), Step::Turn);
        assert_eq!(saved(&mut plan, "d", Some(&failed), 140), Step::Yield);
    }

    #[test]
    fn undone_change_is_rolled_out() {
        let (mut plan, failed) = (serving("n2"), last("n1", true, Some("b")));
        assert_eq!(saved(&mut plan, "b", Some(&failed), 10), Step::Halt);
        assert_eq!(saved(&mut plan, "a", Some(&failed), 20), Step::Yield);
        assert_eq!(plan.next("a", None, at(25)), Step::Turn);
    }

    #[test]
    fn change_during_turn_makes_another() {
        let mut plan = serving("n1");
        assert_eq!(saved(&mut plan, "b", None, 10), Step::Turn);
        plan.end(End::Done, "c");
        assert_eq!(plan.next("b", None, at(20)), Step::Turn);
    }

    #[test]
    fn served_node_ignores_turns_of_others() {
        let begun = last("n1", true, None);
        assert_eq!(serving("n2").next("a", Some(&begun), at(9)), Step::Rest);
    }
}
