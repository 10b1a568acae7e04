//! A single node that is killed or whose disk fails: no acknowledged change is lost.

use std::fs;
use std::sync::Barrier;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use rusqlite::Connection;
use tests::expect::{await_ok, await_true};
use tests::files;
use tests::lab::compare::read_database;
use tests::lab::daemon::{MOUNT_DEADLINE, Pmxcfs};
use tests::lab::{Disk, Format, Host, Lab, available, needs};
use tests::or_skip;
use tests::rng::Rng;
use tests::wait::now;
use tests::writers::Writer;

/// How often the daemon is killed.
const KILLS: u32 = 300;
const WRITERS: u64 = 4;
const DATABASE_DIR: &str = "/var/lib/pve-cluster";
const LACKS: &str = "the history of files lacks";

fn lab(hosts: usize) -> Option<Lab> {
    available(&needs::MOUNTS).then(|| Lab::new(hosts).unwrap())
}

#[test]
fn kills_lose_no_acknowledged_change() {
    let lab = or_skip!(lab(1));
    let seed = std::env::var("PMXCFS_TEST_SEED").map_or(1, |text| text.parse().unwrap());
    let mut random = Rng::new(seed);
    let host = lab.host(1);
    let mut daemon = Pmxcfs::start(host, &["-l"]).unwrap();
    let mut writers: Vec<_> = (0..WRITERS)
        .map(|number| {
            let dir = daemon.path(format!("w{number}"));
            fs::create_dir(&dir).unwrap();
            Writer::new(dir, seed * 1_000 + number)
        })
        .collect();
    for round in 0..KILLS {
        let (changes, turns) = (1 + random.index(60), random.index(2_000));
        work_until_killed(&mut writers, daemon, changes, turns);
        daemon = Pmxcfs::start(host, &["-l"])
            .unwrap_or_else(|error| panic!("seed {seed}, kill {round}: {error:#}"));
        for writer in &mut writers {
            let dir = writer.dir().to_owned();
            let checked = writer.check(&dir);
            checked.unwrap_or_else(|error| panic!("seed {seed}, kill {round}: {error:#}"));
        }
    }
    let status = daemon.stop().unwrap();
    assert!(status.success(), "{status}");
}

/// Kills the daemon `turns` scheduler yields after the given number of changes, at whatever point
/// the other writers are.
fn work_until_killed(writers: &mut [Writer], daemon: Pmxcfs, changes: usize, turns: usize) {
    let left = AtomicUsize::new(changes);
    let (reached, moment) = channel();
    thread::scope(|scope| {
        for writer in writers {
            let (left, reached) = (&left, reached.clone());
            scope.spawn(move || files::unshared(|| work(writer, left, &reached)));
        }
        drop(reached);
        moment.recv().unwrap();
        for _ in 0..turns {
            thread::yield_now();
        }
        daemon.kill();
    });
}

fn work(writer: &mut Writer, left: &AtomicUsize, reached: &Sender<()>) {
    while writer.step().is_ok() {
        if left.fetch_sub(1, Ordering::Relaxed) == 1 {
            reached.send(()).unwrap();
        }
    }
}

#[test]
fn full_ext4_loses_nothing_and_recovers() {
    full_disk_loses_nothing_and_recovers(Format::Ext4);
}

#[test]
fn full_xfs_loses_nothing_and_recovers() {
    full_disk_loses_nothing_and_recovers(Format::Xfs);
}

#[test]
fn full_btrfs_loses_nothing_and_recovers() {
    full_disk_loses_nothing_and_recovers(Format::Btrfs);
}

