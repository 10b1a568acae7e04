//! The daemons that a benchmark starts.

use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::start_cluster;
use lab::cluster::Cluster;
use lab::daemon::{MOUNT_POINT, Pmxcfs};
use lab::{Host, Lab};

/// Test hosts with a running `pmxcfs` on each. Fields are dropped in order: daemons stop before
/// their host.
#[derive(Debug)]
pub(crate) enum Nodes {
    Standalone { pmxcfs: Pmxcfs, lab: Lab },
    Cluster(Cluster),
}

impl Nodes {
    /// Starts a cluster of `count` nodes on these messaging daemons, or a standalone node.
    pub(crate) fn start(program: &Path, messaging: Option<&str>, count: usize) -> Result<Self> {
        let Some(messaging) = messaging else {
            let lab = Lab::new(1)?;
            let pmxcfs = Pmxcfs::start_binary(lab.host(1), program, &["-l"])?;
            return Ok(Self::Standalone { pmxcfs, lab });
        };
        Ok(Self::Cluster(start_cluster(program, messaging, count)?))
    }

    /// The host of the first node.
    pub(crate) fn host(&self) -> &Host {
        match self {
            Self::Standalone { lab, .. } => lab.host(1),
            Self::Cluster(cluster) => cluster.lab.host(1),
        }
    }

    /// Its mounted directory.
    pub(crate) fn dir(&self) -> PathBuf {
        self.host().path(MOUNT_POINT)
    }

    /// The process ID of the first node's `pmxcfs`.
    pub(super) fn pid(&self) -> Result<u32> {
        match self {
            Self::Standalone { pmxcfs, .. } => Ok(pmxcfs.program().pid()),
            Self::Cluster(cluster) => Ok(cluster.pmxcfs(1)?.pid()),
        }
    }
}
