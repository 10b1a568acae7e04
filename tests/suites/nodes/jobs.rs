//! `pmxcfs lock`. What takes as long as the lifetime of a lock is in `age_of_locks`, and terminals are in `flock`.

use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::thread;

use nix::sys::signal::Signal;
use tests::expect::{assert_contains, await_log, await_true};
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::daemon::{Pmxcfs, binary};
use tests::lab::{Host, Lab, Program, available, needs};
use tests::or_skip;
use tests::wait::now;

use crate::support::{NODES, sh, sh_on, three_nodes};

/// Runs a script under the lock `name`, and waits until it has begun.
pub(crate) fn start_job(host: &Host, name: &str, script: &str) -> Program {
    let script = format!("begun() {{ echo begun; }}; {script}");
    let args = ["lock", name, "--", "sh", "-c", &script];
    let job = host.start(name, &binary().unwrap(), &args).unwrap();
    await_log(SYNC_DEADLINE, &job, "begun");
    job
}

/// Whether a process runs whose ID a job has written into that file.
pub(crate) fn is_running(host: &Host, file: &str) -> bool {
    let pid = fs::read_to_string(host.path(file)).unwrap();
    let state = host.sh(&format!("cat /proc/{}/stat", pid.trim())).unwrap();
    state.status.success() && !state.stdout.contains(") Z ")
}

/// The exit code of `pmxcfs lock` with these arguments.
fn code(host: &Host, args: &str) -> String {
    let script = format!("pmxcfs lock {args} && echo 0 || echo $?");
    sh_on(host, &script).trim().to_owned()
}

/// Whether the unit that stops before the messaging daemon would wait.
fn delays_shutdown(host: &Host) -> bool {
    let unit = include_str!("../../../systemd/pmxcfs-locks.service");
    let stop = unit.lines().find_map(|it| it.strip_prefix("ExecStop=-"));
    let at_once = stop.unwrap().replace("--timeout 30", "--timeout 0");
    !host.sh(&at_once).unwrap().status.success()
}

fn is_held(host: &Host, name: &str) -> bool {
    host.path(Path::new("/etc/pve/priv/lock").join(name))
        .exists()
}

/// Starts a job that notes its node in `/etc/pve/order`, and waits until `list` shows it as a waiter.
fn start_waiter(cluster: &Cluster, id: usize, list: &str) -> Program {
    let note = format!("echo n{id} >> /etc/pve/order");
    let args = ["lock", "turns", "--", "sh", "-c", &note];
    let host = cluster.lab.host(id);
    let waiter = host.start("waiter", &binary().unwrap(), &args).unwrap();
    await_true(SYNC_DEADLINE, list, || {
        sh(cluster, 1, "pmxcfs locks").ends_with(&format!("Z  {list}\n"))
    });
    waiter
}

