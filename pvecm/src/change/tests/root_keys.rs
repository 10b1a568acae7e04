//! Tests of root's SSH keys when a node leaves the node list.

use std::fs;

use super::Fake;
use super::cluster::{member, remove};
use super::fake::Break;
use crate::host::files;
use crate::host::keys::ssh::{self, keys::tests::line};
use crate::host::keys::updatecerts::merge_keys;
use crate::test_support::{AssertText as _, conf, text};

const KEYS: &str = "etc/pve/priv/authorized_keys";
const CONF: &str = "etc/pve/corosync.conf";

fn key(number: u8) -> String {
    line("ssh-rsa", number, "root@template") + "\n"
}

/// n1 in a cluster whose nodes have these keys.
fn cluster(keys: [u8; 3]) -> Fake {
    let node = member();
    node.host.write(CONF, text(&conf(1..=3, "")));
    node.host.write("root/.ssh/id_rsa.pub", key(keys[0]));
    for (id, number) in (1..).zip(keys) {
        node.host
            .write(&format!("etc/pve/nodes/n{id}/ssh_root_keys"), key(number));
    }
    merge_keys(&node.host).unwrap();
    node
}

fn authorized(node: &Fake) -> Vec<u8> {
    let list = node.host.read(KEYS);
    (1..=3).filter(|it| list.contains(&key(*it))).collect()
}

#[test]
fn delnode_revokes_key_even_if_quorum_ends() {
    // n3 is offline, so n1 has no quorum without n2.
    for (name, staying) in [("n2", [1, 3]), ("n3", [1, 2])] {
        let node = cluster([1, 2, 3]);
        let removed = remove(&node, &format!("delnode {name}")).unwrap();
        removed
            .done
            .join("\n")
            .assert_contains("removed: key SHA256:");
        assert!(!removed.is_incomplete, "{removed:?}");
        merge_keys(&node.host).unwrap();
        assert_eq!(authorized(&node), staying);
    }
}

#[test]
fn delnode_keeps_and_reports_shared_key() {
    let node = cluster([1, 2, 2]);
    let removed = remove(&node, "delnode n3").unwrap();
    assert_eq!(authorized(&node), [1, 2]);
    let said = removed.remains.join("\n");
    said.assert_contains_all(&["a removed node (n3) can still log in", "same SSH key as n2"]);
}

#[test]
fn failed_delnode_gives_key_back() {
    let failures = (0..).take_while(|at| {
        let node = cluster([1, 2, 3]);
        node.break_at(Break::Signal(*at));
        let has_failed = remove(&node, "delnode n3").is_err();
        assert_eq!(authorized(&node).contains(&3), has_failed, "{at}");
        assert_eq!(
            node.host.paths.node("n3", "ssh_root_keys").exists(),
            has_failed
        );
        has_failed
    });
    assert!(failures.count() > 1);
}

#[test]
fn delnode_continues_if_key_cannot_be_revoked() {
    let node = cluster([1, 2, 3]);
    let obstacle = files::temporary(&node.host.paths.at(KEYS));
    fs::create_dir(&obstacle).unwrap();
    let removed = remove(&node, "delnode n3").unwrap();
    assert!(removed.is_incomplete && !node.host.read(CONF).contains("n3"));
    removed
        .remains
        .join("\n")
        .assert_contains("cannot revoke the SSH keys of 'n3'");
    fs::remove_dir(obstacle).unwrap();
    ssh::revoke_dropped(&node.host).unwrap();
    assert_eq!(authorized(&node), [1, 2]);
}

#[test]
fn failed_join_keeps_key_that_admin_has_authorized() {
    let node = cluster([1, 2, 3]);
    let key = line("ssh-rsa", 4, "root@n4");
    node.host.write(KEYS, node.host.read(KEYS) + &key);
    super::cluster::admit(&node, "addnode n4 --new_node_ip 10.0.0.4 --probation").unwrap();
    remove(&node, "delnode n4").unwrap();
    node.host.read(KEYS).assert_contains(&key);
}

#[test]
fn dropped_node_loses_its_key_once() {
    let node = cluster([1, 2, 3]);
    let revoked = || ssh::revoke_dropped(&node.host).unwrap().len();
    let (all, rest) = (node.host.read(CONF), text(&conf(1..=2, "")));
    for unclear in [
        all.clone(),
        all.replace("n3", "third"),
        all.replace("n3", "n3.example.org"),
        String::new(),
    ] {
        node.host.write(CONF, &unclear);
        assert_eq!(revoked(), 0, "{unclear}");
    }
    node.host.write(CONF, &rest);
    let lock = node.host.paths.locks().join("file-corosync_conf");
    fs::create_dir(&lock).unwrap();
    assert_eq!(revoked(), 0, "a command is running");
    fs::File::open(lock)
        .unwrap()
        .set_modified(std::time::UNIX_EPOCH)
        .unwrap();
    assert_eq!((revoked(), authorized(&node)), (1, vec![1, 2]));
    // As ssh-copy-id does before a join.
    node.host.write(KEYS, node.host.read(KEYS) + &key(3));
    assert_eq!((revoked(), authorized(&node)), (0, vec![1, 2, 3]));
}
