//! The changes that a new configuration makes in a running daemon.
//!
//! There are three kinds of difference: those that apply to the running ring, those that need a
//! restart (they are reported, and the running value stays), and those that reject the whole reload
//! because the configuration is invalid or this node could not continue with it. Nothing is applied here.
//!
//! Invariant: [`ReloadPlan::config`] is a valid configuration that keeps the running value of every
//! setting that needs a restart, so applying it leaves nothing half done.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::error::ConfigError;
use super::host::Host;
use super::keys::{Entry, Keys};
use super::model::{Config, Node, Transport};

/// The effect of a reload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReloadPlan {
    /// The configuration after the reload.
    pub config: Config,
    /// The changes to apply, in this order.
    pub changes: Vec<Change>,
    /// The changes that are not applied.
    pub refused: Vec<Refused>,
}

/// One change to the running daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A new link; its addresses are in the configuration.
    LinkAdded(u8),
    /// A new node.
    NodeAdded(u32),
    /// A previously unresolvable name now has an address.
    AddressFound {
        /// The node.
        node: u32,
        /// The link.
        link: u8,
        /// Its address.
        address: IpAddr,
    },
    /// A node has a new address on an existing link.
    AddressChanged {
        /// The node.
        node: u32,
        /// The link.
        link: u8,
        /// The old address.
        from: IpAddr,
        /// The new address.
        to: IpAddr,
    },
    /// A node was removed.
    NodeRemoved(u32),
    /// A link was removed.
    LinkRemoved(u8),
    /// Priority or ping timers of a link.
    LinkSettings(u8),
    /// Timers or counters of the ring.
    Timers,
    /// MTU, compression or address filter of the transport.
    TransportSettings,
    /// Cipher, hash or key.
    Crypto,
    /// Votes or expected votes of any node, or the quorum device.
    Quorum,
    /// Access to the local services.
    Access,
    /// Log destinations.
    Logging,
    /// Only the version, or keys that other programs read.
    Keys,
}

/// A setting that cannot be changed at run time. The running value stays.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{key} cannot be changed at run time: {} stays active; restart to use {}",
    shown(running),
    shown(wanted)
)]
pub struct Refused {
    /// Its key.
    pub key: String,
    /// The running value.
    pub running: Option<String>,
    /// The value in the new file.
    pub wanted: Option<String>,
}

/// Why a whole reload is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CutOff {
    /// A daemon could not start with it.
    #[error("{0}")]
    Invalid(#[from] ConfigError),
    /// This node is not in the list.
    #[error(
        "node {node} is not in the new nodelist: this node would be isolated; to remove it, stop its daemon and reload on another node"
    )]
    NotListed {
        /// This node.
        node: u32,
    },
    /// A connected node has a different ID.
    #[error(
        "nodeid {running} would become {wanted}: stop the daemon on that node first, and reload on another node"
    )]
    OtherNodeId {
        /// The running ID.
        running: u32,
        /// The ID in the new file.
        wanted: u32,
    },
    /// This node has another address, and the transport cannot use two.
    #[error(
        "the address of this node changes, which needs a restart with this transport; restart the daemon once the host has the new address"
    )]
    OwnAddress,
}

fn shown(value: &Option<String>) -> String {
    value
        .as_ref()
        .map_or_else(|| "the default".to_owned(), |value| format!("'{value}'"))
}

/// Compares a running configuration with the keys of a new file.
///
/// # Errors
/// If nothing of the new file can be applied. The running configuration stays unchanged.
pub fn plan(running: &Config, wanted: Keys, host: &dyn Host) -> Result<ReloadPlan, CutOff> {
    let plan = compare(running, wanted, host)?;
    // Only knet can try a new address while it keeps the old one.
    if running.totem.transport != Transport::Knet
        && let Some((old, new)) = running.local_node().zip(plan.config.local_node())
        && !old.addresses.is_empty()
        && old.addresses != new.addresses
    {
        return Err(CutOff::OwnAddress);
    }
    Ok(plan)
}

