//! What users get from a cluster in a round of graded faults, and where that is worse than with another daemon.
//!
//! It is a violation if ours has more double grants, lost changes or errors. It is also one if a
//! node goes without a save for longer, or the cluster takes longer to get in sync, by more than
//! 2 s of noise and the waits that the guarantees need. The report counts the rounds that use those
//! waits.
//!
//! The comparison has three limits:
//!
//! - If a node's daemon runs only part of the time and has to wait for others, only its running
//!   time counts. At the worst grades, that excuses any wait of that node within a round.
//! - Times can be compared only while the machine has CPU time to spare. Two cores are enough for
//!   about five pairs of clusters.
//! - On a slow link, Corosync often never recovers from a burst of the C daemon. Such a round ends
//!   after five minutes, and only ours is judged.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use libc::ENOENT;
use nix::errno::Errno;
use serde::{Deserialize, Serialize};

use super::call::{Answer, Call, Object, Span};
use super::faults::{Fault, Graded, Kind};
use super::graded::LARGE_FILE_BYTES;
use super::judge::History;
use super::waits::BOUND;
use lab::{Stutter, shape::Shape};

/// Two runs of one daemon differ by up to this much on a busy machine.
const NOISE: Duration = Duration::from_secs(2);
/// Members sync a new term twice before they commit in it: their promise, then the term.
const SYNCS_OF_A_TERM: u32 = 2;
/// A save creates a file, writes it and renames it.
const CHANGES_OF_A_SAVE: u32 = 3;
/// Without its cache, the kernel asks about each component of the three paths of a save, and then for its changes.
const REQUESTS_OF_A_SAVE: u32 = 24;
/// A read barrier waits for the one before it, for its own probe, and until what came before that is committed.
const ROUND_TRIPS_OF_A_BARRIER: u32 = 3;
/// A daemon that runs for no longer than this may never see a batch return, and sends so many bytes in each run.
const UNMEASURED_RUNS_MS: u64 = 100;
const UNMEASURED_BATCH: u32 = 24 << 10;

/// An attempt to replace a file that no other client uses, without `fsync`, as the services of Proxmox VE do.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Save {
    pub(super) node: usize,
    pub(super) time: Span,
    pub(super) errno: Option<i32>,
}

/// The figures of a round.
#[derive(Debug, Default)]
pub(super) struct Figures {
    /// Locks, names and VMIDs that were granted twice, or whose grant was lost.
    pub(super) double_grants: usize,
    /// Files that have lost an acknowledged change.
    pub(super) lost_changes: usize,
    /// The changes that have failed, a line for each.
    pub(super) errors: Vec<String>,
    /// The longest time without a successful save, by node.
    pub(super) gaps: BTreeMap<usize, Duration>,
    /// From the end of the faults until all nodes were in sync.
    pub(super) to_sync: Duration,
    /// The nodes that had to ask the others before each read.
    pub(super) without_lease: Vec<usize>,
}

/// How a time compares with that of the other daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    NoWorse,
    /// It is longer, by no more than the guarantees need.
    Waits,
    Worse,
}

