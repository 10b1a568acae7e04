//! All file operations, from every node and visible on all nodes, and races between nodes.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Barrier;

use anyhow::{bail, ensure};
use nix::errno::Errno;
use tests::files;
use tests::lab::cluster::Cluster;
use tests::lab::daemon::MOUNT_POINT;
use tests::or_skip;
use tests::threads::{End, in_background, in_parallel};

use crate::support::{NODES, gone_on_all, holds_on_all, on_all, there_on_all, three_nodes};

const MIB: usize = 1 << 20;
/// How often a file is rewritten while others read it.
const ROUNDS: usize = 150;

#[test]
fn operations_are_visible_on_all_nodes() {
    let cluster = or_skip!(three_nodes());
    for id in NODES {
        operations_of(&cluster, id);
        rewrites_set_the_time(&cluster, id);
        files_from_nothing(&cluster, id);
    }
    for id in NODES {
        largest_file(&cluster, id);
        too_large_files(&cluster, id);
    }
    cluster.await_equal().unwrap();
    races(&cluster, &[]);
    cluster.await_equal().unwrap();
    readers_see_whole_files(&cluster, 1);
    cluster.await_equal().unwrap();
    cluster.stop().unwrap();
}

/// A heartbeat file gets the same content each time.
pub(crate) fn rewrites_set_the_time(cluster: &Cluster, id: usize) {
    const OLD: i64 = 1_000_000_000;
    let host = cluster.lab.host(id);
    let time = |root: &Path| Ok::<_, anyhow::Error>(fs::metadata(root.join("beat"))?.mtime());
    for write in [
        "echo ok > beat",
        "echo ok > /run/beat; cp /run/beat beat",
        "echo ok | dd of=beat conv=notrunc",
        ": > beat",
        "truncate -s 0 beat",
        "perl -e 'truncate \"beat\", 0 or die'",
    ] {
        host.run(&format!(
            "set -e; cd {MOUNT_POINT}; {write}; touch -d @{OLD} beat"
        ));
        on_all(cluster, "the old time", |root| {
            ensure!(time(root)? == OLD);
            Ok(())
        });
        host.run(&format!("set -e; cd {MOUNT_POINT}; {write}"));
        on_all(
            cluster,
            &format!("the time of '{write}' on n{id}"),
            |root| {
                ensure!(time(root)? > OLD);
                Ok(())
            },
        );
    }
}

pub(crate) fn operations_of(cluster: &Cluster, id: usize) {
    let root = cluster.path(id, "");
    let at = |name: &str| root.join(name);
    files::create_new(&at("f")).unwrap();
    holds_on_all(cluster, "f", b"");
    files::replace(&at("f"), b"one\n").unwrap();
    holds_on_all(cluster, "f", b"one\n");
    files::append(&at("f"), b"two\n").unwrap();
    holds_on_all(cluster, "f", b"one\ntwo\n");
    files::write_at(&at("f"), 2, b"XYZ").unwrap();
    holds_on_all(cluster, "f", b"onXYZwo\n");
    files::truncate(&at("f"), 3).unwrap();
    holds_on_all(cluster, "f", b"onX");
    files::truncate(&at("f"), 6).unwrap();
    holds_on_all(cluster, "f", b"onX\0\0\0");
    files::truncate(&at("f"), 0).unwrap();
    holds_on_all(cluster, "f", b"");
    files::replace(&at("f"), b"again").unwrap();
    holds_on_all(cluster, "f", b"again");

    fs::rename(at("f"), at("g")).unwrap();
    gone_on_all(cluster, "f");
    holds_on_all(cluster, "g", b"again");
    files::replace(&at("h"), b"new").unwrap();
    fs::rename(at("h"), at("g")).unwrap();
    gone_on_all(cluster, "h");
    holds_on_all(cluster, "g", b"new");
    files::set_time(&at("g"), 1_234_567_890).unwrap();
    on_all(cluster, "the time of g", |root| {
        let time = fs::metadata(root.join("g"))?.mtime();
        ensure!(time == 1_234_567_890, "{time}");
        Ok(())
    });

    fs::create_dir(at("d")).unwrap();
    files::replace(&at("d/x"), b"inside").unwrap();
    holds_on_all(cluster, "d/x", b"inside");
    assert_eq!(
        files::errno(fs::remove_dir(at("d"))),
        Errno::ENOTEMPTY,
        "n{id}"
    );
    fs::rename(at("d/x"), at("g")).unwrap();
    holds_on_all(cluster, "g", b"inside");
    fs::rename(at("d"), at("e")).unwrap();
    gone_on_all(cluster, "d");
    there_on_all(cluster, "e");
    fs::remove_dir(at("e")).unwrap();
    gone_on_all(cluster, "e");
    fs::remove_file(at("g")).unwrap();
    gone_on_all(cluster, "g");
}

/// Files that grow without being written.
pub(crate) fn files_from_nothing(cluster: &Cluster, id: usize) {
    let path = cluster.path(id, "grown");
    files::create_new(&path).unwrap();
    files::truncate(&path, 5).unwrap();
    holds_on_all(cluster, "grown", &[0; 5]);
    fs::remove_file(path).unwrap();
    gone_on_all(cluster, "grown");
}

fn large(id: usize) -> (String, Vec<u8>) {
    let mut data: Vec<u8> = (0..=u8::MAX).cycle().take(MIB).collect();
    data[0] = u8::try_from(id).unwrap();
    (format!("large-{id}"), data)
}

pub(crate) fn largest_file(cluster: &Cluster, id: usize) {
    let (name, data) = large(id);
    files::replace(&cluster.path(id, &name), &data).unwrap();
    holds_on_all(cluster, &name, &data);
}

