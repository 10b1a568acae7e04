//! Startup and shutdown of the daemon, and its messages when it fails.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::process::ExitStatus;
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use rusqlite::types::Value;
use tests::expect::{assert_contains, await_ok, await_path, await_true};
use tests::files;
use tests::lab::compare::read_database;
use tests::lab::corosync::Settings;
use tests::lab::daemon::{MOUNT_DEADLINE, MOUNT_POINT, Pmxcfs, STOP_DEADLINE, binary};
use tests::lab::process::Usage;
use tests::lab::pve2::Service;
use tests::lab::{Host, Lab, available, needs};
use tests::or_skip;
use tests::wait::{measure_until, now};

/// How long a second instance waits for the first one to exit.
const TAKEOVER_WAIT: Duration = Duration::from_secs(10);
const PID_FILE: &str = "/run/pve-cluster.pid";
const RESTART_FLAG: &str = "/run/pve-cluster/cfs-restart-flag";

fn lab() -> Option<Lab> {
    available(&needs::MOUNTS).then(|| Lab::new(1).unwrap())
}

/// Starts a daemon that is expected to fail. Returns its exit code and its log.
fn failing_start(host: &Host, args: &[&str], deadline: Duration) -> (Option<i32>, String) {
    let daemon = Pmxcfs::spawn(host, &binary().unwrap(), args).unwrap();
    let status = daemon.program().wait(deadline).unwrap();
    (status.code(), daemon.program().log())
}

/// Waits for the PID file, which is written after the mount responds, and returns the PID.
fn await_pid(host: &Host) -> String {
    let read = || Ok(fs::read_to_string(host.path(PID_FILE))?);
    let text = await_ok(MOUNT_DEADLINE, "the PID file", read);
    text.trim().to_owned()
}

fn has_wal(host: &Host) -> bool {
    fs::exists(host.database().with_extension("db-wal")).unwrap()
}

#[test]
fn client_that_has_waited_for_the_mount_finds_the_service() {
    let lab = or_skip!(lab());
    let host = lab.host(1);
    let pid = host.pid().unwrap();
    let lists = |table: &str, entry: &str| {
        let text = fs::read_to_string(format!("/proc/{pid}/{table}")).unwrap();
        text.contains(entry)
    };
    for _ in 0..5 {
        let daemon = Pmxcfs::spawn(host, &binary().unwrap(), &["-l"]).unwrap();
        let is_mounted = || lists("mountinfo", &format!(" {MOUNT_POINT} "));
        measure_until(MOUNT_DEADLINE, "the mount", is_mounted).unwrap();
        assert!(lists("net/unix", "@pve2"));
        Service::on(host).unwrap().guests().unwrap();
        daemon.stop().unwrap();
    }
}

#[test]
fn second_instance_waits_or_takes_over() {
    let lab = or_skip!(lab());
    let host = lab.host(1);
    let first = Pmxcfs::start(host, &["-l"]).unwrap();
    files::replace(&first.path("f"), b"text").unwrap();
    let pid = await_pid(host);

    let start = now();
    let second = Pmxcfs::spawn(host, &binary().unwrap(), &["-l"]).unwrap();
    let status = second
        .program()
        .wait(TAKEOVER_WAIT + STOP_DEADLINE)
        .unwrap();
    assert_eq!(status.code(), Some(255));
    assert!(start.elapsed() >= TAKEOVER_WAIT);
    let log = second.program().log();
    let named = format!("locked by process {pid}");
    assert_contains(&log, &named);
    assert_contains(&log, "unable to acquire pmxcfs lock");
    first.program().check_running().unwrap();
    assert_eq!(fs::read(first.path("f")).unwrap(), b"text");

    let third = Pmxcfs::spawn(host, &binary().unwrap(), &["-l"]).unwrap();
    await_true(MOUNT_DEADLINE, "an instance that waits", || {
        third.program().log().matches("waiting 10 seconds").count() == 2
    });
    let start = now();
    assert!(first.stop().unwrap().success());
    third.await_mounted().unwrap();
    let taken = start.elapsed();
    assert!(
        taken < TAKEOVER_WAIT * 4 / 5,
        "not when it was free: {taken:?}"
    );
    assert_eq!(fs::read(third.path("f")).unwrap(), b"text");
}