impl Figures {
    /// All but the counts that need the checker.
    pub(super) fn of(history: &History, saves: &[Save]) -> Self {
        let saved = |node| {
            let own = saves.iter().filter(move |save| save.node == node);
            own.filter(|save| save.errno.is_none())
                .map(|save| *save.time.end())
        };
        // No daemon can help errors from its end until it has joined again.
        let outages = Vec::from_iter(history.down.iter().map(|down| {
            let back = saved(down.node).filter(|at| at > down.span.end()).min();
            (
                down.node,
                *down.span.start()..=back.unwrap_or(Duration::MAX),
            )
        }));
        let counts = |node, time: Span| {
            let overlaps = |out: &Span| time.start() <= out.end() && out.start() <= time.end();
            !outages.iter().any(|(of, out)| *of == node && overlaps(out))
        };
        let has_failed = |call: &&Call| match call.answer {
            // The call has lost a race.
            Answer::Failed(ENOENT) => false,
            Answer::Failed(_) | Answer::Unknown(_) => call.request.is_change(),
            _ => false,
        };
        let calls = history.calls.iter().filter(has_failed);
        let calls = calls.filter(|call| counts(call.node, call.begun..=call.ended));
        let failed_saves = saves.iter().filter_map(|save| {
            let errno = save
                .errno
                .filter(|_| counts(save.node, save.time.clone()))?;
            let (begun, took) = (*save.time.start(), *save.time.end() - *save.time.start());
            let (begun, took, errno) = (
                begun.as_secs_f64(),
                took.as_secs_f64(),
                Errno::from_raw(errno),
            );
            Some(format!(
                "{begun:.4} +{took:.4} n{} save: {errno:?}",
                save.node
            ))
        });
        let begun = saves.iter().map(|save| *save.time.start()).min();
        let gap = |node| {
            let mut times = Vec::from_iter(saved(node).chain(begun).chain([history.whole]));
            times.sort();
            let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
            (node, gaps.max().unwrap_or_default())
        };
        Self {
            errors: failed_saves.chain(calls.map(Call::to_string)).collect(),
            gaps: (1..=history.nodes as usize).map(gap).collect(),
            to_sync: history.whole.saturating_sub(history.healed),
            ..Self::default()
        }
    }

    /// Notes that the acknowledged changes of an object do not add up.
    pub(super) fn count_loss(&mut self, object: Object) {
        match object.is_file() {
            true => self.lost_changes += 1,
            false => self.double_grants += 1,
        }
    }

