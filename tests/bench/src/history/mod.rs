//! What the history of files costs a daemon that starts, in CPU time and memory, by the size of the log.

pub(crate) mod log;

use std::fmt;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use self::log::{DIRECTORY as LOG, Past, VERSIONS, WANTED};
use super::database;
use lab::cluster::Cluster;
use lab::corosync::{Corosync, Settings};
use lab::daemon::{Pmxcfs, binary};
use lab::process::{cpu_time, peak_memory};
use lab::wait::{now, rest};
use lab::{Host, Lab};

/// The guests in the tree.
const GUESTS: usize = 100;
/// The thread of a history has nothing to do if it does not run for so long.
const IDLE: Duration = Duration::from_secs(2);

/// What a start costs the daemon.
#[derive(Debug, Serialize)]
struct Cost {
    name: &'static str,
    cpu: Duration,
    /// In bytes.
    memory: u64,
}

/// The costs for each size of the log, in MB.
#[derive(Debug, Default, Serialize)]
pub struct Report(Vec<(u32, Vec<Cost>)>);

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<56}", "CPU time in ms / memory in MB")?;
        for (size, _) in &self.0 {
            write!(f, "{:>18}", format!("log of {size} MB"))?;
        }
        for (row, Cost { name, .. }) in self.0.iter().take(1).flat_map(|it| &it.1).enumerate() {
            write!(f, "\n{name:<56}")?;
            for cost in self.0.iter().map(|it| &it.1[row]) {
                let (cpu, memory) = (cost.cpu.as_millis(), cost.memory >> 20);
                write!(f, "{:>18}", format!("{cpu} / {memory}"))?;
            }
        }
        Ok(())
    }
}

/// Measures a cluster for each size of the log, in MB.
///
/// # Errors
/// If a cluster does not start, or an answer is wrong.
pub fn measure(nodes: usize, sizes: &[u32], log: impl Fn(&str)) -> Result<Report> {
    let mut report = Report::default();
    for size in sizes {
        let costs = Run::new(nodes, *size, &log).and_then(Run::all);
        let costs = costs.with_context(|| format!("log of {size} MB"))?;
        report.0.push((*size, costs));
    }
    Ok(report)
}

/// Waits until none of these daemons works on its history.
pub(crate) fn await_idle(daemons: &[u32]) -> Result<()> {
    let progress = || -> Result<Vec<String>> {
        let mut found = Vec::new();
        for pid in daemons {
            for thread in fs::read_dir(format!("/proc/{pid}/task"))?.flatten() {
                let read = |name| fs::read_to_string(thread.path().join(name));
                if read("comm").is_ok_and(|name| name == "pmxcfs-history\n") {
                    found.push(read("schedstat")?);
                }
            }
        }
        Ok(found)
    };
    loop {
        let before = progress()?;
        rest(IDLE);
        if progress()? == before {
            return Ok(());
        }
    }
}

struct Run<'a> {
    log: &'a dyn Fn(&str),
    cluster: Cluster,
    size: u32,
    costs: Vec<Cost>,
}

impl<'a> Run<'a> {
    fn new(nodes: usize, size: u32, log: &'a dyn Fn(&str)) -> Result<Self> {
        let lab = Lab::new(nodes)?;
        let corosync = Corosync::start_cluster(&lab, &Settings::new(nodes))?;
        database::install(&lab, GUESTS)?;
        let changes = log::tree_changes();
        for host in lab.hosts() {
            host.sh_ok(&format!(
                "sqlite3 /var/lib/pve-cluster/config.db \"{changes}\""
            ))?;
        }
        Ok(Self {
            log,
            cluster: Cluster::over(lab, corosync, &vec![binary()?; nodes])?,
            size,
            costs: Vec::new(),
        })
    }

    fn host(&self) -> &Host {
        self.cluster.lab.host(1)
    }

    fn all(mut self) -> Result<Vec<Cost>> {
        let ids = Vec::from_iter(1..=self.cluster.binaries.len());
        self.stop(&ids)?;
        let past = Past::before(&self.host().path(LOG), u64::from(self.size) << 20)?;
        for host in self.cluster.lab.hosts() {
            past.write(&host.path(LOG))?;
        }
        let begun = now();
        self.start(&ids)?;
        let (size, took) = (self.size, begun.elapsed());
        (self.log)(&format!(
            "{size} MB: all nodes have written after {took:.1?}"
        ));
        // The first comparison with each node goes through the whole log.
        let script = format!("'{}' history {WANTED}", binary()?.display());
        for host in self.cluster.lab.hosts() {
            let list = host.sh_ok(&script)?;
            ensure!(list.matches(" qm ").count() as u64 == VERSIONS, "{list}");
        }
        self.note_start("first start, with index and comparisons")?;
        let index = fs::metadata(self.host().path(LOG).join("index.db"));
        let index = index.map_or(0, |it| it.len() >> 10);
        (self.log)(&format!("{size} MB: the index has {index} KiB"));
        self.stop(&[1])?;
        self.start(&[1])?;
        self.note_start("restart")?;
        self.stop(&[1])?;
        self.start_with(&[1], self.size - self.size / 16)?;
        self.note_start("restart with a limit that is a sixteenth lower")?;
        Ok(self.costs)
    }

    fn stop(&mut self, ids: &[usize]) -> Result<()> {
        let mut daemons = ids
            .iter()
            .filter_map(|id| self.cluster.pmxcfs[id - 1].take());
        daemons.try_for_each(Pmxcfs::stop_ok)
    }

    /// With a limit under which the log is nearly full.
    fn start(&mut self, ids: &[usize]) -> Result<()> {
        self.start_with(ids, log::limit_above(self.size))
    }

    fn start_with(&mut self, ids: &[usize], limit: u32) -> Result<()> {
        let limit = limit.to_string();
        for id in ids {
            self.cluster
                .start_pmxcfs(*id, &["--history-size", &limit])?;
        }
        self.cluster.await_in_sync()
    }

    fn daemons(&self) -> Vec<u32> {
        let daemons = self.cluster.pmxcfs.iter().flatten();
        daemons.map(|daemon| daemon.program().pid()).collect()
    }

    /// Notes all that the daemon of node 1 has used since its start.
    fn note_start(&mut self, name: &'static str) -> Result<()> {
        await_idle(&self.daemons())?;
        let pid = self.cluster.pmxcfs(1)?.pid();
        let (size, cpu, memory) = (self.size, cpu_time(pid)?, peak_memory(pid)?);
        (self.log)(&format!(
            "{size} MB: {name}: {cpu:.1?}, {} MB",
            memory >> 20
        ));
        self.costs.push(Cost { name, cpu, memory });
        Ok(())
    }
}
