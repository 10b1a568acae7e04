//! Measures whole clusters of several sizes: hosts with a messaging daemon and `pmxcfs`, and the timers
//! of a new cluster. Shows how traffic, CPU time, latency and failover grow with the number of nodes.
//!
//! Idle figures are means of 10 s. If a link to a frozen messaging daemon times out, writes wait up to about 2 s
//! longer, until it is up again and the token is retransmitted.

use std::fmt;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use super::{Side, millis, percentile};
use lab::Lab;
use lab::cluster::Cluster;
use lab::corosync::{Corosync, Settings};
use lab::daemon;
use lab::process::{cpu_time, traffic};
use lab::threads::{End, in_background};
use lab::wait::{machine_clock, measure_until, now, rest};

/// How long to measure an idle cluster.
const QUIET: Duration = Duration::from_secs(10);
/// Number of writes for the latency.
const WRITES: usize = 200;
/// Number of files for the time until all nodes have a change.
const SPREAD: usize = 10;
/// Pause between two writes while a fault is measured.
const GAP: Duration = Duration::from_millis(20);
/// How long a frozen daemon is stopped: a virtual machine that is moved pauses for less.
const FREEZE: Duration = Duration::from_secs(2);
/// Maximum number of hosts that lose power at the same time.
const OUTAGE_MAX: usize = 10;
/// Time limit for each step.
const DEADLINE: Duration = Duration::from_secs(120);

/// The results, a column for each size.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Growth {
    nodes: Vec<usize>,
    rows: Vec<(String, Vec<Option<f64>>)>,
    failures: Vec<String>,
    /// Results that have not been shown yet.
    #[serde(skip)]
    news: Vec<String>,
}

impl Growth {
    fn note(&mut self, name: &str, value: f64) {
        self.news.push(format!("{name}: {value:.2}"));
        let column = self.nodes.len();
        let at = self.rows.iter().position(|(known, _)| known == name);
        let at = at.unwrap_or_else(|| {
            self.rows.push((name.to_owned(), Vec::new()));
            self.rows.len() - 1
        });
        let values = &mut self.rows[at].1;
        values.resize(column, None);
        if let Some(last) = values.last_mut() {
            *last = Some(value);
        }
    }

    fn note_seconds(&mut self, name: &str, time: Duration) {
        self.note(&format!("{name}, s"), time.as_secs_f64());
    }

    /// Returns what failed. The rows after it are missing for that size.
    #[must_use]
    pub fn failures(&self) -> &[String] {
        &self.failures
    }
}

