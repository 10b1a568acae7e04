//! The member's part of a join, which adds a node without risking quorum.
//!
//! As soon as a configuration contains a node, its votes are expected. A cluster of one that adds a
//! second node would lose quorum until that is online, or permanently if it never comes. The entry
//! is therefore first written without votes: the node is on probation. It joins the ring, but does
//! not count. When it is quorate, which is only possible together with the others, it gets its
//! votes. Quorum is kept throughout by the order of the two changes: first the running ring counts
//! the votes (see `Ring::give_votes`), then the configuration expects them.
//!
//! | joining node | who ends the probation |
//! |---|---|
//! | runs this command | the node itself: it requests probation, and confirms when it is online |
//! | runs another one | the member that added it waits for it: [`grant_votes`](crate::change::addnode::grant_votes) |
//!
//! There is no probation if the members need their QDevice for quorum.
//!
//! Invariant: the entry of a node on probation contains `quorum_votes: 0`. An entry without that
//! key has one vote, as in Corosync.

use super::stall::{STALL, in_line};
use crate::cluster::conf::ClusterConf;
use crate::error::{CommandError, CommandResult};
use crate::host::terminal::output::waiting;
use crate::host::wait::until;
use crate::host::{Host, clusterconf, pve};

/// Votes of an entry that is written with `votes`: Proxmox VE omits a 0, and Corosync counts one
/// vote for an entry without the key.
#[must_use]
pub(crate) fn counted(votes: u32) -> u32 {
    votes.max(1)
}

/// Whether a node is on probation.
#[must_use]
pub(crate) fn is_on_probation(conf: &ClusterConf, name: &str) -> bool {
    conf.node(name).is_some_and(|node| node.votes == 0)
}

/// The nodes on probation, except `name`.
#[must_use]
pub(crate) fn on_probation(conf: &ClusterConf, name: &str) -> Vec<String> {
    let nodes = conf.nodes().into_iter();
    let others = nodes.filter(|node| node.votes == 0 && node.name != name);
    others.map(|node| node.name).collect()
}

/// Waits until all other nodes on probation are online, `is_off` returns true, or the time limit is
/// reached. Changing the configuration while they are joining would keep them out: Corosync exits
/// when it joins a ring whose configuration is newer than its own.
pub(crate) fn await_others(host: &Host, name: &str, mut is_off: impl FnMut() -> bool) {
    let _waiting = waiting("other nodes to finish joining");
    until(STALL, || {
        let conf = clusterconf::read(host).ok()?;
        let members = pve::members(&host.paths).ok()?;
        let others = on_probation(&conf, name);
        let all = others.iter().all(|node| members.is_online(node));
        (all || is_off()).then_some(())
    });
}

/// Ends the probation of a node: first the ring counts its votes, then the configuration contains
/// them. Returns the new configuration version, or nothing if the node was not on probation.
///
/// # Errors
/// If the lock, the ring or the configuration cannot be changed; the node is then still on
/// probation.
pub(crate) fn confirm(
    host: &Host,
    name: &str,
    votes: u32,
    give: &dyn Fn(u32, u32) -> CommandResult,
) -> CommandResult<Option<u64>> {
    let _lock = in_line(host, STALL, || clusterconf::lock(host))?;
    let old = clusterconf::read(host)?;
    let mut conf = old.clone();
    let Some(node) = conf.node(name).filter(|node| node.votes == 0) else {
        return Ok(None);
    };
    if let Some(id) = node.id {
        give(id, counted(votes))?;
    }
    let edited = conf.set_votes(name, votes);
    edited.map_err(CommandError::failed)?;
    clusterconf::replace(host, &old, &conf)?;
    Ok(Some(conf.version()))
}

/// Puts a node back on probation before it stops, so that the others do not need its votes. Returns
/// the new configuration version.
///
/// # Errors
/// If the lock cannot be taken, or the configuration cannot be changed.
pub(crate) fn revoke(host: &Host, name: &str) -> CommandResult<u64> {
    let _lock = clusterconf::lock(host)?;
    let old = clusterconf::read(host)?;
    let mut conf = old.clone();
    conf.set_votes(name, 0).map_err(CommandError::failed)?;
    conf.set_probation(name);
    clusterconf::replace(host, &old, &conf)?;
    Ok(conf.version())
}
