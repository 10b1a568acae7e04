use std::collections::BTreeMap;

use corosync_client::status::{Link, Node};

use super::summary::{self, Summary};
use super::*;
use crate::cluster::conf::ClusterConf;
use crate::test_support::{AssertText as _, conf};

fn member(id: u32, flags: u32) -> RingMember {
    RingMember {
        id,
        info: Some(Info {
            votes: 1,
            flags,
            ..Info::default()
        }),
        name: format!("n{id}"),
        address: Ok(format!("10.77.0.{id}").parse().unwrap()),
    }
}

/// The state of node 1 in a cluster with `expected` votes and these members.
pub(crate) fn state(expected: u32, members: &[u32], quorate: bool) -> State {
    let set = if quorate { flags::QUORATE } else { 0 };
    let total = u32::try_from(members.len()).unwrap();
    State {
        provider: "corosync_votequorum".to_owned(),
        node: 1,
        ring_node: 1,
        ring_seq: 0x1e,
        quorate,
        votes: Votes {
            expected,
            highest_expected: expected,
            total,
            needed: expected / 2 + 1,
            flags: set,
        },
        members: members.iter().map(|id| member(*id, set)).collect(),
    }
}

fn summarize(state: &State, nodes: &[Node]) -> Summary {
    summary::summarize(state, nodes, None)
}

/// `count` configured nodes with two links to each of the others; the links to the nodes in `down`
/// are down.
pub(crate) fn nodes(count: u32, down: &[u32]) -> Vec<Node> {
    let node = |id| {
        let link = |number| Link {
            up: !down.contains(&id),
            from: format!("10.{}.0.1", 77 + number),
            to: format!("10.{}.0.{id}", 77 + number),
            mtu: 1397,
            latency_ms: Some(0.2),
            ..Link::default()
        };
        let links = if id == 1 { 0..0 } else { 0..2 };
        Node {
            id,
            name: Some(format!("n{id}")),
            votes: Some(1),
            member: !down.contains(&id),
            links: links.map(|number| (number, link(number))).collect(),
            ..Node::default()
        }
    };
    (1..=count).map(node).collect()
}

const WITH_DEVICE: &str = "\
Quorum information
------------------
Date:             Sat Jan 31 12:00:00 2026
Quorum provider:  corosync_votequorum
Nodes:            2
Node ID:          0x00000001
Ring ID:          1.1e
Quorate:          Yes

Votequorum information
----------------------
Expected votes:   3
Highest expected: 3
Total votes:      3
Quorum:           2  
Flags:            Quorate Qdevice 

Membership information
----------------------
    Nodeid      Votes    Qdevice Name
0x00000001          1    A,V,NMW 10.77.0.1 (local)
0x00000002          1    A,V,NMW 10.77.0.2
0x00000000          1            Qdevice
";

const DATE: &str = "Sat Jan 31 12:00:00 2026";

fn with_device() -> State {
    let set =
        flags::QUORATE | flags::DEVICE_REGISTERED | flags::DEVICE_ALIVE | flags::DEVICE_CAST_VOTE;
    let mut state = state(3, &[1, 2], true);
    state.votes.total = 3;
    state.votes.flags = set;
    for member in &mut state.members {
        let info = member.info.as_mut().unwrap();
        info.flags = set;
        info.device_votes = 1;
        info.device_name = "Qdevice".to_owned();
    }
    state
}

#[test]
fn dates_match_c_library() {
    // The exact text depends on the time zone of this machine.
    let text = date(std::time::Duration::from_secs(0));
    let words: Vec<_> = text.split_whitespace().collect();
    assert_eq!(words.len(), 5, "{text}");
    assert_eq!(text.len(), 24, "{text}");
    assert!(["1969", "1970"].contains(&words[4]), "{text}");
}

#[test]
fn blocks_match_quorumtool_exactly() {
    assert_eq!(blocks(&with_device(), DATE, false), WITH_DEVICE);
}

#[test]
fn device_without_vote_counts_as_none() {
    let mut state = with_device();
    let own = state.members[0].info.as_mut().unwrap();
    own.flags = flags::QUORATE | flags::DEVICE_REGISTERED | flags::DEVICE_MASTER_WINS;
    state.members[1].info.as_mut().unwrap().flags = flags::QUORATE;
    assert_eq!(
        membership(&state, Form::Nodes),
        "
Membership information
----------------------
    Nodeid      Votes    Qdevice Name
         1          1   NA,NV,MW n1 (local)
         2          1         NR n2
         0          0            Qdevice (votes 1)
"
    );
}

