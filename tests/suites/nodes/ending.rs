//! Shutdown of the daemon, and loss of quorum, while changes are pending.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::thread;
use std::time::Duration;

use anyhow::ensure;
use nix::errno::Errno;
use nix::sys::signal::Signal;
use tests::expect::{await_path, await_true, await_view};
use tests::files;
use tests::lab::Host;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::quorum::QuorumView;
use tests::or_skip;
use tests::wait::{eventually, now};

use crate::support::{await_blocked, gone_on_all, on_all, settle, spawn_change, three_nodes};

/// Time limit for a clean shutdown. It takes a second or two regardless of pending changes, but
/// longer on a busy machine.
const STOP_LIMIT: Duration = Duration::from_secs(10);
/// Time limit for the answer to a change that waits for lost nodes. The answer comes once the loss
/// is detected (token timeout plus consensus timeout); the rest is a margin for a busy machine.
const ANSWER_LIMIT: Duration = Duration::from_secs(15);
/// A token that has been away for so long does not come back: it goes round in a few milliseconds
/// while changes are made.
const TOKEN_LOST: Duration = Duration::from_millis(500);

/// Three nodes with the file `f` and the directory `lone`.
fn prepared() -> Option<Cluster> {
    let cluster = three_nodes()?;
    files::replace(&cluster.path(1, "f"), b"text").unwrap();
    fs::create_dir(cluster.path(1, "lone")).unwrap();
    cluster.await_equal().unwrap();
    Some(cluster)
}

#[test]
fn changes_on_isolated_node_are_refused() {
    let mut cluster = or_skip!(prepared());
    a_cut_during_a_change(&mut cluster);
    a_cut_that_is_noticed_late(&mut cluster);
}

#[test]
fn shutdown_ignores_open_files_and_blocked_changes() {
    let mut cluster = or_skip!(prepared());
    an_end_with_open_files(&mut cluster);
    an_end_during_a_change(&mut cluster);
    cluster.await_equal().unwrap();
}

/// The minority gets an error, and the majority continues.
fn a_cut_during_a_change(cluster: &mut Cluster) {
    cluster.lab.isolate(1).unwrap();
    let start = now();
    thread::scope(|scope| {
        let lone = cluster.path(1, "lone");
        let many = cluster.path(2, "many");
        let file = cluster.path(1, "f");
        let create = scope.spawn(move || files::create_new(&lone.join("lost")));
        let rewrite = scope.spawn(move || files::rewrite(&file, b"lost"));
        let majority = scope.spawn(move || files::replace(&many, b"kept"));
        assert_refused(create.join().unwrap());
        assert_refused(rewrite.join().unwrap());
        majority.join().unwrap().unwrap();
    });
    assert!(start.elapsed() < ANSWER_LIMIT, "{:?}", start.elapsed());
    cluster.lab.heal().unwrap();
    settle(cluster);
    assert_eq!(fs::read(cluster.path(1, "many")).unwrap(), b"kept");
    assert_eq!(fs::read(cluster.path(1, "f")).unwrap(), b"text");
    assert_eq!(fs::read_dir(cluster.path(2, "lone")).unwrap().count(), 0);
}

/// The daemon learns at the same time that quorum was lost and that it is back.
fn a_cut_that_is_noticed_late(cluster: &mut Cluster) {
    let lone = cluster.path(3, "lone");
    let Cluster { lab, pmxcfs, .. } = cluster;
    let daemon = pmxcfs[2].as_ref().unwrap().program();
    lab.isolate(3).unwrap();
    thread::scope(|scope| {
        let (last, thread) = spawn_change(scope, || files::create_new(&lone.join("lost")));
        await_token_away(lab.host(3), TOKEN_LOST);
        await_blocked(ANSWER_LIMIT, thread, libc::SYS_openat);
        daemon.freeze().unwrap();
        await_view(SYNC_DEADLINE, lab.host(3), |view| !view.quorate);
        lab.heal().unwrap();
        await_view(SYNC_DEADLINE, lab.host(3), |view| view.quorate);
        daemon.thaw().unwrap();
        assert_refused(last.join().unwrap());
    });
    settle(cluster);
}

