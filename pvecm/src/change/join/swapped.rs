//! Detection of swapped links: each address of this node is in the network that the other nodes use
//! for a different link.
//!
//! Such a node may still work, for example over a router, so this goes unnoticed until one of the
//! networks fails.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;

use super::Plan;
use super::faults::Faults;
use crate::host::remote::peer::ClusterState;

/// Checks the given links. `networks` are the networks of this node, `known` the resolved addresses
/// of the other nodes.
pub(crate) fn check(
    cluster_state: &ClusterState,
    plan: &Plan,
    networks: &[IpNet],
    known: &BTreeMap<String, Vec<IpAddr>>,
    found: &mut Faults,
) {
    let own = plan.request.links.iter();
    let own: BTreeMap<u8, IpAddr> = own
        .filter_map(|(link, at)| Some((*link, at.address.parse().ok()?)))
        .collect();
    if own.len() < 2 {
        return;
    }
    let others = others(cluster_state, plan, known);
    let wrong = own.iter().filter_map(|(link, at)| {
        let network = networks.iter().filter(|network| network.contains(at));
        let network = network.max_by_key(|network| network.prefix_len())?;
        let is_at = |there: &u8| {
            let known = others.get(there);
            known.is_some_and(|all| all.iter().all(|at| network.contains(at)))
        };
        let there = own.keys().find(|there| is_at(there))?;
        (!is_at(link)).then_some((*link, *there))
    });
    let wrong: BTreeMap<u8, u8> = wrong.collect();
    // Only if the links are a permutation of each other, not merely in other networks.
    let places: BTreeSet<u8> = wrong.values().copied().collect();
    if wrong.is_empty() || !places.iter().eq(wrong.keys()) {
        return;
    }
    let (mut seen, mut right) = (Vec::new(), BTreeMap::new());
    for (link, there) in &wrong {
        let at = own.get(link).map(IpAddr::to_string).unwrap_or_default();
        seen.push(format!(
            "{at} of link {link} is in the network of the other nodes' link {there}"
        ));
        right.insert(there, format!("--link{there} {at}"));
    }
    let right: Vec<String> = right.into_values().collect();
    found.warnings.push(format!(
        "links seem to be swapped: {}; did you mean '{}'?",
        seen.join(", "),
        right.join(" ")
    ));
}

/// Addresses of the other nodes on each link.
fn others(
    cluster_state: &ClusterState,
    plan: &Plan,
    known: &BTreeMap<String, Vec<IpAddr>>,
) -> BTreeMap<u8, Vec<IpAddr>> {
    let own = plan.request.name.as_str();
    let mut others: BTreeMap<u8, Vec<IpAddr>> = BTreeMap::new();
    let nodes = cluster_state.nodes.iter().filter(|node| node.name != own);
    for (link, text) in nodes.flat_map(|node| &node.addresses) {
        // Names that do not resolve are reported elsewhere.
        if let Some(at) = known.get(text).and_then(|known| known.first()) {
            others.entry(*link).or_default().push(*at);
        }
    }
    others
}