#[test]
fn stale_mount_in_use_is_replaced() {
    let lab = or_skip!(lab());
    let host = lab.host(1);
    let daemon = Pmxcfs::start(host, &["-l"]).unwrap();
    files::replace(&daemon.path("f"), b"text").unwrap();
    assert!(daemon.stop().unwrap().success());
    for script in [
        "exec sleep 600",
        "exec 3<f; exec sleep 600",
        "exec 3>>f; exec sleep 600",
    ] {
        let script = format!("cd {MOUNT_POINT}; touch /run/inside; {script}");
        let daemon = Pmxcfs::start(host, &["-l"]).unwrap();
        let user = host
            .start("user", "bash".as_ref(), &["-c", &script])
            .unwrap();
        let inside = host.path("/run/inside");
        await_path(MOUNT_DEADLINE, &inside);
        daemon.kill();
        let daemon = Pmxcfs::start(host, &["-l"]).unwrap();
        assert_eq!(fs::read(daemon.path("f")).unwrap(), b"text", "{script}");
        files::append(&daemon.path("f"), b"").unwrap();
        let mounts = host.run("cat /proc/mounts");
        assert_eq!(mounts.matches(" /etc/pve fuse ").count(), 1, "{mounts}");
        user.check_running().unwrap();
        fs::remove_file(&inside).unwrap();
        assert!(daemon.stop().unwrap().success());
    }
}

#[test]
fn usage_errors_have_reason_and_code() {
    let lab = or_skip!(lab());
    let host = lab.host(1);
    let code = |args: &[&str]| failing_start(host, args, STOP_DEADLINE).0;
    assert_eq!(code(&["--nonsense"]), Some(1));
    assert_eq!(code(&["/somewhere"]), Some(255));
    assert_eq!(code(&["-l", "--group", "no-such-group"]), Some(255));

    host.run("mkdir /run/other && touch /run/other/left-behind.cfg");
    let (code, log) = failing_start(host, &["-l", "--mountpoint", "/run/other"], STOP_DEADLINE);
    assert_eq!(code, Some(255));
    assert!(
        log.contains("not empty") && log.contains("left-behind.cfg"),
        "{log}"
    );
}

#[test]
fn stray_files_are_moved_aside_and_later_writes_fail() {
    let lab = or_skip!(lab());
    let host = lab.host(1);
    // An immutable directory on the machine's disk would outlast the lab.
    host.run("cp -a /etc /run/etc && mount --bind /run/etc /etc");
    host.run("mkdir /etc/pve/nodes && echo kept >/etc/pve/nodes/stray.cfg");
    let can_protect = host.sh("chattr +i /etc/pve").unwrap().status.success();
    let program = binary().unwrap().display().to_string();
    let args = ["PMXCFS_PROTECT_MOUNTPOINT=1", &program, "-l", "-f"];
    for name in ["first", "second"] {
        let daemon = host.start(name, "env".as_ref(), &args).unwrap();
        tests::expect::await_log(STOP_DEADLINE, &daemon, "serving '/etc/pve'");
        host.run("echo new >/etc/pve/file && ! test -e /etc/pve/nodes/stray.cfg");
        daemon.stop(STOP_DEADLINE).unwrap();
        assert_eq!(host.run("cat /etc/pve.stray-*/nodes/stray.cfg"), "kept\n");
        let write = host.sh("touch /etc/pve/late && rm /etc/pve/late").unwrap();
        assert_eq!(write.status.success(), !can_protect);
    }
}

#[test]
fn lines_for_the_journal_have_priority_and_no_time() {
    let lab = or_skip!(lab());
    let script = format!(
        "mkdir -p /run/systemd/journal && touch /run/systemd/journal/socket /run/stream && \
         JOURNAL_STREAM=$(stat -c %d:%i /run/stream) {} -f -l --group no-such-group 2>/run/stream; \
         cat /run/stream",
        binary().unwrap().display()
    );
    let log = lab.host(1).run(&script);
    let last = log.lines().find(|line| line.contains("no-such-group"));
    let text = last.and_then(|line| line.strip_prefix("<3>"));
    assert!(
        text.is_some_and(|it| it.starts_with(char::is_alphabetic)),
        "{log}"
    );
}

