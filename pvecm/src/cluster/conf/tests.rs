use std::collections::BTreeMap;
use std::net::IpAddr;

use proptest::prelude::*;

use super::*;
use crate::cluster::value::{Link, NodeName};
use crate::test_support::{AssertText as _, text};

fn resolve(names: &[&str]) -> BTreeMap<String, Vec<IpAddr>> {
    let address = |name: &str| match name {
        "n2.example.com" => vec!["10.77.0.2".parse().unwrap()],
        other => other.parse().into_iter().collect(),
    };
    let known = names.iter().map(|name| ((*name).to_owned(), address(name)));
    known.collect()
}

const CREATED: &str = "logging {
  debug: off
  to_syslog: yes
}

nodelist {
  node {
    name: n1
    nodeid: 1
    quorum_votes: 1
    ring0_addr: 10.77.0.1
    ring1_addr: 10.77.1.1
  }
}

quorum {
  provider: corosync_votequorum
}

totem {
  cluster_name: testclu
  config_version: 1
  interface {
    knet_link_priority: 15
    linknumber: 0
  }
  interface {
    linknumber: 1
  }
  ip_version: ipv4-6
  link_mode: passive
  secauth: on
  token_coefficient: 125
  version: 2
}

";

fn links(list: &[&str]) -> BTreeMap<u8, Link> {
    BTreeMap::from_iter((0..).zip(list.iter().map(|text| text.parse().unwrap())))
}

fn addresses(list: &[&str]) -> BTreeMap<u8, String> {
    BTreeMap::from_iter((0..).zip(list.iter().map(|text| (*text).to_owned())))
}

fn conf(text: &str) -> ClusterConf {
    ClusterConf::parse(text.as_bytes()).unwrap()
}

/// The configuration with one more node, whose addresses end in its ID.
fn with_node(id: u32) -> ClusterConf {
    let mut conf = conf(CREATED);
    let at = addresses(&[&format!("10.77.0.{id}"), &format!("10.77.1.{id}")]);
    conf.put_node(&format!("n{id}").parse().unwrap(), id, 1, &at);
    conf
}

fn joiner(name: &str, at: &[&str]) -> Joiner {
    Joiner {
        name: name.parse().unwrap(),
        id: None,
        votes: None,
        links: addresses(at),
        fallback: None,
        api_version: 1,
        force: false,
    }
}

#[test]
fn create_writes_same_text_as_proxmox() {
    let node = FirstNode {
        name: "n1".parse().unwrap(),
        id: 1,
        votes: 1,
        links: links(&["10.77.0.1,priority=15", "10.77.1.1"]),
    };
    let written = create(&"testclu".parse().unwrap(), &node, 125);
    assert_eq!(written, CREATED);
    let conf = conf(&written);
    assert_eq!(conf.version(), 1);
    assert_eq!(conf.cluster_name(), Some("testclu"));
    assert_eq!(conf.ip_version(), IpVersion::V4Then6);
    assert_eq!(conf.interfaces(), [(0, 15), (1, 0)].into());
    assert_eq!(verify(&conf, resolve), Fault::default());
}

#[test]
fn two_node_option_is_written() {
    let mut two = conf(CREATED);
    assert!(!two.is_two_node());
    two.set_two_node(true);
    assert!(two.is_two_node());
    let provider = "  provider: corosync_votequorum\n";
    let written = CREATED.replace(provider, &format!("{provider}  two_node: 1\n"));
    assert_eq!(text(&two), written);
    two.set_two_node(false);
    assert_eq!(text(&two), CREATED);
}

#[test]
fn edits_keep_comments_and_order() {
    let before = CREATED.replace("nodelist {\n", "# who is in\nnodelist {\n  # first\n");
    let mut conf = conf(&before);
    let name: NodeName = "n2".parse().unwrap();
    conf.put_node(&name, 2, 1, &addresses(&["10.77.0.2", "10.77.1.2"]));
    let entry = "  node {
    name: n2
    nodeid: 2
    quorum_votes: 1
    ring0_addr: 10.77.0.2
    ring1_addr: 10.77.1.2
  }
}

quorum";
    let expected = before
        .replace("}\n\nquorum", entry)
        .replace("config_version: 1", "config_version: 2");
    assert_eq!(text(&conf), expected);
    conf.remove_node("n2").unwrap();
    text(&conf).assert_is(&before.replace("config_version: 1", "config_version: 3"));
    let unknown = conf.remove_node("n2").unwrap_err();
    unknown.assert_is("Node/IP: n2 is not a known host of the cluster.");
    assert_eq!(conf.version(), 3);
}