/// Waits until a node has not had the token for that long. From then on its changes wait for one.
pub(crate) fn await_token_away(host: &Host, time: Duration) {
    await_true(ANSWER_LIMIT, "the loss of the token", || {
        let key = "stats.srp.time_since_token_last_received";
        let age = host.sh_ok(&format!("corosync-cmapctl -m stats -g {key}"));
        let age = age
            .ok()
            .and_then(|age| age.rsplit(' ').next()?.trim().parse().ok());
        // If this process gets no CPU time for a while, the node has formed a ring of its own.
        age.is_some_and(|age: u64| Duration::from_millis(age) > time)
            || QuorumView::of(host).is_ok_and(|state| !state.quorate)
    });
}

/// An isolated node acknowledges nothing. What it has ordered with its last token has an unknown outcome.
fn assert_refused(result: io::Result<()>) {
    let errno = files::errno(result);
    assert!(matches!(errno, Errno::EACCES | Errno::EBUSY), "{errno}");
}

fn an_end_with_open_files(cluster: &mut Cluster) {
    let host = cluster.lab.host(2);
    let script = "cd /etc/pve; exec 3<f; touch /run/inside; exec sleep 600";
    let busy = host
        .start("busy", "bash".as_ref(), &["-c", script])
        .unwrap();
    await_path(ANSWER_LIMIT, &host.path("/run/inside"));

    let mut reader = fs::File::open(cluster.path(2, "f")).unwrap();
    let mut writer = fs::File::create(cluster.path(2, "unfinished")).unwrap();
    writer.write_all(b"never closed in time").unwrap();
    let daemon = cluster.pmxcfs[1].take().unwrap();
    let status = daemon.program().stop(STOP_LIMIT).unwrap();
    assert!(status.success(), "{status}");
    // The kernel may still have the content; it does not wait for the daemon.
    let mut text = Vec::new();
    assert!(reader.read_to_end(&mut text).is_err() || text == b"text");
    files::close(writer).unwrap_err();
    drop(busy);
    cluster.start_pmxcfs(2, &[]).unwrap();
    cluster.await_in_sync().unwrap();
}

fn an_end_during_a_change(cluster: &mut Cluster) {
    cluster.lab.isolate(3).unwrap();
    await_token_away(cluster.lab.host(3), TOKEN_LOST);
    let path = cluster.path(3, "blocked");
    thread::scope(|scope| {
        let (change, thread) = spawn_change(scope, || files::create_new(&path));
        // A call made after the shutdown would succeed in the empty mount point.
        await_blocked(ANSWER_LIMIT, thread, libc::SYS_openat);
        let daemon = cluster.pmxcfs[2].take().unwrap();
        let status = daemon.program().stop(STOP_LIMIT).unwrap();
        assert!(status.success(), "{status}");
        change.join().unwrap().unwrap_err();
    });
    cluster.lab.heal().unwrap();
    cluster.start_pmxcfs(3, &[]).unwrap();
    cluster.await_in_sync().unwrap();
}

