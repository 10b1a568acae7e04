//! The life cycle of a five-node cluster that is managed with `pvecm` only, under constant writes.

use std::fs;

use tests::expect::{assert_contains, await_quorum, await_true};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::{Corosync, Lite};
use tests::lab::services::PveLab;
use tests::or_skip;
use tests::threads::in_parallel;

use crate::joining::{add_over_ssh, cluster_of_one, serve, with_password, with_token};
use crate::support::{
    CONF, all_vote, await_text, check, fails_with, fresh, link_args, step, writers,
};

const NODES: [usize; 5] = [1, 2, 3, 4, 5];
/// A guest on the fourth node.
const GUEST: &str = "nodes/n4/qemu-server/104.conf";

#[test]
fn membership_of_five_changes_under_load() {
    let mut nodes = or_skip!(fresh(&[Lite, Corosync, Lite, Corosync, Lite]));
    step("created", || cluster_of_one(&nodes, 2));
    let mut load = writers(&nodes, &[1]);
    load.during(|_| joins(&nodes)).unwrap();
    check(&mut load, &nodes, &NODES);
    load.add(2, &nodes.path(2, "")).unwrap();
    load.during(|_| links(&nodes)).unwrap();
    check(&mut load, &nodes, &NODES);
    load.during(|_| remove_dead(&mut nodes)).unwrap();
    check(&mut load, &nodes, &[1, 2, 3, 5]);
    load.during(|_| separate_and_rejoin(&nodes)).unwrap();
    check(&mut load, &nodes, &[1, 2, 3, 5]);
    load.during(|_| come_back_with_a_guest(&mut nodes)).unwrap();
    check(&mut load, &nodes, &NODES);
    load.during(|_| lose_quorum_and_recover(&mut nodes))
        .unwrap();
    check(&mut load, &nodes, &NODES);
    assert!(nodes.path(5, "accepted").exists());
}

/// Joins a node with these arguments, with the given number of links.
fn add(nodes: &PveLab, id: usize, how: &str, links: usize) {
    let args = link_args(nodes, id, links);
    let shown = nodes.pvecm(id, &format!("add {how} {args}"));
    is_added(id, &shown);
}

fn is_added(id: usize, shown: &str) {
    let done = format!("successfully added node 'n{id}' to cluster.");
    assert_contains(shown, &done);
}

/// Waits until exactly these nodes are online with one vote each, and all of them know it.
fn await_votes(nodes: &PveLab, ids: &[usize]) {
    nodes.await_online(ids).unwrap();
    for id in ids {
        await_quorum(nodes.host(*id), ids.len());
    }
    all_vote(nodes, 1);
}

/// Joins four nodes: one over HTTPS, one over SSH, and two at once through different members, with
/// a token and with a password.
fn joins(nodes: &PveLab) {
    step("joined over HTTPS", || {
        add(nodes, 2, &with_password(nodes, 1, 2), 2);
        await_votes(nodes, &[1, 2]);
    });
    step("joined over SSH", || {
        let shown = add_over_ssh(nodes, 1, 3, &link_args(nodes, 3, 2));
        is_added(3, &shown);
        await_votes(nodes, &[1, 2, 3]);
    });
    serve(nodes, 2);
    step("joined two at once", || {
        let how = [
            (4, with_token(nodes, 1, 4)),
            (5, with_password(nodes, 2, 5)),
        ];
        in_parallel(how, |(new, how)| add(nodes, new, &how, 2));
        await_votes(nodes, &NODES);
    });
}

/// Adds addresses of a third network on the cable of the second one.
fn third_network(id: usize) -> String {
    format!(
        "ip address replace 10.79.0.{id}/24 dev eth1; ip address replace 10.79.0.10{id}/24 dev eth1"
    )
}

/// Adds a link, changes the address of a node on it, and changes the priority of another link.
fn links(nodes: &PveLab) {
    for id in NODES {
        nodes.host(id).run(&third_network(id));
    }
    let all = NODES.map(|id| format!("n{id}=10.79.0.{id}")).join(" ");
    step("link added", || {
        nodes.pvecm(3, &format!("link add 2 {all}"))
    });
    step("address changed", || {
        nodes.pvecm(1, "link set-address 2 n4 10.79.0.104")
    });
    step("priority changed", || {
        nodes.pvecm(5, "link set-priority 1 20")
    });
    await_text(nodes, &NODES, CONF, "ring2_addr: 10.79.0.104\n");
    await_text(nodes, &NODES, CONF, "knet_link_priority: 20\n");
    nodes.await_online(&NODES).unwrap();
}

