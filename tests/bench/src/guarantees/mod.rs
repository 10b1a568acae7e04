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
//! | `round` | the steps of a round |
//! | `offline` | rounds of another kind, in which a node is changed away from the cluster |
//! | `nodes` | daemons and disks |
//! | `client`, `mount` | which calls are made, and how |
//! | `call` | their record |
//! | `judge` | what is excused, and the verdict |
//! | `waits`, `stalls` | the verdict on time, and the time that does not count |
//! | `model`, `unseen`, `shrink` | what an object does; the orders that need no trial; the calls that prove a violation |

mod call;
mod client;
mod faults;
mod judge;
mod model;
mod mount;
mod nodes;
mod offline;
mod plan;
mod report;
mod round;
mod shrink;
mod stalls;
mod unseen;
mod waits;
mod zones;

use std::fs;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::errno::Errno;

use crate::lab::shape::Shape;
use crate::lab::{Host, in_time};
use crate::rng::Rng;
use call::{Answer, Call};
pub use client::{CLIENT_OPTION, run_clients};
use faults::{Deck, Sequence};
use nodes::Nodes;
pub use plan::Plan;
pub use report::Report;
pub use waits::Wait;

/// Maximum time of a round. Usually, something else times out before.
const ROUND: Duration = Duration::from_secs(240);

/// Runs rounds on a cluster as long as faults are `left`, a number that clusters share. Each round
/// and each failure is reported to `log`.
///
/// # Errors
/// If the plan is invalid, or the cluster does not start.
pub fn run(plan: &Plan, left: &AtomicI64, log: impl Fn(&str)) -> Result<Report> {
    let mut sequence = Sequence::new(plan)?;
    let mut run = Run::start(plan, &log)?;
    loop {
        let faults = sequence.round();
        if !run.takes(faults.len(), left)? {
            return Ok(run.report);
        }
        let names: Vec<_> = faults.iter().map(|it| it.kind.name()).collect();
        let (number, title) = (run.round, faults.iter().map(ToString::to_string));
        let title = title.collect::<Vec<_>>().join(", then ");
        let round =
            |nodes: &mut _, journal: &mut _| round::run(plan, nodes, number, &faults, journal);
        if let Some(outcome) = run.round(&names, &title, round)? {
            run.judge(&outcome.history)?;
            run.judge_waits(&names, &outcome)?;
        }
        run.round += 1;
    }
}

/// Like [`run`], with nodes that are changed away from the cluster. Every acknowledged change must be
/// in the final tree, be superseded by a change that saw it, or be a listed conflict.
///
/// # Errors
/// If the plan is invalid, or the cluster does not start.
pub fn run_offline(plan: &Plan, left: &AtomicI64, log: impl Fn(&str)) -> Result<Report> {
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

/// A cluster and its results so far.
struct Run<'a> {
    plan: &'a Plan,
    nodes: Nodes,
    report: Report,
    log: &'a dyn Fn(&str),
    round: u32,
    /// What was done in this round.
    journal: Vec<String>,
}

impl<'a> Run<'a> {
    fn start(plan: &'a Plan, log: &'a dyn Fn(&str)) -> Result<Self> {
        Ok(Self {
            plan,
            nodes: Nodes::start(plan)?,
            report: Report::default(),
            log,
            round: 0,
            journal: Vec::new(),
        })
    }

    /// Whether the cluster continues with that many of the faults that are left.
    fn takes(&self, count: usize, left: &AtomicI64) -> Result<bool> {
        let is_wanted = self.plan.keeps_going || self.report.failures.is_empty();
        Ok(is_wanted && left.fetch_sub(count.try_into()?, Ordering::Relaxed) > 0)
    }

    fn count(&mut self, outcome: &str, calls: usize) {
        *self.report.calls.entry(outcome.to_owned()).or_default() += calls as u64;
    }

