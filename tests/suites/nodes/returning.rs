//! A node that was changed away from the cluster returns, and erases nothing.

use std::fs;
use std::os::unix::fs::FileExt as _;

use tests::expect::{assert_contains, await_true};
use tests::files;
use tests::lab::Lab;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::compare::read_tree;
use tests::lab::conflicts::Conflict;
use tests::lab::corosync::Settings;
use tests::lab::daemon::{Pmxcfs, binary, needed_peer};
use tests::or_skip;
use tests::wait::eventually;

use crate::support::{
    NODES, force_quorum, guest, has_everywhere, in_local_mode, log, merged, sh, stop, three_nodes,
    three_nodes_with, write, write_often,
};

fn guest_name(node: usize, vmid: u32) -> String {
    format!("nodes/n{node}/qemu-server/{vmid}.conf")
}

fn create_guests(cluster: &Cluster, node: usize, vmids: std::ops::Range<u32>) {
    for vmid in vmids {
        files::create_with(&guest(cluster, node, node, vmid), text(vmid).as_bytes()).unwrap();
    }
}

fn has_guests(cluster: &Cluster, node: usize, vmids: std::ops::Range<u32>) {
    vmids.for_each(|vmid| has_everywhere(cluster, &guest_name(node, vmid), &text(vmid)));
}

fn text(vmid: u32) -> String {
    format!("name: guest-{vmid}\n{}", "# remark\n".repeat(40))
}

#[test]
fn local_edits_join_guests_of_majority() {
    let mut cluster = or_skip!(three_nodes());
    write(&cluster, 1, "f", "before");
    in_local_mode(&mut cluster, 3, |cluster| {
        write_often(cluster, 3, "f", "edited");
        create_guests(cluster, 1, 100..105);
    });
    assert_eq!(merged(&mut cluster), []);
    has_guests(&cluster, 1, 100..105);
    has_everywhere(&cluster, "f", "edited");
}

#[test]
fn local_guest_survives_busier_majority() {
    let mut cluster = or_skip!(three_nodes());
    in_local_mode(&mut cluster, 3, |cluster| {
        create_guests(cluster, 3, 100..101);
        write_often(cluster, 1, "nodes/n1/lrm_status", "active");
    });
    assert_eq!(merged(&mut cluster), []);
    has_guests(&cluster, 3, 100..101);
    has_everywhere(&cluster, "nodes/n1/lrm_status", "active");
}

#[test]
fn forced_quorum_is_merged_with_majority() {
    let mut cluster = or_skip!(three_nodes());
    let mut conflicts = Vec::new();
    for busier in [3, 1] {
        let name = |what: &str| format!("{what}-{busier}");
        write(&cluster, 1, &name("both"), "before");
        cluster.lab.isolate(3).unwrap();
        force_quorum(&cluster, 3);
        cluster.await_online(1, 2).unwrap();
        for (id, side) in [(3, "forced"), (1, "majority")] {
            write(&cluster, id, &name(side), side);
            write(&cluster, id, &name("both"), side);
        }
        write_often(&cluster, busier, &name("busy"), "last");
        cluster.lab.heal().unwrap();
        let (path, content) = (name("both"), Some("forced".to_owned()));
        conflicts.insert(0, Conflict { path, content });
        assert_eq!(merged(&mut cluster), conflicts);
        has_everywhere(&cluster, &name("forced"), "forced");
        has_everywhere(&cluster, &name("majority"), "majority");
        has_everywhere(&cluster, &name("both"), "majority");
        has_everywhere(&cluster, &name("busy"), "last");
    }
}

#[test]
fn half_separation_deletes_no_guests() {
    let mut cluster = or_skip!(three_nodes());
    create_guests(&cluster, 1, 100..102);
    create_guests(&cluster, 2, 102..104);
    in_local_mode(&mut cluster, 3, |cluster| {
        sh(cluster, 3, "rm -r /etc/pve/nodes/n[12]");
    });
    let conflicts = merged(&mut cluster);
    has_guests(&cluster, 1, 100..102);
    has_guests(&cluster, 2, 102..104);
    for dir in ["nodes/n1", "nodes/n2"] {
        let waits = |it: &Conflict| it.path.starts_with(dir) && it.content.is_none();
        assert!(conflicts.iter().any(waits), "{conflicts:?}");
    }
}

