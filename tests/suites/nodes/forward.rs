//! The only node that has worked never goes back in time, however the others return.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tests::expect::await_true;
use tests::files::{self, unshared};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::or_skip;
use tests::replay::{Layout, Stage};
use tests::threads::{End, in_background};
use tests::wait::rest;

use crate::support::stage;

/// Between two attempts of a client.
const PACE: Duration = Duration::from_millis(2);
const LOCK: &str = "priv/lock/job";
/// A guest of n2 that n1 takes over.
const TAKEN: &str = "nodes/n2/qemu-server/200.conf";

const BEFORE: &str = "
    call 1 mkdir ha = ok
    call 1 mkdir priv = ok
    call 1 mkdir priv/lock = ok
    call 1 mkdir nodes = ok
    call 1 mkdir nodes/n1 = ok
    call 1 mkdir nodes/n1/qemu-server = ok
    call 1 mkdir nodes/n2 = ok
    call 1 mkdir nodes/n2/qemu-server = ok
    call 1 mkdir nodes/n3 = ok
    call 1 create nodes/n2/qemu-server/200.conf taken = ok
    call 1 create nodes/n2/qemu-server/201.conf destroyed = ok
    call 1 save ha/manager_status old = ok";

const WORK: &str = "
    call 1 rename nodes/n2/qemu-server/200.conf nodes/n1/qemu-server/200.conf = ok
    call 1 rename nodes/n2/qemu-server/201.conf nodes/n1/qemu-server/201.conf = ok
    call 1 remove nodes/n1/qemu-server/201.conf = ok
    call 1 create nodes/n1/qemu-server/100.conf first = ok
    call 1 create nodes/n1/qemu-server/101.conf second = ok
    call 1 mkdir priv/lock/job = ok
    call 1 save ha/manager_status new = ok
    call 1 fsync ha/manager_status = ok";

const AFTER: &str = "ha/manager_status=new \
    nodes/n1/qemu-server/100.conf=first nodes/n1/qemu-server/101.conf=second \
    nodes/n1/qemu-server/200.conf=taken nodes/n2/qemu-server/200.conf=- \
    nodes/n1/qemu-server/201.conf=- nodes/n2/qemu-server/201.conf=-";

/// A cluster in which n1 has worked after these events.
fn worked(layout: Layout, has_slow_disks: bool, events: &str) -> Option<Stage> {
    let mut stage = stage(layout, has_slow_disks)?;
    for script in [BEFORE, events, WORK] {
        stage.run(script).unwrap();
    }
    Some(stage)
}

/// Plays events, during which none of the `watched` nodes may show the old tree with write bits. Then checks
/// that n1 and n2 have all of the work, and no conflict.
fn keeps_work(stage: &mut Stage, watched: &[usize], events: &str) {
    let mounts = stage.mounts();
    let watch = |id: &usize, end: &End| {
        unshared(|| {
            while !end.is_reached() {
                if shows_old_tree_as_writable(&mounts.of(*id)) {
                    return Some(*id);
                }
                rest(PACE);
            }
            None
        })
    };
    let checks = [1, 2].map(|id| format!("see {id} writable {AFTER}\nconflicts {id} 0\n"));
    let script = format!("{events}\n{}", checks.concat());
    let (played, gone_back) = in_background(watched, watch, || stage.run(&script));
    let gone_back = Vec::from_iter(gone_back.into_iter().flatten());
    assert!(
        played.is_ok() && gone_back.is_empty(),
        "nodes with write bits on the old tree: {gone_back:?}; script: {played:?}"
    );
}

fn shows_old_tree_as_writable(root: &Path) -> bool {
    let link = || fs::symlink_metadata(root.join("local"));
    let is_writable = || link().is_ok_and(|it| it.mode() & libc::S_IWUSR != 0);
    let has_old_status = || fs::read(root.join("ha/manager_status")).is_ok_and(|it| it == b"old");
    is_writable() && (fs::read(root.join(TAKEN)).is_ok() || has_old_status()) && is_writable()
}

/// The host of the holder has kept running.
fn keeps_lock(stage: &mut Stage) {
    stage.run(&format!("call 2 mkdir {LOCK} = EEXIST")).unwrap();
}

const FIRST_TO_STOP_STARTS: &str = "stop 1\nstop 2\nstop 3\nstart 1\nstop-waiting 1";

#[test]
fn daemon_that_stopped_first_keeps_its_work() {
    let mut stage = or_skip!(worked(Layout::Plain(3), false, FIRST_TO_STOP_STARTS));
    keeps_work(&mut stage, &[1, 2, 3], "start 2\nstart 3");
    keeps_lock(&mut stage);
}

#[test]
fn forced_node_keeps_its_work_after_a_shutdown_of_all() {
    let statuses = "call 2 save nodes/n2/lrm_status down = ok
        call 3 save nodes/n3/lrm_status down = ok";
    let kept = "see 1 writable nodes/n2/lrm_status=down nodes/n3/lrm_status=down";
    for (statuses, kept) in [("", ""), (statuses, kept)] {
        let events = format!("shutdown 1\n{statuses}\nshutdown 2\nshutdown 3\nboot 1\nforce 1");
        let mut stage = or_skip!(worked(Layout::Plain(3), false, &events));
        keeps_work(&mut stage, &[1, 2], "boot 2");
        keeps_lock(&mut stage);
        stage.run(kept).unwrap();
    }
}

