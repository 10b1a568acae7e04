//! A disk on thin storage that is full for a moment, and a power cut after that.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use tests::expect::{await_log, await_ok};
use tests::files;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::corosync::{Corosync, Settings};
use tests::lab::daemon::{Pmxcfs, binary};
use tests::lab::{Disk, Format, Lab, available, needs};
use tests::or_skip;

const DATABASE_DIR: &str = "/var/lib/pve-cluster";
/// More than a file system allocates ahead.
static LARGE: [u8; 300_000] = [7; _];

/// Hosts of which the first has a thin disk.
fn lab(hosts: usize, format: Format) -> Option<(Lab, Disk)> {
    (available(&needs::MOUNTS) && format.is_available()).then(|| {
        let lab = Lab::new(hosts).unwrap();
        let disk = Disk::thin(lab.host(1), &[DATABASE_DIR], format).unwrap();
        (lab, disk)
    })
}

fn write(path: &Path, data: &[u8]) -> io::Result<()> {
    files::unshared(|| files::replace(path, data))
}

fn write_synced(path: &Path, data: &[u8]) -> io::Result<()> {
    write(path, data).and_then(|()| File::open(path)?.sync_all())
}

/// Syncs a file, and then fails to sync another.
fn fail_a_sync(lab: &Lab, disk: &Disk, root: &Path) {
    write_synced(&root.join("before"), b"before").unwrap();
    disk.set_pool_full(lab.host(1), true).unwrap();
    write(&root.join("during"), &LARGE).unwrap();
    write_synced(&root.join("during"), &LARGE).unwrap_err();
}

fn later_files() -> impl Iterator<Item = String> {
    (0..10).map(|number| format!("after-{number}"))
}

fn sync_later_files(root: &Path) {
    for name in later_files() {
        let write = || Ok(write_synced(&root.join(&name), name.as_bytes())?);
        await_ok(SYNC_DEADLINE, "a sync that succeeds", write);
    }
}

/// Cuts the power, and checks that the first host alone has all files.
fn check_after_power_cut(lab: &mut Lab, disk: &Disk, names: impl Iterator<Item = String>) {
    disk.cut_power(lab.host(1)).unwrap();
    lab.power_off(1);
    lab.boot(1).unwrap();
    disk.mount(lab.host(1)).unwrap();
    let daemon = Pmxcfs::start(lab.host(1), &["-l"]).unwrap();
    let has = |name: &str, data: &[u8]| fs::read(daemon.path(name)).is_ok_and(|it| it == data);
    let lost = Vec::from_iter(names.filter(|name| !has(name, name.as_bytes())));
    assert_eq!(lost, [""; 0], "synced files are lost");
    assert!(has("before", b"before") && has("during", &LARGE));
}

fn syncs_count_again(format: Format, restarts: bool) {
    let (mut lab, disk) = or_skip!(lab(1, format));
    let mut daemon = Pmxcfs::start(lab.host(1), &["-l"]).unwrap();
    fail_a_sync(&lab, &disk, daemon.root());
    if restarts {
        daemon.kill();
        disk.set_pool_full(lab.host(1), false).unwrap();
        daemon = Pmxcfs::start(lab.host(1), &["-l"]).unwrap();
    } else {
        disk.set_pool_full(lab.host(1), false).unwrap();
    }
    sync_later_files(daemon.root());
    check_after_power_cut(&mut lab, &disk, later_files());
}

#[test]
fn later_syncs_are_durable_on_ext4() {
    syncs_count_again(Format::Ext4, false);
}

#[test]
fn later_syncs_are_durable_on_xfs() {
    syncs_count_again(Format::Xfs, false);
}

#[test]
fn syncs_of_next_daemon_are_durable() {
    syncs_count_again(Format::Ext4, true);
}

#[test]
fn idle_daemon_rewrites_its_database() {
    let (mut lab, disk) = or_skip!(lab(1, Format::Ext4));
    let daemon = Pmxcfs::start(lab.host(1), &["-l"]).unwrap();
    fail_a_sync(&lab, &disk, daemon.root());
    disk.set_pool_full(lab.host(1), false).unwrap();
    await_log(SYNC_DEADLINE, daemon.program(), "is on the disk again");
    check_after_power_cut(&mut lab, &disk, [].into_iter());
}

#[test]
fn member_that_is_writable_again_has_a_durable_copy() {
    let (lab, disk) = or_skip!(lab(2, Format::Ext4).filter(|_| available(&needs::CLUSTER)));
    let corosync = Corosync::start_cluster(&lab, &Settings::new(2)).unwrap();
    let binaries = [(); 2].map(|()| binary().unwrap());
    let mut cluster = Cluster::over(lab, corosync, &binaries).unwrap();
    let root = cluster.path(1, "");
    fail_a_sync(&cluster.lab, &disk, &root);
    cluster.await_writable(1, false).unwrap();
    disk.set_pool_full(cluster.lab.host(1), false).unwrap();
    sync_later_files(&root);
    check_after_power_cut(&mut cluster.lab, &disk, later_files());
}
