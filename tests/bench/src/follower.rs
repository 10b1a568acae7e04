//! What a round of HA costs a member that only follows. The first node makes the rounds, and the last one is
//! measured. The targets run side by side, and take turns.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fmt, fs};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Serialize;

use super::files::TargetSpec;
use super::large::agents::round;
use super::{run_on, start_cluster};
use lab::cluster::{Cluster, SYNC_DEADLINE};
use lab::daemon::{MOUNT_POINT, wrapped};
use lab::wait::{eventually_ok, rest, unix_seconds};

/// Rounds that are not measured, while the daemons finish their start.
const WARM_UP: u32 = 30;
/// Rounds in which system calls or instructions are counted. That slows the daemon down, so they come last.
const TRACED: u32 = 50;
/// Rounds of one target before the next has its turn.
const TURN: u32 = 25;
/// Pause after a round, so that the follower does not handle two at once.
const PAUSE: Duration = Duration::from_millis(10);

/// Where Valgrind takes commands, on the follower's host.
const PIPES: &str = "--vgdb-prefix=/run/vgdb";

/// Amounts by the name of a thread or a system call.
type Amounts = BTreeMap<String, f64>;

/// The means for one round.
#[derive(Clone, Debug, Serialize)]
struct Cost {
    target: String,
    cpu_ms: Amounts,
    wake_ups: Amounts,
    system_calls: Amounts,
    /// Outside the kernel, in thousands.
    instructions: f64,
}

/// The results.
#[derive(Clone, Debug, Serialize)]
pub struct Costs(Vec<Cost>);

struct Run {
    cluster: Cluster,
    follower: u32,
    /// The time in the last round. Each round has another one, or it would not change the lock.
    time: u64,
}

/// Measures so many rounds on a cluster of each target.
///
/// # Errors
/// If a target is no cluster of `pmxcfs`, does not start or loses a round, or if `strace` or Valgrind fails.
pub fn measure(targets: &[TargetSpec], nodes: usize, rounds: u32) -> Result<Costs> {
    let start = |it: &TargetSpec| Run::start(it, nodes).with_context(|| it.name.clone());
    let mut runs = targets.iter().map(start).collect::<Result<Vec<_>>>()?;
    let threads = |runs: &[Run]| runs.iter().map(Run::threads).collect::<Result<Vec<_>>>();
    let before = threads(&runs)?;
    for done in (0..rounds).step_by(TURN as usize) {
        runs.iter_mut()
            .try_for_each(|run| run.rounds(TURN.min(rounds - done)))?;
    }
    let after = threads(&runs)?;
    let mut costs = Vec::new();
    for (at, (target, run)) in targets.iter().zip(&mut runs).enumerate() {
        let [cpu_ms, wake_ups] = [0, 1].map(|it| mean(&before[at][it], &after[at][it], rounds));
        costs.push(Cost {
            target: target.name.clone(),
            cpu_ms,
            wake_ups,
            system_calls: mean(&Amounts::new(), &run.trace()?, TRACED),
            instructions: run.count_instructions()? / f64::from(TRACED) / 1e3,
        });
    }
    Ok(Costs(costs))
}

/// Makes a round of the first node for each of these times, on its host.
///
/// # Errors
/// If one fails.
pub fn make_rounds(times: RangeInclusive<u64>) -> Result<()> {
    for time in times {
        round(MOUNT_POINT.as_ref(), 1, time)?;
        rest(PAUSE);
    }
    Ok(())
}

impl Run {
    fn start(target: &TargetSpec, nodes: usize) -> Result<Self> {
        let (program, messaging) = target.cluster()?;
        let cluster = start_cluster(program, messaging, nodes)?;
        for dir in ["priv/lock", "nodes/n1"] {
            fs::create_dir_all(cluster.path(1, dir))?;
        }
        let mut run = Self {
            follower: cluster.pmxcfs(nodes)?.pid(),
            cluster,
            time: unix_seconds(),
        };
        run.rounds(WARM_UP)?;
        Ok(run)
    }

