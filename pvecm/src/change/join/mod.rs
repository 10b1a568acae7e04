//! Joining a cluster.
//!
//! | module | owns |
//! |---|---|
//! | [`checks`], `faults` | checks before anything changes, and what they have found |
//! | `swapped` | detection of swapped links |
//! | [`steps`] | the changes in order, and their rollback |
//! | `admission` | validation of what the member sends |
//! | `old_database` | backup and removal of this node's database |
//! | `waits` | waiting for quorum, and for a configuration to be applied |
//! | [`guests`], `uids` | import of this node's guests; their identities |
//! | `own_files` | the list of its other files, which the cluster's replace |
//!
//! The order of a join:
//!
//! 1. check this node
//! 2. query the member, and check its cluster
//! 3. prepare SSH
//! 4. ask the member to add this node
//! 5. install the key and configuration of the cluster
//! 6. start the services and wait for quorum
//! 7. give this node its votes
//! 8. issue its certificate
//!
//! After an error, a signal or a kill, this node is restored to its previous state, and its entry
//! is removed from the cluster if the member is reachable.

mod admission;
pub(crate) mod checks;
pub(crate) mod faults;
pub(crate) mod guests;
mod old_database;
mod own_files;
pub(crate) mod steps;
mod swapped;
#[cfg(test)]
mod tests;
mod uids;
mod waits;

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use crate::change::{probation, step, unfinished};
use crate::error::{CommandError, CommandResult};
use crate::host::keys::ssh;
use crate::host::lock::NodeLock;
use crate::host::network::{resolve, resolve_all};
use crate::host::remote::client;
use crate::host::remote::peer::{ClusterState, Peer, Request};
use crate::host::system::{Machine, confirm};
use crate::host::{Host, clusterconf, services};
use guests::Guest;
pub(super) use own_files::OwnFiles;

/// A planned join.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The request to the member.
    pub request: Request,
    /// An earlier join of this node was interrupted, and the cluster may still have its entry.
    pub replaces_leftover: bool,
    /// This node was in the cluster before, and takes over its old entry if that still exists.
    pub again: bool,
    /// This node is still in a cluster, which it leaves first.
    pub leaves: bool,
    /// Join even if checks fail.
    pub force: bool,
    /// How long to wait for quorum.
    pub timeout: Duration,
    /// Guests to import.
    pub import: Option<Vec<Guest>>,
    /// The user agrees that the files which they have saved on this node are replaced.
    pub replaces_files: bool,
    /// The user agrees that this host, if it is a drop-in, opens the files of plain members.
    pub may_open: bool,
}

impl Plan {
    /// Future addresses of this node in the cluster.
    #[must_use]
    pub(crate) fn own_addresses(&self) -> Vec<IpAddr> {
        let links = self.request.links.values();
        let given: Vec<IpAddr> = links.filter_map(|link| link.address.parse().ok()).collect();
        if given.is_empty() {
            self.request.fallback.into_iter().collect()
        } else {
            given
        }
    }

    /// Address of this node on a link.
    #[must_use]
    pub(crate) fn address_on(&self, link: u8) -> Option<IpAddr> {
        if self.request.links.is_empty() {
            return self.request.fallback;
        }
        self.request.links.get(&link)?.address.parse().ok()
    }
}

/// Checks that the user's shell is not in the directory that is about to be replaced.
///
/// # Errors
/// If the working directory, `here`, is in `/etc/pve`.
pub(crate) fn check_working_directory(host: &Host, here: &Path) -> CommandResult {
    if here.starts_with(host.paths.pve("")) {
        return Err(CommandError::refused(
            "Navigate out of /etc/pve before running 'pvecm add', for example by running 'cd'.",
        ));
    }
    Ok(())
}

/// Checks that the given member is not this node.
///
/// # Errors
/// If `peer` is this node.
pub(crate) fn refuse_self(
    host: &Host,
    peer: &str,
    by_ssh: bool,
    machine: &dyn Machine,
) -> CommandResult {
    let local = machine.network().addresses()?;
    let at = match resolve(client::bare(peer)) {
        Ok(at) => at,
        // SSH may resolve the name through its own configuration.
        Err(_) if by_ssh => Vec::new(),
        Err(error) => {
            return Err(CommandError::refused(format!(
                "'{peer}' does not resolve ({error}): give the member's address, or a line for it in /etc/hosts"
            )));
        }
    };
    match at.iter().find(|address| local.contains(address)) {
        Some(address) => Err(CommandError::refused(format!(
            "'{peer}' is this node itself, '{}' at {address}: run 'pvecm add' on the new node, \
             and name a member of the cluster",
            host.name
        ))),
        None => Ok(()),
    }
}

