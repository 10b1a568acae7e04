//! `pmxcfs lock`. What takes as long as the lifetime of a lock is in `age_of_locks`.

use std::fs;
use std::path::Path;
use std::thread;

use nix::sys::signal::Signal;
use tests::expect::{assert_contains, await_log, await_true};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::daemon::{Pmxcfs, binary};
use tests::lab::{Host, Lab, Program, available, needs};
use tests::or_skip;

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

fn is_held(host: &Host, name: &str) -> bool {
    host.path(Path::new("/etc/pve/priv/lock").join(name))
        .exists()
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
    assert_eq!(job.stop(SYNC_DEADLINE).unwrap().code(), Some(143));
    assert!(!is_running(host, "/run/step") && !is_held(host, "signals"));

    let job = start_job(host, "killed", "echo $$ > /run/step; begun; exec sleep 600");
    job.signal(Signal::SIGKILL).unwrap();
    await_true(SYNC_DEADLINE, "its end", || !is_running(host, "/run/step"));

    let job = start_job(host, "stolen", step);
    host.run("cd /etc/pve/priv/lock; rmdir stolen; mkdir stolen");
    assert_eq!(job.wait(SYNC_DEADLINE).unwrap().code(), Some(255));
    assert_contains(&job.log(), "cannot keep the lock 'stolen'");
    assert!(!is_running(host, "/run/step") && is_held(host, "stolen"));
}
