//! Slow is not gone: slow disks, slow links and pauses cause no errors, and nothing is granted twice.
//!
//! The C daemon passes these tests too, as `PMXCFS_BIN`.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::time::Duration;

use anyhow::ensure;
use tests::expect::await_ok;
use tests::files;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::daemon::{Pmxcfs, binary};
use tests::lab::shape::Shape;
use tests::lab::{Lab, Limit, Limited, Program, available, conflicts, needs};
use tests::or_skip;
use tests::threads::{End, in_background};
use tests::wait::{now, rest};

const LOCK: &str = "priv/lock/held";
const DATABASE_DIR: &str = "var/lib/pve-cluster";
/// Pause between two saves of a client.
const BEAT: Duration = Duration::from_millis(200);

/// A cluster with the timers of a real one, and the directories for locks and guests.
fn start(shape: Shape) -> Option<Cluster> {
    available(&needs::CLUSTER).then(|| {
        let mut settings = shape.settings();
        settings.use_default_timers();
        let lab = Lab::with_slow_disks(shape.running()).unwrap();
        let binaries = vec![binary().unwrap(); shape.running()];
        let (cluster, _) = shape.start(lab, &settings, &binaries).unwrap();
        fs::create_dir_all(cluster.path(1, "priv/lock")).unwrap();
        for id in 1..=shape.running() {
            fs::create_dir_all(cluster.path(1, format!("nodes/n{id}/qemu-server"))).unwrap();
        }
        cluster.await_in_sync().unwrap();
        cluster
    })
}

fn set_sync_time(cluster: &Cluster, ids: &[usize], millis: u64) {
    for id in ids {
        let time = Duration::from_millis(millis);
        cluster.lab.host(*id).set_sync_time(time).unwrap();
    }
}

fn guest(id: usize) -> String {
    format!("nodes/n{id}/qemu-server/100.conf")
}

/// Tries to take the lock and the VMID on a node, with the directories that it may lack.
fn take(cluster: &Cluster, id: usize) -> [io::Result<()>; 2] {
    let (lock, guest) = (cluster.path(id, LOCK), cluster.path(id, guest(id)));
    for path in [&lock, &guest] {
        // The next call fails too.
        drop(fs::create_dir_all(path.parent().unwrap()));
    }
    [fs::create_dir(lock), files::create_new(&guest)]
}

#[track_caller]
fn assert_taken(results: &[io::Result<()>; 2]) {
    let kind = |result: &io::Result<()>| result.as_ref().err().map(io::Error::kind);
    let kinds = results.each_ref().map(kind);
    assert_eq!(kinds, [Some(ErrorKind::AlreadyExists); 2], "lock and VMID");
}

fn save(cluster: &Cluster, id: usize) -> io::Result<()> {
    files::unshared(|| files::replace(&cluster.path(id, format!("saved-{id}")), b"text"))
}

fn save_and_sync(cluster: &Cluster, id: usize, path: &str) {
    files::unshared(|| {
        let mut file = File::create(cluster.path(id, path)).unwrap();
        file.write_all(b"synced").unwrap();
        file.sync_all().unwrap();
        files::close(file).unwrap();
    });
}

/// Does `work` while these nodes save a file again and again, which must never fail.
fn while_saving(cluster: &Cluster, ids: &[usize], work: impl FnOnce()) {
    let saving = |id: &usize, end: &End| {
        while !end.is_reached() {
            save(cluster, *id).unwrap_or_else(|error| panic!("a save on n{id}: {error}"));
            rest(BEAT);
        }
    };
    in_background(ids, saving, work);
}

/// Checks that slowness has cost no node its place, and has made neither conflicts nor backups.
fn assert_nothing_set_aside(cluster: &Cluster) {
    let count = |dir| fs::read_dir(dir).map_or(0, Iterator::count);
    for host in cluster.lab.hosts() {
        let backups = count(host.disk(DATABASE_DIR).join("backup"));
        let listed = count(cluster.path(host.id(), conflicts::DIRECTORY));
        assert_eq!((backups, listed), (0, 0), "{}", host.name());
        let log = host.log("pmxcfs");
        assert!(!log.contains("counts as stopped"), "{log}");
    }
}

#[test]
fn blank_node_behind_a_slow_link_grants_nothing_and_gets_in() {
    let mut cluster = or_skip!(start(Shape::Whole(3)));
    cluster.pmxcfs[2].take().unwrap().stop().unwrap();
    let joiner = cluster.lab.host(3);
    joiner.run(&format!("rm -r /{DATABASE_DIR}/*"));
    let large = |number: u8| (format!("large-{number}"), vec![b'a' + number; 500_000]);
    for (name, data) in (0..4).map(large) {
        files::unshared(|| files::replace(&cluster.path(1, name), &data)).unwrap();
    }
    assert!(take(&cluster, 1).iter().all(Result::is_ok));
    let limit = Limit::slow(Limited::Switch, 2000);
    cluster.lab.limit(3, limit).unwrap();
    cluster.start_pmxcfs(3, &[]).unwrap();
    while_saving(&cluster, &[1], || {
        await_ok(SYNC_DEADLINE, "the tree on n3", || {
            let results = take(&cluster, 3);
            assert!(results.iter().all(Result::is_err), "granted: {results:?}");
            for (name, data) in (0..4).map(large) {
                ensure!(fs::read(cluster.path(3, name))? == data);
            }
            Ok(save(&cluster, 3)?)
        });
    });
    assert_taken(&take(&cluster, 3));
    assert_nothing_set_aside(&cluster);
}

