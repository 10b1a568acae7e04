//! Ends a deploy once its rollout has ended: forgets it after a success, and sets the pointer back after a failure.
//!
//! The watch of the last turn does that. If it is killed first, any other watch or the command does.

use anyhow::Result;

use crate::{
    cluster::Cluster,
    records::{
        Records,
        last_deploy::{Failure, LastDeploy},
    },
    source,
    view::{NodeView, Snapshot, State, outcome},
};

enum Due {
    /// It has worked, or the pointer names other files by now.
    Forget,
    SetBack(Box<LastDeploy>),
    /// It has failed, and the list of deploys lacks that. A watch of release 0.1.7 keeps no list.
    Note,
}

/// Concludes a deploy if that is due, and takes the lock only then.
pub(crate) fn conclude(cluster: &dyn Cluster, name: &str) -> Result<()> {
    let is_due = due(cluster, name)?.is_some()
        || !cluster
            .read(&Records::new(name).first_pointer())?
            .is_empty();
    if is_due && cluster.check_writable().is_ok() {
        let _locks = cluster.lock(&[name].into())?;
        conclude_locked(cluster, name)?;
    }
    Ok(())
}

/// Like [`conclude`], for a caller that has the share's lock.
pub(crate) fn conclude_locked(cluster: &dyn Cluster, name: &str) -> Result<()> {
    source::finish_first_deploy(cluster, name)?;
    match due(cluster, name)? {
        None => return Ok(()),
        Some(Due::Forget) => return source::forget_last_deploy(cluster, name),
        Some(Due::Note) => {}
        Some(Due::SetBack(deploy)) => {
            deploy.write(cluster, name)?;
            let mut before = deploy.before.iter();
            before.try_for_each(|before| source::point_to(cluster, name, before))?;
            // Otherwise, a restore of the failed pointer would be taken for a set-back that was interrupted.
            let ended = LastDeploy {
                is_ended: true,
                ..*deploy
            };
            ended.write(cluster, name)?;
        }
    }
    source::save_history(cluster, name);
    Ok(())
}

fn due(cluster: &dyn Cluster, name: &str) -> Result<Option<Due>> {
    let Some(mut deploy) = LastDeploy::read(cluster, name)? else {
        return Ok(None);
    };
    let files = source::digest(cluster, name)?;
    let is_set_back = deploy.failure_behind(&files).is_some();
    if deploy.is_ended {
        let is_news = is_set_back || deploy.before.is_none() && deploy.covers(&files);
        return Ok(match is_news {
            true => source::is_history_behind(cluster, name)?.then_some(Due::Note),
            false => Some(Due::Forget),
        });
    }
    if !is_set_back && !deploy.covers(&files) {
        return Ok(Some(Due::Forget));
    }
    let nodes = Snapshot::read(cluster, name)?.view_of(&files).nodes;
    let failed = nodes.iter().find(|node| node.state == State::Failed);
    deploy.failure = deploy.failure.or(failed.map(|failed| Failure {
        node: failed.node.clone(),
        why: failed.detail.clone(),
    }));
    Ok(match deploy.failure {
        Some(_) => Some(Due::SetBack(Box::new(deploy))),
        None => has_worked(&nodes).then_some(Due::Forget),
    })
}

/// Whether some node has the files, none has failed with them, and none that is online has a turn left.
pub(crate) fn has_worked(nodes: &[NodeView]) -> bool {
    outcome(nodes).is_some()
        && nodes.iter().any(|node| node.has_present_files)
        && nodes.iter().all(|node| node.state != State::Failed)
}
