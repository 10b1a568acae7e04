//! Each fault, as a healthy node shows it in `status`, `doctor`, the data of the page, the metrics and
//! `watch`.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::Value;
use tests::expect::{assert_contains, await_ok};
use tests::lab::Disk;
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::{Corosync, Lite};
use tests::lab::services::{LOGS, PveLab};
use tests::or_skip;

use crate::joining::{PASSWORD, serve};
use crate::support::{await_text, cluster, fails_with, step};

/// A fault of node 3: what causes it there, what ends it, and the kind and text of the problem.
const FAULTS: [[&str; 4]; 5] = [
    [
        "systemctl stop pve-cluster",
        "systemctl start pve-cluster",
        "mount",
        "pve-cluster is not running on n3",
    ],
    [
        "kill -STOP $(cat /run/pve-cluster.pid)",
        "kill -CONT $(cat /run/pve-cluster.pid)",
        "mount",
        "n3 does not keep up",
    ],
    [
        "! cat /dev/zero >/run/disk/filler",
        "rm /run/disk/filler",
        "mount",
        "/etc/pve is read-only on n3",
    ],
    [
        "nft 'add table inet cut; add chain inet cut in { type filter hook input priority 0; }; \
         add rule inet cut in udp dport 5406 drop'",
        "nft flush ruleset",
        "link",
        "link 1 to n3 (node 3) at 10.78.0.3 is down",
    ],
    [
        "systemctl stop corosync",
        "systemctl start corosync",
        "node",
        "n3 is offline",
    ],
];

fn json(nodes: &PveLab, id: usize, script: &str) -> Result<Value> {
    Ok(serde_json::from_str(&nodes.host(id).sh(script)?.stdout)?)
}

/// Whether a verdict has this problem. Others may come and go on a busy machine.
fn has(health: &Value, kind: &str, text: &str) -> bool {
    let problems = health["problems"].as_array().into_iter().flatten();
    let mut alike = problems.filter(|it| it["kind"] == kind);
    alike.any(|it| it["what"].as_str().is_some_and(|what| what.contains(text)))
}

/// Waits until `status` on a node has a problem, or does not. With `PICTURES`, keeps its output there.
pub(crate) fn await_problem(
    nodes: &PveLab,
    id: usize,
    [kind, text]: [&str; 2],
    wanted: bool,
) -> Value {
    let what = format!("'{text}' on n{id}: {wanted}");
    let status = await_ok(SYNC_DEADLINE, &what, || {
        let status = json(nodes, id, "pvecm status --output-format json")?;
        ensure!(has(&status["health"], kind, text) == wanted, "{status:#}");
        Ok(status)
    });
    if let Some(directory) = std::env::var_os("PICTURES").filter(|_| wanted) {
        let name = format!("n{id} {}.json", text.replace('/', ""));
        fs::write(Path::new(&directory).join(name), status.to_string()).unwrap();
    }
    status
}

/// The command that fetches what the page of a node shows.
fn status_of_page(ticket: &str) -> String {
    format!("curl -skb 'PVEAuthCookie={ticket}' https://127.0.0.1:8006/api2/json/pvecm/status")
}

/// Waits until the other views of node 1 have a problem of node 3 too.
fn await_in_all_views(nodes: &PveLab, ticket: &str, [kind, text]: [&str; 2]) {
    let page = status_of_page(ticket);
    await_ok(SYNC_DEADLINE, &format!("'{text}' in all views"), || {
        let doctor = json(nodes, 1, "pvecm doctor --output-format json")?;
        let findings = doctor["findings"].as_array().into_iter().flatten();
        // A link that loses packets still works.
        let level = if text.ends_with("loses") {
            "warn"
        } else {
            "fail"
        };
        let mut failed = findings.filter(|it| it["level"] == level);
        let is_found = failed.any(|it| {
            it["subject"]
                .as_str()
                .is_some_and(|it| it.starts_with("n3"))
        });
        ensure!(is_found && has(&doctor["health"], kind, text), "{doctor:#}");
        let page = json(nodes, 1, &page)?;
        ensure!(has(&page["data"]["health"], kind, text), "{page:#}");
        let metrics = nodes
            .host(2)
            .sh_ok("curl -s http://10.77.0.1:9106/metrics")?;
        let sample = format!("pvecm_problem{{kind=\"{kind}\",node=\"n3\"}} 1\n");
        for line in [&sample, "\npvecm_health 1\n", "\npmxcfs_quorate 1\n"] {
            ensure!(metrics.contains(line), "{metrics}");
        }
        Ok(())
    });
}

