//! Tests of commands that change the cluster configuration on a member.

use std::fs;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::time::Duration;

use super::{Fake, WAYS, at_each_point, io_count};
use crate::change::addnode::History;
use crate::change::apply_conf::Rollout;
use crate::change::delnode::{self, Removed};
use crate::change::{addnode, link};
use crate::cli::{Command, Link, LinkAction};
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::error::{CommandResult, code};
use crate::host::changes::{Changes, Mode};
use crate::host::corosync::conf_file;
use crate::host::keys::ssh;
use crate::host::keys::ssh::former::{FormerKeys, STILL_FETCHING};
use crate::host::keys::token::{TokenRefused, Tokens};
use crate::host::lock::{LockGuard, NodeLock, SHARED_FILES};
use crate::host::services::control_uninterrupted;
use crate::host::system::online_nodes;
use crate::host::test_node::{Tree, tree};
use crate::host::undo::journal;
use crate::host::undo::rollback::recover;
use crate::host::undo::transaction::Transaction;
use crate::host::{clusterconf, wait};
use crate::test_support::{
    AssertResult as _, AssertText as _, assert_error, command, conf, ip, text,
};

pub(super) const CONF: &str = "totem {\n  version: 2\n  cluster_name: lab\n  config_version: 4\n  ip_version: \
                    ipv4-6\n  interface {\n    linknumber: 0\n  }\n}\nnodelist {\n  node {\n    name: \
                    n1\n    nodeid: 1\n    quorum_votes: 1\n    ring0_addr: 10.0.0.1\n  }\n  # the \
                    old one\n  node {\n    name: n2\n    nodeid: 2\n    quorum_votes: 1\n    \
                    ring0_addr: 10.0.0.2\n  }\n}\n";

/// A member of a cluster of two.
pub(super) fn member() -> Fake {
    let node = Fake::new();
    node.mount();
    node.host.write("etc/pve/corosync.conf", CONF);
    node.host.write("etc/corosync/authkey", "key");
    node.remount();
    node.ring.joined.borrow_mut().extend([1, 2]);
    fs::create_dir_all(node.host.paths.locks()).unwrap();
    ssh::merge(&mut Changes::new(&node.host, Mode::Apply, true)).unwrap();
    node
}

fn add(node: &Fake) -> CommandResult {
    admit(node, "addnode n3 --new_node_ip 10.0.0.3 --probation")
}

fn add_and_watch(node: &Fake) -> CommandResult {
    node.ring.joined.borrow_mut().remove(&2);
    admit(node, "addnode n3 --new_node_ip 10.0.0.3")
}

fn replace(node: &Fake) -> CommandResult {
    admit(node, "addnode n2 --new_node_ip 10.0.0.9 --force")
}

pub(super) fn admit(node: &Fake, line: &str) -> CommandResult {
    let Command::Addnode(args) = command(line) else {
        panic!("{line}")
    };
    addnode::admit(&node.host, node, &args, History::Required).map(drop)
}

fn delete(node: &Fake) -> CommandResult {
    remove(node, "delnode n2").map(drop)
}

pub(super) fn remove(node: &Fake, line: &str) -> CommandResult<Removed> {
    let Command::Delnode(args) = command(line) else {
        panic!("{line}")
    };
    delnode::remove(&node.host, node, &args)
}

/// Activates configurations one at a time.
pub(super) fn roll_out(
    node: &Fake,
    lock: Option<LockGuard>,
    old: &ClusterConf,
    confs: &[ClusterConf],
) -> CommandResult {
    let rollout = Rollout {
        node: node.node(),
        old,
        confs,
        online: &online_nodes(node, old)?,
    };
    rollout.run(lock)
}

/// The next version of a configuration, with another priority of its link.
fn with_priority(old: &ClusterConf, priority: u8) -> ClusterConf {
    let mut new = old.clone();
    new.set_priority(0, priority).unwrap();
    new
}

