//! Finds out how far a deploy has come.

use anyhow::Result;

use crate::{
    cluster::Cluster,
    commands::consent::Refusal,
    records::{
        last_deploy::{Failure, LastDeploy},
        pointer::Pointer,
    },
    source,
    turn::conclusion::conclude,
    view::{NodeView, Snapshot, State, outcome},
};

/// How the command ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    DryRun,
    /// The admin has not consented to the plan.
    Refused(Refusal),
    /// By this node's check, with the reason. Nothing was changed.
    Rejected(String),
    Deployed,
    /// With the deploy to which the share has returned, if there was one.
    Failed(Failure, Option<Pointer>),
    /// Somebody has changed the share before the rollout had ended.
    Replaced,
    Timeout,
}

/// The states of the nodes, and the ending if there is one by now.
pub(crate) fn look(
    cluster: &dyn Cluster,
    name: &str,
    own: &Pointer,
) -> Result<(Vec<NodeView>, Option<Ending>)> {
    conclude(cluster, name)?;
    // Without quorum, this node may know neither the current files nor the other nodes.
    cluster.check_writable()?;
    let last = LastDeploy::read(cluster, name)?;
    let (files, own) = (source::digest(cluster, name)?, own.digest());
    let nodes = Snapshot::read(cluster, name)?.view_of(&files).nodes;
    let is_before = |last: &LastDeploy| {
        last.before
            .as_ref()
            .is_some_and(|before| before.digest() == own)
    };
    let ending = match last {
        Some(last) if last.pointer.digest() == own || files == own && last.covers(&own) => {
            let failure = last.failure.filter(|failure| {
                last.is_ended && is_at_rest(&nodes, failure, last.before.is_some())
            });
            failure.map(|failure| Ending::Failed(failure, last.before))
        }
        // The next deploy would return to this one, but that does not prove that all nodes have had it.
        Some(last) if is_before(&last) => Some(Ending::Replaced),
        _ if files == own => Some(Ending::Deployed),
        _ => Some(Ending::Replaced),
    };
    Ok((nodes, ending))
}

/// Whether the nodes that had taken a failed deploy have left it again, or cannot.
fn is_at_rest(nodes: &[NodeView], failure: &Failure, is_set_back: bool) -> bool {
    // The others go back even if that node fails with the previous files too.
    let is_excused =
        |node: &NodeView| is_set_back && node.node == failure.node && node.state == State::Failed;
    let others = Vec::from_iter(nodes.iter().filter(|node| !is_excused(node)).cloned());
    outcome(&others).is_some()
}
