//! Follows the advice of `doctor`: causes a fault on a node, runs the commands named in the
//! finding, and checks that the node is healthy again. Faults that only concern files are tested in
//! the crate `pvecm`.

use std::fs;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use tests::expect::{assert_contains, await_ok, await_true};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::{Corosync, Lite};
use tests::lab::services::PveLab;
use tests::or_skip;

use crate::support::{cluster, step};

/// The programs that remedies name as commands in quotes.
const PROGRAMS: [&str; 9] = [
    "chmod",
    "corosync-cfgtool",
    "cp",
    "mkdir",
    "mv",
    "pvecm",
    "rm",
    "systemctl",
    "umount",
];

/// Faults: a script that causes each one, and part of the expected finding.
const FAULTS: [(&str, &str); 11] = [
    (
        "kill -STOP $(cat /run/corosync.pid)",
        "it is running, but hangs",
    ),
    (
        "kill -STOP $(cat /run/pve-cluster.pid)",
        "mount /etc/pve: the mount does not answer",
    ),
    (
        "kill -9 $(cat /run/pve-cluster.pid)",
        "mount /etc/pve: the mount is stale",
    ),
    (
        "systemctl stop pve-cluster",
        "mount /etc/pve: the cluster file system is not mounted",
    ),
    (
        "systemctl stop pve-cluster; mkdir -p /etc/pve/old/x",
        "mount /etc/pve: the cluster file system is not mounted, and its mountpoint has 1 entries",
    ),
    ("systemctl stop corosync", "no daemon offers the service"),
    (
        "rm /etc/corosync/corosync.conf",
        "configuration /etc/corosync/corosync.conf: not found",
    ),
    (
        "sed -i 's/config_version: .*/config_version: 1/' /etc/corosync/corosync.conf",
        "configuration /etc/corosync/corosync.conf: version 1 is older",
    ),
    (
        "rm /var/lib/pve-cluster/config.db",
        "database /var/lib/pve-cluster/config.db: not found",
    ),
    (
        "systemctl stop pve-cluster; head -c 8192 /dev/urandom > /var/lib/pve-cluster/config.db",
        "database /var/lib/pve-cluster/config.db",
    ),
    (
        "sed -i 's/^10.77.0.1 /10.78.0.1 /' /etc/hosts",
        "name n1: the name resolves to 10.78.0.1, but the other nodes know 10.77.0.1",
    ),
];

/// The failures and warnings of `doctor`, each with its remedy.
pub(crate) fn findings(nodes: &PveLab, id: usize) -> anyhow::Result<Vec<(String, String)>> {
    let output = nodes.try_pvecm(id, "doctor --output-format json")?;
    let report: Value = serde_json::from_str(&output.stdout)?;
    let findings = report["findings"].as_array().into_iter().flatten();
    let bad = findings.filter(|it| it["level"] == "fail" || it["level"] == "warn");
    let text = |it: &Value, key: &str| it[key].as_str().unwrap_or_default().to_owned();
    let shown = bad.map(|it| {
        let shown = format!(
            "{} {} {}: {}",
            text(it, "level"),
            text(it, "check"),
            text(it, "subject"),
            text(it, "what")
        );
        (shown, text(it, "remedy"))
    });
    Ok(shown.collect())
}

/// Waits for a finding and returns its remedy.
pub(crate) fn remedy(nodes: &PveLab, id: usize, words: &str) -> String {
    await_ok(SYNC_DEADLINE, &format!("n{id}: {words}"), || {
        let bad = findings(nodes, id)?;
        let fits = bad.iter().find(|(shown, _)| shown.contains(words));
        Ok(fits.with_context(|| format!("{bad:#?}"))?.1.clone())
    })
}

/// Runs the commands of a remedy in order.
pub(crate) fn follow(nodes: &PveLab, id: usize, remedy: &str) {
    let quoted = remedy.split('\'').skip(1).step_by(2);
    let commands =
        quoted.filter(|text| PROGRAMS.contains(&text.split(' ').next().unwrap_or_default()));
    let commands: Vec<&str> = commands.collect();
    assert!(!commands.is_empty(), "{remedy}");
    for command in commands {
        // The confirmation prompt cannot be answered here.
        let command = command
            .replace("pvecm leave", "pvecm leave --yes")
            .replace("--force-local", "--force-local --yes");
        nodes.host(id).run(&command);
    }
}

pub(crate) fn await_well(nodes: &PveLab, id: usize) {
    await_gone(nodes, id, "fail ");
}

/// Waits until no finding contains these words.
fn await_gone(nodes: &PveLab, id: usize, words: &str) {
    await_ok(SYNC_DEADLINE, &format!("n{id} without '{words}'"), || {
        let mut bad = findings(nodes, id)?;
        bad.retain(|(shown, _)| shown.contains(words));
        ensure!(bad.is_empty(), "{bad:#?}");
        Ok(())
    });
}

