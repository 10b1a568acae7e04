//! Clients on all nodes that compete for one lock, as Proxmox VE's services do, and read the
//! versions of the files meanwhile.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};

use super::hosts::Hosts;
use crate::files;
use crate::wait::rest;

const DIRECTORY: &str = "priv/lock";
const LOCK: &str = "priv/lock/soak";
/// How long a client holds the lock, and how long it rests afterwards.
const HELD: Duration = Duration::from_millis(50);
const PAUSE: Duration = Duration::from_millis(300);

/// The lock and who holds it.
#[derive(Debug)]
pub(super) struct Locks {
    holder: Mutex<Option<usize>>,
    violation: Mutex<Option<String>>,
    /// Whether clients ask for the release of old locks.
    expire: bool,
}

impl Locks {
    /// Without `expire`, no lock is released because of its age: the C daemon determines that with
    /// the clock, which jumps.
    pub(super) fn new(hosts: &Hosts, expire: bool) -> Result<Self> {
        fs::create_dir_all(hosts.cluster.path(1, DIRECTORY))?;
        Ok(Self {
            holder: Mutex::default(),
            violation: Mutex::default(),
            expire,
        })
    }

    /// Runs the clients while `work` runs. Nodes in `isolated`, of a cluster with another
    /// implementation, only read: if they lost the lock, they would release that of another node.
    pub(super) fn during(
        &self,
        roots: &[(usize, PathBuf)],
        isolated: &[usize],
        work: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let end = AtomicBool::new(false);
        let result = thread::scope(|scope| {
            for (id, root) in roots {
                scope.spawn(|| {
                    while !end.load(Ordering::Relaxed) {
                        self.turn(*id, root, isolated);
                        rest(PAUSE);
                    }
                });
            }
            let result = work();
            end.store(true, Ordering::Relaxed);
            result
        });
        result?;
        let violation = self
            .violation
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        match violation.as_ref() {
            Some(text) => bail!("{text}"),
            None => Ok(()),
        }
    }

    /// Takes the lock, holds it for a moment, and releases it.
    fn turn(&self, id: usize, root: &Path, isolated: &[usize]) {
        // Fails while the daemon does not run.
        drop(fs::read(root.join(".version")));
        if isolated.contains(&id) {
            return;
        }
        let lock = root.join(LOCK);
        if fs::create_dir(&lock).is_err() {
            if self.expire {
                drop(files::set_time(&lock, 0));
            }
            return;
        }
        if let Some(other) = self.set_holder(Some(id)) {
            let text = format!("n{id} got the lock that n{other} held");
            *self
                .violation
                .lock()
                .unwrap_or_else(PoisonError::into_inner) = Some(text);
        }
        rest(HELD);
        self.set_holder(None);
        // If it fails, the lock stays until the end of the round.
        drop(fs::remove_dir(lock));
    }

    fn set_holder(&self, holder: Option<usize>) -> Option<usize> {
        let mut place = self.holder.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut place, holder)
    }

    /// Removes a lock that was left behind.
    pub(super) fn release(&self, roots: &[(usize, PathBuf)]) -> Result<()> {
        self.set_holder(None);
        for (_, root) in roots {
            match fs::remove_dir(root.join(LOCK)) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(error.into());
                }
                _ => {}
            }
        }
        Ok(())
    }
}
