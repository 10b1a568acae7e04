//! Checks the guarantees of a cluster from outside, on real mounts, with any daemons.
//!
//! A run consists of rounds. In each, clients on all nodes work on the same few objects while
//! faults begin and end. Their calls and answers are recorded, and must be linearizable. Healthy
//! nodes must answer in time.
//!
//! | module | owns |
//! |---|---|
//! | `plan`, `report` | parameters and result |
//! | `faults` | the sequence of faults, determined by the seed |
//! | `graded` | the same for graded faults |
//! | `run`, `round` | a cluster with its violations; the steps of a round |
//! | `slow`, `figures` | runs with graded faults; their comparison with another daemon |
//! | `offline` | rounds of another kind, in which a node is changed away from the cluster |
//! | `nodes` | daemons and disks |
//! | `client`, `mount` | which calls are made, and how |
//! | `call` | their record |
//! | `judge` | what is excused, and the verdict |
//! | `waits`, `stalls` | the verdict on time, and the time that does not count |
//! | `model`, `unseen`, `shrink` | what an object does; the orders that need no trial; the calls that prove a violation |
//!
//! Two more checkers share the crate: [`replay`] plays scripts, and [`soak`] runs a cluster for hours.

mod call;
mod client;
mod faults;
mod figures;
mod graded;
mod judge;
mod model;
mod mount;
mod nodes;
mod offline;
mod plan;
pub mod replay;
mod report;
mod round;
mod run;
mod shrink;
mod slow;
pub mod soak;
mod stalls;
mod unseen;
mod waits;
mod zones;

use std::sync::atomic::AtomicI64;

use anyhow::{Result, ensure};

pub use client::{CLIENT_OPTION, run_clients};
use faults::{Deck, Sequence};
use lab::rng::Rng;
use lab::shape::Shape;
pub use plan::Plan;
pub use report::Report;
use run::Run;
pub use slow::run_graded;
pub use waits::Wait;

/// Runs rounds on a cluster as long as faults are `left`, a number that clusters share. Each round
/// and each failure is reported to `log`.
///
/// # Errors
/// If the plan is invalid, or the cluster does not start.
pub fn run(plan: &Plan, left: &AtomicI64, log: impl Fn(&str) + Sync) -> Result<Report> {
    let mut sequence = Sequence::new(plan)?;
    let mut run = Run::start(plan, &log)?;
    loop {
        let faults = sequence.round();
        if !run.takes(faults.len(), left)? {
            return Ok(run.report);
        }
        if let Some(outcome) = run.faults(&faults)? {
            run.judge(&outcome.history)?;
            run.judge_waits(&faults, &outcome)?;
        }
        run.round += 1;
    }
}

/// Like [`run()`], with nodes that are changed away from the cluster. Every acknowledged change must be
/// in the final tree, be superseded by a change that saw it, or be a listed conflict.
///
/// # Errors
/// If the plan is invalid, or the cluster does not start.
pub fn run_offline(plan: &Plan, left: &AtomicI64, log: impl Fn(&str) + Sync) -> Result<Report> {
    ensure!(
        matches!(plan.shape, Shape::Whole(_)),
        "offline changes need nodes that all run, and no QDevice"
    );
    let kinds = offline::KINDS.map(|(kind, name)| ((kind, name), name));
    let (mut deck, mut random) = (Deck::new(&kinds, &plan.only)?, Rng::new(plan.seed));
    let mut run = Run::start(plan, &log)?;
    while run.takes(1, left)? {
        let ((kind, name), away) = (
            deck.draw(&mut random),
            1 + random.index(plan.shape.running()),
        );
        let draws = (run.round, random.below(u64::MAX));
        let round =
            |nodes: &mut _, journal: &mut _| offline::run(nodes, (kind, away), draws, journal);
        if let Some(outcome) = run.round(&[name], &format!("{name} of n{away}"), round)? {
            run.count("acknowledged changes", outcome.acknowledged);
            run.count("conflicts", outcome.conflicts);
            if let Some(loss) = outcome.loss {
                run.fail(&format!("change lost after {name}"), || loss, &[])?;
            }
        }
        run.round += 1;
    }
    Ok(run.report)
}
