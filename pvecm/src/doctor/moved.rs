//! Notices a host that is in another network than its configuration says.

use std::net::IpAddr;

use ipnet::IpNet;

use super::{Check, Facts, Finding};
use crate::cluster::renumbering::with_number_of;

/// Comes first: most other findings follow from it, and go away with it.
pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let Some(moves) = moves(facts) else {
        return Vec::new();
    };
    let remedy = format!(
        "if all nodes have moved, run 'pvecm renumber {moves}' on each of them; otherwise see the findings on \
         the configuration"
    );
    let what = "this host is in another network than corosync.conf says";
    vec![Check::new("networks", &facts.node).fail(what, remedy)]
}

/// The arguments of `renumber` if this node is alone, and has left the networks of all its links.
pub(super) fn moves(facts: &Facts) -> Option<String> {
    let is_alone = facts
        .messaging
        .as_ref()
        .map_or(true, |it| it.status.ring.members.len() < 2);
    let own = facts.conf()?.node(&facts.node).filter(|_| is_alone)?;
    let configured = own.addresses.values().flat_map(|text| facts.resolve(text));
    let connected = facts.interfaces.iter().filter(|it| it.is_connected);
    let here: Vec<(IpAddr, IpNet)> = connected
        .filter_map(|it| Some((it.address, it.network?)))
        .collect();
    let mut moves = Vec::new();
    for old in configured {
        if here.is_empty() || here.iter().any(|(_, network)| network.contains(&old)) {
            return None;
        }
        let mut alike = here
            .iter()
            .filter(|(address, network)| with_number_of(*network, old) == Some(*address));
        moves.push(match (alike.next(), alike.next()) {
            (Some((_, new)), None) => format!(
                "{}={}",
                IpNet::new(old, new.prefix_len()).ok()?.trunc(),
                new.trunc()
            ),
            _ => "OLD=NEW".to_owned(),
        });
    }
    moves.dedup();
    Some(moves.join(" ")).filter(|it| !it.is_empty())
}
