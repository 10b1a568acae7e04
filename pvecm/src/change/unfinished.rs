//! Record of a join that was interrupted after the cluster was told of it.
//!
//! The record is written before the member is asked, and removed when the join is complete or the
//! member has removed the node again. It tells the next join that an entry with this node's name is
//! its own and can be replaced, and how many votes it is to get.

use std::time::Duration;

use pmxcfs_client::mount::State;
use serde::{Deserialize, Serialize};

use super::probation;
use crate::cluster::conf::ClusterConf;
use crate::error::{CommandError, CommandResult};
use crate::host::files::{self, SECRET};
use crate::host::pve;
use crate::host::remote::peer::ClusterState;
use crate::host::terminal::output::{notice, waiting};
use crate::host::wait::until;
use crate::host::{Host, clusterconf};

/// How long the ring may take to apply a configuration.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
struct Record {
    cluster: String,
    node: String,
    #[serde(default)]
    votes: Option<u32>,
}

fn path(host: &Host) -> std::path::PathBuf {
    host.paths.database("pvecm-joining.json")
}

fn read(host: &Host) -> Option<Record> {
    serde_json::from_slice(&files::read(&path(host)).ok()??).ok()
}

/// The votes that the interrupted join asked for.
pub(super) fn votes(host: &Host) -> Option<u32> {
    read(host)?.votes
}

/// Prepares the rollback of a killed join. That stops this node, whose votes the others may need by now.
pub(crate) fn give_back_votes(host: &Host) {
    let own = host.name.as_str();
    let is_counted = |conf: ClusterConf| {
        read(host).is_some_and(|note| conf.cluster_name() == Some(&note.cluster))
            && conf.node(own).is_some_and(|node| node.votes > 0)
    };
    if pve::state(&host.paths) != State::Writable || !clusterconf::read(host).is_ok_and(is_counted)
    {
        return;
    }
    let is_taken = |version| {
        let cluster = pve::members(&host.paths).ok()?.cluster?;
        (cluster.version >= version).then_some(())
    };
    let _waiting = waiting("the cluster to withdraw the vote of this node");
    match probation::revoke(host, own) {
        Ok(version) => drop(until(TIMEOUT, || is_taken(version))),
        Err(failure) => notice(&format!(
            "warning: the cluster still counts on the vote of this node: {failure}; if it loses quorum, \
             run 'pvecm quorum --force-local' on a member"
        )),
    }
}

/// Records that the cluster is about to be asked, and the votes that this node asks for. Its entry has none at first.
///
/// # Errors
/// If the record cannot be written.
pub(super) fn remember(
    host: &Host,
    cluster_state: &ClusterState,
    votes: Option<u32>,
) -> CommandResult {
    let note = Record {
        votes,
        cluster: cluster_state.cluster.clone().unwrap_or_default(),
        node: host.name.as_str().to_owned(),
    };
    let text = serde_json::to_vec(&note).map_err(CommandError::failed)?;
    files::replace(&path(host), &text, SECRET)
}

/// Removes the record: the cluster has no entry of this node, or a permanent one.
///
/// # Errors
/// If the record cannot be removed.
pub(crate) fn forget(host: &Host) -> CommandResult {
    files::remove(&path(host))
}

/// Whether an entry with this node's name in that cluster comes from an interrupted join.
#[must_use]
pub(crate) fn applies(host: &Host, cluster_state: &ClusterState) -> bool {
    let own = host.name.as_str();
    read(host).is_some_and(|note| {
        let entry = cluster_state.nodes.iter().find(|node| node.name == own);
        cluster_state.cluster.as_ref() == Some(&note.cluster)
            && note.node == own
            && entry.is_some_and(|entry| entry.online != Some(true))
    })
}
