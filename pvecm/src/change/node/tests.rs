//! Tests of node changes in a temporary directory, with errors at each step.

use std::fs;

use super::{perform, plan};
use crate::change::node::NodeChange;
use crate::change::tests::fake::{Break, Fake, Point};
use crate::cli::{Command, Node, NodeAction};
use crate::cluster::conf::ClusterConf;
use crate::error::{CommandResult, code};
use crate::host::clusterconf;
use crate::host::keys::ssh;
use crate::host::test_node::{Tree, tree};
use crate::test_support::{AssertResult as _, AssertText as _, assert_error, command, ip};

const CONF: &str = "totem {\n  cluster_name: lab\n  config_version: 4\n  secauth: on\n}\nnodelist {\n  \
                    node {\n    name: n1\n    nodeid: 1\n    ring0_addr: 10.0.0.1\n  }\n  node {\n    \
                    name: n2\n    nodeid: 2\n    ring0_addr: 10.0.0.2\n  }\n}\n";

const MOVE: &str = "set-address n1 10.0.0.9";
const RENAME: &str = "rename n1 m1";

/// Machine `name`, known to the cluster as n1 at 10.0.0.1. Only the points that change it count.
fn machine(name: &str, resolved: &str) -> Fake {
    let mut fake = Fake::new();
    fake.counted = &[Point::BeforeService, Point::Files, Point::Version];
    fake.forbidden = &[
        "prepare",
        "in_local_mode",
        "kill",
        "give_votes",
        "grant_votes_later",
    ];
    for (path, text) in [
        ("corosync.conf", CONF),
        ("storage.cfg", "nfs: x\n\tserver 10.0.0.1\n\tnodes n1,n2\n"),
        ("nodes/n1/qemu-server/100.conf", "name: a\n"),
        ("nodes/n1/lxc/101.conf", "hostname: b\n"),
        ("nodes/n1/host.fw", "[OPTIONS]\n"),
        ("nodes/n1/pve-ssl.pem", "old\n"),
    ] {
        fake.host.write(&format!("etc/pve/{path}"), text);
    }
    fake.mount();
    fake.ring.joined.borrow_mut().extend([1, 2]);
    fake.host.name = name.parse().unwrap();
    fake.network.name = (name.to_owned(), resolved.parse().unwrap());
    fake
}

/// The steps since the last call; the reloads of all API services are one.
fn done(fake: &Fake) -> Vec<String> {
    let step = |call: String| match call.split_once(' ') {
        Some(("restart", _)) => "restart".to_owned(),
        Some(("try-reload-or-restart", _)) => "reload".to_owned(),
        _ => call,
    };
    let mut steps: Vec<String> = fake.calls.take().into_iter().map(step).collect();
    steps.dedup_by(|next, last| next == last && next == "reload");
    steps
}

fn conf(fake: &Fake) -> ClusterConf {
    clusterconf::read(&fake.host).unwrap()
}

/// The files in the directories of the nodes.
fn files(fake: &Fake) -> Tree {
    let mut files = tree(&fake.host.paths.pve("nodes"));
    files.retain(|_, (mode, _)| *mode & libc::S_IFMT == libc::S_IFREG);
    files
}

/// Parses the words after `pvecm node`.
fn parse(action: &str) -> NodeChange {
    match command(&format!("node {action}")) {
        Command::Node(Node {
            action: NodeAction::Change(change),
            ..
        }) => change,
        other => panic!("{other:?}"),
    }
}

fn run(fake: &Fake, action: &str) -> CommandResult {
    perform(&fake.host, &parse(action), fake)
}

fn dry_run(fake: &Fake, action: &str) -> String {
    plan(&fake.host, &parse(action), fake).unwrap().join("\n")
}

/// Checks that an action is refused with these words before it has changed anything.
#[track_caller]
fn assert_refused(fake: &Fake, action: &str, words: &str) {
    let failure = run(fake, action).unwrap_err();
    assert_error(&failure, code::REFUSED, words);
    assert_eq!(done(fake), [""; 0]);
}

/// Checks that the guests of n1 are now those of m1.
fn assert_guests_moved(fake: &Fake) {
    let read = |file| fake.host.read(&format!("etc/pve/nodes/m1/{file}"));
    assert_eq!(read("qemu-server/100.conf"), "name: a\n");
    assert_eq!(read("lxc/101.conf"), "hostname: b\n");
    assert!(!fake.host.paths.node("n1", "").exists());
}

