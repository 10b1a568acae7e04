//! Tests of the test hosts themselves.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use tests::expect::{await_ok, await_true};
use tests::lab::corosync::{Corosync, Settings, await_quorate};
use tests::lab::daemon::Pmxcfs;
use tests::lab::{Host, LINKS, Lab, Limit, Limited, Program, available, needs};
use tests::or_skip;
use tests::ring::is_complaint;
use tests::wait::now;

/// Environment variable that marks the process to be killed.
const OWNER: &str = "PMXCFS_TEST_OWNER";
/// Time limit for a connection on a working network.
const REACH_DEADLINE: Duration = Duration::from_secs(20);

/// If packets travel both ways, a connection to a closed port fails immediately.
fn reaches(lab: &Lab, from: usize, to: usize, link: usize) -> bool {
    let address = lab.host(to).address(link);
    let script = format!("timeout 1 bash -c 'echo > /dev/tcp/{address}/9' 2>&1");
    let output = lab.host(from).sh(&script).unwrap();
    output.stdout.contains("refused")
}

/// A lost packet costs a second, and a busy machine can delay things indefinitely.
fn must_reach(lab: &Lab, from: usize, to: usize, link: usize) {
    let what = format!("{from} to {to} on link {link}");
    await_true(REACH_DEADLINE, &what, || reaches(lab, from, to, link));
}

/// Starts a program that does nothing.
fn sleeper(host: &Host) -> Program {
    host.start("sleep", Path::new("sleep"), &["1000"]).unwrap()
}

fn lab(hosts: usize) -> Option<Lab> {
    available(&needs::HOSTS).then(|| Lab::new(hosts).unwrap())
}

#[test]
fn hosts_have_separate_names_networks_and_files() {
    let lab = or_skip!(lab(2));
    for host in lab.hosts() {
        assert_eq!(host.run("hostname").trim(), host.name());
        let script = format!("getent hosts {}; echo $$", host.name());
        let text = host.run(&script);
        assert!(text.starts_with(&host.address(0)), "{text}");
        fs::write(host.path("etc/pve/x"), host.name()).unwrap();
        fs::write(host.path("run/x"), host.name()).unwrap();
        host.run("echo there > /var/lib/corosync/x");
        assert_eq!(
            fs::read_to_string(host.disk("var/lib/corosync/x")).unwrap(),
            "there\n"
        );
    }
    for host in lab.hosts() {
        assert_eq!(host.run("cat /etc/pve/x /run/x"), host.name().repeat(2));
    }
    assert!(!fs::exists("/etc/pve/x").unwrap());
}

#[test]
fn network_faults_can_be_created_and_healed() {
    let mut lab = or_skip!(lab(3));
    for (from, to, link) in [(1, 2, 0), (2, 3, 1), (3, 1, 0)] {
        must_reach(&lab, from, to, link);
    }

    lab.isolate(1).unwrap();
    assert!(!reaches(&lab, 1, 2, 0));
    assert!(!reaches(&lab, 3, 1, 1));
    must_reach(&lab, 2, 3, 0);
    lab.heal().unwrap();
    must_reach(&lab, 1, 2, 0);

    lab.set_cable(2, 0, false).unwrap();
    assert!(!reaches(&lab, 1, 2, 0));
    must_reach(&lab, 1, 2, 1);
    lab.heal().unwrap();
    lab.flap(2, 0, 3).unwrap();
    must_reach(&lab, 1, 2, 0);

    lab.lose(1, 3, Some(1), 100).unwrap();
    assert!(!reaches(&lab, 1, 3, 1));
    must_reach(&lab, 1, 3, 0);
    lab.lose(1, 3, None, 0).unwrap();
    lab.lose_around(3, 10).unwrap();
    must_reach(&lab, 1, 2, 1);
}