/// Zeroes the blocks of the first node's database that contain a text.
fn destroy(cluster: &Cluster, block: usize, text: &[u8]) {
    let path = cluster.lab.host(1).database();
    let data = fs::read(&path).unwrap();
    let database = fs::File::options().write(true).open(path).unwrap();
    for (content, at) in data.chunks(block).zip((0..).step_by(block)) {
        if content.windows(text.len()).any(|it| it == text) {
            database.write_all_at(&vec![0; block], at).unwrap();
        }
    }
}

#[test]
fn repaired_node_gets_lost_guests_back() {
    let mut cluster = or_skip!(three_nodes());
    create_guests(&cluster, 1, 100..140);
    stop(&mut cluster, 1);
    destroy(&cluster, 4096, b"guest-120");
    sh(&cluster, 1, "pmxcfs repair");
    let left = sh(&cluster, 1, "pmxcfs ls -r");
    assert!(!left.contains("qemu-server/120.conf"), "{left}");
    assert_eq!(merged(&mut cluster), []);
    has_guests(&cluster, 1, 100..140);

    // It stays a member even if it loses its configuration.
    stop(&mut cluster, 1);
    destroy(&cluster, 512, b"corosync.conf");
    let said = sh(&cluster, 1, "pmxcfs repair");
    assert_contains(&said, "'corosync.conf': was missing");
    assert_eq!(merged(&mut cluster), []);
    has_guests(&cluster, 1, 100..140);
}

#[test]
fn deletion_before_a_repair_is_listed() {
    let mut cluster = or_skip!(three_nodes());
    write(&cluster, 1, "gone.cfg", "old");
    in_local_mode(&mut cluster, 1, |cluster| {
        fs::remove_file(cluster.path(1, "gone.cfg")).unwrap();
        write(cluster, 1, "damaged.cfg", &"to be damaged\n".repeat(2000));
    });
    destroy(&cluster, 1024, &b"to be damaged\n".repeat(70));
    sh(&cluster, 1, "pmxcfs repair");
    let listed = merged(&mut cluster);
    assert!(listed.iter().any(|it| it.path == "gone.cfg"), "{listed:?}");
    has_everywhere(&cluster, "gone.cfg", "old");
}

#[test]
fn history_is_not_fetched_again_after_an_edit_in_local_mode() {
    let mut cluster = or_skip!(three_nodes());
    for number in 0..5 {
        write(&cluster, 1, "f", &format!("{number:50000}"));
    }
    write(&cluster, 1, "f", "small");
    let size = |cluster: &Cluster| -> usize {
        let script = "pmxcfs history >/dev/null; cat /var/lib/pve-cluster/history/*.log | wc -c";
        sh(cluster, 3, script).trim().parse().unwrap()
    };
    let before = size(&cluster);
    in_local_mode(&mut cluster, 3, |cluster| write(cluster, 3, "f", "local"));
    write(&cluster, 1, "g", "missed");
    assert_eq!(merged(&mut cluster), []);
    let after = size(&cluster);
    assert!(after < before + 50_000, "{before} bytes, then {after}");
    assert_eq!(
        sh(&cluster, 3, "pmxcfs history f"),
        sh(&cluster, 1, "pmxcfs history f")
    );
}

#[test]
fn import_adds_only_its_file() {
    let mut cluster = or_skip!(three_nodes());
    // The counter of the majority is lower than that of the import at first, then higher.
    for (name, write) in [("one", write as fn(&_, _, &_, &_)), ("two", write_often)] {
        write(&cluster, 1, "f", "before");
        stop(&mut cluster, 3);
        write(&cluster, 1, "f", name);
        let import =
            format!("printf text > /run/{name}; tar -cC /run {name} | pmxcfs import --from . -");
        sh(&cluster, 3, &import);
        let mut expected = contents(&cluster, 1);
        expected.push((name.to_owned(), b"text".to_vec()));
        expected.sort();
        assert_eq!(merged(&mut cluster), []);
        for id in NODES {
            assert_eq!(contents(&cluster, id), expected, "n{id}");
        }
    }
}

