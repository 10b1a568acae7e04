//! Units with `Requires=pve-cluster.service` run again after a command has stopped that service.

use tests::expect::{assert_contains, await_path};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::PveLab;
use tests::or_skip;

use crate::joining::{cluster_of_one, with_token};
use crate::support::{fresh, step};

/// Starts `web`, which requires the mount through `app`. `idle` requires it too, but does not run.
fn start_units(nodes: &PveLab, id: usize) {
    for (name, required) in [
        ("app", "pve-cluster"),
        ("web", "app"),
        ("idle", "pve-cluster"),
    ] {
        let unit = format!("Requires={required}.service\nExecStart=/bin/sleep 1h\n");
        nodes.install_unit(id, name, &unit).unwrap();
    }
    nodes.host(id).run("systemctl start app web");
}

#[track_caller]
fn assert_units_run_after(nodes: &PveLab, id: usize, command: &str) {
    let host = nodes.host(id);
    let said = host.run(&format!("{command} 2>&1"));
    let states = host.run("systemctl is-active app web idle || true");
    assert_eq!(states, "active\nactive\ninactive\n", "{command}: {said}");
    assert_contains(&said, "starting web.service again");
}

#[test]
fn units_run_again_after_each_command() {
    let nodes = or_skip!(fresh(&[Lite; 2]));
    start_units(&nodes, 2);
    cluster_of_one(&nodes, 1);
    for command in [
        &format!("pvecm add {}", with_token(&nodes, 1, 2)),
        "pvecm leave --yes",
        "pvecm create own",
        "pvecm renumber 10.77.0.2=10.78.0.2",
        "pmxcfs backup --full /root/host.tar && pmxcfs restore-host /root/host.tar",
    ] {
        step(command, || assert_units_run_after(&nodes, 2, command));
    }
}

#[test]
fn units_run_again_after_a_rollback() {
    let nodes = or_skip!(fresh(&[Lite]));
    let host = nodes.host(1);
    start_units(&nodes, 1);
    // The command waits for this lock to create the certificate.
    host.run("mkdir -p /etc/pve/priv/lock/updatecerts");
    let create = host
        .start("create", "/usr/bin/pvecm".as_ref(), &["create", "lab"])
        .unwrap();
    await_path(SYNC_DEADLINE, &nodes.path(1, "corosync.conf"));
    create.kill();
    assert_units_run_after(&nodes, 1, "pvecm undo --yes");

    host.run("rmdir /etc/pve/priv/lock/updatecerts");
    let broken =
        "ConditionPathExists=/etc/corosync/corosync.conf\nType=notify\nExecStart=/bin/false\n";
    nodes.install_unit(1, "corosync", broken).unwrap();
    assert_units_run_after(&nodes, 1, "! pvecm create lab");
}
