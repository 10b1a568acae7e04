//! Direct notes find a way through the firewalls of Proxmox VE and around a failed link. Without one, the
//! ring takes over.

use std::fmt::Write as _;
use std::fs;

use anyhow::ensure;
use tests::expect::await_ok;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::corosync::{Corosync, Settings};
use tests::lab::direct::{Fault, await_reports};
use tests::lab::{Host, Lab, address, available, daemon, needs};
use tests::or_skip;

use crate::support::{NODES, has_everywhere, log, three_nodes, three_nodes_with, write};

/// Waits until a node gives this reason for confirming changes in the ring.
fn await_reason(cluster: &Cluster, id: usize, reason: Option<&str>) {
    let path = cluster
        .lab
        .host(id)
        .path("/run/pve-cluster/replication.json");
    await_ok(SYNC_DEADLINE, &format!("{reason:?} on n{id}"), || {
        let report: serde_json::Value = serde_json::from_slice(&fs::read(&path)?)?;
        let found = report["ring_only"]
            .as_str()
            .and_then(|it| it.split(';').next());
        ensure!(found == reason, "{report}");
        Ok(())
    });
}

#[test]
fn notes_pass_either_firewall_and_move_to_another_link() {
    let cluster = or_skip!(three_nodes());
    let writer = cluster.lab.host(1);
    for (closed, open) in [(5412, 5404), (5404, 5412)] {
        for host in cluster.lab.hosts() {
            host.run(&format!(
                "nft 'table inet firewall; delete table inet firewall; table inet firewall {{ chain \
                 input {{ type filter hook input priority 0; udp dport {closed} drop; }}; }}'"
            ));
        }
        await_reports(writer, &format!("udp dport {open}")).unwrap();
    }
    cluster.lab.set_cable(1, 0, false).unwrap();
    await_reports(writer, "iifname eth1").unwrap();
    write(&cluster, 1, "f", "new");
    has_everywhere(&cluster, "f", "new");
}

#[test]
fn ring_takes_over_while_a_node_gets_no_notes() {
    let cluster = or_skip!(three_nodes());
    let (writer, blocked) = (cluster.lab.host(1), cluster.lab.host(3));
    await_reports(writer, "").unwrap();
    Fault::Blocked.begin(blocked).unwrap();
    let reason = "no response on UDP port 5404 or 5412 from n3";
    await_ok(SYNC_DEADLINE, "a message about n3", || {
        write(&cluster, 1, "f", "blocked");
        ensure!(log(&cluster, 1).contains(reason));
        Ok(())
    });
    await_reason(&cluster, 1, Some(reason));
    for id in [1, 3] {
        write(&cluster, id, "f", &id.to_string());
        has_everywhere(&cluster, "f", &id.to_string());
    }
    assert!(Fault::Blocked.end(blocked).unwrap() > 0);
    await_reports(writer, "").unwrap();
    await_reason(&cluster, 1, None);
}

#[test]
fn notes_outlast_a_change_of_the_cluster_key() {
    let mut settings = Settings::new(3);
    let mut cluster = or_skip!(three_nodes_with(&settings));
    await_reports(cluster.lab.host(1), "").unwrap();
    settings.key.reverse();
    for host in cluster.lab.hosts() {
        settings.install(host).unwrap();
    }
    cluster.lab.host(2).run("corosync-cfgtool -R");
    await_reports(cluster.lab.host(1), "").unwrap();
    // It comes back with the new key alone.
    cluster.power_off(3);
    cluster.start_node(3).unwrap();
    cluster.await_in_sync().unwrap();
    await_reports(cluster.lab.host(3), "").unwrap();
}

/// Each host knows the others only by public addresses, which the router in front of it translates.
fn put_behind_nat(host: &Host) {
    let id = host.id();
    let mut script = "sed -i '/^10\\./d' /etc/hosts".to_owned();
    for (link, suffix) in [(0, ""), (1, "-1")] {
        let (public, private) = (host.address(link), format!("192.168.{link}.{id}"));
        for other in NODES {
            let known = match other == id {
                true => private.clone(),
                false => address(other, link),
            };
            write!(script, "\necho {known} n{other}{suffix} >>/etc/hosts").unwrap();
        }
        write!(
            script,
            "\nip address add {private}/32 dev lo; nft 'table ip nat{link} {{ \
             chain in {{ type filter hook prerouting priority raw; \
             ip daddr {public} ip protocol udp ip daddr set {private}; }}; \
             chain out {{ type filter hook postrouting priority raw; \
             oifname eth{link} ip saddr {private} ip saddr set {public}; }}; }}'"
        )
        .unwrap();
    }
    host.run(&format!("set -e; {script}"));
}

#[test]
fn notes_reach_nodes_behind_nat() {
    or_skip!(available(&needs::CLUSTER));
    let mut settings = Settings::new(3).with_messaging("corosync-lite:corosync");
    settings.by_name = true;
    let lab = Lab::new(3).unwrap();
    lab.hosts().iter().for_each(put_behind_nat);
    let ring = Corosync::start_cluster(&lab, &settings).unwrap();
    let cluster = Cluster::over(lab, ring, &vec![daemon::binary().unwrap(); 3]).unwrap();
    for host in cluster.lab.hosts() {
        await_reports(host, "iifname eth0").unwrap();
    }
    cluster.lab.set_cable(2, 0, false).unwrap();
    await_reports(cluster.lab.host(2), "iifname eth1").unwrap();
    await_reason(&cluster, 2, None);
}
