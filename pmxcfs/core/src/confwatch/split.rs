//! Which nodes a `corosync.conf` lists, and whether a new one would split the cluster.
//!
//! A node that a file drops continues with its old one, or boots with it. If such nodes have enough votes together, they
//! have quorum next to those that have taken the new file. They accept no changes once they have that file, but a node
//! that is away never gets it, and older daemons ignore it.

use std::collections::{BTreeMap, BTreeSet};

use corosync_client::config::{AnyNode, Config, Node};

/// The partition in which a file is saved.
#[derive(Clone, Debug, Default)]
pub struct Partition {
    /// The IDs of its nodes.
    pub connected: BTreeSet<u32>,
    /// Whether an administrator has given it quorum, and so vouches that the other nodes are gone.
    pub is_forced: bool,
}

/// How a file would split the cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Split {
    /// It drops the nodes with these names.
    #[error(
        "it drops {}, which could have quorum together, so the cluster would split; remove one node at a time with \
         'pvecm delnode'",
        .0.join(", ")
    )]
    Drops(Vec<String>),
    /// The same, together with nodes that earlier files have dropped. That ends when those leave the ring.
    #[error(
        "it drops {}, and nodes that earlier versions have dropped are still connected, so the cluster would split; \
         stop Corosync on those first",
        .0.join(", ")
    )]
    Unsettled(Vec<String>),
    /// It gives the node with this name another ID, by which the others would no longer know it.
    #[error(
        "it changes the nodeid of {0}, which is connected and would be isolated; stop Corosync on {0} first, and make \
         the change on another node"
    )]
    OtherId(String),
}

/// Reads a file as the daemons do: a second list replaces entries, and an ID may follow from an address.
fn read(text: &[u8]) -> Option<Config> {
    Config::read(text, &AnyNode::of(text)).ok()
}

fn name_of(node: &Node) -> String {
    let address = || node.addresses.values().next().map(ToString::to_string);
    let name = node.name.clone().or_else(address);
    name.unwrap_or(format!("node {}", node.id))
}

/// The names of the nodes in a file, by ID. None if it cannot be read.
#[must_use]
pub fn listed_nodes(text: &[u8]) -> BTreeMap<u32, String> {
    let nodes = read(text).map(|config| config.nodes).unwrap_or_default();
    nodes.iter().map(|node| (node.id, name_of(node))).collect()
}

/// The names of the nodes that the `old` file has and the `new` one has not, by ID. A node that keeps its ID or its name
/// is still counted by the others.
#[must_use]
pub fn dropped_nodes(old: &[u8], new: &[u8]) -> BTreeMap<u32, String> {
    let (mut dropped, staying) = (listed_nodes(old), listed_nodes(new));
    dropped.retain(|id, name| {
        !staying.contains_key(id) && staying.values().all(|other| other != name)
    });
    dropped
}

/// Checks whether the `new` file may replace the `old` one. `ask` is called only if an ID disappears.
///
/// # Errors
/// If the cluster would split. One node may always be dropped.
pub fn check_split(new: &[u8], old: &[u8], ask: impl FnOnce() -> Partition) -> Result<(), Split> {
    let staying = listed_nodes(new);
    let is_missing = |node: &&Node| !staying.contains_key(&node.id);
    let Some(config) = read(old).filter(|old| old.nodes.iter().any(|node| is_missing(&node)))
    else {
        return Ok(());
    };
    let partition = ask();
    let is_connected = |node: &&Node| partition.connected.contains(&node.id);
    let is_named = |node: &&Node| staying.values().any(|name| *name == name_of(node));
    let missing = config.nodes.iter().filter(is_missing);
    let (renumbered, mut dropped): (Vec<&Node>, Vec<&Node>) = missing.partition(is_named);
    if let Some(node) = renumbered.into_iter().find(is_connected)
        && partition.connected.len() > 1
    {
        return Err(Split::OtherId(name_of(node)));
    }
    dropped.retain(|node| is_connected(node) || !partition.is_forced);
    let names = || dropped.iter().copied().map(name_of).collect();
    if could_have_quorum(&config, &partition, &dropped, 0) {
        return Err(Split::Drops(names()));
    }
    // Saves in quick succession reach the nodes in one reload.
    let was_dropped =
        |id: &&u32| !staying.contains_key(id) && config.nodes.iter().all(|node| node.id != **id);
    let leaving = partition.connected.iter().filter(was_dropped).count();
    if !dropped.is_empty() && could_have_quorum(&config, &partition, &dropped, leaving) {
        return Err(Split::Unsettled(names()));
    }
    Ok(())
}

fn votes_of<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> u64 {
    nodes.into_iter().map(|node| u64::from(node.votes)).sum()
}

