//! What questions about the history of files cost in CPU time and memory, by the size of the log.

mod log;

use std::fmt;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::Serialize;
use serde_json::Value;

use self::log::{Past, VERSIONS, WANTED};
use super::database;
use lab::cluster::{Cluster, SYNC_DEADLINE};
use lab::corosync::{Corosync, Settings};
use lab::daemon::{Pmxcfs, binary, built};
use lab::process::{Usage, cpu_time, peak_memory, reset_peak_memory};
use lab::wait::{eventually_ok, now, rest};
use lab::{Host, Lab, Program};

const LOG: &str = "/var/lib/pve-cluster/history";
const API: &str = "https://127.0.0.1:8006/api2/json";
/// The guests in the tree, and its version, which leaves room for the changes before it.
const GUESTS: usize = 100;
const VERSION: u64 = 100_000_000;
/// Each question is asked so often.
const RUNS: u32 = 10;
/// Changes that follow each other too quickly for their authors to reach the other nodes.
const SAVES: u32 = 10_200;
/// The thread of a history has nothing to do if it does not run for so long.
const IDLE: Duration = Duration::from_secs(2);

/// What something costs one process.
#[derive(Debug, Serialize)]
struct Cost {
    name: String,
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

struct Run<'a> {
    log: &'a dyn Fn(&str),
    cluster: Cluster,
    size: u32,
    pvecm: PathBuf,
    costs: Vec<Cost>,
}

impl<'a> Run<'a> {
    fn new(nodes: usize, size: u32, log: &'a dyn Fn(&str)) -> Result<Self> {
        let lab = Lab::new(nodes)?;
        let corosync = Corosync::start_cluster(&lab, &Settings::new(nodes))?;
        database::install(&lab, GUESTS)?;
        let update = format!("UPDATE tree SET version = {VERSION} WHERE inode = 0");
        for host in lab.hosts() {
            host.sh_ok(&format!(
                "sqlite3 /var/lib/pve-cluster/config.db '{update}'"
            ))?;
        }
        Ok(Self {
            log,
            cluster: Cluster::over(lab, corosync, &vec![binary()?; nodes])?,
            size,
            pvecm: built("pvecm", "PVECM_BIN")?,
            costs: Vec::new(),
        })
    }

    fn host(&self) -> &Host {
        self.cluster.lab.host(1)
    }

    fn all(mut self) -> Result<Vec<Cost>> {
        let (pmxcfs, pvecm) = (binary()?, self.pvecm.clone());
        let (history, pvecm) = (format!("'{}' history", pmxcfs.display()), pvecm.display());
        self.host().sh_ok(&format!("'{pvecm}' updatecerts"))?;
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
        let script = format!("{history} {WANTED}");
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

        self.ask("history of a file", &script, None)?;
        self.ask("recent changes", &history, None)?;
        // A log of 1 MB has 512 changes.
        for later in [40, 400] {
            let at = format!("\"$(date -ud @{} '+%F %T UTC')\"", past.time(later));
            let script = format!("{history} restore nodes --at {at} --dry-run");
            self.ask(
                &format!("restore --at, {later} changes back"),
                &script,
                None,
            )?;
        }
        let (server, get) = self.serve()?;
        for path in ["", "nodes/n1", WANTED] {
            let script = format!("{get} '{API}/pvecm/history?path={path}'");
            self.ask(&format!("page, /{path}"), &script, Some(&server))?;
        }
        let script = format!("{get} -Z --parallel-immediate '{API}/pvecm/history?path={{,,,}}'");
        self.ask("page, four requests at once", &script, Some(&server))?;
        let four = format!("'{API}/pvecm/undelete?path=nodes{{,/n1,/n1,/n1/qemu-server}}'");
        let codes = "-w '%{http_code} ' | grep '409 409 409 409'";
        let script = format!("{get} -Z --parallel-immediate {four} {codes}");
        self.ask("four refused undeletes at once", &script, Some(&server))?;
        // It reads the history only to find what is missing.
        fs::remove_file(self.cluster.path(1, "pve-www.key"))?;
        let script = format!("'{pvecm}' doctor 2>&1 | grep 'history restore'");
        self.ask("doctor, with a deleted key", &script, None)?;

        self.stop(&[1])?;
        self.start_with(&[1], self.size - self.size / 16)?;
        self.note_start("restart with a limit that is a sixteenth lower")?;
        self.stop(&[1])?;
        self.start(&[1])?;
        let saves = format!("for n in $(seq {SAVES}); do echo $n >/etc/pve/quick-$n; done");
        self.cluster.lab.host(ids.len()).sh_ok(&saves)?;
        self.ask_times(1, "first question after many saves", &history, None)?;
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
        self.start_with(ids, self.size + self.size / 16 + 1)
    }

