//! A cluster that goes through rounds, and the record of its violations.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::Result;
use nix::errno::Errno;

use super::call::{Answer, Call, Object};
use super::faults::Fault;
use super::nodes::Nodes;
use super::plan::Plan;
use super::report::Report;
use super::{judge, round};
use lab::{Host, in_time_by_steps};

/// Maximum time of a round, or of one of its `Nodes::steps`. Usually, something else times out before.
const ROUND: Duration = Duration::from_secs(300);

/// A cluster and its results so far.
pub(super) struct Run<'a> {
    pub(super) plan: &'a Plan,
    pub(super) nodes: Nodes,
    pub(super) report: Report,
    log: &'a (dyn Fn(&str) + Sync),
    pub(super) round: u32,
    /// What was done in this round.
    journal: Vec<String>,
    /// Whether it keeps the evidence of violations.
    keeps_evidence: bool,
}

impl<'a> Run<'a> {
    pub(super) fn start(plan: &'a Plan, log: &'a (dyn Fn(&str) + Sync)) -> Result<Self> {
        Ok(Self {
            plan,
            nodes: Nodes::start(plan)?,
            report: Report::default(),
            log,
            round: 0,
            journal: Vec::new(),
            keeps_evidence: true,
        })
    }

    /// For a daemon that is not under test.
    pub(super) fn keeping_nothing(self) -> Self {
        Self {
            keeps_evidence: false,
            ..self
        }
    }

    /// Whether the cluster continues with that many of the faults that are left.
    pub(super) fn takes(&self, count: usize, left: &AtomicI64) -> Result<bool> {
        let is_wanted = self.plan.keeps_going || self.report.failures.is_empty();
        Ok(is_wanted && left.fetch_sub(count.try_into()?, Ordering::Relaxed) > 0)
    }

    pub(super) fn count(&mut self, outcome: &str, calls: usize) {
        *self.report.calls.entry(outcome.to_owned()).or_default() += calls as u64;
    }

    pub(super) fn count_round(&mut self, what: &str) {
        *self.report.rounds.entry(what.to_owned()).or_default() += 1;
    }

    /// Logs something about this round.
    pub(super) fn say(&self, text: &str) {
        (self.log)(&format!("{}: {text}", self.name()));
    }

    /// Does a round in which clients work under these faults.
    pub(super) fn faults(&mut self, faults: &[Fault]) -> Result<Option<round::Outcome>> {
        let (plan, number) = (self.plan, self.round);
        let title = Vec::from_iter(faults.iter().map(ToString::to_string)).join(", then ");
        let round =
            |nodes: &mut _, journal: &mut _| round::run(plan, nodes, number, faults, journal);
        self.round(&names(faults), &title, round)
    }

    /// Does a round with faults of these names. If the cluster does not get through it, that is a
    /// violation, and the result is `None`.
    pub(super) fn round<T>(
        &mut self,
        faults: &[&'static str],
        title: &str,
        work: impl FnOnce(&mut Nodes, &mut Vec<String>) -> Result<T>,
    ) -> Result<Option<T>> {
        self.say(title);
        for name in faults {
            *self.report.faults.entry(name).or_default() += 1;
        }
        self.journal.clear();
        let hosts = self.nodes.cluster.lab.hosts();
        let programs: Vec<_> = hosts.iter().map(Host::programs).collect();
        let steps = Arc::clone(&self.nodes.steps);
        let work = || work(&mut self.nodes, &mut self.journal);
        let result = in_time_by_steps(ROUND, &programs, &steps, work);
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

    /// Returns what is violated.
    pub(super) fn judge(&mut self, history: &judge::History) -> Result<Vec<(judge::Kind, Object)>> {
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
        let violations = history.judge();
        for violation in &violations {
            let kind = format!("{}: {:?}", violation.kind, violation.object);
            self.fail(&kind, || violation.proof(history.nodes), &history.calls)?;
        }
        Ok(violations
            .iter()
            .map(|found| (found.kind, found.object))
            .collect())
    }

    pub(super) fn judge_waits(&mut self, faults: &[Fault], outcome: &round::Outcome) -> Result<()> {
        let faults = &names(faults)[..];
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
    pub(super) fn fail(
        &mut self,
        kind: &str,
        proof: impl FnOnce() -> String,
        calls: &[Call],
    ) -> Result<()> {
        let count = self.report.violations.entry(kind.to_owned()).or_default();
        *count += 1;
        if *count > 1 || !self.keeps_evidence {
            self.say(&format!("FAILED again: {kind}"));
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

fn names(faults: &[Fault]) -> Vec<&'static str> {
    faults.iter().map(|fault| fault.kind.name()).collect()
}
