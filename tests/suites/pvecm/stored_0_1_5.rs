//! What release 0.1.5 has stored keeps its meaning. These tests use only commands, so they outlast any change of the code.

use std::fs;

use anyhow::ensure;
use tests::expect::{assert_contains, await_ok};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::{LOGS, PveLab};
use tests::lab::{available, needs};
use tests::or_skip;

use crate::support::await_text;

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../vectors/0.1.5");

/// Starts n1 with the stored tree, as a standalone node. The earlier backup is in `/root`.
fn upgraded() -> Option<PveLab> {
    let nodes = available(&needs::CLUSTER_WITH_SSH).then(|| PveLab::new(&[Lite]).unwrap())?;
    for name in ["config.db", "before.db"] {
        let copy = nodes.host(1).path("/root").join(name);
        fs::copy(format!("{SAMPLES}/{name}"), copy).unwrap();
    }
    nodes.host(1).run(
        "set -e; systemctl stop pve-cluster; cd /var/lib/pve-cluster; rm -r ./*; cp /root/config.db .
         pmxcfs -l; rm -f /etc/pve/corosync.conf /etc/corosync/corosync.conf
         pid=$(cat /run/pve-cluster.pid); kill $pid; tail --pid $pid -s 0.05 -f /dev/null
         systemctl start pve-cluster",
    );
    Some(nodes)
}

fn sh(nodes: &PveLab, script: &str) -> String {
    let script = format!("set -e; exec 2>&1; cd /etc/pve; {script}");
    nodes.host(1).run(&script)
}

#[test]
fn retired_keys_do_not_come_back() {
    let nodes = &or_skip!(upgraded());
    let keys = "priv/authkey.key priv/pve-root-ca.key pve-www.key nodes/n2/pve-ssl.key";
    let old = format!(
        "for key in {keys}; do
             if pmxcfs cat --database /root/before.db $key | cmp -s - $key; then echo $key; fi
         done
         if grep -q ' revoked$' priv/authorized_keys; then echo ssh; fi
         find priv -path 'priv/join-tokens/*' -printf 'token\\n'"
    );
    sh(nodes, "pmxcfs replace --yes /root/before.db");
    assert_eq!(sh(nodes, "cat mark"), "before\n");
    assert_eq!(sh(nodes, &old), "");

    sh(
        nodes,
        "pmxcfs replace --yes --with-retired-keys /root/before.db",
    );
    assert_eq!(
        sh(nodes, &old).replace('\n', " "),
        format!("{keys} ssh token ")
    );
}

#[test]
fn stopped_rollout_goes_on_only_with_other_files() {
    let nodes = &or_skip!(upgraded());
    let report = nodes.try_pvecm(1, "doctor").unwrap().stdout;
    assert_contains(&report, "the rollout of web has stopped on n2");
    assert_contains(&report, "--before 122");

    // The failure of a node that has left stops nothing. In local mode, the tree keeps n2 in its corosync.conf.
    nodes.host(1).run(
        "set -e; systemctl stop pve-cluster; cd /var/lib/pve-cluster; rm -r ./*; cp /root/config.db .; pmxcfs -l",
    );
    // The check accepts anything here, so only the record keeps the files from the service.
    for (name, unit) in [
        (
            "web",
            "ExecStart=/bin/sleep infinity\nExecReload=/bin/cp /etc/pve/web/conf /run/loaded",
        ),
        ("pmxcfs-check@web", "ExecStart=/bin/true"),
        ("pmxcfs-probe@web", "ExecStart=/bin/true"),
        (
            "pmxcfs-watch@web",
            "ExecStart=/usr/bin/pmxcfs rollout --stay-up 0 web",
        ),
    ] {
        nodes
            .install_unit(1, name, &format!("[Service]\n{unit}\n"))
            .unwrap();
    }
    sh(nodes, "systemctl start web pmxcfs-watch@web");
    let log = format!("{LOGS}/pmxcfs-watch@web.log");
    await_text(nodes, &[1], &log, "has stopped on n2");
    assert!(!nodes.host(1).path("/run/loaded").exists());

    sh(nodes, "echo good >web/conf");
    await_text(nodes, &[1], "/run/loaded", "good");
    await_ok(SYNC_DEADLINE, "the end of the record", || {
        ensure!(!nodes.path(1, "priv/pmxcfs-rollouts/web").exists());
        Ok(())
    });
}

#[test]
fn job_runs_only_after_its_period() {
    let nodes = &or_skip!(upgraded());
    let has_run = |period: &str| {
        let job = format!("pmxcfs lock --once-per {period} nightly -- touch /run/ran");
        sh(nodes, &job);
        nodes.host(1).path("/run/ran").exists()
    };
    assert!(!has_run("20000d"));
    assert!(has_run("1s"));
}

#[test]
fn last_access_rules_apply_without_their_file() {
    let nodes = &or_skip!(upgraded());
    let modes = sh(nodes, "stat -c '%G %a' secrets secrets/key");
    assert_eq!(modes, "root 700\nroot 600\n");
}