#[test]
fn set_address_moves_only_link() {
    let fake = machine("n1", "10.0.0.9");
    let before = files(&fake);
    dry_run(&fake, MOVE).assert_contains("move link 0 to '10.0.0.9' in 4 steps: versions 5 to 8");
    assert!(done(&fake).is_empty() && files(&fake) == before);

    run(&fake, MOVE).unwrap();

    let steps = done(&fake);
    let versions = ["version 5", "version 6", "version 7", "version 8"];
    assert_eq!(steps[..4], versions);
    assert_eq!(steps[4..], ["restart", "files", "reload"]);
    assert_eq!(conf(&fake).node("n1").unwrap().addresses[&0], "10.0.0.9");
    fake.assert_said("  storage.cfg:2: server 10.0.0.1\non the other nodes");

    // Run again: completed steps are kept, the others are checked.
    run(&fake, MOVE).unwrap();
    assert_eq!(done(&fake), ["files", "reload"]);
}

#[test]
fn failed_set_address_continues_or_rolls_back() {
    for fails_at in 0..6 {
        let fake = machine("n1", "10.0.0.9");
        fake.break_at(Break::Fails(fails_at));
        let failure = run(&fake, MOVE).unwrap_err();
        assert_eq!(failure.code(), code::FAILED);
        let at = conf(&fake).node("n1").unwrap().addresses[&0].clone();
        let expected = if fails_at < 4 { "10.0.0.1" } else { "10.0.0.9" };
        assert_eq!(at, expected, "{fails_at}");
        assert_eq!(conf(&fake).links(), [0]);
        fake.break_at(Break::Never);
        run(&fake, MOVE).unwrap();
        assert_eq!(conf(&fake).node("n1").unwrap().addresses[&0], "10.0.0.9");
        assert!(done(&fake).ends_with(&["files", "reload"].map(str::to_owned)));
    }
}

#[test]
fn set_address_detects_unmoved_ring() {
    // The machine was rebooted with the new line in /etc/hosts, so the file system announces the
    // new address already.
    let fake = machine("n1", "10.0.0.9");
    fake.write_members();
    let words = "link 0 is at '10.0.0.1'; name the old address";
    assert_refused(&fake, MOVE, words);
    assert_eq!(fake.said(), "");
    let action = format!("{MOVE} --from 10.0.0.1");
    run(&fake, &action).unwrap();
    assert_eq!(conf(&fake).node("n1").unwrap().addresses[&0], "10.0.0.9");
    assert_eq!(done(&fake).last().unwrap(), "reload");
    run(&fake, &action).unwrap();

    // The name resolves to the new address, but the ring resolved it earlier.
    let fake = machine("n1", "10.0.0.9");
    let text = CONF.replace("10.0.0.1\n", "n1\n");
    fs::write(fake.host.paths.cluster_conf(), text).unwrap();
    fake.ring.addresses.borrow_mut().insert(0, ip("10.0.0.1"));
    run(&fake, MOVE).unwrap();
    assert_eq!(conf(&fake).node("n1").unwrap().addresses[&0], "10.0.0.9");
    assert_eq!(fake.ring.addresses.borrow()[&0], fake.network.name.1);
}

#[test]
fn set_address_checks_like_link_set_address() {
    let fake = machine("n1", "10.0.0.9");
    let own_two =
        |at: &str| CONF.replace("10.0.0.1\n", &format!("10.0.0.1\n    ring1_addr: {at}\n"));
    let both_two =
        own_two("10.0.0.9").replace("10.0.0.2\n", "10.0.0.2\n    ring1_addr: 10.0.1.2\n");
    let ipv6 = CONF.replace("totem {\n", "totem {\n  ip_version: ipv6\n");
    for (text, words) in [
        (own_two("10.0.1.1"), "has errors"),
        (both_two, "used already on link 1 by node 'n1'"),
        (ipv6, "does not resolve"),
    ] {
        fake.host.write("etc/pve/corosync.conf", text);
        assert_refused(&fake, MOVE, words);
    }
}