/// Call this after [`largest_file`].
pub(crate) fn too_large_files(cluster: &Cluster, id: usize) {
    let (name, mut data) = large(id);
    data.push(0);
    let refused = files::replace(&cluster.path(id, &name), &data);
    assert_eq!(files::errno(refused), Errno::EFBIG);
    assert_eq!(
        files::errno(files::append(&cluster.path(id, &name), b"x")),
        Errno::EFBIG
    );
    for size in [MIB + 1, 1 << 32] {
        let grown = files::truncate(&cluster.path(id, &name), i64::try_from(size).unwrap());
        assert_eq!(files::errno(grown), Errno::EFBIG);
    }
    data.pop();
    holds_on_all(cluster, &name, &data);
    fs::remove_file(cluster.path(id, &name)).unwrap();
}

/// All nodes attempt the same creation at the same time, and exactly one succeeds. On the nodes in
/// `exclusive`, every creation behaves as if with `O_EXCL`.
pub(crate) fn races(cluster: &Cluster, exclusive: &[usize]) {
    for id in NODES {
        fs::create_dir_all(cluster.path(1, format!("nodes/n{id}/qemu-server"))).unwrap();
    }
    for id in NODES {
        there_on_all(cluster, &format!("nodes/n{id}/qemu-server"));
    }
    for round in 0..20 {
        race(cluster, "a directory", |_, root| {
            fs::create_dir(root.join(format!("dir-{round}")))
        });
        race(cluster, "a file", |_, root| {
            files::create_new(&root.join(format!("exclusive-{round}")))
        });
        race(cluster, "a guest", |id, root| {
            let conf = format!("nodes/n{id}/qemu-server/{}.conf", 500 + round);
            files::create_new(&root.join(conf))
        });
        // A VMID is unique, regardless of how its file is opened.
        race(cluster, "a guest that may exist", |id, root| {
            let conf = format!("nodes/n{id}/qemu-server/{}.conf", 600 + round);
            files::replace(&root.join(conf), b"name: x\n")
        });
        // Without `O_EXCL` every node succeeds: those that come late open the existing file.
        let path = format!("shared-{round}");
        let outcomes = at_once(cluster, |_, root| {
            files::replace(&root.join(&path), b"same")
        });
        for (id, outcome) in outcomes {
            let late = exclusive.contains(&id);
            match outcome {
                Err(error) if late && error.kind() == ErrorKind::AlreadyExists => {}
                outcome => outcome.unwrap_or_else(|error| panic!("n{id}: {error}")),
            }
        }
        holds_on_all(cluster, &path, b"same");
    }
}

fn race(
    cluster: &Cluster,
    what: &str,
    attempt: impl Fn(usize, &Path) -> std::io::Result<()> + Sync,
) {
    let outcomes = at_once(cluster, attempt);
    let failures = outcomes
        .values()
        .filter_map(|outcome| outcome.as_ref().err());
    let codes: Vec<_> = failures.map(std::io::Error::raw_os_error).collect();
    assert_eq!(codes, [Some(libc::EEXIST); 2], "{what}: {outcomes:?}");
}

fn at_once<T: Send>(
    cluster: &Cluster,
    attempt: impl Fn(usize, &Path) -> T + Sync,
) -> BTreeMap<usize, T> {
    let barrier = Barrier::new(NODES.len());
    let roots = NODES.map(|id| (id, cluster.path(id, "")));
    BTreeMap::from_iter(in_parallel(roots, |(id, root)| {
        barrier.wait();
        (id, attempt(id, &root))
    }))
}

/// A file that is rewritten in a loop, in one write or in several, always looks complete on other
/// nodes, also while another process has it open for writing.
///
/// The writers run on the test host: the daemon, in its own PID namespace, cannot see which process
/// of the outer machine closes a file, and new processes start there all the time.
pub(crate) fn readers_see_whole_files(cluster: &Cluster, writer: usize) {
    let host = cluster.lab.host(writer);
    let whole = |round: usize| format!("{round:06}\n").repeat(5_000);
    fs::create_dir_all(host.path("/root/rounds")).unwrap();
    for round in 0..ROUNDS {
        fs::write(host.path(format!("/root/rounds/{round}")), whole(round)).unwrap();
    }
    for (name, piece) in [("at-once", "1M"), ("in-pieces", "700"), ("held", "1M")] {
        files::replace(&cluster.path(writer, name), whole(0).as_bytes()).unwrap();
        holds_on_all(cluster, name, whole(0).as_bytes());
        let hold = || {
            fs::File::options()
                .write(true)
                .open(cluster.path(writer, name))
        };
        let _held = (name == "held").then(|| hold().unwrap());
        let others = NODES.into_iter().filter(|id| *id != writer);
        let script = format!(
            "for round in $(seq {}); do dd status=none bs={piece} if=/root/rounds/$round \
             of={MOUNT_POINT}/{name} || exit; done",
            ROUNDS - 1
        );
        let read = |id, end: &End| read_until(&cluster.path(id, name), end).unwrap();
        in_background(others, read, || host.run(&script));
        holds_on_all(cluster, name, whole(ROUNDS - 1).as_bytes());
    }
}

fn read_until(path: &Path, end: &End) -> anyhow::Result<()> {
    while !end.is_reached() {
        let text = fs::read_to_string(path)?;
        let first = text.get(..7).unwrap_or_default();
        if text.len() != 35_000 || text != first.repeat(5_000) {
            bail!(
                "{} bytes of more than one version: {first:?}, then {:?}",
                text.len(),
                text.split_inclusive('\n').find(|line| *line != first)
            );
        }
    }
    Ok(())
}
