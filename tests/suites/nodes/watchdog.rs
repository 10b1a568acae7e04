//! No watchdog ends a daemon that is paused, or busy with the largest tree. `tests/packages/watchdog.sh` has the deadlocks.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;
use std::{iter, thread};

use tests::expect::await_ok;
use tests::files;
use tests::lab::cluster::Cluster;
use tests::lab::daemon::wrapped;
use tests::or_skip;
use tests::wait::rest;

use crate::support::{has_everywhere, three_nodes, write};

/// Longer than a deadlocked daemon lives.
const PAUSE: Duration = Duration::from_secs(25);

/// With those of a new cluster, nearly as many entries and bytes as a tree may have.
const FILES: u32 = 262_000;
const FILE_SIZE: u32 = 500;

/// Adds the files to the database of a stopped node, whose tree then has the highest version.
fn fill(cluster: &Cluster, id: usize) {
    let path = cluster.lab.host(id).disk("var/lib/pve-cluster/config.db");
    let sql = format!(
        "WITH RECURSIVE file(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM file WHERE n < {FILES})
         INSERT INTO tree SELECT 1000 + n, 0, 1000 + n, 1, 1, 8, 'f' || n, zeroblob({FILE_SIZE}) FROM file;
         UPDATE tree SET version = 1000 + {FILES} WHERE inode = 0"
    );
    let database = rusqlite::Connection::open(path).unwrap();
    database.execute_batch(&sql).unwrap();
}

/// Stops a daemon. Returns the socket on which its successors notify systemd.
fn stop_and_watch(cluster: &mut Cluster, id: usize) -> UnixDatagram {
    cluster.pmxcfs[id - 1].take().unwrap().stop().unwrap();
    let script = cluster.lab.dir().join(format!("watched-{id}"));
    let socket = script.with_extension("socket");
    let export = format!("export NOTIFY_SOCKET='{}'", socket.display());
    cluster.binaries[id - 1] = wrapped(script, &export, &cluster.binaries[id - 1]).unwrap();
    UnixDatagram::bind(socket).unwrap()
}

#[test]
#[ignore = "takes two minutes and 1.5 GiB"]
fn largest_tree_is_adopted_within_the_limit_of_the_watchdog() {
    let mut cluster = or_skip!(three_nodes());
    for daemon in &mut cluster.pmxcfs {
        daemon.take().unwrap().stop().unwrap();
    }
    fill(&cluster, 1);
    fill(&cluster, 2);
    cluster.start_pmxcfs(1, &[]).unwrap();
    for id in [2, 3] {
        cluster.start_pmxcfs(id, &[]).unwrap();
        // A change on the new member shows that it is in sync.
        await_ok(Duration::from_secs(300), "the largest tree", || {
            cluster.path(id, format!("f{FILES}")).metadata()?;
            Ok(files::rewrite(&cluster.path(id, "f1"), b"new")?)
        });
    }
    cluster.await_in_sync().unwrap();
    cluster.check_running().unwrap();
}

#[test]
fn calls_outlast_a_long_pause_of_their_daemon() {
    let mut cluster = or_skip!(three_nodes());
    let socket = stop_and_watch(&mut cluster, 1);
    cluster.start_pmxcfs(1, &[]).unwrap();
    cluster.await_in_sync().unwrap();
    write(&cluster, 1, "open", "old");
    let (lock, saved) = (cluster.path(1, "priv/lock/job"), cluster.path(1, "saved"));
    fs::create_dir_all(&lock).unwrap();
    let daemon = cluster.pmxcfs(1).unwrap();
    // A program that another test starts would inherit the open file, and wait for the daemon to close it.
    files::unshared(|| {
        let mut open = File::create(cluster.path(1, "open")).unwrap();
        open.write_all(b"before ").unwrap();
        daemon.freeze().unwrap();
        thread::scope(|scope| {
            let save = scope.spawn(|| files::replace(&saved, b"new"));
            let renewal = scope.spawn(|| files::set_time(&lock, 1_800_000_000));
            rest(PAUSE);
            daemon.thaw().unwrap();
            save.join().unwrap().unwrap();
            renewal.join().unwrap().unwrap();
        });
        open.write_all(b"after").unwrap();
        files::close(open).unwrap();
    });
    has_everywhere(&cluster, "saved", "new");
    has_everywhere(&cluster, "open", "before after");

    socket.set_nonblocking(true).unwrap();
    let notices = iter::from_fn(|| {
        let mut buffer = [0; 1024];
        let length = socket.recv(&mut buffer).ok()?;
        Some(String::from_utf8_lossy(&buffer[..length]).into_owned())
    });
    let limits = Vec::from_iter(notices.filter(|it| it.contains("WATCHDOG")));
    assert_eq!(limits, ["WATCHDOG_USEC=0\n"]);
}