/// The Debian installer sets up hosts like this.
#[test]
fn host_name_may_resolve_to_loopback() {
    let lab = or_skip!(lab());
    let host = lab.host(1);
    host.run("echo 127.0.1.1 n1 >/etc/hosts; echo 'hosts: files' >/etc/nsswitch.conf");
    // Without a cluster, the address is not needed.
    let daemon = Pmxcfs::start(host, &[]).unwrap();
    let log = daemon.program().log();
    assert_contains(&log, "Unable to resolve node name 'n1'");
    assert!(daemon.stop().unwrap().success());
    let daemon = Pmxcfs::start(host, &["-l"]).unwrap();
    assert_contains(&daemon.program().log(), "WARN");
    let elsewhere = Settings::new(2).render();
    let elsewhere = elsewhere.replace(&host.address(0), "192.0.2.1");
    let elsewhere = elsewhere.replace(&host.address(1), "198.51.100.1");
    files::replace(&daemon.path("corosync.conf"), elsewhere.as_bytes()).unwrap();
    assert!(daemon.stop().unwrap().success());
    // The address of a link comes later than another one, as from DHCP next to Docker's bridge.
    host.run("ip link set eth1 down");
    let daemon = Pmxcfs::start(host, &[]).unwrap();
    let resolved = |address: &str| format!("resolved node name 'n1' to '{address}'");
    assert_contains(&daemon.program().log(), &resolved("192.0.2.1"));
    host.run("ip address add 198.51.100.1/24 dev eth0");
    await_true(MOUNT_DEADLINE, "the address to be noticed", || {
        daemon.program().log().contains(&resolved("198.51.100.1"))
    });
    assert!(daemon.stop().unwrap().success());
    // If its links are given by name, the daemon cannot know which of several addresses to use.
    let daemon = Pmxcfs::start(host, &["-l"]).unwrap();
    let named = elsewhere.replace("192.0.2.1", "n1.ring0");
    let named = named.replace("198.51.100.1", "n1.ring1");
    files::replace(&daemon.path("corosync.conf"), named.as_bytes()).unwrap();
    assert!(daemon.stop().unwrap().success());
    let (code, log) = failing_start(host, &[], STOP_DEADLINE);
    assert_eq!(code, Some(255));
    assert_contains(&log, "write the one that other nodes reach");
    // With a single address the choice is clear.
    host.run("ip address del 198.51.100.1/24 dev eth0");
    let daemon = Pmxcfs::start(host, &[]).unwrap();
    assert_contains(&daemon.program().log(), &resolved(&host.address(0)));
}

#[test]
fn background_start_returns_when_mounted() {
    let lab = or_skip!(lab());
    let host = lab.host(1);
    let binary = binary().unwrap();
    let binary = binary.to_str().unwrap();
    // The files exist as soon as the command returns, without waiting.
    let text = host.run(&format!(
        "{binary} -l && cat {MOUNT_POINT}/.version && cat {PID_FILE}"
    ));
    assert_contains(&text, "starttime");
    let meta = fs::metadata(host.path(PID_FILE)).unwrap();
    assert_eq!(
        (meta.mode() & 0o7777, meta.uid(), meta.gid()),
        (0o644, 0, 0)
    );
    let pid: u32 = text.lines().last().unwrap().parse().unwrap();
    assert_eq!(host.run(&format!("readlink /proc/{pid}/cwd")), "/\n");
    assert!(!host.path(RESTART_FLAG).exists());
    host.run("grep -q @pve2 /proc/net/unix");

    let second = host.sh(&format!("{binary} -l --mountpoint /mnt")).unwrap();
    assert_eq!(second.status.code(), Some(255));
    let said = second.stderr;
    assert!(
        said.contains("pmxcfs lock"),
        "the parent's terminal: {said}"
    );

    host.run(&format!("kill {pid}"));
    await_true(STOP_DEADLINE, "the end of the daemon", || {
        !host.path(PID_FILE).exists()
    });
    let flag = fs::metadata(host.path(RESTART_FLAG)).unwrap();
    assert_eq!((flag.mode() & 0o7777, flag.len()), (0o440, 0));
    host.run(&format!("{binary} -l"));
    assert!(!host.path(RESTART_FLAG).exists());
    host.run(&format!("kill $(cat {PID_FILE})"));
}