fn contents(cluster: &Cluster, id: usize) -> Vec<(String, Vec<u8>)> {
    let tree = read_tree(&cluster.path(id, "")).unwrap().into_iter();
    let tree = tree.filter(|(path, _)| !["priv", "priv/.merged"].contains(&path.as_str()));
    tree.map(|(path, it)| (path, it.content)).collect()
}

#[test]
fn standalone_tree_is_refused() {
    let mut cluster = or_skip!(three_nodes());
    create_guests(&cluster, 1, 100..102);
    let lab = Lab::new(1).unwrap();
    let standalone = Pmxcfs::start(lab.host(1), &[]).unwrap();
    for number in 0..100 {
        files::create_new(&standalone.path(format!("foreign-{number}"))).unwrap();
    }
    standalone.stop().unwrap();
    stop(&mut cluster, 3);
    let dump = lab.host(1).database();
    sh(&cluster, 3, &format!("pmxcfs restore {}", dump.display()));
    in_local_mode(&mut cluster, 3, |cluster| {
        sh(cluster, 3, "cp /etc/corosync/corosync.conf /etc/pve/");
    });
    is_refused(&mut cluster);
}

#[test]
fn host_of_another_cluster_is_refused() {
    let mut cluster = or_skip!(three_nodes());
    create_guests(&cluster, 1, 100..102);
    let mut settings = Settings::new(3);
    "other".clone_into(&mut settings.cluster_name);
    let mut other = three_nodes_with(&settings).unwrap();
    write_often(&other, 3, "foreign", "text");
    stop(&mut other, 3);
    stop(&mut cluster, 3);
    cluster.corosync[2].take().unwrap().stop().unwrap();
    fs::copy(other.lab.host(3).database(), cluster.lab.host(3).database()).unwrap();
    drop(other);
    settings.install(cluster.lab.host(3)).unwrap();
    cluster.start_corosync(3).unwrap();
    is_refused(&mut cluster);
}

/// Starts node 3 with a foreign tree, and then without it, as its log advises.
fn is_refused(cluster: &mut Cluster) {
    let expected = contents(cluster, 1);
    cluster.start_pmxcfs(3, &[]).unwrap();
    for (id, words) in [
        (1, ["another cluster", "n3"]),
        (3, ["another cluster", "config.db"]),
    ] {
        let says_it = |line: &str| words.iter().all(|word| line.contains(word));
        let is_logged = || log(cluster, id).lines().any(says_it);
        let logged = eventually(SYNC_DEADLINE, "the refusal", is_logged);
        assert!(logged.is_ok(), "{}", log(cluster, id));
    }
    assert!(files::create_new(&cluster.path(3, "new")).is_err());
    fs::create_dir(cluster.path(2, "new")).unwrap();
    fs::remove_dir(cluster.path(1, "new")).unwrap();
    assert_eq!(contents(cluster, 1), expected);

    stop(cluster, 3);
    sh(cluster, 3, "rm /var/lib/pve-cluster/config.db*");
    Settings::new(3).install(cluster.lab.host(3)).unwrap();
    assert_eq!(merged(cluster), []);
    assert_eq!(contents(cluster, 3), expected);
}

#[test]
fn local_edits_of_other_implementation_are_merged() {
    let peer = or_skip!(needed_peer());
    let mut cluster = or_skip!(three_nodes());
    for first in [100, 110] {
        let name = format!("edited-{first}");
        cluster.binaries[2] = peer.clone();
        in_local_mode(&mut cluster, 3, |cluster| {
            write_often(cluster, 3, &name, "text");
            create_guests(cluster, 1, first..first + 3);
        });
        cluster.binaries[2] = binary().unwrap();
        assert_eq!(merged(&mut cluster), []);
        has_guests(&cluster, 1, first..first + 3);
        has_everywhere(&cluster, &name, "text");
    }
}

