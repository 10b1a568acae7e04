//! `corosync-lite` as a daemon: compatibility with the Corosync tools, startup and shutdown.

#![expect(
    clippy::unwrap_used,
    reason = "functions that tests share fail the test as tests do"
)]

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tests::lab::corosync::{Corosync, FORM_DEADLINE, Settings};
use tests::lab::daemon::built;
use tests::lab::{Host, Lab, available, needs};
use tests::ring::is_complaint;
use tests::wait::eventually;

const END_LIMIT: Duration = Duration::from_secs(20);

fn lab(hosts: usize) -> Option<Lab> {
    available(&needs::RING).then(|| Lab::new(hosts).unwrap())
}

fn binary() -> PathBuf {
    built("corosync-lite", "COROSYNC_LITE_BIN").unwrap()
}

/// Starts a daemon that is expected to fail. Returns its exit code and its output.
fn failing_start(host: &Host, args: &[&str]) -> (Option<i32>, String) {
    let daemon = host.start("failing", &binary(), args).unwrap();
    let status = daemon.wait(END_LIMIT).unwrap();
    (status.code(), daemon.log())
}

/// Starts the daemons of all hosts with the default settings, and waits for their ring.
fn start(lab: &Lab) -> Vec<Corosync> {
    let settings = Settings::new(lab.hosts().len()).with_messaging("corosync-lite");
    Corosync::start_cluster(lab, &settings).unwrap()
}

/// Returns the output of `status --json`.
fn status(host: &Host) -> serde_json::Value {
    let command = format!("{} status --json", binary().display());
    let output = host.sh(&command).unwrap();
    serde_json::from_str(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}", output.stderr))
}

#[test]
fn corosync_tools_work_with_one_node() {
    let Some(lab) = lab(1) else { return };
    let host = lab.host(1);
    let daemon = start(&lab).remove(0);

    let quorum = host.sh_ok("corosync-quorumtool -s").unwrap();
    assert!(quorum.contains("Quorate:          Yes"), "{quorum}");
    assert!(quorum.contains("Flags:            Quorate"), "{quorum}");
    let links = host.sh_ok("corosync-cfgtool -s").unwrap();
    assert!(links.contains("addr\t= 10.77.0.1"), "{links}");
    let map = host
        .sh_ok("corosync-cmapctl -g totem.cluster_name")
        .unwrap();
    assert_eq!(map, "totem.cluster_name (str) = lab\n");
    let map = host.sh_ok("corosync-cmapctl").unwrap();
    assert!(
        map.contains("runtime.votequorum.this_node_id (u32) = 1"),
        "{map}"
    );
    host.sh_ok("corosync-cmapctl -m stats stats.srp.").unwrap();
    let groups = host.sh_ok("corosync-cpgtool").unwrap();
    assert!(groups.starts_with("Group Name"), "{groups}");

    let status = status(host);
    assert_eq!(status["ring"]["members"], serde_json::json!([1]));
    assert_eq!(status["quorum"]["quorate"], true);
    let log = daemon.program().log();
    assert_eq!(log.lines().find(|line| is_complaint(line)), None);
    daemon.stop().unwrap();
    assert!(!host.path("/run/corosync.pid").exists());
    let left = fs::read_dir(host.path("/dev/shm")).unwrap().count();
    assert_eq!(left, 0, "files of clients stay behind");
}

