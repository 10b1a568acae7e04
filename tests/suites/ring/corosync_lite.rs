//! `corosync-lite` as a daemon: compatibility with the Corosync tools, startup and shutdown.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tests::expect::{assert_contains, await_key, await_log, await_ok, await_true};
use tests::lab::corosync::{Corosync, FORM_DEADLINE, Settings};
use tests::lab::daemon::{Pmxcfs, built};
use tests::lab::{Host, Lab, available, needs};
use tests::or_skip;
use tests::ring::is_complaint;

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
    let lab = or_skip!(lab(1));
    let host = lab.host(1);
    let daemon = start(&lab).remove(0);

    let quorum = host.run("corosync-quorumtool -s");
    assert_contains(&quorum, "Quorate:          Yes");
    assert_contains(&quorum, "Flags:            Quorate");
    let links = host.run("corosync-cfgtool -s");
    assert_contains(&links, "addr\t= 10.77.0.1");
    let map = host.run("corosync-cmapctl -g totem.cluster_name");
    assert_eq!(map, "totem.cluster_name (str) = lab\n");
    let map = host.run("corosync-cmapctl");
    assert_contains(&map, "runtime.votequorum.this_node_id (u32) = 1");
    host.run("corosync-cmapctl -m stats stats.srp.");
    let groups = host.run("corosync-cpgtool");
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
fn watchdog_of_systemd_is_turned_off() {
    let lab = or_skip!(lab(1));
    let host = lab.host(1);
    Settings::new(1).install(host).unwrap();
    let socket = UnixDatagram::bind(host.disk("etc/corosync/notify")).unwrap();
    socket.set_read_timeout(Some(FORM_DEADLINE)).unwrap();
    let daemon = binary().display().to_string();
    let args = ["NOTIFY_SOCKET=/etc/corosync/notify", &daemon, "-f"];
    let _daemon = host.start("watched", Path::new("env"), &args).unwrap();
    let await_message = |wanted: &str| {
        await_true(FORM_DEADLINE, wanted, || {
            let mut text = [0; 256];
            let length = socket.recv(&mut text).unwrap();
            text[..length].starts_with(wanted.as_bytes())
        });
    };
    await_message("WATCHDOG_USEC=0\n");
    await_message("READY=1");
}

#[test]
fn sctp_fails_the_test_but_not_the_start() {
    let lab = or_skip!(lab(1));
    let host = lab.host(1);
    Settings::new(1).install(host).unwrap();
    host.run("sed -i '/linknumber: 1/a knet_transport: sctp' /etc/corosync/corosync.conf");
    let (code, said) = failing_start(host, &["--test"]);
    assert_eq!(code, Some(8), "{said}");
    assert_contains(&said, "does not support SCTP links");
    let daemon = Corosync::start_program(host, &binary()).unwrap();
    daemon.await_members(host, 1).unwrap();
}

#[test]
fn reload_applies_or_rejects_changes() {
    let lab = or_skip!(lab(1));
    let host = lab.host(1);
    let mut settings = Settings::new(1);
    let daemon = start(&lab).remove(0);

    settings.config_version = 2;
    settings.token = Duration::from_millis(1500);
    settings.install(host).unwrap();
    host.run("corosync-cfgtool -R");
    let token = host.run("corosync-cmapctl -g runtime.config.totem.token");
    assert!(token.ends_with("= 1500\n"), "{token}");

    settings.config_version = 1;
    settings.install(host).unwrap();
    assert!(!host.sh("corosync-cfgtool -R").unwrap().status.success());
    let version = host.run("corosync-cmapctl -g totem.config_version");
    assert!(version.ends_with("= 2\n"), "{version}");
    let reload = format!("{} reload", binary().display());
    let reason = host.sh(&reload).unwrap().stderr;
    assert_contains(&reason, "the daemon rejected it");
    settings.config_version = 3;
    settings.install(host).unwrap();
    host.run(&reload);
    fs::write(host.disk("etc/corosync/corosync.conf"), "totem {\n").unwrap();
    assert!(!host.sh("corosync-cfgtool -R").unwrap().status.success());
    daemon.program().check_running().unwrap();

    host.run("corosync-cmapctl -s logging.debug str on");
    await_log(END_LIMIT, daemon.program(), "debug ");
    daemon.stop().unwrap();
}