#[test]
fn slow_disks_of_the_majority_keep_what_was_synced() {
    let mut cluster = or_skip!(start(Shape::Whole(3)));
    set_sync_time(&cluster, &[2, 3], 8000);
    save_and_sync(&cluster, 1, "first");
    fs::create_dir(cluster.path(1, LOCK)).unwrap();
    save_and_sync(&cluster, 1, &guest(1));
    cluster.power_off(1);
    set_sync_time(&cluster, &[2, 3], 0);
    await_ok(SYNC_DEADLINE, "a save on n2", || Ok(save(&cluster, 2)?));
    assert_taken(&take(&cluster, 2));
    assert_eq!(fs::read(cluster.path(2, guest(1))).unwrap(), b"synced");
}

/// Does `work` while a daemon is suspended. It resumes when that ends, or after `time`.
fn while_paused<T>(daemon: &Program, time: Duration, work: impl FnOnce() -> T) -> T {
    let begun = now();
    let resume = |(), end: &End| {
        while !end.is_reached() && begun.elapsed() < time {
            rest(BEAT);
        }
        daemon.thaw().unwrap();
    };
    daemon.freeze().unwrap();
    in_background([()], resume, work).0
}

fn pauses_in_turn_grant_nothing_twice(shape: Shape) {
    let cluster = or_skip!(start(shape));
    let (second, begun) = (cluster.pmxcfs(2).unwrap(), now());
    second.freeze().unwrap();
    assert!(take(&cluster, 1).iter().all(Result::is_ok));
    rest(Duration::from_secs(6).saturating_sub(begun.elapsed()));
    let results = while_paused(cluster.pmxcfs(1).unwrap(), Duration::from_secs(8), || {
        second.thaw().unwrap();
        // It may refuse changes while it catches up.
        await_ok(SYNC_DEADLINE, "a save on n2", || Ok(save(&cluster, 2)?));
        take(&cluster, 2)
    });
    assert_taken(&results);
    cluster.await_in_sync().unwrap();
    assert_nothing_set_aside(&cluster);
}

#[test]
fn two_nodes_that_pause_in_turn_grant_nothing_twice() {
    pauses_in_turn_grant_nothing_twice(Shape::Whole(2));
}

#[test]
fn two_of_three_nodes_that_pause_in_turn_grant_nothing_twice() {
    pauses_in_turn_grant_nothing_twice(Shape::OneOff(3));
}

#[test]
fn pause_of_messaging_daemon_within_token_timeout_fails_no_save() {
    or_skip!(available(&needs::CLUSTER));
    let mut settings = Shape::Whole(2).settings();
    settings.token = Duration::from_secs(12);
    let cluster = Cluster::with_settings(&settings).unwrap();
    let write = || files::unshared(|| fs::write(cluster.path(1, "f"), "text")).unwrap();
    write();
    while_paused(cluster.corosync(1).unwrap(), Duration::from_secs(7), || {
        // By then, pmxcfs has noticed the pause.
        rest(Duration::from_secs(3));
        write();
    });
}

#[test]
fn node_with_a_slow_disk_is_writable_after_a_restart() {
    let mut cluster = or_skip!(start(Shape::Whole(2)));
    set_sync_time(&cluster, &[2], 1500);
    let (daemon, mut started) = (cluster.pmxcfs[1].take(), None);
    while_saving(&cluster, &[1], || {
        daemon.unwrap().stop().unwrap();
        save(&cluster, 1).unwrap();
        started = Some(Pmxcfs::start(cluster.lab.host(2), &[]).unwrap());
        await_ok(SYNC_DEADLINE, "a save on n2", || Ok(save(&cluster, 2)?));
    });
    assert_nothing_set_aside(&cluster);
}

#[test]
fn node_with_a_slow_disk_keeps_saving_when_another_shuts_down() {
    let mut cluster = or_skip!(start(Shape::Whole(3)));
    set_sync_time(&cluster, &[2], 6000);
    let (pmxcfs, corosync) = (cluster.pmxcfs[2].take(), cluster.corosync[2].take());
    while_saving(&cluster, &[1, 2], || {
        pmxcfs.unwrap().stop().unwrap();
        corosync.unwrap().stop().unwrap();
        // Long enough for a synchronization, and for a sync that follows it.
        rest(Duration::from_secs(14));
        save(&cluster, 2).unwrap();
    });
    assert_nothing_set_aside(&cluster);
}
