//! Tests of the quorum device: its calls, timeout and votes.

use std::time::Duration;

use proptest::prelude::*;

use super::super::Log;
use super::net::Net;
use super::{Setup, node_info};
use crate::proto::srp::Lane;
use crate::service::cmap::Raw;
use crate::service::votequorum::{Request, Response};
use crate::service::{ClientId, RingId, Status};
use crate::wire::NodeId;
use crate::wire::votequorum::NodeFlags;

const NAME: &str = "Qdevice";
const TIMEOUT: Duration = Duration::from_secs(10);
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);
const DEVICE: &str = "device {\nmodel: net\n}";

fn register(name: &str) -> Request {
    Request::DeviceRegister {
        name: name.to_owned(),
    }
}

fn unregister(name: &str) -> Request {
    Request::DeviceUnregister {
        name: name.to_owned(),
    }
}

fn update(old: &str, new: &str) -> Request {
    Request::DeviceUpdate {
        old: old.to_owned(),
        new: new.to_owned(),
    }
}

fn poll(name: &str, cast_vote: bool, ring: RingId) -> Request {
    Request::DevicePoll {
        name: name.to_owned(),
        cast_vote,
        ring,
    }
}

fn bless(allow: bool) -> Request {
    Request::DeviceMasterWins {
        name: NAME.to_owned(),
        allow,
    }
}

/// The node's ring as reported to clients.
fn ring(net: &mut Net, id: u32) -> RingId {
    let ring = net.peer(id).core.ring;
    RingId {
        nodeid: ring.rep.0,
        seq: ring.seq,
    }
}

fn vote(net: &mut Net, id: u32, cast_vote: bool) {
    let ring = ring(net, id);
    net.ask(id, poll(NAME, cast_vote, ring), Status::OK);
}

/// Nodes that each have a voting device.
fn voting(nodes: usize, options: &[&str]) -> Net {
    let mut net = Net::together(Setup::new(nodes, options));
    let ids: Vec<u32> = net.peers.keys().copied().collect();
    for id in ids {
        net.ask(id, register(NAME), Status::OK);
        vote(&mut net, id, true);
    }
    net
}

/// A synchronization in which the devices of these nodes vote as given.
fn form(net: &mut Net, ids: &[u32], cast_vote: bool) {
    net.begin(ids);
    net.process(ids);
    while net.deliver_one(ids, Lane::Sync) {}
    for id in net.held(ids) {
        let ring = ring(net, id);
        let now = net.now;
        let request = poll(NAME, cast_vote, ring);
        let core = &mut net.peer(id).core;
        core.handle_votequorum_request(now, ClientId(1), request);
        net.peer(id).drain();
    }
    while net.deliver_one(ids, Lane::Sync) {}
    assert!(net.held(ids).is_empty());
    net.activate(ids);
    net.run(ids);
}

#[test]
fn absence_is_reported_unless_those_that_stayed_have_quorum() {
    for (stayed, is_kept) in [(&[1][..], false), (&[1, 2], false), (&[1, 2, 3], true)] {
        let mut net = voting(4, &["device {\nmodel: net\nvotes: 1\n}"]);
        let nodes = Vec::from_iter(stayed.iter().copied().map(NodeId));
        net.peer(1).core.handle_absence(&nodes);
        net.peer(1).drain();
        assert_eq!(net.quorate(1), is_kept, "{stayed:?}");
        form(&mut net, stayed, true);
        assert_eq!(net.quorate(1), stayed.len() > 1, "{stayed:?}");
    }
}

#[test]
fn default_device_votes_outweigh_other_nodes() {
    let mut net = voting(3, &[DEVICE]);
    let status = net.status(1);
    assert_eq!((status.votes, status.expected, status.quorum), (5, 5, 3));
    assert_eq!(status.device_withheld, 0);
    let keys = &net.peer(1).keys;
    assert_eq!(keys["runtime.votequorum.qdevice_can_operate"], Raw::u8(1));
    assert!(!keys.contains_key("runtime.votequorum.atb_type"));
    form(&mut net, &[1], true);
    form(&mut net, &[2, 3], false);
    assert!(net.quorate(1));
    assert!(!net.quorate(2));
    let status = net.status(2);
    assert_eq!((status.short, status.device_withheld), (1, 2));
}

