//! What services and scripts do on a node. The targets run side by side.
//!
//! Changes are made by a script on the host: only there does `close` search the caller for copies of a descriptor.

use std::fmt;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use serde::Serialize;

use super::files::{Nodes, Source, TargetSpec};
use super::floor::EmptyMount;
use super::{percentile, time_calls};
use lab::cluster::{Cluster, SYNC_DEADLINE};
use lab::files;
use lab::pve2::Service;
use lab::wait::eventually_ok;

const NODES: usize = 3;
const ROUNDS: usize = 9;
const GUESTS: usize = 2000;
const RELEASES: usize = 20;
const LARGE: usize = 500_000;

/// A sample of a running guest.
const SAMPLE: &str = "8640000:guest:running:0:1732616626:4:0.0123456789012345:8589934592:4294967296:\
                      34359738368:0:123456789012:123456789012:1234567890123:1234567890123:4400000000:\
                      0.00:0.00:0.00:0.00:0.00:0.00";

/// Prints the nanoseconds of each change. Its argument is the kind.
const CHANGES: &str = r#"
import os, sys, time
def write(name, mode, size):
    with open(name, mode) as file:
        file.write(b"x" * size)
def replace():
    write(f"file.tmp.{os.getpid()}", "xb", 400)
    os.rename(f"file.tmp.{os.getpid()}", "file")
for number in range(200):
    change = {
        "create": lambda: write(f"{os.getpid()}-{number}", "wb", 400),
        "replace": replace,
        "append": lambda: write(f"{os.getpid()}.log", "ab", 64),
    }[sys.argv[1]]
    start = time.perf_counter_ns()
    change()
    print(time.perf_counter_ns() - start)
"#;

/// The same for a shell with many children.
const EMPTYING: &str = r#"
for _ in $(seq 1500); do sleep 600 >/dev/null 2>&1 & done
for _ in $(seq 9); do
    echo x >file
    start=${EPOCHREALTIME/./}
    : >file
    echo $((${EPOCHREALTIME/./} - start))000
done
kill $(jobs -p)
wait
"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    Missing,
    Stat,
    SmallCall,
    Samples,
    BehindReleases,
    Change(&'static str),
    Emptying,
}

impl Work {
    const IN_A_CLUSTER: [Self; 5] = [
        Self::Missing,
        Self::Stat,
        Self::SmallCall,
        Self::Samples,
        Self::BehindReleases,
    ];
    const ALONE: [Self; 4] = [
        Self::Change("create"),
        Self::Change("replace"),
        Self::Change("append"),
        Self::Emptying,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Missing => "open a missing file",
            Self::Stat => "stat one file",
            Self::SmallCall => "get a small file from pve2",
            Self::Samples => "samples of 2000 guests",
            Self::BehindReleases => "read 500 kB while 20 releases wait",
            Self::Change(kind) => kind,
            Self::Emptying => "empty a file, with 1500 children",
        }
    }

    fn rounds(self) -> usize {
        if self == Self::Emptying { 1 } else { ROUNDS }
    }
}

/// The first node of a target.
struct Node {
    service: Service,
    missing: PathBuf,
    file: PathBuf,
    nodes: Nodes,
}

impl Node {
    fn start(target: &TargetSpec) -> Result<Self> {
        let Source::Program(program, messaging) = &target.source else {
            bail!("not a pmxcfs; use NAME=PROGRAM or NAME=PROGRAM:MESSAGING");
        };
        let nodes = Nodes::start(program, messaging.as_deref(), NODES)?;
        // As on a node without a firewall: empty, and as old as the installation.
        let firewall = nodes.dir().join("firewall");
        fs::create_dir(&firewall)?;
        File::open(&firewall)?.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(1))?;
        let file = nodes.dir().join("storage.cfg");
        fs::write(&file, "dir: local\n")?;
        let mut service = Service::on(nodes.host())?;
        for guest in 0..GUESTS {
            // No daemon archives this kind, which would take gigabytes.
            service.set_status(&format!("rrd/unarchived/{guest}"), SAMPLE)?;
        }
        Ok(Self {
            service,
            missing: firewall.join("100.fw"),
            file,
            nodes,
        })
    }

    /// The times of one round.
    fn time(&mut self, work: Work) -> Result<Vec<Duration>> {
        match work {
            Work::Missing => time_calls(2000, || {
                let error = File::open(&self.missing).err().map(|error| error.kind());
                ensure!(error == Some(ErrorKind::NotFound), "the file exists");
                Ok(())
            }),
            Work::Stat => time_stat(&self.file),
            Work::SmallCall => time_calls(2000, || {
                ensure!(
                    !self.service.file("storage.cfg")?.is_empty(),
                    "the file is empty"
                );
                Ok(())
            }),
            Work::Samples => time_calls(50, || {
                let len = self.service.samples()?.len();
                ensure!(len > GUESTS * SAMPLE.len(), "samples are missing");
                Ok(())
            }),
            Work::BehindReleases => match &self.nodes {
                Nodes::Cluster(cluster) => read_behind_releases(cluster),
                Nodes::Standalone { .. } => bail!("not a cluster like the first target"),
            },
            Work::Change(kind) => self.time_script(&format!("python3 -c '{CHANGES}' {kind}")),
            Work::Emptying => self.time_script(EMPTYING),
        }
    }

    fn time_script(&self, script: &str) -> Result<Vec<Duration>> {
        let output = self
            .nodes
            .host()
            .sh_ok(&format!("cd /etc/pve || exit; {script}"))?;
        let time = |line: &str| Ok(Duration::from_nanos(line.parse()?));
        output.lines().map(time).collect()
    }
}

