//! Three accidents, each undone by the steps in the manual.

use std::collections::BTreeSet;
use std::fs;

use tests::expect::{assert_contains, await_true};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::PveLab;
use tests::or_skip;

use crate::support::{cluster, fresh};

/// All directories, and all files with their checksums. Locks come and go.
fn files(nodes: &PveLab, id: usize) -> BTreeSet<String> {
    let list = "cd /etc/pve && find * -path priv/lock -prune -o -type d -print && \
                find * -type f -print0 | xargs -0 md5sum";
    let list = nodes.host(id).run(list);
    list.lines().map(str::to_owned).collect()
}

#[track_caller]
fn assert_has(nodes: &PveLab, id: usize, wanted: &BTreeSet<String>) {
    let found = files(nodes, id);
    let other: Vec<_> = found.symmetric_difference(wanted).collect();
    assert!(other.is_empty(), "{other:#?}");
}

/// Looks up the first change of a program on a node, and goes back to before it.
fn undo(nodes: &PveLab, id: usize, program: &str) {
    let recent = nodes.host(id).run("pmxcfs history");
    let first = recent
        .lines()
        .find(|line| line.split_whitespace().nth(5) == Some(program));
    let version = first.expect(&recent).split_whitespace().next().unwrap();
    let restore = format!("pmxcfs history restore /etc/pve --before {version}");
    nodes.host(id).run(&restore);
}

/// A secret leaves the history of the node that is online, and of the other when it returns.
fn forget(nodes: &PveLab) {
    let leak = "echo hunter2 >/etc/pve/leak && rm /etc/pve/leak";
    let is_kept = |nodes: &PveLab, id| {
        let search =
            "pmxcfs history >/dev/null; grep -rl hunter2 /var/lib/pve-cluster/history || true";
        !nodes.host(id).run(search).is_empty()
    };
    nodes.host(1).run(leak);
    assert!(is_kept(nodes, 1) && is_kept(nodes, 2));
    nodes.host(2).run("systemctl stop pve-cluster");
    let forget = "pmxcfs history forget leak --yes";
    let said = nodes.host(1).run(&format!("! {forget} 2>&1"));
    assert_contains(&said, "n1: forgotten\nn2: offline");
    assert!(!is_kept(nodes, 1));
    nodes.host(2).run("systemctl start pve-cluster");
    await_true(SYNC_DEADLINE, "n2 has forgotten", || !is_kept(nodes, 2));
    nodes.await_online(&[1, 2]).unwrap();
    assert_eq!(nodes.host(1).run(forget), "n1: forgotten\nn2: forgotten\n");
}

/// The doctor names each key that is gone, with the command that brings the same one back.
fn lose_keys(nodes: &PveLab) {
    let keys = "authkey.pub priv/authkey.key priv/pve-root-ca.key pve-www.key nodes/n1/pve-ssl.key";
    nodes.host(1).run(&format!("cd /etc/pve && rm {keys}"));
    let said = nodes.host(2).run("! pvecm doctor");
    assert!(!said.contains("creates a new CA"), "{said}");
    let commands = said.split('\'');
    for command in commands.filter(|it| it.starts_with("pmxcfs history restore")) {
        nodes.host(2).run(command);
    }
}

#[test]
fn three_accidents_end_with_the_same_files() {
    let nodes = or_skip!(cluster(&[Lite, Lite], 1));
    let fill = "cd /etc/pve && touch empty && for id in $(seq 1000 1999); do \
                echo \"memory: $id\" >nodes/n$((id % 2 + 1))/qemu-server/$id.conf; done";
    nodes.host(1).run(fill);
    let before = files(&nodes, 1);
    assert_eq!(
        before
            .iter()
            .filter(|it| it.contains("/qemu-server/"))
            .count(),
        1000
    );

    // The cluster's ID and the links cannot be removed.
    let left = "rm -r /etc/pve/* 2>/dev/null; ls /etc/pve";
    let left = nodes.host(1).run(left);
    assert_eq!(left, "cluster-id\nlocal\nlxc\nopenvz\nqemu-server\n");
    undo(&nodes, 1, "rm");
    assert_has(&nodes, 2, &before);

    let sed = "sed -i 's/memory: .*/memory: 16/' /etc/pve/nodes/*/qemu-server/*.conf";
    nodes.host(2).run(sed);
    assert_ne!(files(&nodes, 1), before);
    undo(&nodes, 2, "sed");
    assert_has(&nodes, 1, &before);

    lose_keys(&nodes);
    assert_has(&nodes, 1, &before);

    forget(&nodes);

    let name = nodes
        .host(2)
        .run("pmxcfs backup --full --keep 14 2>/dev/null");
    let backup = fs::read(nodes.host(2).path(name.trim())).unwrap();
    let refused = format!(
        "touch /etc/pve/new; ! pmxcfs restore-host {} 2>&1",
        name.trim()
    );
    let refused = nodes.host(2).run(&refused);
    assert_contains(&refused, "is a member of a cluster");
    drop(nodes);
    let nodes = fresh(&[Lite, Lite]).unwrap();
    for id in [1, 2] {
        fs::write(nodes.host(id).path("/root/pve.tar.gz"), &backup).unwrap();
        nodes.host(id).run("pmxcfs restore-host /root/pve.tar.gz");
    }
    nodes.await_online(&[1, 2]).unwrap();
    // The keys that this host had made for itself were not the cluster's.
    let undo = "! pmxcfs history restore /etc/pve --at '1 hour ago' --delete --yes 2>&1";
    assert_contains(&nodes.host(2).run(undo), "so nothing was changed");
    for id in [1, 2] {
        assert_has(&nodes, id, &before);
    }
    for id in [1, 2] {
        nodes.pvecm(id, "updatecerts");
    }
}
