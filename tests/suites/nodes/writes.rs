//! The mount keeps what a local disk keeps: random programs, and appends that are long or meet those of another node.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tests::lab::cluster::Cluster;
use tests::lab::compare::{equal, read_database, read_tree};
use tests::lab::corosync::Settings;
use tests::lab::daemon::{Pmxcfs, binary, needed_peer};
use tests::lab::process::Usage;
use tests::lab::{Host, Lab, available, needs};
use tests::or_skip;
use tests::threads::in_parallel;
use tests::wait::now;

use crate::support::{NODES, has_everywhere, sh, sh_on, three_nodes};

const GENERATOR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../programs/generate.py");

/// How many programs the usual run has time for. A campaign runs ten times as many between two restarts.
const PROGRAMS: u64 = 12;

const CAMPAIGN: Duration = Duration::from_secs(300);

fn seed() -> u64 {
    std::env::var("PMXCFS_TEST_SEED").map_or(1, |text| text.parse().unwrap())
}

/// Runs programs on n1, and compares their files with those on its local disk once all daemons were killed.
fn compare_programs(cluster: &mut Cluster, first: u64, count: u64) {
    let host = cluster.lab.host(1);
    host.run("mkdir /etc/pve/programs /run/programs");
    // The generator has to run on n1, from where only a descriptor leads to another host.
    let other = File::open(cluster.path(2, "programs")).unwrap();
    let mut generator = Command::new("sh");
    generator
        .args([
            "-c",
            r#"exec /usr/bin/python3 -B "$0" "$@" 3<&0 </dev/null"#,
        ])
        .args([GENERATOR, "/etc/pve/programs", "/run/programs"])
        .args(["--other", "/proc/self/fd/3"])
        .args(["--database", "/var/lib/pve-cluster/config.db"])
        .args([format!("--seed={first}"), format!("--programs={count}")])
        .stdin(other);
    let output = host.inside(move || Ok(generator.output()?)).unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");

    let daemons = cluster.pmxcfs.iter_mut().filter_map(Option::take);
    daemons.for_each(Pmxcfs::kill);
    for id in NODES {
        cluster.start_node(id).unwrap();
    }
    cluster.await_in_sync().unwrap();
    let files = |root: &Path| {
        let tree = read_tree(root).unwrap().into_iter();
        let contents = BTreeMap::from_iter(tree.map(|(path, entry)| (path, entry.content)));
        (root.display().to_string(), contents)
    };
    let mut all = vec![files(&cluster.lab.host(1).path("/run/programs"))];
    all.extend(NODES.map(|id| files(&cluster.path(id, "programs"))));
    equal(all).unwrap();
    sh(cluster, 1, "rm -r /etc/pve/programs /run/programs");
}

/// Many of these lines cross the end of a page.
fn lines_of_two_nodes_stay_whole(cluster: &Cluster) {
    let line = |id: usize| id.to_string().repeat(999);
    in_parallel([1, 2], |id| {
        let append = format!("echo {} >> /etc/pve/list", line(id));
        sh(
            cluster,
            id,
            &format!("for _ in {{1..150}}; do {append}; done"),
        );
    });
    let list = fs::read_to_string(cluster.path(3, "list")).unwrap();
    let whole = |id| list.lines().filter(|it| *it == line(id)).count();
    assert_eq!([whole(1), whole(2), list.lines().count()], [150, 150, 300]);
}

fn truncations_keep_their_place(cluster: &Cluster) {
    for (script, text) in [
        ("/bin/echo text >f 2>f", "text\n"),
        ("exec >f; echo a; echo b >>f", "a\nb\n"),
    ] {
        for shell in ["sh", "bash"] {
            let script = format!("cd /etc/pve; echo old text > f; {shell} -c '{script}'");
            sh(cluster, 1, &script);
            has_everywhere(cluster, "f", text);
        }
    }
}

/// Appends to a new file in so many writes of that size.
fn append(host: &Host, name: &str, writes: usize, size: usize) {
    let options = format!("bs={size} count={writes} oflag=append conv=notrunc status=none");
    host.run(&format!("dd if=/dev/urandom of=/etc/pve/{name} {options}"));
}

fn long_append_floods_neither_cluster_nor_history(cluster: &Cluster) {
    const WRITES: usize = 300;
    let host = cluster.lab.host(1);
    let version = || match read_database(&host.database()).unwrap()[&0]["version"] {
        rusqlite::types::Value::Integer(version) => usize::try_from(version).unwrap(),
        ref other => panic!("{other:?}"),
    };
    let before = version();
    append(host, "long", WRITES, 1000);
    assert_eq!(
        version() - before,
        1 + WRITES,
        "the creation and each write"
    );
    let listed = sh_on(host, "pmxcfs history long");
    let versions = listed.lines().filter(|line| line.contains(" dd ")).count();
    assert!((1..=25).contains(&versions), "{listed}");
}

#[test]
fn mount_keeps_what_a_local_disk_keeps() {
    let mut cluster = or_skip!(three_nodes());
    compare_programs(&mut cluster, seed(), PROGRAMS);
}

#[test]
fn writes_stay_whole_and_in_order() {
    let cluster = or_skip!(three_nodes());
    lines_of_two_nodes_stay_whole(&cluster);
    truncations_keep_their_place(&cluster);
    long_append_floods_neither_cluster_nor_history(&cluster);
}

#[test]
#[ignore = "runs for five minutes"]
fn campaign_of_programs_finds_no_difference() {
    let mut cluster = or_skip!(three_nodes());
    let (start, count, mut next) = (now(), 10 * PROGRAMS, seed());
    while now() - start < CAMPAIGN {
        compare_programs(&mut cluster, next, count);
        next += count;
    }
    eprintln!("the programs of the seeds {} to {}", seed(), next - 1);
}

/// The bytes that a daemon writes to disk during a long append.
fn written_by(daemon: &Pmxcfs, host: &Host, (writes, size): (usize, usize)) -> u64 {
    let usage = || Usage::of(daemon.program().pid()).unwrap();
    let before = usage();
    append(host, &size.to_string(), writes, size);
    usage().since(&before).write_bytes
}

#[test]
#[ignore = "needs the C daemon as the peer"]
fn long_append_writes_no_more_than_the_c_daemon() {
    const APPENDS: [(usize, usize); 3] = [(500, 10), (1000, 64), (100, 5000)];
    or_skip!(available(&needs::CLUSTER));
    let peer = or_skip!(needed_peer());
    let [own, theirs] = [binary().unwrap(), peer].map(|binary| {
        let lab = Lab::new(1).unwrap();
        let alone = Pmxcfs::start_binary(lab.host(1), &binary, &[]).unwrap();
        let cluster = Cluster::start_with(&Settings::new(3), &vec![binary; 3]).unwrap();
        let member = cluster.pmxcfs[0].as_ref().unwrap();
        [(&alone, lab.host(1)), (member, cluster.lab.host(1))]
            .map(|(daemon, host)| APPENDS.map(|it| written_by(daemon, host, it)))
    });
    eprintln!("{APPENDS:?}, alone and in a cluster: {own:?}, and in the C daemon {theirs:?}");
    let mut pairs = own.iter().flatten().zip(theirs.iter().flatten());
    assert!(pairs.all(|(own, theirs)| (1..=*theirs).contains(own)));
}
