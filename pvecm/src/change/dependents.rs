//! Finds what else depends on the name or an address of a node: any line in the tree that has it.
//!
//! Invariant: nothing of a secret file is shown but its path and the number of the line.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use super::ceph::{self, Fate};
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::error::CommandResult;
use crate::host::{Host, files, pve};

/// What `pvecm` and the file system keep up to date themselves, as beginnings of a path or of a file's name.
const OWN: [&str; 10] = [
    "corosync.conf",
    "priv/authorized_keys",
    "priv/conflicts",
    "priv/join-tokens",
    "priv/known_hosts",
    "priv/lock",
    "pve-ssl.",
    "ssh_known_hosts",
    "ssh_root_keys",
    ".",
];
/// Most characters that are shown of a line.
const SHOWN_MAX: usize = 160;

/// The lines that match, each as `FILE:NUMBER: TEXT`.
pub(super) fn search(host: &Host, is_named: &dyn Fn(&str) -> bool) -> CommandResult<Vec<String>> {
    let root = host.paths.pve("");
    let (mut waiting, mut found) = (vec![root.clone()], Vec::new());
    while let Some(path) = waiting.pop() {
        let shown = path.strip_prefix(&root).unwrap_or(&path);
        // Another node may have removed it.
        let Ok(kind) = path.symlink_metadata() else {
            continue;
        };
        if path != root && (kind.is_symlink() || is_own(shown)) {
            continue;
        }
        if path.is_dir() {
            let mut entries = Vec::from_iter(
                fs::read_dir(&path)
                    .into_iter()
                    .flatten()
                    .flatten()
                    .map(|it| it.path()),
            );
            entries.sort();
            waiting.extend(entries.into_iter().rev());
            continue;
        }
        let text = files::read(&path)?.unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        if text.contains('\0') || text.starts_with("-----BEGIN") {
            continue;
        }
        let is_secret =
            shown.iter().any(|part| part == "priv") || shown.extension() == Some("key".as_ref());
        for (line, number) in text.lines().zip(1..).filter(|(line, _)| is_named(line)) {
            let line: String = line.trim().chars().take(SHOWN_MAX).collect();
            let line = if is_secret { "(secret)" } else { &line };
            found.push(format!("{}:{number}: {line}", shown.display()));
        }
    }
    Ok(found)
}

fn is_own(path: &Path) -> bool {
    let (name, path) = (
        path.file_name().unwrap_or_default().to_string_lossy(),
        path.to_string_lossy(),
    );
    OWN.iter()
        .any(|own| path.starts_with(own) || name.starts_with(own))
}

/// Says where these names and addresses are used, and what that means for Ceph.
pub(super) fn report(
    host: &Host,
    names: &[&str],
    addresses: &[IpAddr],
    fate: Fate,
) -> CommandResult<Vec<String>> {
    if names.is_empty() && addresses.is_empty() {
        return Ok(Vec::new());
    }
    let is_named = |line: &str| {
        names.iter().any(|name| has_name(line, name))
            || addresses.iter().any(|it| has_address(line, *it))
    };
    let found = search(host, &is_named)?;
    if found.is_empty() {
        return Ok(found);
    }
    let what = match fate {
        Fate::Moved | Fate::Renumbered => "an old address",
        Fate::Renamed => "the old name",
        Fate::Removed => "the name or an address of the node",
    };
    let mut lines = vec![format!("{what} is used in these lines of /etc/pve:")];
    lines.extend(found.iter().map(|line| format!("  {line}")));
    let conf = files::read(&host.paths.pve("ceph.conf"))?.unwrap_or_default();
    lines.extend(ceph::advice(
        &String::from_utf8_lossy(&conf),
        &is_named,
        fate,
    ));
    Ok(lines)
}

/// The report for the removal of a node.
pub(super) fn of_node(host: &Host, node: &NodeEntry) -> CommandResult<Vec<String>> {
    let links = node.addresses.values().filter_map(|text| text.parse().ok());
    let announced = pve::members(&host.paths)
        .ok()
        .and_then(|it| it.address(&node.name));
    let addresses = Vec::from_iter(links.chain(announced));
    report(host, &[&node.name], &addresses, Fate::Removed)
}

