//! What the services of Proxmox VE do between their changes, on clusters of three nodes that run side by side.

use std::fmt;
use std::fs::{self, File};
use std::hint::black_box;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use super::files::TargetSpec;
use super::percentile;
use crate::lab::cluster::Cluster;
use crate::lab::corosync::Settings;
use crate::lab::pve2::Service;
use crate::wait::now;

const NODES: usize = 3;
const ROUNDS: usize = 9;
const GUESTS: usize = 2000;

/// A sample of a running guest.
const SAMPLE: &str = "8640000:guest:running:0:1732616626:4:0.0123456789012345:8589934592:4294967296:\
                      34359738368:0:123456789012:123456789012:1234567890123:1234567890123:4400000000:\
                      0.00:0.00:0.00:0.00:0.00:0.00";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    Missing,
    Stat,
    Samples,
}

impl Work {
    const ALL: [Self; 3] = [Self::Missing, Self::Stat, Self::Samples];

    fn name(self) -> &'static str {
        match self {
            Self::Missing => "open a missing file",
            Self::Stat => "stat one file",
            Self::Samples => "samples of 2000 guests",
        }
    }

    fn calls_per_round(self) -> usize {
        match self {
            Self::Missing | Self::Stat => 2000,
            Self::Samples => 50,
        }
    }
}

/// The first node of a cluster.
struct Node {
    service: Service,
    missing: PathBuf,
    file: PathBuf,
    _cluster: Cluster,
}

impl Node {
    fn start(target: &TargetSpec) -> Result<Self> {
        let (program, messaging) = target.cluster()?;
        let mut settings = Settings::new(NODES).with_messaging(messaging);
        settings.use_default_timers();
        let cluster = Cluster::start_with(&settings, &vec![program.to_owned(); NODES])?;
        // As on a node without a firewall: empty, and as old as the installation.
        let firewall = cluster.path(1, "firewall");
        fs::create_dir(&firewall)?;
        File::open(&firewall)?.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(1))?;
        let file = cluster.path(1, "storage.cfg");
        fs::write(&file, "dir: local\n")?;
        let mut service = Service::on(cluster.lab.host(1))?;
        for guest in 0..GUESTS {
            // No daemon archives this kind, which would take gigabytes.
            service.set_status(&format!("rrd/unarchived/{guest}"), SAMPLE)?;
        }
        Ok(Self {
            service,
            missing: firewall.join("100.fw"),
            file,
            _cluster: cluster,
        })
    }

    fn time(&mut self, work: Work) -> Result<Duration> {
        let start = now();
        match work {
            Work::Missing => {
                let error = File::open(&self.missing).err().map(|error| error.kind());
                ensure!(error == Some(ErrorKind::NotFound), "the file exists");
            }
            Work::Stat => drop(black_box(fs::metadata(&self.file)?)),
            Work::Samples => {
                let len = self.service.samples()?.len();
                ensure!(len > GUESTS * SAMPLE.len(), "samples are missing");
            }
        }
        Ok(start.elapsed())
    }
}

/// The results.
#[derive(Clone, Debug, Serialize)]
pub struct Times {
    targets: Vec<String>,
    /// Each kind of work, with its median time on each target in microseconds.
    rows: Vec<(&'static str, Vec<f64>)>,
}

/// Measures the targets in turns.
///
/// # Errors
/// If a target is no cluster of `pmxcfs`, does not start, or gives a wrong answer.
pub fn measure(targets: &[TargetSpec]) -> Result<Times> {
    let start = |target: &TargetSpec| Node::start(target).with_context(|| target.name.clone());
    let mut nodes = targets.iter().map(start).collect::<Result<Vec<_>>>()?;
    let mut rows = Vec::new();
    for work in Work::ALL {
        let mut took = vec![Vec::new(); nodes.len()];
        for _ in 0..ROUNDS {
            for (node, took) in nodes.iter_mut().zip(&mut took) {
                for _ in 0..work.calls_per_round() {
                    took.push(node.time(work).context(work.name())?);
                }
            }
        }
        let median = |took: &mut Vec<Duration>| percentile(took, 50).as_secs_f64() * 1e6;
        rows.push((work.name(), took.iter_mut().map(median).collect()));
    }
    let targets = targets.iter().map(|it| it.name.clone()).collect();
    Ok(Times { targets, rows })
}

impl fmt::Display for Times {
    /// Writes a Markdown table, with the multiples of the first target's times.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| microseconds | {} |", self.targets.join(" | "))?;
        write!(f, "|---|{}", "---|".repeat(self.targets.len()))?;
        for (work, times) in &self.rows {
            let Some((first, others)) = times.split_first() else {
                continue;
            };
            write!(f, "\n| {work} | {first:.1} |")?;
            for time in others {
                write!(f, " {time:.1} ({:.2}) |", time / first)?;
            }
        }
        Ok(())
    }
}
