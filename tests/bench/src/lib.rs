//! Benchmarks.
//!
//! | module | command | measures |
//! |---|---|---|
//! | [`files`] | `bench` | file operations on mounted directories |
//! | [`sizes`] | `bench --sizes` | time and packets of an update, by number of nodes |
//! | [`follower`] | `bench --follower` | what a round of HA costs a member that only follows |
//! | [`services`] | `bench --services` | what services and scripts do on a node |
//! | [`waits`] | `bench --faults` | the longest wait on a healthy node while another is sick |
//! | [`wear`] | `bench wear` | bytes and flushes that reach a node's disk |
//! | [`growth`] | `bench growth` | every subcommand and route, on a small and on a large cluster |
//! | [`history`] | `bench history` | CPU time and memory of a start with a long history of files |
//! | [`ring`] | `bench ring` | latency, throughput, CPU time and memory of messaging daemons |
//! | [`clusters`] | `bench ring --clusters` | whole clusters of several sizes |
//! | [`failover`] | `bench ring --failover` | the loss of a node |
//! | [`slow`] | `bench slow` | writes over slow or congested networks |
//! | [`lossy`] | `bench slow --lossy` | writes over links that lose packets |
//! | [`differences`] | `bench differences` | where the C daemon and the programs of Proxmox VE answer differently from ours |

pub mod clusters;
mod database;
pub mod differences;
pub mod failover;
pub mod files;
mod floor;
pub mod follower;
pub mod growth;
pub mod history;
pub mod large;
pub mod lossy;
mod report;
pub mod ring;
pub mod services;
pub mod sizes;
pub mod slow;
mod statistics;
mod stream;
mod update;
pub mod waits;
pub mod wear;

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use lab::cluster::Cluster;
use lab::corosync::Settings;
use lab::{Host, Lab};
use serde::de::DeserializeOwned;

pub use lab::statistics::{millis, percentile};
pub use report::Report;
pub use statistics::{STATISTICS_OPTION, run_statistics};
pub use stream::{STREAM_OPTION, run_stream};

/// Runs a hidden subcommand of this program on a host, and returns what it has printed as JSON. A thread would stay outside
/// the host's PID namespace, where the daemon neither searches its descriptors nor recognizes its temporary files.
fn run_on<T: DeserializeOwned>(host: &Host, arguments: &str) -> Result<T> {
    let program = std::env::current_exe()?;
    let printed = host.sh_ok(&format!("exec '{}' {arguments}", program.display()))?;
    Ok(serde_json::from_str(&printed)?)
}

/// Starts a cluster with the timers of a real one: with the short ones of the tests, a large ring does not form.
fn start_cluster(program: &Path, messaging: &str, nodes: usize) -> Result<Cluster> {
    let mut settings = Settings::new(nodes).with_messaging(messaging);
    settings.use_timers_of_a_new_cluster();
    Cluster::start_with(&settings, &vec![program.to_owned(); nodes])
}

/// Delays packets so that a round trip between any two hosts takes `round_trip`, and prints how long it does take.
/// Returns the distance of each host.
fn spread(lab: &mut Lab, round_trip: Duration) -> Result<Duration> {
    /// With a distance of zero there would be no relay, which is quicker than any that was asked for.
    const LEAST: Duration = Duration::from_micros(2);
    if round_trip.is_zero() || lab.hosts().len() < 2 {
        return Ok(Duration::ZERO);
    }
    let mut measure = |distance| {
        (1..=lab.hosts().len()).try_for_each(|id| lab.set_distance(id, distance))?;
        floor::round_trips(lab, 2, 1)
    };
    // The distances of two hosts add up. The threads that delay the packets take time of their own, which depends on
    // how long they sleep, so this searches for the distance.
    let (mut near, mut far) = (LEAST, LEAST + round_trip / 2);
    for _ in 0..6 {
        let middle = (near + far) / 2;
        match measure(middle)? < round_trip {
            true => near = middle,
            false => far = middle,
        }
    }
    let distance = (near + far) / 2;
    eprintln!("a round trip takes {:.2} ms", millis(measure(distance)?));
    Ok(distance)
}

/// Makes a call so many times, and returns how long each took.
fn time_calls(count: usize, mut call: impl FnMut() -> Result<()>) -> Result<Vec<Duration>> {
    let time = |_| {
        let start = lab::wait::now();
        call()?;
        Ok(start.elapsed())
    };
    (0..count).map(time).collect()
}

/// One of the two daemons to compare.
#[derive(Clone, Debug)]
pub struct Side {
    /// Name shown in the table.
    pub name: String,
    /// The program, which is started with the argument `-f`.
    pub binary: PathBuf,
}

impl FromStr for Side {
    type Err = anyhow::Error;

    /// Parses `NAME=PATH`, `PATH`, or the name of an installed program.
    fn from_str(text: &str) -> Result<Self> {
        let (name, path) = text.split_once('=').unwrap_or_else(|| {
            let last = text.rsplit('/').next().unwrap_or(text);
            (last, text)
        });
        ensure!(!name.is_empty() && !path.is_empty(), "expected NAME=PATH");
        let mut binary = PathBuf::from(path);
        if path.contains('/') {
            // The hosts have a different working directory.
            binary = Path::new(path)
                .canonicalize()
                .with_context(|| format!("no program {path}"))?;
        }
        Ok(Self {
            name: name.to_owned(),
            binary,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sides_default_to_program_name() {
        let side: Side = "corosync".parse().unwrap();
        assert_eq!(
            (side.name.as_str(), side.binary.to_str()),
            ("corosync", Some("corosync"))
        );
        let side: Side = "x=/bin/sh".parse().unwrap();
        assert_eq!(side.name, "x");
        assert!(side.binary.is_absolute());
        assert!("x=".parse::<Side>().is_err());
        assert!("x=/no/such".parse::<Side>().is_err());
    }
}