/// The report for the addresses that only the `old` configuration has.
pub(super) fn of_links(
    host: &Host,
    old: &ClusterConf,
    new: &ClusterConf,
    fate: Fate,
) -> CommandResult<Vec<String>> {
    let all = |conf: &ClusterConf| {
        let texts = conf
            .nodes()
            .into_iter()
            .flat_map(|node| node.addresses.into_values());
        Vec::from_iter(texts.filter_map(|text| text.parse::<IpAddr>().ok()))
    };
    let (mut gone, kept) = (all(old), all(new));
    gone.retain(|address| !kept.contains(address));
    report(host, &[], &gone, fate)
}

/// Whether a line contains the name as a separate word, also in the `FABRIC_NODE` of SDN.
pub(super) fn has_name(line: &str, name: &str) -> bool {
    let inner = |ch: char| ch.is_ascii_alphanumeric() || ch == '-';
    line.split(|ch| !inner(ch)).any(|word| word == name)
}

/// Whether a line contains the address as a separate word, also with a port or with Ceph's `v2:`.
pub(super) fn has_address(line: &str, address: IpAddr) -> bool {
    let inner = |ch: char| ch.is_ascii_hexdigit() || ch == '.' || ch == ':' && address.is_ipv6();
    let mut words = line.split(|ch| !inner(ch));
    words.any(|word| word.trim_end_matches(['.', ':']).parse() == Ok(address))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::test_node::TestNode;
    use crate::test_support::{AssertText as _, ip};

    #[test]
    fn mentions_match_whole_names() {
        for line in [
            "nodes n2,n3",
            "n2",
            "\tnodes n3:2,n2:1",
            "local/n2 x",
            "[mon.n2]",
            "ospf_node: x_n2",
        ] {
            assert!(has_name(line, "n2"), "{line}");
        }
        for line in ["nodes n22", "an2", "n2-x", ""] {
            assert!(!has_name(line, "n2"), "{line}");
        }
    }

    #[test]
    fn mentions_match_whole_addresses() {
        for line in [
            "server 10.0.0.1",
            "10.0.0.1:/export",
            "a=10.0.0.1,b",
            "[v2:10.0.0.1:3300/0]",
        ] {
            assert!(has_address(line, ip("10.0.0.1")), "{line}");
        }
        for line in ["server 10.0.0.11", "110.0.0.1", ""] {
            assert!(!has_address(line, ip("10.0.0.1")), "{line}");
        }
        assert!(has_address("portal fd00::1 x", ip("fd00::1")));
    }

    #[test]
    fn report_covers_any_file_and_hides_secrets() {
        let host = TestNode::mounted(&[]);
        for (file, text) in [
            ("ceph.conf", "[global]\n\tmon_host = 10.0.0.2 10.0.0.1\n"),
            ("corosync.conf", "ring0_addr: 10.0.0.1\n"),
            (".members", "10.0.0.1"),
            ("firewall/cluster.fw", "[IPSET a]\n10.0.0.1\n10.0.0.11\n"),
            ("priv/ceph/far.conf", "password at 10.0.0.1\n"),
            ("sdn/zones.cfg", "vxlan: z\n\tpeers 10.0.0.1,10.0.0.2\n"),
        ] {
            host.write(&format!("etc/pve/{file}"), text);
        }
        let lines = report(&host, &[], &[ip("10.0.0.1")], Fate::Moved).unwrap();
        let wanted = [
            "an old address is used in these lines of /etc/pve:",
            "  ceph.conf:2: mon_host = 10.0.0.2 10.0.0.1",
            "  firewall/cluster.fw:2: 10.0.0.1",
            "  priv/ceph/far.conf:1: (secret)",
            "  sdn/zones.cfg:2: peers 10.0.0.1,10.0.0.2",
        ];
        assert_eq!(lines[..5], wanted);
        lines[5].assert_contains("a Ceph monitor");
        assert_eq!(report(&host, &["n7"], &[], Fate::Renamed).unwrap(), [""; 0]);
    }
}