#[test]
fn device_decides_between_two_nodes() {
    let mut net = voting(2, &["device {\nmodel: net\nvotes: 1\n}"]);
    form(&mut net, &[1], false);
    form(&mut net, &[2], true);
    assert!(!net.quorate(1) && net.quorate(2));
    form(&mut net, &[1, 2], true);
    assert!(net.quorate(1) && net.quorate(2));
}

#[test]
fn device_counts_as_third_node_under_two_node() {
    assert_eq!(voting(2, &["two_node: 1"]).status(1).quorum, 2);
}

#[test]
fn late_own_message_does_not_restore_withdrawn_vote() {
    let mut net = voting(2, &[DEVICE]);
    form(&mut net, &[1], false);
    let late = node_info(1, 1, 3, NodeFlags::DEVICE_CAST_VOTE);
    net.peer(1).core.handle_message(NodeId(1), late);
    assert!(!net.status(1).quorate);
}

#[test]
fn device_errors_have_order_of_corosync() {
    let mut net = Net::together(Setup::new(2, &[DEVICE]));
    let now = ring(&mut net, 1);
    let other = RingId {
        seq: now.seq + 4,
        ..now
    };
    net.ask(1, poll(NAME, true, now), Status::NOT_EXIST);
    net.ask(1, bless(true), Status::NOT_EXIST);
    net.ask(1, unregister(NAME), Status::NOT_EXIST);
    net.ask(1, update(NAME, "Q"), Status::NOT_EXIST);
    net.ask(1, register(NAME), Status::OK);
    net.ask(1, register(NAME), Status::OK);
    net.ask(1, register("Other"), Status::EXIST);
    // All nodes share the name.
    net.ask(2, register("Other"), Status::EXIST);
    net.ask(2, register(&"n".repeat(255)), Status::INVALID_PARAM);
    net.ask(2, register(""), Status::INVALID_PARAM);
    net.ask(1, poll("Other", true, other), Status::MESSAGE_ERROR);
    net.ask(1, poll("Other", true, now), Status::INVALID_PARAM);
    net.ask(1, unregister("Other"), Status::INVALID_PARAM);
    net.ask(1, update("Other", "Q"), Status::INVALID_PARAM);
    net.ask(1, update(NAME, ""), Status::INVALID_PARAM);
    net.ask(1, update(NAME, "Q"), Status::OK);
    net.ask(1, poll(NAME, true, now), Status::INVALID_PARAM);
    net.ask(2, register("Q"), Status::OK);
    net.ask(1, unregister("Q"), Status::OK);
    net.ask(1, register("Other"), Status::EXIST);
    net.ask(2, unregister("Q"), Status::OK);
    net.ask(1, register("Other"), Status::OK);
}

#[test]
fn excluded_device_has_no_access() {
    let mut net = voting(3, &[DEVICE]);
    let config = Setup::new(3, &["last_man_standing: 1", DEVICE]).config(1);
    net.peer(1).core.reload(&config);
    let now = ring(&mut net, 1);
    net.ask(1, register(NAME), Status::ACCESS);
    net.ask(1, poll(NAME, true, now), Status::ACCESS);
    net.ask(1, bless(true), Status::ACCESS);
    assert!(net.peer(1).logs.contains(&Log::DeviceExcluded));
    net.sleep(TIMEOUT);
    assert_eq!(net.status(1).device_withheld, 2);
}

