//! What HA does on each node: in each round, it renews its lock and replaces its status.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, io};

use anyhow::Result;

use lab::files;
use lab::threads::End;
use lab::wait::{eventually, now, rest, unix_seconds};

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

#[derive(Debug)]
pub(super) struct Agents {
    origin: Instant,
    /// The mount of each node, and its rounds.
    nodes: Vec<(PathBuf, Mutex<Vec<Round>>)>,
}

impl Agents {
    pub(super) fn new(roots: Vec<PathBuf>) -> Self {
        let nodes = roots.into_iter().map(|it| (it, Mutex::default()));
        Self {
            origin: now(),
            nodes: nodes.collect(),
        }
    }

    fn rounds(&self, id: usize) -> MutexGuard<'_, Vec<Round>> {
        self.nodes[id - 1]
            .1
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the rounds of a node. Those of all nodes are spread evenly over the interval.
    pub(super) fn work(&self, id: usize, end: &End) {
        let mut slot = self.origin + INTERVAL.mul_f64(id as f64 / self.nodes.len() as f64);
        let mut due = now();
        files::unshared(|| {
            while !end.is_reached() {
                let tried = now();
                if round(&self.nodes[id - 1].0, id, unix_seconds()).is_err() {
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
        });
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
