//! A lost cluster comes back from a backup, by the steps in the manual, and an undo leaves the cluster's own state true.

use std::fs;

use tests::expect::{assert_contains, await_ok};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::PveLab;
use tests::or_skip;

use crate::joining::{serve, with_password};
use crate::plain::{add, make_plain};
use crate::remedies::remedy;
use crate::support::{cluster, create, fresh, link_args};

const LEDGER: &str = "/etc/pve/priv/retired-keys";

#[test]
fn backup_restores_lost_cluster() {
    let id = |nodes: &PveLab| fs::read(nodes.path(2, "cluster-id")).unwrap();
    let (backup, lost_id) = {
        let nodes = or_skip!(cluster(&[Lite, Lite], 1));
        fs::write(nodes.path(2, "storage.cfg"), "dir: shared\n").unwrap();
        nodes.host(2).run("pmxcfs backup /root/pve.db");
        let backup = fs::read(nodes.host(2).path("/root/pve.db"));
        (backup.unwrap(), id(&nodes))
    };
    let mut nodes = fresh(&[Lite, Lite]).unwrap();
    nodes.power_off(2);
    fs::write(nodes.host(1).path("/root/pve.db"), backup).unwrap();
    let restore = "systemctl stop pve-cluster && pmxcfs restore /root/pve.db && \
                   pvecm keygen /etc/corosync/authkey && systemctl start pve-cluster corosync";
    nodes.host(1).run(restore);
    nodes.pvecm(1, "quorum --force-local --yes");
    nodes.await_online(&[1]).unwrap();
    serve(&nodes, 1);
    nodes.boot(2).unwrap();
    let readd = format!(
        "readd {} {}",
        with_password(&nodes, 1, 2),
        link_args(&nodes, 2, 1)
    );
    nodes.pvecm(2, &readd);
    nodes.await_online(&[1, 2]).unwrap();
    let shared = fs::read_to_string(nodes.path(2, "storage.cfg")).unwrap();
    assert_eq!(shared, "dir: shared\n");
    assert_eq!(id(&nodes), lost_id);
}

/// Installs and enables the units as the packages do.
fn install_packages(nodes: &PveLab, id: usize) {
    let watch = include_str!("../../../systemd/pmxcfs-watch@.service");
    for (name, text) in [
        (
            "pvecm-metrics",
            include_str!("../../../systemd/pvecm-metrics.service"),
        ),
        (
            "pvecm-ssh-keys",
            include_str!("../../../systemd/pvecm-ssh-keys.service"),
        ),
        ("pmxcfs-watch@web", &watch.replace("%i", "web")),
        ("pmxcfs-watch@dns", &watch.replace("%i", "dns")),
    ] {
        nodes.install_unit(id, name, text).unwrap();
    }
    let units = "pvecm-ssh-keys pvecm-serve";
    nodes.host(id).run(&format!(
        "systemctl enable {units} && systemctl start {units}"
    ));
}

/// The settings, the enabled and the running units, and the listening ports of a host.
fn setup(nodes: &PveLab, id: usize) -> String {
    nodes.host(id).run(
        "cd /etc; ls pmxcfs.plain; stat -c %G pve; cat pmxcfs.conf
         find pmxcfs-shares systemd/system/{pmxcfs-*,web.service}.d -type f -printf '%p %m %s\\n' | sort
         ls systemd/system/multi-user.target.wants | grep -E '^(pmxcfs|pve)'
         systemctl is-active pvecm-ssh-keys pvecm-serve pvecm-metrics pmxcfs-watch@web pmxcfs-watch@dns
         ss -Hlnt | awk '{print $4}' | sort",
    )
}

fn await_setup(nodes: &PveLab, id: usize, check: impl Fn(&str) -> bool) -> String {
    await_ok(SYNC_DEADLINE, "the setup of the host", || {
        let found = setup(nodes, id);
        anyhow::ensure!(check(&found), "{found}");
        Ok(found)
    })
}

