//! The report: the values of both daemons, side by side.

use std::fmt;

use serde::Serialize;

/// Whether low or high values are better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Better {
    /// Low values are better: times, memory.
    Lower,
    /// High values are better: rates.
    Higher,
}

/// A measured quantity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Metric {
    /// Name of the metric, the same for both daemons.
    pub name: String,
    /// Unit of the values.
    pub unit: &'static str,
    /// Whether low or high values are better.
    pub better: Better,
}

/// The values of one daemon on rings of one size, in the order they were measured.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sheet {
    rows: Vec<(Metric, Vec<f64>)>,
}

impl Sheet {
    /// Adds a value of which less is better.
    pub(crate) fn cost(&mut self, name: &str, unit: &'static str, value: f64) {
        self.note(name.to_owned(), unit, Better::Lower, value);
    }

    /// Adds a value of which more is better.
    pub(crate) fn rate(&mut self, name: &str, unit: &'static str, value: f64) {
        self.note(name.to_owned(), unit, Better::Higher, value);
    }

    fn note(&mut self, name: String, unit: &'static str, better: Better, value: f64) {
        let metric = Metric { name, unit, better };
        match self.rows.iter_mut().find(|(known, _)| *known == metric) {
            Some((_, values)) => values.push(value),
            None => self.rows.push((metric, vec![value])),
        }
    }

    fn values(&self, metric: &Metric) -> &[f64] {
        self.rows
            .iter()
            .find(|(known, _)| known == metric)
            .map_or(&[], |(_, values)| values)
    }
}

/// One row of the report.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Row {
    /// Number of nodes in the ring.
    pub nodes: usize,
    /// The metric.
    #[serde(flatten)]
    pub metric: Metric,
    /// All values of the first daemon.
    pub first: Vec<f64>,
    /// All values of the second daemon.
    pub second: Vec<f64>,
    /// How many times better the median of the second daemon is; less than 1 means worse. `None`
    /// unless both medians are positive.
    pub ratio: Option<f64>,
}

/// All results.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    names: [String; 2],
    rows: Vec<Row>,
    failures: Vec<String>,
}

impl Report {
    /// Creates an empty report for daemons with these names.
    #[must_use]
    pub(crate) fn new(names: [String; 2]) -> Self {
        Self {
            names,
            ..Self::default()
        }
    }

    /// Adds a failure.
    pub(crate) fn fail(&mut self, text: String) {
        self.failures.push(text);
    }

    /// Returns the failures. The medians lack the measurements that would have followed them.
    #[must_use]
    pub fn failures(&self) -> &[String] {
        &self.failures
    }

    /// Adds the values of both daemons on rings of one size.
    pub(crate) fn add(&mut self, nodes: usize, sheets: &[Sheet; 2]) {
        let [first, second] = sheets;
        let only_second = second
            .rows
            .iter()
            .filter(|(metric, _)| first.values(metric).is_empty());
        for (metric, _) in first.rows.iter().chain(only_second) {
            let [a, b] = [first, second].map(|sheet| sheet.values(metric).to_vec());
            self.rows.push(Row {
                nodes,
                metric: metric.clone(),
                ratio: ratio(metric.better, median(&a), median(&b)),
                first: a,
                second: b,
            });
        }
    }

    /// Returns the rows of the report.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn rows(&self) -> &[Row] {
        &self.rows
    }
}

fn ratio(better: Better, first: f64, second: f64) -> Option<f64> {
    (first > 0.0 && second > 0.0).then(|| match better {
        Better::Lower => first / second,
        Better::Higher => second / first,
    })
}

fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    match (sorted.get(middle), sorted.len() % 2) {
        (None, _) => 0.0,
        (Some(value), 1) => *value,
        (Some(value), _) => f64::midpoint(sorted[middle - 1], *value),
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, second] = &self.names;
        let (wide_first, wide_second) = (first.len().max(10), second.len().max(10));
        writeln!(
            f,
            "{:>5}  {:<34} {first:>wide_first$} {second:>wide_second$}  {:<7} {:>6}",
            "nodes", "", "", "ratio"
        )?;
        for row in &self.rows {
            let ratio = row
                .ratio
                .map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}"));
            writeln!(
                f,
                "{:>5}  {:<34} {:>wide_first$} {:>wide_second$}  {:<7} {ratio:>6}",
                row.nodes,
                row.metric.name,
                shown(&row.first),
                shown(&row.second),
                row.metric.unit,
            )?;
        }
        for failure in &self.failures {
            let line = failure.lines().next().unwrap_or_default();
            writeln!(f, "FAILED: {line}")?;
        }
        write!(
            f,
            "medians of the rounds; ratio: how many times better {second} is than {first}"
        )
    }
}

/// Formats the median with at least three digits.
fn shown(values: &[f64]) -> String {
    match median(values) {
        _ if values.is_empty() => "-".to_owned(),
        value @ 0.0..10.0 => format!("{value:.2}"),
        value @ 10.0..100.0 => format!("{value:.1}"),
        value => format!("{value:.0}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_above_one_favor_second_side() {
        let mut sheets = [Sheet::default(), Sheet::default()];
        for (sheet, time, rate) in [(0, 10.0, 100.0), (0, 30.0, 100.0), (1, 10.0, 50.0)] {
            sheets[sheet].cost("time", "x", time);
            sheets[sheet].rate("rate", "x", rate);
        }
        sheets[0].rate("alone", "x", 1.0);
        let mut report = Report::new(["a".to_owned(), "b".to_owned()]);
        report.add(3, &sheets);
        let ratios: Vec<_> = report.rows().iter().map(|row| row.ratio).collect();
        assert_eq!(ratios, [Some(2.0), Some(0.5), None]);
        assert!(report.to_string().contains("2.00"));
    }
}
