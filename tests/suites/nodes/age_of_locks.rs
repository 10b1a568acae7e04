//! Locks: acquiring, refreshing, releasing, and taking over expired ones.
//!
//! The tests run in alphabetical order. These mostly wait, so they come first.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::bail;
use nix::errno::Errno;
use tests::expect::{assert_contains, await_log, await_ok, await_true};
use tests::files;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::corosync::Settings;
use tests::lab::daemon::{binary, needed_peer};
use tests::lab::{available, needs};
use tests::or_skip;
use tests::threads::in_parallel;
use tests::wait::now;

use crate::jobs::{is_running, start_job};
use crate::support::{NODES, gone_on_all, sh, stop, there_on_all, three_nodes};

/// A lock that was not refreshed for this long can be taken over.
const LOCK_LIFETIME: Duration = Duration::from_secs(120);

/// The daemon of one job is restarted. That of the other hangs, on a node that is isolated. Two more are stopped,
/// as by Ctrl-Z.
#[test]
fn job_ends_before_its_lock_expires() {
    let mut cluster = or_skip!(three_nodes());
    let waits = "begun; exec sleep 600";
    let kept = start_job(cluster.lab.host(2), "kept", waits);
    let stubborn = "trap '' TERM; sleep 600 & echo $! > /run/step; begun; wait";
    let lost = start_job(cluster.lab.host(3), "lost", stubborn);
    let first = cluster.lab.host(1);
    let stopped = start_job(first, "stopped", stubborn);
    let obliging =
        "trap 'echo cleaned up; exit 0' TERM; echo $$ > /run/shell; begun; sleep 600 & wait";
    let obliging = start_job(first, "obliging", obliging);
    for job in [&stopped, &obliging, &kept] {
        job.freeze().unwrap();
    }
    first.run("kill -STOP $(cat /run/shell)");
    cluster.lab.isolate(3).unwrap();
    // Its refresh never returns.
    cluster.pmxcfs(3).unwrap().freeze().unwrap();
    stop(&mut cluster, 2);
    cluster.start_pmxcfs(2, &[]).unwrap();
    kept.thaw().unwrap();

    let (first, isolated) = (cluster.lab.host(1), cluster.lab.host(3));
    assert!(is_running(isolated, "/run/step") && is_running(first, "/run/step"));
    // This lock can still be refreshed, but its job has not finished its work.
    await_log(LOCK_LIFETIME, &obliging, "cleaned up");
    obliging.thaw().unwrap();
    assert_eq!(obliging.wait(SYNC_DEADLINE).unwrap().code(), Some(255));
    assert_contains(&obliging.log(), "stopped for too long");

    sh(&cluster, 2, "pmxcfs lock --timeout 200 stopped -- true");
    assert!(!is_running(first, "/run/step"));
    stopped.thaw().unwrap();
    assert_eq!(stopped.wait(SYNC_DEADLINE).unwrap().code(), Some(255));
    assert_contains(&stopped.log(), "stopped for too long");
    sh(&cluster, 1, "pmxcfs lock --timeout 200 lost -- true");
    assert!(!is_running(isolated, "/run/step"));
    cluster.pmxcfs(3).unwrap().thaw().unwrap();
    assert_eq!(lost.wait(SYNC_DEADLINE).unwrap().code(), Some(255));
    assert_contains(&lost.log(), "cannot keep the lock 'lost'");

    // This lock is older than the one that has expired.
    let other = sh(
        &cluster,
        1,
        "pmxcfs lock --timeout 3 kept -- true || echo $?",
    );
    assert_eq!(other, "75\n");
    assert_eq!(kept.stop(SYNC_DEADLINE).unwrap().signal(), Some(15));
}

