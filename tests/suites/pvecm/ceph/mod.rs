//! Nodes with Debian's Ceph monitors are changed and removed by the advice that the commands print.

use std::fs;
use std::time::Duration;

use anyhow::ensure;
use serde_json::Value;
use tests::expect::{assert_contains, await_ok};
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::PveLab;
use tests::or_skip;

use crate::stand_in::install_program;
use crate::support::{cluster, step};

const CONF: &str = "[global]
\tfsid = 5e0c1a52-7d0b-4c57-9a55-0f6d3b1c2e44
\tauth_client_required = none
\tauth_cluster_required = none
\tauth_service_required = none
\tmon_data_avail_crit = 0
\tpublic_network = 10.77.0.0/24
\tmon_host =
";
const ELECTION: Duration = Duration::from_secs(120);

/// Four nodes with a monitor each.
fn monitors() -> Option<PveLab> {
    let nodes = cluster(&[Lite; 4], 1)?;
    let found = nodes.host(1).sh_ok("command -v ceph-mon");
    found.expect("this needs the package ceph-mon");
    fs::write(nodes.path(1, "ceph.conf"), CONF).unwrap();
    fs::write(nodes.path(1, "storage.cfg"), "rbd: pool\n").unwrap();
    for id in 1..=4 {
        let host = nodes.host(id);
        install_program(&nodes, id, "pveceph", include_str!("pveceph.sh"));
        install_program(
            &nodes,
            id,
            "monitor",
            "#!/bin/sh\nexec ceph-mon -f -i $(hostname)\n",
        );
        let unit = "[Service]\nExecStart=/usr/bin/monitor\n";
        nodes.install_unit(id, "monitor", unit).unwrap();
        host.run("pvecm updatecerts && ln -sf /etc/pve/ceph.conf /etc/ceph && pveceph mon create");
        await_monitors(&nodes, &["n1", "n2", "n3", "n4"][..id], &[]);
    }
    Some(nodes)
}

/// Waits until Ceph has exactly these monitors in its quorum, and those outside.
fn await_monitors(nodes: &PveLab, up: &[&str], down: &[&str]) {
    await_ok(
        ELECTION,
        &format!("monitors {up:?} without {down:?}"),
        || {
            let shown = nodes.host(1).sh_ok("timeout 20 ceph quorum_status")?;
            let status: Value = serde_json::from_str(&shown)?;
            let quorum = status["quorum_names"].as_array().unwrap();
            let all = status["monmap"]["mons"].as_array().unwrap().iter();
            let mut names = Vec::from_iter(all.map(|it| it["name"].as_str().unwrap()));
            names.sort_unstable();
            let found: (Vec<&str>, Vec<&str>) = names
                .iter()
                .partition(|name| quorum.contains(&(**name).into()));
            ensure!(found.0 == up && found.1 == down, "{found:?}");
            Ok(())
        },
    );
}

/// All that a command prints, whether it refuses or not.
fn said(nodes: &PveLab, id: usize, args: &str) -> String {
    let text = nodes.try_pvecm(id, args).unwrap().text();
    println!("n{id}: pvecm {args}\n{text}");
    text
}

/// The advised command that begins with these words.
fn advised<'a>(text: &'a str, words: &str) -> &'a str {
    text.split('\'')
        .find(|it| it.starts_with(words))
        .expect(text)
}

fn change_address(nodes: &PveLab) {
    let (host, command) = (nodes.host(2), "node set-address n2 10.77.0.22");
    let early = said(nodes, 2, &format!("{command} --dry-run"));
    assert_contains(&early, "ceph.conf:8: mon_host");
    assert_contains(&early, "monitor 'n2' stays at the old address");
    host.run(
        "ip address add 10.77.0.22/24 dev eth0 && sed -i 's/^10.77.0.2 /10.77.0.22 /' /etc/hosts",
    );
    let advice = nodes.pvecm(2, command);
    await_monitors(nodes, &["n1", "n2", "n3", "n4"], &[]);
    host.run(advised(&advice, "pveceph mon destroy"));
    host.run(advised(&advice, "pveceph mon create"));
    host.run(
        "echo 1 >/proc/sys/net/ipv4/conf/all/promote_secondaries && ip address del 10.77.0.2/24 dev eth0 && \
         systemctl restart monitor",
    );
    await_monitors(nodes, &["n1", "n2", "n3", "n4"], &[]);
    assert_contains(&host.run("ceph mon dump"), "10.77.0.22:6789/0] mon.n2");
}

fn rename(nodes: &PveLab) {
    let (host, dry_run) = (nodes.host(3), "node rename n3 n5 --dry-run");
    let advice = said(nodes, 3, dry_run);
    assert_contains(&advice, "cannot be renamed yet");
    host.run(advised(&advice, "pveceph mon destroy"));
    assert_contains(&said(nodes, 3, dry_run), "give it its new name first");
    host.run("hostname n5 && sed -i 's/\\bn3\\b/n5/g' /etc/hosts && pvecm node rename n3 n5");
    host.run(advised(&advice, "pveceph mon create"));
    await_monitors(nodes, &["n1", "n2", "n4", "n5"], &[]);
}

/// Follows the advice for a node that is out of the cluster.
fn remove_afterwards(nodes: &PveLab, advice: &str, name: &str, address: &str) {
    nodes.host(1).run(advised(advice, "ceph mon remove"));
    nodes.host(1).run(&format!(
        "sed -i -e '/mon.{name}]/,+1d' -e 's/ {address}\\b//' /etc/pve/ceph.conf"
    ));
}

#[test]
#[ignore = "takes minutes"]
fn monitors_follow_advice() {
    let mut nodes = or_skip!(monitors());
    step("address", || change_address(&nodes));
    step("name", || rename(&nodes));
    step("dead node", || {
        nodes.power_off(4);
        await_monitors(&nodes, &["n1", "n2", "n5"], &["n4"]);
        let advice = nodes.pvecm(1, "delnode n4 --purge");
        remove_afterwards(&nodes, &advice, "n4", "10.77.0.4");
        await_monitors(&nodes, &["n1", "n2", "n5"], &[]);
    });
    step("left with its monitor", || {
        let advice = nodes.pvecm(3, "leave --yes 2>&1");
        assert_contains(&advice, "this node disables: pool");
        await_monitors(&nodes, &["n1", "n2", "n5"], &[]);
        remove_afterwards(&nodes, &advice, "n5", "10.77.0.3");
        await_monitors(&nodes, &["n1", "n2"], &[]);
    });
    step("left without it", || {
        let advice = said(&nodes, 2, "leave --dry-run");
        nodes.host(2).run(advised(&advice, "pveceph mon destroy"));
        let last = nodes.pvecm(2, "leave --yes 2>&1");
        assert!(!last.contains("ceph"), "{last}");
        nodes.power_off(2);
        await_monitors(&nodes, &["n1"], &[]);
    });
}
