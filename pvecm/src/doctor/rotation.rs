//! Reports a replacement of the cluster's keys that has not ended, and damage to the record of those that have.

use std::time::Duration;

use pmxcfs_client::restore_rules::ledger::first_bad_line;
use pmxcfs_core::layout::RETIRED;

use super::{Check, Finding};
use crate::host::keys::rotation::{self, UNFINISHED};
use crate::host::{Host, files, wait};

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

pub(super) fn retired(host: &Host) -> Option<Finding> {
    let path = host.paths.pve(RETIRED);
    let subject = path.display().to_string();
    let text = wait::with_timeout(TIMEOUT, move || files::read(&path))?.ok()??;
    let line = first_bad_line(&text)?;
    Some(Check::new("key", &subject).warn(
        format!(
            "line {line} is not of the form 'PATH NUMBER', so an undo can bring a retired key back"
        ),
        format!("correct that line; 'pmxcfs history diff {RETIRED}' shows the last change"),
    ))
}