/// A node dies and is removed. Its guest is deleted in the cluster, but the node still has it.
fn remove_dead(nodes: &mut PveLab) {
    let rest = [1, 2, 3, 5];
    fs::write(nodes.path(1, GUEST), "name: of n4\n").unwrap();
    await_text(nodes, &[4], &format!("/etc/pve/{GUEST}"), "of n4");
    // Otherwise it could be lost with the power.
    let sync = format!("sync /etc/pve/{GUEST}");
    nodes.host(4).run(&sync);
    nodes.power_off(4);
    step("noticed a dead node", || nodes.await_online(&rest).unwrap());
    fs::remove_file(nodes.path(1, GUEST)).unwrap();
    step("removed it", || {
        nodes.pvecm(2, "delnode n4 --purge");
        await_votes(nodes, &rest);
    });
    for id in rest {
        let is_out = || {
            let conf = fs::read_to_string(nodes.host(id).path(CONF)).unwrap_or_default();
            conf.contains("name: n5") && !conf.contains("name: n4")
        };
        await_true(SYNC_DEADLINE, &format!("n{id} without n4"), is_out);
    }
    await_true(SYNC_DEADLINE, "no directory of n4", || {
        !nodes.path(1, "nodes/n4").exists()
    });
}

/// A node leaves without being reinstalled, and rejoins under the same name.
fn separate_and_rejoin(nodes: &PveLab) {
    let rest = [1, 2, 3];
    step("separated", || {
        nodes.pvecm(5, "leave --yes");
        nodes.await_writable(5, true).unwrap();
    });
    await_true(SYNC_DEADLINE, "n1 without n5", || {
        let conf = fs::read_to_string(nodes.path(1, "corosync.conf")).unwrap_or_default();
        conf.contains("name: n3") && !conf.contains("name: n5")
    });
    await_votes(nodes, &rest);
    step("joined again", || {
        add(nodes, 5, &(with_token(nodes, 2, 5) + " --replace-files"), 3);
        await_votes(nodes, &[1, 2, 3, 5]);
    });
}

/// The node that was removed while it was off rejoins and brings its guest along.
fn come_back_with_a_guest(nodes: &mut PveLab) {
    nodes.boot(4).unwrap();
    nodes.host(4).run(&third_network(4));
    // The other nodes still have its previous MAC address in their ARP caches.
    for id in [1, 2, 3, 5] {
        let host = nodes.host(id);
        host.run("ip neighbour flush dev eth1");
    }
    let how = format!("readd {} --yes", with_token(nodes, 2, 4));
    let links = link_args(nodes, 4, 3);
    let key = nodes.host(4).path("/etc/corosync/authkey");
    // Problems that prevent the join are found before the node leaves.
    let args = format!("{how} {links}");
    fails_with(nodes, 4, &args, 2, "virtual guests (104)");
    let args = format!("{how} --import-guests");
    fails_with(nodes, 4, &args, 2, "give --link0 --link1 --link2");
    let readd = format!("{how} {links} --import-guests");
    let plan = nodes.pvecm(4, &format!("{readd} --dry-run"));
    let (leave, join) = plan.split_once("would start pve-cluster").unwrap();
    assert!(leave.contains("would stop corosync"), "{plan}");
    assert!(join.contains("would import guest 104"), "{plan}");
    assert!(key.exists() && nodes.path(4, "corosync.conf").exists());
    let shown = step("joined again with a guest", || nodes.pvecm(4, &readd));
    step("votes", || await_votes(nodes, &NODES));
    is_added(4, &shown);
    assert_contains(&shown, "guest 104 imported");
    await_text(nodes, &[1], &format!("/etc/pve/{GUEST}"), "of n4");
}

/// More than half of the nodes fail: no writes are possible until the expected votes are lowered.
fn lose_quorum_and_recover(nodes: &mut PveLab) {
    for id in [3, 4, 5] {
        nodes.power_off(id);
    }
    step("lost quorum", || {
        for id in [1, 2] {
            nodes.await_writable(id, false).unwrap();
        }
    });
    assert!(fs::write(nodes.path(1, "refused"), "x").is_err());
    step("expected 2", || {
        nodes.pvecm(1, "expected 2");
        nodes.await_online(&[1, 2]).unwrap();
    });
    fs::write(nodes.path(2, "accepted"), "x").unwrap();
    step("came back", || {
        for id in [3, 4, 5] {
            nodes.boot(id).unwrap();
            nodes.host(id).run(&third_network(id));
        }
        await_votes(nodes, &NODES);
    });
}