#[test]
fn first_start_imports_configuration_of_host() {
    let lab = or_skip!(lab());
    let host = lab.host(1);
    let settings = Settings::new(1);
    settings.install(host).unwrap();
    let daemon = Pmxcfs::start(host, &[]).unwrap();
    let rows = read_database(&host.database()).unwrap();
    let (inode, row) = rows
        .iter()
        .find(|(_, row)| row["name"] == Value::Text("corosync.conf".into()))
        .unwrap();
    assert_eq!(*inode, 2);
    assert_eq!(
        (&row["version"], &row["writer"]),
        (&Value::Integer(3), &Value::Integer(0))
    );
    assert_eq!(rows[&0]["version"], Value::Integer(3));
    let text = fs::read_to_string(daemon.path("corosync.conf")).unwrap();
    assert_eq!(text, settings.render());
    assert!(daemon.stop().unwrap().success());

    // For recovery, the node can still run in local mode.
    let daemon = Pmxcfs::start(host, &["-l"]).unwrap();
    files::replace(&daemon.path("f"), b"text").unwrap();
}

#[test]
fn damaged_database_is_rejected_unchanged() {
    let lab = or_skip!(lab());
    let host = lab.host(1);
    let daemon = Pmxcfs::start(host, &["-l"]).unwrap();
    for number in 0..200 {
        files::replace(&daemon.path(format!("f{number}")), &[b'x'; 3_000]).unwrap();
    }
    assert!(daemon.stop().unwrap().success());
    let good = fs::read(host.database()).unwrap();
    let mut torn = good.clone();
    torn[4096 * 3..4096 * 6].fill(0xa5);
    let cut = &good[..good.len() / 2 / 4096 * 4096];
    for (what, bad) in [
        ("overwritten pages", torn.as_slice()),
        ("half a file", cut),
        (
            "no database",
            b"this is not a database, but long enough to be looked at".as_slice(),
        ),
    ] {
        fs::write(host.database(), bad).unwrap();
        let (code, log) = failing_start(host, &["-l"], STOP_DEADLINE);
        assert_eq!(code, Some(255), "{what}");
        assert!(log.contains("config.db"), "{what}: {log}");
        assert_eq!(fs::read(host.database()).unwrap(), bad, "{what}: changed");
        assert!(!has_wal(host), "{what}");
    }
    fs::write(host.database(), &good).unwrap();
    let daemon = Pmxcfs::start(host, &["-l"]).unwrap();
    assert_eq!(fs::read(daemon.path("f199")).unwrap(), [b'x'; 3_000]);
}

#[test]
fn external_unmount_is_failure() {
    let lab = or_skip!(lab());
    let host = lab.host(1);
    for command in ["umount", "umount -l"] {
        let daemon = Pmxcfs::start(host, &["-l"]).unwrap();
        // Written on the host: a program that another test starts meanwhile would inherit a file
        // that is open here, and the mount would be busy.
        host.run(&format!(
            "echo text > {MOUNT_POINT}/f && {command} {MOUNT_POINT}"
        ));
        let status = daemon.program().wait(STOP_DEADLINE).unwrap();
        assert_eq!(status.code(), Some(255), "{command}");
        assert_contains(&daemon.program().log(), "was unmounted by another process");
        assert!(!host.path(PID_FILE).exists());
    }
}

#[test]
fn debug_messages_can_be_switched_at_runtime() {
    let lab = or_skip!(lab());
    let daemon = Pmxcfs::start(lab.host(1), &["-l"]).unwrap();
    let debug = daemon.path(".debug");
    // A change is logged before it is acknowledged, so there is no need to wait for the log.
    let logged = |name: &str| {
        files::create_new(&daemon.path(name)).unwrap();
        let log = daemon.program().log();
        let line = log.lines().find(|line| line.contains(name));
        line.is_some_and(|line| line.contains("DEBUG"))
    };
    assert_eq!(fs::read(&debug).unwrap(), b"0\n");
    assert!(!logged("first"));
    for round in 0..2 {
        files::rewrite(&debug, b"1\n").unwrap();
        assert_eq!(fs::read(&debug).unwrap(), b"1\n");
        assert!(logged(&format!("loud-{round}")));
        files::rewrite(&debug, b"0\n").unwrap();
        assert_eq!(fs::read(&debug).unwrap(), b"0\n");
        let before = daemon.program().log().matches("DEBUG").count();
        assert!(!logged(&format!("quiet-{round}")));
        assert_eq!(daemon.program().log().matches("DEBUG").count(), before);
    }
}