/// Writes the cluster's configuration again with another version.
fn set_version(nodes: &PveLab, version: u32) {
    let script = format!(
        "cd /etc/pve && sed 's/config_version: .*/config_version: {version}/' corosync.conf > new && \
         mv new corosync.conf"
    );
    nodes.host(1).run(&script);
}

/// Someone edits the file of one host instead of that of the cluster.
fn host_configuration_is_edited(nodes: &PveLab) {
    let note = "echo '# mine' >> /etc/corosync/corosync.conf";
    nodes.host(1).run(note);
    let advice = remedy(nodes, 1, "its text is not that of");
    assert!(advice.starts_with("raise config_version"), "{advice}");
    set_version(nodes, 49);
    await_well(nodes, 1);

    let edit = "systemctl stop pve-cluster; \
                sed -i 's/config_version: .*/config_version: 50/' /etc/corosync/corosync.conf";
    nodes.host(1).run(edit);
    for words in [
        "version 50 is on disk, corosync runs",
        "mount /etc/pve: the cluster file system is not mounted",
    ] {
        follow(nodes, 1, &remedy(nodes, 1, words));
    }
    let remedy = remedy(nodes, 1, "version 50 is newer than the cluster's");
    assert_contains(&remedy, "raise its config_version above 50");
    set_version(nodes, 51);
    await_well(nodes, 1);
}

fn key_is_lost(nodes: &PveLab) {
    const KEY: &str = "/etc/corosync/authkey";
    let host = nodes.host(3);
    fs::remove_file(host.path(KEY)).unwrap();
    let remedy = remedy(nodes, 3, "key /etc/corosync/authkey: not found");
    assert!(remedy.starts_with("copy it from another node"), "{remedy}");
    fs::write(host.path(KEY), fs::read(nodes.host(1).path(KEY)).unwrap()).unwrap();
    follow(nodes, 3, &remedy);
    nodes.await_online(&[1, 2, 3]).unwrap();
    await_well(nodes, 3);
}

/// A node that has another address on its only link is isolated.
fn address_is_lost(nodes: &PveLab) {
    let host = nodes.host(3);
    host.run(
        "echo 1 > /proc/sys/net/ipv4/conf/eth0/promote_secondaries && \
         ip address add 10.77.0.33/24 dev eth0 && ip address del 10.77.0.3/24 dev eth0 && \
         sed -i 's/^10.77.0.3 /10.77.0.33 /' /etc/hosts",
    );
    nodes.await_online(&[1, 2]).unwrap();
    let advice = remedy(nodes, 3, "this node's address 10.77.0.3 on link 0");
    let (on_member, here) = advice.split_once("if this node is isolated").unwrap();
    follow(nodes, 1, on_member);
    let conf = fs::read(nodes.path(1, "corosync.conf")).unwrap();
    fs::write(host.path("/etc/corosync/corosync.conf"), conf).unwrap();
    follow(nodes, 3, here);
    follow(
        nodes,
        3,
        &remedy(nodes, 3, "but the other nodes know 10.77.0.3"),
    );
    await_well(nodes, 3);
    nodes.await_online(&[1, 2, 3]).unwrap();
}

/// A single link is reported until there is a second one.
fn link_is_alone(nodes: &PveLab) {
    const WORDS: &str = "only one network link";
    let advice = remedy(nodes, 1, WORDS);
    assert!(advice.starts_with("'pvecm link add' "), "{advice}");
    let add = "link add 1 n1=10.78.0.1 n2=10.78.0.2 n3=10.78.0.3";
    nodes.pvecm(1, add);
    await_gone(nodes, 1, WORDS);
}

/// No other node has the files of a standalone node.
fn standalone_node_loses_its_disk(nodes: &PveLab) {
    let host = nodes.host(3);
    host.run(
        "systemctl stop pve-cluster && sed -i '/^www-data:/d' /etc/group && mkdir /run/disk && \
         mount -t tmpfs -o size=140m disk /run/disk && cp -a /var/lib/pve-cluster/. /run/disk && \
         mount --bind /run/disk /var/lib/pve-cluster && fallocate -l 16m /run/disk/filler",
    );
    let start = || host.sh_ok("systemctl start pve-cluster");
    let failure = format!("{:#}", start().unwrap_err());
    let group = "groupadd --system www-data";
    assert_contains(&failure, &format!("'{group}'"));
    host.run(group);
    start().unwrap();
    let advice = remedy(nodes, 3, "disk /var/lib/pve-cluster: ");
    assert!(advice.starts_with("make room"), "{advice}");
    host.run("rm /run/disk/filler");
    await_well(nodes, 3);

    fs::write(nodes.path(3, "kept"), "1").unwrap();
    host.run("rm /var/lib/pve-cluster/config.db");
    follow(nodes, 3, &remedy(nodes, 3, "config.db: not found"));
    host.run("cp /root/etc-pve/kept /etc/pve/kept");
    await_well(nodes, 3);
}

