//! Tests of creating and leaving a cluster.

use super::{Break, Fake, WAYS, at_each_point, io_count};
use crate::change::create::Creation;
use crate::change::leave::{LeavePlan, Separation};
use crate::change::proxmox_ve::following_certificate;
use crate::change::step::{plan, run_on_node};
use crate::cluster::value::Fingerprint;
use crate::error::CommandResult;
use crate::test_support::{conf, text};

/// A node that is not in a cluster.
fn single() -> Fake {
    let node = Fake::new();
    node.mount();
    node.host.write("etc/pve/storage.cfg", "dir: local\n");
    node.host.write("etc/pve/nodes/n1/pve-ssl.pem", "old");
    node.host.write("root/.ssh/id_rsa", "old key");
    node.remount();
    node
}

/// A node that is in a cluster.
fn member() -> Fake {
    let node = Fake::new();
    node.mount();
    for directory in ["etc/pve", "etc/corosync"] {
        let path = format!("{directory}/corosync.conf");
        node.host.write(&path, conf(1..=2, "").text());
    }
    for id in [1, 2] {
        let guest = format!("etc/pve/nodes/n{id}/qemu-server/{id}00.conf");
        node.host.write(&guest, "cores: 1\n");
    }
    node.host.write("etc/corosync/authkey", "key");
    node.host.write("var/lib/corosync/ringid_1", "ring");
    node.ring.runs.set(true);
    node.remount();
    node
}

fn creation(node: &Fake) -> Creation<'_> {
    let (node, text) = (node.node(), text(&conf([1], "")));
    Creation { node, text }
}

fn create(node: &Fake) -> CommandResult {
    run_on_node(node.node(), "pvecm create lab", &mut creation(node))
}

fn leave(node: &Fake) -> CommandResult {
    let leave_plan = LeavePlan::new(&node.host, &|_| false)?;
    let mut separation = Separation::new(&node.host, node, leave_plan);
    run_on_node(node.node(), "pvecm leave", &mut separation)
}

#[test]
fn node_does_not_leave_with_guests_that_ha_would_start_again() {
    let node = member();
    let guests = r#"{"ids":{"100":{"node":"n1","type":"qemu"},"200":{"node":"n2","type":"qemu"}}}"#;
    node.host.write("etc/pve/.vmlist", guests);
    let refusal = |resources, is_joined| {
        node.host.write("etc/pve/ha/resources.cfg", resources);
        let refusal = LeavePlan::new(&node.host, &|_| is_joined).err();
        refusal.map(|it| it.text().contains("on another one: vm:100; take"))
    };
    assert_eq!(refusal("vm: 100\n\nvm: 200\n", true), Some(true));
    assert_eq!(refusal("vm: 200\n", true), None);
    assert_eq!(refusal("vm: 100\n", false), None);
    assert!(refusal("later: 100\n", true).is_some());
}

#[test]
fn leave_stops_ha_first_and_keeps_only_own_resources() {
    let node = member();
    node.install_proxmox_ve();
    let guests = r#"{"ids":{"100":{"node":"n1","type":"qemu"},"200":{"node":"n2","type":"qemu"}}}"#;
    let own = "vm: 100\n\tstate started\n\n";
    node.host.write("etc/pve/.vmlist", guests);
    node.host.write(
        "etc/pve/ha/resources.cfg",
        format!("{own}vm: 200\n\tstate stopped\n"),
    );
    let of_cluster = ["etc/pve/ha/manager_status", "etc/pve/replication.cfg"];
    for file in of_cluster {
        node.host.write(file, "n2");
    }
    // A holder cannot release it across a restart of the file system.
    let lock = node.host.paths.pve("priv/lock/authkey");
    std::fs::create_dir_all(&lock).unwrap();
    leave(&node).unwrap();

    assert_eq!(node.host.read("etc/pve/ha/resources.cfg"), own);
    assert!(
        of_cluster
            .iter()
            .all(|file| !node.host.paths.at(file).exists())
    );
    assert!(!lock.exists());
    let calls = node.calls.take();
    assert_eq!(calls[0], "stop pve-ha-lrm pve-ha-crm");
    assert_eq!(calls[calls.len() - 1], "start pve-ha-lrm pve-ha-crm");
}

