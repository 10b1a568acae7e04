//! Which costs grow faster than their job: runs every subcommand and route on a small and on a large cluster.
//!
//! | module | owns |
//! |---|---|
//! | `rows`, `row` | what is run, as shell scripts |
//! | `seed` | the tree and the history with which a cluster starts |
//! | `stage` | a running cluster, and the states that rows need it in |
//! | `shell` | runs the scripts on a host, with the functions of `prelude.sh` |
//! | `meter` | measures a row |
//! | `report` | the figures and their ratios |

mod meter;
mod report;
mod row;
mod rows;
mod seed;
mod shell;
mod stage;

use std::time::Duration;

use anyhow::{Context, Result, ensure};

pub use self::report::Report;
use self::report::{Line, Outcome};
use self::row::{Contrast, Row};
pub use self::seed::Size;
use self::stage::Stage;

/// What to measure.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The size of the large cluster.
    pub large: Size,
    /// Only the rows whose names contain one of these, unless there are none.
    pub only: Vec<String>,
    /// How often a quick row is run.
    pub runs: usize,
    /// The time after which a script has failed.
    pub limit: Duration,
}

impl Plan {
    fn rows(&self) -> Vec<Row> {
        let mut rows = rows::all(self.large);
        if !self.only.is_empty() {
            rows.retain(|row| self.only.iter().any(|part| row.name.contains(part)));
        }
        rows
    }
}

/// Measures the rows. One that fails is noted in the report, and the others still run.
///
/// # Errors
/// If no row is selected, or a cluster does not start.
pub fn measure(plan: &Plan, log: impl Fn(&str)) -> Result<Report> {
    let rows = plan.rows();
    ensure!(!rows.is_empty(), "no row has such a name");
    let start = |size: Size| {
        log(&format!("starting a cluster with {size}"));
        Stage::start(size, plan.limit).with_context(|| format!("the cluster with {size}"))
    };
    // Both run all the time, so that the two figures of a row are taken under the same conditions.
    let (small, large) = (start(Size::SMALL)?, start(plan.large)?);
    let mut report = Report::new(Size::SMALL, plan.large);
    for row in rows {
        let sides = match row.contrast {
            Contrast::Clusters { .. } => [(&small, 0), (&large, 0)],
            Contrast::Loads { amounts } => amounts.map(|amount| (&large, amount)),
        };
        let [first, second] = sides
            .map(|(stage, amount)| Outcome::from(meter::measure(stage, &row, amount, plan.runs)));
        let line = Line::new(row.name, row.contrast, first, second);
        log(&line.to_string());
        line.failures().for_each(|failure| log(&failure));
        report.add(line);
    }
    Ok(report)
}
