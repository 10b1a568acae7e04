//! Checks before a join. They all run before anything changes, and report everything they find at
//! once.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use corosync_os::text::ShellCommand;

use super::faults::Faults;
use super::guests::{self, Guest};
use super::{Plan, swapped};
use crate::cluster::quorum::port;
use crate::cluster::value::{LINK_MAX, Link, listed};
use crate::cluster::version::{self, API_VERSION, Fit};
use crate::host::network::reach::Reach;
use crate::host::network::{resolve, resolve_all};
use crate::host::remote::peer::{ClusterNode, ClusterState};
use crate::host::services::START_FILE_SYSTEM;
use crate::host::system::Machine;
use crate::host::{Host, pve};

/// Above this difference in seconds between clocks, files look newer than they are.
const SKEW_DOUBTFUL: i64 = 2;
/// Above this difference in seconds between clocks, certificates and tickets are invalid.
const SKEW_MAX: i64 = 30;
/// Minimum free space for the cluster's database next to the old one.
const SPACE_MIN: u64 = 64 << 20;

/// Checks this node, which is not in a cluster. Replaces host names of links with their addresses.
/// Guests are not an obstacle if they are to be imported.
pub(crate) fn local(
    host: &Host,
    machine: &dyn Machine,
    links: &mut BTreeMap<u8, Link>,
    import: Option<&[Guest]>,
) -> Faults {
    let mut found = Faults::default();
    in_cluster(host, machine, &mut found);
    match pve::guests(&host.paths) {
        Ok(_) if import.is_some() => left_behind(host, import.unwrap_or_default(), &mut found),
        Ok(guests) => present(guests.into_keys(), &mut found),
        Err(_) => found.fatal(format!(
            "the cluster file system is not mounted on '{}': run {START_FILE_SYSTEM}",
            host.paths.pve("").display()
        )),
    }
    addresses(host, machine, links, &mut found);
    space(host, &mut found);
    found
}

/// Checks this node as it will be after leaving its cluster. Some checks are only possible after
/// that.
pub(crate) fn leaving(
    host: &Host,
    machine: &dyn Machine,
    links: &mut BTreeMap<u8, Link>,
    import: Option<&[Guest]>,
) -> Faults {
    let mut found = Faults::default();
    if import.is_none() {
        let guests = pve::guests(&host.paths).unwrap_or_default().into_iter();
        let own = guests.filter(|(_, guest)| guest.node == host.name.as_str());
        present(own.map(|(id, _)| id), &mut found);
    }
    addresses(host, machine, links, &mut found);
    space(host, &mut found);
    found
}

fn present(guests: impl Iterator<Item = u32>, found: &mut Faults) {
    let some: Vec<u32> = guests.take(10).collect();
    if !some.is_empty() {
        found.overridable(format!(
            "this host already contains virtual guests ({}); '--import-guests' brings them into \
             the cluster, or back them up and remove them, and restore them under free ids \
             afterwards",
            listed(some)
        ));
    }
}

/// Signs that this node is in a cluster.
fn in_cluster(host: &Host, machine: &dyn Machine, found: &mut Faults) {
    let paths = &host.paths;
    let key = paths.corosync("authkey");
    if key.exists() {
        found.overridable(format!(
            "authentication key '{}' already exists; if this node has left its cluster, remove the \
             file, else run 'pvecm leave' first",
            key.display()
        ));
    }
    let conf = paths.cluster_conf();
    if conf.exists() {
        found.overridable(format!(
            "cluster config '{}' already exists; this node is in a cluster: to add another node, \
             run 'pvecm add' on that one; 'pvecm leave' separates this one",
            conf.display()
        ));
    }
    if machine.ring().corosync_runs() {
        found.overridable(
            "corosync is already running, is this node already in a cluster?! If not: 'systemctl \
             stop corosync'",
        );
    }
}

fn left_behind(host: &Host, import: &[Guest], found: &mut Faults) {
    match guests::elsewhere(host, import) {
        Ok(ids) if ids.is_empty() => {}
        Ok(ids) => found.overridable(format!(
            "guests are not in the directory of this node and would be lost: {}; move their files \
             to '{}'",
            listed(ids),
            host.paths.node(host.name.as_str(), "").display()
        )),
        Err(failure) => found.fatal(failure.to_string()),
    }
}

fn addresses(
    host: &Host,
    machine: &dyn Machine,
    links: &mut BTreeMap<u8, Link>,
    found: &mut Faults,
) {
    let local = match machine.network().addresses() {
        Ok(local) => local,
        Err(failure) => return found.fatal(failure.to_string()),
    };
    match machine.network().own_address(host) {
        // In the cluster, its address is that of its first link.
        Err(_) if !links.is_empty() => {}
        Err(failure) => found.overridable(failure.to_string()),
        Ok(address) if !local.contains(&address) => found.overridable(format!(
            "local node address: cannot use IP '{address}', not found on local node! Fix the line \
             of '{}' in /etc/hosts",
            host.name
        )),
        Ok(_) => {}
    }
    for (number, link) in links.iter_mut() {
        let known = resolve(&link.address).unwrap_or_default();
        match known.iter().find(|address| local.contains(address)) {
            Some(address) => link.address = address.to_string(),
            None => {
                found.overridable(format!(
                    "link{number}: cannot use IP '{}', not found on local node! 'ip address' shows \
                     which there are",
                    link.address
                ));
                continue;
            }
        }
        let at: Option<IpAddr> = link.address.parse().ok();
        if let Some(at) = at.map(|address| SocketAddr::new(address, port(*number)))
            && !machine.ring().corosync_runs()
            && !machine.network().is_free(at)
        {
            found.overridable(format!(
                "link{number}: another program uses UDP {at}: 'ss -ulpn' shows which; stop it"
            ));
        }
    }
}