/// Reads a file, adds a line and renames, until the end. Returns the lines that were acknowledged.
///
/// A busy client mostly waits in a change. The others save again only at the worst moment: when their line is gone.
fn add_lines(dir: &Path, is_busy: bool, savers: &AtomicUsize, end: &End) -> Vec<String> {
    let (path, temporary) = (dir.join("lines"), dir.join("lines.tmp"));
    let mut added: Vec<String> = Vec::new();
    for line in (0..).map(|number: u32| format!(" {number}.")) {
        rest(PACE);
        if end.is_reached() {
            break;
        }
        let Ok(text) = fs::read_to_string(&path) else {
            continue;
        };
        let is_due = is_busy || !added.last().is_some_and(|last| text.contains(last));
        let save = || {
            files::replace(&temporary, (text + &line).as_bytes())?;
            fs::rename(&temporary, &path)
        };
        if is_due && save().is_ok() {
            savers.fetch_add(added.is_empty().into(), Ordering::Relaxed);
            added.push(line);
        }
    }
    added
}

#[test]
fn clients_that_read_and_save_lose_no_line() {
    let clients = [("a", true), ("b", true), ("c", false), ("d", false)];
    let create = |(dir, _)| format!("call 1 mkdir {dir} = ok\ncall 1 save {dir}/lines 0 = ok\n");
    let events = clients.map(create).concat() + FIRST_TO_STOP_STARTS;
    let mut stage = or_skip!(worked(Layout::Plain(3), true, &events));
    for host in stage.cluster.lab.hosts() {
        host.set_sync_time(Duration::from_millis(200)).unwrap();
    }
    let (root, savers) = (stage.mounts().of(1), AtomicUsize::new(0));
    let client = |(dir, is_busy): (&str, bool), end: &End| {
        unshared(|| add_lines(&root.join(dir), is_busy, &savers, end))
    };
    let ((), acknowledged) = in_background(clients, client, || {
        let have_saved = || savers.load(Ordering::Relaxed) == clients.len();
        await_true(SYNC_DEADLINE, "a line of each client", have_saved);
        // There is no rest while the clients run.
        let script = "&start 2\nsee 2 writable nodes/n1/qemu-server/101.conf=second";
        stage.run(script).unwrap();
    });
    // No link is cut, so this only waits for rest.
    stage.run("heal").unwrap();
    for ((dir, _), mut lost) in clients.into_iter().zip(acknowledged) {
        let text = fs::read_to_string(root.join(dir).join("lines")).unwrap();
        lost.retain(|line| !text.contains(line));
        assert_eq!(lost, [""; 0], "lost lines of client {dir}");
    }
    keeps_work(&mut stage, &[], "");
    keeps_lock(&mut stage);
}

#[test]
fn status_file_does_not_outrank_work() {
    let mut stage = or_skip!(worked(Layout::QDevice, false, "stop 2"));
    let events = "shutdown 1
        shutdown 2
        boot 2
        stop-waiting 2
        call 2 save nodes/n2/lrm_status up = ok
        boot 1";
    keeps_work(&mut stage, &[1], events);
    stage.run("see 1 writable nodes/n2/lrm_status=up").unwrap();
}

#[test]
fn idle_majority_gets_the_work_of_the_last_node() {
    let mut stage = or_skip!(worked(
        Layout::Plain(3),
        false,
        "shutdown 3\nshutdown 2\nforce 1"
    ));
    keeps_work(&mut stage, &[1], "shutdown 1\nboot 2\nboot 3\nboot 1");
}

#[test]
fn stall_during_a_boot_makes_no_second_grant() {
    let mut stage = or_skip!(worked(Layout::TwoNode, false, "shutdown 2"));
    stage.run("stall 1\nboot 2").unwrap();
    let root = stage.mounts().of(2);
    let compete = |name: &'static str, end: &End| {
        let take = || match name {
            LOCK => fs::create_dir(root.join(name)),
            _ => files::create_new(&root.join(name)),
        };
        while !end.is_reached() {
            if unshared(take).is_ok() {
                return Some(name);
            }
            rest(10 * PACE);
        }
        None
    };
    let names = [LOCK, "nodes/n2/qemu-server/100.conf"];
    let ((), granted) = in_background(names, compete, || {
        // Longer than n2 waits for a daemon that has stopped, or for a state.
        rest(Duration::from_secs(25));
        keeps_work(&mut stage, &[1, 2], "resume 1");
    });
    assert_eq!(granted, [None, None]);
    keeps_lock(&mut stage);
}

/// n2 has the work only in its queue when n1 is lost.
#[test]
fn stalled_daemon_brings_the_work_in_its_queue() {
    let mut stage = or_skip!(worked(Layout::TwoNode, false, "stall 2"));
    let script = format!("power-loss 1\nresume 2\nsee 2 writable {AFTER}");
    stage.run(&script).unwrap();
    keeps_lock(&mut stage);
}