#[test]
fn put_node_replaces_whole_entry() {
    let mut conf = conf(CREATED);
    conf.put_node(&"n1".parse().unwrap(), 1, 0, &addresses(&["10.77.9.1"]));
    let node = conf.node("n1").unwrap();
    assert_eq!(node.addresses, addresses(&["10.77.9.1"]));
    assert!(!text(&conf).contains("quorum_votes"));
    assert_eq!(conf.nodes().len(), 1);
}

#[test]
fn links_come_and_go_on_all_nodes() {
    let mut conf = with_node(2);
    let at = |id| (format!("n{id}"), format!("10.77.2.{id}"));
    let missing = conf.add_link(2, &[at(1)].into(), 0).unwrap_err();
    missing.assert_is("link 2 needs an address of node 'n2'");
    let both = BTreeMap::from([at(1), at(2)]);
    assert_eq!(conf.add_link(1, &both, 0), Err(EditError::LinkExists(1)));
    let before = conf.version();
    conf.add_link(2, &both, 7).unwrap();
    assert_eq!(conf.version(), before + 1);
    assert_eq!(conf.interfaces(), [(0, 15), (1, 0), (2, 7)].into());
    assert_eq!(verify(&conf, resolve).errors, [""; 0]);
    conf.set_priority(2, 0).unwrap();
    conf.set_priority(0, 3).unwrap();
    assert_eq!(conf.interfaces(), [(0, 3), (1, 0), (2, 0)].into());
    let written = [0, 1, 7].map(|link| conf.priority(link));
    assert_eq!(written, [Some(3), Some(0), None]);
    conf.set_address("n2", 2, "10.77.2.99").unwrap();
    assert_eq!(conf.node("n2").unwrap().addresses[&2], "10.77.2.99");
    conf.remove_link(2).unwrap();
    conf.remove_link(0).unwrap();
    assert_eq!(conf.remove_link(1), Err(EditError::LastLink(1)));
    assert_eq!(conf.remove_link(2), Err(EditError::UnknownLink(2)));
    assert_eq!(conf.links(), [1]);
}

#[test]
fn admit_assigns_lowest_free_id() {
    let joiner = joiner("n2", &["10.77.0.2", "10.77.1.2"]);
    let given = with_node(3).admit(&joiner).unwrap();
    assert_eq!((given.id, given.votes, given.replaces), (2, 1, false));
}

#[test]
fn admit_rejects_conflicts() {
    let conf = conf(CREATED);
    let refused = |joiner: &Joiner| conf.admit(joiner).unwrap_err().to_string();
    let with_links = |links: &[&str]| refused(&joiner("n2", links));
    with_links(&["10.77.0.2", "10.77.0.1"])
        .assert_is("corosync: address '10.77.0.1' already used on link ring0_addr by node 'n1'");
    with_links(&["10.77.0.2"])
        .assert_is("corosync: link 1 exists in cluster config but wasn't specified for new node");
    with_links(&["10.77.0.2", "10.77.1.2", "10.77.2.2"])
        .assert_is("corosync: link 2 specified for new node doesn't exist in cluster config");
    with_links(&[])
        .assert_is("no links and no fallback ip (new_node_ip) given, cannot join cluster");
    let mut alone = joiner("n2", &[]);
    alone.fallback = Some("10.77.0.2".parse().unwrap());
    assert!(refused(&alone).starts_with("no links given but multiple links found"));
    let mut same = joiner("n2", &["10.77.0.2", "10.77.1.2"]);
    same.id = Some(1);
    assert!(refused(&same).starts_with("node id 1 belongs to node 'n1'"));
    same.id = Some(65536);
    assert!(refused(&same).starts_with("node id 65536 is too large"));
    same.id = Some(65535);
    assert_eq!(conf.admit(&same).unwrap().id, 65535);
    with_links(&["10.77.0.2", "fd00::2"]).assert_starts_with(
        "cannot use address 'fd00::2' on link 1, where node 'n1' has '10.77.1.1'",
    );
    with_links(&["10.77.0.2", "10.77.0.2"])
        .assert_starts_with("address '10.77.0.2' is given for two links");
}

type Edit = fn(&mut Joiner);

