//! The active configuration of this node, for the commands that show the cluster.

use std::path::Path;
use std::time::Duration;

use corosync_os::text::ShellCommand;

use crate::cluster::conf::ClusterConf;
use crate::cluster::value::NodeName;
use crate::error::{CommandError, CommandResult};
use crate::host::pve::{self, State};
use crate::host::{Paths, files, wait};

/// A mount that does not respond for this long counts as hung.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The active configuration and its source.
#[derive(Debug)]
pub(super) struct ActiveConf {
    /// The configuration.
    pub(super) conf: ClusterConf,
    /// Whether the cluster file system is mounted.
    pub(super) mounted: bool,
}

/// Reads the configuration from `/etc/pve`, or Corosync's own copy without the mount.
///
/// # Errors
/// If this node is not in a cluster.
pub(super) fn read(paths: &Paths) -> CommandResult<ActiveConf> {
    let mounted = is_mounted(paths);
    let path = if mounted {
        paths.cluster_conf()
    } else {
        paths.local_conf()
    };
    let text = {
        let path = path.clone();
        wait::with_timeout(TIMEOUT, move || files::read(&path))
    };
    let text = text.unwrap_or_else(|| Err(hangs(paths)))?;
    let Some(text) = text else {
        let mut failure = no_configuration(&path);
        if !mounted {
            failure = failure.context(not_mounted(paths));
        }
        return Err(failure);
    };
    let conf = ClusterConf::parse(&text);
    let conf =
        conf.map_err(|error| CommandError::failed(format!("'{}': {error}", path.display())))?;
    Ok(ActiveConf { conf, mounted })
}

/// Whether this node is not in a cluster, and the cluster file system responds.
pub(super) fn is_alone(paths: &Paths) -> bool {
    let conf = paths.cluster_conf();
    let read = || wait::with_timeout(TIMEOUT, move || files::read(&conf));
    is_mounted(paths) && matches!(read(), Some(Ok(None)))
}

/// Whether the cluster file system is mounted and responds.
fn is_mounted(paths: &Paths) -> bool {
    let paths = paths.clone();
    let state = wait::with_timeout(TIMEOUT, move || pve::state(&paths));
    matches!(state, Some(State::ReadOnly | State::Writable))
}

fn hangs(paths: &Paths) -> CommandError {
    CommandError::failed(format!(
        "'{}' does not answer: see 'journalctl -u pve-cluster', and restart it with 'systemctl \
         restart pve-cluster'",
        paths.at("etc/pve").display()
    ))
}

/// The error of a node that is not in a cluster.
pub(super) fn no_configuration(path: &Path) -> CommandError {
    CommandError::refused(format!(
        "Error: Corosync config '{}' does not exist - is this node part of a cluster?",
        path.display()
    ))
}

/// The complaint about a missing mount.
pub(super) fn not_mounted(paths: &Paths) -> String {
    let at = paths.at("etc/pve");
    format!(
        "pve configuration filesystem (pmxcfs) not mounted on '{}'",
        at.display()
    )
}

/// Advice for a node whose name is not in the cluster configuration. Either it was removed while it
/// ran, and could form a separate ring, or it was renamed. `id` is the node ID of its Corosync.
pub(super) fn advice_if_unlisted(
    conf: &ClusterConf,
    own: &NodeName,
    id: Option<u32>,
) -> Option<String> {
    if conf.node(own.as_str()).is_some() {
        return None;
    }
    let known = conf
        .nodes()
        .into_iter()
        .find(|node| id.is_some() && node.id == id);
    Some(match known {
        Some(node) => format!(
            "node '{own}' is not in the cluster's configuration, which has it as '{}': {} gives it the new name \
             there, too",
            node.name,
            ShellCommand::new("pvecm node rename")
                .arg(&node.name)
                .arg(own)
        ),
        None => format!(
            "node '{own}' is not in the cluster's configuration: if it was removed, separate it \
             with 'pvecm leave' before it is used again"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::AssertText as _;

    #[test]
    fn unlisted_node_gets_advice() {
        let conf = crate::test_support::conf([1], "");
        let said = |name: &str, id| advice_if_unlisted(&conf, &name.parse().unwrap(), id);
        assert_eq!(said("n1", Some(1)), None);
        for id in [None, Some(2)] {
            said("n2", id).unwrap().assert_contains("'pvecm leave'");
        }
        let text = said("m1", Some(1)).unwrap();
        text.assert_contains("'pvecm node rename n1 m1'");
        text.assert_lacks("leave");
    }
}