#[test]
fn restored_host_is_set_up_like_the_original() {
    let (backup, originals) = {
        let nodes = or_skip!(fresh(&[Lite; 2]));
        make_plain(&nodes, 2);
        (1..=2).for_each(|id| install_packages(&nodes, id));
        create(&nodes, 1, "lab", 1);
        nodes.pvecm(1, "plain on");
        add(&nodes, 1, 2);
        nodes.host(1).run(
            "set -e; cd /etc; echo 'threads = 5' >pmxcfs.conf; mkdir pve/web pve/dns
             mkdir pmxcfs-shares systemd/system/{pmxcfs-check@web,web}.service.d
             install -m 600 <(echo '{}') pmxcfs-shares/files.json
             printf '[Service]\\nExecStart=/bin/true\\n' >systemd/system/pmxcfs-check@web.service.d/own.conf
             printf '[Unit]\\nAfter=pve-guests.service\\n' >systemd/system/web.service.d/wait.conf
             systemctl enable pvecm-metrics pmxcfs-watch@web; systemctl start pvecm-metrics pmxcfs-watch@web
             pmxcfs backup /root/pve.tar.gz",
        );
        // Each host gets the options in the backup.
        nodes.host(2).run("echo 'threads = 5' >/etc/pmxcfs.conf");
        let originals = [(1, ":9106"), (2, ":8006")]
            .map(|(id, port)| await_setup(&nodes, id, |it| it.contains(port)));
        (
            fs::read(nodes.host(1).path("/root/pve.tar.gz")).unwrap(),
            originals,
        )
    };
    // First both hosts are installed as drop-ins; then n2 alone, as a plain host.
    for is_second_plain in [false, true] {
        let nodes = fresh(&[Lite; 2]).unwrap();
        if is_second_plain {
            make_plain(&nodes, 2);
        }
        let ids: &[usize] = if is_second_plain { &[2] } else { &[1, 2] };
        for &id in ids {
            install_packages(&nodes, id);
            fs::write(nodes.host(id).path("/root/pve.tar.gz"), &backup).unwrap();
            let said = nodes.host(id).run("pmxcfs restore-host /root/pve.tar.gz");
            let start = ["as before", "not applied, since it is the setup of 'n1'"][id - 1];
            assert_contains(
                &said,
                &format!("{start}: pmxcfs-watch@web.service is enabled"),
            );
            assert_contains(&said, &format!("{start}: /etc/pmxcfs-shares/files.json"));
            await_setup(&nodes, id, |found| found == originals[id - 1]);
        }
        if !is_second_plain {
            nodes.await_online(&[1, 2]).unwrap();
            nodes.pvecm(1, "plain on");
            nodes
                .host(1)
                .run("test ! -e /root/.ssh/config -a ! -L /etc/cron.d/vzdump");
        }
    }
}

#[test]
fn backup_of_a_drop_in_leaves_a_host_plain() {
    let nodes = or_skip!(fresh(&[Lite]));
    nodes.pvecm(1, "updatecerts");
    nodes.host(1).run("pmxcfs backup /root/pve.tar");
    make_plain(&nodes, 1);
    let restore = "pmxcfs restore-host /root/pve.tar >/dev/null && stat -c %G /etc/pve";
    assert_eq!(nodes.host(1).run(restore), "root\n");
}

