//! Tests of the checks: a healthy node with a single fault.

mod cluster;
mod files;
mod node;
mod qdevice;
mod remedies;
mod verdict;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use corosync_client::status::{Link, Ring, Status};
use pmxcfs_client::members::{ListedNode, Members};

use super::facts::*;
use super::gather::version_of;
use super::*;
use crate::host::corosync::state::{self, Info, Peer};
use crate::host::replication::Replication;
use crate::test_support::AssertText as _;

const DAY: i64 = 86_400;

/// The configuration of these nodes, with two links and more lines in the section `quorum`.
fn conf_of(ids: RangeInclusive<u32>, quorum: &str) -> String {
    let node = |id| {
        let links = format!("    ring0_addr: 10.77.0.{id}\n    ring1_addr: 10.78.0.{id}\n");
        format!("  node {{\n    name: n{id}\n    nodeid: {id}\n{links}  }}\n")
    };
    let nodes: String = ids.map(node).collect();
    let quorum = format!("quorum {{\n  provider: corosync_votequorum\n{quorum}\n}}\n");
    let totem =
        "totem {\n  cluster_name: lab\n  config_version: 4\n  secauth: on\n  version: 2\n}\n";
    format!("nodelist {{\n{nodes}}}\n{quorum}{totem}")
}

/// The configuration of the healthy cluster.
fn conf() -> String {
    conf_of(1..=3, "")
}

fn certificate(node: u32) -> Certificate {
    Certificate {
        path: PathBuf::from(format!("/etc/pve/nodes/n{node}/pve-ssl.pem")),
        node: Some(format!("n{node}")),
        is_custom: false,
        is_signed: Some(true),
        content: Ok(CertificateContent {
            starts_in: -DAY,
            ends_in: 700 * DAY,
            has_key_usage: true,
            is_cluster_ca: true,
            names: vec!["localhost".to_owned(), format!("n{node}")],
            addresses: vec![format!("10.77.0.{node}").parse().unwrap()],
            fingerprint: format!("0{node}:AA"),
        }),
    }
}

fn known(id: u32) -> (String, ListedNode) {
    let ip = format!("10.77.0.{id}").parse().ok();
    (format!("n{id}"), ListedNode { id, online: 1, ip })
}

fn healthy_ring() -> Messaging {
    let peer = Peer {
        onwire: Some([1, 1, 1]),
        config_version: Some(4),
    };
    let mut nodes = state::tests::nodes(3, &[]);
    for other in &mut nodes[1..] {
        other.reachable = Some(true);
    }
    Messaging {
        status: Status {
            node: 1,
            transport: "knet".to_owned(),
            config_version: Some(4),
            ring: Ring {
                id: "1.1e".to_owned(),
                members: vec![1, 2, 3],
                ..Ring::default()
            },
            nodes,
            ..Status::default()
        },
        state: Some(state::tests::state(3, &[1, 2, 3], true)),
        peers: BTreeMap::from([(2, peer), (3, peer)]),
    }
}

fn interface(link: u8) -> Interface {
    let address = format!("10.{}.0.1", 77 + link);
    Interface {
        name: format!("eth{link}"),
        address: address.parse().unwrap(),
        network: Some(format!("{address}/24").parse().unwrap()),
        mtu: Some(1500),
        is_connected: true,
    }
}

/// A file of root.
fn file(mode: u32, size: u64) -> Option<Mode> {
    Some(Mode { mode, uid: 0, size })
}

/// A healthy node in a cluster of three.
fn healthy() -> Facts {
    let now = Duration::from_secs(1_700_000_000);
    let seen = |id: u32| {
        let seen = Seen {
            ahead: Some(-0.4),
            fingerprint: format!("0{id}:AA"),
        };
        (format!("n{id}"), Ok(seen))
    };
    let program = Program {
        name: "corosync".to_owned(),
        version: Some("3.1.7".to_owned()),
        outdated: Vec::new(),
    };
    Facts {
        node: "n1".to_owned(),
        now,
        addresses: Ok(vec!["10.77.0.1".parse().unwrap()]),
        interfaces: [0, 1].map(interface).to_vec(),
        mount: Mount::Writable,
        files: Some(ClusterFiles {
            members: Some(Members {
                nodename: "n1".to_owned(),
                nodelist: [1, 2, 3].map(known).into(),
                ..Members::default()
            }),
            conf: Text::Found(conf().into()),
            certificates: [1, 2, 3].map(certificate).to_vec(),
            authority_key: AuthorityKey::Good,
            locks: vec![Lock {
                name: "file-user_cfg".to_owned(),
                age: Duration::from_secs(1),
            }],
            directories: ["n1", "n2", "n3"]
                .map(|name| (name.to_owned(), Vec::new()))
                .into(),
            storages: Vec::new(),
            newest: Some((PathBuf::from("/etc/pve/user.cfg"), now)),
        }),
        replication: Replication {
            conflicts: Some(0),
            ..Replication::default()
        },
        local_conf: Text::Found(conf().into()),
        access: None,
        authkey: file(0o400, 256),
        resolved: BTreeMap::new(),
        messaging: Ok(healthy_ring()),
        lost_packets: BTreeMap::new(),
        hosts: Text::Absent,
        database: Database::Good {
            version: 77,
            notes: Vec::new(),
            mode: file(0o600, 4096),
        },
        backup: None,
        disk: Ok(Disk {
            free: 50 << 30,
            size: 100 << 30,
            files: None,
        }),
        journal: None,
        device: None,
        services: [2, 3].map(seen).into(),
        programs: vec![program],
        request_limit: None,
    }
}