#[test]
fn proxy_of_proxmox_ve_is_reloaded_for_a_new_certificate_only() {
    let node = single();
    node.install_proxmox_ve();
    for is_new in [true, false] {
        following_certificate(node.node(), || node.node().update_files()).unwrap();
        let reloads = node
            .calls
            .take()
            .iter()
            .any(|call| call.ends_with("pveproxy.service"));
        assert_eq!(reloads, is_new);
    }
}

#[test]
fn proxy_that_keeps_old_certificate_is_named() {
    for shown in [Some(Fingerprint::new([1; 32])), None] {
        let mut node = single();
        node.install_proxmox_ve();
        node.network.certificate = shown;
        following_certificate(node.node(), || node.node().update_files()).unwrap();
        assert_eq!(
            node.said().contains("'systemctl restart pveproxy'"),
            shown.is_some()
        );
    }
}

/// A dry run, and the same list when it is run.
#[test]
fn plan_lists_steps_and_changes_nothing() {
    let node = single();
    let before = node.state();
    let creation = creation(&node);
    let steps = plan(&creation);
    let key = node.host.paths.corosync("authkey");
    let conf = node.host.paths.cluster_conf();
    for wanted in [
        "stop pve-cluster.service, and save its database".to_owned(),
        format!("create the key '{}'", key.display()),
        format!("write '{}':\n{}", conf.display(), creation.text),
        "restart corosync.service and pve-cluster.service".to_owned(),
    ] {
        assert!(steps.contains(&wanted), "{wanted}: {steps:?}");
    }
    assert_eq!(node.state(), before);
    assert_eq!(node.points.get(), 0);
}

#[test]
fn create_and_leave_restore_node() {
    let node = single();
    create(&node).unwrap();
    let paths = &node.host.paths;
    assert!(paths.cluster_conf().exists() && paths.corosync("authkey").exists());
    assert!(node.ring.runs.get());
    leave(&node).unwrap();
    assert_eq!(node.host.mode("var/lib/pve-cluster/backup"), 0o700);
    assert!(!paths.cluster_conf().exists() && !paths.corosync("authkey").exists());
    assert!(!node.ring.runs.get());
}

#[test]
fn leave_backs_up_guests_of_others() {
    let node = member();
    leave(&node).unwrap();
    let backup = std::fs::read_dir(node.host.paths.database("backup")).unwrap();
    let mut kept = backup.map(|entry| entry.unwrap().path());
    let aside = kept.find(|path| path.to_string_lossy().contains("/node-n2-"));
    assert!(aside.unwrap().join("qemu-server/200.conf").exists());
}

#[test]
fn leave_writes_as_much_for_each_guest_of_others() {
    let written = || io_count("wchar");
    let [none, some, twice] = [0, 250, 500].map(|count| {
        let node = member();
        for id in 1000..1000 + count {
            let guest = node
                .host
                .paths
                .pve(format!("nodes/n2/qemu-server/{id}.conf"));
            std::fs::write(guest, "cores: 1\n").unwrap();
        }
        let before = written();
        leave(&node).unwrap();
        written() - before
    });
    assert!(
        twice - some < (some - none) * 3 / 2,
        "{none}, {some} and {twice} bytes"
    );
}

#[test]
fn interrupted_create_and_leave_are_rolled_back() {
    type Case = (fn() -> Fake, fn(&Fake) -> CommandResult);
    let cases: [Case; 2] = [(single, create), (member, leave)];
    for (make, command) in cases {
        for way in WAYS {
            let points = at_each_point(way, make, Fake::state, command, |node, at, old, ended| {
                match (at, ended) {
                    (Break::Killed(_), None) => {}
                    // Before the first step, there is nothing to restore.
                    (Break::Fails(0) | Break::Signal(0), Some(Err(_))) => {}
                    (Break::Fails(_) | Break::Signal(_), Some(Err(failure))) => {
                        let is_restored = failure.text().contains("restored to its previous state");
                        assert!(is_restored, "{at:?}: {failure}");
                    }
                    (_, other) => panic!("{at:?}: {other:?}"),
                }
                assert_eq!(node.state(), old, "{at:?}");
                // Nothing blocks the next attempt.
                node.break_at(Break::Never);
                command(node).unwrap();
            });
            assert!(points > 10, "{points}");
        }
    }
}
