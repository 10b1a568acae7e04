//! When changes reach the disk, and a node whose disk is full.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::thread;

use anyhow::ensure;
use nix::errno::Errno;
use rusqlite::{Connection, TransactionBehavior, types::Value};
use tests::expect::{assert_contains, await_ok, await_true};
use tests::files;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::compare::read_database;
use tests::or_skip;

use crate::support::{Load, await_blocked, holds_on_all, log, spawn_change, stop, three_nodes};

const DATABASE_DIR: &str = "/var/lib/pve-cluster";

fn is_stored(cluster: &Cluster, id: usize, name: &str) -> bool {
    let name = Value::Text(name.to_owned());
    let rows = read_database(&cluster.lab.host(id).database()).unwrap();
    rows.values().any(|row| row["name"] == name)
}

#[test]
fn restarted_daemon_shows_no_change_that_was_never_committed() {
    let mut cluster = or_skip!(three_nodes());
    fs::write(cluster.path(3, "confirmed"), "text").unwrap();
    let host_conf = cluster.lab.host(3).path("/etc/corosync/corosync.conf");
    let old = fs::read_to_string(&host_conf).unwrap();
    let new = old.replace("config_version: ", "config_version: 9");
    // The other daemons never read the next changes.
    for daemon in cluster.pmxcfs[..2].iter().flatten() {
        daemon.program().freeze().unwrap();
    }
    let (open, conf) = (cluster.path(3, "open"), cluster.path(3, "corosync.conf"));
    thread::scope(|scope| {
        let editor = scope.spawn(|| files::rewrite(&conf, new.as_bytes()));
        let data = Value::Blob(new.clone().into_bytes());
        await_true(SYNC_DEADLINE, "corosync.conf in the database", || {
            let rows = read_database(&cluster.lab.host(3).database()).unwrap();
            rows.values().any(|row| row["data"] == data)
        });
        let caller = scope.spawn(|| fs::create_dir(&open));
        await_true(SYNC_DEADLINE, "the directory in the database", || {
            is_stored(&cluster, 3, "open")
        });
        cluster.lab.isolate(3).unwrap();
        cluster.pmxcfs.fill_with(|| None);
        editor.join().unwrap().unwrap_err();
        caller.join().unwrap().unwrap_err();
    });
    // The second start finds what the first one has left.
    for _ in 0..2 {
        cluster.pmxcfs[2] = None;
        let report = cluster
            .lab
            .host(3)
            .path("/run/pve-cluster/replication.json");
        fs::remove_file(&report).unwrap();
        cluster.start_pmxcfs(3, &[]).unwrap();
        await_ok(SYNC_DEADLINE, "a session of n3 alone", || {
            let report: serde_json::Value = serde_json::from_slice(&fs::read(&report)?)?;
            ensure!(report["nodes"][2]["in_sync"] == true, "{report}");
            Ok(())
        });
        assert_eq!(fs::read(cluster.path(3, "confirmed")).unwrap(), b"text");
        assert!(!cluster.path(3, "open").exists());
        assert_eq!(fs::read_to_string(&host_conf).unwrap(), old);
    }
    for id in [1, 2] {
        cluster.start_pmxcfs(id, &[]).unwrap();
    }
    await_ok(SYNC_DEADLINE, "a majority", || {
        Ok(files::replace(&cluster.path(1, "meanwhile"), b"text")?)
    });
    cluster.lab.heal().unwrap();
    cluster.await_in_sync().unwrap();
    assert!(cluster.path(3, "meanwhile").exists() && !cluster.path(3, "open").exists());
}

#[test]
fn change_is_stored_before_it_is_answered() {
    let mut cluster = or_skip!(three_nodes());
    for name in (0..20).map(|number| format!("closed-{number}")) {
        fs::write(cluster.path(1, &name), "text").unwrap();
        assert!(is_stored(&cluster, 1, &name));
        assert!(is_stored(&cluster, 2, &name) || is_stored(&cluster, 3, &name));
    }

    for id in [2, 3] {
        stop(&mut cluster, id);
    }
    let mut numbers = 0..;
    let mut write_alone = || {
        let name = format!("alone-{}", numbers.next().unwrap());
        fs::write(cluster.path(1, &name), "text")?;
        ensure!(is_stored(&cluster, 1, &name), "{name} is not stored");
        Ok(())
    };
    await_ok(SYNC_DEADLINE, "the last member", &mut write_alone);
    for _ in 0..20 {
        write_alone().unwrap();
    }
}

