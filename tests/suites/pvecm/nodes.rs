//! Adding and removing nodes.

use std::fs;

use tests::expect::{assert_contains, await_key, await_quorum};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::{Corosync, Lite};
use tests::lab::services::PveLab;
use tests::or_skip;

use crate::joining::{serve, with_token};
use crate::remedies::remedy;
use crate::support::{
    CONF, all_vote, await_text, cluster, fails, fails_with, fresh, join, link_args, step,
};

#[test]
fn added_node_costs_no_quorum_before_joining() {
    for daemons in [[Corosync, Lite], [Lite, Corosync]] {
        let nodes = or_skip!(fresh(&daemons));
        nodes.pvecm(1, "create lab");
        let args = link_args(&nodes, 2, 1);
        nodes.pvecm(1, &format!("addnode n2 {args} --apiversion 1"));
        await_text(&nodes, &[1], CONF, "quorum_votes: 0");
        await_key(SYNC_DEADLINE, nodes.host(1), "totem.config_version", 2);
        fs::write(nodes.path(1, "while-waiting"), "1").unwrap();
        await_quorum(nodes.host(1), 1);
        // The node joins with the settings entered by the command above.
        let args = format!("addnode n2 {args}");
        fails_with(&nodes, 1, &args, 2, "can't add existing node 'n2'");
        nodes.pvecm(1, "delnode n2");
        join(&nodes, 1, 2, 1);
        nodes.await_online(&[1, 2]).unwrap();
        for id in [1, 2] {
            await_quorum(nodes.host(id), 2);
        }
        nodes.await_equal(&[1, 2]).unwrap();
    }
}

/// Either of two nodes can continue without the other; with a third node, a majority is needed.
#[test]
fn third_node_removes_two_node_option() {
    let mut nodes = or_skip!(fresh(&[Corosync, Lite, Lite]));
    let args = link_args(&nodes, 1, 1);
    let create = format!("create lab --two-node {args}");
    step("two nodes", || {
        nodes.pvecm(1, &create);
        nodes.await_online(&[1]).unwrap();
        join(&nodes, 1, 2, 1);
        nodes.await_online(&[1, 2]).unwrap();
        all_vote(&nodes, 1);
    });
    step("one of two", || {
        nodes.power_off(1);
        nodes.await_online(&[2]).unwrap();
        fs::write(nodes.path(2, "alone"), "1").unwrap();
    });
    step("both again", || {
        nodes.boot(1).unwrap();
        nodes.await_online(&[1, 2]).unwrap();
        nodes.await_equal(&[1, 2]).unwrap();
    });
    step("three nodes", || {
        join(&nodes, 1, 3, 1);
        nodes.await_online(&[1, 2, 3]).unwrap();
        for id in [1, 2, 3] {
            await_quorum(nodes.host(id), 3);
            let conf = fs::read_to_string(nodes.host(id).path(CONF)).unwrap();
            assert!(!conf.contains("two_node"), "{conf}");
        }
    });
    step("a majority", || {
        nodes.power_off(1);
        nodes.power_off(3);
        nodes.await_writable(2, false).unwrap();
        assert!(fs::write(nodes.path(2, "one-of-three"), "1").is_err());
    });
}