/// Like [`plan`], but lets this node move with any transport, for when that is unavoidable.
pub(super) fn compare(
    running: &Config,
    wanted: Keys,
    host: &dyn Host,
) -> Result<ReloadPlan, CutOff> {
    let mut keys = wanted;
    let refused = keep_restart_only(&running.keys, &mut keys);
    let config = match Config::from_keys(keys.clone(), host) {
        Ok(config) => config,
        // A list without this node yields no local node, which is less specific than the actual
        // cause.
        Err(error) => return Err(not_listed(running, &keys).unwrap_or(CutOff::Invalid(error))),
    };
    check_listed(running, &config)?;
    let changes = changes(running, &config);
    Ok(ReloadPlan {
        config,
        changes,
        refused,
    })
}

/// Settings that are read only once, at startup.
const RESTART_ONLY: &[&str] = &[
    "totem.version",
    "totem.ip_version",
    "totem.ip_dscp",
    "totem.netmtu",
    "totem.transport",
    "totem.cluster_name",
    "totem.link_mode",
    "totem.clear_node_high_bit",
    "quorum.provider",
    "quorum.wait_for_all",
    "quorum.auto_tie_breaker",
    "quorum.auto_tie_breaker_node",
    "quorum.last_man_standing",
    "quorum.last_man_standing_window",
    "quorum.allow_downscale",
    "quorum.expected_votes_tracking",
    "system.qb_ipc_type",
    "system.sched_rr",
    "system.priority",
    "system.move_to_root_cgroup",
    "system.allow_knet_handle_fallback",
    "system.state_dir",
];
/// Settings of a link that are fixed while it exists.
const RESTART_ONLY_OF_LINK: &[&str] = &[
    "mcastport",
    "mcastaddr",
    "broadcast",
    "ttl",
    "bindnetaddr",
    "knet_transport",
];

fn keep_restart_only(running: &Keys, wanted: &mut Keys) -> Vec<Refused> {
    let stays = |keys: &Keys, link: u8| {
        let end = format!(".ring{link}_addr");
        keys.with_prefix("nodelist.node.")
            .any(|(key, _)| key.ends_with(&end))
    };
    let links =
        (0..=super::model::LINK_MAX).filter(|link| stays(running, *link) && stays(wanted, *link));
    let of_links: Vec<String> = links
        .flat_map(|link| {
            RESTART_ONLY_OF_LINK
                .iter()
                .map(move |key| format!("totem.interface.{link}.{key}"))
        })
        .collect();
    let all = RESTART_ONLY
        .iter()
        .copied()
        .chain(of_links.iter().map(String::as_str));
    let value = |entry: Option<&Entry>| entry.map(|entry| entry.value.to_text());
    let mut refused = Vec::new();
    for key in all {
        let (old, new) = (value(running.entry(key)), value(wanted.entry(key)));
        if old != new {
            wanted.put(key, running.entry(key));
            refused.push(Refused {
                key: key.to_owned(),
                running: old,
                wanted: new,
            });
        }
    }
    refused
}

fn not_listed(running: &Config, keys: &Keys) -> Option<CutOff> {
    let own = running.local_node()?;
    let id = |key: &str| key.ends_with(".nodeid");
    let mut ids = keys
        .with_prefix("nodelist.node.")
        .filter(|(key, _)| id(key));
    let name = |key: &str| own.name.as_deref() == keys.text(key);
    let mut names = keys.with_prefix("nodelist.node.").map(|(key, _)| key);
    let listed = ids.any(|(key, _)| keys.number(key) == Some(own.id))
        || names.any(|key| key.ends_with(".name") && name(key));
    (!listed).then_some(CutOff::NotListed { node: own.id })
}

fn check_listed(running: &Config, config: &Config) -> Result<(), CutOff> {
    let Some(old) = running.local_node() else {
        return Ok(());
    };
    let Some(new) = config.local_node() else {
        return Err(CutOff::NotListed { node: old.id });
    };
    if old.id != new.id {
        return Err(CutOff::OtherNodeId {
            running: old.id,
            wanted: new.id,
        });
    }
    Ok(())
}

/// Checks that the connected nodes keep their IDs, by which the others know them.
///
/// # Errors
/// Names a node that `config` lists only by its name.
pub fn check_ids(
    running: &Config,
    config: &Config,
    is_connected: impl Fn(u32) -> bool,
) -> Result<(), CutOff> {
    let is_gone = |old: &&Node| config.nodes.iter().all(|new| new.id != old.id);
    let connected = running.nodes.iter().filter(|old| is_connected(old.id));
    for old in connected.filter(is_gone) {
        let is_namesake = |new: &&Node| new.name.is_some() && new.name == old.name;
        if let Some(new) = config.nodes.iter().find(is_namesake) {
            let (running, wanted) = (old.id, new.id);
            return Err(CutOff::OtherNodeId { running, wanted });
        }
    }
    Ok(())
}