/// Whether two or more nodes could have quorum with this configuration, if a QDevice or a tie breaker decides for them.
/// So many `unlisted` nodes are connected too, and are on their side with one vote each.
fn could_have_quorum(
    config: &Config,
    partition: &Partition,
    nodes: &[&Node],
    unlisted: usize,
) -> bool {
    let (quorum, listed) = (&config.quorum, votes_of(&config.nodes));
    let wins = |nodes: Vec<&Node>, device: u64, expected: u64| {
        let is_several = nodes.len() + unlisted > 1;
        let twice = 2 * (votes_of(nodes) + unlisted as u64 + device);
        is_several && twice + u64::from(quorum.auto_tie_breaker) > expected + unlisted as u64
    };
    let device = quorum.device.as_ref().map_or(0, |device| {
        device.votes.map_or(listed.saturating_sub(1), u64::from)
    });
    let written = quorum.expected_votes.filter(|votes| *votes > 0);
    let expected = written.map_or(listed + device, u64::from);
    // Connected nodes keep expected votes that were lowered, and those can be as few as are present.
    let is_lowered = partition.is_forced || quorum.last_man_standing || quorum.allow_downscale;
    let is_connected = |node: &&Node| partition.connected.contains(&node.id);
    let present = votes_of(config.nodes.iter().filter(is_connected));
    let connected = nodes.iter().copied().filter(is_connected).collect();
    wins(nodes.to_vec(), device, expected) || is_lowered && wins(connected, 0, present)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each node has an ID, a name and votes.
    fn conf(nodes: &[(u32, &str, u32)], quorum: &str) -> Vec<u8> {
        let node = |(id, name, votes): &(u32, &str, u32)| {
            format!(
                "node {{\nnodeid: {id}\nname: {name}\nquorum_votes: {votes}\nring0_addr: 10.0.0.{id}\n}}\n"
            )
        };
        format!(
            "totem {{\nversion: 2\n}}\nquorum {{\nprovider: corosync_votequorum\n{quorum}\n}}\nnodelist {{\n{}}}\n",
            String::from_iter(nodes.iter().map(node))
        )
        .into_bytes()
    }

    /// The nodes from 1 on, with these votes.
    fn numbered(votes: &[u32], quorum: &str) -> Vec<u8> {
        let names = ["a", "b", "c", "d", "e", "f", "g"];
        let nodes = (1..).zip(names).zip(votes);
        let nodes = nodes.map(|((id, name), votes)| (id, name, *votes));
        conf(&Vec::from_iter(nodes), quorum)
    }

    fn partition(connected: u32, is_forced: bool) -> Partition {
        Partition {
            connected: (1..=connected).collect(),
            is_forced,
        }
    }

    /// Whether a file with only the first nodes is refused.
    fn splits(votes: &[u32], quorum: &str, kept: usize, partition: Partition) -> bool {
        let (old, new) = (numbered(votes, quorum), numbered(&votes[..kept], ""));
        check_split(&new, &old, || partition).is_err()
    }

    #[test]
    fn node_with_another_name_or_id_is_not_dropped() {
        let old = numbered(&[1; 4], "");
        let new = [(1, "a", 1), (2, "renamed", 1), (7, "c", 1), (8, "new", 1)];
        let dropped = dropped_nodes(&old, &conf(&new, ""));
        assert_eq!(dropped, [(4, "d".to_owned())].into());
    }

    #[test]
    fn votes_decide_whoever_is_connected_and_one_node_may_always_go() {
        let device = "device {\nmodel: net\nvotes: 1\n}";
        for (votes, quorum, kept, is_refused) in [
            (&[1; 3][..], "", 1, true),
            (&[1; 5], "", 2, true),
            (&[1; 5], "", 3, false),
            (&[3, 1, 1], "", 1, false),
            (&[1, 1, 3], "", 2, false),
            (&[1; 4], "", 2, false),
            (&[1; 4], "auto_tie_breaker: 1", 2, true),
            (&[1; 4], device, 2, true),
            (&[1; 2], device, 1, false),
            (&[1; 5], "device {\nmodel: net\n}", 3, true),
            (&[1; 5], "expected_votes: 3", 3, true),
        ] {
            for connected in (1..).take(votes.len()) {
                let found = splits(votes, quorum, kept, partition(connected, false));
                assert_eq!(found, is_refused, "{votes:?} {quorum} {kept} {connected}");
            }
        }
    }

    #[test]
    fn forced_quorum_exempts_only_disconnected_nodes() {
        assert!(!splits(&[1; 3], "", 1, partition(1, true)));
        assert!(!splits(&[1; 5], "", 1, partition(2, true)));
        assert!(splits(&[1; 7], "", 1, partition(3, true)));
        assert!(!splits(&[1; 7], "", 2, partition(3, true)));
    }

    #[test]
    fn votes_that_shrink_by_themselves_exempt_nobody() {
        let quorum = "last_man_standing: 1";
        assert!(splits(&[1; 5], quorum, 2, partition(2, false)));
        assert!(!splits(&[1; 5], quorum, 3, partition(3, false)));
        assert!(splits(&[1, 1, 1, 0, 9], quorum, 1, partition(3, false)));
    }

    #[test]
    fn node_that_an_earlier_file_has_dropped_counts_until_it_has_left() {
        let (old, new) = (numbered(&[1; 2], ""), numbered(&[1], ""));
        let check = |connected| check_split(&new, &old, || partition(connected, false));
        assert_eq!(check(3), Err(Split::Unsettled(vec!["b".to_owned()])));
        assert_eq!(check(2), Ok(()));
    }

    #[test]
    fn connected_node_keeps_its_id() {
        let (old, new) = (numbered(&[1; 2], ""), conf(&[(1, "a", 1), (7, "b", 1)], ""));
        let check = |connected| check_split(&new, &old, || partition(connected, false));
        assert_eq!(check(2), Err(Split::OtherId("b".to_owned())));
        assert_eq!(check(1), Ok(()));
    }
}
