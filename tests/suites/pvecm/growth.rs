//! What a command or the service uses follows its job, and not the size of the tree.

use std::fs;

use tests::expect::{assert_contains, await_true};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::{Limit, Limited};
use tests::or_skip;

use crate::joining::{PASSWORD, cluster_of_one, with_password};
use crate::support::{create, fresh};

#[test]
fn server_gives_its_memory_back() {
    const MEGABYTES: u64 = 40;
    let nodes = or_skip!(fresh(&[Lite]));
    cluster_of_one(&nodes, 1);
    let host = nodes.host(1);
    let kib = || -> u64 {
        let pid = r"ss -Hltnp 'sport = 8006' | grep -o 'pid=[0-9]*' | head -n 1 | cut -c 5-";
        let script = format!("awk '/RssAnon/ {{ print $2 }}' /proc/$({pid})/status");
        host.run(&script).trim().parse().unwrap()
    };
    let before = kib();
    for number in 0..10 * MEGABYTES {
        fs::write(nodes.path(1, number.to_string()), vec![b'x'; 100_000]).unwrap();
    }
    let api = "https://127.0.0.1:8006/api2/json";
    let shown = host.run(&format!(
        "ticket=$(curl -sSk -d username=root@pam --data-urlencode 'password={PASSWORD}' {api}/access/ticket | \
             grep -o '\"ticket\":\"[^\"]*' | cut -d '\"' -f 4)
         for n in 1 2 3 4; do curl -sSk -b \"PVEAuthCookie=$ticket\" {api}/pvecm/history & done; wait"
    ));
    assert_contains(&shown, "\"size\":100000");
    await_true(SYNC_DEADLINE, "a small server", || {
        kib() < before + 1000 * MEGABYTES / 4
    });
}

#[test]
fn join_waits_for_as_long_as_the_files_arrive() {
    let nodes = or_skip!(fresh(&[Lite, Lite]));
    cluster_of_one(&nodes, 1);
    // At this rate they need 32 s.
    let fill = "for n in $(seq 8); do head -c 1000000 /dev/urandom >/etc/pve/large$n; done";
    nodes.host(1).run(fill);
    nodes
        .lab
        .limit(1, Limit::slow(Limited::Host, 2000))
        .unwrap();
    nodes.pvecm(
        2,
        &format!("add {} --timeout 25", with_password(&nodes, 1, 2)),
    );
    let [sent, got] = [1, 2].map(|id| fs::read(nodes.path(id, "large8")).unwrap());
    assert!(sent == got);
}

#[test]
fn commands_do_not_visit_each_guest_in_the_mount() {
    const GUESTS: usize = 3000;
    let nodes = or_skip!(fresh(&[Lite]));
    create(&nodes, 1, "lab", 1);
    nodes.pvecm(1, "addnode n2 --link0 10.77.0.2 --apiversion 1 --probation");
    let host = nodes.host(1);
    let guest = |id: usize| nodes.path(1, format!("nodes/n1/qemu-server/{id}.conf"));
    for id in 100..100 + GUESTS {
        fs::write(guest(id), "cores: 1\n").unwrap();
    }
    fs::write(guest(100), "description: see https://n2/\n").unwrap();
    // The daemon reads each request of the kernel with one call.
    let requests = || -> usize {
        let script = "awk '/syscr/ { print $2 }' /proc/$(cat /run/pve-cluster.pid)/io";
        host.run(script).trim().parse().unwrap()
    };
    for (args, text) in [
        ("doctor", "directories"),
        ("delnode n2", "named in nodes/n1/qemu-server/100.conf:1"),
    ] {
        let before = requests();
        assert_contains(&nodes.try_pvecm(1, args).unwrap().text(), text);
        let count = requests() - before;
        assert!(count < GUESTS, "{args}: {count}");
    }
}