fn space(host: &Host, found: &mut Faults) {
    let directory = host.paths.database("");
    let database = fs::metadata(host.paths.database("config.db")).map_or(0, |file| file.len());
    let wanted = SPACE_MIN + database;
    if let Some(free) = free_space(&directory)
        && free < wanted
    {
        found.overridable(format!(
            "{} MiB are free in '{}', {} MiB are required to back up the old database and to \
             receive the cluster's: free some space",
            free >> 20,
            directory.display(),
            wanted >> 20
        ));
    }
}

/// Free space in bytes on the file system of `path`.
fn free_space(path: &Path) -> Option<u64> {
    let existing = path.ancestors().find(|above| above.exists())?;
    let found = nix::sys::statvfs::statvfs(existing).ok()?;
    let blocks = found.blocks_available();
    Some(blocks.saturating_mul(found.fragment_size()))
}

/// Checks the cluster.
#[must_use]
pub(crate) fn cluster(
    peer: &str,
    cluster_state: &ClusterState,
    plan: &Plan,
    machine: &dyn Machine,
) -> Faults {
    let mut found = Faults::default();
    if cluster_state.cluster.is_none() {
        found.fatal(format!(
            "'{peer}' is not in a cluster: create one there with 'pvecm create NAME'"
        ));
        return found;
    }
    if cluster_state.api_version == 0 {
        found.warnings.push(format!(
            "'{peer}' uses version 0 of the join API, this node {API_VERSION}"
        ));
    }
    if let Some(theirs) = &cluster_state.version {
        match version::compare(peer, theirs, version::OWN) {
            Fit::Same => {}
            Fit::Works(text) => found.warnings.push(text),
            Fit::Doubtful(text) => found.overridable(text),
            Fit::TooOld(text) => found.fatal(text),
        }
    }
    if cluster_state.quorate == Some(false) {
        found.no_quorum = true;
        found.fatal(no_quorum(peer, cluster_state, plan));
    }
    // This node's own entry is online as long as it has not left the ring.
    let is_here = plan.leaves && machine.ring().corosync_runs();
    names(cluster_state, plan, is_here, &mut found);
    links(cluster_state, plan, &mut found);
    let addresses = cluster_state
        .nodes
        .iter()
        .flat_map(|node| node.addresses.values());
    let known = resolve_all(addresses.map(String::as_str));
    let networks = machine.network().networks();
    swapped::check(cluster_state, plan, &networks, &known, &mut found);
    clock(peer, cluster_state, &mut found);
    if cluster_state.has_device && !machine.services().has_program("corosync-qdevice") {
        found.overridable(
            "the cluster has a QDevice: run 'apt install corosync-qdevice' on this node first",
        );
    }
    check_reachability(cluster_state, plan, machine, &known, &mut found);
    found
}

fn no_quorum(peer: &str, cluster_state: &ClusterState, plan: &Plan) -> String {
    let own = plan.request.name.as_str();
    let is_left_over =
        plan.replaces_leftover && cluster_state.nodes.iter().any(|node| node.name == own);
    let mut text = format!(
        "the cluster of '{peer}' has no quorum and cannot add a node: 'pvecm status' there shows \
         which nodes are offline"
    );
    if is_left_over {
        text += &format!(
            "; it expects this node, whose join was interrupted: run 'pvecm quorum --force-local' and then \
             {} on '{peer}'",
            ShellCommand::new("pvecm delnode").arg(own)
        );
    }
    text
}

fn names(cluster_state: &ClusterState, plan: &Plan, is_here: bool, found: &mut Faults) {
    let own = plan.request.name.as_str();
    let known = cluster_state.nodes.iter().find(|node| node.name == own);
    let is_off = |known: &ClusterNode| known.online != Some(true) || is_here;
    let is_own = |known: &&ClusterNode| plan.replaces_leftover || (plan.again && is_off(known));
    if let Some(known) = known.filter(|known| !is_own(known)) {
        let state = match known.online {
            Some(true) => "and it is running: give this host another name",
            _ => {
                "if it is an old entry of this host, join with 'pvecm readd', or remove it with \
                  'pvecm delnode' on a member; else give this host another name"
            }
        };
        let text = format!(
            "can't add existing node '{own}': the cluster has a node of that name, {state}"
        );
        if known.online == Some(true) {
            found.fatal(text);
        } else {
            found.overridable(text);
        }
    }
    let others = || cluster_state.nodes.iter().filter(|node| node.name != own);
    if let Some(id) = plan.request.id
        && let Some(other) = others().find(|n| n.id == Some(id))
    {
        let free = (1..).find(|id| cluster_state.nodes.iter().all(|node| node.id != Some(*id)));
        found.fatal(format!(
            "node id {id} belongs to node '{}': use {}, which is free, or leave out --nodeid",
            other.name,
            free.unwrap_or_default()
        ));
    }
    for at in plan.own_addresses() {
        for node in others() {
            let mut used = node.addresses.iter();
            if let Some((link, _)) = used.find(|(_, used)| **used == at.to_string()) {
                found.fatal(format!(
                    "corosync: address '{at}' already used on link ring{link}_addr by node '{}': \
                     two hosts have the same address, or the entry is an old one",
                    node.name
                ));
            }
        }
    }
}

