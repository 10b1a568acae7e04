//! Looks at the node again and again, for commands that keep running.

use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use corosync_client::status::Node;
use nix::sys::statvfs::{Statvfs, statvfs};

use super::verdict::verdict;
use crate::cluster::conf::ClusterConf;
use crate::host::corosync::conf_file;
use crate::host::corosync::state::State;
use crate::host::health::Health;
use crate::host::keys::cert::list::{Shown, list};
use crate::host::pve::Response;
use crate::host::replication::Replication;
use crate::host::{Host, clusterconf, pve, unix_time};

/// A mount that does not answer for this long counts as hung.
const TIMEOUT: Duration = Duration::from_secs(3);

/// What is read from the mount.
#[derive(Debug)]
pub(super) struct Mounted {
    conf: Option<ClusterConf>,
    replication: Replication,
    pub(super) certificates: Vec<Shown>,
    pub(super) space: Option<Statvfs>,
}

/// One look.
#[derive(Debug)]
pub(crate) struct Look {
    pub(crate) health: Health,
    pub(super) conf: Option<ClusterConf>,
    pub(super) ring: Option<(State, Vec<Node>)>,
    pub(super) conflicts: Option<usize>,
    pub(super) mounted: Option<Mounted>,
}

#[derive(Debug)]
pub(crate) struct Monitor {
    host: Host,
    reads_certificates: bool,
    /// The read of the mount that has not returned yet. There is never a second one.
    reading: Option<Receiver<Option<Mounted>>>,
}

impl Monitor {
    pub(crate) fn new(host: &Host, reads_certificates: bool) -> Self {
        Self {
            host: host.clone(),
            reads_certificates,
            reading: None,
        }
    }

    pub(crate) fn look(&mut self) -> Look {
        let mounted = self.read_mount();
        let paths = &self.host.paths;
        let (conf, replication) = match &mounted {
            Some(it) => (it.conf.clone(), it.replication.clone()),
            None => {
                let conf = conf_file::read(&paths.local_conf());
                (conf.ok().flatten(), Replication::read(paths, false))
            }
        };

        let mount = match (&mounted, &self.reading) {
            (Some(_), _) => Response::Answers,
            (None, None) => Response::Stopped,
            (None, Some(_)) => Response::Hangs,
        };
        let (health, ring) = verdict(&self.host, mount, conf.as_ref(), &replication);
        Look {
            health,
            conf,
            ring: ring.ok(),
            conflicts: replication.conflicts,
            mounted,
        }
    }

    fn read_mount(&mut self) -> Option<Mounted> {
        // A late answer is outdated.
        let is_pending = |it: &Receiver<_>| {
            matches!(
                it.recv_timeout(Duration::ZERO),
                Err(RecvTimeoutError::Timeout)
            )
        };
        self.reading = self.reading.take().filter(is_pending);
        if self.reading.is_some() {
            return None;
        }
        let (give, take) = channel();
        let (host, reads_certificates) = (self.host.clone(), self.reads_certificates);
        let work = move || drop(give.send(read(&host, reads_certificates)));
        thread::Builder::new().spawn(work).ok()?;
        let answer = take.recv_timeout(TIMEOUT);
        self.reading = answer.is_err().then_some(take);
        answer.ok()?
    }
}

pub(super) fn certificates_in_use(host: &Host) -> Vec<Shown> {
    let removed = clusterconf::removed_nodes(&host.paths);
    let mut all = list(host, unix_time()).certificates;
    all.retain(|it| it.node.as_ref().is_none_or(|node| !removed.contains(node)));
    all
}

fn read(host: &Host, reads_certificates: bool) -> Option<Mounted> {
    let paths = &host.paths;
    (pve::state(paths) != pmxcfs_client::mount::State::Unmounted).then(|| Mounted {
        conf: conf_file::read(&paths.cluster_conf()).ok().flatten(),
        replication: Replication::read(paths, true),
        certificates: match reads_certificates {
            true => certificates_in_use(host),
            false => Vec::new(),
        },
        space: statvfs(&paths.pve("")).ok(),
    })
}