/// Gives node 3 a small disk.
const SMALL_DISK: &str = "systemctl stop pve-cluster && mkdir /run/disk && \
                          mount -t tmpfs -o size=32m disk /run/disk && cp -a /var/lib/pve-cluster/. /run/disk && \
                          mount --bind /run/disk /var/lib/pve-cluster && systemctl start pve-cluster";

fn start_watch(nodes: &PveLab) {
    let watch = "[Service]\nExecStart=/usr/bin/pvecm watch -- tee -a /run/alerts\n";
    nodes.install_unit(1, "watch", watch).unwrap();
    nodes.host(1).run("systemctl start watch");
}

fn prepare(nodes: &PveLab) -> String {
    nodes.await_online(&[1, 2, 3]).unwrap();
    start_services(nodes)
}

/// Starts the services of node 1. Returns a ticket for the API.
fn start_services(nodes: &PveLab) -> String {
    serve(nodes, 1);
    let metrics = include_str!("../../../systemd/pvecm-metrics.service");
    nodes.install_unit(1, "metrics", metrics).unwrap();
    nodes.host(1).run("systemctl start metrics");
    start_watch(nodes);
    let login = format!(
        "curl -sk -d username=root@pam --data-urlencode 'password={PASSWORD}' \
         https://127.0.0.1:8006/api2/json/access/ticket"
    );
    let login = json(nodes, 1, &login).unwrap();
    login["data"]["ticket"].as_str().unwrap().to_owned()
}

/// Waits until `watch` on node 1 has reported a text.
fn await_alert(nodes: &PveLab, text: &str) {
    await_text(nodes, &[1], "/run/alerts", text);
}

/// Waits until all views and `watch` show a fault of node 3 that has just begun.
fn await_beginning(nodes: &PveLab, ticket: &str, [kind, text]: [&str; 2]) {
    // Some faults only show when there is something to store.
    fs::write(nodes.path(1, "load"), text.repeat(20_000)).unwrap();
    await_problem(nodes, 1, [kind, text], true);
    await_in_all_views(nodes, ticket, [kind, text]);
    await_alert(nodes, &format!("problem {kind} n3: {text}"));
}

fn await_end(nodes: &PveLab, [kind, text]: [&str; 2]) {
    nodes.await_online(&[1, 2, 3]).unwrap();
    await_problem(nodes, 1, [kind, text], false);
    let resolved = format!("resolved {kind} n3: {text}");
    await_alert(nodes, &resolved);
    // What follows may be the beginning of the next problem, which is not reported again.
    let forget = format!("sed -i '0,\\|{resolved}|d' /run/alerts");
    nodes.host(1).run(&forget);
}

