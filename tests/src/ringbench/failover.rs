//! A benchmark of the loss of a node: when the others go on without it, and for how long it still calls
//! itself quorate after that.
//!
//! Each case runs on three rings at the same time, as they only wait: one of each daemon, and a mixed
//! one whose last node runs the first daemon. The fault hits the last node. The times are those at which
//! lines appear in the logs, where both daemons use the same words.

use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow};

use super::Side;
use super::report::{Better, Metric, Report, Sheet};
use crate::corosync::{Corosync, Settings};
use crate::lab::Lab;
use crate::wait::{now, rest};

const NOT_QUORATE: &str = "within the non-primary component";
const SYNCHRONIZED: &str = "Completed service synchronization";
/// How often the logs are read.
const RESOLUTION: Duration = Duration::from_millis(10);
/// How long to wait for the consequences of a fault that ends.
const AFTERMATH: Duration = Duration::from_secs(3);

/// What happens to the last node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It is cut off from all others.
    Cut,
    /// Its daemon is killed.
    Killed,
    /// Its firewall rejects the ring's packets for this long.
    Rejects(Duration),
    /// Its daemon is paused for this long.
    Paused(Duration),
}

/// A fault in a ring with certain timers.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// Name in the report.
    pub name: &'static str,
    /// Size of the ring.
    pub nodes: usize,
    /// `token` and `token_coefficient`.
    pub timers: (u32, u32),
    /// The fault.
    pub fault: Fault,
}

/// The cases of the benchmark.
#[must_use]
pub fn cases() -> Vec<Case> {
    let (usual, seconds) = ((3000, 650), Duration::from_secs);
    let all = [
        ("cut", 3, usual, Fault::Cut),
        ("cut", 8, usual, Fault::Cut),
        ("cut, token 8 s", 3, (8000, 650), Fault::Cut),
        ("killed", 3, usual, Fault::Killed),
        (
            "reject, token 20 s",
            3,
            (20_000, 650),
            Fault::Rejects(seconds(4)),
        ),
        (
            "pause, coefficient",
            4,
            (3000, 10_000),
            Fault::Paused(seconds(6)),
        ),
    ];
    let case = |(name, nodes, timers, fault)| Case {
        name,
        nodes,
        timers,
        fault,
    };
    all.map(case).into()
}

/// The consequences of a fault, counted from just before it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Outcome {
    /// When the first node had a ring without the last one.
    pub went_on: Option<Duration>,
    /// When the last node gave up quorum.
    pub stepped_down: Option<Duration>,
    /// For how long it was watched.
    watched: Duration,
}

impl Case {
    /// Runs the case with one daemon on the last node, and another on the `others`.
    ///
    /// # Errors
    /// If the ring does not form, or the fault cannot be injected.
    pub fn run(&self, others: &Path, last: &Path) -> Result<Outcome> {
        let mut lab = Lab::new(self.nodes)?;
        let mut settings = Settings::new(self.nodes);
        settings.token = Duration::from_millis(self.timers.0.into());
        settings.token_coefficient = self.timers.1;
        settings.links = 1;
        let mut daemons = Vec::new();
        for host in lab.hosts() {
            settings.install(host)?;
            let program = if host.id() == self.nodes {
                last
            } else {
                others
            };
            daemons.push(Corosync::start_program(host, program)?);
        }
        for (daemon, host) in daemons.iter().zip(lab.hosts()) {
            daemon.await_members(host, self.nodes)?;
        }
        self.watch(&mut lab, &daemons[0], &daemons[self.nodes - 1])
    }