    fn rounds(&mut self, count: u32) -> Result<()> {
        let first = self.time + 1;
        self.time += u64::from(count);
        run_on(
            self.cluster.lab.host(1),
            &format!("rounds {first} {}", self.time),
        )
    }

    /// The milliseconds that the follower's threads have run so far, and how often they have slept.
    fn threads(&self) -> Result<[Amounts; 2]> {
        let [mut cpu_ms, mut wake_ups] = [Amounts::new(), Amounts::new()];
        for task in fs::read_dir(format!("/proc/{}/task", self.follower))? {
            let task = task?.path();
            let read = |name| fs::read_to_string(task.join(name));
            // A thread may exit in the meantime.
            let (Ok(status), Ok(schedstat)) = (read("status"), read("schedstat")) else {
                continue;
            };
            let field = |key| status.lines().find_map(|line| line.strip_prefix(key));
            let name = field("Name:").unwrap_or_default().trim();
            let number = |text: Option<&str>| text.unwrap_or_default().trim().parse::<f64>();
            *cpu_ms.entry(name.to_owned()).or_default() +=
                number(schedstat.split(' ').next())? / 1e6;
            *wake_ups.entry(name.to_owned()).or_default() +=
                number(field("voluntary_ctxt_switches:"))?;
        }
        Ok([cpu_ms, wake_ups])
    }

    /// Counts the follower's system calls in [`TRACED`] rounds.
    fn trace(&mut self) -> Result<Amounts> {
        let mut strace = Command::new("strace");
        strace.args([
            "-f",
            "-c",
            "-U",
            "calls,name",
            "-p",
            &self.follower.to_string(),
        ]);
        let mut strace = (strace.stderr(Stdio::piped()).spawn()).context("cannot run strace")?;
        let mut lines = BufReader::new(strace.stderr.take().context("no output")?).lines();
        let first = lines.next().transpose()?.unwrap_or_default();
        let traced = self.rounds(TRACED);
        kill(Pid::from_raw(strace.id().cast_signed()), Signal::SIGINT)?;
        let lines = lines.collect::<Result<Vec<_>, _>>();
        strace.wait()?;
        ensure!(first.contains("attached"), "{first}");
        traced?;
        Ok(lines?.iter().filter_map(|line| counted(line)).collect())
    }

    /// Restarts the follower under Valgrind, and counts its instructions in [`TRACED`] rounds. Unlike the counters of
    /// the CPU, that works in any virtual machine.
    fn count_instructions(&mut self) -> Result<f64> {
        self.check()?;
        let (id, cluster) = (self.cluster.lab.hosts().len(), &mut self.cluster);
        // The C daemon sometimes hangs when it is asked to stop.
        cluster.pmxcfs[id - 1].take().context("no daemon")?.kill();
        let valgrind = format!(
            "set -- --tool=callgrind --callgrind-out-file=/dev/null {PIPES} '{}' \"$@\"",
            cluster.binaries[id - 1].display()
        );
        let script = cluster.lab.dir().join("callgrind");
        cluster.binaries[id - 1] = wrapped(script, &valgrind, Path::new("valgrind"))?;
        cluster.start_pmxcfs(id, &[])?;
        cluster.await_in_sync()?;
        self.rounds(WARM_UP)?;
        let before = self.instructions()?;
        self.rounds(TRACED)?;
        Ok(self.instructions()? - before)
    }

    fn instructions(&self) -> Result<f64> {
        // No writer waits for a C daemon, so it may lag behind.
        self.check()?;
        let host = self.cluster.lab.hosts().last().context("no host")?;
        let status = host.sh_ok(&format!("vgdb {PIPES} status internal"))?;
        instructions_in(&status).with_context(|| format!("Valgrind has counted nothing: {status}"))
    }

