//! Helpers for the tests in this directory.

use std::cell::Cell;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tests::expect::await_ok;
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging;
use tests::lab::services::PveLab;
use tests::lab::{available, needs};
use tests::wait::now;
use tests::writers::Writers;

/// The configuration that Corosync reads on a host.
pub(crate) const CONF: &str = "/etc/corosync/corosync.conf";
/// Files that a node copies from a member when it is joined manually.
const COPIED: [(&str, &str); 2] = [
    ("/etc/corosync/authkey", "/etc/corosync/authkey"),
    ("/etc/pve/corosync.conf", "/etc/corosync/corosync.conf"),
];

/// The directory into which `tests/all.sh` has installed the packages of a list. Skips the test if it has not.
pub(crate) fn downloaded(name: &str, list: &str) -> Option<PathBuf> {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let lists = Path::new(env!("CARGO_MANIFEST_DIR")).join("pvecm");
    if fs::read(directory.join("installed")).ok() == Some(fs::read(lists.join(list)).unwrap()) {
        return Some(directory);
    }
    skip::report(&format!(
        "this needs the packages of {list}, which tests/all.sh downloads"
    ));
    None
}

/// Starts nodes that are not in a cluster. Returns `None` if this machine cannot run them.
pub(crate) fn fresh(messaging: &[Messaging]) -> Option<PveLab> {
    let nodes = available(&needs::CLUSTER_WITH_SSH).then(|| PveLab::new(messaging).unwrap())?;
    for id in 1..=messaging.len() {
        make_keys(&nodes, id);
    }
    Some(nodes)
}

/// Gives a node an SSH key for root and the key of a future cluster CA. They are shorter than those
/// that `pvecm` creates, which takes seconds, and tests share them. Within a test, no two hosts have the same.
fn make_keys(nodes: &PveLab, id: usize) {
    const FILES: [&str; 3] = [
        "/root/.ssh/id_rsa",
        "/root/.ssh/id_rsa.pub",
        "/etc/pve/priv/pve-root-ca.key",
    ];
    thread_local!(static HOSTS: Cell<usize> = const { Cell::new(0) });
    let (host, number) = (nodes.host(id), HOSTS.replace(HOSTS.get() + 1));
    host.run("mkdir -p -m 700 /root/.ssh && mkdir -p /etc/pve/priv");
    // Each test has its own process, so they share the keys in a file.
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("keys-{number}-n{id}.json"));
    let file = File::options().append(true).create(true).open(&path);
    let file = file.unwrap();
    file.lock().unwrap();
    if let Ok(keys) = serde_json::from_slice::<[String; 3]>(&fs::read(&path).unwrap()) {
        for (file, key) in FILES.iter().zip(keys) {
            fs::write(host.path(file), key).unwrap();
        }
        host.run("chmod 600 /root/.ssh/id_rsa");
    } else {
        let make = "ssh-keygen -q -t rsa -b 2048 -N '' -f /root/.ssh/id_rsa && \
                    openssl genrsa -out /etc/pve/priv/pve-root-ca.key 2048";
        host.run(make);
        let keys = FILES.map(|file| fs::read_to_string(host.path(file)).unwrap());
        fs::write(&path, serde_json::to_vec(&keys).unwrap()).unwrap();
    }
    // A program that another thread is starting would keep the lock of a file that is merely closed.
    file.unlock().unwrap();
}

/// Creates a cluster on one node.
pub(crate) fn create(nodes: &PveLab, id: usize, name: &str, links: usize) {
    let args = link_args(nodes, id, links);
    nodes.pvecm(id, &format!("create {name} {args}"));
    nodes.await_online(&[id]).unwrap();
}

/// Creates a cluster of these nodes, starting with the first.
pub(crate) fn cluster(messaging: &[Messaging], links: usize) -> Option<PveLab> {
    let nodes = fresh(messaging)?;
    create(&nodes, 1, "lab", links);
    for id in 2..=messaging.len() {
        join(&nodes, 1, id, links);
        nodes.await_online(&(1..=id).collect::<Vec<_>>()).unwrap();
        all_vote(&nodes, 1);
    }
    Some(nodes)
}