#[test]
fn node_without_quorum_is_blocked() {
    let text = blocks(&state(3, &[1], false), DATE, false);
    text.assert_contains("\nQuorate:          No\n");
    text.assert_contains("\nQuorum:           2 Activity blocked\n");
    text.assert_contains("\nFlags:            \n");
    text.assert_ends_with(
        "\n    Nodeid      Votes Name\n0x00000001          1 10.77.0.1 (local)\n",
    );
}

#[test]
fn node_without_address_has_no_name() {
    let mut state = state(3, &[1, 2], true);
    state.members[1].address = Err(12);
    let text = membership(&state, Form::Status);
    assert!(text.ends_with("\n0x00000002          1 \n"), "{text:?}");
    let complaint = "Unable to get node address for nodeid 2: CS_ERR_NOT_EXIST";
    assert_eq!(complaints(&state), [complaint]);
}

#[test]
fn flags_match_names_and_order_of_quorumtool() {
    let all = "2Node Quorate WaitForAll LastManStanding AutoTieBreaker AllowDownscale Qdevice";
    assert_eq!(flag_names(0x7f).join(" "), all);
}

#[test]
fn header_matches_pvecm_exactly() {
    let conf = |text: &str| ClusterConf::parse(text.as_bytes()).unwrap();
    let full = "totem {\n  cluster_name: testclu\n  config_version: 3\n  secauth: on\n}\n";
    assert_eq!(
        header(&conf(full)),
        "Cluster information
-------------------
Name:             testclu
Config Version:   3
Transport:        knet
Secure auth:      on

"
    );
    let bare = header(&conf("totem {\n  config_version: 1\n}\n"));
    bare.assert_contains("\nName:             UNKOWN?\n");
    bare.assert_contains("\nSecure auth:      off\n");
}

#[test]
fn summary_lists_missing_nodes_and_next_steps() {
    let words = summarize(&state(3, &[1], false), &nodes(3, &[2, 3]));
    words
        .quorum
        .assert_is("1 of 3 votes present, 2 required: not quorate, /etc/pve is read-only");
    assert_eq!(words.missing, ["n2 (node 2)", "n3 (node 3)"]);
    assert_eq!(words.links.len(), 4);
    words.links[0].assert_is("link 0 to n2 (node 2) at 10.77.0.2 is down; no link to it works");
    assert_eq!(
        words.possible,
        [
            "start n2 (node 2), n3 (node 3) or repair their links: 1 vote missing for quorum",
            "if all of them are powered off: 'pvecm quorum --force-local' gives this node quorum without them, \
             until they are back online"
        ]
    );
}

#[test]
fn running_nodes_prevent_advice_to_force_quorum() {
    let mut nodes = nodes(3, &[2, 3]);
    nodes[1].reachable = Some(true);
    let alone = state(3, &[1], false);
    let words = summarize(&alone, &nodes).possible.join("\n");
    words.assert_contains("but not in the ring: n2 (node 2);");
    words.assert_contains("'pvecm readd'");
    words.assert_lacks("--force-local");
    let risk = expected::preview(&alone, &nodes, 1).risk;
    assert_eq!(risk[0], "still running: n2 (node 2)");
}

#[test]
fn summary_shows_spare_votes() {
    let block = |state: State, nodes: Vec<Node>| {
        summarize(&state, &nodes).block(summary::spare(&state, &nodes, None))
    };
    let alone = block(state(3, &[1], false), nodes(3, &[2, 3]));
    assert!(!alone.contains("Redundancy:"), "{alone}");
    assert_eq!(
        block(state(3, &[1, 2, 3], true), nodes(3, &[])),
        "
Summary
-------
Quorum:           3 of 3 votes present, 2 required: quorate
Missing nodes:    none
Redundancy:       1 vote can be lost without losing quorum
"
    );
    let two = summarize(&state(2, &[1, 2], true), &nodes(2, &[]));
    assert!(two.possible[0].starts_with("no vote to spare"), "{two:?}");
    assert!(two.possible[1].starts_with("with two nodes"), "{two:?}");
    two.possible[1].assert_contains("'two_node: 1'");
    let mut with_option = state(2, &[1, 2], true);
    with_option.votes.flags |= flags::TWO_NODE | flags::WAIT_FOR_ALL;
    let two = summarize(&with_option, &nodes(2, &[]));
    assert_eq!(two.possible.len(), 1, "{two:?}");
    assert!(two.possible[0].starts_with("two_node is set"), "{two:?}");
}