#[test]
fn requests_that_break_cluster_are_rejected() {
    let nodes = or_skip!(cluster(&[Lite, Corosync], 2));
    let before = fs::read_to_string(nodes.path(1, "corosync.conf")).unwrap();
    let own = link_args(&nodes, 2, 2);
    for (args, text) in [
        (
            "addnode n3 --link0 10.77.0.3 --apiversion 1",
            "link 1 exists in cluster config",
        ),
        (
            "addnode n3 --link0 10.77.0.1 --link1 10.78.0.3",
            "already used on link ring0_addr by node 'n1'",
        ),
        (
            "addnode n3 --link0 10.77.0.3 --link1 10.78.0.3 --link2 10.79.0.3",
            "link 2 specified for new node doesn't exist",
        ),
        (
            "addnode n3 --link0 10.77.0.3 --link1 10.78.0.3 --nodeid 2",
            "node id 2 belongs to node 'n2'",
        ),
        ("addnode n3 --new_node_ip 10.77.0.3", "multiple links found"),
        ("addnode n3 --apiversion 1", "no links and no fallback ip"),
        ("delnode n1", "Cannot delete myself from cluster!"),
        ("delnode n9", "Node/IP: n9 is not a known host"),
    ] {
        fails_with(&nodes, 1, args, 2, text);
    }
    let args = format!("addnode n2 {own} --apiversion 1");
    fails_with(&nodes, 1, &args, 2, "can't add existing node 'n2'");
    let after = fs::read_to_string(nodes.path(1, "corosync.conf")).unwrap();
    assert_eq!(after, before);
    // Nothing works without quorum.
    nodes.host(2).run("systemctl stop corosync");
    nodes.await_writable(1, false).unwrap();
    fails_with(&nodes, 1, "delnode n2", 3, "cluster not ready - no quorum?");
}

#[test]
fn removed_running_partner_can_rejoin() {
    for daemons in [[Corosync, Lite], [Lite, Corosync]] {
        let nodes = or_skip!(cluster(&daemons, 1));
        for name in ["pve-ssl.key", "lrm_status"] {
            fs::write(nodes.path(1, format!("nodes/n2/{name}")), "x").unwrap();
        }
        fs::write(nodes.path(1, "storage.cfg"), "dir: a\n\tnodes n2,n1\n").unwrap();
        let said = nodes.try_pvecm(1, "delnode n2 --purge").unwrap();
        let errors = said.stderr;
        assert!(said.status.success(), "{errors}\n{}", nodes.logs(1));
        assert_contains(&errors, "storage.cfg:2: nodes n2,n1");
        nodes.await_online(&[1]).unwrap();
        await_quorum(nodes.host(1), 1);
        assert!(!nodes.path(1, "nodes/n2").exists());
        let text = fs::read_to_string(nodes.path(1, "corosync.conf")).unwrap();
        assert!(!text.contains("n2"), "{text}");
        fs::write(nodes.path(1, "after"), "1").unwrap();
        // The removed node does not participate, even after a restart.
        let restart = "systemctl restart corosync pve-cluster";
        drop(nodes.host(2).sh(restart).unwrap());
        nodes.await_writable(2, false).unwrap();
        await_quorum(nodes.host(1), 1);
        // It also cannot be made quorate on its own.
        fails_with(&nodes, 2, "expected 1", 2, "'pvecm leave'");
        // It leaves the cluster and rejoins under the same name.
        nodes.pvecm(2, "leave --yes");
        nodes.await_writable(2, true).unwrap();
        assert!(!nodes.path(2, "corosync.conf").exists());
        assert!(!nodes.path(2, "nodes/n1").exists());
        assert!(!nodes.host(2).path("/etc/corosync/authkey").exists());
        join(&nodes, 1, 2, 1);
        nodes.await_online(&[1, 2]).unwrap();
        nodes.await_equal(&[1, 2]).unwrap();
        await_quorum(nodes.host(2), 2);
    }
}

