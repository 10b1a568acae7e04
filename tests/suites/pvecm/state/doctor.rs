//! `doctor`: finds deliberately caused faults.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::Value;
use tests::expect::{assert_contains, await_ok, await_true};
use tests::lab::cluster::Cluster;
use tests::lab::corosync::{Corosync, Settings};
use tests::lab::quorum::QuorumView;
use tests::lab::{Host, Lab};
use tests::or_skip;

use super::support::{DEADLINE, KINDS, can_run, can_run_clusters, document, pvecm, settings};

/// An HTTPS service whose clock is two minutes ahead.
const WRONG_CLOCK: &str = r#"
import email.utils, http.server, ssl, time
class Handler(http.server.BaseHTTPRequestHandler):
    def date_time_string(self, timestamp=None):
        return email.utils.formatdate(time.time() + 120, usegmt=True)
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain('/root/shown.pem', '/root/shown.key')
server = http.server.HTTPServer(('', 8006), Handler)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
"#;

/// For each fault of [`plant`], the level of its finding and words in it.
const PLANTED: [(&str, &[&str]); 10] = [
    (
        "fail",
        &["links n2 (node 2): link 1 from 10.78.0.1 to 10.78.0.2 is down"],
    ),
    ("fail", &["key /etc/corosync/authkey", "mode 0644"]),
    (
        "fail",
        &[
            "configuration /etc/corosync/corosync.conf",
            "version 9 is newer",
        ],
    ),
    (
        "fail",
        &["directories /etc/pve/nodes/ghost", "guests are in it: 777"],
    ),
    (
        "warn",
        &["certificates", "nodes/n2/pve-ssl.pem", "expires in"],
    ),
    (
        "fail",
        &[
            "certificates",
            "nodes/n2/pve-ssl.pem",
            "not issued by the CA",
        ],
    ),
    ("warn", &["certificates n3", "does not know"]),
    ("fail", &["name n1", "10.9.9.9, which is not an address"]),
    (
        "fail",
        &["changes n1", "'pvecm create lab' was interrupted"],
    ),
    ("fail", &["time n3", "s ahead of this one's"]),
];

/// Returns the findings of a level as `CHECK SUBJECT: WHAT`.
fn found(report: &Value, level: &str) -> Vec<String> {
    let findings = report["findings"].as_array().unwrap();
    let of_level = findings.iter().filter(|it| it["level"] == level);
    of_level
        .map(|it| {
            let text = |key: &str| it[key].as_str().unwrap().to_owned();
            format!("{} {}: {}", text("check"), text("subject"), text("what"))
        })
        .collect()
}

fn check(report: &Value, level: &str, words: &[&str]) -> Result<()> {
    let found = found(report, level);
    let fits = |text: &String| words.iter().all(|word| text.contains(word));
    ensure!(
        found.iter().any(fits),
        "{words:?} in {found:#?} of {report:#}"
    );
    Ok(())
}

#[track_caller]
fn has(report: &Value, level: &str, words: &[&str]) {
    check(report, level, words).unwrap();
}

/// Waits for a report with all these findings.
fn await_report(host: &Host, findings: &[(&str, &[&str])]) -> Value {
    await_ok(DEADLINE, "a report with all findings", || {
        let report = document(host, "doctor");
        let mut findings = findings.iter();
        findings.try_for_each(|(level, words)| check(&report, level, words))?;
        Ok(report)
    })
}

fn make_certificate(host: &Host, name: &str, days: u32) {
    let script = format!(
        "openssl req -x509 -newkey rsa:2048 -nodes -keyout /root/{name}.key -out /root/{name}.pem \
         -days {days} -subj /CN=n2 2>&1"
    );
    host.run(&script);
}