#[test]
fn silent_device_loses_its_vote() {
    let mut net = voting(2, &[DEVICE]);
    form(&mut net, &[1], true);
    assert!(net.quorate(1));
    net.sleep(TIMEOUT - Duration::from_millis(1));
    assert!(net.quorate(1));
    vote(&mut net, 1, true);
    net.sleep(TIMEOUT - Duration::from_millis(1));
    assert!(net.quorate(1));
    net.sleep(Duration::from_millis(1));
    assert_eq!((net.quorate(1), net.status(1).expected), (false, 3));
    let lost = Log::DeviceLost {
        name: NAME.to_owned(),
    };
    assert!(net.peer(1).logs.contains(&lost));
    vote(&mut net, 1, true);
    assert!(net.quorate(1));
}

#[test]
fn synchronization_waits_for_device_with_limit() {
    let mut net = voting(3, &[DEVICE]);
    let ids = [1, 2];
    net.begin(&ids);
    assert!(net.held(&ids).is_empty());
    net.process(&ids);
    while net.deliver_one(&ids, Lane::Sync) {}
    assert_eq!(net.held(&ids), ids);
    let announcements = net.peer(1).announcements;
    let late = RingId { nodeid: 1, seq: 1 };
    net.call(1, poll(NAME, true, late));
    assert_eq!(net.held(&ids), ids, "a poll for the old ring says nothing");
    let now = net.now;
    let ring = ring(&mut net, 1);
    let request = poll(NAME, true, ring);
    let core = &mut net.peer(1).core;
    core.handle_votequorum_request(now, ClientId(1), request);
    assert_eq!(net.held(&ids), [2]);
    // Node 3 is not a member, and its device is silent too.
    net.kill(3);
    net.sleep(SYNC_TIMEOUT - Duration::from_millis(1));
    assert_eq!(net.held(&ids), [2]);
    net.sleep(Duration::from_millis(1));
    assert!(net.held(&ids).is_empty());
    while net.deliver_one(&ids, Lane::Sync) {}
    assert_eq!(net.peer(1).announcements, announcements);
    net.activate(&ids);
    assert_eq!(net.status(2).device_withheld, 2);
    assert!(!net.quorate(2));
}

#[test]
fn aborted_synchronization_does_not_wait() {
    let mut net = voting(2, &[DEVICE]);
    net.begin(&[1]);
    net.process(&[1]);
    assert_eq!(net.held(&[1]), [1]);
    net.peer(1).core.sync_abort();
    assert!(net.held(&[1]).is_empty());
    form(&mut net, &[1, 2], true);
    assert!(net.quorate(1));
}

#[test]
fn unregistered_device_ends_wait() {
    let mut net = voting(2, &[DEVICE]);
    net.begin(&[1]);
    net.process(&[1]);
    net.call(1, unregister(NAME));
    assert!(net.held(&[1]).is_empty());
}

#[test]
fn master_wins_makes_partition_quorate() {
    let mut net = voting(4, &["device {\nmodel: net\nvotes: 1\n}"]);
    for id in 1..=4 {
        net.ask(id, bless(true), Status::OK);
    }
    form(&mut net, &[1], true);
    form(&mut net, &[2, 3], false);
    assert!(net.quorate(1) && !net.quorate(2));
    net.ask(1, bless(false), Status::OK);
    assert!(!net.quorate(1));
    net.ask(1, bless(true), Status::OK);
    assert!(net.quorate(1));
    net.ask(1, unregister(NAME), Status::OK);
    assert!(!net.quorate(1));
}

#[test]
fn client_killed_during_registration_is_removed() {
    let mut net = Net::together(Setup::new(2, &[DEVICE]));
    let now = net.now;
    let core = &mut net.peer(1).core;
    core.handle_votequorum_request(now, ClientId(5), register(NAME));
    core.handle_votequorum_request(now, ClientId(6), register(NAME));
    net.peer(1).drain();
    let busy = Response::Done(Status::TRY_AGAIN);
    assert_eq!(net.peer(1).responses, [busy]);
    net.peer(1).core.client_gone(ClientId(5));
    net.peer(1).drain();
    net.run(&[1, 2]);
    assert_eq!(net.peer(1).responses.len(), 1);
    net.ask(2, register("Other"), Status::OK);
    net.ask(1, register(NAME), Status::EXIST);
}