#[test]
fn node_that_leaves_shares_no_key_with_cluster() {
    let nodes = or_skip!(cluster(&[Lite, Lite], 1));
    let keys = [
        "priv/authkey.key",
        "authkey.pub",
        "pve-www.key",
        "priv/pve-root-ca.key",
        "pve-root-ca.pem",
        "nodes/n2/pve-ssl.key",
        "nodes/n2/pve-ssl.pem",
        "cluster-id",
    ];
    let read = |id| keys.map(|key| fs::read(nodes.path(id, key)).unwrap());
    nodes.pvecm(2, "updatecerts");
    nodes.pvecm(2, "token");
    fs::write(nodes.path(2, "authkey.pub.old"), "yesterday's").unwrap();
    let before = read(2);
    let storage = |id| fs::read_to_string(nodes.path(id, "storage.cfg")).unwrap();
    fs::write(nodes.path(2, "storage.cfg"), "rbd: ceph\n").unwrap();
    let guest = nodes.path(2, "nodes/n2/qemu-server/100.conf");
    fs::write(
        &guest,
        "scsi0: local:100/a.raw\n[before]\nscsi0: ceph:vm-100-disk-0\n",
    )
    .unwrap();
    for option in ["--yes", "--dry-run", "--yes --separate-storage"] {
        fails_with(&nodes, 2, &format!("leave {option}"), 2, "100 on 'ceph'");
    }
    let kept = nodes.pvecm(2, "leave --dry-run --keep-shared-storage 2>&1");
    assert_contains(&kept, "stay enabled on this node: ceph");
    fs::write(
        &guest,
        "scsi0: local:100/a.raw\nide2: ceph:iso/a.iso,media=cdrom\n",
    )
    .unwrap();
    assert_contains(
        &nodes.pvecm(2, "leave --yes 2>&1"),
        "this node disables: ceph",
    );
    assert_eq!(
        [1, 2].map(storage),
        ["rbd: ceph\n", "rbd: ceph\n\tdisable\n"]
    );
    fs::write(nodes.path(2, "storage.cfg"), "rbd: ceph\n").unwrap();
    assert_contains(
        &remedy(&nodes, 2, "storage ceph"),
        "pvesm set ceph --disable 1",
    );
    for ((key, old), new) in keys.iter().zip(&before).zip(read(2)) {
        assert!(*old != new, "{key} is still that of the cluster");
    }
    assert!(!nodes.path(2, "authkey.pub.old").exists());
    let tokens = nodes.pvecm(2, "token list --output-format json");
    assert_eq!(tokens.trim(), "[]");
    let verify = "openssl verify -CAfile /etc/pve/pve-root-ca.pem /etc/pve/local/pve-ssl.pem";
    nodes.host(2).run(verify);
    assert!(fs::read(nodes.path(1, keys[0])).unwrap() == before[0]);
    // There is no SSH server, so it has removed itself.
    nodes.await_online(&[1]).unwrap();
    let key = fs::read_to_string(nodes.host(2).path("/root/.ssh/id_rsa.pub")).unwrap();
    let left = nodes
        .host(1)
        .run(&format!("cat {CONF} /root/.ssh/authorized_keys"));
    assert!(!left.contains("name: n2") && !left.contains(&key), "{left}");
    // The last node shares its storage with nobody.
    nodes.pvecm(1, "leave --yes");
    assert_eq!(storage(1), "rbd: ceph\n");
    assert_eq!(fs::read(nodes.path(1, keys[7])).unwrap(), before[7]);
}

#[test]
fn failed_leave_restores_node() {
    let nodes = or_skip!(cluster(&[Lite, Corosync], 1));
    fails_with(&nodes, 2, "leave", 2, "--yes");
    let plan = nodes.pvecm(2, "leave --dry-run");
    assert_contains(&plan, "would start pve-cluster.service, alone");
    // Without quorum it stays in the configuration, and the local part fails halfway.
    nodes.host(1).run("systemctl stop corosync");
    nodes.await_writable(2, false).unwrap();
    let broken = "[Service]\nType=notify\nExecStart=/bin/false\n";
    let unit = fs::read_to_string(
        nodes
            .host(2)
            .path("/etc/systemd/system/pve-cluster.service"),
    );
    nodes.install_unit(2, "pve-cluster", broken).unwrap();
    let said = fails(&nodes, 2, "leave --yes", 1);
    assert!(
        said.contains("could not be rolled back")
            || said.contains("restored to its previous state"),
        "{said}"
    );
    nodes
        .install_unit(2, "pve-cluster", &unit.unwrap())
        .unwrap();
    for id in [1, 2] {
        nodes.host(id).run("systemctl start pve-cluster corosync");
    }
    nodes.await_online(&[1, 2]).unwrap();
    nodes.await_equal(&[1, 2]).unwrap();
    step("separated by hand", || separate_by_hand(&nodes));
    step("joined again", || join_with_a_guest(&nodes));
}