/// The findings that are not OK, as `LEVEL check subject: what -> remedy`.
struct Findings(Vec<String>);

impl Findings {
    #[track_caller]
    fn assert_none(&self) {
        assert!(self.0.is_empty(), "{self}");
    }

    /// Checks that there is exactly one finding, and that it contains each part of `excerpts`, which
    /// are separated by ` ... `.
    #[track_caller]
    fn assert_one(&self, excerpts: &str) {
        assert_eq!(self.0.len(), 1, "{excerpts}: {self}");
        for part in excerpts.split(" ... ") {
            self.assert_contains(part);
        }
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join("\n"))
    }
}

/// Examines a healthy node after `spoil` has changed its facts.
fn after(spoil: impl FnOnce(&mut Facts)) -> Findings {
    let mut facts = healthy();
    spoil(&mut facts);
    let found = examine(&facts);
    let bad = found.into_iter().filter(|it| it.level != Level::Ok);
    let lines = bad.map(|it| {
        let remedy = it.steps().fold(String::new(), |all, it| all + " -> " + it);
        let (level, check) = (it.level.word(), it.check);
        format!("{level} {check} {}: {}{remedy}", it.subject, it.what)
    });
    Findings(lines.collect())
}

fn files(facts: &mut Facts) -> &mut ClusterFiles {
    facts.files.as_mut().unwrap()
}

fn content(facts: &mut Facts) -> &mut CertificateContent {
    files(facts).certificates[1].content.as_mut().unwrap()
}

fn messaging(facts: &mut Facts) -> &mut Messaging {
    facts.messaging.as_mut().unwrap()
}

fn peer(facts: &mut Facts, id: u32) -> &mut Peer {
    messaging(facts).peers.get_mut(&id).unwrap()
}

fn service<'a>(facts: &'a mut Facts, node: &str) -> &'a mut Seen {
    facts.services.get_mut(node).unwrap().as_mut().unwrap()
}

/// Sets the configuration of the cluster, and this node's copy.
fn set_conf(facts: &mut Facts, text: Text) {
    facts.local_conf = text.clone();
    files(facts).conf = text;
}

fn link(facts: &mut Facts) -> &mut Link {
    messaging(facts).status.nodes[1].links.get_mut(&1).unwrap()
}

fn edited(from: &str, to: &str) -> Text {
    Text::Found(conf().replace(from, to).into())
}

#[test]
fn healthy_node_has_no_findings() {
    after(|_| {}).assert_none();
    let report = Report::new(&healthy(), examine(&healthy()));
    assert!(report.is_healthy());
    assert_eq!(report.document()["summary"]["fail"], 0);
    assert_eq!(report.document()["cluster"], "lab");
    let text = report.to_string();
    text.assert_starts_with("Node n1 of cluster lab\n\nok       mount         /etc/pve: mounted");
    text.assert_ends_with(" ok, 0 warnings, 0 failures, 0 not checked\n");
    let warning = Check::new("links", "n2").warn("what", "remedy");
    let text = Report::new(&healthy(), vec![warning]).to_string();
    text.assert_ends_with("0 ok, 1 warning, 0 failures, 0 not checked\n");
}

#[test]
fn standalone_node_is_healthy() {
    let mut facts = healthy();
    set_conf(&mut facts, Text::Absent);
    facts.authkey = None;
    facts.services.clear();
    facts.messaging = Err("no daemon".to_owned());
    let report = Report::new(&facts, examine(&facts));
    assert!(report.is_healthy(), "{report}");
    report.assert_starts_with("Node n1, not in a cluster\n");
}

#[test]
fn storage_and_version_formats_are_parsed() {
    let text = &crate::test_support::proxmox_file("tree/storage.cfg");
    let show = |(name, host)| format!("{name} {host}");
    let shown = Vec::from_iter(servers::of_storages(text).into_iter().map(show)).join(", ");
    shown.assert_is("nas 10.1.0.5, archive nas.lab, ceph 10.2.0.1, ceph 10.2.0.2, ceph 10.2.0.3");
    let corosync = "Corosync Cluster Engine, version '3.1.7'\n";
    assert_eq!(version_of(corosync), Some("3.1.7".to_owned()));
    assert_eq!(version_of("pmxcfs 0.1.0\n"), Some("0.1.0".to_owned()));
    assert_eq!(version_of("hello\n"), None);
}

#[test]
fn line_break_in_name_stays_in_its_line() {
    let finding = Check::new("locks", "a\nb").warn("c\nd", "e\nf");
    let text = Report::new(&healthy(), vec![finding]).to_string();
    text.assert_contains(r"a\nb: c\nd");
    text.assert_contains(r"e\nf");
}
