//! A node whose disk hangs or stays full.

use std::fs;
use std::time::Duration;

use tests::expect::{assert_contains, await_true};
use tests::files;
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Settings;
use tests::or_skip;
use tests::wait::rest;

use crate::support::{guest, holds_on_all, log, with_disk};

/// A node with a full disk tries it again several times in this time.
const PROBES: Duration = Duration::from_secs(8);

#[test]
fn node_with_frozen_disk_follows_in_memory() {
    let (mut cluster, disk) = or_skip!(with_disk(&Settings::new(3), &["/var/lib/pve-cluster"]));
    let [from, to] = [3, 1].map(|node| guest(&cluster, 1, node, 100));
    files::create_new(&from).unwrap();
    let [old, new] = [3, 1].map(|node| guest(&cluster, 3, node, 100));
    assert!(old.exists());
    let before = log(&cluster, 3).len();

    let frozen = disk.freeze(cluster.lab.host(3)).unwrap();
    fs::rename(from, to).unwrap();
    assert!(!old.exists() && new.exists());
    let list = fs::read_to_string(cluster.path(3, ".vmlist")).unwrap();
    assert_contains(&list, r#""node": "n1""#);
    let is_logged = || log(&cluster, 3)[before..].contains("disk of this node is slow");
    await_true(SYNC_DEADLINE, "a line about the disk", is_logged);
    files::replace(&cluster.path(3, "own"), b"text").unwrap();
    assert_eq!(fs::read(cluster.path(1, "own")).unwrap(), b"text");
    cluster.lab.isolate(3).unwrap();
    cluster.await_online(1, 2).unwrap();
    await_true(SYNC_DEADLINE, "the loss of quorum", || {
        let members = fs::read_to_string(cluster.path(3, ".members")).unwrap();
        members.contains(r#""quorate": 0"#)
    });
    files::replace(&cluster.path(1, "f"), b"text").unwrap();

    drop(frozen);
    cluster.lab.heal().unwrap();
    cluster.await_in_sync().unwrap();
    holds_on_all(&cluster, "f", b"text");
}

#[test]
fn frozen_disk_does_not_cost_quorum() {
    let settings = Settings::new(3).with_messaging("corosync-lite");
    let (mut cluster, disk) = or_skip!(with_disk(&settings, &["/var/lib/corosync"]));
    let _frozen = disk.freeze(cluster.lab.host(3)).unwrap();
    cluster.corosync[1].take().unwrap().stop().unwrap();
    cluster.await_online(1, 2).unwrap();
    files::replace(&cluster.path(1, "f"), b"text").unwrap();
    assert_eq!(fs::read(cluster.path(3, "f")).unwrap(), b"text");
}

#[test]
fn full_disk_is_not_announced_as_writable() {
    let (mut cluster, disk) = or_skip!(with_disk(&Settings::new(3), &["/var/lib/pve-cluster"]));
    cluster.lab.isolate(3).unwrap();
    cluster.await_writable(3, false).unwrap();
    cluster.await_online(1, 2).unwrap();
    disk.fill(cluster.lab.host(3)).unwrap();
    // More than the log of the database has room for.
    for number in 0..8 {
        files::replace(&cluster.path(1, number.to_string()), &vec![b'x'; 1 << 20]).unwrap();
    }
    cluster.lab.heal().unwrap();
    let has_failed = || log(&cluster, 3).contains("could not be written");
    await_true(SYNC_DEADLINE, "the error of the disk", has_failed);
    rest(PROBES);
    let announced = || log(&cluster, 3).matches("writable again").count();
    assert_eq!(announced(), 0, "{}", log(&cluster, 3));

    disk.free(cluster.lab.host(3)).unwrap();
    cluster.await_in_sync().unwrap();
    assert_eq!(announced(), 1, "{}", log(&cluster, 3));
    holds_on_all(&cluster, "7", &vec![b'x'; 1 << 20]);
}
