//! systemd's watchdog spares a daemon that loads, sends or adopts the largest tree, and takes no change from one that it ends.

use std::fs;
use std::io::ErrorKind;
use std::iter;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::ExitStatusExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;
use tests::expect::await_ok;
use tests::files;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::corosync::Settings;
use tests::lab::daemon::wrapped;
use tests::or_skip;
use tests::wait::machine_clock;

use crate::support::{NODES, three_nodes, with_disk};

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

/// Listens as systemd does, until `is_over`. Returns the longest silence, and the daemon's limit for it.
fn listen(socket: &UnixDatagram, is_over: &AtomicBool) -> (Duration, Duration) {
    let (mut longest, mut limit, mut fed) = (Duration::ZERO, Duration::ZERO, None);
    let mut buffer = [0; 1024];
    let pause = Duration::from_millis(100);
    socket.set_read_timeout(Some(pause)).unwrap();
    while !is_over.load(Ordering::Relaxed) {
        let length = match socket.recv(&mut buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            length => length.unwrap(),
        };
        longest = longest.max(fed.map_or(Duration::ZERO, |at| machine_clock() - at));
        for line in str::from_utf8(&buffer[..length]).unwrap().lines() {
            match line.split_once('=') {
                Some(("WATCHDOG_USEC", it)) => limit = Duration::from_micros(it.parse().unwrap()),
                Some(("WATCHDOG", "1")) => fed = Some(machine_clock()),
                _ => {}
            }
        }
    }
    (longest, limit)
}

/// Ends the listeners, also if the test fails.
struct Over<'a>(&'a AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "takes two minutes and 1.5 GiB"]
fn largest_tree_is_adopted_within_the_limit_of_the_watchdog() {
    let mut cluster = or_skip!(three_nodes());
    let sockets = NODES.map(|id| stop_and_watch(&mut cluster, id));
    fill(&cluster, 1);
    fill(&cluster, 2);
    let is_over = &AtomicBool::new(false);
    let results = thread::scope(|scope| {
        let over = Over(is_over);
        let listeners = sockets
            .each_ref()
            .map(|it| scope.spawn(move || listen(it, is_over)));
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
        drop(over);
        listeners.map(|it| it.join().unwrap())
    });
    for (id, (longest, limit)) in NODES.into_iter().zip(results) {
        println!("n{id} was silent for up to {longest:.1?} of {limit:?}");
        assert!(longest < limit, "systemd would have restarted n{id}");
    }
}

/// Only n1 has stored a file when its daemon is killed. The watchdog then ends that of n3, whose disk hangs.
#[test]
fn daemon_waits_for_its_disk_before_the_watchdog_ends_it() {
    let (mut cluster, disk) = or_skip!(with_disk(&Settings::new(3), &["/var/lib/pve-cluster"]));
    let socket = stop_and_watch(&mut cluster, 3);
    cluster.start_pmxcfs(3, &[]).unwrap();
    cluster.await_in_sync().unwrap();
    for id in [2, 3] {
        cluster.pmxcfs(id).unwrap().freeze().unwrap();
    }
    files::replace(&cluster.path(1, "queued"), b"text").unwrap();
    cluster.pmxcfs[..2].fill_with(|| None);

    let frozen = disk.freeze(cluster.lab.host(3)).unwrap();
    let daemon = cluster.pmxcfs(3).unwrap();
    daemon.signal(Signal::SIGABRT).unwrap();
    daemon.thaw().unwrap();
    socket.set_read_timeout(Some(SYNC_DEADLINE)).unwrap();
    let notices = iter::from_fn(|| {
        let mut buffer = [0; 1024];
        socket.recv(&mut buffer).ok().map(|_| buffer)
    });
    let extensions = notices.filter(|it| it.starts_with(b"EXTEND_TIMEOUT_USEC="));
    let extensions = extensions.take(2).count();
    drop((frozen, socket));
    let status = daemon.wait(SYNC_DEADLINE).unwrap();
    assert_eq!(status.signal(), Some(libc::SIGABRT));

    cluster.pmxcfs[2] = None;
    cluster.start_pmxcfs(3, &[]).unwrap();
    cluster.await_writable(3, true).unwrap();
    assert_eq!(fs::read(cluster.path(3, "queued")).unwrap(), b"text");
    assert_eq!(extensions, 2);
}