impl fmt::Display for Growth {
    /// Writes a Markdown table.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "| nodes |")?;
        for nodes in &self.nodes {
            write!(f, " {nodes} |")?;
        }
        writeln!(f, "\n|---|{}", "---|".repeat(self.nodes.len()))?;
        for (name, values) in &self.rows {
            write!(f, "| {name} |")?;
            for column in 0..self.nodes.len() {
                match values.get(column).copied().flatten() {
                    Some(value) if value < 10.0 => write!(f, " {value:.2} |")?,
                    Some(value) => write!(f, " {value:.0} |")?,
                    None => write!(f, " - |")?,
                }
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

/// Measures clusters of these sizes, one at a time.
pub fn grow(side: &Side, sizes: &[usize], mut log: impl FnMut(&str)) -> Growth {
    let mut growth = Growth::default();
    for nodes in sizes {
        growth.nodes.push(*nodes);
        let start = now();
        let result = measure(side, *nodes, &mut growth, &mut log);
        let name = format!("{nodes} nodes");
        log(&format!("{name}: {:.0} s", start.elapsed().as_secs_f64()));
        if let Err(error) = result {
            log(&format!("{name}: {error:#}"));
            growth.failures.push(format!("{name}: {error:#}"));
        }
    }
    growth
}

fn measure(
    side: &Side,
    nodes: usize,
    growth: &mut Growth,
    log: &mut impl FnMut(&str),
) -> Result<()> {
    let mut settings = Settings::new(nodes);
    settings.use_timers_of_a_new_cluster();
    settings.messaging = side.binary.to_str().context("no UTF-8")?.to_owned();
    let lab = Lab::new(nodes)?;
    let start = now();
    let corosync = Corosync::start_cluster(&lab, &settings)?;
    growth.note_seconds("messaging starts", start.elapsed());
    let mut cluster = Cluster::over(lab, corosync, &vec![daemon::binary()?; nodes])?;
    growth.note_seconds("all mounts in sync", start.elapsed());
    // Large clusters take minutes.
    let steps = [latency, idle, frozen, isolation, outage];
    for step in steps {
        step(&mut cluster, growth)?;
        growth.news.drain(..).for_each(|line| log(&line));
    }
    Ok(())
}

fn latency(cluster: &mut Cluster, growth: &mut Growth) -> Result<()> {
    let mut took = Vec::new();
    for number in 0..WRITES {
        let path = cluster.path(1, format!("latency-{number}"));
        let start = now();
        fs::write(&path, [b'x'; 400])?;
        took.push(start.elapsed());
    }
    let [median, slow] = [50, 99].map(|percent| millis(percentile(&mut took, percent)));
    growth.note("create and write a file, median, ms", median);
    growth.note("the same, 99th percentile, ms", slow);
    for number in 0..WRITES {
        fs::remove_file(cluster.path(1, format!("latency-{number}")))?;
    }
    let mut spread = Vec::new();
    for number in 0..SPREAD {
        let name = format!("spread-{number}");
        let start = now();
        fs::write(cluster.path(1, &name), "x")?;
        for host in cluster.lab.hosts() {
            let path = cluster.path(host.id(), &name);
            measure_until(DEADLINE, "a file on all nodes", || path.exists())?;
        }
        spread.push(start.elapsed());
        fs::remove_file(cluster.path(1, &name))?;
    }
    let median = millis(percentile(&mut spread, 50));
    growth.note("file seen on all nodes, median, ms", median);
    Ok(())
}

/// Usage of all nodes so far.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    messaging: Duration,
    mounts: Duration,
    packets: f64,
    bytes: f64,
}

fn usage(cluster: &Cluster) -> Result<Usage> {
    let mut sum = Usage::default();
    for host in cluster.lab.hosts() {
        sum.messaging += cpu_time(cluster.corosync(host.id())?.pid())?;
        sum.mounts += cpu_time(cluster.pmxcfs(host.id())?.pid())?;
        let (packets, bytes) = traffic(host.pid()?)?;
        sum.packets += packets as f64;
        sum.bytes += bytes as f64;
    }
    Ok(sum)
}

fn idle(cluster: &mut Cluster, growth: &mut Growth) -> Result<()> {
    let before = usage(cluster)?;
    rest(QUIET);
    let after = usage(cluster)?;
    let nodes = u32::try_from(cluster.binaries.len())?;
    let per_node = |total: f64| total / QUIET.as_secs_f64() / f64::from(nodes);
    let cpu = |from: Duration, to: Duration| 100.0 * per_node((to - from).as_secs_f64());
    let packets = per_node(after.packets - before.packets);
    growth.note("idle node sends, packets/s", packets);
    growth.note("the same, bytes/s", per_node(after.bytes - before.bytes));
    let messaging = cpu(before.messaging, after.messaging);
    growth.note("idle messaging daemon, % of a core", messaging);
    growth.note("idle pmxcfs, % of a core", cpu(before.mounts, after.mounts));
    Ok(())
}

/// A write while a fault was measured: when it began, and how long it took.
type Write = (Duration, Duration);

/// Writes a small file again and again until `during` has returned.
fn while_writing<T>(path: &Path, during: impl FnOnce() -> Result<T>) -> Result<(T, Vec<Write>)> {
    let (result, mut writes) = in_background([path], write_until, during);
    Ok((result?, writes.remove(0)?))
}

fn write_until(path: &Path, end: &End) -> Result<Vec<Write>> {
    let mut writes: Vec<Write> = Vec::new();
    while !end.is_reached() {
        let start = machine_clock();
        fs::write(path, writes.len().to_string()).context("a node of the majority cannot write")?;
        writes.push((start, machine_clock() - start));
        rest(GAP);
    }
    Ok(writes)
}

fn longest(writes: &[Write]) -> Write {
    let all = writes.iter().copied();
    all.max_by_key(|(_, took)| *took).unwrap_or_default()
}

/// The daemons of a node stop for a moment, as when a virtual machine is moved or its disk hangs.
fn frozen(cluster: &mut Cluster, growth: &mut Growth) -> Result<()> {
    let last = cluster.binaries.len();
    let names = [
        "longest write while one pmxcfs is frozen for 2 s",
        "the same with one messaging daemon",
    ];
    let programs = [cluster.pmxcfs(last)?, cluster.corosync(last)?];
    for (name, program) in names.into_iter().zip(programs) {
        let ((), writes) = while_writing(&cluster.path(1, "probe"), || {
            program.freeze()?;
            rest(FREEZE);
            program.thaw()?;
            rest(FREEZE / 2);
            Ok(())
        })?;
        growth.note_seconds(name, longest(&writes).1);
    }
    Ok(())
}

fn isolation(cluster: &mut Cluster, growth: &mut Growth) -> Result<()> {
    let last = cluster.binaries.len();
    let ((cut, read_only), writes) = while_writing(&cluster.path(1, "probe"), || {
        let cut = machine_clock();
        cluster.lab.isolate(last)?;
        cluster.await_writable(last, false)?;
        let read_only = machine_clock() - cut;
        // The majority may take a little longer.
        rest(FREEZE);
        Ok((cut, read_only))
    })?;
    growth.note_seconds("isolated node is read-only after", read_only);
    growth.note_seconds(
        "the majority writes again after",
        interruption(cut, &writes),
    );
    cluster.lab.heal()?;
    let start = now();
    for id in 1..=last {
        cluster.await_online(id, last)?;
    }
    growth.note_seconds("healed network: all online after", start.elapsed());
    Ok(())
}

/// Several hosts lose power at the same time, and come back.
fn outage(cluster: &mut Cluster, growth: &mut Growth) -> Result<()> {
    let nodes = cluster.binaries.len();
    let count = OUTAGE_MAX.min((nodes - 1) / 2);
    ensure!(count > 0, "too few nodes for an outage");
    let lost: Vec<usize> = (nodes - count + 1..=nodes).collect();
    let (cut, writes) = while_writing(&cluster.path(1, "probe"), || {
        let cut = machine_clock();
        lost.iter().for_each(|id| cluster.power_off(*id));
        for id in 1..=nodes - count {
            cluster.await_online(id, nodes - count)?;
        }
        rest(FREEZE);
        Ok(cut)
    })?;
    growth.note("hosts that lose power at the same time", count as f64);
    growth.note_seconds("the others write again after", interruption(cut, &writes));
    let start = now();
    lost.iter().try_for_each(|id| cluster.start_node(*id))?;
    cluster.await_in_sync()?;
    growth.note_seconds("they start: all in sync after", start.elapsed());
    Ok(())
}

/// Time from the fault until the write that it interrupted is complete.
fn interruption(cut: Duration, writes: &[Write]) -> Duration {
    let (start, took) = longest(writes);
    (start + took).saturating_sub(cut)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_has_gaps_after_failures() {
        let mut growth = Growth::default();
        growth.nodes.push(3);
        growth.note("a", 1.0);
        growth.note("b", 20.4);
        growth.nodes.push(8);
        growth.note("a", 2.5);
        let lines: Vec<_> = growth.to_string().lines().map(str::to_owned).collect();
        assert_eq!(
            lines,
            [
                "| nodes | 3 | 8 |",
                "|---|---|---|",
                "| a | 1.00 | 2.50 |",
                "| b | 20 | - |"
            ]
        );
    }
}