/// Checks whether this node is already a member of the cluster of `peer`; returns the name of the
/// cluster. In that case, it only completes a join that was killed late, unless `dry_run` is set.
///
/// # Errors
/// If such a join cannot be completed.
pub(crate) fn is_member(
    host: &Host,
    peer: &str,
    machine: &dyn Machine,
    dry_run: bool,
) -> CommandResult<Option<String>> {
    if !host.paths.corosync("authkey").exists() {
        return Ok(None);
    }
    let Ok(conf) = clusterconf::read(host) else {
        return Ok(None);
    };
    let own = host.name.as_str();
    if conf.node(own).is_none() {
        return Ok(None);
    }
    let members = crate::host::pve::members(&host.paths).unwrap_or_default();
    let nodes = conf.nodes();
    let rings = nodes.iter().flat_map(|node| node.addresses.values());
    let bare = client::bare(peer);
    let resolved = resolve_all(rings.map(String::as_str).chain([bare]));
    let at = |name: &str| resolved.get(name).map_or(&[][..], Vec::as_slice);
    let wanted = at(bare);
    let is_it = nodes.iter().filter(|node| node.name != own).any(|node| {
        let told = members.address(&node.name);
        let rings = node.addresses.values();
        let known = rings.flat_map(|ring| at(ring).iter().copied()).chain(told);
        node.name == peer || known.into_iter().any(|address| wanted.contains(&address))
    });
    if !is_it {
        return Ok(None);
    }
    let cluster = conf.cluster_name().unwrap_or_default().to_owned();
    if !machine.ring().is_quorate(host) {
        return Err(CommandError::refused(format!(
            "node '{own}' is configured as a member of cluster '{cluster}', but has no quorum: see 'pvecm \
             status'; if the cluster has removed it, 'pvecm readd' lets it join again"
        )));
    }
    if !dry_run && probation::is_on_probation(&conf, own) {
        let votes = unfinished::votes(host).unwrap_or(1);
        probation::confirm(host, own, votes, &|id, votes| {
            machine.ring().give_votes(id, votes)
        })?;
    }
    Ok(Some(cluster))
}

/// Checks the cluster, and joins it. This node itself was checked before.
///
/// # Errors
/// If a check or a step fails; all changes are then rolled back.
pub(crate) fn join(
    host: &Host,
    plan: &mut Plan,
    peer: &mut dyn Peer,
    machine: &dyn Machine,
    dry_run: bool,
) -> CommandResult {
    let cluster_state = check_cluster(host, plan, peer, machine)?;
    if dry_run {
        return print_plan(host, plan, &cluster_state, peer, machine);
    }
    ask_about_opening(host, plan, &cluster_state, machine)?;
    steps::run(host, plan, &cluster_state, peer, machine)
}

/// Runs all possible checks, leaves the current cluster, and joins the new one. `plan` describes
/// the node after it has left. `leave` returns the lock of the standalone node, and the result of
/// its checks; in a dry run, it only shows its steps and returns nothing.
///
/// # Errors
/// If a check fails; nothing was changed then. If a step fails: the join is rolled back, but this
/// node has left its old cluster.
pub(crate) fn leave_and_join(
    host: &Host,
    plan: &mut Plan,
    leave: &dyn Fn() -> CommandResult<Option<(NodeLock, Plan)>>,
    peer: &mut dyn Peer,
    machine: &dyn Machine,
    dry_run: bool,
) -> CommandResult {
    let cluster_state = check_cluster(host, plan, peer, machine)?;
    if !dry_run {
        ask_about_opening(host, plan, &cluster_state, machine)?;
    }
    let Some((_lock, alone)) = leave()? else {
        return print_plan(host, plan, &cluster_state, peer, machine);
    };
    let mut plan = Plan {
        replaces_files: plan.replaces_files,
        may_open: plan.may_open,
        ..alone
    };
    // Leaving took time and removed keys, and some checks are only possible now.
    peer.reopen()?;
    join(host, &mut plan, peer, machine, false)
}