/// The guests of the two nodes.
const GUESTS: [&str; 2] = [
    "nodes/n1/qemu-server/101.conf",
    "nodes/n2/qemu-server/102.conf",
];

/// Follows the documented manual steps, without `leave`. Both nodes continue on their own with
/// their files.
fn separate_by_hand(nodes: &PveLab) {
    fs::write(nodes.path(1, "storage.cfg"), "dir: kept\n").unwrap();
    for (id, guest) in (1..).zip(GUESTS) {
        fs::create_dir_all(nodes.path(id, guest).parent().unwrap()).unwrap();
        fs::write(nodes.path(id, guest), format!("name: of n{id}\n")).unwrap();
    }
    nodes.await_equal(&[1, 2]).unwrap();
    let steps = "systemctl stop pve-cluster corosync
                 pmxcfs -l
                 rm /etc/pve/corosync.conf /etc/pve/cluster-id
                 rm -r /etc/corosync/*
                 killall pmxcfs
                 systemctl start pve-cluster";
    nodes.host(2).run(&format!("set -e; {steps}"));
    nodes.await_writable(2, true).unwrap();
    nodes.await_writable(1, false).unwrap();
    nodes.pvecm(1, "expected 1");
    nodes.await_writable(1, true).unwrap();
    nodes.pvecm(1, "delnode n2");
    let left = "rm -f /var/lib/corosync/*
                rm -r /etc/pve/nodes/n1
                sed -i /@n1$/d /etc/pve/priv/authorized_keys";
    nodes.host(2).run(&format!("set -e; {left}"));
    let text = |id, path: &str| fs::read_to_string(nodes.path(id, path)).unwrap();
    assert_eq!(text(2, GUESTS[1]), "name: of n2\n");
    assert_eq!(text(2, "storage.cfg"), "dir: kept\n");
    assert!(!text(2, ".vmlist").contains("n1"), "{}", text(2, ".vmlist"));
    assert!(!text(2, "priv/authorized_keys").contains("@n1"));
    fails_with(nodes, 2, "status", 2, "is this node part of a cluster?");
    // Each node writes independently, and a restart changes nothing.
    fs::write(nodes.path(2, "alone"), "2").unwrap();
    fs::write(nodes.path(1, "without-n2"), "1").unwrap();
    nodes.host(2).run("systemctl restart pve-cluster");
    nodes.await_writable(2, true).unwrap();
    assert_eq!(text(2, "alone"), "2");
    assert!(!nodes.path(2, "without-n2").exists());
    nodes.await_online(&[1]).unwrap();
    await_quorum(nodes.host(1), 1);
}

/// The other node first deletes the guest, which the joining node then brings along.
fn join_with_a_guest(nodes: &PveLab) {
    fs::remove_dir_all(nodes.path(1, "nodes/n2")).unwrap();
    serve(nodes, 1);
    let add = format!("add {} {}", with_token(nodes, 1, 2), link_args(nodes, 2, 1));
    nodes.pvecm(2, &format!("{add} --import-guests --replace-files"));
    nodes.await_online(&[1, 2]).unwrap();
    nodes.await_equal(&[1, 2]).unwrap();
    await_quorum(nodes.host(2), 2);
    assert!(nodes.path(2, "without-n2").exists());
    for (id, guest) in (1..).zip(GUESTS) {
        let text = fs::read_to_string(nodes.path(1, guest)).unwrap();
        assert_eq!(text, format!("name: of n{id}\n"));
    }
}