/// Another process has the database locked, which delays a daemon like a disk that hangs.
#[test]
fn waiting_for_disk_delays_no_other_node() {
    let mut cluster = or_skip!(three_nodes());
    let mut locked = Connection::open(cluster.lab.host(2).database()).unwrap();
    let lock = locked.transaction_with_behavior(TransactionBehavior::Immediate);
    let lock = lock.unwrap();
    for number in 0..100 {
        files::replace(&cluster.path(1, "f"), number.to_string().as_bytes()).unwrap();
    }
    // All members take part in the synchronization after that.
    stop(&mut cluster, 3);
    cluster.start_pmxcfs(3, &[]).unwrap();
    cluster.await_writable(3, true).unwrap();
    files::replace(&cluster.path(3, "f"), b"last").unwrap();
    assert!(!is_stored(&cluster, 2, "f"));
    lock.rollback().unwrap();
    holds_on_all(&cluster, "f", b"last");
    cluster.await_equal().unwrap();
    text_is_appended_to_new_tree(&mut cluster);
}

/// A node returns, and takes the tree of the others over while its disk hangs.
fn text_is_appended_to_new_tree(cluster: &mut Cluster) {
    cluster.lab.isolate(3).unwrap();
    cluster.await_writable(3, false).unwrap();
    await_ok(SYNC_DEADLINE, "a majority", || {
        files::rewrite(&cluster.path(1, "f"), b"longer than before").map_err(Into::into)
    });
    let mut locked = Connection::open(cluster.lab.host(3).database()).unwrap();
    let lock = locked.transaction_with_behavior(TransactionBehavior::Immediate);
    let lock = lock.unwrap();
    cluster.lab.heal().unwrap();
    cluster.await_writable(3, true).unwrap();
    let path = cluster.path(3, "f");
    let mut file = OpenOptions::new().append(true).open(path).unwrap();
    thread::scope(|scope| {
        let (append, thread) = spawn_change(scope, move || {
            file.write_all(b", and more")?;
            files::close(file)
        });
        await_blocked(SYNC_DEADLINE, thread, libc::SYS_write);
        lock.rollback().unwrap();
        append.join().unwrap().unwrap();
    });
    holds_on_all(cluster, "f", b"longer than before, and more");
    cluster.await_equal().unwrap();
}

#[test]
fn full_disk_makes_node_read_only() {
    let mut cluster = or_skip!(three_nodes());
    // Move the database to a small file system.
    stop(&mut cluster, 2);
    let host = cluster.lab.host(2);
    host.run(&format!(
        "mkdir /run/disk; mount -t tmpfs -o size=6m tmpfs /run/disk;
         cp -a {DATABASE_DIR}/. /run/disk/; mount --bind /run/disk {DATABASE_DIR}"
    ));
    cluster.start_pmxcfs(2, &[]).unwrap();
    cluster.await_in_sync().unwrap();
    files::replace(&cluster.path(1, "f"), b"before").unwrap();
    holds_on_all(&cluster, "f", b"before");

    let mut load = Load::new(&cluster, &[1, 2, 3]);
    load.during(|progress| {
        let filler = cluster.lab.host(2).path("/run/disk/filler");
        let mut file = fs::File::create(&filler).unwrap();
        while file.write_all(&[0; 4096]).is_ok() {}
        cluster.await_writable(2, false).unwrap();
        // The other nodes continue without it.
        progress.await_more(200).unwrap();
        assert_eq!(fs::read(cluster.path(2, "f")).unwrap(), b"before");
        let refused = files::errno(files::replace(&cluster.path(2, "f"), b"lost"));
        assert!(matches!(refused, Errno::ENOSPC | Errno::EIO), "{refused}");
        assert_contains(&log(&cluster, 2), "could not be written");
        let shared = fs::read_to_string(cluster.path(1, ".clusterlog")).unwrap();
        assert_contains(&shared, "could not be written");

        drop(file);
        fs::remove_file(&filler).unwrap();
        cluster.await_writable(2, true).unwrap();
        await_ok(SYNC_DEADLINE, "a writable node", || {
            Ok(files::replace(&cluster.path(2, "f"), b"after")?)
        });
    });
    holds_on_all(&cluster, "f", b"after");
    load.check_trees(&cluster);
}