#[test]
fn doctor_finds_cluster_faults() {
    or_skip!(can_run_clusters());
    for kind in KINDS {
        let cluster = Cluster::with_settings(&settings(3, kind)).unwrap();
        let host = cluster.lab.host(1);
        // The links are measured a moment after the start.
        let report = await_report(host, &[("ok", &["links n1: "]), ("ok", &["mtu n1: "])]);
        assert_eq!(found(&report, "fail"), Vec::<String>::new(), "{report:#}");
        assert_eq!(pvecm(host, "doctor").2, 0);
        has(&report, "ok", &["quorum n1: 3 of 3 votes present"]);
        has(&report, "ok", &["database", "passed all checks"]);
        has(
            &report,
            "ok",
            &["configuration", "the same as the cluster's"],
        );
        // Nothing listens on port 8006, so the clocks are unknown. That is not a failure.
        has(
            &report,
            "unknown",
            &["time n2", "no service at 10.77.0.2:8006"],
        );
        has(&report, "warn", &["certificates n1: this node has none"]);

        let _clock = plant(&cluster);
        let report = await_report(host, &PLANTED);
        assert_eq!(report["healthy"], false);
        let (text, _, code) = pvecm(host, "doctor");
        assert_eq!(code, 1, "{text}");
        assert_contains(
            &text,
            "-> 'chown root:root /etc/corosync/authkey; chmod 0400",
        );
        without_its_parts(cluster);
    }
}

/// Causes faults that can be found from node 1.
fn plant(cluster: &Cluster) -> lab::Program {
    let host = cluster.lab.host(1);
    cluster.lab.set_cable(2, 1, false).unwrap();
    let key = host.disk("etc/corosync/authkey");
    fs::set_permissions(key, Permissions::from_mode(0o644)).unwrap();
    let conf = host.disk("etc/corosync/corosync.conf");
    let text = fs::read_to_string(&conf).unwrap();
    let text = text.replace("config_version: 1", "config_version: 9");
    fs::write(conf, text).unwrap();
    host.run("mkdir -p /etc/pve/nodes/ghost/qemu-server");
    fs::write(cluster.path(1, "nodes/ghost/qemu-server/777.conf"), "x").unwrap();
    make_certificate(host, "n2", 5);
    make_certificate(host, "ca", 500);
    let copy = "mkdir -p /etc/pve/nodes/n2 /etc/pve/nodes/n3; \
                cp /root/ca.pem /etc/pve/pve-root-ca.pem; \
                cp /root/ca.pem /etc/pve/nodes/n3/pve-ssl.pem; \
                cp /root/n2.pem /etc/pve/nodes/n2/pve-ssl.pem";
    host.run(copy);
    let names = "sed 's/^10.77.0.1 .*/10.9.9.9 n1/; s/^10.78.0.1 .*//' /etc/hosts > /root/hosts \
                 && cp /root/hosts /etc/hosts";
    host.run(names);
    let journal = host.disk("var/lib/pve-cluster").join("pvecm-undo");
    fs::create_dir(&journal).unwrap();
    fs::write(
        journal.join("journal.json"),
        r#"{"command": "pvecm create lab", "undo": []}"#,
    )
    .unwrap();
    let other = cluster.lab.host(3);
    make_certificate(other, "shown", 5);
    let script = other.path("/root/wrong_clock.py");
    fs::write(script, WRONG_CLOCK).unwrap();
    let python = Path::new("/usr/bin/python3");
    other
        .start("clock", python, &["/root/wrong_clock.py"])
        .unwrap()
}

/// Stops the daemons one at a time.
fn without_its_parts(mut cluster: Cluster) {
    cluster.pmxcfs[0].take().unwrap().kill();
    let host = cluster.lab.host(1);
    let finds = |words: &[&str]| has(&document(host, "doctor"), "fail", words);
    finds(&["mount /etc/pve: the mount is stale"]);
    host.run("umount -l /etc/pve");
    finds(&["mount /etc/pve: the cluster file system is not mounted"]);
    cluster.corosync[0].take().unwrap().stop().unwrap();
    finds(&["quorum n1", "no daemon offers the service"]);

    // All that remains is a file that is not a database.
    let database = host.database();
    for suffix in ["-wal", "-shm"] {
        drop(fs::remove_file(format!("{}{suffix}", database.display())));
    }
    fs::write(&database, vec![7; 8192]).unwrap();
    finds(&["database", "config.db"]);
}