#[test]
fn relative_configuration_path_survives_reload() {
    let lab = or_skip!(lab(1));
    let host = lab.host(1);
    Settings::new(1).install(host).unwrap();
    let command = format!(
        "cd /etc/corosync && exec {} -f -c corosync.conf",
        binary().display()
    );
    let daemon = host
        .start("relative", Path::new("sh"), &["-c", &command])
        .unwrap();
    let ask = || host.sh_ok("corosync-cfgtool -s");
    await_ok(FORM_DEADLINE, "an answer", ask);
    host.run("corosync-cfgtool -R");
    assert_eq!(daemon.stop(END_LIMIT).unwrap().code(), Some(0));
}

#[test]
fn users_need_permission() {
    let lab = or_skip!(lab(1));
    let host = lab.host(1);
    let daemon = start(&lab).remove(0);
    let as_nobody = "setpriv --reuid 65534 --regid 65534 --clear-groups corosync-cmapctl -g \
                     totem.version";
    assert!(!host.sh(as_nobody).unwrap().status.success());
    let advice = "may not connect: add one of them to a uidgid section";
    await_log(END_LIMIT, daemon.program(), advice);
    host.run("corosync-cmapctl -s uidgid.uid.65534 u8 1");
    assert_eq!(host.run(as_nobody), "totem.version (u32) = 2\n");
    host.run("corosync-cmapctl -d uidgid.uid.65534");
    assert!(!host.sh(as_nobody).unwrap().status.success());

    let dir = host.disk("etc/corosync/uidgid.d");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("nobody"), "uidgid {\n  gid: 65534\n}\n").unwrap();
    host.run("corosync-cfgtool -R");
    host.run(as_nobody);
    daemon.stop().unwrap();
}

/// The manual has `--test` run before a node switches.
#[test]
fn check_rejects_other_encryption_than_installed_corosync() {
    let lab = or_skip!(lab(1));
    let host = lab.host(1);
    Settings::new(1).install(host).unwrap();
    host.run("mount -t tmpfs none /usr/local/sbin");
    let check = |features: &str, lines: &str| {
        let version = format!("Corosync Cluster Engine, version '3.2.0' {features} aes-256-cbc");
        let stand_in = format!("#!/bin/sh\necho \"{version}\"\n");
        fs::write(host.path("usr/local/sbin/corosync"), stand_in).unwrap();
        host.run("chmod +x /usr/local/sbin/corosync");
        let text = Settings::new(1).render();
        let text = text.replace("crypto_cipher: aes256\n  crypto_hash: sha256", lines);
        fs::write(host.disk("etc/corosync/corosync.conf"), text).unwrap();
        failing_start(host, &["-t"])
    };
    let long = |bits| format!("secauth: on\ncrypto_cipher: aes-{bits}-cbc");
    assert_eq!(check("unencrypted", "").0, Some(0));
    assert_eq!(check("enforce_encryption", &long(256)).0, Some(0));
    for (features, lines, advice) in [
        ("enforce_encryption", "", "write 'secauth: on'"),
        ("unencrypted", &long(128), "write 'aes128'"),
    ] {
        let (code, text) = check(features, lines);
        assert_eq!(code, Some(8));
        assert_contains(&text, advice);
    }
}

#[test]
fn start_errors_have_codes_of_corosync() {
    let lab = or_skip!(lab(1));
    let host = lab.host(1);
    let (code, text) = failing_start(host, &["-f"]);
    assert_eq!(code, Some(8));
    assert_contains(&text, "/etc/corosync/corosync.conf");

    let settings = Settings::new(1);
    settings.install(host).unwrap();
    assert_eq!(failing_start(host, &["-t"]).0, Some(0));
    let conf = host.disk("etc/corosync/corosync.conf");
    fs::write(&conf, format!("{}what\n", settings.render())).unwrap();
    let (code, text) = failing_start(host, &["-t"]);
    assert_eq!(code, Some(8));
    assert_contains(&text, "\n  what\n  ^\n");
    let daemon = start(&lab).remove(0);
    let (code, text) = failing_start(host, &["-f"]);
    assert_eq!(code, Some(18));
    assert_contains(&text, "already running (process ");
    // Any unfinished file belongs to the running daemon.
    let unfinished = host.disk("var/lib/corosync/ringid_1.new");
    fs::write(&unfinished, "x").unwrap();
    let before = fs::read(host.disk("var/lib/corosync/ringid_1")).unwrap();
    let other = ["-f", "--pid-file", "/run/other.pid"];
    let (code, text) = failing_start(host, &other);
    assert_eq!(code, Some(18));
    let pid = host.run("cat /run/corosync.pid");
    let holder = format!(
        "state directory: Another Corosync instance is already running (process {},",
        pid.trim()
    );
    assert_contains(&text, &holder);
    assert!(unfinished.exists());
    assert_eq!(
        fs::read(host.disk("var/lib/corosync/ringid_1")).unwrap(),
        before
    );
    let elsewhere = [&other[..], &["--state-dir", "/run/other"]].concat();
    let (code, text) = failing_start(host, &elsewhere);
    assert_eq!(code, Some(18));
    assert_contains(&text, "is offered by another program");
    daemon.stop().unwrap();

    let (code, text) = failing_start(host, &["-f", "--state-dir", "/proc/nothing"]);
    assert_eq!(code, Some(16), "{text}");
}

