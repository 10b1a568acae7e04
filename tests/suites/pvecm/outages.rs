//! Outages, each followed to a healthy cluster by the advice that is printed.

use std::fs;

use tests::expect::{assert_contains, await_key, await_log};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::{Corosync, Lite};
use tests::lab::services::{LOGS, PveLab};
use tests::or_skip;

use crate::hardened::harden;
use crate::joining::{cluster_of_one, serve, with_token};
use crate::remedies::{await_well, findings, follow};
use crate::support::{CONF, await_text, cluster, fails, fails_with, fresh, step};

#[test]
fn cluster_in_new_subnet_is_renumbered() {
    let nodes = or_skip!(cluster(&[Lite, Corosync, Lite], 1));
    nodes.pvecm(3, "updatecerts");
    fs::write(nodes.path(1, "kept"), "before").unwrap();
    fails_with(
        &nodes,
        1,
        "renumber 10.77.0.0/24=10.99.0.0/24",
        2,
        "'pvecm node set-address'",
    );
    for id in 1..=3 {
        let boot = format!(
            "systemctl stop corosync pve-cluster && ip address flush dev eth0 && ip link set eth1 down && \
             ip address add 10.99.0.{id}/24 dev eth0 && systemctl start pve-cluster"
        );
        nodes.host(id).run(&boot);
    }
    fails_with(
        &nodes,
        1,
        "renumber 10.77.0.0/24=10.98.0.0/24",
        2,
        "on none of its interfaces",
    );
    for id in [2, 3, 1] {
        let (_, advice) = findings(&nodes, id).unwrap().remove(0);
        assert_contains(&advice, "'pvecm renumber 10.77.0.0/24=10.99.0.0/24'");
        step("renumbered", || follow(&nodes, id, &advice));
    }
    nodes.await_online(&[1, 2, 3]).unwrap();
    // The first node had no quorum for its certificate.
    nodes.pvecm(2, "renumber 10.77.0.0/24=10.99.0.0/24");
    nodes.await_equal(&[1, 2, 3]).unwrap();
    await_text(&nodes, &[1, 2, 3], "/etc/pve/kept", "before");
    let conf = fs::read_to_string(nodes.path(1, "corosync.conf")).unwrap();
    await_text(&nodes, &[1, 2, 3], CONF, &conf);
    assert!(!conf.contains("10.77."), "{conf}");
    let conflicts = nodes.path(1, "priv/conflicts").read_dir();
    assert!(!conflicts.is_ok_and(|mut it| it.next().is_some()));
    await_well(&nodes, 3);
}

/// Starts a node that was off, with the services that a boot starts.
fn boot(nodes: &mut PveLab, id: usize) {
    nodes.boot(id).unwrap();
    nodes.host(id).run("systemctl start ssh");
    serve(nodes, id);
}

/// Starts the service that such a node has instead of `pvecm-serve`.
fn boot_as_proxmox_ve(nodes: &mut PveLab, id: usize) {
    nodes.boot(id).unwrap();
    let unit = include_str!("../../../systemd/pvecm-rs-catch-up.service");
    let unit = unit.replace("pvecm-rs", "pvecm");
    nodes.install_unit(id, "catch-up", &unit).unwrap();
    nodes.host(id).run("systemctl start ssh catch-up");
}

#[test]
fn node_that_missed_a_change_returns_unless_removed() {
    let mut nodes = or_skip!(cluster(&[Lite, Lite, Corosync], 1));
    for id in [2, 3, 1] {
        nodes.pvecm(id, "updatecerts");
        nodes.host(id).run("systemctl start ssh");
    }
    for (id, others, priority) in [(3, [1, 2], 7), (2, [1, 3], 8)] {
        nodes.power_off(id);
        nodes.await_online(&others).unwrap();
        // The first one has only SSH, the second only the API of n1.
        if id == 2 {
            others.iter().for_each(|id| harden(&nodes, *id));
            serve(&nodes, 1);
        }
        nodes.pvecm(1, &format!("link set-priority 0 {priority}"));
        step("returned", || {
            if id == 3 {
                boot_as_proxmox_ve(&mut nodes, id);
            } else {
                boot(&mut nodes, id);
            }
            nodes.await_online(&[1, 2, 3]).unwrap();
        });
        await_text(&nodes, &[id], CONF, &format!("priority: {priority}"));
    }

    nodes.power_off(2);
    nodes.await_online(&[1, 3]).unwrap();
    nodes.pvecm(1, "delnode n2");
    boot(&mut nodes, 2);
    let log = format!("{LOGS}/pvecm-serve.log");
    await_text(&nodes, &[2], &log, "it was removed");
    assert!(fails(&nodes, 2, "catch-up", 2).contains("'pvecm readd'"));
    await_text(&nodes, &[2], CONF, "name: n2");
    // The service has started without waiting for quorum, and the page says what is wrong.
    let text = fs::read_to_string(nodes.host(2).path(log)).unwrap();
    assert_contains(&text, "listening on");
    nodes.await_writable(2, false).unwrap();
    nodes.await_online(&[1, 3]).unwrap();
}

