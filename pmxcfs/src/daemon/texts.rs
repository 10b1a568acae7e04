//! Supplies the virtual files that other parts of the daemon generate.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use pmxcfs_core::memdb::Tree;

use super::logging::LogControl;
use crate::{cluster::StatusService, fs::StatusSource};

/// As in syslog.
const PRIORITY_ERROR: u8 = 3;

/// Serves `.version`, `.members`, `.rrd`, `.clusterlog` and `.debug`.
pub(crate) struct Texts {
    /// The status of the nodes.
    pub status: Arc<StatusService>,
    /// The switch for debug messages.
    pub log: Arc<LogControl>,
}

impl fmt::Debug for Texts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Texts").finish_non_exhaustive()
    }
}

impl StatusSource for Texts {
    fn version(&self, tree: &Tree) -> Bytes {
        self.status.version_text(tree).into()
    }

    fn members(&self) -> Bytes {
        self.status.members_text().into()
    }

    fn rrd(&self) -> Bytes {
        self.status.shared_rrd_text()
    }

    fn cluster_log(&self) -> Bytes {
        self.status.clusterlog_text(0, None).into()
    }

    fn debug(&self) -> bool {
        self.log.debug()
    }

    fn set_debug(&self, on: bool) {
        self.log.set_debug(on);
    }

    fn report_lost_write(&self, text: &str) {
        tracing::error!("{text}");
        self.status.log(PRIORITY_ERROR, "pmxcfs", text);
    }
}
