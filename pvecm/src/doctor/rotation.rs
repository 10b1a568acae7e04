//! Reports a replacement of the cluster's keys that has not ended.

use std::time::Duration;

use super::{Check, Finding};
use crate::host::keys::rotation::{self, UNFINISHED};
use crate::host::{Host, wait};

/// Time limit for looking at the mount.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn check(host: &Host) -> Option<Finding> {
    let paths = host.paths.clone();
    let is_unfinished = wait::with_timeout(TIMEOUT, move || rotation::is_unfinished(&paths))?;
    is_unfinished.then(|| {
        Check::new("key", &rotation::path(&host.paths).display().to_string()).warn(
            format!("old keys may still be valid, and no node can join: {UNFINISHED}"),
            "'pvecm rotate-keys', unless it is running",
        )
    })
}