/// A standalone host that is backed up after `setup`, installed again, and restored after `then`. Returns what the
/// restore has printed. `/root/calls` has its calls of `systemctl`.
fn restored_after(setup: &str, then: &str) -> Option<(PveLab, String)> {
    let nodes = fresh(&[Lite])?;
    let host = nodes.host(1);
    install_packages(&nodes, 1);
    host.run(&format!(
        "set -e; cd /etc/systemd; cp -a system /root/installed; cd system
         {setup}
         pmxcfs backup /root/pve.tar
         cd ..; rm -rf system/* system.control /etc/pmxcfs.conf; cp -a /root/installed/. system; cd /root
         {then}
         mkdir -p /root/bin; printf '#!/bin/sh\\necho \"$*\" >>/root/calls; exec /usr/bin/systemctl \"$@\"' >/root/bin/systemctl
         chmod +x /root/bin/systemctl"
    ));
    let said = host.run("PATH=/root/bin:$PATH pmxcfs restore-host /root/pve.tar");
    Some((nodes, said))
}

#[test]
fn restored_unit_is_as_limited_as_it_was() {
    let limit = "sed -i 's/listen .*:9106/listen 127.0.0.1:9106/' pvecm-metrics.service; systemctl enable pvecm-metrics
                 mkdir -p ../system.control/pvecm-metrics.service.d
                 echo IPAddressDeny=any >../system.control/pvecm-metrics.service.d/50-IPAddressDeny.conf";
    let (nodes, _) = or_skip!(restored_after(limit, ""));
    let listening = await_ok(SYNC_DEADLINE, "the metrics", || {
        nodes.host(1).sh_ok("ss -Hlnt | grep :9106")
    });
    assert_contains(&listening, "127.0.0.1:9106");
    let property = "cat /etc/systemd/system.control/pvecm-metrics.service.d/*";
    assert_eq!(nodes.host(1).run(property), "IPAddressDeny=any\n");
}

#[test]
fn backup_that_may_lack_a_limit_opens_no_port() {
    let as_of_0_1_6 = "tar -xf pve.tar; echo enabled pvecm-metrics.service >etc/pmxcfs.units; tar -cf pve.tar etc var";
    let (nodes, said) = or_skip!(restored_after("", as_of_0_1_6));
    nodes.host(1).run("! grep metrics /root/calls");
    assert_contains(&said, "pvecm-metrics.service stays disabled");
}

#[test]
fn restore_keeps_the_masks_of_the_backup_and_of_the_host() {
    let setup =
        "systemctl enable pvecm-metrics pmxcfs-watch@web; ln -sf /dev/null pvecm-metrics.service";
    let then = "ln -sf /dev/null /etc/systemd/system/pmxcfs-watch@web.service";
    let (nodes, _) = or_skip!(restored_after(setup, then));
    let host = nodes.host(1);
    host.run("! grep -E '^(enable|start) .*(metrics|web)' /root/calls");
    let links = "cd /etc/systemd/system; readlink pvecm-metrics.service pmxcfs-watch@web.service";
    assert_eq!(host.run(links), "/dev/null\n/dev/null\n");
}

#[test]
fn no_restored_unit_runs_without_its_drop_in() {
    let setup = "for unit in pve-cluster pvecm-serve; do mkdir $unit.service.d; echo >$unit.service.d/own.conf; done";
    let (nodes, _) = or_skip!(restored_after(setup, ""));
    let calls = nodes.host(1).run("cat /root/calls");
    let (before, after) = calls.split_once("daemon-reload").unwrap();
    assert!(
        before.contains("pvecm-serve") && !before.contains("start"),
        "{calls}"
    );
    assert_contains(after, "start pve-cluster");
    assert_contains(after, "start pvecm-serve");
}

#[test]
fn group_of_another_host_is_not_restored() {
    let options = "printf 'group = www-data\\nthreads = 5\\n' >/etc/pmxcfs.conf";
    let of_another =
        "touch /etc/pmxcfs.plain; tar -xf pve.tar; rm etc/hostname; tar -cf pve.tar etc var";
    let (nodes, said) = or_skip!(restored_after(options, of_another));
    let found = nodes
        .host(1)
        .run("stat -c %G /etc/pve; cat /etc/pmxcfs.conf");
    assert_eq!(found, "root\nthreads = 5\n");
    assert_contains(&said, "unnamed host: group = www-data");
}

#[test]
fn doctor_knows_of_backups_in_another_directory() {
    let nodes = or_skip!(fresh(&[Lite]));
    let daily = "mkdir /root/daily && pmxcfs backup --full --keep 14 /root/daily";
    nodes.host(1).run(daily);
    let report = nodes.try_pvecm(1, "doctor").unwrap().stdout;
    assert_contains(
        &report,
        "/root/daily: the last backup is less than an hour old",
    );
}

/// Makes a backup on n1. Returns the arguments of `pmxcfs` for the two ways to go back to this moment.
pub(crate) fn ways_back(nodes: &PveLab) -> [String; 2] {
    let mark = "pmxcfs backup /root/old.db >/dev/null; echo later >/etc/pve/mark; pmxcfs history --json mark";
    let history: serde_json::Value = serde_json::from_str(&nodes.host(1).run(mark)).unwrap();
    let version = &history[0]["before"];
    [
        format!("history restore /etc/pve --before {version} --delete --yes"),
        "replace --yes /root/old.db".to_owned(),
    ]
}

#[test]
fn undo_keeps_what_nodes_say_about_themselves() {
    let nodes = or_skip!(fresh(&[Lite; 2]));
    install_packages(&nodes, 1);
    create(&nodes, 1, "lab", 1);
    nodes
        .host(1)
        .run("mkdir /etc/pve/priv/pmxcfs-rollouts && echo old >/etc/pve/priv/pmxcfs-rollouts/web");
    let ways = ways_back(&nodes);
    nodes.host(1).run("rm /etc/pve/priv/pmxcfs-rollouts/web");
    make_plain(&nodes, 2);
    add(&nodes, 1, 2);
    nodes.pvecm(1, "plain on");
    let records = "cd /etc/pve; md5sum priv/*.srl priv/*.cluster $(find nodes priv/pmxcfs-rollouts -type f | sort)";
    let before = nodes.host(1).run(records);
    assert_contains(&before, "nodes/n2/plain");
    for way in ways {
        let said = nodes.host(1).run(&format!("pmxcfs {way}"));
        assert_contains(&said, "nodes/n1/plain is skipped");
        assert_eq!(nodes.host(1).run(records), before, "{way}");
    }
    nodes.host(1).run(
        "pmxcfs export --database /root/old.db - | tar --delete corosync.conf >/root/old.tar && \
         systemctl stop pve-cluster && pmxcfs import /root/old.tar && systemctl start pve-cluster",
    );
    nodes.await_online(&[1, 2]).unwrap();
    assert_eq!(nodes.host(1).run(records), before);
}

#[test]
fn keys_stay_retired_without_a_proper_record() {
    let nodes = or_skip!(cluster(&[Lite], 1));
    let host = nodes.host(1);
    serve(&nodes, 1);
    let ways = ways_back(&nodes);
    nodes.pvecm(1, "rotate-keys");
    let keys = "cd /etc/pve; md5sum pve-root-ca.pem priv/*.key pve-www.key nodes/n1/pve-ssl.*";
    let rotated = host.run(keys);
    let assert_keys_stay = || {
        for way in &ways {
            let said = host.run(&format!("pmxcfs {way}"));
            assert_contains(&said, "priv/pve-root-ca.key is skipped");
            assert_eq!(host.run(keys), rotated, "{way}");
        }
    };
    host.run(&format!(r"sed -i 's/$/ \r/' {LEDGER}"));
    assert_keys_stay();
    host.run(&format!("echo 'pve-www.key two' >>{LEDGER}"));
    assert_contains(&remedy(&nodes, 1, "'PATH NUMBER'"), "correct that line");

    host.run(&format!("rm {LEDGER}"));
    assert_keys_stay();
    let said = host.run("systemctl stop pve-cluster; pmxcfs restore /root/old.db");
    assert_contains(
        &said,
        "warning: this replaces keys and certificates: authkey.pub, ",
    );
}