fn time_stat(file: &Path) -> Result<Vec<Duration>> {
    time_calls(2000, || Ok(fs::metadata(file).map(drop)?))
}

/// A file that a process outside the host has emptied is published by its release, which waits for the other daemons.
fn read_behind_releases(cluster: &Cluster) -> Result<Vec<Duration>> {
    let names = Vec::from_iter((0..RELEASES).map(|it| cluster.path(1, format!("emptied-{it}"))));
    // From another node, so that the kernel has no pages of it.
    files::replace(&cluster.path(2, "large"), &vec![b'x'; LARGE])?;
    // The C daemon does not wait until the others have it.
    eventually_ok(SYNC_DEADLINE, "the large file", || {
        Ok(fs::metadata(cluster.path(1, "large"))?)
    })?;
    names.iter().try_for_each(|name| fs::write(name, "x"))?;
    let emptied: Vec<File> = names.iter().map(File::create).collect::<Result<_, _>>()?;
    (2..=NODES).try_for_each(|id| cluster.pmxcfs(id)?.freeze())?;
    drop(emptied);
    let took = time_calls(1, || {
        ensure!(
            fs::read(cluster.path(1, "large"))?.len() == LARGE,
            "the file is short"
        );
        Ok(())
    });
    (2..=NODES).try_for_each(|id| cluster.pmxcfs(id)?.thaw())?;
    took
}

/// The results.
#[derive(Clone, Debug, Serialize)]
pub struct Times {
    targets: Vec<String>,
    /// Each kind of work, with its median time on each target in microseconds.
    rows: Vec<(&'static str, Vec<f64>)>,
    /// The median time of a `stat` that needs a request, on a mount that does nothing else.
    floor: f64,
}

/// Measures the targets in turns: reads if they are clusters, and changes if they are standalone nodes.
///
/// # Errors
/// If a target is no `pmxcfs`, does not start, or gives a wrong answer.
pub fn measure(targets: &[TargetSpec]) -> Result<Times> {
    let start = |target: &TargetSpec| Node::start(target).with_context(|| target.name.clone());
    let mut nodes = targets.iter().map(start).collect::<Result<Vec<_>>>()?;
    let mut rows = Vec::new();
    let works = match nodes.first().map(|node| &node.nodes) {
        Some(Nodes::Cluster(_)) => &Work::IN_A_CLUSTER[..],
        _ => &Work::ALONE,
    };
    for &work in works {
        let mut took = vec![Vec::new(); nodes.len()];
        for _ in 0..work.rounds() {
            for (node, took) in nodes.iter_mut().zip(&mut took) {
                took.extend(node.time(work).context(work.name())?);
            }
        }
        rows.push((work.name(), took.into_iter().map(median).collect()));
    }
    let targets = targets.iter().map(|it| it.name.clone()).collect();
    let mount = EmptyMount::start()?;
    let floor = median(time_stat(&mount.file)?);
    Ok(Times {
        targets,
        rows,
        floor,
    })
}

/// In microseconds.
fn median(mut took: Vec<Duration>) -> f64 {
    percentile(&mut took, 50).as_secs_f64() * 1e6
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
        write!(f, "\n\nfloor of one request: {:.1}", self.floor)
    }
}