fn waiters_are_listed_and_served_in_order(cluster: &Cluster) {
    let first = cluster.lab.host(1);
    first.run("mkdir /etc/pve/priv/lock/turns");
    let killed = start_waiter(cluster, 1, "n1");
    let ended = start_waiter(cluster, 2, "n1, n2");
    let waiters = [(3, "n1, n2, n3"), (2, "n1, n2, n3, n2")];
    let waiters = waiters.map(|(id, list)| start_waiter(cluster, id, list));
    killed.kill();
    assert_eq!(ended.stop(SYNC_DEADLINE).unwrap().signal(), Some(15));
    let list = sh(cluster, 2, "pmxcfs locks --json");
    assert_contains(&list, r#""name":"turns","node":"n1","#);
    assert_contains(&list, r#""waiting":["n1","n3","n2"]"#);

    // The holder comes back at once, as in a loop.
    let again = "rmdir priv/lock/turns; pmxcfs lock turns -- sh -c 'echo n1 >> order'";
    let order = sh(cluster, 1, &format!("cd /etc/pve; {again}; cat order"));
    assert_eq!(order, "n3\nn2\nn1\n");
    for waiter in waiters {
        assert!(waiter.wait(SYNC_DEADLINE).unwrap().success());
    }
    assert_eq!(sh(cluster, 1, "pmxcfs locks"), "no lock is held\n");
}

/// The indented lines of a section of the guide.
fn recipe(title: &str) -> Vec<&'static str> {
    let manual = include_str!("../../../docs/locks.md");
    let (_, section) = manual.split_once(&format!("# {title}\n")).unwrap();
    let lines = section.split("\n#").next().unwrap().lines();
    lines.filter_map(|line| line.strip_prefix("    ")).collect()
}

/// The command of the guide's unit. These hosts have no watches, so its script is in the mount.
fn nightly_job_runs_until_it_succeeds(cluster: &Cluster) {
    let script = "#!/bin/sh\nhostname >> /etc/pve/runs; test -e /etc/pve/works";
    fs::write(cluster.lab.host(1).path("/run/backup"), script).unwrap();
    let share = "pmxcfs access set scripts root 0700; cp /run/backup /etc/pve/scripts";
    sh(cluster, 1, share);
    let mut lines = recipe("A nightly job").into_iter();
    let job = lines.find_map(|line| line.strip_prefix("ExecStart=pmxcfs lock "));
    let job = &job.unwrap().replace("/opt/", "/etc/pve/");
    assert_eq!(code(cluster.lab.host(2), job), "1");
    let interrupted = "sh -c 'trap \"exit 0\" TERM; kill $PPID; while :; do :; done'";
    let interrupted = format!("--once-per 1h backup -- {interrupted}");
    assert_eq!(code(cluster.lab.host(3), &interrupted), "0");

    sh(cluster, 1, "touch /etc/pve/works");
    thread::scope(|scope| {
        for host in cluster.lab.hosts() {
            scope.spawn(move || assert_eq!(code(host, job), "0"));
        }
    });
    assert_eq!(sh(cluster, 1, "wc -l < /etc/pve/runs"), "2\n");
    let earlier = "date -u -d '13 hours ago' '+%FT%TZ n1' > /etc/pve/priv/pmxcfs-runs/backup";
    sh(cluster, 1, earlier);
    assert_eq!(code(cluster.lab.host(3), job), "0");
    assert_eq!(sh(cluster, 1, "tail -n +3 /etc/pve/runs"), "n3\n");
}

#[test]
fn jobs_of_all_nodes_run_one_at_a_time() {
    let mut cluster = or_skip!(three_nodes());
    sh(&cluster, 1, "echo 0 > /etc/pve/count");
    let job =
        "cd /etc/pve; mkdir inside && n=$(cat count) && echo $((n + 1)) > count && rmdir inside";
    let jobs = format!("for i in 1 2 3 4 5; do pmxcfs lock job -- sh -c '{job}'; done");
    thread::scope(|scope| {
        for id in [NODES, NODES].concat() {
            let (cluster, jobs) = (&cluster, &jobs);
            scope.spawn(move || sh(cluster, id, jobs));
        }
    });
    assert_eq!(
        sh(&cluster, 2, "cat /etc/pve/count; ls /etc/pve/priv/lock"),
        "30\n"
    );

    // As Proxmox VE takes a lock.
    let [first, _, last] = NODES.map(|id| cluster.lab.host(id));
    assert_eq!(code(first, "job -- mkdir /etc/pve/priv/lock/job"), "1");
    first.run("mkdir /etc/pve/priv/lock/job");
    for (options, wanted) in [("-n", "75"), ("--timeout 0.2", "75"), ("-n -E 0", "0")] {
        assert_eq!(code(last, &format!("{options} job -- echo ran")), wanted);
    }
    first.run("rmdir /etc/pve/priv/lock/job");

    waiters_are_listed_and_served_in_order(&cluster);
    nightly_job_runs_until_it_succeeds(&cluster);

    cluster.lab.isolate(3).unwrap();
    cluster.await_writable(3, false).unwrap();
    let last = cluster.lab.host(3);
    assert_eq!(code(last, "-n -E 0 job -- echo ran"), "255");
    let waiting = last.start(
        "waiting",
        &binary().unwrap(),
        &["lock", "job", "--", "true"],
    );
    cluster.lab.heal().unwrap();
    assert!(waiting.unwrap().wait(SYNC_DEADLINE).unwrap().success());
}

#[test]
fn handover_costs_no_more_in_a_long_line() {
    or_skip!(available(&needs::MOUNTS));
    let lab = Lab::new(1).unwrap();
    let host = lab.host(1);
    let daemon = Pmxcfs::start(host, &[]).unwrap();
    // The daemon reads each request of the kernel with one call.
    let requests = || -> usize {
        let counts = fs::read_to_string(format!("/proc/{}/io", daemon.program().pid())).unwrap();
        let reads = counts.lines().find_map(|it| it.strip_prefix("syscr: "));
        reads.unwrap().parse().unwrap()
    };
    let [short, long] = [4, 48].map(|count| {
        host.run("mkdir -p /etc/pve/priv/lock/job");
        let args = ["lock", "job", "--", "true"];
        let start = |_| host.start("waiter", &binary().unwrap(), &args).unwrap();
        let waiters = Vec::from_iter((0..count).map(start));
        await_true(SYNC_DEADLINE, "the tickets", || {
            fs::read_dir(host.path("/etc/pve/priv/lock"))
                .unwrap()
                .count()
                > count
        });
        let before = requests();
        fs::remove_dir(host.path("/etc/pve/priv/lock/job")).unwrap();
        for waiter in waiters {
            assert!(waiter.wait(SYNC_DEADLINE).unwrap().success());
        }
        (requests() - before) / count
    });
    assert!(
        long < 2 * short,
        "{long} requests for a job, and {short} in a short line"
    );
}

#[test]
fn killed_waiters_do_not_extend_a_timeout() {
    or_skip!(available(&needs::MOUNTS));
    let lab = Lab::new(1).unwrap();
    let host = lab.host(1);
    let _daemon = Pmxcfs::start(host, &[]).unwrap();
    host.run("mkdir -p /etc/pve/priv/lock/job");
    let args = ["lock", "job", "--", "true"];
    let start = |_| host.start("waiter", &binary().unwrap(), &args).unwrap();
    let waiters = Vec::from_iter((0..12).map(start));
    await_true(SYNC_DEADLINE, "the tickets", || {
        host.run("ls /etc/pve/priv/lock").lines().count() > waiters.len()
    });
    waiters.iter().for_each(Program::kill);
    assert_eq!(code(host, "-n job -- echo ran"), "75");
    host.run("rmdir /etc/pve/priv/lock/job");
    for (option, least) in [("-n", 1), ("--timeout 2", 2)] {
        let begun = now();
        assert_eq!(code(host, &format!("{option} job -- echo ran")), "ran\n0");
        // Earlier waiters get a chance, but not five seconds each.
        let seconds = begun.elapsed().as_secs();
        assert!((least..10).contains(&seconds), "{option}: {seconds} s");
    }
}

#[test]
fn job_gets_signals_and_does_not_outlast_its_lock() {
    or_skip!(available(&needs::MOUNTS));
    let lab = Lab::new(1).unwrap();
    let host = lab.host(1);
    assert_eq!(code(host, "job -- true"), "255");
    let _daemon = Pmxcfs::start(host, &[]).unwrap();
    host.run("touch /etc/pve/plain; mkdir -p /etc/pve/priv/lock; touch /etc/pve/priv/lock/file");
    for (args, wanted) in [
        ("job -- sh -c 'exit 7'", "7"),
        ("job -- sh -c 'kill -9 $$'", "137"),
        ("job -- cat <<< text", "text\n0"),
        ("job -- missing-program", "127"),
        ("job -- /etc/pve/plain", "126"),
        ("file -- true", "255"),
        ("a/b -- true", "255"),
        ("job", "1"),
    ] {
        assert_eq!(code(host, args), wanted, "{args}");
        assert!(!is_held(host, "job"), "{args}");
    }

    // The step that runs has left the session, and outlives the shell.
    let step = "setsid sleep 600 & echo $! > /run/step; begun; while :; do wait; done";
    let job = start_job(host, "signals", &format!("trap 'echo got it' USR1; {step}"));
    job.signal(Signal::SIGUSR1).unwrap();
    await_log(SYNC_DEADLINE, &job, "got it");
    assert!(is_running(host, "/run/step") && is_held(host, "signals"));
    assert!(delays_shutdown(host));
    assert_eq!(job.stop(SYNC_DEADLINE).unwrap().signal(), Some(15));
    assert!(!is_running(host, "/run/step") && !is_held(host, "signals"));

    assert!(!delays_shutdown(host));

    // The step ignores the first signal, and the admin does not wait.
    let stubborn = format!("echo $$ > /run/shell; trap '' TERM; {step}");
    let stubborn = stubborn.replace("begun", "trap - TERM; begun");
    let job = start_job(host, "killed", &stubborn);
    job.signal(Signal::SIGTERM).unwrap();
    await_true(SYNC_DEADLINE, "the end of the shell", || {
        !is_running(host, "/run/shell")
    });
    job.signal(Signal::SIGKILL).unwrap();
    await_true(SYNC_DEADLINE, "the release", || !is_held(host, "killed"));
    assert!(!is_running(host, "/run/step"));

    // The job's parent is the guard.
    let job = start_job(
        host,
        "guard",
        &step.replace("begun", "begun; kill -9 $PPID"),
    );
    assert_eq!(job.wait(SYNC_DEADLINE).unwrap().code(), Some(137));
    assert!(!is_running(host, "/run/step") && !is_held(host, "guard"));

    let leaves = "--leave-running job -- sh -c 'sleep 600 > /dev/null 2>&1 & echo $! > /run/step'";
    assert_eq!(code(host, leaves), "0");
    assert!(is_running(host, "/run/step") && !delays_shutdown(host));
    host.run("kill $(cat /run/step)");

    let job = start_job(host, "stolen", step);
    host.run("cd /etc/pve/priv/lock; rmdir stolen; mkdir stolen");
    assert_eq!(job.wait(SYNC_DEADLINE).unwrap().code(), Some(255));
    assert_contains(&job.log(), "cannot keep the lock 'stolen'");
    assert!(!is_running(host, "/run/step") && is_held(host, "stolen"));
}

#[test]
fn work_in_the_background_keeps_the_lock() {
    or_skip!(available(&needs::MOUNTS));
    let lab = Lab::new(1).unwrap();
    let host = lab.host(1);
    let _daemon = Pmxcfs::start(host, &[]).unwrap();
    let gate = fs::File::create(host.path("/run/gate")).unwrap();
    let closing = "python3 -c 'import subprocess, sys; subprocess.Popen(sys.argv[2:], start_new_session=sys.argv[1] == \"new\")'";
    let work = "flock /run/gate test -d /etc/pve/priv/lock/job -a -e /run/shell";
    let start = |script: &str| {
        let job = start_job(host, "job", &format!("echo $$ >/run/shell; {script}"));
        await_true(SYNC_DEADLINE, "the end of the shell", || {
            host.path("/run/shell")
                .metadata()
                .is_ok_and(|it| it.len() > 0)
                && !is_running(host, "/run/shell")
        });
        assert_eq!(code(host, "--timeout 0.5 job -- true"), "75", "{script}");
        job
    };
    for how in ["", "setsid", &format!("{closing} same")] {
        gate.lock().unwrap();
        host.run("rm -f /run/shell /run/done");
        let job = start(&format!(
            "begun; {how} sh -c '{work} && touch /run/done' & exit 7"
        ));
        gate.unlock().unwrap();
        assert_eq!(job.wait(SYNC_DEADLINE).unwrap().code(), Some(7), "{how}");
        assert!(host.path("/run/done").exists() && !is_held(host, "job"));
    }

    host.run("rm /run/shell");
    let job = start("sleep 600 & echo $! >/run/step; begun");
    assert_eq!(job.stop(SYNC_DEADLINE).unwrap().signal(), Some(15));
    assert!(!is_running(host, "/run/step") && !is_held(host, "job"));

    // A daemon, such as `gpg-agent`, would keep the lock for ever.
    gate.lock().unwrap();
    let daemon = format!("job -- {closing} new flock /run/gate true >/dev/null 2>&1");
    assert_eq!(code(host, &daemon), "0");
}

#[test]
fn run_that_a_restart_may_have_cut_short_does_not_count() {
    or_skip!(available(&needs::MOUNTS));
    let lab = Lab::new(1).unwrap();
    let host = lab.host(1);
    let daemon = Pmxcfs::start(host, &[]).unwrap();
    let gate = fs::File::create(host.path("/run/gate")).unwrap();
    gate.lock().unwrap();
    let padding = "# Far more than a shell reads at once.\n".repeat(999);
    let text = format!("echo begun; flock /run/gate true\n{padding}echo end >>/run/ends\n");
    fs::write(host.path("/etc/pve/called"), text).unwrap();
    host.run("echo 'sh /etc/pve/called; true' >/run/job; touch /run/ends");
    let line = "--once-per 1h job -- sh /run/job";
    let args = Vec::from_iter(["lock"].into_iter().chain(line.split(' ')));
    let job = host.start("job", &binary().unwrap(), &args).unwrap();
    await_log(SYNC_DEADLINE, &job, "begun");
    daemon.stop_ok().unwrap();
    let _daemon = Pmxcfs::start(host, &[]).unwrap();
    gate.unlock().unwrap();
    job.wait(SYNC_DEADLINE).unwrap();
    assert_eq!(host.run("cat /run/ends"), "");
    assert_eq!([line; 2].map(|it| code(host, it)), ["begun\n0", "0"]);
    assert_eq!(host.run("cat /run/ends"), "end\n");
    assert_contains(&job.log(), "does not count");
}

/// The jobs end while the daemon is away.
#[test]
fn shared_script_outlasts_restart_of_daemon() {
    or_skip!(available(&needs::MOUNTS));
    let lab = Lab::new(1).unwrap();
    let host = lab.host(1);
    let daemon = Pmxcfs::start(host, &[]).unwrap();
    sh_on(host, "pmxcfs access set scripts root 0755");
    let gate = fs::File::create(host.path("/run/gate")).unwrap();
    gate.lock().unwrap();
    let padding = "# Far more than a shell reads at once.\n".repeat(999);
    let jobs = [
        ("dash", "#!/bin/sh", ""),
        ("bash", "#!/usr/bin/env bash", "timeout 600"),
        ("named", "", "sh -e"),
    ];
    let jobs = jobs.map(|(name, first, before)| {
        let path = format!("/etc/pve/scripts/{name}");
        let text = format!("{first}\necho begun; flock /run/gate true\n{padding}echo end of $0");
        fs::write(host.path(&path), text).unwrap();
        let line = format!("lock {name} -- {before} {path}");
        let args = Vec::from_iter(line.split_whitespace());
        let job = host.start(name, &binary().unwrap(), &args).unwrap();
        await_log(SYNC_DEADLINE, &job, "begun");
        (job, format!("end of {path}\n"))
    });
    daemon.stop_ok().unwrap();
    gate.unlock().unwrap();
    for (job, end) in &jobs {
        await_log(SYNC_DEADLINE, job, end);
    }
    let _daemon = Pmxcfs::start(host, &[]).unwrap();
    for (job, _) in jobs {
        assert!(job.wait(SYNC_DEADLINE).unwrap().success());
    }
    assert_eq!(host.run("ls /etc/pve/priv/lock"), "");
}