#[test]
fn another_user_on_a_socket_is_named_and_not_trusted() {
    const LISTEN: &str = r"import select, socket
servers = [socket.socket(socket.AF_UNIX) for _ in range(2)]
for server, name in zip(servers, ['cmap', 'quorum']):
    server.bind('\0' + name.ljust(107, '\0'))
    server.listen()
print('listening', flush=True)
while True:
    client, _ = select.select(servers, [], [])[0][0].accept()
    print('asked:', bool(client.recv(99)), flush=True)
    client.close()";
    or_skip!(available(&needs::MOUNTS));
    let lab = or_skip!(lab(1));
    let host = lab.host(1);
    Settings::new(1).install(host).unwrap();
    let user = "--reuid 65534 --regid 65534 --clear-groups /usr/bin/python3 -c";
    let words = Vec::from_iter(user.split(' ').chain([LISTEN]));
    let holder = host.start("holder", Path::new("setpriv"), &words).unwrap();
    await_log(END_LIMIT, &holder, "listening");
    let named = "(python3) of the user nobody";
    let ask = || {
        host.sh(&format!("'{}' status", binary().display()))
            .unwrap()
            .text()
    };
    assert_contains(&ask(), named);
    let pmxcfs = Pmxcfs::start(host, &[]).unwrap();
    await_log(END_LIMIT, pmxcfs.program(), named);
    pmxcfs.stop_ok().unwrap();
    assert!(!holder.log().contains("asked: True"));

    // The owner of the key may run the daemon.
    host.run("touch /etc/corosync/authkey; chown nobody /etc/corosync/authkey");
    assert!(!ask().contains(named));
    await_log(END_LIMIT, &holder, "asked: True");
    assert_eq!(failing_start(host, &["-f"]).0, Some(18));
    host.run("chown root /etc/corosync/authkey");

    let daemon = host.start("waiting", &binary(), &["-f"]).unwrap();
    await_log(END_LIMIT, &daemon, named);
    holder.kill();
    await_key(FORM_DEADLINE, host, "totem.version", 2);
}

#[test]
fn background_start_returns_when_ready() {
    let lab = or_skip!(lab(1));
    let host = lab.host(1);
    let settings = Settings::new(1);
    settings.install(host).unwrap();
    host.run(&format!("{} > /dev/null 2>&1", binary().display()));
    host.run("corosync-quorumtool -s");
    host.run("kill $(cat /run/corosync.pid)");
    let gone = || !host.path("/run/corosync.pid").exists();
    await_true(END_LIMIT, "end of the daemon", gone);
}

#[test]
fn removed_address_takes_its_link_down() {
    let lab = or_skip!(lab(3));
    let hosts: Vec<_> = lab.hosts().iter().collect();
    let all = start(&lab);
    let address = hosts[0].address(0);
    let device = hosts[0].run(&format!("ip -o addr show to {address} | cut -d' ' -f2"));
    let device = device.trim();
    hosts[0].run(&format!("ip addr del {address}/24 dev {device}"));
    let link = |number: &str| {
        status(hosts[0])["nodes"][1]["links"][number]["up"]
            .as_bool()
            .unwrap_or(false)
    };
    await_true(FORM_DEADLINE, "loss of link 0", || !link("0") && link("1"));
    hosts[0].run(&format!("ip addr add {address}/24 dev {device}"));
    await_true(FORM_DEADLINE, "return of link 0", || link("0") && link("1"));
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
    hosts[0].run("corosync-cfgtool -R");
    let token = settings.token.as_millis();
    for host in &hosts[..2] {
        await_key(FORM_DEADLINE, host, "runtime.config.totem.token", token);
    }
    let last = all.pop().unwrap();
    hosts[0].run("corosync-cfgtool -k 3");
    let ended = last.program().wait(END_LIMIT).unwrap();
    assert_eq!(ended.code(), Some(255));
    for (host, daemon) in hosts.iter().zip(&all) {
        daemon.await_members(host, 2).unwrap();
    }
    for daemon in all {
        daemon.stop().unwrap();
    }
}
