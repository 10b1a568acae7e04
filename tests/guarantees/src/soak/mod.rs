//! Clusters of three nodes under load and random faults, for as long as wanted.
//!
//! A run consists of rounds: the writers work, one or two nodes fail and return, and all are in sync
//! again. Then the writers rest, and everything is compared.
//!
//! | module | owns |
//! |---|---|
//! | `faults` | the sequence of faults, determined by the seed |
//! | `hosts` | hosts with small disks and clocks of their own |
//! | `locks` | clients that compete for a lock |
//! | `memory` | memory of the daemons over time |
//! | `report` | the result of a cluster |
//!
//! Within a minute after a fault, the nodes must have equal trees and databases with every
//! acknowledged change; only in a mixed cluster may an isolated node lose its last changes. No
//! daemon may log an internal error or grow in memory.

mod faults;
mod hosts;
mod locks;
mod memory;
mod report;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use faults::{Faults, Sequence};
use hosts::Hosts;
pub use hosts::{faketime, own_mounts};
use lab::in_time;
use lab::wait::{now, rest};
use lab::writers::Writers;
use locks::Locks;
use memory::Memory;
pub use report::Report;

/// Numbers of the nodes.
const NODES: [usize; 3] = [1, 2, 3];
/// Its daemons run from the beginning to the end, so their memory shows leaks.
const KEPT: usize = 3;
/// Maximum time of a round. Usually, something else times out before.
const ROUND: Duration = Duration::from_secs(300);
/// Pause of a writer between two changes.
const PAUSE: Duration = Duration::from_millis(200);

/// Parameters of one cluster.
#[derive(Clone, Debug)]
pub struct Plan {
    /// What the cluster consists of.
    pub name: &'static str,
    /// Messaging daemons, as in [`Settings::messaging`](lab::corosync::Settings::messaging).
    pub messaging: &'static str,
    /// Another implementation of pmxcfs, and the nodes that run it.
    pub peer: Option<(PathBuf, usize)>,
    /// Determines the sequence of faults.
    pub seed: u64,
    /// No fault begins later than this.
    pub time: Duration,
}

impl Plan {
    fn is_peer(&self, node: usize) -> bool {
        self.peer.as_ref().is_some_and(|(_, peer)| *peer == node)
    }
}

/// Runs a cluster. If something is wrong, it stops there, and the report names a directory with
/// logs and databases.
pub fn run(plan: &Plan, log: impl Fn(&str)) -> Report {
    let mut report = Report::new(plan.name);
    let result = Hosts::start(plan).and_then(|mut hosts| {
        let result = rounds(plan, &mut hosts, &mut report, &log);
        if let Err(error) = &result {
            report.logs = Some(hosts.keep_logs(&format!("{error:#}"))?);
        }
        result
    });
    report.error = result.err().map(|error| format!("{error:#}"));
    if report.error.is_some() {
        log(&report.to_string());
    }
    report
}

fn rounds(plan: &Plan, hosts: &mut Hosts, report: &mut Report, log: impl Fn(&str)) -> Result<()> {
    let peers: Vec<_> = NODES.into_iter().filter(|id| plan.is_peer(*id)).collect();
    let mut writers = Writers::new(hosts.roots())?
        .with_peers(&peers)
        .with_rests(PAUSE);
    let locks = Locks::new(hosts, peers.is_empty())?;
    let mut memory = Memory::default();
    let start = now();
    // Two faults at once would mostly find known defects of the other implementation.
    let allows = |kind, node| hosts::allows(plan, kind, node);
    for faults in Sequence::new(plan.seed, peers.is_empty(), allows) {
        if start.elapsed() >= plan.time {
            break;
        }
        let programs = NODES.map(|id| hosts.cluster.lab.host(id).programs());
        let took = in_time(ROUND, &programs, || {
            round(plan, hosts, &mut writers, &locks, &faults)
        })
        .with_context(|| format!("{:.0} s: {faults}", start.elapsed().as_secs_f64()))?;
        report.add(&faults, took, writers.acknowledged());
        memory.sample(start.elapsed(), &hosts.own_programs())?;
        log(&format!(
            "{}, {:.0} s: {faults}; in sync after {:.1} s",
            plan.name,
            start.elapsed().as_secs_f64(),
            took.as_secs_f64()
        ));
    }
    report.memory = memory.growth(start.elapsed());
    let grown = report.memory.iter().find(|it| it.is_leak());
    ensure!(grown.is_none(), "memory grows: {grown:?}");
    Ok(())
}

/// Causes faults under load, compares everything afterwards, and returns how long it took until
/// the nodes were in sync.
fn round(
    plan: &Plan,
    hosts: &mut Hosts,
    writers: &mut Writers,
    locks: &Locks,
    faults: &Faults,
) -> Result<Duration> {
    // Only the old protocol loses the last changes of an isolated node.
    let isolated = match plan.peer {
        Some(_) => faults.isolated(),
        None => Vec::new(),
    };
    writers.set_loses_last(&isolated);
    let mut in_sync = Ok(Duration::ZERO);
    let roots = hosts.roots();
    let locked = locks.during(&roots, &isolated, || {
        writers.during(|_| {
            rest(faults.after);
            in_sync = faults.cause(hosts).and_then(|ended| {
                hosts.cluster.await_in_sync()?;
                Ok(ended.elapsed())
            });
        })
    });
    // The cause comes before what follows from it.
    let took = in_sync?;
    locked?;
    hosts.cluster.check_running()?;
    let roots = hosts.roots();
    for (id, root) in &roots {
        writers.move_to(*id, root);
    }
    locks.release(&roots)?;
    hosts.cluster.await_equal()?;
    writers.check(&hosts.cluster.roots())?;
    hosts.check_logs(&faults.all)?;
    Ok(took)
}