#[test]
fn reload_applies_or_rejects_changes() {
    let Some(lab) = lab(1) else { return };
    let host = lab.host(1);
    let mut settings = Settings::new(1);
    let daemon = start(&lab).remove(0);

    settings.config_version = 2;
    settings.token = Duration::from_millis(1500);
    settings.install(host).unwrap();
    host.sh_ok("corosync-cfgtool -R").unwrap();
    let token = host
        .sh_ok("corosync-cmapctl -g runtime.config.totem.token")
        .unwrap();
    assert!(token.ends_with("= 1500\n"), "{token}");

    settings.config_version = 1;
    settings.install(host).unwrap();
    assert!(!host.sh("corosync-cfgtool -R").unwrap().status.success());
    let version = host
        .sh_ok("corosync-cmapctl -g totem.config_version")
        .unwrap();
    assert!(version.ends_with("= 2\n"), "{version}");
    let reload = format!("{} reload", binary().display());
    let reason = host.sh(&reload).unwrap().stderr;
    assert!(reason.contains("the daemon rejected it"), "{reason}");
    settings.config_version = 3;
    settings.install(host).unwrap();
    host.sh_ok(&reload).unwrap();
    fs::write(host.disk("etc/corosync/corosync.conf"), "totem {\n").unwrap();
    assert!(!host.sh("corosync-cfgtool -R").unwrap().status.success());
    daemon.program().check_running().unwrap();

    host.sh_ok("corosync-cmapctl -s logging.debug str on")
        .unwrap();
    eventually(END_LIMIT, "debug messages", || {
        daemon.program().log().contains("debug ")
    })
    .unwrap();
    daemon.stop().unwrap();
}

#[test]
fn relative_configuration_path_survives_reload() {
    let Some(lab) = lab(1) else { return };
    let host = lab.host(1);
    Settings::new(1).install(host).unwrap();
    let command = format!(
        "cd /etc/corosync && exec {} -f -c corosync.conf",
        binary().display()
    );
    let daemon = host
        .start("relative", Path::new("sh"), &["-c", &command])
        .unwrap();
    eventually(FORM_DEADLINE, "an answer", || {
        host.sh("corosync-cfgtool -s")
            .is_ok_and(|it| it.status.success())
    })
    .unwrap();
    host.sh_ok("corosync-cfgtool -R").unwrap();
    assert_eq!(daemon.stop(END_LIMIT).unwrap().code(), Some(0));
}

#[test]
fn users_need_permission() {
    let Some(lab) = lab(1) else { return };
    let host = lab.host(1);
    let daemon = start(&lab).remove(0);
    let as_nobody = "setpriv --reuid 65534 --regid 65534 --clear-groups corosync-cmapctl -g \
                     totem.version";
    assert!(!host.sh(as_nobody).unwrap().status.success());
    eventually(END_LIMIT, "advice for the user", || {
        let advice = "may not connect: add one of them to a uidgid section";
        daemon.program().log().contains(advice)
    })
    .unwrap();
    host.sh_ok("corosync-cmapctl -s uidgid.uid.65534 u8 1")
        .unwrap();
    assert_eq!(host.sh_ok(as_nobody).unwrap(), "totem.version (u32) = 2\n");
    host.sh_ok("corosync-cmapctl -d uidgid.uid.65534").unwrap();
    assert!(!host.sh(as_nobody).unwrap().status.success());

    let dir = host.disk("etc/corosync/uidgid.d");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("nobody"), "uidgid {\n  gid: 65534\n}\n").unwrap();
    host.sh_ok("corosync-cfgtool -R").unwrap();
    host.sh_ok(as_nobody).unwrap();
    daemon.stop().unwrap();
}

#[test]
fn start_errors_have_codes_of_corosync() {
    let Some(lab) = lab(1) else { return };
    let host = lab.host(1);
    let (code, text) = failing_start(host, &["-f"]);
    assert_eq!(code, Some(8));
    assert!(text.contains("/etc/corosync/corosync.conf"), "{text}");

    let settings = Settings::new(1);
    settings.install(host).unwrap();
    assert_eq!(failing_start(host, &["-t"]).0, Some(0));
    let conf = host.disk("etc/corosync/corosync.conf");
    fs::write(&conf, format!("{}what\n", settings.render())).unwrap();
    let (code, text) = failing_start(host, &["-t"]);
    assert_eq!(code, Some(8));
    assert!(text.contains("\n  what\n  ^\n"), "{text}");
    let daemon = start(&lab).remove(0);
    let (code, text) = failing_start(host, &["-f"]);
    assert_eq!(code, Some(18));
    assert!(text.contains("already running (process "), "{text}");
    // Any unfinished file belongs to the running daemon.
    let unfinished = host.disk("var/lib/corosync/ringid_1.new");
    fs::write(&unfinished, "x").unwrap();
    let before = fs::read(host.disk("var/lib/corosync/ringid_1")).unwrap();
    let other = ["-f", "--pid-file", "/run/other.pid"];
    let (code, text) = failing_start(host, &other);
    assert_eq!(code, Some(18));
    let pid = host.sh_ok("cat /run/corosync.pid").unwrap();
    let holder = format!(
        "state directory: Another Corosync instance is already running (process {},",
        pid.trim()
    );
    assert!(text.contains(&holder), "{text}");
    assert!(unfinished.exists());
    assert_eq!(
        fs::read(host.disk("var/lib/corosync/ringid_1")).unwrap(),
        before
    );
    let elsewhere = [&other[..], &["--state-dir", "/run/other"]].concat();
    let (code, text) = failing_start(host, &elsewhere);
    assert_eq!(code, Some(18));
    assert!(text.contains("is offered by another program"), "{text}");
    daemon.stop().unwrap();

    let (code, text) = failing_start(host, &["-f", "--state-dir", "/proc/nothing"]);
    assert_eq!(code, Some(16), "{text}");
}

