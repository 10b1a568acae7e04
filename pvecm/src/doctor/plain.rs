//! On a plain host, names the members that are not plain.

use std::time::Duration;

use super::facts::Facts;
use super::{Check, Finding};
use crate::host::{Host, plain, wait};

/// How long the mount may take to answer.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn check(host: &Host, facts: &Facts) -> Finding {
    let check = Check::new("access", "plain");
    let Some(conf) = facts.conf() else {
        return check.ok("this host is plain");
    };
    let (host, mut others) = (host.clone(), conf.nodes());
    let look = move || {
        others.retain(|node| !host.is_plain_node(&node.name));
        others
    };
    match facts.files.as_ref().and_then(|_| wait::with_timeout(TIMEOUT, look)) {
        None => check.unknown("the mount does not answer"),
        Some(others) if others.is_empty() => check.ok("all members are plain"),
        Some(others) => check.warn(
            plain::reached_by(&others),
            "on each of them that does not need to be a drop-in host, run 'pvecm plain on --dry-run', and then \
             without that option",
        ),
    }
}
