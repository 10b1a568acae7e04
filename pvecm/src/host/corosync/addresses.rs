//! The addresses with which Corosync runs, next to those in `corosync.conf`. They differ after a reload that it
//! has refused, and until it restarts.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use corosync_client::status::{Link, Node};

use super::ring::without_zone;
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::host::network::resolve_all;
use crate::host::wait;

/// The addresses of host names.
pub(crate) type Resolved = BTreeMap<String, Vec<IpAddr>>;

/// A node on a configured link.
#[derive(Debug)]
pub(crate) struct End<'a> {
    pub node: String,
    pub link: u8,
    /// An address or a host name.
    pub configured: String,
    /// The address that Corosync uses instead.
    pub instead: Option<IpAddr>,
    /// The running link from this node to there.
    pub seen: Option<&'a Link>,
}

/// Resolves the host names of a configuration; the result is empty if that takes too long.
pub(crate) fn resolved(conf: &ClusterConf, limit: Duration) -> Resolved {
    let all = conf
        .nodes()
        .into_iter()
        .flat_map(|node| node.addresses.into_values());
    let names: Vec<String> = all.filter(|text| text.parse::<IpAddr>().is_err()).collect();
    let resolve = move || resolve_all(names.iter().map(String::as_str));
    wait::with_timeout(limit, resolve).unwrap_or_default()
}

/// All nodes on all links. `own` is the ID of this node, and `nodes` is what Corosync reports.
pub(crate) fn ends<'a>(
    conf: &ClusterConf,
    resolved: &Resolved,
    own: u32,
    nodes: &'a [Node],
) -> Vec<End<'a>> {
    let mut ends = Vec::new();
    for entry in conf.nodes() {
        let running = running(&entry, own, nodes);
        for (position, (link, text)) in entry.addresses.iter().enumerate() {
            let meant = ip(text)
                .map(|at| vec![at])
                .or_else(|| resolved.get(text).cloned());
            let meant = meant.unwrap_or_default();
            // Corosync's list has no gaps for unused link numbers.
            let found = match running.len() == entry.addresses.len() {
                true => running.get(position),
                false => running
                    .iter()
                    .find(|(at, _)| at.is_some_and(|at| meant.contains(&at))),
            };
            let (at, seen) = found.copied().unwrap_or_default();
            ends.push(End {
                node: entry.name.clone(),
                link: *link,
                configured: text.clone(),
                instead: at.filter(|at| !meant.is_empty() && !meant.contains(at)),
                seen,
            });
        }
    }
    ends
}

/// The address of a node on each running link. Only knet reports both ends of its links; otherwise, and without
/// other nodes, only the first address is known.
fn running<'a>(
    entry: &NodeEntry,
    own: u32,
    nodes: &'a [Node],
) -> Vec<(Option<IpAddr>, Option<&'a Link>)> {
    let Some(node) = nodes.iter().find(|node| Some(node.id) == entry.id) else {
        return Vec::new();
    };
    let first = node.address.and_then(Result::ok);
    if node.id != own {
        return node
            .links
            .values()
            .map(|it| (ip(&it.to).or(first), Some(it)))
            .collect();
    }
    let has_ends = |node: &&Node| node.links.values().any(|it| ip(&it.to).is_some());
    match nodes
        .iter()
        .filter(has_ends)
        .max_by_key(|it| it.links.len())
    {
        Some(other) => other
            .links
            .values()
            .map(|it| (ip(&it.from), None))
            .collect(),
        None => vec![(first, None)],
    }
}

fn ip(text: &str) -> Option<IpAddr> {
    without_zone(text).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::corosync::state::tests::nodes;
    use crate::test_support::{conf, text};

    #[test]
    fn links_are_matched_despite_gaps_and_names() {
        let resolved = Resolved::from([("host".to_owned(), vec![ip("10.77.0.2").unwrap()])]);
        for (lines, wanted) in [
            ("ring0_addr: host\nring5_addr: 10.78.0.2", "same same"),
            ("ring0_addr: unknown\nring1_addr: host", "same 10.78.0.2"),
            (
                "ring0_addr: 10.78.0.2\nring1_addr: 10.77.0.2",
                "10.77.0.2 10.78.0.2",
            ),
            ("ring1_addr: 10.78.0.2", "same"),
            ("ring0_addr: 10.79.0.2", "none"),
        ] {
            let text = text(&conf([2], "")).replace("ring0_addr: 10.0.0.2", lines);
            let (conf, nodes) = (ClusterConf::parse(text.as_bytes()).unwrap(), nodes(2, &[]));
            let found = ends(&conf, &resolved, 1, &nodes).into_iter();
            let found = found.map(|end| match (end.instead, end.seen) {
                (Some(at), _) => at.to_string(),
                (None, Some(_)) => "same".to_owned(),
                (None, None) => "none".to_owned(),
            });
            assert_eq!(Vec::from_iter(found).join(" "), wanted, "{lines}");
        }
    }
}