#[test]
fn set_address_checks_before_changing() {
    let fake = machine("n1", "10.0.0.1");
    fs::write(fake.host.paths.at("etc/hosts"), "10.0.0.1 n1\n").unwrap();
    let hosts = "change line 1 of /etc/hosts from '10.0.0.1 n1' to '10.0.0.9 n1'";
    for (node, new, words) in [
        ("n2", "10.0.0.9", "run the command on 'n2'"),
        ("n1", "10.0.0.2", "used already on link 0 by node 'n2'"),
        ("n1", "10.0.0.7", "is not an address of this node"),
        ("n1", "10.0.0.9", hosts),
    ] {
        assert_refused(&fake, &format!("set-address {node} {new}"), words);
    }
}

#[test]
fn rename_changes_configuration_and_moves_files() {
    let fake = machine("m1", "10.0.0.1");
    let before = files(&fake);
    dry_run(&fake, RENAME).assert_contains("write version 5");
    assert_eq!(files(&fake), before);
    run(&fake, RENAME).unwrap();
    let steps = ["restart", "files", "version 5", "restart", "reload"];
    assert_eq!(done(&fake), steps);
    let node = conf(&fake).node("m1").unwrap();
    assert_eq!(node.id, Some(1));
    assert_eq!(node.addresses[&0], "10.0.0.1");
    assert_guests_moved(&fake);
    assert_eq!(fake.host.read("etc/pve/nodes/m1/host.fw"), "[OPTIONS]\n");
    assert_eq!(fake.host.read("etc/pve/nodes/m1/pve-ssl.pem"), "new\n");
    let storage = fake.host.read("etc/pve/storage.cfg");
    assert_eq!(storage, "nfs: x\n\tserver 10.0.0.1\n\tnodes m1,n2\n");
    run(&fake, RENAME).unwrap();
    assert_eq!(done(&fake), ["files", "restart", "reload"]);
}

#[test]
fn failed_rename_moves_files_back() {
    for fails_at in 0..4 {
        let fake = machine("m1", "10.0.0.1");
        let before = files(&fake);
        fake.break_at(Break::Fails(fails_at));
        run(&fake, RENAME).unwrap_err();
        if fails_at < 2 {
            assert_eq!(files(&fake), before, "{fails_at}");
            assert!(conf(&fake).node("n1").is_some());
        } else {
            assert!(conf(&fake).node("m1").is_some());
        }
        fake.break_at(Break::Never);
        run(&fake, RENAME).unwrap();
        assert_guests_moved(&fake);
    }
}

#[test]
fn other_name_of_node_is_no_removed_node() {
    for at in [Break::Never, Break::Fails(1)] {
        let fake = machine("m1", "10.0.0.1");
        let key = ssh::keys::tests::line("ssh-rsa", 1, "root@n1") + "\n";
        for file in [
            "root/.ssh/id_rsa.pub",
            "etc/pve/priv/authorized_keys",
            "etc/pve/nodes/n1/ssh_root_keys",
            "etc/pve/nodes/m1/ssh_root_keys",
        ] {
            fake.host.write(file, &key);
        }
        fake.break_at(at);
        drop(run(&fake, RENAME));
        fake.said().assert_lacks("removed node");
        assert_eq!(ssh::removed::exposure(&fake.host, None).unwrap(), None);
        assert_eq!(fake.host.read("etc/pve/priv/authorized_keys"), key);
    }
}

#[test]
fn failed_rename_removes_second_ha_status() {
    let fake = machine("m1", "10.0.0.1");
    fake.host.write("etc/pve/nodes/n1/lrm_status", "old");
    let before = files(&fake);
    fake.host.write("etc/pve/nodes/m1/lrm_status", "new");
    fake.break_at(Break::Fails(1));
    let failure = run(&fake, RENAME).unwrap_err();
    assert!(failure.text().contains("were restored"), "{failure}");
    assert_eq!(files(&fake), before);
}

#[test]
fn failed_rename_restores_backup_schedule() {
    let fake = machine("m1", "10.0.0.1");
    let schedule = fake.host.paths.at("etc/cron.d/vzdump");
    fake.break_at(Break::Signal(1));
    run(&fake, RENAME).assert_fails("were restored");
    assert_eq!(done(&fake), ["restart", "files"]);
    assert!(!schedule.is_symlink());

    fake.break_at(Break::Never);
    run(&fake, RENAME).unwrap();
    assert!(schedule.is_symlink() && !fake.recover());
}