/// Marks node 3, which has this problem, and checks that no view of node 1 blames it until the mark is removed.
fn await_excused(nodes: &PveLab, mark: &str, [kind, text]: [&str; 2], spare: u8) {
    let conf = fs::read(nodes.path(1, "corosync.conf")).unwrap();
    nodes.pvecm(2, &format!("node mark n3 {mark} --dry-run"));
    assert!(!nodes.path(1, "nodes/n3/marks").exists());
    nodes.pvecm(2, &format!("node mark n3 {mark}"));
    let status = await_problem(nodes, 1, [kind, text], false);
    assert_eq!(status["health"]["nodes"][2]["marks"][0], mark);
    assert_eq!(status["health"]["spare_votes"], spare);
    assert!(
        !status["words"].to_string().contains("is down"),
        "{status:#}"
    );
    let doctor = json(nodes, 1, "pvecm doctor --output-format json").unwrap();
    for finding in doctor["findings"].as_array().unwrap() {
        let is_of_n3 = finding["subject"].as_str().unwrap().starts_with("n3");
        // Links can be slow on a busy machine.
        let is_excused = finding["level"] == "ok" || finding["check"] == "links";
        assert!(!is_of_n3 || is_excused, "{doctor:#}");
    }
    let metrics = nodes.pvecm(1, "metrics");
    assert_contains(&metrics, &format!("\npvecm_votes_spare {spare}\n"));
    assert_contains(&metrics, "\npvecm_node_local{node=\"n1\"} 1\n");
    let asleep = u8::from(mark == "sleeps");
    assert_contains(&metrics, &format!("asleep{{node=\"n3\"}} {asleep}\n"));
    assert_eq!(fs::read(nodes.path(1, "corosync.conf")).unwrap(), conf);
    nodes.pvecm(2, "node unmark n3");
    await_problem(nodes, 1, [kind, text], true);
}

#[test]
fn marks_excuse_only_an_absence() {
    let mut nodes = or_skip!(cluster(&[Lite, Corosync, Lite], 1));
    fails_with(&nodes, 1, "node mark n4 sleeps", 2, "nodes are n1, n2, n3");
    fails_with(&nodes, 1, "node mark n3 naps", 64, "only-votes");
    nodes.host(3).run("systemctl stop pve-cluster");
    let stopped = ["mount", "pve-cluster is not running on n3"];
    await_problem(&nodes, 1, stopped, true);
    await_excused(&nodes, "only-votes", stopped, 1);
    step("awake", || sleeper_is_locked_out(&nodes));
    nodes.power_off(3);
    let offline = ["node", "n3 is offline"];
    await_problem(&nodes, 1, offline, true);
    nodes.await_online(&[1, 2]).unwrap();
    await_excused(&nodes, "sleeps", offline, 0);
}

#[test]
fn empty_database_explains_offline_changes() {
    let nodes = or_skip!(cluster(&[Lite; 3], 1));
    for id in [3, 2] {
        nodes.host(id).run("systemctl stop pve-cluster");
    }
    let wipe = "rm /var/lib/pve-cluster/config.db* && systemctl start pve-cluster";
    nodes.host(2).run(wipe);
    let problem = ["replication", "a node that has lost its database"];
    for id in [1, 2] {
        await_problem(&nodes, id, problem, true);
        assert_contains(&doctor(&nodes, id), problem[1]);
    }
    nodes.host(3).run("systemctl start pve-cluster");
    nodes.await_online(&[1, 2, 3]).unwrap();
    for id in [1, 2] {
        await_problem(&nodes, id, ["replication", "without a majority"], false);
    }
}

/// Starts a process that passes for a virtual machine.
fn start_guest(nodes: &PveLab, id: usize, vmid: u32) {
    nodes.host(id).run(&format!(
        "mkdir -p /run/qemu-server && setsid -f sh -c 'echo $$ >\"$1\"; sleep infinity; :' \
         -pidfile /var/run/qemu-server/{vmid}.pid >/dev/null 2>&1"
    ));
}

