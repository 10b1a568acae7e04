//! The tasks on one node. The suite `pvecm` has the tests of the whole command.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::*;
use crate::host::test_node::TestNode;
use crate::host::unix_time;
use crate::test_support::{AssertResult as _, AssertText as _, conf, text};

const KEY: &str = "etc/corosync/authkey";

fn run(host: &Host, task: Task, input: &str) -> CommandResult<String> {
    work::run(Node::new(host, &ThisMachine::unwatched()), task, input)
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
    let facts = || ring_key::stored(&host).unwrap();
    run(&host, Task::Stage, &BASE64.encode("short")).assert_fails("not a key");
    run(&host, Task::Stage, &BASE64.encode(&new)).unwrap();
    assert_eq!(host.read(KEY), "old");
    let staged = facts();
    assert_eq!(ring_key::half_installed(&[facts()]), None);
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
    let both = [staged, facts()];
    assert_eq!(ring_key::half_installed(&both), Some(next));
    ring_key::need_one_key(&both).assert_fails("differs");

    run(&host, Task::Discard, "").unwrap();
    assert_eq!(ring_key::half_installed(&[facts()]), None);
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
fn remains_name_only_what_the_command_leaves() {
    let host = TestNode::mounted(&["etc/pve/priv/acme", "etc/pve/priv/lock/a"]);
    cert::tests::install(&host, unix_time());
    let encrypted = with_totem(&[("secauth", "on")]);
    assert_eq!(remains::find(&host, &encrypted).unwrap().len(), 1);
    for file in [
        "priv/storage/pbs.pw",
        "priv/token.cfg",
        "nodes/n1/pveproxy-ssl.key",
    ] {
        host.write(&format!("etc/pve/{file}"), "secret");
    }
    let plain = with_totem(&[("secauth", "on"), ("crypto_cipher", "none")]);
    let lines = remains::find(&host, &plain).unwrap().join("\n");
    lines.assert_contains_all(&[
        "priv/storage, ",
        "token.cfg",
        "pveproxy-ssl.key",
        "not encrypted",
    ]);
}
