//! Advice for the Ceph monitors that a change affects.
//!
//! Ceph keeps their names and addresses in its own map, so an edit of `ceph.conf` moves none.

use std::net::IpAddr;

use corosync_os::text::ShellCommand;

use super::mentions::Wanted;
use crate::cluster::formats::ceph::{self, Entry};
use crate::cluster::value::listed;

/// What becomes of the names and addresses that a command has searched for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fate<'a> {
    /// The cluster stops using an address, which the host still has. With the old and the new address, as far as
    /// there is a new one.
    Moved(&'a [(IpAddr, IpAddr)]),
    /// All hosts have new addresses.
    Renumbered(&'a [(IpAddr, IpAddr)]),
    Renamed,
    Removed,
}

/// A monitor that is affected.
#[derive(Debug, PartialEq, Eq)]
struct Monitor<'a> {
    /// One that is only in `mon_host` has none.
    name: Option<&'a str>,
    /// The name or address by which it was found.
    host: String,
}

/// The warnings for the monitors in the text of `ceph.conf` that have a wanted name or address.
pub(super) fn advice(conf: &str, wanted: Wanted<'_>, fate: Fate<'_>) -> Vec<String> {
    let entries = ceph::parse(conf);
    let (mut lines, mut new) = (Vec::new(), Vec::new());
    for monitor in monitors(&entries, wanted) {
        let mut to = None;
        if let Fate::Moved(moves) | Fate::Renumbered(moves) = fate {
            let own = moves
                .iter()
                .find(|(old, _)| monitor.host.parse() == Ok(*old));
            to = own.map(|(_, new)| *new);
            new.push(to);
        }
        lines.push(warning(monitor.name, to, fate));
    }
    // It comes first, since a monitor that was destroyed could not be created again.
    lines.splice(..0, public_network(&entries, &new));
    lines
}

