//! Measures how soon `pmxcfs watch` reports a change of another node, and what idle watchers cost.

use std::fs;
use std::io::{BufRead as _, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::Parser;

use tests::bench::{millis, percentile};
use tests::lab::cluster::Cluster;
use tests::lab::daemon::binary;
use tests::lab::{needs, require};
use tests::wait::now;

/// Writes of each kind per round.
const WRITES: usize = 500;

/// Measure 'pmxcfs watch' in a cluster of three nodes, with the daemons in PMXCFS_BIN and COROSYNC_BIN.
/// Requires root.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// Rounds, each with and without idle watchers
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Idle watchers on the node that writes
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u8).range(1..))]
    idle: u8,
}

/// A running `pmxcfs watch` of one file.
struct Watcher(Child, Lines<BufReader<ChildStdout>>);

impl Watcher {
    fn start(cluster: &Cluster, id: usize, path: &str) -> Result<Self> {
        let mut command = Command::new(binary()?);
        command.args(["watch", "--initial", path, "--runtime-dir"]);
        command.arg(cluster.lab.host(id).path("/run/pve-cluster"));
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let lines = BufReader::new(child.stdout.take().context("no output")?).lines();
        let mut watcher = Self(child, lines);
        watcher.await_event().map(|()| watcher)
    }

    fn await_event(&mut self) -> Result<()> {
        Ok(self.1.next().context("the watcher has ended")?.map(drop)?)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Overwrites a file on node 1 again and again; each time lasts until `then` has returned.
fn write(cluster: &Cluster, mut then: impl FnMut() -> Result<()>) -> Result<Vec<Duration>> {
    let path = cluster.path(1, "busy");
    let once = |number| {
        let start = now();
        fs::write(&path, format!("{number:400}"))?;
        then().map(|()| start.elapsed())
    };
    (0..WRITES).map(once).collect()
}

pub(crate) fn measure(arguments: &Arguments) -> Result<()> {
    require(&needs::MOUNTS)?;
    let cluster = Cluster::start(3)?;
    for name in ["busy", "idle"] {
        fs::write(cluster.path(1, name), "")?;
    }
    let (mut events, mut alone, mut watched) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..arguments.rounds {
        let mut watcher = Watcher::start(&cluster, 2, "busy")?;
        events.extend(write(&cluster, || watcher.await_event())?);
        drop(watcher);
        alone.extend(write(&cluster, || Ok(()))?);
        let idle = (0..arguments.idle).map(|_| Watcher::start(&cluster, 1, "idle"));
        let _idle: Vec<Watcher> = idle.collect::<Result<_>>()?;
        watched.extend(write(&cluster, || Ok(()))?);
    }
    let [median, slow] = [50, 99].map(|percent| millis(percentile(&mut events, percent)));
    println!(
        "from open until the event on another node: median {median:.2} ms, 99th percentile {slow:.2} ms"
    );
    let [without, with] = [&mut alone, &mut watched].map(|times| millis(percentile(times, 50)));
    println!(
        "median overwrite: {without:.3} ms, with {} idle watchers {with:.3} ms ({:.3})",
        arguments.idle,
        with / without
    );
    cluster.stop()
}
