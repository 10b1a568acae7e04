//! The waits of a joining node: for quorum, and for the cluster to apply a configuration.

use std::time::Duration;

use crate::change::stall::STALL;
use crate::change::step::Node;
use crate::cluster::conf::ClusterConf;
use crate::error::{CommandError, CommandResult};
use crate::host::stop::interrupted;
use crate::host::terminal::output::waiting;
use crate::host::wait::{until, while_moving};
use crate::host::{Host, clusterconf, daemon_report, pve};

/// Quorum is polled this many times for each check whether Corosync has exited.
const POLLS_PER_CHECK: u32 = 5;

/// Result of waiting for quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Waited {
    Quorate,
    CorosyncExited,
}

/// Waits for quorum. With `may_exit`, an exit of Corosync is not an error yet.
pub(super) fn for_quorum(
    node: Node<'_>,
    timeout: Duration,
    conf: &ClusterConf,
    may_exit: bool,
) -> CommandResult<Waited> {
    let Node { host, machine } = node;
    let mut polls = 0_u32;
    let progress = || daemon_report::read(&host.paths)?.progress;
    let seen = while_moving(timeout, progress, || {
        if machine.is_interrupted() {
            return Some(Err(interrupted()));
        }
        // The cluster's files arrive after quorum.
        let has_joined = machine.ring().is_quorate(host)
            && clusterconf::read(host).is_ok_and(|conf| conf.node(host.name.as_str()).is_some());
        if has_joined {
            return Some(Ok(Waited::Quorate));
        }
        // This check starts a process, so it runs less often.
        polls = polls.wrapping_add(1);
        let is_due = may_exit && polls.is_multiple_of(POLLS_PER_CHECK);
        (is_due && machine.services().corosync_has_exited()).then_some(Ok(Waited::CorosyncExited))
    });
    if let Some(waited) = seen {
        if matches!(waited, Ok(Waited::Quorate)) {
            machine.report("OK");
        }
        return waited;
    }
    let mut text = format!("no quorum within {} seconds", timeout.as_secs());
    for line in machine.ring().diagnosis(host, conf) {
        text += &format!("\n* {line}");
    }
    Err(CommandError::failed(text))
}

/// Waits until the running cluster has applied a configuration version.
pub(super) fn until_applied(node: Node<'_>, version: u64) -> CommandResult {
    let _waiting = waiting(&format!("the cluster to apply version {version}"));
    let applied = until(STALL, || {
        if node.machine.is_interrupted() {
            return Some(Err(interrupted()));
        }
        is_applied(node.host, version).then_some(Ok(()))
    });
    applied.unwrap_or_else(|| {
        Err(CommandError::failed(format!(
            "the cluster has not applied version {version} of its configuration within {} \
             seconds",
            STALL.as_secs()
        )))
    })
}

/// Whether the cluster is quorate, and runs at least this configuration version.
pub(super) fn is_applied(host: &Host, version: u64) -> bool {
    let members = pve::members(&host.paths);
    let cluster = members.ok().and_then(|members| members.cluster);
    cluster.is_some_and(|cluster| cluster.version >= version && cluster.quorate == 1)
}
