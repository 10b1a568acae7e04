//! Single situations, on the nodes of the seeded histories.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use super::{History, IN_TREE, NODES, OWN, Setup, keys_in, line, merge_keys, take_notices};
use crate::host::keys::ssh;
use crate::host::wait;
use crate::test_support::{AssertText as _, conf};

const LEDGER: &str = "etc/pve/priv/authorized_keys.ledger";

fn admin(number: u8) -> String {
    line("ssh-rsa", number, &format!("admin{number}")) + "\n"
}

/// A cluster of which all nodes are members, with these keys.
fn with_keys(links: u8, keys: &str) -> History {
    let mut history = History::new(
        0,
        Setup {
            links,
            ..Setup::default()
        },
    );
    history.settle();
    history
        .cluster
        .write(IN_TREE, history.cluster.read(IN_TREE) + keys);
    history.settle();
    history
}

#[test]
fn service_of_link_host_notes_key_that_comes_and_goes() {
    let mut history = History::new(
        0,
        Setup {
            links: 3,
            ..Setup::default()
        },
    );
    history.come_back(0);
    let before = history.cluster.read(IN_TREE);
    history.cluster.write(IN_TREE, before.clone() + &admin(1));
    history.sync(0);
    history.cluster.write(IN_TREE, before);
    let host = &history.nodes[1].host;
    host.write(OWN, host.read(OWN) + &admin(1) + &admin(2));

    let files = ssh::join_files(&history.nodes[0].host).unwrap();
    let foreseen = ssh::preview_join(host, Some(files)).unwrap().join("\n") + "\n";
    let unknown = ssh::preview_join(host, None).unwrap().concat();
    assert!(
        unknown.contains("(admin1)") && unknown.contains("(admin2)"),
        "{unknown}"
    );
    ssh::carry_over(host).unwrap();
    history.nodes[1].connect(history.cluster.paths.pve(""));
    take_notices();
    merge_keys(&history.nodes[1].host).unwrap();
    assert_eq!(take_notices(), foreseen);
    assert_eq!(
        Vec::from_iter(keys_in(&history.cluster, IN_TREE)),
        [admin(2).trim()]
    );
}

#[test]
fn cluster_from_older_backup_has_not_revoked_newer_key() {
    for links in [0, 3] {
        let mut history = with_keys(links, "");
        let backup = [IN_TREE, LEDGER].map(|file| (file, history.cluster.read(file)));
        history
            .cluster
            .write(IN_TREE, history.cluster.read(IN_TREE) + &admin(1));
        history.settle();
        history.leave(1);
        for (file, text) in backup {
            history.cluster.write(file, text);
        }
        history.come_back(1);
        history.cluster.read(IN_TREE).assert_contains(&admin(1));
    }
}

#[test]
fn line_is_revoked_in_file_without_keys_of_nodes() {
    let all = [1, 2, 3].map(admin);
    for (before, edited, after) in [
        (all.concat(), all[1..].concat(), all[1..].concat()),
        (admin(1), String::new(), String::new()),
        (all[1..].concat(), admin(4), admin(4)),
        // A file without a key revokes no more than one.
        (all[1..].concat(), "# none\n".to_owned(), all[1..].concat()),
    ] {
        let mut history = with_keys(0, "");
        history.cluster.write(IN_TREE, before);
        history.sync(0);
        history.nodes[0].host.write(OWN, edited);
        history.sync(0);
        let expected = BTreeSet::from_iter(after.lines().map(str::to_owned));
        assert_eq!(keys_in(&history.cluster, IN_TREE), expected);
    }
}

#[test]
fn provisioned_file_revokes_all_keys_but_those_of_members() {
    let mut history = with_keys(0, &(admin(1) + &admin(2)));
    let public = |at: usize| history.nodes[at].host.read("root/.ssh/id_rsa.pub");
    // n2 may log in from one address, and n3 is a node of Proxmox VE, which has recorded no key.
    let of_members = [
        public(0),
        format!("from=\"10.0.0.2\" {}", public(1)),
        line("ssh-ed25519", 3, "root@n3") + "\n",
    ]
    .concat();
    history.cluster.remove("etc/pve/nodes/n3/ssh_root_keys");
    history
        .cluster
        .write(IN_TREE, of_members.clone() + &admin(1) + &admin(2));
    history.sync(0);

    // The tool runs again and again.
    for _ in 0..2 {
        history.nodes[0].host.write(OWN, admin(2));
        history.sync(0);
        assert_eq!(history.cluster.read(IN_TREE), admin(2) + &of_members);
    }
}

#[test]
fn lifted_restriction_is_named() {
    let mut history = with_keys(0, &format!("restrict,command=\"backup\" {}", admin(1)));
    let text = history.cluster.read(IN_TREE);
    history
        .cluster
        .write(IN_TREE, text.replace(",command=\"backup\"", ""));
    take_notices();
    history.nodes[0].sync();
    take_notices().assert_contains("(admin1) with fewer restrictions");
}

#[test]
fn other_spelling_of_revoked_key_stays_out() {
    let mut history = with_keys(0, &admin(1));
    history.leave(1);
    history.cluster.write(
        IN_TREE,
        history.cluster.read(IN_TREE).replace(&admin(1), ""),
    );
    let host = &history.nodes[1].host;
    host.write(OWN, host.read(OWN).replace("ssh-rsa ", "rsa-sha2-512 "));
    history.come_back(1);
    assert_eq!(keys_in(&history.cluster, IN_TREE), BTreeSet::new());
}

