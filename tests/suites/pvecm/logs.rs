//! What reaches the logs, and with which priority.

use tests::expect::assert_contains;
use tests::lab::corosync::Messaging::{Corosync, Lite};
use tests::lab::services::LOGS;
use tests::or_skip;

use crate::support::{await_text, cluster, fresh};

/// Runs `pvecm` with the signs by which systemd says that standard error, here a file, leads to the journal.
const UNDER_JOURNAL: &str =
    "mkdir -p /run/systemd/journal && touch /run/systemd/journal/socket /run/stream
JOURNAL_STREAM=$(stat -c %d:%i /run/stream) exec pvecm \"$@\" 2>>/run/stream
";

#[test]
fn journal_gets_priorities_of_service() {
    let nodes = or_skip!(fresh(&[Lite]));
    let host = nodes.host(1);
    std::fs::write(host.path("/run/pvecm"), UNDER_JOURNAL).unwrap();
    nodes.pvecm(1, "updatecerts");
    let unit = "[Service]\nExecStart=/bin/sh /run/pvecm serve\n";
    nodes.install_unit(1, "page", unit).unwrap();
    host.run("systemctl start page");
    await_text(&nodes, &[1], "/run/stream", "<6>listening on");
    host.run("curl -sk -d username=root@pam -d password=mistyped https://127.0.0.1:8006/api2/json/access/ticket");
    let log = host.run("! sh /run/pvecm serve && cat /run/stream");
    assert_contains(&log, "\n<4>authentication failure");
    assert_contains(&log, "\n<3>cannot listen on");
}

#[test]
fn healthy_boot_leaves_no_warning() {
    let mut nodes = or_skip!(cluster(&[Lite; 2], 1));
    nodes.host(2).run(&format!(
        "systemctl stop corosync pve-cluster && rm {LOGS}/*.log"
    ));
    nodes.power_off(2);
    nodes.boot(2).unwrap();
    nodes.await_online(&[1, 2]).unwrap();
    let log = nodes.host(2).run(&format!("cat {LOGS}/*.log"));
    // Others depend on this machine's load and limits.
    for usual in ["retrying until it responds", "1 of 2 votes"] {
        let line = log.lines().find(|line| line.contains(usual));
        assert!(
            line.is_some_and(|line| !line.to_lowercase().contains("warn")),
            "{usual}: {log}"
        );
    }
}

#[test]
fn cluster_log_has_nodes_and_quorum() {
    const LOG: &str = "/etc/pve/.clusterlog";
    let nodes = or_skip!(cluster(&[Corosync, Lite, Lite], 1));
    nodes.host(3).run("systemctl stop corosync pve-cluster");
    nodes.await_online(&[1, 2]).unwrap();
    nodes.pvecm(2, "delnode n3");
    for event in [
        "added n2 to",
        "added n3 to",
        "n3 came online",
        "n3 went offline",
        "removed n3 from",
    ] {
        await_text(&nodes, &[1, 2], LOG, event);
    }
    nodes.host(2).run("systemctl stop corosync");
    await_text(&nodes, &[1], LOG, "node lost quorum: no connection to n2");
    nodes.host(2).run("systemctl start corosync");
    await_text(&nodes, &[1, 2], LOG, "node has quorum again");
    let log = nodes.host(2).run(&format!("cat {LOG}"));
    let counts = ["added n3", "removed"].map(|event| log.matches(event).count());
    assert_eq!(counts, [1, 1], "{log}");
}
