//! Names the checks that had nothing to look at.

use super::{Check, Facts, Finding};

const NEED_MOUNT: [&str; 7] = [
    "replication",
    "access",
    "certificates",
    "files",
    "directories",
    "locks",
    "networks",
];
const NEED_COROSYNC: [&str; 3] = ["members", "links", "mtu"];

pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let unknown = |name, why| Check::new(name, &facts.node).unknown(format!("not checked: {why}"));
    let mut findings = Vec::new();
    if facts.files.is_none() {
        findings.extend(NEED_MOUNT.map(|name| unknown(name, "/etc/pve cannot be read")));
    }
    if facts.messaging.is_err() && !facts.is_standalone() {
        findings.extend(NEED_COROSYNC.map(|name| unknown(name, "Corosync does not answer")));
    }
    findings
}
