//! Time and packets of an update as Proxmox VE makes it, in clusters of several sizes with the timers of
//! a new cluster. One cluster runs at a time.

mod chart;

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::Serialize;

use super::files::TargetSpec;
use super::update::{Updater, check};
use super::{floor, millis, percentile, run_on, spread, start_cluster};
use lab::cluster::{Cluster, SYNC_DEADLINE};
use lab::daemon::MOUNT_POINT;
use lab::process::{cpu_time, traffic};
use lab::wait::{eventually_ok, now};

/// Updates that are not measured, while the daemons finish their start.
const WARM_UP: Duration = Duration::from_secs(2);
const MEASURED: Duration = Duration::from_secs(4);

/// What an update costs.
#[derive(Clone, Copy, Debug, Serialize)]
struct Cost {
    /// Median time in milliseconds.
    ms: f64,
    /// Mean number of packets that all hosts send.
    packets: f64,
    /// Mean CPU time of all `pmxcfs` together, in milliseconds.
    cpu_ms: f64,
}

/// The results.
#[derive(Clone, Debug, Serialize)]
pub struct Costs {
    targets: Vec<String>,
    /// Each number of nodes, with the cost on each target.
    sizes: Vec<(usize, Vec<Cost>)>,
    /// For each number of nodes, the milliseconds of the bare round trips.
    floors: Vec<f64>,
}

/// Measures each target at each size, and tells `log` each result. A round trip between two nodes takes `round_trip`.
///
/// # Errors
/// If a target is no cluster of `pmxcfs`, does not start, or fails an update.
pub fn measure(
    targets: &[TargetSpec],
    sizes: &[usize],
    round_trip: Duration,
    log: impl Fn(&str),
) -> Result<Costs> {
    let mut costs = Costs {
        targets: targets.iter().map(|it| it.name.clone()).collect(),
        sizes: Vec::new(),
        floors: Vec::new(),
    };
    for &nodes in sizes {
        let one = |target: &TargetSpec| {
            let name = format!("{}, {nodes} nodes", target.name);
            let cost = cost(target, nodes, round_trip).with_context(|| name.clone())?;
            log(&format!("{name}: {cost}"));
            Ok(cost)
        };
        let row: Result<_> = targets.iter().map(one).collect();
        costs.sizes.push((nodes, row?));
        costs.floors.push(millis(floor::update(nodes, round_trip)?));
    }
    Ok(costs)
}

/// Makes updates on this host for so long, and returns the time of each.
///
/// # Errors
/// If one fails.
pub fn update_for(time: Duration) -> Result<Vec<Duration>> {
    let mut updater = Updater::new(MOUNT_POINT.as_ref())?;
    let (start, mut took) = (now(), Vec::new());
    while start.elapsed() < time {
        took.push(updater.update()?);
    }
    Ok(took)
}

fn cost(target: &TargetSpec, nodes: usize, round_trip: Duration) -> Result<Cost> {
    let (program, messaging) = target.cluster()?;
    let mut cluster = start_cluster(program, messaging, nodes)?;
    spread(&mut cluster.lab, round_trip)?;
    let update_for = |time: Duration| -> Result<Vec<Duration>> {
        run_on(cluster.lab.host(1), &format!("updates {}", time.as_secs()))
    };
    update_for(WARM_UP)?;
    let before = (packets(&cluster)?, cpu(&cluster)?);
    let mut took = update_for(MEASURED)?;
    let (sent, used) = (
        packets(&cluster)? - before.0,
        cpu(&cluster)?.saturating_sub(before.1),
    );
    for root in cluster.roots() {
        eventually_ok(SYNC_DEADLINE, "the last update", || {
            check(&root, took.len())
        })?;
    }
    Ok(Cost {
        ms: millis(percentile(&mut took, 50)),
        packets: sent as f64 / took.len() as f64,
        cpu_ms: millis(used) / took.len() as f64,
    })
}

/// Packets that all hosts have sent so far.
fn packets(cluster: &Cluster) -> Result<u64> {
    let hosts = cluster.lab.hosts().iter();
    hosts.map(|host| Ok(traffic(host.pid()?)?.0)).sum()
}

/// CPU time that all `pmxcfs` have used so far.
fn cpu(cluster: &Cluster) -> Result<Duration> {
    let ids = 1..=cluster.lab.hosts().len();
    ids.map(|id| cpu_time(cluster.pmxcfs(id)?.pid())).sum()
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            ms,
            packets,
            cpu_ms,
        } = self;
        write!(f, "{ms:.1} ms, {packets:.0} packets, {cpu_ms:.1} ms CPU")
    }
}

impl fmt::Display for Costs {
    /// Writes a Markdown table, with the multiples of the first target's costs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| nodes | floor | {} |", self.targets.join(" | "))?;
        write!(f, "|---|---|{}", "---|".repeat(self.targets.len()))?;
        for ((nodes, costs), floor) in self.sizes.iter().zip(&self.floors) {
            let Some((first, others)) = costs.split_first() else {
                continue;
            };
            write!(f, "\n| {nodes} | {floor:.1} ms | {first} |")?;
            for cost in others {
                let (time, packets) = (cost.ms / first.ms, cost.packets / first.packets);
                let cpu = cost.cpu_ms / first.cpu_ms;
                write!(f, " {cost} ({time:.2}, {packets:.2}, {cpu:.2}) |")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_and_chart_show_all_costs() {
        let cost = |ms, packets| Cost {
            ms,
            packets,
            cpu_ms: ms / 2.0,
        };
        let costs = Costs {
            targets: vec!["c".to_owned(), "a&b".to_owned()],
            sizes: vec![
                (3, vec![cost(4.0, 50.0), cost(2.0, 100.0)]),
                (8, vec![cost(16.0, 100.0), cost(4.0, 250.0)]),
            ],
            floors: vec![1.0, 3.0],
        };
        let last = "| 8 | 3.0 ms | 16.0 ms, 100 packets, 8.0 ms CPU | 4.0 ms, 250 packets, 2.0 ms CPU (0.25, 2.50, 0.25) |";
        assert_eq!(costs.to_string().lines().last(), Some(last));
        let chart = costs.chart();
        assert!(chart.contains(r#"points="38,205 380,70""#), "{chart}");
        assert!(chart.contains(r#"points="488,178 830,70""#), "{chart}");
        assert!(chart.contains("a&amp;b") && !chart.contains("a&b"));
    }
}
