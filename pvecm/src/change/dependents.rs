//! Reports what else depends on the name or an address of a node that changes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::ceph::{self, Fate};
use super::mentions::{Mention, Wanted};
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::error::CommandResult;
use crate::host::{Host, files, pve};

/// Most lines that are shown of a file in which the name means something else.
const NAMESAKES_MAX: usize = 3;

/// Says where a name and addresses are used, and what that means for Ceph.
fn report(host: &Host, wanted: Wanted<'_>, fate: Fate<'_>) -> CommandResult<Vec<String>> {
    if wanted.name.is_none() && wanted.addresses.is_empty() {
        return Ok(Vec::new());
    }
    let found = wanted.search(host)?.into_iter();
    let (references, others): (Vec<_>, Vec<_>) = found.partition(|it| it.is_reference);
    let what = match fate {
        Fate::Moved(_) | Fate::Renumbered(_) => "an old address",
        Fate::Renamed => "the old name",
        Fate::Removed => "the name or an address of the node",
    };
    let mut lines = Vec::new();
    if !references.is_empty() {
        lines.push(format!("{what} is used in these lines of /etc/pve:"));
        lines.extend(references.iter().map(|line| format!("  {line}")));
    }
    let conf = files::read(&host.paths.pve("ceph.conf"))?.unwrap_or_default();
    lines.extend(ceph::advice(&String::from_utf8_lossy(&conf), wanted, fate));
    lines.extend(namesakes(wanted.name.unwrap_or_default(), &others));
    Ok(lines)
}

/// Lists lines in which the name of a node seems to mean something else.
pub(super) fn namesakes(name: &str, found: &[Mention]) -> Vec<String> {
    let heading = format!("'{name}' is also in these lines, but probably does not mean the node:");
    let mut lines = Vec::from_iter((!found.is_empty()).then_some(heading));
    for of_file in found.chunk_by(|one, next| one.file == next.file) {
        let (shown, rest) = of_file.split_at(of_file.len().min(NAMESAKES_MAX));
        lines.extend(shown.iter().map(|line| format!("  {line}")));
        if let Some(next) = rest.first() {
            lines.push(format!("  {}: {} more", next.file.display(), rest.len()));
        }
    }
    lines
}

/// The report for the removal of a node.
pub(super) fn of_node(host: &Host, node: &NodeEntry) -> CommandResult<Vec<String>> {
    let links = node.addresses.values().filter_map(|text| text.parse().ok());
    let announced = pve::members(&host.paths)
        .ok()
        .and_then(|it| it.address(&node.name));
    let addresses = &Vec::from_iter(links.chain(announced));
    let name = Some(node.name.as_str());
    report(host, Wanted { name, addresses }, Fate::Removed)
}

/// The report for a node that gets another name.
pub(super) fn of_name(host: &Host, old: &str) -> CommandResult<Vec<String>> {
    let (name, addresses) = (Some(old), &[]);
    report(host, Wanted { name, addresses }, Fate::Renamed)
}

/// The report for a node that gets another address.
pub(super) fn of_address(host: &Host, old: IpAddr, new: IpAddr) -> CommandResult<Vec<String>> {
    let (name, addresses) = (None, &[old]);
    report(host, Wanted { name, addresses }, Fate::Moved(&[(old, new)]))
}

/// The report for the addresses that only the `old` configuration has.
pub(super) fn of_links(
    host: &Host,
    old: &ClusterConf,
    new: &ClusterConf,
    fate: fn(&[(IpAddr, IpAddr)]) -> Fate<'_>,
) -> CommandResult<Vec<String>> {
    let (old, new) = (links(old), links(new));
    let (mut gone, mut moves) = (Vec::new(), Vec::new());
    for (place, address) in old {
        if !new.values().any(|kept| *kept == address) {
            gone.push(address);
            moves.extend(new.get(&place).map(|to| (address, *to)));
        }
    }
    let (name, addresses) = (None, &gone);
    report(host, Wanted { name, addresses }, fate(&moves))
}