fn monitors<'a>(entries: &'a [Entry], wanted: Wanted<'_>) -> Vec<Monitor<'a>> {
    let (mut found, mut unnamed) = (Vec::<Monitor<'_>>::new(), Vec::new());
    for entry in entries {
        let name = entry.section.strip_prefix("mon.");
        let hosts = entry.hosts().into_iter().filter(|host| wanted.is(host));
        let monitors = hosts.map(|host| Monitor { name, host });
        match name {
            Some(_) => found.extend(monitors),
            None if entry.key == "mon_host" => unnamed.extend(monitors),
            None => {}
        }
    }
    unnamed.dedup();
    // A section need not have the address of its monitor.
    let is_one_node = wanted.name.is_some() && !found.is_empty();
    unnamed.retain(|it| !is_one_node && found.iter().all(|named| named.host != it.host));
    found.dedup_by_key(|it| it.name);
    found.extend(unnamed);
    found
}

/// The warning if `pveceph` may refuse a monitor at one of these addresses; `None` is one that is not known.
///
/// It takes the setting from the database of the monitors, or else from `ceph.conf`.
fn public_network(entries: &[Entry], new: &[Option<IpAddr>]) -> Option<String> {
    let settings = entries.iter().filter(|it| it.key == "public_network");
    let global = settings.filter(|it| it.section == "global");
    let networks = Vec::from_iter(global.flat_map(Entry::networks));
    let is_inside = |at: &IpAddr| networks.iter().any(|network| network.contains(at));
    let doubtful = new.iter().find(|at| !at.as_ref().is_some_and(is_inside))?;
    let problem = match doubtful {
        Some(address) if !networks.is_empty() => format!(
            "{address} is outside the public_network of Ceph ({}), so pveceph would refuse to \
             create a monitor there. Before you destroy one, add the new network",
            listed(&networks)
        ),
        _ => {
            "pveceph creates a monitor only in the public_network of Ceph, if that is set. Before \
             you destroy one, check that it covers the new address. If not, add the new network"
                .to_owned()
        }
    };
    Some(format!(
        "warning: {problem} to that setting in /etc/pve/ceph.conf, after a comma. If 'ceph config \
         get mon public_network' prints a value, change that too. All hosts and clients of Ceph \
         must reach both networks"
    ))
}

fn warning(name: Option<&str>, new: Option<IpAddr>, fate: Fate<'_>) -> String {
    let monitor = match name {
        Some(name) => format!("the Ceph monitor '{name}'"),
        None => "a Ceph monitor ('ceph mon dump' shows its NAME)".to_owned(),
    };
    let name = name.unwrap_or("NAME");
    let destroy = ShellCommand::new("pveceph mon destroy").arg(name);
    let destroy = format!("run {destroy} on its node, while other monitors are up");
    let new = new.map_or_else(|| "NEW".to_owned(), |address| address.to_string());
    let create = ShellCommand::new("pveceph mon create --mon-address").arg(new);
    let advice = match fate {
        Fate::Moved(_) => format!(
            "stays at the old address: before you take that from its host, {destroy}, and then {create}"
        ),
        Fate::Renumbered(_) => format!(
            "stays at the old address: the hosts need their old addresses too until you have moved the monitors, \
             one at a time: {destroy}, and then {create}"
        ),
        Fate::Renamed => {
            format!("cannot be renamed: first {destroy}, and 'pveceph mon create' after the rename")
        }
        Fate::Removed => format!(
            "still counts for the quorum of Ceph: first {destroy}; if that node is dead or out of the cluster, run \
             {} on a member, and delete its section and its address in mon_host from /etc/pve/ceph.conf",
            ShellCommand::new("ceph mon remove").arg(name)
        ),
    };
    format!("warning: {monitor} {advice}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{AssertText as _, ip, proxmox_file};

    #[test]
    fn monitor_is_found_by_name_or_address() {
        let entries = ceph::parse(
            "[global]\n\tmon host = 10.0.0.1 10.0.0.2 10.0.0.3 # 10.0.0.4\n\tpublic_network = 10.0.0.5/24\n\
             [mon.n1]\n\thost = n1\n\tpublic_addr = 10.0.0.1\n; was n4\n\
             [mon.0]\n\thost = n2\n\tkeyring = /etc/pve/k\n[mds.n5]\n",
        );
        let found = |word: &str| {
            let addresses = &Vec::from_iter(word.parse::<IpAddr>().ok());
            let name = addresses.is_empty().then_some(word);
            let found = monitors(&entries, Wanted { name, addresses });
            Vec::from_iter(found.iter().map(|it| it.name))
        };
        assert_eq!(found("n1"), [Some("n1")]);
        assert_eq!(found("10.0.0.1"), [Some("n1")]);
        assert_eq!(found("n2"), [Some("0")]);
        assert_eq!(found("10.0.0.3"), [None]);
        for word in ["10.0.0.4", "10.0.0.5", "n4", "n5", "pve"] {
            assert_eq!(found(word), [], "{word}");
        }
    }

    #[test]
    fn public_network_is_extended_before_monitor_is_destroyed() {
        let (conf, old) = (proxmox_file("tree/ceph.conf"), ip("10.0.0.2"));
        let said = |conf: &str, new: &[&str]| {
            let moves = Vec::from_iter(new.iter().map(|new| (old, ip(new))));
            let (name, addresses) = (None, &[old]);
            advice(conf, Wanted { name, addresses }, Fate::Moved(&moves)).join("\n")
        };
        let near = said(&conf, &["10.0.0.22"]);
        near.assert_starts_with("warning: the Ceph monitor 'n2' stays");
        near.assert_ends_with("'pveceph mon create --mon-address 10.0.0.22'");
        let far = said(&conf, &["10.9.0.2"]);
        far.assert_starts_with(
            "warning: 10.9.0.2 is outside the public_network of Ceph (10.0.0.1/24)",
        );
        let extended = conf.replace("10.0.0.1/24", "10.0.0.1/24,10.9.0.0/24");
        said(&extended, &["10.9.0.2"]).assert_lacks("public_network");
        // A link that is removed has no successor, and the setting may be only in the database.
        let unset = conf.replace("public_network", "other");
        for unknown in [said(&conf, &[]), said(&unset, &["10.0.0.22"])] {
            unknown.assert_contains("check that it covers the new address");
        }
    }
}
