//! All that a turn needs outside its own process. The tests replace each part.

pub(crate) mod knock;
pub(crate) mod settings;
pub(crate) mod share;
pub(crate) mod survey;
pub(crate) mod time;

use std::{fmt, io, path::Path, sync::Arc};

use anyhow::Result;
use pmxcfs_client::address::node_name;

use self::{
    knock::{Knocker, ThroughRecords},
    settings::Disk,
    survey::{AskingWatches, Surveyor},
    time::{BootClock, Clock},
};
use crate::{
    cluster::{Cluster, Mounted},
    systemd::{Systemctl, Systemd},
};

#[derive(Clone)]
pub(crate) struct Host {
    /// The name of this node.
    pub(crate) node: String,
    pub(crate) disk: Disk,
    pub(crate) systemd: Arc<dyn Systemd>,
    pub(crate) cluster: Arc<dyn Cluster>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) knocker: Arc<dyn Knocker>,
    pub(crate) surveyor: Arc<dyn Surveyor>,
    /// Asks the user a question. Without a terminal, it returns nothing.
    pub(crate) ask: fn(&str) -> io::Result<Option<bool>>,
}

impl fmt::Debug for Host {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.node)
    }
}

impl Host {
    /// The host on which this program runs.
    pub(crate) fn real(mountpoint: &Path) -> Result<Self> {
        let node = node_name()?;
        let cluster: Arc<dyn Cluster> = Arc::new(Mounted::new(mountpoint));
        Ok(Self {
            knocker: Arc::new(ThroughRecords {
                node: node.clone(),
                cluster: Arc::clone(&cluster),
            }),
            node,
            surveyor: Arc::new(AskingWatches(Arc::clone(&cluster))),
            ask: corosync_os::cli::ask,
            disk: Disk::usual(),
            systemd: Arc::new(Systemctl::default()),
            cluster,
            clock: Arc::new(BootClock),
        })
    }
}