/// The advice names the ports, which are then opened.
fn firewall_is_closed(nodes: &PveLab) {
    let host = nodes.host(2);
    let closed = "nft 'add table inet closed' && \
                  nft 'add chain inet closed in { type filter hook input priority 0; }' && \
                  nft 'add rule inet closed in udp dport 5405-5412 drop'";
    host.run(closed);
    // Until the node is lost, only its link is reported.
    let advice = remedy(nodes, 1, "is not in the ring, and no link to it works");
    assert_contains(&advice, "UDP ports 5405 to 5412");
    host.run("nft flush ruleset");
    nodes.await_online(&[1, 2, 3]).unwrap();
    await_well(nodes, 1);
}

/// An interface sends packets that the rest of the network does not carry.
fn packets_are_too_large(nodes: &PveLab) {
    let host = nodes.host(1);
    host.run("ip link set eth0 mtu 9000");
    let advice = remedy(nodes, 1, "packets of 9000 bytes are lost");
    assert!(advice.ends_with("the same MTU"), "{advice}");
    host.run("ip link set eth0 mtu 1500");
    await_gone(nodes, 1, " mtu ");
}

/// A daemon without quorum provider lets every part of a split cluster act.
fn votes_are_not_counted(nodes: &PveLab) {
    let host = nodes.host(1);
    let conf = "/etc/corosync/corosync.conf";
    host.run(&format!(
        "sed -i /provider:/d {conf} && systemctl restart corosync"
    ));
    let advice = remedy(nodes, 1, "no votes are counted");
    let setting = advice.split('\'').nth(1).unwrap();
    host.run(&format!("sed -i 's/^quorum {{/&\\n  {setting}/' {conf}"));
    follow(nodes, 1, &advice);
    nodes.await_online(&[1, 2, 3]).unwrap();
    await_well(nodes, 1);
}

#[test]
fn remedies_of_doctor_work() {
    let mut nodes = or_skip!(cluster(&[Lite, Corosync, Lite], 1));
    await_well(&nodes, 1);
    for (fault, words) in FAULTS {
        step(words, || {
            nodes.host(1).run(fault);
            let remedy = remedy(&nodes, 1, words);
            // The rest is for a node that has missed a change.
            follow(
                &nodes,
                1,
                remedy.split("; if its configuration").next().unwrap(),
            );
            await_well(&nodes, 1);
            nodes.await_equal(&[1, 2, 3]).unwrap();
        });
    }
    step("a configuration that is gone", || {
        nodes.host(1).run("rm /etc/pve/corosync.conf");
        let remedy = remedy(&nodes, 1, "/etc/pve/corosync.conf: not found");
        let (_, remedy) = remedy.split_once("if not: ").unwrap();
        follow(&nodes, 1, remedy);
        await_well(&nodes, 1);
        nodes.await_online(&[1, 2, 3]).unwrap();
    });
    step("a closed firewall", || firewall_is_closed(&nodes));
    step("large packets", || packets_are_too_large(&nodes));
    step("no quorum provider", || votes_are_not_counted(&nodes));
    step("an edited copy", || host_configuration_is_edited(&nodes));
    step("a lost key", || key_is_lost(&nodes));
    step("a lost address", || address_is_lost(&nodes));
    step("one link", || link_is_alone(&nodes));
    step("another name", || {
        fs::write(nodes.path(1, "nodes/n1/qemu-server/100.conf"), "name: a\n").unwrap();
        let host = nodes.host(1);
        host.run("hostname m1; sed -i 's/\\bn1\\b/m1/g' /etc/hosts; systemctl restart pve-cluster");
        follow(&nodes, 1, &remedy(&nodes, 1, "there is no node 'm1' in it"));
        await_well(&nodes, 1);
        assert!(nodes.path(1, "nodes/m1/qemu-server/100.conf").exists());
    });
    step("a removed node", || {
        nodes.pvecm(1, "delnode n3");
        let remedy = remedy(&nodes, 3, "there is no node 'n3' in it");
        assert!(!remedy.contains("force-local"), "{remedy}");
        follow(&nodes, 3, &remedy);
        await_well(&nodes, 3);
    });
    step("a lost disk", || standalone_node_loses_its_disk(&nodes));
    step("one of two", || {
        nodes.power_off(2);
        let remedy = remedy(&nodes, 1, "quorum m1: 1 of 2 votes present");
        follow(&nodes, 1, &remedy);
        await_true(SYNC_DEADLINE, "quorum", || {
            let bad = findings(&nodes, 1).unwrap_or_default();
            !bad.is_empty()
                && !bad
                    .iter()
                    .any(|(shown, _)| shown.starts_with("fail quorum"))
        });
        fs::write(nodes.path(1, "alone"), "1").unwrap();
    });
}