    fn watch(&self, lab: &mut Lab, first: &Corosync, last: &Corosync) -> Result<Outcome> {
        let (first, last) = (first.program(), last.program());
        let marks = [first.log().len(), last.log().len()];
        let more = u32::try_from(self.nodes.saturating_sub(2))? * self.timers.1;
        let token = Duration::from_millis((self.timers.0 + more).into());
        let mut start = now();
        let mut lasts = None;
        match self.fault {
            Fault::Cut => {
                let others: Vec<_> = (1..self.nodes).collect();
                lab.partition(&[&others, &[self.nodes]])?;
                // The rules take effect at the end.
                start = now();
            }
            Fault::Killed => last.kill(),
            Fault::Rejects(time) => {
                lab.host(self.nodes).sh_ok(
                    "nft 'add table ip wall; add chain ip wall in { type filter hook input priority 0; }; \
                     add rule ip wall in udp dport 5405 reject'",
                )?;
                lasts = Some(time);
            }
            Fault::Paused(time) => {
                last.freeze()?;
                lasts = Some(time);
            }
        }
        let end = lasts.unwrap_or(token * 3) + AFTERMATH;
        let without = format!("Members[{}]", self.nodes - 1);
        let mut outcome = Outcome::default();
        while outcome.watched < end && !self.is_over(&outcome) {
            rest(RESOLUTION);
            let logs = [first.log(), last.log()];
            let [ours, theirs] = [0, 1].map(|at| logs[at].get(marks[at]..).unwrap_or_default());
            outcome.watched = start.elapsed();
            let after_loss = ours.split_once(&without).map(|(_, after)| after);
            if after_loss.is_some_and(|after| after.contains(SYNCHRONIZED)) {
                outcome.went_on.get_or_insert(outcome.watched);
            }
            if theirs.contains(NOT_QUORATE) {
                outcome.stepped_down.get_or_insert(outcome.watched);
            }
            if lasts.take_if(|time| *time <= outcome.watched).is_some() {
                match self.fault {
                    Fault::Paused(_) => last.thaw()?,
                    _ => drop(lab.host(self.nodes).sh_ok("nft delete table ip wall")?),
                }
            }
        }
        Ok(outcome)
    }

    fn is_over(&self, outcome: &Outcome) -> bool {
        outcome.went_on.is_some() && (outcome.stepped_down.is_some() || self.fault == Fault::Killed)
    }

    fn note(&self, kind: &str, outcome: &Outcome, sheet: &mut Sheet) {
        let mut note = |what: &str, unit, value| {
            let name = format!("{}, {kind}: {what}", self.name);
            let better = Better::Lower;
            sheet.note(Metric { name, unit, better }, value);
        };
        if matches!(self.fault, Fault::Rejects(_) | Fault::Paused(_)) {
            return note(
                "lost",
                "nodes",
                f64::from(u8::from(outcome.went_on.is_some())),
            );
        }
        let Some(went_on) = outcome.went_on else {
            return;
        };
        note("failover", "s", went_on.as_secs_f64());
        if self.fault == Fault::Cut {
            let stepped_down = outcome.stepped_down.unwrap_or(outcome.watched);
            note(
                "overlap",
                "s",
                stepped_down.saturating_sub(went_on).as_secs_f64(),
            );
        }
    }
}

/// Measures these cases `rounds` times. In the rows of mixed rings, the first column repeats the ring
/// of the first daemon.
pub fn compare(
    sides: &[Side; 2],
    cases: &[Case],
    rounds: usize,
    mut say: impl FnMut(&str),
) -> Report {
    let mut report = Report::new(sides.clone().map(|side| side.name));
    let [first, second] = [0, 1].map(|at| sides[at].binary.as_path());
    for case in cases {
        let mut sheets = <[Sheet; 2]>::default();
        for _ in 0..rounds {
            let outcomes = thread::scope(|scope| {
                let rings = [(first, first), (second, second), (second, first)];
                let runs = rings.map(|(others, last)| scope.spawn(move || case.run(others, last)));
                runs.map(|run| run.join().unwrap_or_else(|_| Err(anyhow!("a panic"))))
            });
            match outcomes.into_iter().collect::<Result<Vec<_>>>() {
                Ok(outcomes) => {
                    for (kind, outcome) in ["pure", "mixed"].into_iter().zip(&outcomes[1..]) {
                        case.note(kind, &outcomes[0], &mut sheets[0]);
                        case.note(kind, outcome, &mut sheets[1]);
                    }
                    say(&format!("{}, {} nodes", case.name, case.nodes));
                }
                Err(error) => report.fail(format!("{}: {error:#}", case.name)),
            }
        }
        report.add(case.nodes, &sheets);
    }
    report
}