#[test]
fn locks_belong_to_one_node_until_expiry() {
    let cluster = or_skip!(three_nodes());
    fs::create_dir_all(cluster.path(1, "priv/lock")).unwrap();
    there_on_all(&cluster, "priv/lock");
    let lock = |id: usize, name: &str| cluster.path(id, format!("priv/lock/{name}"));
    let seconds = |path: &Path| fs::metadata(path).unwrap().mtime();

    fs::create_dir(lock(3, "old")).unwrap();
    fs::create_dir(lock(1, "kept")).unwrap();
    let taken = now();
    there_on_all(&cluster, "priv/lock/old");
    there_on_all(&cluster, "priv/lock/kept");
    for (id, name) in [(1, "old"), (2, "old"), (2, "kept"), (3, "kept")] {
        let path = lock(id, name);
        assert_eq!(files::errno(fs::create_dir(&path)), Errno::EEXIST);
        let refreshed = files::set_time(&path, seconds(&path));
        assert_eq!(
            files::errno(refreshed),
            Errno::EACCES,
            "n{id} does not own {name}"
        );
        assert_eq!(files::errno(files::set_time(&path, 0)), Errno::EACCES);
    }
    let back = files::set_time(&lock(1, "kept"), seconds(&lock(1, "kept")) - 1);
    assert_eq!(files::errno(back), Errno::EACCES);

    // A lock can be released by another node and acquired by a third.
    fs::create_dir(lock(1, "passed")).unwrap();
    there_on_all(&cluster, "priv/lock/passed");
    fs::remove_dir(lock(2, "passed")).unwrap();
    gone_on_all(&cluster, "priv/lock/passed");
    fs::create_dir(lock(3, "passed")).unwrap();

    let wait_until = |age: Duration| {
        await_true(age * 2, "a lock of some age", || taken.elapsed() > age);
    };
    wait_until(LOCK_LIFETIME / 2);
    files::set_time(&lock(1, "kept"), seconds(&lock(1, "kept")) + 60).unwrap();
    wait_until(LOCK_LIFETIME + Duration::from_secs(2));
    await_ok(SYNC_DEADLINE, "release of the old lock", || {
        // The first request after the expiry is still rejected.
        match files::errno(files::set_time(&lock(2, "old"), 0)) {
            Errno::ENOENT => Ok(()),
            errno => bail!("{errno}"),
        }
    });
    assert!(taken.elapsed() < LOCK_LIFETIME + Duration::from_secs(15));
    fs::create_dir(lock(2, "old")).unwrap();
    assert_eq!(
        files::errno(files::set_time(&lock(2, "kept"), 0)),
        Errno::EACCES
    );
    there_on_all(&cluster, "priv/lock/kept");
    cluster.await_equal().unwrap();
}

/// The daemon of n1 hangs with a lock, which n2 takes. Among C daemons, only n1 would release it.
fn lock_passes_on(binaries: [PathBuf; 3]) {
    let cluster = Cluster::start_with(&Settings::new(3), &binaries).unwrap();
    let lock = |id: usize| cluster.path(id, "priv/lock/agent");
    let begun = now();
    fs::create_dir_all(lock(1)).unwrap();
    there_on_all(&cluster, "priv/lock/agent");
    cluster.pmxcfs(1).unwrap().freeze().unwrap();
    await_ok(LOCK_LIFETIME + SYNC_DEADLINE, "the lock on n2", || {
        // The request for the release always fails.
        drop(files::set_time(&lock(2), 0));
        Ok(fs::create_dir(lock(2))?)
    });
    assert!(begun.elapsed() > LOCK_LIFETIME);
    let later = fs::metadata(lock(2)).unwrap().mtime() + 1;
    cluster.pmxcfs(1).unwrap().thaw().unwrap();
    let refreshed = files::set_time(&lock(1), later);
    assert_eq!(files::errno(refreshed), Errno::EACCES);
    cluster.await_equal().unwrap();
    files::set_time(&lock(2), later).unwrap();
}

#[test]
fn lock_of_a_daemon_that_hangs_expires() {
    or_skip!(available(&needs::CLUSTER));
    lock_passes_on(NODES.map(|_| binary().unwrap()));
}

#[test]
#[ignore = "two more clusters wait for two minutes"]
fn lock_of_a_daemon_that_hangs_expires_next_to_a_peer() {
    let (peer, own) = (or_skip!(needed_peer()), binary().unwrap());
    or_skip!(available(&needs::CLUSTER));
    in_parallel([1, 2], |place| {
        lock_passes_on(NODES.map(|id| if id == place { &peer } else { &own }.clone()));
    });
}
