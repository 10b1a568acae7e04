//! What the daemon and the commands both ask of this host's messaging daemon, corosync-lite or Corosync.

mod nodes;
mod partition;

use std::time::Duration;

use pmxcfs_core::group::retry::PAUSE;

pub use self::nodes::NodeMap;
pub(crate) use self::partition::partition;
use crate::clock;

/// How long the daemon may take for one answer. It answers within microseconds unless the whole host
/// stands still, and then there is nothing better to do than to wait.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits before the next attempt: a busy daemon does not say when it is free.
pub fn pause() {
    clock::pause(PAUSE);
}
