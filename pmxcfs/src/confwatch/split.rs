//! Refuses a `corosync.conf` that would split the cluster into two partitions with quorum.
//!
//! A node rejects a file that does not list it, and continues with its old one. If such nodes have enough votes together,
//! they stay writable next to those that have taken the new file.

use std::{collections::BTreeMap, time::Duration};

use corosync_client::config::{AnyNode, Config, Node};

use crate::{clock, group::corosync::Ballot};

/// How long a save waits for nodes that earlier files have dropped to leave the ring: the delay of the reload, and a
/// failover.
const SETTLE_LIMIT: Duration = Duration::from_secs(20);
const SETTLE_PAUSE: Duration = Duration::from_millis(100);

/// The names of the nodes in a file, by ID.
pub(crate) fn listed_nodes(text: &[u8]) -> BTreeMap<u32, String> {
    // Read as the daemons do: a second list replaces entries, and an ID may follow from an address.
    let Ok(config) = Config::read(text, &AnyNode::of(text)) else {
        return BTreeMap::new();
    };
    let name = |node: &Node| {
        let address = || node.addresses.values().next().map(ToString::to_string);
        node.name
            .clone()
            .or_else(address)
            .unwrap_or(format!("node {}", node.id))
    };
    config
        .nodes
        .iter()
        .map(|node| (node.id, name(node)))
        .collect()
}

/// The names of the nodes that the `old` file has and the `new` one has not, by ID. A node that keeps its ID or its name
/// is still counted by the others.
pub(crate) fn dropped_nodes(old: &[u8], new: &[u8]) -> BTreeMap<u32, String> {
    let (mut dropped, staying) = (listed_nodes(old), listed_nodes(new));
    dropped.retain(|id, name| {
        !staying.contains_key(id) && staying.values().all(|other| other != name)
    });
    dropped
}

/// Asks the local Corosync whether the `new` file may replace the `old` one.
pub(crate) fn check_split(new: &[u8], old: &[u8]) -> Result<(), String> {
    let dropped = dropped_nodes(old, new);
    if dropped.is_empty() {
        return Ok(());
    }
    let (before, after) = (listed_nodes(old), listed_nodes(new));
    let until = clock::monotonic() + SETTLE_LIMIT;
    loop {
        let ballot = match Ballot::ask() {
            Ok(ballot) => ballot,
            Err(_) if dropped.len() == 1 => return Ok(()),
            Err(error) => {
                return Err(format!(
                    "it drops several nodes, and it is unknown whether they are connected ({error}); try again"
                ));
            }
        };
        let split = ballot.keeping_quorum(|id| dropped.contains_key(&id));
        // Saves in quick succession reach the nodes in one reload.
        let was_dropped = |id| !before.contains_key(&id) && !after.contains_key(&id);
        let unsettled = ballot.keeping_quorum(|id| dropped.contains_key(&id) || was_dropped(id));
        let ids = match (split, unsettled) {
            (Some(ids), _) => ids,
            (None, Some(ids)) if clock::monotonic() >= until => ids,
            (None, Some(_)) => {
                clock::pause(SETTLE_PAUSE);
                continue;
            }
            (None, None) => return Ok(()),
        };
        let name = |id: &u32| before.get(id).cloned().unwrap_or(format!("node {id}"));
        return Err(format!(
            "it drops {}, which are connected and could keep quorum together, so the cluster would split; \
             remove one node at a time with 'pvecm delnode', or shut them down first",
            Vec::from_iter(ids.iter().map(name)).join(", ")
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conf(nodes: &[(u32, &str)]) -> Vec<u8> {
        let node = |(id, name): &(u32, &str)| {
            format!("node {{\nnodeid: {id}\nname: {name}\nring0_addr: 10.0.0.{id}\n}}\n")
        };
        format!(
            "totem {{\nversion: 2\n}}\nnodelist {{\n{}}}\n",
            String::from_iter(nodes.iter().map(node))
        )
        .into_bytes()
    }

    #[test]
    fn node_with_another_name_or_id_is_not_dropped() {
        let old = conf(&[(1, "a"), (2, "b"), (3, "c"), (4, "d")]);
        let new = conf(&[(1, "a"), (2, "renamed"), (7, "c"), (8, "new")]);
        assert_eq!(dropped_nodes(&old, &new), [(4, "d".to_owned())].into());
    }
}