#[test]
fn hanging_daemons_differ_from_stopped_ones() {
    or_skip!(can_run_clusters());
    let cluster = Cluster::with_settings(&settings(1, "corosync-lite")).unwrap();
    let host = cluster.lab.host(1);
    for (daemon, sentence, remedy) in [
        (cluster.pmxcfs(1), "/etc/pve hangs on n1", "pve-cluster"),
        (cluster.corosync(1), "Corosync hangs on n1", "corosync"),
    ] {
        let daemon = daemon.unwrap();
        // Now the kernel can answer some questions itself.
        host.run("ls -l /etc/pve");
        daemon.freeze().unwrap();
        let remedy = format!("'systemctl restart {remedy}'");
        let report = document(host, "doctor");
        assert_eq!(report["health"]["sentence"], sentence);
        let findings = report["findings"].as_array().unwrap().iter();
        let mut findings = findings.map(Value::to_string);
        let fits = |it: String| it.contains("is running, but hangs") && it.contains(&remedy);
        assert!(findings.any(fits), "{report:#}");
        assert_contains(&pvecm(host, "status").1, &remedy);
        daemon.thaw().unwrap();
    }
}

#[test]
fn shutdowns_are_not_blamed_on_cables() {
    or_skip!(can_run());
    let lab = Lab::new(3).unwrap();
    let settings = settings(3, "corosync-lite:corosync");
    let mut ring = Corosync::start_cluster(&lab, &settings).unwrap();
    let observers = &lab.hosts()[..2];
    let await_links = |links: [bool; 2]| {
        for (host, (link, is_up)) in observers
            .iter()
            .flat_map(|it| [(it, (0, links[0])), (it, (1, links[1]))])
        {
            let key = format!("corosync-cmapctl -m stats -g stats.knet.node3.link{link}.connected");
            let wanted = format!("= {}\n", u8::from(is_up));
            await_true(DEADLINE, &key, || host.run(&key).ends_with(&wanted));
        }
    };
    let blamed = |host: &Host| {
        let words = document(host, "status")["words"]["links"].to_string();
        let warnings = found(&document(host, "doctor"), "warn").concat();
        [words, warnings].map(|text| text.contains("went down"))
    };
    for _ in 0..5 {
        await_links([true, true]);
        ring.pop().unwrap().stop().unwrap();
        await_links([false, false]);
        ring.push(Corosync::start(lab.host(3), &settings).unwrap());
        ring[2].await_members(lab.host(3), 3).unwrap();
    }
    await_links([true, true]);
    assert!(observers.iter().all(|host| blamed(host) == [false, false]));
    for is_plugged in [false, true].repeat(5) {
        lab.set_cable(3, 1, is_plugged).unwrap();
        await_links([true, is_plugged]);
    }
    for host in observers {
        await_true(DEADLINE, "a warning", || blamed(host) == [true, true]);
    }
}

#[test]
fn doctor_checks_standalone_node() {
    or_skip!(can_run());
    let lab = Lab::new(1).unwrap();
    let host = lab.host(1);
    let (text, errors, code) = pvecm(host, "doctor");
    assert!(
        text.starts_with("Node n1, not in a cluster\n"),
        "{text}{errors}"
    );
    assert_contains(&text, "the cluster file system is not mounted");
    assert_contains(
        &text,
        "-> 'systemctl reset-failed pve-cluster', then 'systemctl start pve-cluster'",
    );
    assert_eq!(code, 1, "{text}");
    // Only a configuration file exists.
    let mut settings = Settings::new(2);
    settings.totem = vec!["join:60".to_owned()];
    settings.install(host).unwrap();
    let report = document(host, "doctor");
    has(
        &report,
        "warn",
        &["configuration", "cannot read the file, which may affect n2"],
    );
    has(
        &report,
        "fail",
        &["quorum n1", "no daemon offers the service"],
    );
    has(&report, "unknown", &["configuration", "not compared"]);
    assert!(QuorumView::of(host).is_err());
}