#[test]
fn packet_loss_matches_requested_rate() {
    let mut lab = or_skip!(lab(2));
    // The kernel counts datagrams that arrive at a port without a listener.
    let arrived = |lab: &Lab| {
        let script = "awk '/^Udp: [0-9]/ { print $3 }' /proc/net/snmp";
        lab.host(2).run(script).trim().parse::<u32>().unwrap()
    };
    // Sends 400 datagrams, and waits until that many have arrived.
    let send = |lab: &Lab, least: u32| {
        let script = format!(
            "for i in {{1..400}}; do echo > /dev/udp/{}/9; done 2> /dev/null; true",
            lab.host(2).address(0)
        );
        let before = arrived(lab);
        lab.host(1).run(&script);
        let mut count = 0;
        await_true(REACH_DEADLINE, &format!("{least} of 400 datagrams"), || {
            count = arrived(lab) - before;
            count >= least
        });
        count
    };
    must_reach(&lab, 1, 2, 0);
    assert_eq!(send(&lab, 400), 400);
    lab.lose(1, 2, Some(0), 25).unwrap();
    let count = send(&lab, 250);
    assert!(count < 350, "{count} of 400 arrived");
}

#[test]
fn distant_host_has_long_round_trips_until_it_is_near_again() {
    let mut lab = or_skip!(lab(2));
    let round_trip = Duration::from_millis(300);
    let time = |lab: &Lab, link| {
        let begun = now();
        reaches(lab, 1, 2, link).then(|| begun.elapsed())
    };
    for _ in 0..2 {
        lab.set_distance(2, round_trip).unwrap();
        lab.limit(2, Limit::slow(Limited::Switch, 500)).unwrap();
        for link in 0..LINKS {
            let taken = await_ok(REACH_DEADLINE, "an answer", || {
                time(&lab, link).context("none")
            });
            assert!(taken >= round_trip, "{taken:?}");
        }
        lab.unlimit(2).unwrap();
    }
    lab.set_distance(2, Duration::ZERO).unwrap();
    await_true(REACH_DEADLINE, "a short round trip", || {
        time(&lab, 0).is_some_and(|taken| taken < round_trip)
    });
}

#[test]
fn syncs_wait_for_as_long_as_the_disk_is_slow() {
    or_skip!(available(&needs::HOSTS));
    let lab = Lab::with_slow_disks(1).unwrap();
    let host = lab.host(1);
    let sync = |args| host.start("sync", Path::new("sync"), args).unwrap();
    let (short, begun) = (Duration::from_millis(300), now());
    host.set_sync_time(Duration::MAX).unwrap();
    let waiting = [sync(&["/run"]), sync(&["--data", "/etc/hosts"])];
    assert!(sync(&["/etc/pve"]).wait(REACH_DEADLINE).unwrap().success());
    host.set_sync_time(short).unwrap();
    for program in waiting {
        assert!(program.wait(REACH_DEADLINE).unwrap().success());
        assert!(begun.elapsed() >= short);
    }
}

#[test]
fn powered_off_host_keeps_only_files() {
    let mut lab = or_skip!(lab(2));
    let program = sleeper(lab.host(1));
    lab.host(1)
        .run("echo kept > /etc/kept; echo lost > /run/lost");
    lab.power_off(1);
    assert!(program.exit_status().unwrap().is_some());
    assert!(lab.host(1).sh("true").is_err());
    lab.boot(1).unwrap();
    assert_eq!(lab.host(1).run("cat /etc/kept"), "kept\n");
    assert!(!fs::exists(lab.host(1).path("run/lost")).unwrap());
    assert_eq!(lab.host(1).run("ip -oneline -4 address | wc -l"), "3\n");
}

#[test]
fn lab_traffic_stays_in_lab() {
    or_skip!(available(&needs::HOSTS));
    let devices = || fs::read_to_string("/proc/net/dev").unwrap().lines().count();
    let before = devices();
    let lab = Lab::new(2).unwrap();
    assert_eq!(devices(), before);
    let routes = lab.host(1).run("ip -oneline route");
    assert!(!routes.contains("default"), "{routes}");
    assert_eq!(routes.lines().count(), 2, "{routes}");
}

#[test]
fn lab_leaves_nothing_behind() {
    let lab = or_skip!(lab(2));
    let program = sleeper(lab.host(2));
    lab.host(2).run("setsid sleep 1000 > /dev/null 2>&1 &");
    let (dir, namespaces) = (lab.dir().to_owned(), open(&namespaces_of(&lab)));
    assert!(in_use(&namespaces) > 2);
    drop(lab);
    assert!(!dir.exists());
    assert!(program.exit_status().unwrap().is_some());
    assert_eq!(in_use(&namespaces), 0);
}