#[test]
fn summary_explains_wait_for_all() {
    let mut waiting = state(2, &[1], false);
    waiting.votes.flags = flags::TWO_NODE | flags::WAIT_FOR_ALL;
    waiting.votes.needed = 1;
    let said = summarize(&waiting, &nodes(2, &[2]));
    assert!(said.quorum.contains("wait_for_all is set"), "{said:?}");
    said.possible[0].assert_contains("all of them are required");
}

#[test]
fn summary_names_slow_and_redundant_links() {
    let mut nodes = nodes(2, &[]);
    let links: &mut BTreeMap<u8, Link> = &mut nodes[1].links;
    links.get_mut(&0).unwrap().latency_ms = Some(12.34);
    links.get_mut(&1).unwrap().up = false;
    let said = summarize(&state(2, &[1, 2], true), &nodes);
    said.links[0].assert_contains("has a latency of 12.3 ms");
    said.links[1].assert_ends_with("is down; another link to it works");
}

#[test]
fn one_fault_of_a_link_hides_no_other() {
    let mut nodes = nodes(2, &[]);
    let link = nodes[1].links.get_mut(&0).unwrap();
    (link.loss_percent, link.latency_ms, link.downs) = (Some(9), Some(6.0), Some(5));
    let said = summarize(&state(2, &[1, 2], true), &nodes).links;
    assert_eq!(said.len(), 3, "{said:?}");
    said[0].assert_contains("loses 9 %");
    said[1].assert_contains("has a latency of 6.0 ms");
    said[2].assert_contains("went down 5 times");
}

#[test]
fn removed_node_is_only_advised_to_leave() {
    let alone = state(3, &[1], false);
    let removed = summary::summarize(&alone, &nodes(3, &[2, 3]), Some(&conf([2, 3], "")));
    let [text] = removed.possible.as_slice() else {
        panic!("{removed:?}");
    };
    text.assert_contains("'pvecm leave'");
    let member = summary::summarize(&alone, &nodes(3, &[2, 3]), Some(&conf([1, 2, 3], "")));
    member.possible[1].assert_contains("'pvecm quorum --force-local'");
}

#[test]
fn removed_node_is_not_missing() {
    let state = state(3, &[1, 2], true);
    let missing = |conf| summary::summarize(&state, &nodes(3, &[3]), Some(&conf)).missing;
    assert_eq!(missing(conf([1, 2, 3], "")), ["n3 (node 3)"]);
    assert!(missing(conf([1, 2], "")).is_empty());
}

#[test]
fn two_node_is_not_advised_with_qdevice() {
    let conf = conf([1, 2], "device {\nmodel: net\n}\n");
    // The QDevice daemon did not start, so no flag shows that there is one.
    let said = summary::summarize(&state(3, &[1, 2], true), &nodes(2, &[]), Some(&conf)).possible;
    said[0].assert_contains("'pvecm qdevice status'");
    assert!(!said.join("\n").contains("two_node"), "{said:?}");
    let said = summary::summarize(&with_device(), &nodes(2, &[]), Some(&conf)).possible;
    assert_eq!(said, ["1 vote can be lost without losing quorum"]);
}

#[test]
fn expected_is_advised_only_if_useful() {
    let expected = |state: &State, nodes: &[Node]| {
        let said = summarize(state, nodes).possible.join("\n");
        said.contains("--force-local")
    };
    let alone = state(3, &[1], false);
    assert!(expected(&alone, &nodes(3, &[2, 3])));
    let mut without_votes = alone.clone();
    without_votes.votes.total = 0;
    assert!(!expected(&without_votes, &nodes(3, &[2, 3])));
    let mut running = nodes(3, &[2, 3]);
    running[2].reachable = Some(true);
    assert!(!expected(&alone, &running));
}