/// Waits until every node has its votes. A new node has no vote at first if the cluster would lose
/// quorum without it. The command that gives it one is over too: if its node were powered off, its lock
/// would stay for two minutes.
pub(crate) fn all_vote(nodes: &PveLab, id: usize) {
    await_ok(SYNC_DEADLINE, "votes of all nodes", || {
        let conf = fs::read_to_string(nodes.path(id, "corosync.conf"))?;
        anyhow::ensure!(!conf.contains("quorum_votes: 0"), "{conf}");
        let lock = nodes.path(id, "priv/lock/file-corosync_conf");
        anyhow::ensure!(!lock.exists(), "the configuration is locked");
        Ok(())
    });
}

/// Returns the arguments `--link0 ADDRESS` and so on for a node.
pub(crate) fn link_args(nodes: &PveLab, id: usize, links: usize) -> String {
    // A third link uses the cable of the second one.
    let address = |link| match link {
        0 | 1 => nodes.host(id).address(link),
        _ => format!("10.{}.0.{id}", 77 + link),
    };
    let link = |link| format!("--link{link} {}", address(link));
    (0..links).map(link).collect::<Vec<_>>().join(" ")
}

/// Pause between two changes of a writer, since the test is about `pvecm`.
const REST: Duration = Duration::from_millis(20);

/// Joins a node manually: it is added on a member, and copies the key and the configuration from
/// there.
pub(crate) fn join(nodes: &PveLab, member: usize, new: usize, links: usize) {
    let args = link_args(nodes, new, links);
    nodes.pvecm(member, &format!("addnode n{new} {args} --apiversion 1"));
    let host = nodes.host(new);
    host.run("systemctl stop corosync pve-cluster");
    host.run("rm -f /var/lib/pve-cluster/config.db*");
    for (from, to) in COPIED {
        let content = fs::read(nodes.host(member).path(from)).unwrap();
        fs::write(host.path(to), content).unwrap();
    }
    host.run("systemctl start corosync pve-cluster");
}

/// Waits until a file contains a text on each of these nodes.
pub(crate) fn await_text(nodes: &PveLab, ids: &[usize], path: &str, text: &str) {
    for id in ids {
        let what = format!("'{text}' in {path} of n{id}");
        await_ok(SYNC_DEADLINE, &what, || {
            let found = fs::read_to_string(nodes.host(*id).path(path))?;
            anyhow::ensure!(found.contains(text), "{found}");
            Ok(())
        });
    }
}

/// Runs a part of a test and prints how long it took.
pub(crate) fn step<T>(what: &str, part: impl FnOnce() -> T) -> T {
    let start = now();
    let done = part();
    eprintln!("{what}: {:.1} s", start.elapsed().as_secs_f64());
    done
}

/// Runs a command that must fail with this exit code. Returns its error output.
pub(crate) fn fails(nodes: &PveLab, id: usize, args: &str, code: i32) -> String {
    let output = nodes.try_pvecm(id, args).unwrap();
    let said = output.stderr;
    assert_eq!(output.status.code(), Some(code), "{args}: {said}");
    said
}

/// As [`fails`], with an error output that contains `text`.
#[track_caller]
pub(crate) fn fails_with(nodes: &PveLab, id: usize, args: &str, code: i32, text: &str) {
    let said = fails(nodes, id, args, code);
    assert!(said.contains(text), "{args}: {text:?} is not in: {said}");
}

/// Creates writers on these nodes.
pub(crate) fn writers(nodes: &PveLab, ids: &[usize]) -> Writers {
    let writers = Writers::new(ids.iter().map(|id| (*id, nodes.path(*id, ""))));
    writers.unwrap().with_rests(REST)
}

/// Waits until these nodes are equal, then checks that each has all acknowledged changes.
pub(crate) fn check(writers: &mut Writers, nodes: &PveLab, ids: &[usize]) {
    nodes.await_equal(ids).unwrap();
    let roots: Vec<_> = ids.iter().map(|id| nodes.path(*id, "")).collect();
    writers.check(&roots).unwrap();
}
