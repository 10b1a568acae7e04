//! Clients on all nodes that compete for one lock, as Proxmox VE's services do, and read the
//! versions of the files meanwhile.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Result, bail};

use super::hosts::Hosts;
use lab::files;
use lab::threads::{End, in_background};
use lab::wait::rest;

const DIRECTORY: &str = "priv/lock";
const LOCK: &str = "priv/lock/soak";
/// How long a client holds the lock, and how long it rests afterwards.
const HELD: Duration = Duration::from_millis(50);
const PAUSE: Duration = Duration::from_millis(300);

/// The lock and who holds it.
#[derive(Debug)]
pub(super) struct Locks {
    holder: Mutex<Option<usize>>,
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
        let compete = |(id, root): &(usize, PathBuf), end: &End| {
            let mut result = Ok(());
            while !end.is_reached() {
                result = self.turn(*id, root, isolated).and(result);
                rest(PAUSE);
            }
            result
        };
        let (result, clients) = in_background(roots, compete, work);
        result.and(clients.into_iter().collect())
    }

    /// Takes the lock, holds it for a moment, and releases it. Fails if another client held it too.
    fn turn(&self, id: usize, root: &Path, isolated: &[usize]) -> Result<()> {
        // Fails while the daemon does not run.
        drop(fs::read(root.join(".version")));
        if isolated.contains(&id) {
            return Ok(());
        }
        let lock = root.join(LOCK);
        if fs::create_dir(&lock).is_err() {
            if self.expire {
                drop(files::set_time(&lock, 0));
            }
            return Ok(());
        }
        let other = self.set_holder(Some(id));
        rest(HELD);
        self.set_holder(None);
        // If it fails, the lock stays until the end of the round.
        drop(fs::remove_dir(lock));
        other.map_or(Ok(()), |other| {
            bail!("n{id} got the lock that n{other} held")
        })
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