#[test]
fn new_nodes_learn_device_name_and_votes() {
    let mut net = Net::up(Setup::new(3, &["device {\nmodel: net\nvotes: 1\n}"]));
    net.form(&[1, 2]);
    net.ask(1, register(NAME), Status::OK);
    net.form(&[1, 2, 3]);
    net.ask(3, register("Other"), Status::EXIST);
    let refused = Log::DeviceRefused {
        known: NAME.to_owned(),
        refused: "Other".to_owned(),
    };
    assert!(net.peer(3).logs.contains(&refused));
    let info = net.call(3, Request::GetInfo { nodeid: 1 });
    let Response::Info(Ok(info)) = info else {
        panic!("{info:?}");
    };
    assert_eq!((info.device_name.as_str(), info.device_votes), (NAME, 1));
    assert_eq!(info.flags & 64, 64);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The device votes in one of two partitions, half of the time in the smaller one.
    #[test]
    fn device_vote_makes_one_quorate_partition(
        nodes in 2_usize..6, one_vote: bool,
        steps in prop::collection::vec((any::<u8>(), any::<bool>()), 1..10),
    ) {
        let device = if one_vote { "device {\nmodel: net\nvotes: 1\n}" } else { DEVICE };
        let mut net = voting(nodes, &[device]);
        let all: Vec<u32> = net.peers.keys().copied().collect();
        for (mask, granted) in steps {
            let inside = |id: &u32| mask >> id & 1 == u8::from(granted);
            let (with, without): (Vec<u32>, Vec<u32>) = all.iter().partition(|id| inside(id));
            if !without.is_empty() {
                form(&mut net, &without, false);
            }
            if !with.is_empty() {
                form(&mut net, &with, true);
            }
            let quorate = |group: &[u32]| group.iter().filter(|id| net.quorate(**id)).count();
            let counts = [quorate(&with), quorate(&without)];
            prop_assert!(counts[0] == 0 || counts[1] == 0, "{:?} {:?}", with, without);
            prop_assert!([0, with.len()].contains(&counts[0]));
            prop_assert!([0, without.len()].contains(&counts[1]));
            // A single node that has all votes of the device stays quorate.
            prop_assert!(one_vote || with.is_empty() || counts[0] > 0);
        }
    }
}

#[test]
fn only_quorate_member_lowers_votes() {
    let mut net = Net::up(Setup::new(5, &[DEVICE]));
    net.form(&[1, 2]);
    let (none, quorate) = (NodeFlags::default(), NodeFlags::QUORATE);
    // What node 2 says, and then the expected votes and those of the device on node 1.
    for (message, votes) in [
        (node_info(2, 1, 3, none), (9, 4)),
        (node_info(0, 1, 0, none), (9, 4)),
        (node_info(2, 1, 0, quorate), (9, 4)),
        (node_info(0, 1, 0, none), (9, 1)),
        (node_info(2, 1, 6, quorate), (6, 1)),
        (node_info(0, 9, 0, none), (11, 9)),
        (node_info(1, 9, 0, none), (11, 9)),
    ] {
        net.peer(1).core.handle_message(NodeId(2), message);
        let status = net.status(1);
        assert_eq!((status.expected, status.device_withheld), votes);
    }
}

#[test]
fn unexpected_device_messages_are_reported() {
    let mut net = Net::together(Setup::new(2, &[]));
    for node in [0, 2] {
        let message = node_info(node, 9, 9, NodeFlags::default());
        net.peer(1).core.handle_message(NodeId(7), message);
    }
    net.peer(1).drain();
    let strange = net.peer(1).logs.iter();
    assert_eq!(
        strange
            .filter(|log| **log == Log::Strange(NodeId(7)))
            .count(),
        2
    );
    assert_eq!(net.status(1).votes, 2);
}
