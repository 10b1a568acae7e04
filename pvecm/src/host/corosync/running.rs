//! Offline nodes whose hosts still answer. Corosync shows no link to them if only its daemon is
//! stopped there, or if this node was removed while it was off.

use std::net::IpAddr;
use std::time::Duration;

use corosync_client::status::Node;

use super::ring::without_zone;
use super::state::State;
use crate::host::network::reach::{self, Reach};
use crate::host::wait;

/// Time limit for an answer.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a node that sleeps, for which each look at a healthy cluster waits.
const SLEEP_TIMEOUT: Duration = Duration::from_millis(300);

/// Without quorum, marks the offline nodes whose hosts answer as reachable.
pub(crate) fn mark_running(state: &State, nodes: &mut [Node]) {
    mark_awake(state, nodes, |_| false);
}

/// Like [`mark_running`]; with quorum, it asks the nodes that are supposed to sleep.
pub(crate) fn mark_awake(state: &State, nodes: &mut [Node], sleeps: impl Fn(u32) -> bool) {
    let is_silent = |node: &Node| {
        !node.member && node.reachable == Some(false) && (!state.quorate || sleeps(node.id))
    };
    let mut pairs: Vec<(IpAddr, IpAddr)> = Vec::new();
    let mut owners = Vec::new();
    for (position, node) in nodes.iter().enumerate().filter(|(_, it)| is_silent(it)) {
        for link in node.links.values() {
            if let (Ok(from), Ok(to)) = (
                without_zone(&link.from).parse(),
                without_zone(&link.to).parse(),
            ) {
                pairs.push((from, to));
                owners.push(position);
            }
        }
    }
    let end = wait::now()
        + if state.quorate {
            SLEEP_TIMEOUT
        } else {
            TIMEOUT
        };
    let answers = reach::all(&pairs, &|| wait::now() >= end);
    for (position, answer) in owners.into_iter().zip(answers) {
        if let (Reach::Answered, Some(node)) = (answer, nodes.get_mut(position)) {
            node.reachable = Some(true);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use corosync_client::status::Link;

    use super::*;

    #[test]
    fn answering_host_is_not_off() {
        let node = |id, to: &str| {
            let link = Link {
                from: "127.0.0.1".to_owned(),
                to: to.to_owned(),
                ..Link::default()
            };
            Node {
                id,
                reachable: Some(false),
                links: BTreeMap::from([(0, link)]),
                ..Node::default()
            }
        };
        // Packets from the loopback interface leave no host.
        let mut nodes = [node(2, "127.0.0.1"), node(3, "192.0.2.1")];
        mark_running(&State::default(), &mut nodes);
        assert_eq!(nodes.map(|node| node.reachable), [Some(true), Some(false)]);
    }
}