#[test]
fn signals_cause_clean_shutdown() {
    let lab = or_skip!(lab());
    let host = lab.host(1);
    for signal in ["TERM", "INT", "HUP"] {
        let daemon = Pmxcfs::start(host, &["-l"]).unwrap();
        files::replace(&daemon.path(signal), b"text").unwrap();
        host.run(&format!("kill -{signal} {}", await_pid(host)));
        let status: ExitStatus = daemon.program().wait(STOP_DEADLINE).unwrap();
        assert_eq!(status.code(), Some(0), "{signal}");
        assert!(!has_wal(host), "{signal}");
        let mounts = host.run("cat /proc/mounts");
        assert!(!mounts.contains(MOUNT_POINT), "{mounts}");
    }
}

/// Like a container, this process is outside the daemon's PID namespace.
#[test]
fn refused_first_write_of_container_fails_its_close() {
    let lab = or_skip!(lab());
    let daemon = Pmxcfs::start(lab.host(1), &["-l"]).unwrap();
    files::replace(&daemon.path("f"), b"old").unwrap();
    let file = fs::File::create(daemon.path("f")).unwrap();
    let refused = file.write_at(b"new", 2 << 20).unwrap_err();
    assert_eq!(files::close(file).unwrap_err().kind(), refused.kind());
    assert_eq!(fs::read(daemon.path("f")).unwrap(), b"old");
}

/// During `execve`, the kernel closes the close-on-exec descriptors while it holds locks of the
/// process. Inspecting that process may need the same locks.
#[test]
fn programs_start_while_written_file_is_open() {
    let lab = or_skip!(lab());
    let host = lab.host(1);
    let daemon = Pmxcfs::start(host, &["-l"]).unwrap();
    for name in ["other", "emptied"] {
        files::replace(&daemon.path(name), b"text").unwrap();
    }
    let other = fs::File::open(daemon.path("other")).unwrap();
    // Before the daemon publishes an empty file, it looks for descriptors that may still write to
    // it.
    let mut emptied = fs::File::create(daemon.path("emptied")).unwrap();
    let mut file = fs::File::create(daemon.path("f")).unwrap();
    file.write_all(b"begun").unwrap();
    let (done, waiting) = channel();
    thread::scope(|scope| {
        scope.spawn(move || done.send(host.start("started", "true".as_ref(), &[])));
        let Ok(started) = waiting.recv_timeout(STOP_DEADLINE) else {
            // Nothing else interrupts the program's system call.
            daemon.program().kill();
            panic!("the program did not start");
        };
        assert!(started.unwrap().wait(STOP_DEADLINE).unwrap().success());
    });
    drop(other);
    emptied.write_all(b"filled").unwrap();
    files::close(emptied).unwrap();
    assert_eq!(fs::read(daemon.path("emptied")).unwrap(), b"filled");
    file.write_all(b" and ended").unwrap();
    files::close(file).unwrap();
    assert_eq!(fs::read(daemon.path("f")).unwrap(), b"begun and ended");
}

#[test]
fn memory_of_deleted_files_is_returned() {
    const FILES: u64 = 1000;
    const BYTES: u64 = 64 << 10;
    let lab = or_skip!(lab());
    let daemon = Pmxcfs::start(lab.host(1), &["-l"]).unwrap();
    let memory = || Usage::of(daemon.program().pid()).unwrap().rss;
    let paths: Vec<_> = (0..FILES).map(|id| daemon.path(format!("f{id}"))).collect();
    let content = vec![b'x'; usize::try_from(BYTES).unwrap()];
    for path in &paths {
        fs::write(path, &content).unwrap();
    }
    let full = memory();
    assert!(full > FILES * BYTES, "{full}");
    for path in &paths {
        fs::remove_file(path).unwrap();
    }
    await_true(MOUNT_DEADLINE, "less memory", || {
        memory() < full - FILES * BYTES * 3 / 4
    });
    assert!(daemon.stop().unwrap().success());
}
