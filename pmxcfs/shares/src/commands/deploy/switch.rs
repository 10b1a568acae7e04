//! Stores a revision, and makes it the share's.

use anyhow::{Context as _, Result, bail};

use super::{
    interrupt,
    proposal::{Proposal, check_nodes, form},
    wanted::pointer_to,
};
use crate::{
    cluster::{Cluster, Priority, log, take_lock},
    commands::retention::make_room,
    files::Digest,
    host::Host,
    options::DeployOptions,
    records::{Record, Records, last_deploy::LastDeploy, pointer::Pointer},
    source::{
        Source, point_to,
        revision::{packed::Packed, store::Store},
        save_history,
    },
    turn::conclusion::{conclude_locked, has_worked},
    view::{Snapshot, State},
};

/// Fails, and changes nothing, if somebody has changed the share since the proposal was made.
pub(crate) fn switch(host: &Host, options: &DeployOptions, proposal: &Proposal) -> Result<()> {
    let (cluster, name) = (&*host.cluster, &options.name);
    let Proposal {
        pointer, present, ..
    } = proposal;
    let store = Store::new(cluster, name);
    // A node with release 0.1.7 may have joined since the current files were stored, and needs them in pieces.
    let is_stored = proposal.is_present() && store.has(&proposal.packed)?;
    if !is_stored {
        make_room(cluster, name, &proposal.packed)?;
    }
    let mut locks = take_lock(cluster, name)?;
    conclude_locked(cluster, name)?;
    let source = Source::find(cluster, name)?;
    if source != present.source || source.digest(name)? != present.digest {
        let now = source
            .pointer()
            .map(|now| format!(" to {}", now.describe()));
        bail!(
            "{name} has changed meanwhile{}, so nothing was deployed; run the command again",
            now.unwrap_or_default()
        );
    }
    let snapshot = Snapshot::read(cluster, name)?;
    check_nodes(&snapshot, name, &proposal.wanted.revision)?;

    let deploy = record(host, name, proposal, &snapshot)?;
    if !is_stored {
        store.remove_leftovers()?;
        store.save(&proposal.packed)?;
    }
    if options.may_close_ssh {
        Records::new(name).force(cluster, &pointer.digest())?;
    }
    interrupt::means("the deploy may have begun; 'pmxcfs shares' shows that");
    try_again(cluster, name, &snapshot, &pointer.digest())?;
    locks.check()?;
    save_history(cluster, name);
    deploy.write(cluster, name)?;
    // A deploy of the same files and commit is no news for the history.
    let switched = match source
        .pointer()
        .is_some_and(|it| it.has_same_files(pointer))
    {
        true => Ok(()),
        false => announce(cluster, name, pointer),
    };
    switched.context("the deploy may have begun; 'pmxcfs shares' shows that")
}

/// The record of this deploy, with the last good one. The files of a directory are stored for that.
fn record(host: &Host, name: &str, proposal: &Proposal, snapshot: &Snapshot) -> Result<LastDeploy> {
    let (cluster, present) = (&*host.cluster, &proposal.present);
    // A node whose watch does not work would keep all deploys open, and one failure would undo them all.
    let mut nodes = snapshot.view_of(&present.digest).nodes;
    let has_run = nodes.iter().any(|node| node.has_present_files);
    nodes.retain(|node| !matches!(node.state, State::Blocked | State::Unwatched));
    let open = LastDeploy::read(cluster, name)?;
    let open =
        open.filter(|open| open.covers(&present.digest) && !open.is_ended && !has_worked(&nodes));
    let replaces = open.is_some().then(|| present.digest.clone());
    let before = match (open, &present.source, &present.revision) {
        (Some(open), ..) => open.before,
        // Going back to files that have never worked would spread them.
        _ if !has_run => None,
        (None, Source::Deployed(pointer), Some(_)) => Some(pointer.clone()),
        (None, Source::Directory(_), Some(files)) => {
            let packed = Packed::new(name, files, None, form(cluster, snapshot))?;
            Store::new(cluster, name).save(&packed)?;
            Some(pointer_to(host, &packed)?)
        }
        _ => None,
    };
    Ok(LastDeploy {
        pointer: proposal.pointer.clone(),
        replaces,
        before: before.filter(|before| before.revision != proposal.pointer.revision),
        failure: None,
        is_ended: false,
    })
}

/// To deploy files again is to ask for a retry, if they have failed on a node, or no longer work there.
fn try_again(cluster: &dyn Cluster, name: &str, snapshot: &Snapshot, files: &Digest) -> Result<()> {
    let mut stuck = snapshot.view_of(files).nodes;
    stuck.retain(|node| match node.state {
        State::Down => node.has_present_files,
        state => matches!(state, State::Failed | State::Edited),
    });
    let last = snapshot.turns.failed.clone().filter(|_| !stuck.is_empty());
    let retry = Record::retry(last, stuck.into_iter().map(|node| node.node).collect());
    retry.map_or(Ok(()), |retry| Records::new(name).fail(cluster, &retry))
}

/// Replaces the pointer, and notes that in the cluster log. The caller has the share's lock.
pub(crate) fn announce(cluster: &dyn Cluster, name: &str, pointer: &Pointer) -> Result<()> {
    point_to(cluster, name, pointer)?;
    cluster.sync()?;
    log(
        cluster,
        Priority::Info,
        &format!("{name} gets {}", pointer.describe()),
    );
    Ok(())
}
