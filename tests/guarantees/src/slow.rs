//! Runs with graded faults: slow is not gone, and no daemon may do better under the same schedule.
//!
//! A sync takes up to 10 s, a link has as little as 0.5 Mbit/s or round trips of 100 ms, or
//! `pmxcfs` runs for only 20 ms in 2.5 s.
//!
//! Calls must be linearizable, and a slow node may serve old files only while it is read-only. Time
//! is not judged, but it is a violation if:
//!
//! - a change fails, except on a node whose daemon has ended and not saved since;
//! - a change becomes a conflict;
//! - a daemon that has restarted is not in sync within two minutes, while the hardware is still
//!   slow;
//! - five minutes pass in which the round neither ends nor finishes a large file.
//!
//! A slow link can break the ring, and the report counts those rounds. Errors and conflicts are
//! then allowed, and with `two_node` the round is not judged, since both nodes had quorum.

use std::path::Path;
use std::sync::atomic::AtomicI64;

use anyhow::{Context as _, Result};

use super::faults::Fault;
use super::figures::{Figures, Verdict};
use super::graded::Schedules;
use super::judge::Kind;
use super::plan::Plan;
use super::report::Report;
use super::round::Outcome;
use super::run::Run;
use lab::shape::Shape;
use lab::threads::in_background;

/// Like [`run`](super::run()), on hardware that is slow to some degree. While the ring is whole, no change may fail
/// or become a conflict either, and a node that restarts must get in. With the daemon `other`, a second cluster goes
/// through each round at the same time, and doing worse than that one is a violation too.
///
/// # Errors
/// If the plan is invalid, or a cluster does not start.
pub fn run_graded(
    plan: &Plan,
    other: Option<&Path>,
    left: &AtomicI64,
    log: impl Fn(&str) + Sync,
) -> Result<Report> {
    let mut schedules = Schedules::new(plan)?;
    let other_plan = other.map(|daemon| Plan {
        peer: Some((daemon.to_owned(), (1..=plan.shape.running()).collect())),
        keeps_going: true,
        ..plan.clone()
    });
    let mut run = Run::start(plan, &log)?;
    let other = other_plan.as_ref().map(|plan| Run::start(plan, &|_| {}));
    let mut other = other.transpose()?.map(Run::keeping_nothing);
    loop {
        let faults = schedules.round();
        if !run.takes(faults.len(), left)? {
            return Ok(run.report);
        }
        let (own, theirs) = in_background(
            other.as_mut(),
            |other, _| figures_of_other(other, &faults),
            || run.faults(&faults),
        );
        let theirs = theirs.into_iter().next().transpose()?;
        if let Some(outcome) = own? {
            let figures = judge(&mut run, &outcome)?;
            match theirs {
                Some(theirs) => compare(&mut run, &faults, &figures, theirs, &outcome)?,
                None => run.say(&figures.to_string()),
            }
        }
        run.round += 1;
    }
}

/// `None` if its cluster does not get through the round.
fn figures_of_other(other: &mut Run<'_>, faults: &[Fault]) -> Result<Option<Figures>> {
    let outcome = other.faults(faults).context("the other daemon")?;
    other.round += 1;
    Ok(outcome.map(|outcome| {
        let mut figures = Figures::of(&outcome.history, &outcome.saves);
        let lost = outcome.history.lost().into_iter();
        lost.for_each(|object| figures.count_loss(object));
        figures
    }))
}

fn judge(run: &mut Run<'_>, outcome: &Outcome) -> Result<Figures> {
    let (history, calls) = (&outcome.history, &outcome.history.calls);
    let mut figures = Figures::of(history, &outcome.saves);
    figures.without_lease.clone_from(&outcome.without_lease);
    if outcome.has_ring_broken {
        run.say("the ring has broken");
        run.count_round("in which the ring broke");
        // Both nodes have had quorum.
        if run.plan.shape == Shape::Whole(2) {
            return Ok(figures);
        }
    }
    for (kind, object) in run.judge(history)? {
        if kind == Kind::Lost {
            figures.count_loss(object);
        }
    }
    // Another implementation makes no such promises.
    if outcome.has_ring_broken || !run.nodes.peers.is_empty() {
        return Ok(figures);
    }
    if !figures.errors.is_empty() {
        let proof = || {
            figures
                .errors
                .iter()
                .take(10)
                .map(|line| format!("  {line}\n"))
                .collect()
        };
        run.fail("slowness fails a change", proof, calls)?;
    }
    if outcome.conflicts > 0 {
        let proof = || format!("  {} files in priv/conflicts\n", outcome.conflicts);
        run.fail("slowness makes a conflict", proof, calls)?;
    }
    Ok(figures)
}

fn compare(
    run: &mut Run<'_>,
    faults: &[Fault],
    own: &Figures,
    other: Option<Figures>,
    outcome: &Outcome,
) -> Result<()> {
    run.count_round("compared");
    let Some(other) = other else {
        run.say(&format!("\n   ours: {own}\n  other: no recovery"));
        run.count_round("from which the other daemon did not recover");
        return Ok(());
    };
    let both = format!("   ours: {own}\n  other: {other}");
    run.say(&format!("\n{both}"));
    if other.double_grants + other.lost_changes > 0 {
        run.count_round("in which the other daemon lost a change or a grant");
    }
    for (figure, verdict) in own.compare(&other, run.plan.shape, faults) {
        match verdict {
            Verdict::NoWorse => {}
            Verdict::Waits => run.count_round(&format!("with a wait for a guarantee: {figure}")),
            Verdict::Worse => {
                let kind = format!("worse than the other daemon: {figure}");
                run.fail(&kind, || format!("{both}\n"), &outcome.history.calls)?;
            }
        }
    }
    Ok(())
}
