//! The daemons that a benchmark starts.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};

use crate::lab::Lab;
use crate::lab::cluster::Cluster;
use crate::lab::corosync::Settings;
use crate::lab::daemon::{MOUNT_POINT, Pmxcfs};

/// Test hosts with a running `pmxcfs` on each. Fields are dropped in order: daemons stop before
/// their host.
#[derive(Debug)]
pub(super) enum Nodes {
    Standalone { pmxcfs: Pmxcfs, _lab: Lab },
    Cluster(Cluster),
}

impl Nodes {
    /// Starts a cluster of `count` nodes on these messaging daemons, or a standalone node.
    pub(super) fn start(program: &Path, messaging: Option<&str>, count: usize) -> Result<Self> {
        let Some(messaging) = messaging else {
            let lab = Lab::new(1)?;
            let pmxcfs = Pmxcfs::start_binary(lab.host(1), program, &["-l"])?;
            return Ok(Self::Standalone { pmxcfs, _lab: lab });
        };
        let mut settings = Settings::new(count).with_messaging(messaging);
        // With the short timers of the tests, a large ring does not form.
        settings.use_default_timers();
        let programs = vec![program.to_owned(); count];
        Ok(Self::Cluster(Cluster::start_with(&settings, &programs)?))
    }

    /// Adds this to the round trips of a cluster's last node.
    pub(super) fn move_last_away(&mut self, round_trip: Duration) -> Result<()> {
        let Self::Cluster(cluster) = self else {
            bail!("a standalone node has no network");
        };
        let last = cluster.lab.hosts().len();
        cluster.lab.set_distance(last, round_trip)
    }

    /// The mounted directory of the first node.
    pub(super) fn dir(&self) -> PathBuf {
        match self {
            Self::Standalone { pmxcfs, .. } => pmxcfs.root().to_owned(),
            Self::Cluster(cluster) => cluster.lab.host(1).path(MOUNT_POINT),
        }
    }

    /// The process ID of the first node's `pmxcfs`.
    pub(super) fn pid(&self) -> Result<u32> {
        match self {
            Self::Standalone { pmxcfs, .. } => Ok(pmxcfs.program().pid()),
            Self::Cluster(cluster) => Ok(cluster.pmxcfs(1)?.pid()),
        }
    }
}
