//! The two figures of each row, and their ratio.

use std::fmt;

use anyhow::Result;
use serde::Serialize;

use super::row::Contrast;
use super::seed::Size;

/// What one job costs.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Cost {
    pub(super) time_ms: f64,
    /// The peak of a command, or what the server has after a request.
    pub(super) memory_mib: f64,
    /// Of the daemon on the same host; `None` if the job restarts it.
    pub(super) daemon_cpu_ms: Option<f64>,
}

impl Cost {
    pub(super) fn median(costs: &[Self]) -> Self {
        let median = |figure: fn(&Self) -> Option<f64>| {
            let mut figures = Vec::from_iter(costs.iter().filter_map(figure));
            figures.sort_by(f64::total_cmp);
            figures.get(figures.len() / 2).copied()
        };
        Self {
            time_ms: median(|it| Some(it.time_ms)).unwrap_or(f64::NAN),
            memory_mib: median(|it| Some(it.memory_mib)).unwrap_or(f64::NAN),
            daemon_cpu_ms: median(|it| it.daemon_cpu_ms),
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(super) enum Outcome {
    Done(Cost),
    Failed { error: String },
}

impl From<Result<Cost>> for Outcome {
    fn from(result: Result<Cost>) -> Self {
        match result {
            Ok(cost) => Self::Done(cost),
            Err(error) => Self::Failed {
                error: format!("{error:#}"),
            },
        }
    }
}

impl Outcome {
    /// Time, memory, and the daemon's CPU time.
    fn figures(&self) -> [Option<f64>; 3] {
        match self {
            Self::Done(it) => [Some(it.time_ms), Some(it.memory_mib), it.daemon_cpu_ms],
            Self::Failed { .. } => [None; 3],
        }
    }
}

/// The large figures, divided by the small ones.
#[derive(Debug, Serialize)]
struct Ratios {
    time: Option<f64>,
    memory: Option<f64>,
    daemon_cpu: Option<f64>,
}

/// The results of one row.
#[derive(Debug, Serialize)]
pub(super) struct Line {
    name: &'static str,
    #[serde(flatten)]
    contrast: Contrast,
    small: Outcome,
    large: Outcome,
    ratios: Ratios,
}

impl Line {
    pub(super) fn new(
        name: &'static str,
        contrast: Contrast,
        small: Outcome,
        large: Outcome,
    ) -> Self {
        let ratio = |at: usize| {
            let divisor = small.figures()[at].filter(|it| *it > 0.0)?;
            Some(large.figures()[at]? / divisor)
        };
        let ratios = Ratios {
            time: ratio(0),
            memory: ratio(1),
            daemon_cpu: ratio(2),
        };
        Self {
            name,
            contrast,
            small,
            large,
            ratios,
        }
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = String> {
        let sides = [("small", &self.small), ("large", &self.large)];
        sides.into_iter().filter_map(|(side, it)| match it {
            Outcome::Done(_) => None,
            Outcome::Failed { error } => Some(format!("{}, {side}: {error}", self.name)),
        })
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let job = match self.contrast {
            Contrast::Clusters { job_grows: true } => "grows".to_owned(),
            Contrast::Clusters { job_grows: false } => "same".to_owned(),
            Contrast::Loads { amounts: [a, b] } => format!("N={a}, {b}"),
        };
        write!(f, "{:<56}{job:<13}", self.name)?;
        let (small, large) = (self.small.figures(), self.large.figures());
        let ratios = [self.ratios.time, self.ratios.memory, self.ratios.daemon_cpu];
        let figures = (0..ratios.len()).flat_map(|at| [small[at], large[at], ratios[at]]);
        for figure in figures {
            match figure {
                Some(figure) => write!(f, "{figure:>9.1}")?,
                None => write!(f, "{:>9}", "-")?,
            }
        }
        if self.failures().next().is_some() {
            write!(f, "  FAILED")?;
        }
        Ok(())
    }
}

/// All results.
#[derive(Debug, Serialize)]
pub struct Report {
    small: Size,
    large: Size,
    rows: Vec<Line>,
}

impl Report {
    pub(super) fn new(small: Size, large: Size) -> Self {
        let rows = Vec::new();
        Self { small, large, rows }
    }

    pub(super) fn add(&mut self, line: Line) {
        self.rows.push(line);
    }

    /// The names of the rows that have failed.
    #[must_use]
    pub fn failed(&self) -> Vec<&'static str> {
        let failed = self.rows.iter().filter(|it| it.failures().next().is_some());
        failed.map(|line| line.name).collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "small: {}\nlarge: {}", self.small, self.large)?;
        writeln!(
            f,
            "Unless the job grows, each ratio should be near 1. Rows with N compare two loads on the large cluster.\n\
             The memory is the peak of a command, or what the server has after a request.\n"
        )?;
        let heads = ["time, ms", "memory, MiB", "CPU of the daemon, ms"];
        let heads = heads.map(|head| format!("{head:>27}")).concat();
        let columns = format!("{:>9}{:>9}{:>9}", "small", "large", "ratio").repeat(3);
        write!(f, "{:<69}{heads}\n{:<56}{:<13}{columns}", "", "", "job")?;
        self.rows.iter().try_for_each(|line| write!(f, "\n{line}"))
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    fn cost(time_ms: f64, daemon_cpu_ms: Option<f64>) -> Cost {
        Cost {
            time_ms,
            memory_mib: 8.0,
            daemon_cpu_ms,
        }
    }

    #[test]
    fn ratio_needs_both_figures() {
        let same = Contrast::Clusters { job_grows: false };
        let small = || Outcome::Done(cost(2.0, Some(1.0)));
        let line = Line::new("job", same, small(), Outcome::Done(cost(7.0, None)));
        let ratios = &line.ratios;
        let ratios = [ratios.time, ratios.memory, ratios.daemon_cpu];
        assert_eq!(ratios, [Some(3.5), Some(1.0), None]);

        let mut report = Report::new(Size::SMALL, Size::SMALL);
        report.add(line);
        report.add(Line::new("bad", same, small(), Err(anyhow!("no")).into()));
        assert_eq!(report.failed(), ["bad"]);
        assert!(report.to_string().ends_with("-  FAILED"), "{report}");
    }

    #[test]
    fn each_figure_has_its_own_median() {
        let costs = [cost(9.0, Some(2.0)), cost(1.0, None), cost(3.0, None)];
        assert_eq!(Cost::median(&costs), cost(3.0, Some(2.0)));
    }
}
