//! Checks `corosync.conf` against the programs that read it on each node.

use std::path::Path;
use std::time::Duration;

use corosync_client::config::hazard::{Programs, Verdict, hazards};
use corosync_client::host::programs;

use super::facts::Facts;
use super::{Check, Finding};
use crate::host::wait;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Looks at this machine; the daemons of the other nodes have announced their programs.
pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let Some(conf) = facts.conf() else {
        return Vec::new();
    };
    let is_directory = |path: &Path| {
        let path = path.to_owned();
        wait::with_timeout(TIMEOUT, move || path.is_dir())
    };
    let found = hazards(&conf.text(), &is_directory);
    if found.is_empty() {
        return Vec::new();
    }
    let of = |name: &str| {
        if name == facts.node {
            return wait::with_timeout(TIMEOUT, programs);
        }
        let daemon = facts.replication.nodes.iter().find(|it| it.name == name)?;
        Some(Programs::parse(&daemon.programs))
    };
    let names = conf.nodes().into_iter().map(|node| node.name);
    let nodes: Vec<_> = names
        .map(|name| (name.clone(), of(&name).unwrap_or_default()))
        .collect();
    let check = Check::new("configuration", "/etc/pve/corosync.conf");
    let verdicts = found.iter().filter_map(|it| it.judge(&facts.node, &nodes));
    let finding = |verdict: Verdict| {
        let remedy = format!("{}: {}", verdict.advice, super::files::EDIT);
        match verdict.is_certain {
            true => check.fail(verdict.what, remedy),
            false => check.warn(verdict.what, remedy),
        }
    };
    verdicts.map(finding).collect()
}