/// The addresses by node and link.
fn links(conf: &ClusterConf) -> BTreeMap<(String, u8), IpAddr> {
    let mut all = BTreeMap::new();
    for node in conf.nodes() {
        for (link, text) in node.addresses {
            all.extend(text.parse().ok().map(|at| ((node.name.clone(), link), at)));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::test_node::TestNode;
    use crate::test_support::{AssertText as _, conf, ip, text};

    #[test]
    fn report_covers_any_file_and_hides_secrets() {
        let host = TestNode::mounted(&[]);
        for (file, text) in [
            ("ceph.conf", "[global]\n\tmon_host = 10.0.0.2 10.0.0.1\n"),
            ("corosync.conf", "ring0_addr: 10.0.0.1\n"),
            (".members", "10.0.0.1"),
            ("firewall/cluster.fw", "[IPSET a]\n10.0.0.1\n10.0.0.11\n"),
            ("priv/ceph/far.conf", "password at 10.0.0.1\n"),
            ("priv/pmxcfs-access.conf", "vault root 0600\n"),
            ("vault/token", "secret of 10.0.0.1\n"),
            ("sdn/zones.cfg", "vxlan: z\n\tpeers 10.0.0.1,10.0.0.2\n"),
        ] {
            host.write(&format!("etc/pve/{file}"), text);
        }
        let lines = of_address(&host, ip("10.0.0.1"), ip("10.0.0.9")).unwrap();
        let wanted = [
            "an old address is used in these lines of /etc/pve:",
            "  ceph.conf:2: mon_host = 10.0.0.2 10.0.0.1",
            "  firewall/cluster.fw:2: 10.0.0.1",
            "  priv/ceph/far.conf:1: (secret)",
            "  sdn/zones.cfg:2: peers 10.0.0.1,10.0.0.2",
            "  vault/token:1: (secret)",
        ];
        assert_eq!(lines[..6], wanted);
        lines[7].assert_contains("a Ceph monitor");
        assert_eq!(of_name(&host, "n7").unwrap(), [""; 0]);
    }

    #[test]
    fn references_come_before_namesakes() {
        let host = TestNode::mounted(&[]);
        host.write_proxmox_files();
        for (file, text) in [
            (".profile", "cd /etc/pve\nssh root@pve\n"),
            ("app/corosync.conf", "name: pve\n"),
            ("sdn/fabrics.cfg", "ospf_node: core_pve\n\tip 10.5.0.1\n"),
        ] {
            host.write(&format!("etc/pve/{file}"), text);
        }
        let said = of_name(&host, "pve").unwrap().join("\n");
        let (references, others) = said.split_once("\n'pve' is also in these").unwrap();
        let places = references.lines().filter_map(|it| it.strip_prefix("  "));
        let places = places.filter_map(|line| Some(line.split_once(": ")?.0));
        Vec::from_iter(places).join(" ").assert_is(
            ".profile:2 app/corosync.conf:1 ceph.conf:13 ceph.conf:14 ceph.conf:23 ha/groups.cfg:2 \
             ha/rules.cfg:2 jobs.cfg:5 mapping/pci.cfg:2 replication.cfg:2 sdn/fabrics.cfg:1 \
             sdn/zones.cfg:4 sdn/zones.cfg:5 sdn/zones.cfg:7 storage.cfg:9 user.cfg:11",
        );
        references.assert_contains("monitor 'pve' cannot be renamed");
        others.assert_contains_all(&[
            ".profile:1: cd /etc/pve",
            "storage.cfg:7: vgname pve",
            "storage.cfg:13: path /mnt/pve/nas",
            "user.cfg:1: user:anna@pve",
            "user.cfg: 2 more",
        ]);
    }

    #[test]
    fn monitor_is_told_its_address_on_changed_link() {
        let host = TestNode::mounted(&[]);
        host.write_proxmox_files();
        let old = conf(1..=3, "");
        let new = text(&old).replace("10.0.0.2", "10.9.0.2");
        let new = ClusterConf::parse(new.as_bytes()).unwrap();
        let said = of_links(&host, &old, &new, |moves| Fate::Moved(moves));
        let said = said.unwrap().join("\n");
        said.assert_contains_all(&["10.9.0.2 is outside", "--mon-address 10.9.0.2'"]);
    }
}