/// Waits until the guests' problems on both nodes are exactly these. Returns the commands that they advise.
fn await_guests(nodes: &PveLab, titles: &[&str]) -> Vec<String> {
    let of_node = |id| {
        await_ok(SYNC_DEADLINE, &format!("{titles:?} on n{id}"), || {
            let mut health = json(nodes, id, "pvecm status --json")?["health"].take();
            let mut problems: Vec<Value> = serde_json::from_value(health["problems"].take())?;
            problems.retain(|it| it["kind"] == "guest");
            let found = Vec::from_iter(problems.iter().filter_map(|it| it["title"].as_str()));
            ensure!(found == titles, "{problems:#?}");
            ensure!(
                (health["level"] == "fail") != titles.is_empty(),
                "{health:#}"
            );
            let parts = problems
                .iter()
                .flat_map(|it| it["advice"].as_array().unwrap());
            let commands = parts.filter_map(|part| part["command"].as_str());
            Ok(Vec::from_iter(commands.map(str::to_owned)))
        })
    };
    assert_eq!(of_node(1), of_node(2));
    of_node(1)
}

#[test]
fn all_views_show_a_misplaced_guest() {
    const AWAY: &str = "guest 100 runs on n2, but its configuration file is on n1";
    let nodes = or_skip!(cluster(&[Lite, Corosync], 1));
    let ticket = start_services(&nodes);
    // 101 is being migrated to n2, 102 has left a stale PID file there, and 103 belongs there.
    nodes.host(1).run(
        "cd /etc/pve/nodes && mkdir -p n1/qemu-server n2/qemu-server && cd n1/qemu-server && \
         touch 100.conf 102.conf ../../n2/qemu-server/103.conf && echo 'lock: migrate' >101.conf",
    );
    let stale = "mkdir /run/qemu-server && echo 1 >/run/qemu-server/102.pid";
    nodes.host(2).run(stale);
    for (id, vmid) in [(1, 101), (2, 101), (2, 103), (2, 100)] {
        start_guest(&nodes, id, vmid);
    }
    let move_back = await_guests(&nodes, &["Guest 100 runs on the wrong node"]);
    assert_contains(&nodes.try_pvecm(1, "status").unwrap().stderr, AWAY);
    assert_contains(
        &doctor(&nodes, 1),
        &format!("FAIL     guests        n2: {AWAY}"),
    );
    let sample = "\npvecm_problem{kind=\"guest\",node=\"n2\"} 1\n";
    assert_contains(&nodes.pvecm(1, "metrics"), sample);
    let page = json(&nodes, 1, &status_of_page(&ticket)).unwrap();
    assert!(has(&page["data"]["health"], "guest", AWAY), "{page:#}");
    await_alert(&nodes, &format!("problem guest n2: {AWAY}"));

    start_guest(&nodes, 1, 100);
    let stop = await_guests(&nodes, &["Guest 100 runs twice"]);
    let log = format!("{LOGS}/pve-cluster.log");
    for id in [1, 2] {
        let log = fs::read_to_string(nodes.host(id).path(&log)).unwrap();
        assert_eq!(log.matches(AWAY).count(), 1, "{log}");
    }
    await_text(&nodes, &[1], "/etc/pve/.clusterlog", AWAY);

    // Both pieces of advice work. Once the file is on n2, the copy on n1 is the misplaced one.
    nodes.host(1).run(&move_back[0]);
    await_ok(SYNC_DEADLINE, "the blame on n1", || {
        let metrics = nodes.pvecm(2, "metrics");
        let is_on_n1 = metrics.contains(&sample.replace("n2", "n1")) && !metrics.contains(sample);
        ensure!(is_on_n1, "{metrics}");
        Ok(())
    });
    nodes.host(1).run(&stop[0]);
    await_guests(&nodes, &[]);
    assert!(!doctor(&nodes, 2).contains(" guests "));
}

#[test]
fn faults_that_do_no_harm_yet_are_shown() {
    let nodes = or_skip!(cluster(&[Lite, Corosync], 1));
    step("storage", || ceph_is_on_only_network(&nodes));
    step("fuse", || fuse_is_missing(&nodes));
    step("addresses", || network_is_mistyped(&nodes));
}