    /// Compares each figure with that of the other daemon under the same faults.
    pub(super) fn compare(
        &self,
        other: &Self,
        shape: Shape,
        faults: &[Fault],
    ) -> [(&'static str, Verdict); 5] {
        let needed = |node: Option<usize>| {
            let lacks_lease = node.is_some_and(|node| self.without_lease.contains(&node));
            needed_wait(shape, faults, node)
                + barriers_of_a_save(faults) * u32::from(lacks_lease)
                + node.map_or(Duration::ZERO, |node| {
                    unmeasured_transfer(shape, faults, node)
                })
        };
        let count = |own: usize, other| match own > other {
            true => Verdict::Worse,
            false => Verdict::NoWorse,
        };
        let time = |own: Duration, other, needed| match own.saturating_sub(other + NOISE) {
            Duration::ZERO => Verdict::NoWorse,
            longer if longer <= needed => Verdict::Waits,
            _ => Verdict::Worse,
        };
        let gaps = self.gaps.iter().zip(other.gaps.values());
        // If the majority needs a node that is receiving the tree, all wait as long as that node does with any daemon.
        let is_joining = |fault: &&Fault| fault.kind == Kind::Graded(Graded::BlankJoiner);
        let joiner = faults.iter().find(is_joining);
        let joiner = joiner.filter(|_| shape.running() == shape.majority());
        let transfer = joiner.map_or(Duration::ZERO, |fault| other.gaps[&fault.nodes[0]]);
        let gaps = gaps.map(|((node, own), other)| {
            let needed = needed(Some(*node)) + transfer.saturating_sub(*other);
            time(*own, *other, needed)
        });
        let to_sync = time(self.to_sync, other.to_sync, needed(None));
        [
            (
                "double grants",
                count(self.double_grants, other.double_grants),
            ),
            ("lost changes", count(self.lost_changes, other.lost_changes)),
            ("errors", count(self.errors.len(), other.errors.len())),
            (
                "time without a save",
                gaps.max().unwrap_or(Verdict::NoWorse),
            ),
            ("time to get in sync", to_sync),
        ]
    }
}

/// How long the guarantees may delay the saves of a node under these faults, or else the end of the round. This is the
/// table "Waits that the guarantees need" of the manual.
fn needed_wait(shape: Shape, faults: &[Fault], node: Option<usize>) -> Duration {
    let (mut sync_time, mut syncs, mut runs) = (Duration::ZERO, 0, None);
    let (mut stuttering, mut missing) = (BTreeSet::<usize>::new(), BTreeSet::new());
    let mut has_slow_ring = false;
    for fault in faults {
        let Kind::Graded(graded) = fault.kind else {
            continue;
        };
        match graded {
            Graded::SlowDisk(time) => sync_time = sync_time.max(Duration::from_millis(time)),
            Graded::SlowCpu(time) => {
                stuttering.extend(&fault.nodes);
                if node.is_some_and(|node| fault.nodes.contains(&node)) {
                    runs = Some(Duration::from_millis(time));
                }
            }
            Graded::SlowLink(_) | Graded::FarLink(_) => has_slow_ring = true,
            Graded::PausesInTurn(_) | Graded::PausesOverlap(_) => missing.extend(&fault.nodes),
            event if event.ends_daemon() => {
                missing.extend(&fault.nodes);
                syncs = SYNCS_OF_A_TERM;
            }
            _ => {}
        }
    }
    let prompt = shape.running() - stuttering.union(&missing).count();
    if prompt < shape.majority() && !missing.is_empty() {
        // A degraded session is recorded on disk, behind the sync that may be under way.
        syncs = SYNCS_OF_A_TERM;
    }
    let needs_stutterer = !stuttering.is_empty() && prompt < shape.majority() && node.is_some();
    let wait =
        BOUND + sync_time * syncs + Stutter::PAUSE * CHANGES_OF_A_SAVE * u32::from(needs_stutterer);
    // A daemon that has to wait for others counts only the time in which it runs.
    match runs.filter(|_| needs_stutterer || has_slow_ring || !missing.is_empty()) {
        Some(runs) => wait.mul_f64(1.0 + Stutter::PAUSE.div_duration_f64(runs)),
        None => wait,
    }
}

/// How long a node may wait for a tree whose sender stutters, and never runs long enough to measure a slow ring. A holder of the
/// tree that keeps up sends it instead.
fn unmeasured_transfer(shape: Shape, faults: &[Fault], node: usize) -> Duration {
    let (mut bytes, mut waits, mut cycle, mut has_slow_ring) = (0, false, Duration::ZERO, false);
    let mut prompt_holders = BTreeSet::from_iter(1..=shape.running());
    for fault in faults {
        if let Kind::Graded(Graded::BlankJoiner | Graded::SlowCpu(_)) = fault.kind {
            prompt_holders.retain(|id| !fault.nodes.contains(id));
        }
        match fault.kind {
            Kind::Graded(Graded::LargeFiles(count)) => bytes = count * LARGE_FILE_BYTES,
            Kind::Graded(Graded::BlankJoiner) => {
                waits = fault.nodes == [node] || shape.running() == shape.majority();
            }
            Kind::Graded(Graded::SlowCpu(runs)) if runs <= UNMEASURED_RUNS_MS => {
                cycle = Stutter::PAUSE + Duration::from_millis(runs);
            }
            Kind::Graded(Graded::SlowLink(_) | Graded::FarLink(_)) => has_slow_ring = true,
            _ => {}
        }
    }
    cycle
        * (bytes / UNMEASURED_BATCH)
        * u32::from(waits && has_slow_ring && prompt_holders.is_empty())
}

/// How long a save may wait for read barriers on a node without its lease. The token passes all far nodes.
fn barriers_of_a_save(faults: &[Fault]) -> Duration {
    let distance = |fault: &Fault| match fault.kind {
        Kind::Graded(Graded::FarLink(time)) => time * fault.nodes.len() as u64,
        _ => 0,
    };
    let round_trip = Duration::from_millis(faults.iter().map(distance).sum());
    round_trip * ROUND_TRIPS_OF_A_BARRIER * REQUESTS_OF_A_SAVE
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (grants, lost, errors) = (self.double_grants, self.lost_changes, self.errors.len());
        write!(
            f,
            "{grants} double grants, {lost} lost, {errors} errors; no save for"
        )?;
        for (node, gap) in &self.gaps {
            write!(f, " n{node} {:.1}", gap.as_secs_f64())?;
        }
        write!(f, " s; in sync after {:.1} s", self.to_sync.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::Down;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// The figures of a node whose daemon is down from 10 to 12 s, and whose saves at these times succeed or fail.
    fn figures(saves: &[(u64, bool)]) -> Figures {
        let (node, span, dead) = (1, at(10)..=at(12), at(11));
        let history = History {
            nodes: 1,
            down: vec![Down { node, span, dead }],
            healed: at(20),
            whole: at(21),
            ..History::default()
        };
        let save = |&(time, succeeds): &(u64, bool)| Save {
            node,
            time: at(time)..=at(time),
            errno: (!succeeds).then_some(libc::EIO),
        };
        Figures::of(&history, &Vec::from_iter(saves.iter().map(save)))
    }

    #[test]
    fn errors_count_unless_the_daemon_is_on_its_way_back() {
        let found = figures(&[
            (8, false),
            (9, true),
            (11, false),
            (14, false),
            (15, true),
            (16, false),
        ]);
        assert_eq!((found.errors.len(), found.gaps[&1]), (2, at(6)));
    }

    #[test]
    fn longer_gap_is_worse_beyond_what_the_guarantees_need() {
        let other = figures(&[(9, true), (13, true), (17, true)]);
        let verdict =
            |back| figures(&[(9, true), (back, true)]).compare(&other, Shape::Whole(3), &[])[3].1;
        let expected = [Verdict::NoWorse, Verdict::Waits, Verdict::Worse];
        assert_eq!([15, 20, 21].map(verdict), expected);
    }

    #[test]
    fn far_link_excuses_a_wait_only_on_a_node_without_its_lease() {
        let far = [Fault {
            kind: Kind::Graded(Graded::FarLink(100)),
            nodes: vec![2],
            lasts: Duration::ZERO,
            outlasts_failover: false,
        }];
        let other = figures(&[(9, true), (13, true), (17, true)]);
        let verdict = |node| {
            let mut own = figures(&[(9, true), (21, true)]);
            own.without_lease = vec![node];
            own.compare(&other, Shape::Whole(3), &far)[3].1
        };
        assert_eq!([1, 2].map(verdict), [Verdict::Waits, Verdict::Worse]);
    }

    #[test]
    fn blank_joiner_excuses_a_wait_only_if_the_majority_needs_it() {
        let joiner = [Fault {
            kind: Kind::Graded(Graded::BlankJoiner),
            nodes: vec![2],
            lasts: Duration::ZERO,
            outlasts_failover: false,
        }];
        let with_gaps = |first| Figures {
            gaps: [(1, at(first)), (2, at(10))].into(),
            ..Figures::default()
        };
        let verdict =
            |(nodes, gap)| with_gaps(gap).compare(&with_gaps(1), Shape::Whole(nodes), &joiner)[3].1;
        let expected = [Verdict::Waits, Verdict::Worse, Verdict::Worse];
        assert_eq!([(2, 17), (2, 18), (3, 17)].map(verdict), expected);
    }

    #[test]
    fn sender_that_stutters_excuses_a_wait_for_the_tree_on_a_slow_ring() {
        let fault = |(graded, node)| Fault {
            kind: Kind::Graded(graded),
            nodes: vec![node],
            lasts: Duration::ZERO,
            outlasts_failover: false,
        };
        let faults = [
            (Graded::SlowLink(2000), 1),
            (Graded::SlowCpu(20), 2),
            (Graded::LargeFiles(1), 2),
            (Graded::BlankJoiner, 1),
        ]
        .map(fault);
        let wait = |(first, nodes): (usize, _)| {
            unmeasured_transfer(Shape::Whole(nodes), &faults[first..], 1).as_secs()
        };
        assert_eq!([(0, 2), (0, 3), (1, 2)].map(wait), [50, 0, 0]);
    }

    #[test]
    fn node_that_stutters_excuses_a_wait_only_if_the_majority_needs_it() {
        let stutter = [Fault {
            kind: Kind::Graded(Graded::SlowCpu(500)),
            nodes: vec![1],
            lasts: Duration::ZERO,
            outlasts_failover: false,
        }];
        let wait = |(nodes, node)| needed_wait(Shape::Whole(nodes), &stutter, Some(node)).as_secs();
        assert_eq!([(3, 2), (3, 1), (2, 2), (2, 1)].map(wait), [5, 5, 12, 75]);
    }
}
