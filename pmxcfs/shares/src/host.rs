//! All that a turn needs outside its own process. The tests replace each part.

use std::{fmt, path::Path, sync::Arc};

use anyhow::Result;
use pmxcfs_client::address::node_name;

use super::{
    cluster::{Cluster, Mounted},
    knock::{Knocker, ThroughRecords},
    settings::Disk,
    systemd::{Systemctl, Systemd},
    time::{BootClock, Clock},
};

#[derive(Clone)]
pub(super) struct Host {
    /// The name of this node.
    pub(super) node: String,
    pub(super) disk: Disk,
    pub(super) systemd: Arc<dyn Systemd>,
    pub(super) cluster: Arc<dyn Cluster>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) knocker: Arc<dyn Knocker>,
}

impl fmt::Debug for Host {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.node)
    }
}

impl Host {
    /// The host on which this program runs.
    pub(super) fn real(mountpoint: &Path) -> Result<Self> {
        let node = node_name()?;
        let cluster: Arc<dyn Cluster> = Arc::new(Mounted::new(mountpoint));
        Ok(Self {
            knocker: Arc::new(ThroughRecords {
                node: node.clone(),
                cluster: Arc::clone(&cluster),
            }),
            node,
            disk: Disk::usual(),
            systemd: Arc::new(Systemctl::default()),
            cluster,
            clock: Arc::new(BootClock),
        })
    }
}
