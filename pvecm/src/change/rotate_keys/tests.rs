//! The tasks on one node. The suite `pvecm` has the tests of the whole command.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::*;
use crate::host::public_keys::tests::line;
use crate::host::test_node::TestNode;
use crate::test_support::{AssertResult as _, AssertText as _, conf, text};

const KEY: &str = "etc/corosync/authkey";

fn run(host: &Host, task: Task, input: &str) -> CommandResult<String> {
    work::run(
        Node::new(host, &ThisMachine::leaving_signals_alone()),
        task,
        input,
    )
}

fn with_totem(settings: &[(&str, &str)]) -> ClusterConf {
    let mut conf = conf([1], "");
    for (key, value) in settings {
        conf.set_totem(key, Some(value));
    }
    conf
}

#[test]
fn staged_key_is_installed_and_taken_back() {
    let (host, new) = (TestNode::mounted(&[]), "n".repeat(256));
    host.write(KEY, "old");
    let key_state = || ring_key::stored(&host).unwrap();
    run(&host, Task::Stage, &BASE64.encode("short")).assert_fails("not a key");
    run(&host, Task::Stage, &BASE64.encode(&new)).unwrap();
    assert_eq!(host.read(KEY), "old");
    let staged = key_state();
    assert_eq!(ring_key::half_installed(&[key_state()]), None);
    run(&host, Task::Install, "../other").assert_fails("lacks the key");

    let (previous, next) = (
        staged.key.clone().unwrap(),
        staged.next_key.clone().unwrap(),
    );
    for (digest, key) in [
        (&next, &new[..]),
        (&previous, "old"),
        (&next, &new),
        (&next, &new),
    ] {
        run(&host, Task::Install, digest).unwrap();
        assert_eq!((&host.read(KEY)[..], host.mode(KEY)), (key, 0o400));
    }
    let both = [staged, key_state()];
    assert_eq!(ring_key::half_installed(&both), Some(next));
    ring_key::need_one_key(&both).assert_fails("differs");

    run(&host, Task::Discard, "").unwrap();
    assert_eq!(ring_key::half_installed(&[key_state()]), None);
    assert_eq!(host.paths.corosync("").read_dir().unwrap().count(), 1);
}

#[test]
fn rotation_that_0_1_4_left_unfinished_is_completed() {
    let sample = |name: &str| {
        let samples = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/vectors/0.1.4");
        std::fs::read(format!("{samples}/rotation/{name}")).unwrap()
    };
    let host = TestNode::mounted(&[]);
    for name in ["authkey", "authkey.next", "authkey.previous"] {
        host.write(&format!("etc/corosync/{name}"), sample(name));
    }
    let note = "rotate-keys.unfinished";
    host.write(&format!("etc/pve/priv/{note}"), sample(note));
    rotation::need_none(&host.paths).assert_fails("was interrupted");
    let key = ring_key::half_installed(&[ring_key::stored(&host).unwrap()]).unwrap();

    // As on a node that had yet to install the new key.
    host.write(KEY, sample("authkey.previous"));
    run(&host, Task::Install, &key).unwrap();
    run(&host, Task::Discard, "").unwrap();
    let installed = std::fs::read(host.paths.corosync("authkey")).unwrap();
    assert_eq!(installed, sample("authkey.next"));
    assert_eq!(host.paths.corosync("").read_dir().unwrap().count(), 1);
    rotation::end(&host.paths).unwrap();
    rotation::need_none(&host.paths).unwrap();
}

#[test]
fn key_named_in_configuration_is_refused() {
    ring_key::need_usual_file(&with_totem(&[("keyfile", "/etc/corosync/authkey")])).unwrap();
    for setting in [("keyfile", "/etc/key"), ("key", "text")] {
        ring_key::need_usual_file(&with_totem(&[setting])).assert_fails("corosync.conf names");
    }
}

#[test]
fn purge_takes_only_keys_of_removed_nodes() {
    const LINE: &str =
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
    let host = TestNode::mounted(&["etc/pve/nodes/n2", "etc/pve/nodes/n3"]);
    host.write("etc/pve/corosync.conf", text(&conf(1..=2, "")));
    let keys = "etc/pve/priv/authorized_keys";
    host.write(keys, format!("{LINE}B root@n2\n{LINE}C root@n3\n"));
    run(&host, Task::Purge, "")
        .unwrap()
        .assert_contains("root@n3");
    assert_eq!(host.read(keys), format!("{LINE}B root@n2\n"));
}

#[test]
fn removed_node_is_known_without_its_directory() {
    let host = TestNode::mounted(&["etc/pve/nodes/n2", "etc/pve/nodes/n3"]);
    let [n2, n3, ann] = [(2, "root@n2"), (3, "root@template"), (4, "ann")]
        .map(|(number, comment)| line("ssh-rsa", number, comment) + "\n");
    let keys = "etc/pve/priv/authorized_keys";
    host.write(keys, format!("{n2}{n3}{ann}"));
    host.write("etc/pve/nodes/n3/ssh_root_keys", &n3);
    host.write("etc/pve/corosync.conf", text(&conf(1..=3, "")));
    ssh::note_removal(&host, &"n3".parse().unwrap()).unwrap();
    assert_eq!(work::removed_nodes(&host).unwrap(), []);
    let rest = conf(1..=2, "");
    host.write("etc/pve/corosync.conf", text(&rest));
    std::fs::remove_dir_all(host.paths.node("n3", "")).unwrap();

    let members = [KeyState {
        root_keys: Vec::from_iter(ssh::keys::fingerprints(n2.as_bytes())),
        ..KeyState::default()
    }];
    let said = || remains::text(&host, &rest, &members, &[]).unwrap();
    said().assert_contains_all(&["belong to no member", "(ann)", "(root@template)"]);
    run(&host, Task::Purge, "").unwrap();
    assert_eq!(host.read(keys), format!("{n2}{ann}"));
    assert!(!said().contains("root@"), "{}", said());
    assert_eq!(work::removed_nodes(&host).unwrap(), []);
}

#[test]
fn silent_node_gets_its_real_reason() {
    use std::io::ErrorKind::{ConnectionRefused, TimedOut};
    for (is_online, is_rejected, error, wanted) in [
        (false, false, TimedOut, "the node is off"),
        (true, false, TimedOut, "port 8006 is closed: open"),
        (true, true, TimedOut, "port 8016 is closed: open"),
        (true, false, ConnectionRefused, "pvecm-serve"),
        (
            true,
            true,
            ConnectionRefused,
            "pvecm-rs-page is not running",
        ),
    ] {
        nodes::reason(is_online, is_rejected, |_| Err(error)).assert_contains(wanted);
    }
}