/// Node 3 is marked as a node that sleeps, but runs with another key.
fn sleeper_is_locked_out(nodes: &PveLab) {
    nodes.pvecm(1, "node mark n3 sleeps");
    nodes
        .host(3)
        .run("head -c 256 /dev/urandom >/etc/corosync/authkey && systemctl restart corosync");
    let awake = ["node", "n3 is awake, but not in the ring"];
    for id in [1, 2] {
        await_ok(SYNC_DEADLINE, "a node that is awake without a link", || {
            let status = json(nodes, id, "pvecm status --json")?;
            let is_down = status["nodes"][2]["links"]["0"]["up"] == false;
            ensure!(
                is_down && has(&status["health"], awake[0], awake[1]),
                "{status:#}"
            );
            Ok(())
        });
        assert_contains(
            &doctor(nodes, id),
            "n3 (node 3): is reachable, but not in the ring",
        );
        assert_contains(&nodes.pvecm(id, "metrics"), "asleep{node=\"n3\"} 0\n");
    }
    nodes.pvecm(1, "node unmark n3");
}

fn doctor(nodes: &PveLab, id: usize) -> String {
    nodes.try_pvecm(id, "doctor").unwrap().stdout
}

fn ceph_is_on_only_network(nodes: &PveLab) {
    fs::write(
        nodes.path(1, "storage.cfg"),
        "nfs: nas\n\tserver nas.invalid\n",
    )
    .unwrap();
    assert_contains(
        &doctor(nodes, 1),
        "not checked: cannot resolve 'nas.invalid'",
    );
    fs::write(
        nodes.path(1, "ceph.conf"),
        "[global]\n\tpublic_network = 10.0.0.0/8\n",
    )
    .unwrap();
    assert_contains(&doctor(nodes, 1), "storage 'Ceph' is on the only network");
}

fn fuse_is_missing(nodes: &PveLab) {
    for command in ["doctor", "status"] {
        let script = format!(
            "mkdir -p /run/dev/shm && touch /run/dev/null && unshare --mount sh -ec 'for name in shm null; do \
             mount --bind /dev/$name /run/dev/$name; done; mount --rbind /run/dev /dev; pvecm {command} --json'"
        );
        let report = json(nodes, 1, &script).unwrap();
        assert!(
            has(&report["health"], "risk", "/dev/fuse: not found"),
            "{report:#}"
        );
    }
}

/// All addresses are edited. Corosync rejects that, and corosync-lite keeps the old ones, since the new ones never answer.
fn network_is_mistyped(nodes: &PveLab) {
    let edit = |script: &str| {
        nodes
            .host(1)
            .run(&format!("sed -i '{script}' /etc/pve/corosync.conf"))
    };
    let risk = ["risk", "10.77.0.2 for n2 on link 0 (configured: 10.7.0.2)"];
    for script in [
        "s/10.77.0/10.7.0/",
        "s/config_version: .*/config_version: 90/",
    ] {
        edit(script);
        for id in [1, 2] {
            await_problem(nodes, id, risk, true);
        }
    }
    await_text(nodes, &[1], &format!("{LOGS}/corosync.log"), "becomes 90");
    for id in [1, 2] {
        let links = nodes.pvecm(id, "link list");
        for node in [1, 2] {
            assert_contains(
                &links,
                &format!("10.77.0.{node} (configured: 10.7.0.{node})"),
            );
        }
        let sample = format!("pvecm_problem{{kind=\"risk\",node=\"n{id}\"}} 1\n");
        assert_contains(&nodes.pvecm(id, "metrics"), &sample);
    }
    start_watch(nodes);
    await_alert(nodes, risk[1]);
    edit("s/10.7.0/10.77.0/; s/config_version: .*/config_version: 91/");
    for id in [1, 2] {
        await_problem(nodes, id, ["risk", ""], false);
    }
    await_alert(nodes, "resolved risk n1");
}