/// If several things are wrong, the first error is the same as in Proxmox VE.
#[test]
fn admit_checks_in_order() {
    let conf = with_node(3);
    let mut joiner = joiner("n3", &[]);
    joiner.id = Some(1);
    joiner.links = [(0, "10.77.1.1".to_owned()), (2, "10.77.2.3".to_owned())].into();
    let mend: [(&str, Edit); 6] = [
        ("corosync: address '10.77.1.1' already used", |it| {
            it.links.insert(0, "10.77.0.3".to_owned());
        }),
        ("corosync: link 1 exists in cluster config", |it| {
            it.links.insert(1, "10.77.1.3".to_owned());
        }),
        ("corosync: link 2 specified for new node", |it| {
            it.links.clear()
        }),
        ("no links and no fallback ip", |it| {
            it.fallback = Some("10.77.0.3".parse().unwrap());
        }),
        ("no links given but multiple links found", |it| {
            it.links = addresses(&["10.77.0.3", "10.77.1.3"]);
        }),
        ("can't add existing node 'n3'", |it| {
            it.name = "n2".parse().unwrap();
            it.links = addresses(&["10.77.0.2", "10.77.1.2"]);
        }),
    ];
    for (complaint, mend) in mend {
        let refused = conf.admit(&joiner).unwrap_err().to_string();
        assert!(refused.starts_with(complaint), "{complaint}: {refused}");
        mend(&mut joiner);
    }
    let refused = conf.admit(&joiner).unwrap_err().to_string();
    refused.assert_starts_with("node id 1 belongs to");
}

#[test]
fn admit_replaces_known_node_by_force() {
    let conf = conf(CREATED);
    let mut again = joiner("n1", &["10.77.0.9", "10.77.1.9"]);
    conf.admit(&again)
        .unwrap_err()
        .assert_is("can't add existing node 'n1'");
    again.force = true;
    let given = conf.admit(&again).unwrap();
    assert_eq!((given.id, given.replaces), (1, true));
    again.id = Some(2);
    assert!(conf.admit(&again).is_err());
}

#[test]
fn admit_uses_fallback_for_one_link() {
    let one = CREATED
        .replace("    ring1_addr: 10.77.1.1\n", "")
        .replace("  interface {\n    linknumber: 1\n  }\n", "");
    let conf = conf(&one);
    let mut alone = joiner("n2", &[]);
    alone.fallback = Some("10.77.0.2".parse().unwrap());
    assert_eq!(conf.admit(&alone).unwrap().links, addresses(&["10.77.0.2"]));
    let mut old = joiner("n2", &["10.77.0.2"]);
    old.api_version = 0;
    assert_eq!(conf.admit(&old).unwrap().links, addresses(&["10.77.0.2"]));
}

#[test]
fn verify_names_communication_faults() {
    let lacking = conf(&CREATED.replace("    ring1_addr: 10.77.1.1\n", ""));
    let errors = verify(&lacking, resolve).errors;
    assert_eq!(errors, ["node 'n1' is missing address for link 1"]);
    let open = CREATED
        .replace("secauth: on", "secauth: off")
        .replace("ring0_addr: 10.77.0.1", "ring0_addr: n2.example.com")
        .replace("ring1_addr: 10.77.1.1", "ring1_addr: nowhere");
    let fault = verify(&conf(&open), resolve);
    assert_eq!(fault.errors, [""; 0]);
    assert_eq!(fault.warnings.len(), 3);
    assert!(fault.warnings[1].starts_with("ring0_addr: 'n2.example.com' resolves to '10.77.0.2'"));
    assert!(fault.warnings[2].starts_with("ring1_addr: unable to resolve 'nowhere'"));
}

#[test]
fn parse_rejects_missing_version() {
    let text = CREATED.replace("  config_version: 1\n", "");
    let refused = ClusterConf::parse(text.as_bytes());
    assert_eq!(refused, Err(ConfError::NoVersion));
}

proptest! {
    /// After any edit, the text is valid, has the new values, and a higher version.
    #[test]
    fn edits_are_read_back(
        names in prop::collection::btree_set("[a-z][a-z0-9]{0,8}", 1..6),
        gone in any::<prop::sample::Index>(),
    ) {
        let mut conf = conf(CREATED);
        for (id, name) in (2u8..).zip(&names) {
            let at = addresses(&[&format!("10.1.0.{id}"), &format!("10.2.0.{id}")]);
            let before = conf.version();
            conf.put_node(&name.parse().unwrap(), id.into(), 1, &at);
            prop_assert_eq!(conf.version(), before + 1);
        }
        let names: Vec<&String> = names.iter().collect();
        let gone = names[gone.index(names.len())];
        conf.remove_node(gone).unwrap();
        let again = ClusterConf::parse(&conf.text()).unwrap();
        prop_assert!(again.node(gone).is_none());
        for name in names.into_iter().filter(|name| *name != gone) {
            prop_assert!(again.node(name).is_some());
        }
        prop_assert_eq!(again.version(), conf.version());
    }
}

#[test]
fn link_without_section_is_no_fault() {
    let text = "nodelist {\nnode {\nname: n1\nring0_addr: 10.77.0.1\nring1_addr: 10.77.1.1\n}\n}\n\
                totem {\nconfig_version: 1\ninterface {\nlinknumber: 0\n}\n}\n";
    assert_eq!(verify(&conf(text), resolve).errors, [""; 0]);
}