/// Changes made through a mapping are published when it is unmapped. No system call is left that
/// could report a failure.
#[test]
fn loss_after_last_close_is_logged() {
    let cluster = &or_skip!(three_nodes());
    // Python's `mmap` module keeps a duplicate of the descriptor, which would be closed last.
    const MAPPING: &str = "import ctypes, os, time
libc = ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p
file = os.open('/etc/pve/mapped', os.O_RDWR)
PROT_READ_WRITE, MAP_SHARED = 3, 1
at = libc.mmap(None, ctypes.c_size_t(4), PROT_READ_WRITE, MAP_SHARED, file, ctypes.c_long(0))
os.close(file)
open('/run/mapped', 'w').close()
while not os.path.exists('/run/go-on'): time.sleep(0.01)
ctypes.memmove(at, b'lost', 4)
libc.munmap(ctypes.c_void_p(at), ctypes.c_size_t(4))";
    files::replace(&cluster.path(1, "mapped"), b"text").unwrap();
    let host = cluster.lab.host(1);
    let program = host
        .start("mapping", "python3".as_ref(), &["-c", MAPPING])
        .unwrap();
    await_path(ANSWER_LIMIT, &host.path("/run/mapped"));
    await_true(ANSWER_LIMIT, "the file on n2", || {
        fs::remove_file(cluster.path(2, "mapped")).is_ok()
    });
    gone_on_all(cluster, "mapped");
    fs::write(host.path("/run/go-on"), "").unwrap();
    assert!(program.wait(ANSWER_LIMIT).unwrap().success());
    on_all(cluster, "an entry in the cluster log", |root| {
        let log = fs::read_to_string(root.join(".clusterlog"))?;
        ensure!(log.contains("writes to 'mapped' could not be"), "{log}");
        Ok(())
    });
}

/// Has a file read ahead, and takes that request away from the daemon: the page stays locked.
const UNANSWERED: &str = "import ctypes, glob, os, signal, struct, time
PIDFD_GETFD, FUSE_READ = 438, 15
daemon = int(open('/run/pve-cluster.pid').read())
fds = glob.glob(f'/proc/{daemon}/fd/*')
fd = next(int(os.path.basename(fd)) for fd in fds if os.path.realpath(fd) == '/dev/fuse')
device = ctypes.CDLL(None).syscall(PIDFD_GETFD, os.pidfd_open(daemon), fd, 0)
file = os.open('/etc/pve/unread', os.O_RDWR)
os.kill(daemon, signal.SIGSTOP)
while any(') T ' not in open(task).read() for task in glob.glob(f'/proc/{daemon}/task/*/stat')):
    time.sleep(0.01)
os.posix_fadvise(file, 0, 0, os.POSIX_FADV_WILLNEED)
while struct.unpack_from('I', os.read(device, 1 << 25), 4) != (FUSE_READ,): pass
os.close(device)
os.kill(daemon, signal.SIGCONT)
open('/run/locked', 'w').close()
signal.pause()";

#[test]
fn killed_daemon_ends_while_a_notification_waits_for_a_request() {
    let cluster = or_skip!(three_nodes());
    files::replace(&cluster.path(1, "unread"), b"old").unwrap();
    await_path(ANSWER_LIMIT, &cluster.path(2, "unread"));
    let (host, daemon) = (cluster.lab.host(2), cluster.pmxcfs(2).unwrap());
    let reader = host.start("reader", "python3".as_ref(), &["-c", UNANSWERED]);
    let _reader = reader.unwrap();
    await_path(ANSWER_LIMIT, &host.path("/run/locked"));
    files::rewrite(&cluster.path(1, "unread"), b"new").unwrap();
    let is_stuck = || {
        let tasks = fs::read_dir(format!("/proc/{}/task", daemon.pid()));
        let tasks = tasks.into_iter().flatten().flatten();
        let mut stats = tasks.filter_map(|task| fs::read_to_string(task.path().join("stat")).ok());
        stats.any(|stat| stat.contains("(pmxcfs-inodes) D"))
    };
    let stuck = eventually(ANSWER_LIMIT, "a waiting notification", is_stuck);
    daemon.signal(Signal::SIGKILL).unwrap();
    let is_dead = || daemon.check_running().is_err();
    let ended = eventually(STOP_LIMIT, "the end of pmxcfs", is_dead);
    if ended.is_err() {
        // Or the test could not end either.
        drop(host.sh("umount --force --no-canonicalize /etc/pve"));
    }
    stuck.and(ended).unwrap();
    let stale = fs::read_dir(cluster.path(2, "")).map(drop);
    assert_eq!(files::errno(stale), Errno::ENOTCONN);
}
