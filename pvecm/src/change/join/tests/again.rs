//! Tests of a node that joins again while it is still in a cluster.

use super::checks::only;
use super::steps::FakePeer;
use super::{again, cluster_state, in_cluster, named_entry};
use crate::change::join::checks::{cluster, leaving, local};
use crate::change::join::{Plan, leave_and_join};
use crate::change::tests::fake::Fake;
use crate::error::CommandResult;
use crate::host::lock::NodeLock;
use crate::host::remote::peer::ClusterNode;
use crate::host::system::Machine as _;
use crate::test_support::{AssertText as _, assert_error};

/// The plan of a node that leaves its cluster first.
fn leaves() -> Plan {
    Plan {
        leaves: true,
        ..again()
    }
}

/// Joins again; the messages of leaving are recorded among those of the machine.
fn rejoin(machine: &Fake, peer: &mut FakePeer, dry_run: bool) -> CommandResult {
    let leave = || {
        machine.report("LEAVE");
        if dry_run {
            return Ok(None);
        }
        let lock = NodeLock::take(&machine.host.paths.at("var/lock/pvecm.lock"))?;
        Ok(Some((lock, again())))
    };
    leave_and_join(&machine.host, &mut leaves(), &leave, peer, machine, dry_run)
}

#[test]
fn readd_checks_then_leaves_then_joins() {
    let machine = Fake::joining();
    let mut peer = FakePeer::new();
    rejoin(&machine, &mut peer, false).unwrap();
    let said = machine.said();
    let order = [
        "check cluster join API version",
        "LEAVE",
        "check cluster join API version",
        "Request addition of this node",
    ];
    let mut rest = said.as_str();
    for line in order {
        rest.assert_contains(line);
        rest = rest.split_once(line).unwrap().1;
    }
    assert_eq!(peer.requests.len(), 1);
}

#[test]
fn readd_gives_back_votes_of_old_entry() {
    let machine = Fake::joining();
    let mut peer = FakePeer::new();
    peer.cluster_state.nodes.push(ClusterNode {
        votes: Some(3),
        ..named_entry(false)
    });
    rejoin(&machine, &mut peer, false).unwrap();
    let request = &peer.requests[0];
    assert_eq!((request.force, request.votes), (true, Some(3)));
    assert_eq!(machine.ring.votes.take(), [(2, 3)]);
}

#[test]
fn readd_fails_check_before_leaving() {
    type Spoil = fn(&mut FakePeer);
    let cases: [(Spoil, &str, u8); 4] = [
        (
            |peer| peer.cluster_state.quorate = Some(false),
            "has no quorum",
            3,
        ),
        (
            |peer| peer.cluster_state.cluster = None,
            "is not in a cluster",
            2,
        ),
        (
            |it| it.cluster_state.links = vec![0, 1],
            "give --link0 --link1",
            2,
        ),
        (|peer| peer.broken = Some("no answer"), "no answer", 1),
    ];
    for (spoil, why, exit) in cases {
        let machine = Fake::joining();
        let before = machine.tree();
        let mut peer = FakePeer::new();
        spoil(&mut peer);
        let failure = rejoin(&machine, &mut peer, false).unwrap_err();
        assert_error(&failure, exit, why);
        machine.said().assert_lacks("LEAVE");
        assert_eq!(machine.tree(), before);
    }
}

#[test]
fn drop_in_does_not_leave_before_it_may_join_plain_members() {
    let machine = Fake::joining();
    let mut peer = FakePeer::new();
    peer.cluster_state.plain = vec!["n1".to_owned()];
    let failure = rejoin(&machine, &mut peer, false).unwrap_err();
    assert_error(&failure, crate::error::code::REFUSED, "--as-drop-in");
    machine.said().assert_lacks("LEAVE");
    // Its own entry, from when it was plain, is no reason to ask.
    peer.cluster_state.plain = vec!["n2".to_owned()];
    rejoin(&machine, &mut peer, false).unwrap();
}

#[test]
fn readd_dry_run_shows_leave_and_join() {
    let machine = Fake::joining();
    let before = machine.tree();
    let mut peer = FakePeer::new();
    rejoin(&machine, &mut peer, true).unwrap();
    let said = machine.said();
    let (_, after) = said.split_once("LEAVE").unwrap();
    after.assert_contains("would have 'n1' add node 'n2'");
    assert_eq!((peer.requests.len(), machine.tree()), (0, before));
}

#[test]
fn leaving_check_ignores_what_leave_removes() {
    let machine = in_cluster();
    let guests = |node: &str| {
        let list = format!(r#"{{"version":1,"ids":{{"100":{{"node":"{node}","type":"qemu"}}}}}}"#);
        machine.host.write("etc/pve/.vmlist", list);
        let found = leaving(&machine.host, &machine, &mut Default::default(), None);
        let texts = found.faults.into_iter().map(|fault| fault.text);
        Vec::from_iter(texts.filter(|text| !text.contains("MiB")))
    };
    // Other nodes' guests stay in the cluster that it leaves.
    assert_eq!(guests("n1"), [""; 0]);
    let own = guests("n2").join("\n");
    own.assert_contains("virtual guests (100)");
    let now = local(&machine.host, &machine, &mut Default::default(), None);
    assert!(now.faults.len() >= 4, "{now:?}");
}

#[test]
fn readd_accepts_own_online_entry() {
    let mut cluster_state = cluster_state();
    cluster_state.nodes.push(named_entry(true));
    let machine = Fake::joining();
    // The online entry is not this node.
    let found = cluster("n1", &cluster_state, &leaves(), &machine);
    only(&found, "give this host another name");
    machine.ring.runs.set(true);
    let found = cluster("n1", &cluster_state, &leaves(), &machine);
    assert!(found.faults.is_empty(), "{found:?}");
}
