//! The shares and the full backup that release 0.1.6 has stored keep their meaning. These tests use only commands, so
//! they outlast any change of the code. `tests/vectors/0.1.6/README.md` tells the story of the samples.

use std::fs;

use anyhow::ensure;
use serde_json::Value;
use tests::expect::{assert_contains, await_ok};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::{LOGS, PveLab};
use tests::lab::{available, needs};
use tests::or_skip;

use crate::support::await_text;

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../vectors/0.1.6");
/// Each share, with the unit that reads it.
const SHARES: [(&str, Option<&str>); 3] = [
    ("web", Some("web")),
    ("mail", Some("relay")),
    ("jobs", None),
];

/// Installs the services, which note what they have read, and our units: test hosts know no templates.
fn install_units(nodes: &PveLab, id: usize) {
    let install = |name: &str, text: &str| nodes.install_unit(id, name, text).unwrap();
    for (name, unit) in SHARES {
        let watch = include_str!("../../../systemd/pmxcfs-watch@.service");
        let watch = watch.replace("-- %i", "--stay-up 0 %i").replace("%i", name);
        install(&format!("pmxcfs-watch@{name}"), &watch);
        for instance in [name].into_iter().chain(unit) {
            for hook in ["check", "probe"] {
                let text = "Type=oneshot\nExecStart=/bin/true\n";
                install(&format!("pmxcfs-{hook}@{instance}"), text);
            }
        }
        if let Some(unit) = unit {
            let read = format!("/bin/cp /etc/{name}/cluster/conf /run/{unit}");
            let text = format!(
                "ExecStartPre=-{read}.started\nExecStart=/bin/sleep infinity\nExecReload={read}.reloaded\n"
            );
            install(unit, &text);
        }
    }
    let metrics = include_str!("../../../systemd/pvecm-metrics.service");
    install("pvecm-metrics", metrics);
    nodes.host(id).run("mkdir -p /etc/web /etc/mail /etc/jobs");
}

/// Two new hosts with the samples in `/root`.
fn hosts() -> Option<PveLab> {
    let nodes = available(&needs::CLUSTER_WITH_SSH).then(|| PveLab::new(&[Lite; 2]).unwrap())?;
    for id in [1, 2] {
        install_units(&nodes, id);
        for name in ["backup.tar.gz", "shares.tar.gz"] {
            let copy = nodes.host(id).path("/root").join(name);
            fs::copy(format!("{SAMPLES}/{name}"), copy).unwrap();
        }
    }
    Some(nodes)
}

/// The cluster as its hosts have left it, with today's programs. No watch runs yet.
fn upgraded() -> Option<PveLab> {
    let nodes = hosts()?;
    for id in [1, 2] {
        nodes.host(id).run(
            "set -e; systemctl stop pve-cluster; rm -r /var/lib/pve-cluster/*
             tar -xf /root/backup.tar.gz -C / etc/corosync var/lib/pve-cluster
             systemctl start corosync pve-cluster",
        );
    }
    sh(&nodes, "tar -xf /root/shares.tar.gz -C /");
    nodes.await_online(&[1, 2]).unwrap();
    Some(nodes)
}

fn sh(nodes: &PveLab, script: &str) -> String {
    nodes.host(1).run(&format!("set -e; exec 2>&1; {script}"))
}

/// Waits until a node has this state in `pmxcfs shares`, and returns its entry.
fn await_state(nodes: &PveLab, service: &str, id: usize, state: &str) -> Value {
    await_ok(
        SYNC_DEADLINE,
        &format!("{service} {state} on n{id}"),
        || {
            let all: Vec<Value> =
                serde_json::from_str(&nodes.host(1).sh_ok("pmxcfs shares --json")?)?;
            let share = all.iter().find(|it| it["service"] == service);
            let entry = share.map_or(Value::Null, |it| it["nodes"][id - 1].clone());
            ensure!(entry["state"] == state, "{entry}\n{}", nodes.logs(1));
            Ok(entry)
        },
    )
}