    fn start_with(&mut self, ids: &[usize], limit: u32) -> Result<()> {
        let limit = limit.to_string();
        for id in ids {
            self.cluster
                .start_pmxcfs(*id, &["--history-size", &limit])?;
        }
        self.cluster.await_in_sync()
    }

    /// Starts the web page. Returns its server, and a command that gets a URL from it.
    fn serve(&self) -> Result<(Program, String)> {
        let host = self.host();
        host.sh_ok("echo root:benchmark | chpasswd")?;
        let server = host.start("serve", &self.pvecm, &["serve"])?;
        let login =
            format!("curl -fsk -d username=root@pam -d password=benchmark {API}/access/ticket");
        let login = eventually_ok(SYNC_DEADLINE, "a login", || host.sh_ok(&login));
        let login: Value = serde_json::from_str(&login.with_context(|| server.log_tail())?)?;
        let ticket = login["data"]["ticket"].as_str().context("no ticket")?;
        Ok((server, format!("curl -fskb 'PVEAuthCookie={ticket}'")))
    }

    fn daemons(&self) -> Vec<u32> {
        let daemons = self.cluster.pmxcfs.iter().flatten();
        daemons.map(|daemon| daemon.program().pid()).collect()
    }

    /// Waits until no daemon works on its history.
    fn await_idle(&self) -> Result<()> {
        let progress = || -> Result<Vec<String>> {
            let mut found = Vec::new();
            for pid in self.daemons() {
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

    fn note(&mut self, name: String, cpu: Duration, memory: u64) {
        (self.log)(&format!(
            "{} MB: {name}: {cpu:.1?}, {} MB",
            self.size,
            memory >> 20
        ));
        self.costs.push(Cost { name, cpu, memory });
    }

    /// Notes all that the daemon of node 1 has used since its start.
    fn note_start(&mut self, name: &str) -> Result<()> {
        self.await_idle()?;
        let pid = self.cluster.pmxcfs(1)?.pid();
        self.note(format!("{name}: daemon"), cpu_time(pid)?, peak_memory(pid)?);
        Ok(())
    }

    fn ask(&mut self, name: &str, script: &str, server: Option<&Program>) -> Result<()> {
        self.ask_times(RUNS, name, script, server)
    }

    /// Notes what a command on node 1 uses, or what it adds to a server. Then notes the most that it adds to a daemon.
    fn ask_times(
        &mut self,
        times: u32,
        name: &str,
        script: &str,
        server: Option<&Program>,
    ) -> Result<()> {
        let usage = |pid: u32| Ok((pid, cpu_time(pid)?, Usage::of(pid)?.rss));
        let pids = server.map(Program::pid).into_iter().chain(self.daemons());
        let before = pids.map(|pid| reset_peak_memory(pid).and_then(|()| usage(pid)));
        let before: Vec<_> = before.collect::<Result<_>>()?;
        // A server's threads come and go, and only the coarser count includes those that have ended.
        let server_time = || server.map(|it| Usage::of(it.pid())).transpose();
        let served = server_time()?;
        let runs = format!("set -e; for run in $(seq {times}); do {script} >/dev/null; done");
        fs::write(self.host().path("/run/question"), runs)?;
        let time = "/usr/bin/time -o /run/used -f '%U %S %M' bash /run/question && cat /run/used";
        let used = self.host().sh_ok(time).with_context(|| name.to_owned())?;
        let added = |(pid, cpu, memory): &(u32, Duration, u64)| {
            let cpu = cpu_time(*pid)?.saturating_sub(*cpu);
            Ok((cpu, peak_memory(*pid)?.saturating_sub(*memory)))
        };
        let mut added: Vec<_> = before.iter().map(added).collect::<Result<_>>()?;
        let (who, cpu, memory) = match served.zip(server_time()?) {
            Some((earlier, later)) => ("server", later.since(&earlier).cpu, added.remove(0).1),
            None => {
                let [user, system, kilobytes] = Vec::from_iter(used.split_whitespace())[..] else {
                    bail!("cannot parse '{used}'");
                };
                let cpu = Duration::from_secs_f64(user.parse::<f64>()? + system.parse::<f64>()?);
                ("command", cpu, kilobytes.parse::<u64>()? << 10)
            }
        };
        self.note(format!("{name}: {who}"), cpu / times, memory);
        let cpu = added.iter().map(|it| it.0).max().unwrap_or_default();
        let memory = added.iter().map(|it| it.1).max().unwrap_or_default();
        self.note(format!("{name}: daemon"), cpu / times, memory);
        Ok(())
    }
}