#[test]
#[ignore = "takes a minute"]
fn node_takes_same_version_only_from_quorum() {
    let mut nodes = or_skip!(cluster(&[Corosync, Lite, Corosync], 1));
    for id in 1..=3 {
        nodes.pvecm(id, "updatecerts");
    }
    // With another hash, the node that was off cannot join: Corosync on n1 drops the old one at once.
    let edit_without = |nodes: &mut PveLab, id: usize, hash: &str| {
        nodes.power_off(id);
        nodes.await_online(&[1, 5 - id]).unwrap();
        nodes.host(1).run(&format!(
            "sed -i -e /crypto_hash/d -e '/config_version/a crypto_hash: {hash}' /etc/pve/corosync.conf"
        ));
        await_key(SYNC_DEADLINE, nodes.host(5 - id), "totem.crypto_hash", hash);
    };
    step("over SSH", || {
        nodes.host(1).run("systemctl start ssh");
        edit_without(&mut nodes, 3, "sha512");
        boot_as_proxmox_ve(&mut nodes, 3);
        nodes.await_online(&[1, 2, 3]).unwrap();
        await_text(&nodes, &[1, 2, 3], CONF, "sha512");
        await_text(&nodes, &[3], &format!("{LOGS}/catch-up.log"), "take from");
    });
    step("through the API", || {
        nodes.host(1).run("systemctl stop ssh");
        serve(&nodes, 1);
        edit_without(&mut nodes, 2, "sha256");
        boot(&mut nodes, 2);
        nodes.await_online(&[1, 2, 3]).unwrap();
        await_text(&nodes, &[1, 2, 3], CONF, "sha256");
    });
    step("without quorum", || {
        edit_without(&mut nodes, 2, "sha384");
        nodes.power_off(3);
        nodes.await_writable(1, false).unwrap();
        boot(&mut nodes, 2);
        for id in [1, 2] {
            fails_with(
                &nodes,
                id,
                "catch-up",
                2,
                "no node with quorum has answered",
            );
        }
        fs::copy(nodes.host(1).path(CONF), nodes.host(2).path(CONF)).unwrap();
        nodes.host(2).run("systemctl restart corosync");
        nodes.await_online(&[1, 2]).unwrap();
        await_text(&nodes, &[1, 2], CONF, "sha384");
    });
}

#[test]
fn join_killed_after_its_vote_costs_no_quorum() {
    let nodes = or_skip!(fresh(&[Lite, Lite]));
    cluster_of_one(&nodes, 1);
    // The step after the vote waits for this lock.
    let lock = nodes.path(1, "priv/lock/updatecerts");
    fs::create_dir_all(&lock).unwrap();
    let add = format!("add {} --votes 2", with_token(&nodes, 1, 2));
    let words: Vec<&str> = add.split(' ').collect();
    let join = nodes
        .host(2)
        .start("add", "/usr/bin/pvecm".as_ref(), &words)
        .unwrap();
    await_log(SYNC_DEADLINE, &join, "has its votes");
    join.kill();
    fs::remove_dir(&lock).unwrap();
    nodes.pvecm(2, "undo --yes");
    nodes.await_online(&[1]).unwrap();

    let again = format!("readd {}", with_token(&nodes, 1, 2));
    nodes.pvecm(2, &again);
    nodes.await_online(&[1, 2]).unwrap();
    await_text(&nodes, &[1], "/etc/pve/corosync.conf", "quorum_votes: 2");
}