#[test]
fn failed_rename_undoes_earlier_run() {
    let fake = machine("m1", "10.0.0.1");
    let before = files(&fake);
    // Killed after the first guest.
    let paths = &fake.host.paths;
    fs::create_dir_all(paths.node("m1", "qemu-server")).unwrap();
    let guest = "qemu-server/100.conf";
    fs::rename(paths.node("n1", guest), paths.node("m1", guest)).unwrap();
    fake.break_at(Break::Fails(1));
    run(&fake, RENAME).assert_fails("were restored");
    assert_eq!(files(&fake), before);

    // A file that cannot be moved back is reported.
    fake.host.write("etc/pve/nodes/m1/lxc/101.conf", "another");
    fake.break_at(Break::Fails(0));
    let failure = run(&fake, RENAME).unwrap_err();
    failure.assert_contains("m1/lxc/101.conf' is still there");
    failure.assert_lacks("were restored");
}

/// A database from other hardware, or a host name that changed before there was a cluster.
#[test]
fn rename_without_cluster_moves_guests() {
    let fake = machine("m1", "127.0.1.1");
    let paths = &fake.host.paths;
    fs::remove_file(paths.cluster_conf()).unwrap();
    fs::write(paths.pve(".members"), r#"{"nodename":"m1","version":0}"#).unwrap();
    let before = files(&fake);
    dry_run(&fake, RENAME).assert_lacks("restart");
    dry_run(&fake, RENAME).assert_lacks("version");
    fake.break_at(Break::Fails(0));
    run(&fake, RENAME).unwrap_err();
    assert_eq!(files(&fake), before);
    fake.break_at(Break::Never);
    done(&fake);
    run(&fake, RENAME).unwrap();
    assert_eq!(done(&fake), ["files", "reload"]);
    assert_guests_moved(&fake);
    assert_refused(&fake, RENAME, "no files of a node 'n1'");
}

#[test]
fn rename_overwrites_no_new_files() {
    let fake = machine("m1", "10.0.0.1");
    let before = files(&fake);
    let other = CONF.replace("config_version: 4", "config_version: 5");
    fake.concurrent_conf.replace(Some(other));
    run(&fake, RENAME).assert_fails("modified concurrently");
    assert_eq!((conf(&fake).version(), files(&fake)), (5, before));
}

#[test]
fn signal_stops_set_address_and_rename() {
    for (action, name, at, steps) in [(RENAME, "m1", "10.0.0.1", 5), (MOVE, "n1", "10.0.0.9", 6)] {
        for end in 0..steps {
            let fake = machine(name, at);
            let before = files(&fake);
            match end {
                0 => fake.interrupted.set(true),
                _ => fake.break_at(Break::Signal(end - 1)),
            }
            let Err(failure) = run(&fake, action) else {
                panic!("{action:?} {end}")
            };
            assert_eq!(failure.code(), code::FAILED, "{action:?} {end}");
            failure.assert_contains("interrupted");
            if conf(&fake).node("n1").is_some() {
                assert_eq!(files(&fake), before, "{action:?} {end}");
            }
            fake.break_at(Break::Never);
            run(&fake, action).unwrap();
        }
    }
}

#[test]
fn failure_after_change_is_no_refusal() {
    for (action, name, at, steps) in [
        (RENAME, "m1", "10.0.0.1", 0..4),
        (MOVE, "n1", "10.0.0.9", 4..6),
    ] {
        for number in steps {
            let fake = machine(name, at);
            fake.break_at(Break::Refuses(number));
            let failure = run(&fake, action).unwrap_err();
            assert_eq!(failure.code(), code::FAILED, "{action:?} {number}");
            failure.assert_contains("run the command again");
        }
    }
}

#[test]
fn rename_refuses_used_names_and_ha_guests() {
    let fake = machine("m1", "10.0.0.1");
    let refused = |words| assert_refused(&fake, RENAME, words);
    let write = |path: &str, text: &str| fake.host.write(&format!("etc/pve/{path}"), text);
    for own in ["n1\n", "N1.lan\n"] {
        write("corosync.conf", &CONF.replace("10.0.0.1\n", own));
        refused("pvecm link set-address 0 n1 ADDRESS");
    }
    write("corosync.conf", CONF);
    let guests =
        r#"{"version":1,"ids":{"100":{"node":"n1","type":"qemu"},"7":{"node":"n2","type":"lxc"}}}"#;
    write(".vmlist", guests);
    write("ha/resources.cfg", "ct: 7\n\tstate started\n\nvm: 100\n");
    refused("on another one: vm:100; take");
    write("ha/resources.cfg", "ct: 7\n\tstate started\n");
    run(&fake, RENAME).unwrap();
}

#[test]
fn dependents_are_named_before_host_is_changed() {
    let fake = machine("n1", "10.0.0.1");
    fake.host
        .write("etc/pve/ceph.conf", "mon_host = 10.0.0.1\n[mon.n1]\n");
    assert_refused(&fake, MOVE, "does not resolve");
    fake.assert_said("ceph.conf:1: mon_host = 10.0.0.1");
    assert_refused(&fake, RENAME, "hostnamectl set-hostname m1");
    fake.assert_said("ceph.conf:2: [mon.n1]");
    assert_refused(&fake, "rename n1 n2", "has a node 'n2' already");
    fake.host.write("var/lib/ceph/mon/ceph-n1/keyring", "");
    assert_refused(&fake, RENAME, "Ceph knows the daemons");
}

#[test]
fn rename_checks_before_changing() {
    let fake = machine("n1", "10.0.0.1");
    assert_refused(&fake, RENAME, "hostnamectl set-hostname m1");
    let same = run(&fake, "rename n1 n1").unwrap_err();
    assert!(same.to_string().contains("are the same") && done(&fake).is_empty());
    let mut fake = machine("n2", "10.0.0.1");
    assert_refused(&fake, "rename n1 n2", "has a node 'n2' already");
    fake.host.name = "m1".parse().unwrap();
    fake.ring.id = 2;
    assert_refused(&fake, RENAME, "is another one");
    assert_refused(&fake, "rename n7 m1", "n7 is not a known host");
}

#[test]
fn services_of_proxmox_ve_follow_a_rename() {
    let fake = machine("m1", "10.0.0.1");
    fake.install_proxmox_ve();
    run(&fake, RENAME).unwrap();

    let calls = fake.calls.take();
    assert_eq!(calls[0], "stop pve-ha-lrm pve-ha-crm");
    assert_eq!(calls[calls.len() - 1], "start pve-ha-lrm pve-ha-crm");
    for unit in [
        "pve-firewall",
        "pve-notify-worker",
        "pvestatd",
        "pvescheduler",
        "spiceproxy",
        "pvecm-rs-catch-up",
    ] {
        let reload = format!("try-reload-or-restart --no-block {unit}.service");
        assert!(calls.contains(&reload), "{unit}: {calls:?}");
    }
}

#[test]
fn failed_rename_does_not_start_ha_under_an_unknown_name() {
    let fake = machine("m1", "10.0.0.1");
    fake.install_proxmox_ve();
    fake.break_at(Break::Fails(2));
    run(&fake, RENAME).unwrap_err();
    assert_eq!(
        done(&fake),
        ["stop pve-ha-lrm pve-ha-crm", "restart", "files"]
    );
    fake.assert_said("HA services of this node stay stopped");
}

#[test]
fn rename_is_refused_where_proxmox_ve_cannot_follow() {
    for (file, text, words) in [
        (
            "etc/pve/replication.cfg",
            "local: 200-0\n\ttarget n1\n",
            "replication jobs",
        ),
        ("etc/pve/sdn/zones.cfg", "simple: a\n\tnodes n2,n1\n", "SDN"),
        ("etc/pve/sdn/fabrics.cfg", "ospf_node: core_n1\n", "SDN"),
        ("etc/pve/sdn/later.cfg", "later: a\n\tnode n1\n", "SDN"),
        ("var/lib/ceph/osd/ceph-0/whoami", "0", "Ceph"),
        ("var/lib/ceph/radosgw/ceph-rgw.n1/keyring", "", "Ceph"),
        (
            "etc/pve/nodes/n1/host.fw",
            "[OPTIONS]\nnftables: 1\n",
            "nftables",
        ),
        (
            "etc/pve/nodes/n1/qemu-server/100.conf",
            "lock: backup\n",
            "old name: 100;",
        ),
    ] {
        let fake = machine("m1", "10.0.0.1");
        fake.host.write(
            "etc/pve/.vmlist",
            r#"{"ids":{"100":{"node":"n1","type":"qemu"}}}"#,
        );
        fake.host.write(file, text);
        assert_refused(&fake, RENAME, words);
    }
}
