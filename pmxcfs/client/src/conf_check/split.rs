//! Refuses a `corosync.conf` that would split the cluster, as it is connected now.

use std::time::Duration;

use pmxcfs_core::confwatch::{self, Split};

use crate::{clock, corosync::partition};

/// How long a save waits for nodes that earlier files have dropped to leave the ring: the delay of the reload, and a
/// failover.
const SETTLE_LIMIT: Duration = Duration::from_secs(20);
const SETTLE_PAUSE: Duration = Duration::from_millis(100);

/// Asks the local Corosync whether the `new` file may replace the `old` one.
///
/// # Errors
/// If the nodes that it drops could have a quorum of their own.
pub fn check_split(new: &[u8], old: &[u8]) -> Result<(), Split> {
    let until = clock::monotonic() + SETTLE_LIMIT;
    loop {
        // Without an answer, quorum does not count as forced.
        match confwatch::check_split(new, old, || partition().unwrap_or_default()) {
            Err(Split::Unsettled(_)) if clock::monotonic() < until => clock::pause(SETTLE_PAUSE),
            verdict => return verdict,
        }
    }
}