fn full_disk_loses_nothing_and_recovers(format: Format) {
    let lab = or_skip!(lab(1).filter(|_| format.is_available()));
    let host = lab.host(1);
    let disk = Disk::with(host, &[DATABASE_DIR], format).unwrap();
    let daemon = Pmxcfs::start(host, &["-l"]).unwrap();
    let fill = || {
        // Once the index of the log is written back, btrfs needs new space for it.
        nix::unistd::syncfs(fs::File::open(host.path(DATABASE_DIR)).unwrap()).unwrap();
        disk.fill(host).unwrap();
    };
    files::replace(&daemon.path("kept"), b"before").unwrap();
    files::replace(&daemon.path("told"), b"0").unwrap();
    fs::create_dir(daemon.path("w")).unwrap();
    let mut writer = Writer::new(daemon.path("w"), 7);
    // The history leaves the last 64 MiB to the database. It is written some time after a change.
    host.run(&format!(
        "cd {DATABASE_DIR}; fallocate -l $(($(df --output=avail -BM . | tr -dc 0-9) - 32))M tight"
    ));
    files::replace(&daemon.path("unrecorded"), b"text").unwrap();
    await_true(MOUNT_DEADLINE, "a message about the history", || {
        daemon.program().log().contains(LACKS)
    });
    fs::remove_file(host.path(DATABASE_DIR).join("tight")).unwrap();
    // Before any change has failed, the daemon must find out by itself.
    fill();
    shell_is_told(host);
    disk.free(host).unwrap();
    await_ok(MOUNT_DEADLINE, "a disk with space", || {
        Ok(files::replace(&daemon.path("again"), b"")?)
    });
    for round in 0..3 {
        let error = files::unshared(|| {
            for _ in 0..40 {
                writer.step().unwrap();
            }
            fill();
            loop {
                if let Err(error) = writer.step() {
                    break error;
                }
            }
        });
        let errno = error.raw_os_error().map(Errno::from_raw);
        assert!(
            matches!(errno, Some(Errno::ENOSPC | Errno::EIO)),
            "round {round}: {error}"
        );
        let dir = writer.dir().to_owned();
        writer.check(&dir).unwrap();
        assert_eq!(fs::read(daemon.path("kept")).unwrap(), b"before");
        shell_is_told(host);
        files::unshared(|| files::replace(&daemon.path("kept"), &[b'x'; 500_000])).unwrap_err();
        assert_eq!(fs::read(daemon.path("kept")).unwrap(), b"before");

        disk.free(host).unwrap();
        await_ok(MOUNT_DEADLINE, "a disk with space", || {
            Ok(files::replace(&daemon.path("again"), b"works")?)
        });
    }
    let log = daemon.program().log();
    assert_eq!(log.matches(LACKS).count(), 1, "{log}");
    // Acknowledged changes survive a crash.
    fill();
    files::unshared(|| while writer.step().is_ok() {});
    daemon.kill();
    disk.free(host).unwrap();
    let daemon = Pmxcfs::start(host, &["-l"]).unwrap();
    writer.check(&daemon.path("w")).unwrap();
    assert_eq!(fs::read(daemon.path("again")).unwrap(), b"works");
}

/// A shell reports only errors of its writes, not of `close`.
fn shell_is_told(host: &Host) {
    host.run(
        "cd /etc/pve; for i in $(seq 1000); do
             text=$(printf %0${i}000d $i)
             echo $text > told 2>/dev/null || exit 0
             [ \"$(cat told)\" = $text ] || { echo \"$i is lost\"; exit 1; }
         done; exit 1",
    );
}

#[test]
fn reads_continue_while_database_is_locked() {
    let lab = or_skip!(lab(1));
    let host = lab.host(1);
    let daemon = Pmxcfs::start(host, &["-l"]).unwrap();
    files::replace(&daemon.path("f"), b"before").unwrap();
    files::replace(&daemon.path("other"), b"kept").unwrap();
    let path = host.database();
    let database = Connection::open(&path).unwrap();
    database.execute_batch("BEGIN IMMEDIATE").unwrap();

    let begun = Barrier::new(2);
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            begun.wait();
            files::replace(&daemon.path("f"), b"after")
        });
        begun.wait();
        let start = now();
        await_true(MOUNT_DEADLINE, "two seconds of reading", || {
            assert_eq!(fs::read(daemon.path("other")).unwrap(), b"kept");
            assert!(fs::read_dir(daemon.root()).unwrap().count() > 5);
            assert!(fs::read(daemon.path(".version")).is_ok());
            start.elapsed() > Duration::from_secs(2)
        });
        assert!(!writer.is_finished(), "the write waits for the lock");
        database.execute_batch("ROLLBACK").unwrap();
        writer.join().unwrap().unwrap();
    });
    assert_eq!(fs::read(daemon.path("f")).unwrap(), b"after");
    assert_stored(host, "f", b"after");
}

fn assert_stored(host: &Host, name: &str, data: &[u8]) {
    let rows = read_database(&host.database()).unwrap();
    let row = rows
        .values()
        .find(|row| row["name"] == rusqlite::types::Value::Text(name.to_owned()));
    assert_eq!(
        row.unwrap()["data"],
        rusqlite::types::Value::Blob(data.to_vec())
    );
}