#[test]
fn share_goes_on_with_its_copy_check_and_probe() {
    let nodes = &or_skip!(upgraded());
    // The digests in the reports are still those of the files.
    for id in [1, 2] {
        let entry = await_state(nodes, "web", id, "current");
        assert_eq!(entry["copy"], "/etc/web/cluster");
    }
    sh(nodes, "systemctl start web pmxcfs-watch@web");
    let copy = "cd /etc/web/cluster; cat conf sites/a; stat -c '%G %a' conf";
    let stored = "second\nsite\nwww-data 440\n";

    // Both go back to the stored files, since no turn has succeeded yet.
    for (text, hook) in [("broken", "probe"), ("bad", "check")] {
        sh(nodes, &format!("echo {text} >/etc/pve/web/conf"));
        let entry = await_state(nodes, "web", 1, "failed");
        assert_contains(
            entry["detail"].as_str().unwrap(),
            &format!("the {hook} failed"),
        );
        assert_eq!(sh(nodes, copy), stored);
        assert_eq!(sh(nodes, "cat /run/web.reloaded"), "second\n");
    }
    sh(nodes, "echo third >/etc/pve/web/conf");
    await_state(nodes, "web", 1, "current");
    assert_eq!(sh(nodes, copy), stored.replace("second", "third"));
    assert_eq!(sh(nodes, "cat /run/web.reloaded"), "third\n");
    // The earlier edit is kept, and nothing else was taken for one.
    let edits = "find /var/lib/pmxcfs-shares/web/edited -type f -exec cat {} +";
    assert_eq!(sh(nodes, edits), "edited\n");
}

#[test]
fn failed_rollout_goes_on_only_with_other_files() {
    let nodes = &or_skip!(upgraded());
    let entry = await_state(nodes, "mail", 1, "failed");
    assert_contains(entry["detail"].as_str().unwrap(), "the check failed: bad");
    await_state(nodes, "mail", 2, "not-shared");
    let report = nodes.try_pvecm(1, "doctor").unwrap().stdout;
    assert_contains(&report, "the rollout of mail has stopped on n1");
    assert_contains(&report, "--before 143");

    sh(nodes, "systemctl start relay pmxcfs-watch@mail");
    let log = format!("{LOGS}/pmxcfs-watch@mail.log");
    await_text(nodes, &[1], &log, "has stopped on n1");
    assert_eq!(sh(nodes, "cat /etc/mail/cluster/conf"), "first\n");

    // The settings name another unit, and ask for a restart.
    sh(nodes, "echo second >/etc/pve/mail/conf");
    await_state(nodes, "mail", 1, "current");
    assert_eq!(sh(nodes, "cat /run/relay.*"), "second\n");
    assert!(!nodes.host(1).path("/run/relay.reloaded").exists());
}

#[test]
fn unfinished_turn_goes_back_and_is_repeated() {
    let nodes = &or_skip!(upgraded());
    await_state(nodes, "jobs", 1, "unfinished");
    let copy = "cd /etc/jobs/cluster; grep -r . | sort";
    let on_trial = "added:new\nconf:second\n";
    assert_eq!(sh(nodes, copy), on_trial);
    sh(nodes, "pmxcfs shares put-back");
    assert_eq!(sh(nodes, copy), "conf:first\n");
    sh(nodes, "systemctl start pmxcfs-watch@jobs");
    await_state(nodes, "jobs", 1, "current");
    assert_eq!(sh(nodes, copy), on_trial);
}

#[test]
fn full_backup_brings_back_the_cluster_and_the_setup_of_its_host() {
    let nodes = &or_skip!(hosts());
    sh(nodes, "systemctl start web");
    let restore = "pmxcfs restore-host /root/backup.tar.gz";
    let [said, _] = [1, 2].map(|id| nodes.host(id).run(restore));
    // It was enabled, but that release has not recorded whether its address was limited.
    assert_contains(&said, "pvecm-metrics.service stays disabled");
    nodes.await_online(&[1, 2]).unwrap();
    let setup = "cd /etc; ls pmxcfs.plain; stat -c %G pve; cat pmxcfs.conf; cd systemd/system
                 tail -qn 1 web.service.d/* pmxcfs-check@web.service.d/*
                 ls multi-user.target.wants | grep -E '^(pmxcfs|pve)'";
    let expected = "pmxcfs.plain\nroot\nthreads = 5\nAfter=pve-cluster.service\nTimeoutStartSec=10\n\
                    pmxcfs-watch@jobs.service\npmxcfs-watch@mail.service\npmxcfs-watch@web.service\n";
    assert_eq!(sh(nodes, setup), expected);
    // A backup has no copies, so this one is made anew from the settings.
    await_text(nodes, &[1], "/run/web.reloaded", "second");
    let modes = sh(nodes, "stat -c '%G %a' /etc/{pve/web,web/cluster}/conf");
    assert_eq!(modes, "www-data 640\nwww-data 440\n");
    // The setup is that of n1 alone.
    nodes.host(2).run("test ! -e /etc/pmxcfs-shares/web.json");
}