/// No file that both sides have kept shows that the trees were still one when these two were made.
#[test]
fn deletions_of_newest_files_are_noticed_when_other_implementation_overrules() {
    let peer = or_skip!(needed_peer());
    let mut cluster = or_skip!(three_nodes());
    stop(&mut cluster, 3);
    cluster.binaries[2] = peer;
    cluster.start_node(3).unwrap();
    cluster.await_in_sync().unwrap();
    for name in ["kept", "deleted-on-n1", "deleted-on-n3"] {
        write(&cluster, 1, name, "text");
    }
    cluster.await_equal().unwrap();
    in_local_mode(&mut cluster, 3, |cluster| {
        for id in [1, 3] {
            fs::remove_file(cluster.path(id, format!("deleted-on-n{id}"))).unwrap();
        }
        write_often(cluster, 3, "f", "edited");
    });
    cluster.start_node(3).unwrap();
    let listed = || sh(&cluster, 2, "pmxcfs conflicts || true");
    await_true(SYNC_DEADLINE, "both deletions settled", || {
        let is_merged = |id| {
            let has = |name| cluster.path(id, name).exists();
            has("f") && has("deleted-on-n3") && !has("deleted-on-n1")
        };
        let is_listed = |name| listed().contains(name);
        NODES.into_iter().all(is_merged) && is_listed("deleted-on-n1") && is_listed("deleted-on-n3")
    });
}

#[test]
fn majority_that_has_started_over_gets_the_files_of_other_implementation() {
    // Without the first script, the trees share that entry if they import the file within one second.
    for script in ["touch -d 2020-02-02 /etc/pve/corosync.conf", "true"] {
        start_over_next_to_other_implementation(script);
    }
}

fn start_over_next_to_other_implementation(script: &str) {
    let peer = or_skip!(needed_peer());
    let mut cluster = or_skip!(three_nodes());
    sh(&cluster, 1, script);
    create_guests(&cluster, 3, 100..120);
    write(&cluster, 3, "key", "old");
    cluster.binaries[2] = peer;
    NODES.into_iter().for_each(|id| stop(&mut cluster, id));
    for id in [1, 2] {
        sh(&cluster, id, "rm /var/lib/pve-cluster/config.db*");
        cluster.start_node(id).unwrap();
    }
    cluster.await_writable(1, true).unwrap();
    write(&cluster, 1, "key", "new");
    write(&cluster, 1, "priv/since", "text");
    cluster.start_node(3).unwrap();
    await_true(SYNC_DEADLINE, "the files of both sides", || {
        let paths = [guest_name(3, 119), "priv/since".to_owned()];
        let has_both = |id| paths.iter().all(|path| cluster.path(id, path).exists());
        NODES.into_iter().all(has_both)
    });
    has_guests(&cluster, 3, 100..120);
    has_everywhere(&cluster, "key", "old");
}

#[test]
fn conflict_has_time_of_edit_and_can_be_merged() {
    let mut cluster = or_skip!(three_nodes());
    let edit = |cluster: &Cluster, id, script| sh(cluster, id, &format!("cd /etc/pve; {script}"));
    edit(&cluster, 1, "printf 'a: 1\\n-\\nb: 1\\n' | tee gone >f");
    in_local_mode(&mut cluster, 3, |cluster| {
        edit(
            cluster,
            3,
            "sed -i s/b:.*/b:3/ f; touch -d 2020-02-02T00:00Z f; rm gone",
        );
    });
    cluster.await_online(1, 2).unwrap();
    cluster.await_writable(1, true).unwrap();
    edit(&cluster, 1, "sed -i s/a:.*/a:2/ f gone");
    assert_eq!(merged(&mut cluster).len(), 2);

    let shown = edit(&cluster, 2, "pmxcfs conflicts show");
    assert_contains(&shown, ", 2020-02-02 00:00:00Z on n3: write 'f'");
    assert_contains(&shown, ", before 20");
    assert_eq!(shown.matches("pmxcfs conflicts merge").count(), 1);
    edit(&cluster, 2, "pmxcfs conflicts merge f --yes");
    has_everywhere(&cluster, "f", "a:2\n-\nb:3\n");
    assert_eq!(merged(&mut cluster).len(), 1);
    cluster.stop().unwrap();
}