    /// A benchmark of lost writes would be worthless.
    fn check(&self) -> Result<()> {
        let follower = self.cluster.lab.hosts().len();
        eventually_ok(SYNC_DEADLINE, "the last round", || {
            let status = fs::read_to_string(self.cluster.path(follower, "nodes/n1/lrm_status"))?;
            ensure!(status.contains(&self.time.to_string()), "{status}");
            Ok(())
        })
    }
}

/// A row of the summary of `strace`.
fn counted(line: &str) -> Option<(String, f64)> {
    let (calls, name) = line.trim().split_once(' ')?;
    (name != "total").then_some((name.to_owned(), calls.parse().ok()?))
}

/// The sum of Valgrind's lines `events-THREAD: COUNT`. Those with two numbers in their name are about calls under way.
fn instructions_in(status: &str) -> Option<f64> {
    let of_thread = |line: &str| {
        let (thread, count) = line.strip_prefix("events-")?.split_once(": ")?;
        thread
            .parse::<u32>()
            .ok()
            .and(count.trim().parse::<f64>().ok())
    };
    status.lines().filter_map(of_thread).reduce(|a, b| a + b)
}

fn mean(before: &Amounts, after: &Amounts, rounds: u32) -> Amounts {
    let added = |(name, amount): (&String, &f64)| {
        let added = amount - before.get(name).unwrap_or(&0.0);
        (name.clone(), added / f64::from(rounds))
    };
    after.iter().map(added).collect()
}

/// The sum, its multiple of the sum of `first`, and the parts that have at least a hundredth of it.
fn cell(amounts: &Amounts, first: &Amounts, digits: usize) -> String {
    let [sum, first] = [amounts, first].map(|it| it.values().sum::<f64>());
    let mut parts = Vec::from_iter(amounts.iter().filter(|it| *it.1 >= sum / 100.0));
    parts.sort_by(|a, b| b.1.total_cmp(a.1));
    let parts = parts
        .iter()
        .map(|(name, it)| format!("{it:.digits$} {name}"));
    let parts = Vec::from_iter(parts).join(", ");
    format!("{sum:.digits$} ({:.2}): {parts}", sum / first)
}

impl fmt::Display for Costs {
    /// Writes a Markdown table, with the multiples of the first target's costs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| one round | CPU time, ms | wake-ups | system calls | 1,000 instructions |"
        )?;
        write!(f, "|---|---|---|---|---|")?;
        for cost in &self.0 {
            let first = &self.0[0];
            let cells = [
                cell(&cost.cpu_ms, &first.cpu_ms, 3),
                cell(&cost.wake_ups, &first.wake_ups, 1),
                cell(&cost.system_calls, &first.system_calls, 1),
                format!(
                    "{:.0} ({:.2})",
                    cost.instructions,
                    cost.instructions / first.instructions
                ),
            ];
            write!(f, "\n| {} | {} |", cost.target, cells.join(" | "))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instructions_of_each_thread_count_once() {
        let status = "events: Ir\nevents-1: 1300\nframes-1: 1\nevents-1-0: 54\nevents-2: 700\n";
        assert_eq!(instructions_in(status), Some(2000.0));
        assert_eq!(instructions_in("events: Ir\n"), None);
    }

    #[test]
    fn summary_of_strace_becomes_calls_per_round() {
        let summary = "strace: Process 7 detached\n    calls syscall\n--------- -------\n      100 poll\n      \
                       500 fcntl\n        1 fsync\n--------- -------\n      601 total";
        let calls = summary.lines().filter_map(counted).collect();
        let (calls, first) = (
            mean(&Amounts::new(), &calls, 50),
            [("poll".to_owned(), 6.0)],
        );
        assert_eq!(
            cell(&calls, &first.into(), 1),
            "12.0 (2.00): 10.0 fcntl, 2.0 poll"
        );
    }
}
