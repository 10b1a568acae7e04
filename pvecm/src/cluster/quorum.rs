//! Diagnosis of missing quorum on a node that has just joined.

use crate::cluster::conf::ClusterConf;

/// UDP port of link 0; each further link uses the next port.
const FIRST_PORT: u16 = 5405;

/// UDP port of a link.
#[must_use]
pub(crate) fn port(link: u8) -> u16 {
    FIRST_PORT + u16::from(link)
}

/// Describes what was found, and the likely cause. `connected` are the links on which other nodes
/// respond.
#[must_use]
pub(crate) fn diagnosis(
    conf: &ClusterConf,
    own: &str,
    messaging: bool,
    mounted: bool,
    connected: &[(String, u8)],
) -> Vec<String> {
    if !messaging {
        return vec![
            "corosync does not run on this node: 'journalctl -u corosync -u corosync-lite' says \
             why"
            .to_owned(),
        ];
    }
    let mut lines = Vec::new();
    if !mounted {
        lines.push(
            "the cluster file system is not mounted: 'journalctl -u pve-cluster' says why"
                .to_owned(),
        );
    }
    let others = conf.nodes().into_iter().filter(|node| node.name != own);
    let mut heard = 0_usize;
    for node in others {
        let answers = |link: &u8| connected.contains(&(node.name.clone(), *link));
        let (good, bad): (Vec<&u8>, Vec<&u8>) = node.addresses.keys().partition(|l| answers(l));
        heard += usize::from(!good.is_empty());
        for link in bad {
            let address = node.addresses.get(link).map_or("", String::as_str);
            let port = port(*link);
            lines.push(format!(
                "no response from node '{}' on link {link}: is UDP port {port} open both ways \
                 between this node and {address}, and does the network carry packets of the size \
                 that the interfaces are set to?",
                node.name
            ));
        }
    }
    if heard > 0 {
        lines.push(format!(
            "{heard} other nodes respond, but are not quorate with this one: 'pvecm status' on \
             them shows which nodes are offline, 'journalctl -u corosync -u corosync-lite' whether \
             they reject this node's key"
        ));
    }
    lines
}
