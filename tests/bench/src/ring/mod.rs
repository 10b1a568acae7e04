//! A benchmark that compares two group communication daemons on rings of test hosts.
//!
//! The rings run in turn, so the two daemons never run at the same time. Each round
//! measures both daemons on every ring size, and the daemon that goes first alternates between
//! rounds, so that noise on the machine affects both alike. Both daemons are measured with the same
//! client.
//!
//! The benchmark also checks correctness: the run fails if a message is lost, duplicated, truncated
//! or delivered in a different order on different nodes.

mod measure;

use std::time::Duration;

use super::{Report, Side};
use lab::wait::now;

/// What to measure.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Ring sizes, in nodes.
    pub rings: Vec<usize>,
    /// Number of rounds.
    pub rounds: usize,
    /// No new round starts after this time.
    pub time: Duration,
    /// Token timeout of the rings; for `None`, see `Plan::token_of`.
    pub token: Option<Duration>,
    /// How long to measure the CPU time of idle daemons.
    pub quiet: Duration,
    /// How long to send messages when measuring throughput.
    pub flood: Duration,
    /// Number of consecutive pings.
    pub pings: u64,
    /// Number of pings with a pause before each.
    pub rested_pings: u64,
    /// How often to kill a daemon in each round.
    pub deaths: usize,
    /// Measure only rows whose name contains one of these strings; all rows if empty.
    pub only: Vec<String>,
}

impl Plan {
    /// A plan that takes less than a minute.
    #[must_use]
    pub fn quick() -> Self {
        Self {
            rings: vec![3],
            rounds: 2,
            time: Duration::from_secs(60),
            token: None,
            quiet: Duration::from_secs(2),
            flood: Duration::from_millis(300),
            pings: 300,
            rested_pings: 20,
            deaths: 1,
            only: Vec::new(),
        }
    }

    /// A plan that measures everything.
    #[must_use]
    pub fn full() -> Self {
        Self {
            rings: vec![3, 8, 16],
            rounds: 3,
            time: Duration::from_secs(20 * 60),
            quiet: Duration::from_secs(5),
            flood: Duration::from_secs(1),
            pings: 2000,
            rested_pings: 100,
            deaths: 2,
            ..Self::quick()
        }
    }

    /// Returns whether a row is to be measured.
    #[must_use]
    pub fn wants(&self, row: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|part| row.contains(part))
    }

    /// Returns the token timeout for a ring: one second for up to four nodes, proportionally more
    /// for larger rings. All nodes share the cores of one machine, so large rings are slow.
    #[must_use]
    pub(crate) fn token_of(&self, nodes: usize) -> Duration {
        let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
        let proportional = Duration::from_millis(250).saturating_mul(nodes.max(4));
        self.token.unwrap_or(proportional)
    }
}

/// Runs `plan` for both daemons. Broken rings and lost messages do not end the run; see
/// [`Report::failures`].
pub fn run(sides: &[Side; 2], plan: &Plan, mut log: impl FnMut(&str)) -> Report {
    let start = now();
    let mut report = Report::new(sides.clone().map(|side| side.name));
    let mut sheets: Vec<_> = plan.rings.iter().map(|_| <[_; 2]>::default()).collect();
    for round in 0..plan.rounds {
        if round > 0 && start.elapsed() >= plan.time {
            log("time limit reached");
            break;
        }
        for (nodes, sheets) in plan.rings.iter().zip(&mut sheets) {
            for turn in 0..2 {
                let which = (round + turn) % 2;
                let side = &sides[which];
                let begun = now();
                let result = measure::session(side, *nodes, plan, &mut sheets[which]);
                let name = format!("round {}, {nodes} nodes, {}", round + 1, side.name);
                log(&format!("{name}: {:.0} s", begun.elapsed().as_secs_f64()));
                if let Err(error) = result {
                    log(&format!("{name}: {error:#}"));
                    report.fail(format!("{name}: {error:#}"));
                }
            }
        }
    }
    for (nodes, sheets) in plan.rings.iter().zip(&sheets) {
        report.add(*nodes, sheets);
    }
    report
}