#[test]
#[ignore = "takes minutes"]
fn all_views_show_the_other_faults_of_the_lab() {
    const OFFLINE: [&str; 2] = ["node", "n3 is offline"];
    let mut nodes = or_skip!(cluster(&[Lite, Corosync, Lite], 2));
    nodes.host(3).run("systemctl stop pve-cluster");
    let disk = Disk::new(nodes.host(3), &["/var/lib/pve-cluster"]).unwrap();
    nodes.host(3).run("systemctl start pve-cluster");
    let ticket = prepare(&nodes);

    let behind = ["mount", "n3 does not keep up"];
    let frozen = disk.freeze(nodes.host(3)).unwrap();
    step("frozen disk", || await_beginning(&nodes, &ticket, behind));
    drop(frozen);
    await_end(&nodes, behind);

    let not_running = ["mount", "pve-cluster is not running on n3"];
    for (cause, end, problem) in [
        (
            "pkill -KILL -x pmxcfs",
            "systemctl restart pve-cluster",
            not_running,
        ),
        (
            "pkill -KILL corosync",
            "systemctl restart corosync",
            OFFLINE,
        ),
        ("pkill -STOP corosync", "pkill -CONT corosync", OFFLINE),
        (
            "pkill -STOP 'corosync|pmxcfs'",
            "pkill -CONT 'corosync|pmxcfs'",
            OFFLINE,
        ),
    ] {
        nodes.host(3).run(cause);
        step(cause, || await_beginning(&nodes, &ticket, problem));
        nodes.host(3).run(end);
        await_end(&nodes, problem);
    }

    let down = ["link", "link 1 to n3 (node 3) at 10.78.0.3 is down"];
    let lossy = ["link", "link 1 to n3 (node 3) at 10.78.0.3 loses"];
    for (name, ways, link, percent, problem) in [
        (
            "cut",
            &[(1, 3), (2, 3), (3, 1), (3, 2)][..],
            None,
            100,
            OFFLINE,
        ),
        ("deaf", &[(1, 3), (2, 3)], None, 100, OFFLINE),
        ("mute", &[(3, 1), (3, 2)], None, 100, OFFLINE),
        ("one-way", &[(3, 1)], Some(1), 100, down),
        ("lossy", &[(3, 1)], Some(1), 30, lossy),
    ] {
        for (from, to) in ways {
            nodes.lab.lose(*from, *to, link, percent).unwrap();
        }
        step(name, || await_beginning(&nodes, &ticket, problem));
        nodes.lab.heal().unwrap();
        await_end(&nodes, problem);
    }

    nodes.power_off(3);
    step("power cut", || await_beginning(&nodes, &ticket, OFFLINE));
}

#[test]
fn all_views_show_each_fault() {
    let mut nodes = or_skip!(cluster(&[Lite, Corosync, Lite], 2));
    nodes.host(3).run(SMALL_DISK);
    let ticket = prepare(&nodes);
    for [cause, end, kind, text] in FAULTS {
        step(text, || {
            nodes.host(3).run(cause);
            await_beginning(&nodes, &ticket, [kind, text]);
            if text.contains("read-only") {
                await_problem(&nodes, 3, ["replication", "read-only"], true);
                let metrics = nodes.pvecm(3, "metrics");
                assert_contains(&metrics, "\npvecm_problem{kind=\"disk\",node=\"n3\"} 1\n");
                assert_contains(&metrics, "\npmxcfs_quorate 0\n");
            }
            nodes.host(3).run(end);
            await_end(&nodes, [kind, text]);
        });
    }
    nodes.lab.isolate(1).unwrap();
    await_alert(&nodes, "problem quorum n1: 1 of 3 votes");
    let status = await_problem(&nodes, 1, ["quorum", "not quorate"], true);
    let [own, _, other] = status["health"]["nodes"].as_array().unwrap().as_slice() else {
        panic!("{status:#}");
    };
    assert_eq!(
        (&own["mounted"], &own["writable"]),
        (&true.into(), &false.into())
    );
    assert!(
        other["last_seen"].is_u64() && other["version"].is_string(),
        "{other}"
    );
}
