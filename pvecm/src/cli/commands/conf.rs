//! The active configuration of this node, for the commands that show the cluster.

use std::path::Path;
use std::time::Duration;

use corosync_os::text::ShellCommand;
use pmxcfs_client::mount::State;

use crate::cluster::conf::ClusterConf;
use crate::cluster::value::NodeName;
use crate::error::{CommandError, CommandResult};
use crate::host::pve::{self, Response};
use crate::host::{Paths, files, wait};

/// A mount that does not respond for this long counts as hung.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The active configuration and its source.
#[derive(Debug)]
pub(super) struct ActiveConf {
    /// The configuration.
    pub(super) conf: ClusterConf,
    pub(super) mount: Response,
}

impl ActiveConf {
    /// Whether the cluster file system is mounted and responds.
    pub(super) fn is_mounted(&self) -> bool {
        self.mount == Response::Answers
    }
}

/// Reads the configuration from `/etc/pve`, or Corosync's own copy without the mount.
///
/// # Errors
/// If this node is not in a cluster.
pub(super) fn read(paths: &Paths) -> CommandResult<ActiveConf> {
    let mount = ask_mount(paths);
    let path = if mount == Response::Answers {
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
        return Err(match mount {
            Response::Answers => no_configuration(&path),
            Response::Stopped => no_configuration(&path).context(not_mounted(paths)),
            Response::Hangs => hangs(paths),
        });
    };
    let conf = ClusterConf::parse(&text);
    let conf =
        conf.map_err(|error| CommandError::failed(format!("'{}': {error}", path.display())))?;
    Ok(ActiveConf { conf, mount })
}

/// Whether this node is not in a cluster, and the cluster file system responds.
pub(super) fn is_alone(paths: &Paths) -> bool {
    let conf = paths.cluster_conf();
    let read = || wait::with_timeout(TIMEOUT, move || files::read(&conf));
    ask_mount(paths) == Response::Answers && matches!(read(), Some(Ok(None)))
}

fn ask_mount(paths: &Paths) -> Response {
    let paths = paths.clone();
    match wait::with_timeout(TIMEOUT, move || pve::asked_state(&paths)) {
        Some(State::ReadOnly | State::Writable) => Response::Answers,
        Some(State::Unmounted) => Response::Stopped,
        None => Response::Hangs,
    }
}

pub(super) fn hangs(paths: &Paths) -> CommandError {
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