/// Writes two versions in a row.
fn change(node: &Fake) -> CommandResult {
    let old = clusterconf::read(&node.host)?;
    let (first, mut second) = (with_priority(&old, 7), with_priority(&old, 9));
    second.raise_above(&first);
    let lock = clusterconf::lock(&node.host)?;
    roll_out(node, lock, &old, &[first, second])
}

/// State of a node; the configuration is compared without its version.
pub(super) fn state(node: &Fake) -> (Tree, u64) {
    let (mut tree, _) = node.state();
    let path = node.host.paths.cluster_conf().display().to_string();
    let conf = ClusterConf::parse(&tree[&path].1).unwrap();
    let text = String::from_utf8(tree[&path].1.clone()).unwrap();
    let version = format!("config_version: {}", conf.version());
    let text = text.replace(&version, "config_version: 0");
    tree.get_mut(&path).unwrap().1 = text.into_bytes();
    (tree, conf.version())
}

type Case = (&'static str, fn(&Fake) -> CommandResult);

const JOIN: &str = "addnode n3 --new_node_ip 10.0.0.3 --probation";

/// The member refuses a join for this cause, and changes nothing.
fn assert_refuses_join(node: &Fake, cause: &str) {
    let Command::Addnode(args) = command(JOIN) else {
        panic!()
    };
    let files = || tree(&node.host.paths.at("etc"));
    let before = files();
    let failure = addnode::admit(&node.host, node, &args, History::Required).unwrap_err();
    failure.assert_contains_all(&["cannot look up revoked SSH keys", cause, "--force"]);
    assert_eq!(files(), before);
}

/// Listens for readers of the history, as a daemon does that never finishes its fetch.
fn silent_daemon(node: &Fake) -> UnixListener {
    fs::create_dir_all(node.host.paths.database("history")).unwrap();
    let dir = fs::metadata(node.host.paths.database("")).unwrap();
    let name = format!("pmxcfs-history-{}-{}", dir.dev(), dir.ino());
    UnixListener::bind_addr(&SocketAddr::from_abstract_name(name).unwrap()).unwrap()
}

#[test]
fn search_says_when_its_time_is_up() {
    let node = member();
    let _daemon = silent_daemon(&node);
    let fault = FormerKeys::search(&node.host, Duration::ZERO).fault;
    fault.unwrap().assert_contains(STILL_FETCHING);
}

/// Other commands wait only ten seconds for a lock, and a busy history can take longer.
#[test]
fn join_holds_no_lock_while_it_waits_for_history() {
    let node = member();
    let paths = &node.host.paths;
    let daemon = silent_daemon(&node);
    let locks = || {
        let _reader = daemon.accept().unwrap();
        let is_held = NodeLock::is_held(&paths.at("var/lock/pvecm.lock"));
        (is_held, paths.locks().read_dir().unwrap().count())
    };
    let held = std::thread::scope(|scope| {
        let held = scope.spawn(locks);
        admit(&node, &format!("{JOIN} --force")).unwrap();
        held.join().unwrap()
    });
    assert_eq!(held, (false, 0));
}

#[test]
fn rotation_stops_join_before_history_is_read() {
    let node = member();
    fs::create_dir_all(node.host.paths.database("history/1.log")).unwrap();
    node.host.write("etc/pve/priv/rotate-keys.unfinished", "");
    admit(&node, JOIN).assert_fails("rotate-keys");
}

#[test]
fn history_that_cannot_be_read_stops_join_unless_it_is_forced() {
    let node = member();
    fs::create_dir_all(node.host.paths.database("history/1.log")).unwrap();
    assert_refuses_join(&node, "cannot read the history: Is a directory");
    let Command::Addnode(args) = command(&format!("{JOIN} --force")) else {
        panic!()
    };
    let admitted = addnode::admit(&node.host, &node, &args, History::Required).unwrap();
    let warnings = admitted.warnings.join("\n");
    warnings.assert_contains("cannot look up revoked SSH keys in the history");
}

#[test]
fn interrupted_cluster_change_is_rolled_back() {
    let cases: [Case; 5] = [
        ("add", add),
        ("add and watch", add_and_watch),
        ("replace", replace),
        ("delete", delete),
        ("change", change),
    ];
    for (case, command) in cases {
        for way in WAYS {
            let points = at_each_point(way, member, state, command, |node, at, old, ended| {
                let (before, first) = old;
                let (after, version) = state(node);
                let told = format!("{case} {at:?} {ended:?}");
                if ended == Some(Ok(())) {
                    // The interruption came too late, or had no effect.
                    assert_ne!(after, before, "{told}");
                } else if ended.is_none() && after != before {
                    // Killed when only the follow-up steps were left.
                    assert_eq!(case, "delete", "{told}");
                    assert!(!journal::directory(&node.host.paths).exists(), "{told}");
                } else {
                    assert_eq!(after, before, "{told}");
                    assert!(version == first || version > first + 1, "{told} {version}");
                }
            });
            assert!(points >= 5, "{case}: {points}");
        }
    }
}

#[test]
fn addnode_rolls_back_if_ring_lags() {
    for command in [add, replace] {
        let node = member();
        node.ring.lags.set(true);
        let (before, first) = state(&node);
        command(&node).assert_fails("the node was not added");
        let (after, version) = state(&node);
        assert_eq!(after, before);
        assert!(version > first + 1);
        assert!(node.ring.awaited.borrow().is_empty());
    }
}

#[test]
fn link_remove_needs_other_link_up() {
    let mut two = ClusterConf::parse(CONF.as_bytes()).unwrap();
    let at = [1, 2].map(|id| (format!("n{id}"), format!("10.0.1.{id}")));
    two.add_link(1, &at.into(), 0).unwrap();
    two.set_version(4);
    let change = |node: &Fake, removes: bool| {
        let old = clusterconf::read(&node.host).unwrap();
        let steps = if removes {
            let mut new = old.clone();
            new.remove_link(0).unwrap();
            vec![new]
        } else {
            old.address_change_steps("n1", &[0], "10.0.0.9").unwrap()
        };
        let lock = clusterconf::lock(&node.host).unwrap();
        roll_out(node, lock, &old, &steps)
    };
    for removes in [true, false] {
        let node = member();
        node.host.write("etc/pve/corosync.conf", two.text());
        node.ring.down.borrow_mut().insert(1);
        let failure = change(&node, removes).unwrap_err();
        let words = "node 'n2' is unreachable on link 1";
        assert_error(&failure, code::REFUSED, words);
        assert_eq!(clusterconf::read(&node.host).unwrap().version(), 4);
        // A link that is down itself can be removed.
        node.ring.down.replace([0].into());
        if removes {
            change(&node, removes).unwrap();
        }
    }
}

#[test]
fn delnode_fails_with_leftovers() {
    let removed = |spoil: &dyn Fn(&Fake)| {
        let node = member();
        spoil(&node);
        remove(&node, "delnode n2 --purge").unwrap().is_incomplete
    };
    assert!(!removed(&|_| {}));
    // A directory with guests is kept on purpose; that is not a failure.
    let guest = r#"{"version":1,"ids":{"200":{"node":"n2","type":"qemu"}}}"#;
    assert!(!removed(&|node| {
        node.host
            .write("etc/pve/nodes/n2/qemu-server/200.conf", "cores: 1\n");
        node.host.write("etc/pve/.vmlist", guest);
    }));
    assert!(removed(&|node| node.host.write("etc/pve/.vmlist", "?")));
}

#[test]
fn delnode_revokes_only_tokens_of_node() {
    let node = member();
    let tokens = Tokens::new(&node.host.paths);
    let issue = |name: &str| {
        let lifetime = Duration::from_secs(3600);
        tokens.create(&name.parse().unwrap(), lifetime).unwrap()
    };
    let all = [issue("n1"), issue("n2"), issue("n2")];
    let claim = tokens.claim(&all[2].0, &all[2].1).unwrap();
    claim.assign(&"n3".parse().unwrap()).unwrap();
    delete(&node).unwrap();
    let unknown = Err(TokenRefused::Unknown);
    assert_eq!(
        all.map(|(id, secret)| tokens.check(&id, &secret)),
        [Ok(()), unknown.clone(), unknown]
    );
}

#[test]
fn purge_that_would_end_quorum_is_refused() {
    let node = member();
    node.host
        .write("etc/pve/corosync.conf", text(&conf(1..=3, "")));
    let before = state(&node);
    let refused = remove(&node, "delnode n2 --purge").unwrap_err();
    assert_error(&refused, code::REFUSED, "start the offline nodes (n3)");
    assert_eq!(state(&node), before);
    // The advice works.
    for line in ["delnode n3 --purge", "delnode n2 --purge"] {
        assert!(!remove(&node, line).unwrap().is_incomplete);
    }
}

#[test]
fn lost_lock_prevents_write() {
    let node = member();
    let old = clusterconf::read(&node.host).unwrap();
    let locks = node.host.paths.locks();
    let lock = clusterconf::lock(&node.host).unwrap();
    fs::rename(locks.join("file-corosync_conf"), locks.join("freed")).unwrap();
    let follow = |lock| roll_out(&node, lock, &old, &[with_priority(&old, 7)]);
    follow(lock).unwrap_err();
    assert_eq!(node.host.read("etc/pve/corosync.conf"), text(&old));
    // Edited by hand in the meantime.
    let other = with_priority(&old, 9);
    clusterconf::write(&node.host, &other.text()).unwrap();
    follow(clusterconf::lock(&node.host).unwrap()).assert_fails("modified concurrently");
    assert_eq!(node.host.read("etc/pve/corosync.conf"), text(&other));
}

#[test]
fn concurrent_edit_with_same_version_is_kept() {
    for command in [add, delete] {
        let (node, edited) = (member(), CONF.replace("ipv4-6", "ipv4"));
        node.edited_conf.replace(Some(edited.clone()));
        command(&node).assert_fails("another text with version 4");
        assert_eq!(node.host.read("etc/pve/corosync.conf"), edited);
    }
}

#[test]
fn addnode_watches_node_that_costs_quorum() {
    let node = member();
    add_and_watch(&node).unwrap();
    assert_eq!(*node.ring.awaited.borrow(), ["n3"]);
}

#[test]
fn node_votes_at_once_if_members_need_qdevice() {
    // The nodes at the setup of the QDevice, those that are left and online, the one that joins, and its votes.
    for (set_up, left, online, new, votes) in [
        (2, 2, 2, 3, Some(0)),
        (2, 1, 1, 2, Some(1)),
        (2, 2, 1, 2, Some(1)),
        (2, 2, 1, 3, None),
        (4, 3, 2, 4, Some(1)),
        (3, 3, 3, 4, Some(0)),
        (3, 3, 2, 4, None),
    ] {
        let (node, mut old) = (member(), conf(1..=set_up, ""));
        old.put_device(ip("10.0.0.99"));
        (left + 1..=set_up).for_each(|id| old.remove_node(&format!("n{id}")).unwrap());
        node.host.write("etc/pve/corosync.conf", old.text());
        node.ring.joined.replace((1..=online).collect());
        let added = admit(
            &node,
            &format!("addnode n{new} --new_node_ip 10.0.0.{new} --probation --force"),
        );
        let found = clusterconf::read(&node.host)
            .unwrap()
            .node(&format!("n{new}"));
        assert_eq!(
            found.map(|it| it.votes),
            votes,
            "{online} of {left}: {added:?}"
        );
        if votes.is_none() {
            added.assert_fails("too few nodes are online");
        }
    }
}

#[test]
fn total_of_votes_does_not_overflow() {
    let node = member();
    let most = CONF.replacen("quorum_votes: 1", "quorum_votes: 4294967295", 1);
    node.host.write("etc/pve/corosync.conf", most);
    node.remount();
    let votes = || {
        let nodes = clusterconf::read(&node.host).unwrap().nodes();
        let each = Vec::from_iter(nodes.iter().map(|it| it.votes));
        (each, NodeEntry::votes_of(&nodes))
    };
    add(&node).unwrap();
    assert_eq!(votes(), (vec![u32::MAX, 1, 0], 1 << 32));
    delete(&node).unwrap();
    assert_eq!(votes(), (vec![u32::MAX, 0], (1 << 32) - 1));
}

/// A change that is killed while it holds the cluster lock.
fn killed(node: &Fake) {
    let directory = journal::directory(&node.host.paths);
    let mut transaction = Transaction::begin(&directory, "pvecm test").unwrap();
    transaction.hold(clusterconf::lock(&node.host).unwrap());
    let mut conf = clusterconf::read(&node.host).unwrap();
    conf.remove_node("n2").unwrap();
    transaction.write_conf(&node.host, &conf.text()).unwrap();
    std::mem::forget(transaction);
}

/// Rolls back a killed change; returns what could not be undone.
fn roll_back(node: &Fake) -> Vec<String> {
    let recovered = recover(
        &journal::directory(&node.host.paths),
        &control_uninterrupted,
    );
    recovered.unwrap().unwrap().failures
}

#[test]
fn rollback_inherits_lock_of_killed_command() {
    let node = member();
    let (before, _) = state(&node);
    killed(&node);
    let lock = node.host.paths.pve("priv/lock/file-corosync_conf");
    assert!(lock.exists());
    assert_eq!(roll_back(&node), [""; 0]);
    assert!(!lock.exists());
    assert_eq!(state(&node).0, before);
}

#[test]
fn rollback_keeps_configuration_of_others() {
    let node = member();
    killed(&node);
    let conf = with_priority(&clusterconf::read(&node.host).unwrap(), 5);
    clusterconf::write(&node.host, &conf.text()).unwrap();
    let draft = conf_file::temporary(&node.host.paths.cluster_conf());
    fs::write(&draft, "a draft").unwrap();
    assert_eq!(roll_back(&node), [""; 0]);
    assert_eq!(node.host.read("etc/pve/corosync.conf"), text(&conf));
    assert_eq!(fs::read(&draft).unwrap(), b"a draft");
}

#[test]
fn change_leaves_draft_of_admin_alone() {
    let node = member();
    node.host.write("etc/pve/corosync.conf.new", "a draft");
    change(&node).unwrap();
    assert_eq!(node.host.read("etc/pve/corosync.conf.new"), "a draft");
}

#[test]
fn rollback_of_configuration_needs_mount() {
    let node = member();
    killed(&node);
    node.unmount();
    roll_back(&node)[0].assert_contains("systemctl start pve-cluster");
    node.mount();
    // The lock has expired; the new one has another inode number.
    fs::remove_dir(node.host.paths.pve("priv/lock/file-corosync_conf")).unwrap();
    assert_eq!(roll_back(&node), [""; 0]);
    assert!(clusterconf::read(&node.host).unwrap().node("n2").is_some());
}

#[test]
fn addnode_keeps_concurrently_added_keys() {
    let own = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAAQE=";
    let others = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAAQI=";
    let node = member();
    node.host.write("root/.ssh/id_rsa.pub", own);
    let keys = node.host.paths.pve("priv/authorized_keys");
    let lock = LockGuard::take(&node.host.paths.locks(), SHARED_FILES).unwrap();
    let before = fs::read_to_string(&keys).unwrap_or_default();
    let other = std::thread::spawn({
        let keys = keys.clone();
        move || {
            wait::until(Duration::from_millis(500), || None::<()>);
            fs::write(keys, format!("{before}{others}\n")).unwrap();
            drop(lock);
        }
    });
    add(&node).unwrap();
    other.join().unwrap();
    let merged = fs::read_to_string(&keys).unwrap();
    assert!(merged.contains(own) && merged.contains(others), "{merged}");
}

#[test]
fn delnode_warns_about_keys_of_node() {
    let node = member();
    let removed = remove(&node, "delnode n2").unwrap();
    let told = |text: &str| removed.remains.iter().any(|line| line.contains(text));
    assert!(told("'pvecm rotate-keys'"), "{removed:?}");
}

#[test]
fn delnode_searches_the_files_once_before_and_once_after() {
    const SIZE: usize = 900_000;
    let bytes_read = || io_count("rchar");
    for line in ["delnode n2", "delnode n2 --purge"] {
        let node = member();
        node.host
            .write("etc/pve/notes", "x".repeat(SIZE) + "\nn2\n");
        let before = bytes_read();
        let removed = remove(&node, line).unwrap();
        assert_eq!((bytes_read() - before) / SIZE, 2, "{line}");
        removed
            .remains
            .join("\n")
            .assert_contains("it is still named in notes:2: n2");
    }
}

#[test]
fn unchanged_priority_writes_no_version() {
    let node = member();
    let conf = clusterconf::read(&node.host).unwrap();
    let steps = |conf: &ClusterConf, line: &str| {
        let Command::Link(Link {
            action: LinkAction::Change(change),
            ..
        }) = command(line)
        else {
            panic!("{line}")
        };
        link::steps(&node.host, conf, &change).unwrap()
    };
    assert_eq!(steps(&conf, "link set-priority 0 0"), []);
    let changed = steps(&conf, "link set-priority 0 9");
    assert_eq!(changed.len(), 1);
    assert_eq!(changed[0].version(), conf.version() + 1);
    assert_eq!(steps(&changed[0], "link set-priority 0 9"), []);
}

#[test]
fn third_node_removes_two_node_option() {
    let with_option = format!("{CONF}quorum {{\n  two_node: 1\n}}\n");
    let node = member();
    node.host.write("etc/pve/corosync.conf", &with_option);
    let line = "addnode n3 --new_node_ip 10.0.0.3";
    // The other node is needed as soon as the option is gone.
    node.ring.joined.borrow_mut().remove(&2);
    let refused = admit(&node, line).unwrap_err();
    assert_error(&refused, code::REFUSED, "(n2)");
    let conf = clusterconf::read(&node.host).unwrap();
    assert_eq!(conf.text(), with_option.as_bytes());

    node.ring.joined.borrow_mut().insert(2);
    admit(&node, line).unwrap();
    let conf = clusterconf::read(&node.host).unwrap();
    assert!(!conf.is_two_node() && conf.node("n3").is_some());
    // With two nodes, the option is not set again, and the user is told.
    let removed = remove(&node, "delnode n3").unwrap();
    assert!(!clusterconf::read(&node.host).unwrap().is_two_node());
    let told = |line: &String| line.contains("the cluster has two nodes");
    assert!(removed.remains.iter().any(told), "{removed:?}");
}

/// The same order as in Proxmox VE: first the cluster must be writable, then its configuration
/// valid, then the request.
#[test]
fn addnode_checks_mount_before_configuration() {
    let node = member();
    let broken = CONF.replace("    ring0_addr: 10.0.0.2\n", "");
    node.host.write("etc/pve/corosync.conf", &broken);
    node.unmount();
    let line = "addnode n2 --link0 10.0.0.1 --link1 10.1.0.1";
    admit(&node, line).assert_fails("not mounted");
    node.mount();
    admit(&node, line).assert_fails("node 'n2' is missing address for link 0");
    node.host.write("etc/pve/corosync.conf", CONF);
    admit(&node, line).assert_fails("address '10.0.0.1' already used");
}