#[test]
fn background_start_returns_when_ready() {
    let Some(lab) = lab(1) else { return };
    let host = lab.host(1);
    let settings = Settings::new(1);
    settings.install(host).unwrap();
    host.sh_ok(&format!("{} > /dev/null 2>&1", binary().display()))
        .unwrap();
    host.sh_ok("corosync-quorumtool -s").unwrap();
    host.sh_ok("kill $(cat /run/corosync.pid)").unwrap();
    let gone = || !host.path("/run/corosync.pid").exists();
    eventually(END_LIMIT, "end of the daemon", gone).unwrap();
}

#[test]
fn removed_address_takes_its_link_down() {
    let Some(lab) = lab(3) else { return };
    let hosts: Vec<_> = lab.hosts().iter().collect();
    let all = start(&lab);
    let address = hosts[0].address(0);
    let device = hosts[0]
        .sh_ok(&format!("ip -o addr show to {address} | cut -d' ' -f2"))
        .unwrap();
    let device = device.trim();
    hosts[0]
        .sh_ok(&format!("ip addr del {address}/24 dev {device}"))
        .unwrap();
    let link = |number: &str| {
        status(hosts[0])["nodes"][1]["links"][number]["up"]
            .as_bool()
            .unwrap_or(false)
    };
    eventually(FORM_DEADLINE, "loss of link 0", || !link("0") && link("1")).unwrap();
    hosts[0]
        .sh_ok(&format!("ip addr add {address}/24 dev {device}"))
        .unwrap();
    eventually(FORM_DEADLINE, "return of link 0", || link("0") && link("1")).unwrap();
    for (host, daemon) in hosts.iter().zip(&all) {
        daemon.await_members(host, 3).unwrap();
    }
    a_node_that_is_put_out_says_goodbye(&hosts, all);
}

/// The remaining nodes do not have to wait for a timeout.
fn a_node_that_is_put_out_says_goodbye(hosts: &[&Host], mut all: Vec<Corosync>) {
    let mut settings = Settings::new(3);
    settings.config_version += 1;
    settings.token = 10 * FORM_DEADLINE;
    for host in hosts {
        settings.install(host).unwrap();
    }
    hosts[0].sh_ok("corosync-cfgtool -R").unwrap();
    let token = format!("= {}\n", settings.token.as_millis());
    for host in &hosts[..2] {
        eventually(FORM_DEADLINE, "the new timeout", || {
            let key = host.sh("corosync-cmapctl -g runtime.config.totem.token");
            key.is_ok_and(|key| key.stdout.ends_with(&token))
        })
        .unwrap();
    }
    let last = all.pop().unwrap();
    hosts[0].sh_ok("corosync-cfgtool -k 3").unwrap();
    let ended = last.program().wait(END_LIMIT).unwrap();
    assert_eq!(ended.code(), Some(255));
    for (host, daemon) in hosts.iter().zip(&all) {
        daemon.await_members(host, 2).unwrap();
    }
    for daemon in all {
        daemon.stop().unwrap();
    }
}