fn changes(old: &Config, new: &Config) -> Vec<Change> {
    let mut changes = ring_changes(old, new);
    let both = old
        .links
        .iter()
        .filter_map(|(n, link)| Some((n, link, new.links.get(n)?)));
    let changed = both.filter(|(_, old, new)| old != new);
    changes.extend(changed.map(|(number, ..)| Change::LinkSettings(*number)));
    let (before, after) = (&old.totem, &new.totem);
    let transport = |totem: &super::model::Totem| {
        let switch = totem.switches.block_unlisted_ips;
        (
            totem.knet_mtu,
            totem.knet_pmtud_interval_s,
            totem.compression.clone(),
            switch,
        )
    };
    let votes = |config: &Config| -> Vec<(u32, u32)> {
        config
            .nodes
            .iter()
            .map(|node| (node.id, node.votes))
            .collect()
    };
    let cancel = |config: &Config| config.totem.switches.cancel_token_hold_on_retransmit;
    let list = [
        (
            before.timers != after.timers || cancel(old) != cancel(new),
            Change::Timers,
        ),
        (
            transport(before) != transport(after),
            Change::TransportSettings,
        ),
        (before.crypto != after.crypto, Change::Crypto),
        (
            old.quorum != new.quorum || votes(old) != votes(new),
            Change::Quorum,
        ),
        (differs(old, new, "uidgid."), Change::Access),
        (differs(old, new, "logging."), Change::Logging),
    ];
    changes.extend(
        list.into_iter()
            .filter(|(is, _)| *is)
            .map(|(_, change)| change),
    );
    if changes.is_empty() && differs(old, new, "") {
        changes.push(Change::Keys);
    }
    changes
}

/// Additions come first, then moves, then removals, so a path stays open at all times.
fn ring_changes(old: &Config, new: &Config) -> Vec<Change> {
    let links = |config: &Config| config.links.keys().copied().collect::<BTreeSet<_>>();
    let ids = |config: &Config| {
        config
            .nodes
            .iter()
            .map(|node| node.id)
            .collect::<BTreeSet<_>>()
    };
    let (old_links, new_links) = (links(old), links(new));
    let (old_ids, new_ids) = (ids(old), ids(new));
    let mut changes: Vec<_> = new_links
        .difference(&old_links)
        .map(|link| Change::LinkAdded(*link))
        .collect();
    changes.extend(
        new_ids
            .difference(&old_ids)
            .map(|id| Change::NodeAdded(*id)),
    );
    for node in &new.nodes {
        let before = old.nodes.iter().find(|other| other.id == node.id);
        changes.extend(before.into_iter().flat_map(|before| moved(before, node)));
    }
    changes.extend(
        old_ids
            .difference(&new_ids)
            .map(|id| Change::NodeRemoved(*id)),
    );
    changes.extend(
        old_links
            .difference(&new_links)
            .map(|link| Change::LinkRemoved(*link)),
    );
    changes
}

fn moved(old: &Node, new: &Node) -> Vec<Change> {
    let both = old.addresses.iter().filter_map(|(link, from)| {
        let to = new.addresses.get(link)?;
        Some((*link, *from, *to))
    });
    let node = new.id;
    let moved = both.filter(|(_, from, to)| from != to);
    let moved = moved.map(|(link, from, to)| Change::AddressChanged {
        node,
        link,
        from,
        to,
    });
    let found = old.unresolved.keys().filter_map(|link| {
        let (link, address) = (*link, *new.addresses.get(link)?);
        Some(Change::AddressFound {
            node,
            link,
            address,
        })
    });
    moved.chain(found).collect()
}

fn differs(old: &Config, new: &Config, prefix: &str) -> bool {
    let values = |config: &Config| -> Vec<_> {
        let entries = config.keys.with_prefix(prefix);
        entries
            .map(|(key, entry)| (key.to_owned(), entry.value.clone()))
            .collect()
    };
    values(old) != values(new)
}

#[cfg(test)]
mod tests;
