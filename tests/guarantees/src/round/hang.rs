//! The fault `hang-for-good`: what works with a node switched off must also work while its daemon hangs.

use std::fs;
use std::time::Duration;

use anyhow::Result;

use super::Round;
use crate::faults::Kind;
use lab::cluster::SYNC_DEADLINE;
use lab::files;
use lab::wait::{eventually_ok, machine_clock};

const LOCK: &str = "priv/lock/hung";
const LOCK_LIFETIME: Duration = Duration::from_secs(120);

impl Round<'_> {
    pub(super) fn hang_with_lock(&mut self, id: usize) -> Result<()> {
        files::unshared(|| fs::create_dir(self.nodes.cluster.path(id, LOCK)))?;
        self.begin_on(Kind::PausePmxcfs, id)
    }

    /// Restarts the healthy daemons in turn, and has one of them take the lock.
    pub(super) fn outlast_hang(&mut self, healthy: &[usize]) -> Result<()> {
        for &id in healthy {
            let begun = machine_clock();
            self.begin_on(Kind::KillPmxcfs, id)?;
            self.note_down(&[id], begun);
            self.start(&[id])?;
            self.await_progress(id)?;
        }
        let lock = self.nodes.cluster.path(healthy[0], LOCK);
        eventually_ok(
            LOCK_LIFETIME + SYNC_DEADLINE,
            "the expiry of a lock",
            || {
                // The request for the release always fails.
                drop(files::set_time(&lock, 0));
                Ok(files::unshared(|| fs::create_dir(&lock))?)
            },
        )?;
        self.note("the lock has expired");
        Ok(())
    }
}
