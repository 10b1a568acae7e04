//! Three accidents, each undone by the steps in the manual.

use std::collections::BTreeSet;
use std::fs;

use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::PveLab;
use tests::wait::eventually_ok;

use crate::support::{cluster, fresh};

/// All directories, and all files with their checksums. Locks come and go.
fn files(nodes: &PveLab, id: usize) -> BTreeSet<String> {
    let list = "cd /etc/pve && find * -path priv/lock -prune -o -type d -print && \
                find * -type f -print0 | xargs -0 md5sum";
    let list = nodes.host(id).sh_ok(list).unwrap();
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
    let recent = nodes.host(id).sh_ok("pmxcfs history").unwrap();
    let first = recent
        .lines()
        .find(|line| line.split_whitespace().nth(5) == Some(program));
    let version = first.expect(&recent).split_whitespace().next().unwrap();
    let restore = format!("pmxcfs history restore /etc/pve --before {version}");
    nodes.host(id).sh_ok(&restore).unwrap();
}

/// A secret leaves the history of the node that is online, and of the other when it returns.
fn forget(nodes: &PveLab) {
    let leak = "echo hunter2 >/etc/pve/leak && rm /etc/pve/leak";
    let is_kept = |nodes: &PveLab, id| {
        let search =
            "pmxcfs history >/dev/null; grep -rl hunter2 /var/lib/pve-cluster/history || true";
        !nodes.host(id).sh_ok(search).unwrap().is_empty()
    };
    nodes.host(1).sh_ok(leak).unwrap();
    assert!(is_kept(nodes, 1) && is_kept(nodes, 2));
    nodes.host(2).sh_ok("systemctl stop pve-cluster").unwrap();
    let forget = "pmxcfs history forget leak --yes";
    let said = nodes.host(1).sh_ok(&format!("! {forget} 2>&1")).unwrap();
    assert!(said.contains("n1: forgotten\nn2: offline"), "{said}");
    assert!(!is_kept(nodes, 1));
    nodes.host(2).sh_ok("systemctl start pve-cluster").unwrap();
    eventually_ok(SYNC_DEADLINE, "n2 has forgotten", || {
        anyhow::ensure!(!is_kept(nodes, 2), "it is kept");
        Ok(())
    })
    .unwrap();
    nodes.await_online(&[1, 2]).unwrap();
    assert_eq!(
        nodes.host(1).sh_ok(forget).unwrap(),
        "n1: forgotten\nn2: forgotten\n"
    );
}

#[test]
fn three_accidents_end_with_the_same_files() {
    let Some(nodes) = cluster(&[Lite, Lite], 1) else {
        return;
    };
    let fill = "cd /etc/pve && touch empty && for id in $(seq 1000 1999); do \
                echo \"memory: $id\" >nodes/n$((id % 2 + 1))/qemu-server/$id.conf; done";
    nodes.host(1).sh_ok(fill).unwrap();
    let before = files(&nodes, 1);
    assert_eq!(
        before
            .iter()
            .filter(|it| it.contains("/qemu-server/"))
            .count(),
        1000
    );

    // The links cannot be removed.
    let left = "rm -r /etc/pve/* 2>/dev/null; ls /etc/pve";
    let left = nodes.host(1).sh_ok(left).unwrap();
    assert_eq!(left, "local\nlxc\nopenvz\nqemu-server\n");
    undo(&nodes, 1, "rm");
    assert_has(&nodes, 2, &before);

    let sed = "sed -i 's/memory: .*/memory: 16/' /etc/pve/nodes/*/qemu-server/*.conf";
    nodes.host(2).sh_ok(sed).unwrap();
    assert_ne!(files(&nodes, 1), before);
    undo(&nodes, 2, "sed");
    assert_has(&nodes, 1, &before);

    forget(&nodes);

    let name = nodes
        .host(2)
        .sh_ok("pmxcfs backup --full --keep 14 2>/dev/null")
        .unwrap();
    let backup = fs::read(nodes.host(2).path(name.trim())).unwrap();
    let refused = format!(
        "touch /etc/pve/new; ! pmxcfs restore-host {} 2>&1",
        name.trim()
    );
    let refused = nodes.host(2).sh_ok(&refused).unwrap();
    assert!(refused.contains("is a member of a cluster"), "{refused}");
    drop(nodes);
    let nodes = fresh(&[Lite, Lite]).unwrap();
    for id in [1, 2] {
        fs::write(nodes.host(id).path("/root/pve.tar.gz"), &backup).unwrap();
        nodes
            .host(id)
            .sh_ok("pmxcfs restore-host /root/pve.tar.gz")
            .unwrap();
    }
    nodes.await_online(&[1, 2]).unwrap();
    for id in [1, 2] {
        assert_has(&nodes, id, &before);
    }
    for id in [1, 2] {
        nodes.pvecm(id, "updatecerts");
    }
}
