//! Hosts that refuse root over SSH are full members.

use std::fs;

use tests::expect::{assert_contains, await_quorum};
use tests::lab::corosync::Messaging::{self, Corosync, Lite};
use tests::lab::services::PveLab;
use tests::or_skip;

use crate::joining::{serve, with_token};
use crate::support::{CONF, all_vote, await_text, fails_with, fresh, join, link_args, step};

/// Starts the SSH server of a host, with `PermitRootLogin no`.
pub(crate) fn harden(nodes: &PveLab, id: usize) {
    let setting = "echo PermitRootLogin no >/etc/ssh/sshd_config.d/hardening.conf";
    nodes
        .host(id)
        .run(&format!("{setting} && systemctl restart ssh"));
}

/// Hardened hosts, of which the first has created a cluster with this option.
fn hardened(messaging: &[Messaging], option: &str) -> Option<PveLab> {
    let nodes = fresh(messaging)?;
    (1..=messaging.len()).for_each(|id| harden(&nodes, id));
    nodes.pvecm(
        1,
        &format!("create lab {option} {}", link_args(&nodes, 1, 1)),
    );
    Some(nodes)
}

fn second_node_leaves(messaging: [Messaging; 2], option: &str) {
    let nodes = or_skip!(hardened(&messaging, option));
    join(&nodes, 1, 2, 1);
    nodes.await_online(&[1, 2]).unwrap();
    all_vote(&nodes, 1);
    nodes.pvecm(2, "updatecerts");
    nodes.pvecm(2, "token");
    let said = step("left", || nodes.pvecm(2, "leave --yes 2>&1"));
    assert_contains(&said, "'pvecm rotate-keys'");
    assert!(!said.contains("get access as root on all nodes"), "{said}");
    assert_eq!(nodes.pvecm(1, "token list --json"), "[]\n");
    nodes.await_online(&[1]).unwrap();
    await_quorum(nodes.host(1), 1);
    fs::write(nodes.path(1, "after"), "1").unwrap();
    let key = fs::read_to_string(nodes.host(2).path("/root/.ssh/id_rsa.pub")).unwrap();
    let left = nodes.host(1).run(&format!(
        "cat {CONF} /root/.ssh/authorized_keys; ls /etc/pve/priv/lock"
    ));
    for gone in ["name: n2", key.trim(), "corosync_conf"] {
        assert!(!left.contains(gone), "{left}");
    }
    nodes.pvecm(1, "delnode n2 --purge");
}

#[test]
#[ignore = "takes minutes"]
fn node_removes_itself_on_each_daemon() {
    for option in ["", "--two-node"] {
        for messaging in [[Corosync, Lite], [Lite, Corosync], [Corosync, Corosync]] {
            second_node_leaves(messaging, option);
        }
    }
}

/// Except those of the QDevice, which `qdevice` has.
#[test]
#[ignore = "takes minutes"]
fn every_command_works_or_refuses() {
    let mut nodes = or_skip!(hardened(&[Lite, Corosync, Lite], ""));
    serve(&nodes, 1);
    let before = nodes.host(2).run("cat /root/.ssh/* /etc/pve/.members");
    fails_with(
        &nodes,
        2,
        "add 10.77.0.1 --use_ssh --dry-run",
        2,
        "cannot log in",
    );
    assert_eq!(
        nodes.host(2).run("cat /root/.ssh/* /etc/pve/.members"),
        before
    );
    for id in [2, 3] {
        nodes.pvecm(id, &format!("add {}", with_token(&nodes, 1, id)));
        serve(&nodes, id);
    }
    let commands = "status; nodes; doctor; metrics; apiver; join-info; certs; wait-quorum; nextid; token list; \
        updatecerts --force; ssh-keys; keygen /root/key; undo; catch-up; expected 3; node mark n3 sleeps; \
        node unmark n3; link list; link add 1 n1=10.78.0.1 n2=10.78.0.2 n3=10.78.0.3; link set-priority 1 9; \
        link remove 1; certs rollover announce; certs rollover switch; rotate-keys; addnode n4 --link0 10.77.0.4; delnode n4";
    for command in commands.split("; ") {
        step(command, || nodes.pvecm(2, command));
    }
    nodes
        .host(3)
        .run("hostname n5 && sed -i 's/\\bn3\\b/n5/g' /etc/hosts && pvecm node rename n3 n5");
    nodes
        .host(3)
        .run("hostname n3 && sed -i 's/\\bn5\\b/n3/g' /etc/hosts && pvecm node rename n5 n3");

    // The other node cannot apply the change, so the cluster could not do without this one's vote.
    nodes.host(1).run("systemctl stop pve-cluster");
    fails_with(
        &nodes,
        2,
        "leave --yes",
        1,
        "cannot remove this node from its cluster",
    );
    nodes.host(1).run("systemctl start pve-cluster");
    nodes.await_online(&[1, 2, 3]).unwrap();
    all_vote(&nodes, 2);

    fs::write(nodes.path(3, "storage.cfg"), "rbd: pool\n\tnodes n3,n1\n").unwrap();
    nodes.host(3).run("systemctl stop corosync");
    nodes.pvecm(1, "delnode n3 --purge");
    let said = nodes.pvecm(3, &format!("readd --yes {} 2>&1", with_token(&nodes, 1, 3)));
    // Every join lists the files that it replaces, and those that differed: leaving has disabled the storage.
    let advice = said.replacen("\n  storage.cfg\n", "\n", 2);
    let storages = fs::read_to_string(nodes.path(3, "storage.cfg")).unwrap();
    assert!(!storages.contains("disable"), "{storages}");
    assert!(
        !advice.contains("storage"),
        "advice for a node that stays away: {said}"
    );
    nodes.power_off(3);
    nodes.await_online(&[1, 2]).unwrap();
    let said = nodes.host(2).run("pvecm leave --yes 2>&1");
    assert_contains(&said, "will have no quorum");
    assert_contains(&said, "node 'n2' was removed");
    nodes.boot(3).unwrap();
    serve(&nodes, 3);
    nodes.await_online(&[1, 3]).unwrap();
    await_text(&nodes, &[3], CONF, "name: n3");
}