#[test]
fn killed_test_leaves_nothing_behind() {
    or_skip!(available(&needs::MOUNTS));
    let mut owner = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "harness::lab_owner_waits_for_kill",
            "--nocapture",
        ])
        .env(OWNER, "1")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let output = BufReader::new(owner.stdout.take().unwrap());
    let line = output
        .lines()
        .map(Result::unwrap)
        .find_map(|line| Some(line.split_once("namespaces: ")?.1.to_owned()));
    let paths: Vec<_> = line.unwrap().split(' ').map(str::to_owned).collect();
    let namespaces = open(&paths);
    assert!(in_use(&namespaces) > 2);
    owner.kill().unwrap();
    await_true(Duration::from_secs(10), "end of all processes", || {
        in_use(&namespaces) == 0
    });
    owner.wait().unwrap();
}

/// Not a test itself: the process that the test above starts and kills.
#[test]
fn lab_owner_waits_for_kill() {
    if std::env::var_os(OWNER).is_none() {
        return;
    }
    let lab = Lab::new(2).unwrap();
    let program = sleeper(lab.host(1));
    lab.host(2).run("setsid sleep 1000 > /dev/null 2>&1 &");
    // The kernel cannot close this file, and so end this process, while the daemon is paused.
    let daemon = Pmxcfs::start(lab.host(1), &["-l"]).unwrap();
    let _open = File::create(daemon.path("open")).unwrap();
    daemon.program().freeze().unwrap();
    println!("namespaces: {}", namespaces_of(&lab).join(" "));
    std::io::stdin().read_line(&mut String::new()).unwrap();
    drop(program);
}

#[test]
fn corosync_loses_and_regains_quorum() {
    or_skip!(available(&needs::RING));
    let mut lab = Lab::new(3).unwrap();
    let settings = Settings::new(3);
    let mut all = Corosync::start_cluster(&lab, &settings).unwrap();
    for corosync in &all {
        let log = corosync.program().log();
        assert_eq!(log.lines().find(|line| is_complaint(line)), None);
    }

    lab.isolate(1).unwrap();
    await_quorate(lab.host(1), false).unwrap();
    all[1].await_members(lab.host(2), 2).unwrap();
    lab.heal().unwrap();
    all[0].await_members(lab.host(1), 3).unwrap();

    all[0].program().freeze().unwrap();
    all[1].await_members(lab.host(2), 2).unwrap();
    all[0].program().thaw().unwrap();
    all[0].await_members(lab.host(1), 3).unwrap();

    all.pop().unwrap().stop().unwrap();
    all[0].await_members(lab.host(1), 2).unwrap();
    all.push(Corosync::start(lab.host(3), &settings).unwrap());
    all[2].await_members(lab.host(3), 3).unwrap();
}

/// Returns the paths of the network and PID namespaces of all hosts.
fn namespaces_of(lab: &Lab) -> Vec<String> {
    let of = |host: &Host| {
        let pid = host.pid().unwrap();
        ["net", "pid"].map(|kind| format!("/proc/{pid}/ns/{kind}"))
    };
    lab.hosts().iter().flat_map(of).collect()
}

/// Opens namespaces. Until the files are closed, the kernel gives their inode numbers to no others;
/// otherwise it would reuse them at once, for example for another lab.
fn open(namespaces: &[String]) -> Vec<File> {
    let files = namespaces.iter().map(File::open);
    files.collect::<Result<_, _>>().unwrap()
}

/// Returns how many times running processes use these namespaces.
fn in_use(namespaces: &[File]) -> usize {
    let number = |file: &File| file.metadata().unwrap().ino();
    let numbers: Vec<_> = namespaces.iter().map(number).collect();
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let of = |path: &Path| ["net", "pid"].map(|kind| fs::metadata(path.join("ns").join(kind)));
    let all = processes.flat_map(|process| of(&process.path())).flatten();
    all.filter(|found| numbers.contains(&found.ino())).count()
}