fn links(cluster_state: &ClusterState, plan: &Plan, found: &mut Faults) {
    let given = &plan.request.links;
    if given.is_empty() {
        if cluster_state.links.len() > 1 {
            let list: Vec<String> = cluster_state
                .links
                .iter()
                .map(|l| format!("--link{l}"))
                .collect();
            found.fatal(format!(
                "no links given but multiple links found on other nodes, fallback only supported \
                 on single-link clusters: give {}",
                list.join(" ")
            ));
        }
        return;
    }
    if cluster_state.links.is_empty() {
        return;
    }
    for link in 0..=LINK_MAX {
        match (
            cluster_state.links.contains(&link),
            given.contains_key(&link),
        ) {
            (true, false) => found.fatal(format!(
                "corosync: link {link} exists in cluster config but wasn't specified for new node: \
                 give --link{link}"
            )),
            (false, true) => found.fatal(format!(
                "corosync: link {link} specified for new node doesn't exist in cluster config: \
                 leave out --link{link}, or add the link to the cluster first"
            )),
            _ => {}
        }
    }
}

fn clock(peer: &str, cluster_state: &ClusterState, found: &mut Faults) {
    let Some(ahead) = cluster_state.ahead else {
        return;
    };
    let off = ahead.abs();
    let direction = if ahead > 0 { "ahead of" } else { "behind" };
    let text = format!(
        "the clock of '{peer}' is {off} s {direction} this node's: use the same time servers on \
         both ('chronyc tracking' shows the state)"
    );
    if off > SKEW_MAX {
        found.overridable(text);
    } else if off > SKEW_DOUBTFUL {
        found.warnings.push(text);
    }
}

/// Checks the connection to each node on each link, and to its API.
fn check_reachability(
    cluster_state: &ClusterState,
    plan: &Plan,
    machine: &dyn Machine,
    known: &BTreeMap<String, Vec<IpAddr>>,
    found: &mut Faults,
) {
    let own = plan.request.name.as_str();
    let mut pairs = Vec::new();
    let mut names = Vec::new();
    for node in cluster_state.nodes.iter().filter(|node| node.name != own) {
        for (link, at) in &node.addresses {
            let from = plan.address_on(*link);
            let to = known.get(at).and_then(|known| known.first().copied());
            match (from, to) {
                (Some(from), Some(to)) if from.is_ipv4() != to.is_ipv4() => found.fatal(format!(
                    "link {link}: this node would be at {from}, node '{}' is at {to}: both must be \
                     IPv4 or both IPv6",
                    node.name
                )),
                (Some(from), Some(to)) => {
                    pairs.push((from, to));
                    names.push((node.name.as_str(), *link));
                }
                (_, None) => found.overridable(format!(
                    "link {link}: the address '{at}' of node '{}' does not resolve on this node: \
                     add it to /etc/hosts",
                    node.name
                )),
                (None, _) => {}
            }
        }
    }
    for (((from, to), (node, link)), size) in pairs
        .iter()
        .zip(&names)
        .zip(machine.network().too_large(&pairs))
    {
        if let Some(size) = size {
            found.warnings.push(format!(
                "link {link}: {size}-byte packets, the size that the interface of {from} allows, \
                 are lost on the way to node '{node}' at {to}, but shorter ones arrive: set the \
                 same MTU on all interfaces and switches of that network"
            ));
        }
    }
    let results = machine.network().reach(&pairs);
    for (((from, to), (node, link)), reach) in pairs.iter().zip(names).zip(results) {
        let is_down = cluster_state
            .nodes
            .iter()
            .any(|known| known.name == node && known.online == Some(false));
        match reach {
            Reach::Answered => {}
            // No response is expected from an offline node.
            _ if is_down => {}
            Reach::Silent => found.warnings.push(format!(
                "link {link}: no response from node '{node}' at {to} (tested with TCP port 8006; \
                 the ring uses UDP port {}, which cannot be tested from outside): check that no \
                 firewall blocks them",
                port(link)
            )),
            Reach::Unreachable(why) => found.overridable(format!(
                "link {link}: no route from {from} to node '{node}' at {to}: {why}; check \
                 addresses, cables and routes of that network"
            )),
        }
    }
}
