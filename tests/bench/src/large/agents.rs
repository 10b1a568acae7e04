//! What HA does on each node: in each round, it renews its lock and replaces its status.

use std::io::{BufRead as _, BufReader, Write as _};
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, io};

use anyhow::{Context, Result};

use lab::daemon::MOUNT_POINT;
use lab::threads::End;
use lab::wait::{eventually, now, rest, unix_seconds};
use lab::{Host, files};

/// Time between two rounds of a node.
pub(super) const INTERVAL: Duration = Duration::from_secs(5);
/// Pause before a round is tried again.
const RETRY: Duration = Duration::from_millis(250);

/// A round that has succeeded.
#[derive(Clone, Copy, Debug)]
struct Round {
    /// When it was first tried, and last.
    due: Instant,
    tried: Instant,
    ended: Instant,
}

/// The process that makes the rounds on one host; see [`serve`]. The daemon recognizes only the temporary files of
/// processes in its own PID namespace, so a thread would not save as Proxmox VE does.
#[derive(Debug)]
pub(super) struct Agent {
    id: usize,
    process: Child,
}

impl Agent {
    pub(super) fn start(host: &Host) -> Result<Self> {
        let (id, program) = (host.id(), std::env::current_exe()?);
        let mut agent = Command::new(program);
        agent.args(["agent", &id.to_string()]);
        agent.stdin(Stdio::piped()).stdout(Stdio::piped());
        let process = host.inside(|| Ok(agent.spawn()?))?;
        Ok(Self { id, process })
    }

    /// Makes a round, and returns whether it succeeded.
    fn round(&mut self) -> Result<bool> {
        let Child { stdin, stdout, .. } = &mut self.process;
        let (requests, answers) = stdin.as_mut().zip(stdout.as_mut()).context("no pipes")?;
        writeln!(requests)?;
        let answer = BufReader::new(answers).lines().next();
        Ok(answer.context("the agent has ended")??.parse()?)
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        // This closes its input, which ends it.
        drop(self.process.wait());
    }
}

/// Makes a round of the node `id` for each line of the standard input, and prints whether it succeeded.
///
/// # Errors
/// If the input cannot be read.
pub fn serve(id: usize) -> Result<()> {
    for request in io::stdin().lines() {
        request?;
        let result = round(MOUNT_POINT.as_ref(), id, unix_seconds());
        println!("{}", result.is_ok());
    }
    Ok(())
}

#[derive(Debug)]
pub(super) struct Agents {
    origin: Instant,
    /// The rounds of each node.
    nodes: Vec<Mutex<Vec<Round>>>,
}

impl Agents {
    pub(super) fn new(count: usize) -> Self {
        Self {
            origin: now(),
            nodes: (0..count).map(|_| Mutex::default()).collect(),
        }
    }

    fn rounds(&self, id: usize) -> MutexGuard<'_, Vec<Round>> {
        self.nodes[id - 1]
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the rounds of a node, until the end or until its host is gone. Those of all nodes are spread evenly over
    /// the interval.
    pub(super) fn work(&self, mut agent: Agent, end: &End) {
        let id = agent.id;
        let mut slot = self.origin + INTERVAL.mul_f64(id as f64 / self.nodes.len() as f64);
        let mut due = now();
        while !end.is_reached() {
            let tried = now();
            let Ok(has_succeeded) = agent.round() else {
                return;
            };
            if !has_succeeded {
                rest(RETRY);
                continue;
            }
            let ended = now();
            self.rounds(id).push(Round { due, tried, ended });
            while slot < ended {
                slot += INTERVAL;
            }
            rest(slot - ended);
            due = now();
        }
    }

    /// Waits until each of these nodes has made a whole round since then.
    pub(super) fn await_saved(
        &self,
        ids: RangeInclusive<usize>,
        since: Instant,
        limit: Duration,
    ) -> Result<()> {
        let has_saved = |id| self.rounds(id).last().is_some_and(|it| it.tried >= since);
        eventually(limit, "a round on each node", || ids.clone().all(has_saved))
    }

    /// The longest round that has ended on these nodes since then, with its failed attempts.
    pub(super) fn longest(&self, ids: RangeInclusive<usize>, since: Instant) -> Duration {
        let rounds = ids.flat_map(|id| self.rounds(id).clone());
        let later = rounds.filter(|it| it.ended >= since);
        later.map(|it| it.ended - it.due).max().unwrap_or_default()
    }
}

/// Makes a round of the node `id` in its mount, at that time in seconds since 1970.
pub(crate) fn round(root: &Path, id: usize, time: u64) -> io::Result<()> {
    let lock = root.join(format!("priv/lock/ha_agent_n{id}_lock"));
    match lock.try_exists()? {
        true => files::set_time(&lock, time.cast_signed())?,
        false => fs::create_dir(lock)?,
    }
    let status = root.join(format!("nodes/n{id}/lrm_status"));
    let text = format!(r#"{{"mode":"active","results":{{}},"state":"active","timestamp":{time}}}"#);
    files::save(&status, text.as_bytes())
}