/// See the README of the samples for their history.
#[test]
fn ledger_and_memory_of_0_1_3_are_read() {
    let sample = |name: &str| {
        let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/vectors/root-keys");
        fs::read_to_string(samples.join(name)).unwrap()
    };
    let joined = |has_ledger: bool, is_rebuilt: bool| {
        let mut history = History::new(0, Setup::default());
        if !is_rebuilt {
            history.cluster.write(IN_TREE, sample("n1/authorized_keys"));
            history
                .cluster
                .write("etc/pve/nodes/n1/ssh_root_keys", sample("n1/ssh_root_keys"));
        }
        if has_ledger {
            history
                .cluster
                .write(LEDGER, sample("n1/authorized_keys.ledger"));
        }
        let host = &history.nodes[1].host;
        for file in [OWN, IN_TREE, "var/lib/pve-cluster/authorized_keys.seen"] {
            host.write(file, sample("n2/authorized_keys"));
        }
        // Each of the two must be enough.
        if !has_ledger {
            host.write(
                "var/lib/pve-cluster/authorized_keys.state",
                sample("n2/authorized_keys.state"),
            );
        }
        history.come_back(1);
        if has_ledger {
            let ledger = history.cluster.read(LEDGER);
            sample("n1/authorized_keys.ledger")
                .lines()
                .for_each(|it| ledger.assert_contains(it));
        }
        let list = history.cluster.read(IN_TREE);
        [" ann\n", " bob\n"].map(|key| list.contains(key))
    };
    assert_eq!(joined(true, false), [true, false]);
    assert_eq!(joined(false, false), [true, false]);
    assert_eq!(joined(false, true), [true, true]);
}

#[test]
fn joining_node_lifts_no_restriction() {
    let mut history = History::new(0, Setup::default());
    history.come_back(0);
    let key = line("ssh-rsa", 1, "admin1");
    let restricted = format!("from=\"192.0.2.1\" {key}");
    for (at, line) in [(0, &restricted), (1, &key)] {
        let host = &history.nodes[at].host;
        host.write(OWN, format!("{}{line}\n", host.read(OWN)));
        history.sync(at);
    }
    history.come_back(1);
    history.sync(1);
    let expected = BTreeSet::from([restricted]);
    assert_eq!(keys_in(&history.cluster, IN_TREE), expected);
    assert_eq!(keys_in(&history.nodes[1].host, OWN), expected);
}

#[test]
fn clones_renew_the_key_of_a_removed_one() {
    let mut history = History::new(0, Setup::default());
    let old = line("ssh-ed25519", 9, "template") + "\n";
    for at in 0..NODES.into() {
        let host = &history.nodes[at].host;
        host.write("root/.ssh/id_rsa.pub", &old);
        merge_keys(host).unwrap();
        history.come_back(at);
    }
    let [n1, n2] = [0, 1].map(|at| &history.nodes[at].host);
    assert_eq!(ssh::renew_root_key(n1), Ok(Vec::new()));
    n1.write("etc/pve/corosync.conf", conf(1..=2, "").text());
    assert_eq!(ssh::exposed_members(n1).unwrap(), ["n1", "n2"]);
    ssh::purge(n1, &"n3".parse().unwrap()).unwrap();
    for host in [n1, n2] {
        assert!(host.read(IN_TREE).contains(&old));
        assert_eq!(ssh::root_key_is_exposed(host), Ok(true));
        assert!(!ssh::renew_root_key(host).unwrap().is_empty());
        assert_eq!(ssh::renew_root_key(host), Ok(Vec::new()));
        assert!(host.read(OWN).contains(&host.read("root/.ssh/id_rsa.pub")));
    }
    assert!(!n1.read(IN_TREE).contains(&old));
    assert_eq!(ssh::exposed_members(n1), Ok(Vec::new()));
}

/// A program opens root's file on the first node, and writes a key only after the cluster has revoked another.
fn write_late(options: &OpenOptions) {
    let mut history = with_keys(0, &(admin(1) + &admin(2)));
    let path = history.nodes[0].host.paths.at(OWN);
    let mut writer = options.open(path).unwrap();
    let list = history.cluster.read(IN_TREE).replace(&admin(1), "");
    history.cluster.write(IN_TREE, &list);
    history.nodes[0].sync();
    assert_eq!(history.nodes[0].host.read(OWN), list);

    writer.write_all(admin(3).as_bytes()).unwrap();
    drop(writer);
    let has_key = || history.nodes[0].host.read(OWN).contains(&admin(3));
    wait::until(Duration::from_secs(30), || has_key().then_some(())).expect("the key is lost");
    history.nodes[0].sync();
    assert_eq!(history.cluster.read(IN_TREE), list + &admin(3));
}

#[test]
fn key_that_is_appended_to_replaced_file_is_kept() {
    write_late(OpenOptions::new().append(true));
}

#[test]
fn key_that_is_written_long_after_truncation_is_kept() {
    write_late(OpenOptions::new().write(true).truncate(true));
}
