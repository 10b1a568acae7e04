//! In the middle of the switch from C daemons, a node whose daemon or disk hangs holds up no other.

use std::fs::{self, File};
use std::thread;

use nix::errno::Errno;
use tests::expect::{assert_contains, await_log};
use tests::files;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::daemon::{binary, needed_peer};
use tests::lab::shape::Shape;
use tests::lab::{Disk, Lab, available, conflicts, needs};
use tests::or_skip;
use tests::wait::now;

use crate::support::{log, write};

const LOCK: &str = "priv/lock/job";
const FALLEN_BACK: &str = "too few nodes keep up";
const RESTORED: &str = "a majority of the nodes stores the changes again";

/// A cluster whose first nodes run this daemon, `own` of them, and the rest the other implementation.
fn start(lab: Lab, shape: Shape, own: usize) -> Option<Cluster> {
    let mut binaries = vec![binary().unwrap(); own];
    binaries.resize(shape.running(), needed_peer()?);
    let (cluster, _) = shape.start(lab, &shape.settings(), &binaries).unwrap();
    write(&cluster, 1, "priv/f", "old");
    fs::create_dir(cluster.path(1, "priv/lock")).unwrap();
    cluster.await_in_sync().unwrap();
    Some(cluster)
}

/// Every node but n1 saves a file, and the last one of them is refused the lock that n2 has taken.
fn others_work(cluster: &Cluster) {
    let take_lock = |id| files::unshared(|| fs::create_dir(cluster.path(id, LOCK)));
    let last = cluster.lab.hosts().len();
    take_lock(2).unwrap();
    assert_eq!(files::errno(take_lock(last)), Errno::EEXIST);
    for id in (2..=last).rev() {
        write(cluster, id, "priv/f", &format!("from n{id}"));
    }
    let saved = File::open(cluster.path(2, "priv/f")).unwrap();
    saved.sync_all().unwrap();
}

fn has_kept_the_work(cluster: &Cluster) {
    cluster.await_in_sync().unwrap();
    for root in cluster.roots() {
        assert_eq!(fs::read(root.join("priv/f")).unwrap(), b"from n2");
        assert!(root.join(LOCK).is_dir());
    }
    assert!(conflicts::open(cluster.lab.host(1)).unwrap().is_empty());
}

fn goes_on_while_n1_hangs(shape: Shape, own: usize) {
    let cluster = or_skip!(start(Lab::new(shape.running()).unwrap(), shape, own));
    cluster.pmxcfs(1).unwrap().freeze().unwrap();
    others_work(&cluster);
    cluster.pmxcfs(1).unwrap().thaw().unwrap();
    has_kept_the_work(&cluster);
}

#[test]
fn others_go_on_among_two_and_four_nodes() {
    or_skip!(available(&needs::CLUSTER));
    // In the last, even the copy of the C daemon makes no majority.
    let clusters = [
        (Shape::Whole(2), 1),
        (Shape::Whole(4), 3),
        (Shape::OneOff(4), 2),
    ];
    for (shape, own) in clusters {
        goes_on_while_n1_hangs(shape, own);
    }
}

#[test]
fn others_go_on_among_five_nodes() {
    or_skip!(available(&needs::CLUSTER));
    goes_on_while_n1_hangs(Shape::Whole(5), 3);
}

#[test]
fn work_outlasts_the_hung_daemon_and_then_its_writer() {
    or_skip!(available(&needs::CLUSTER));
    let mut cluster = or_skip!(start(Lab::new(3).unwrap(), Shape::Whole(3), 2));
    cluster.pmxcfs(1).unwrap().freeze().unwrap();
    others_work(&cluster);
    assert_contains(&log(&cluster, 2), FALLEN_BACK);
    for id in [1, 2] {
        cluster.pmxcfs[id - 1].take().unwrap().kill();
    }
    cluster.start_pmxcfs(1, &[]).unwrap();
    cluster.await_writable(1, true).unwrap();
    assert_eq!(fs::read(cluster.path(1, "priv/f")).unwrap(), b"from n2");
    cluster.start_pmxcfs(2, &[]).unwrap();
    has_kept_the_work(&cluster);
}

#[test]
fn others_go_on_while_a_disk_hangs_and_need_it_again_afterwards() {
    or_skip!(available(&needs::CLUSTER));
    let lab = Lab::new(3).unwrap();
    let disk = Disk::new(lab.host(1), &["/var/lib/pve-cluster"]).unwrap();
    let cluster = or_skip!(start(lab, Shape::Whole(3), 2));
    let frozen = disk.freeze(cluster.lab.host(1)).unwrap();
    others_work(&cluster);
    // Leaving would start a synchronization, for which all nodes wait.
    assert!(!log(&cluster, 1).contains("leaving the"));
    drop(frozen);
    await_log(SYNC_DEADLINE, cluster.pmxcfs(2).unwrap(), RESTORED);
    has_kept_the_work(&cluster);
}

/// After its pause, n2 checks with the others before each read. Those reads wait for the newest changes of the C daemon, which
/// the disk of n2 never has yet. That must not excuse n1.
#[test]
fn node_that_has_just_been_paused_notices_a_hang_at_once() {
    or_skip!(available(&needs::CLUSTER));
    let cluster = or_skip!(start(Lab::new(3).unwrap(), Shape::Whole(3), 2));
    let [n1, n2] = [1, 2].map(|id| cluster.pmxcfs(id).unwrap());
    n2.freeze().unwrap();
    thread::scope(|scope| {
        scope.spawn(|| write(&cluster, 1, "priv/f", "from n1"));
        await_log(SYNC_DEADLINE, n1, "pmxcfs on n2 is slow or hangs");
        n2.thaw().unwrap();
    });

    n1.freeze().unwrap();
    let begun = now();
    thread::scope(|scope| {
        let save = scope.spawn(|| write(&cluster, 2, "saved", "from n2"));
        let busy = scope.spawn(|| {
            while !n2.log().contains(FALLEN_BACK) && begun.elapsed() < SYNC_DEADLINE {
                (0..20).for_each(|it| write(&cluster, 3, "priv/busy", &it.to_string()));
            }
        });
        while !busy.is_finished() {
            fs::metadata(cluster.path(2, "priv/f")).unwrap();
        }
        save.join().unwrap();
    });
    println!("n2 has saved after {:?}", begun.elapsed());
    let log = n2.log();
    let without_lease = log.split("this node keeps up again").next().unwrap();
    assert_contains(without_lease, "pmxcfs on n1 is slow or hangs");
    n1.thaw().unwrap();
    cluster.await_equal().unwrap();
}