/// What this host opens of the plain members, unless it is plain too.
fn opened(host: &Host, cluster_state: &ClusterState) -> Option<String> {
    let plain = cluster_state.plain.iter().map(String::as_str);
    let others = Vec::from_iter(plain.filter(|name| *name != host.name.as_str()));
    host.opened_as_drop_in(&others).filter(|_| !host.is_plain())
}

/// Names that, and gets the user's consent.
fn ask_about_opening(
    host: &Host,
    plan: &mut Plan,
    cluster_state: &ClusterState,
    machine: &dyn Machine,
) -> CommandResult {
    let Some(warning) = opened(host, cluster_state) else {
        return Ok(());
    };
    machine.report(&warning);
    if plan.may_open {
        return Ok(());
    }
    let unasked = "this is a drop-in host, and the cluster has plain members; to accept that, join with --as-drop-in";
    if !host.has_proxmox_ve() {
        machine.report(
            "to keep them closed, run 'pvecm plain on' on this host, and join with a token",
        );
    }
    confirm(machine, "Join as a drop-in host", unasked)?;
    plan.may_open = true;
    Ok(())
}

/// Prints the planned steps, and what they do to root's keys.
fn print_plan(
    host: &Host,
    plan: &Plan,
    cluster_state: &ClusterState,
    peer: &mut dyn Peer,
    machine: &dyn Machine,
) -> CommandResult {
    let keys = host.with_ssh(|| ssh::preview_join(host, peer.key_files()))?;
    let own = OwnFiles::read(&host.paths, plan.import.as_deref().unwrap_or_default());
    for line in own.warning(&host.paths) {
        machine.report(&line);
    }
    if !plan.replaces_files && own.refusal(host).is_some() {
        machine.report("would ask before replacing them; without a terminal, use --replace-files");
    }
    if let Some(warning) = opened(host, cluster_state) {
        machine.report(&warning);
        if !plan.may_open {
            machine.report("would ask before joining; without a terminal, use --as-drop-in");
        }
    }
    let join = steps::Join::new(host, plan, cluster_state, peer, machine);
    let steps = step::plan(&join).into_iter();
    for step in steps.chain([format!(
        "restart {}",
        services::api_names(host.has_proxmox_ve())
    )]) {
        machine.report(&format!("would {step}"));
    }
    keys.iter().for_each(|line| machine.report(line));
    Ok(())
}

/// Why the member cannot look up revoked SSH keys. Unless the join is forced, this waits while its fetch makes progress.
fn history_fault(plan: &Plan, peer: &mut dyn Peer, machine: &dyn Machine) -> Option<String> {
    loop {
        let fault = peer.history_fault(&plan.request.name)?;
        if !fault.contains(ssh::former::STILL_FETCHING) || plan.force || machine.is_interrupted() {
            return Some(fault);
        }
        machine.report("the member is still searching the history for revoked SSH keys...");
    }
}

/// Checks the cluster, and completes the plan with the entry that this node replaces.
///
/// # Errors
/// If a check fails, or the command is interrupted.
fn check_cluster(
    host: &Host,
    plan: &mut Plan,
    peer: &mut dyn Peer,
    machine: &dyn Machine,
) -> CommandResult<ClusterState> {
    machine.report("check cluster join API version");
    let cluster_state = peer.cluster_state()?;
    plan.replaces_leftover = unfinished::applies(host, &cluster_state);
    let name = peer.name();
    let mut found = checks::cluster(&name, &cluster_state, plan, machine);
    if let Some(guests) = &plan.import
        && cluster_state.cluster.is_some()
    {
        guests::check(guests, plan.request.name.as_str(), peer, &mut found);
    }
    // The member checks this too, but takes a request that replaces an entry for a forced one.
    if let Some(fault) = host.with_ssh(|| Ok(history_fault(plan, peer, machine)))? {
        found.overridable(format!(
            "'{name}' {fault}; try again, or use --force and check the keys that this node brings"
        ));
    }
    if machine.is_interrupted() {
        return Err(crate::host::stop::interrupted());
    }
    found.into_result(plan.force, &|line| machine.report(line))?;
    let own = plan.request.name.as_str();
    let known = cluster_state.nodes.iter().find(|node| node.name == own);
    let replaced = known.filter(|_| (plan.force || plan.again) && !plan.replaces_leftover);
    plan.request.force = replaced.is_some();
    let asked = unfinished::votes(host).filter(|_| plan.replaces_leftover);
    let votes = plan.request.votes.or(asked);
    plan.request.votes = votes.or_else(|| replaced.and_then(|node| node.votes));
    Ok(cluster_state)
}