    /// Does a round with faults of these names. If the cluster does not get through it, that is a
    /// violation, and the result is `None`.
    fn round<T>(
        &mut self,
        faults: &[&'static str],
        title: &str,
        work: impl FnOnce(&mut Nodes, &mut Vec<String>) -> Result<T>,
    ) -> Result<Option<T>> {
        (self.log)(&format!("{}: {title}", self.name()));
        for name in faults {
            *self.report.faults.entry(name).or_default() += 1;
        }
        self.journal.clear();
        let hosts = self.nodes.cluster.lab.hosts();
        let programs: Vec<_> = hosts.iter().map(Host::programs).collect();
        let work = || work(&mut self.nodes, &mut self.journal);
        let result = in_time(ROUND, &programs, work);
        if let Some(id) = std::mem::take(&mut self.nodes.survivors).first() {
            let proof = || format!("  pmxcfs on n{id} ended only after 'umount --force'\n");
            self.fail("daemon survives its kill", proof, &[])?;
        }
        match result {
            Ok(result) => Ok(Some(result)),
            Err(error) => {
                let kind = format!("no recovery from {}", faults.join(" and "));
                self.fail(&kind, || format!("{error:#}\n"), &[])?;
                if self.plan.keeps_going {
                    self.nodes = Nodes::start(self.plan)?;
                }
                Ok(None)
            }
        }
    }

    fn name(&self) -> String {
        let Plan { seed, shape, .. } = self.plan;
        format!("seed {seed}, {shape}, round {}", self.round)
    }

    fn judge(&mut self, history: &judge::History) -> Result<()> {
        for call in &history.calls {
            let name = |errno: &i32| Errno::from_raw(*errno);
            let outcome = match &call.answer {
                Answer::Done | Answer::Synced => "acknowledged changes".to_owned(),
                Answer::Unknown(0) => "ended by a power cut".to_owned(),
                Answer::Unknown(it) | Answer::Failed(it) => format!("failed with {:?}", name(it)),
                _ => "reads".to_owned(),
            };
            self.count(&outcome, 1);
        }
        for violation in history.judge() {
            let kind = format!("{}: {:?}", violation.kind, violation.object);
            self.fail(&kind, || violation.proof(history.nodes), &history.calls)?;
        }
        Ok(())
    }

    fn judge_waits(&mut self, faults: &[&'static str], outcome: &round::Outcome) -> Result<()> {
        let (expected, calls) = (&outcome.expected, &outcome.history.calls);
        let fault = match faults {
            [one] => one,
            _ => "two faults",
        };
        if let Some(wait) = expected.longest(calls) {
            self.report.add_wait(fault, wait);
        }
        // Another implementation promises no time, and a synchronization has to wait for it.
        if self.nodes.peers.is_empty() {
            for (holdup, proof) in expected.judge(calls) {
                self.fail(
                    &format!("{holdup}: {}", faults.join(" and ")),
                    || proof,
                    calls,
                )?;
            }
        }
        Ok(())
    }

    /// Counts a violation. For the first of its kind, keeps logs, databases and calls.
    fn fail(&mut self, kind: &str, proof: impl FnOnce() -> String, calls: &[Call]) -> Result<()> {
        let count = self.report.violations.entry(kind.to_owned()).or_default();
        *count += 1;
        if *count > 1 {
            (self.log)(&format!("{}: FAILED again: {kind}", self.name()));
            return Ok(());
        }
        let kept = self.nodes.keep()?;
        let text = format!(
            "{}: FAILED: {kind}\n{}what was done:\n  {}\nlogs, databases and calls: {}\n",
            self.name(),
            proof(),
            self.journal.join("\n  "),
            kept.display()
        );
        let calls: Vec<_> = calls.iter().map(Call::to_string).collect();
        fs::write(kept.join("calls.txt"), calls.join("\n"))?;
        fs::write(kept.join("error.txt"), &text)?;
        (self.log)(&text);
        self.report.failures.push(text);
        Ok(())
    }
}
