//! Tests of the QDevice's setup and removal on two nodes. Their scripts really run, below a directory
//! for each node, with programs that only write files.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use super::cluster::{member, state};
use super::fake::Point;
use super::{Break, Fake, at_each_point};
use crate::change::qdevice;
use crate::cli::{Command, QdeviceAction};
use crate::error::{CommandError, CommandResult, code};
use crate::host::undo::journal;
use crate::host::{Host, clusterconf};
use crate::test_support::{AssertText as _, command};

/// Programs of the nodes. None of them uses the network.
const PROGRAMS: [(&str, &str); 7] = [
    (
        "on-node",
        "root=$1; export root; PATH=${0%/*}:$PATH; script=${2//\\/run\\/pvecm-/${0%/*}/../var/lock/${root##*/}-}; \
         exec bash -c \"${script//\\/etc\\/corosync/$root/etc/corosync}\"",
    ),
    ("corosync-qdevice", ""),
    (
        "corosync-qdevice-net-certutil",
        "case $1 in -i) [ ! -e cert9.db ] && echo database >cert9.db;; -r) echo \"CN=$3\" >qdevice-net-node.crq;; \
         -M) cp \"$3\" qdevice-net-node.p12;; esac",
    ),
    (
        "systemctl",
        "on=$root/runs; case $1 in start|restart) [ -e $root/etc/corosync/qdevice/net/nssdb ] && touch $on;; \
         stop) rm -f $on;; --quiet) [ -e $on ];; esac",
    ),
    ("timeout", ""),
    ("ip", "echo \"$4 dev eth0 src 10.0.0.1 uid 0\""),
    ("sleep", ""),
];
const SETUP: &str = "qdevice setup 10.0.0.9";

fn root(host: &Host, node: &str) -> PathBuf {
    match node == host.name.as_str() {
        true => host.paths.at(""),
        false => host.paths.at("other").join(node),
    }
}

pub(super) fn shell_on(host: &Host, node: &str) -> Vec<String> {
    let program = host.paths.at("programs/on-node");
    let words = [program, root(host, node)];
    words.map(|path| path.display().to_string()).into()
}

/// The server gives its vote when all services run.
pub(super) fn with_device_vote(host: &Host) -> Vec<u32> {
    let runs = |name| root(host, name).join("runs").exists();
    let has_device = clusterconf::read(host).is_ok_and(|conf| conf.has_device());
    match has_device && runs("n1") && runs("n2") {
        true => vec![1, 2],
        false => Vec::new(),
    }
}

pub(super) fn nodes() -> Fake {
    let node = member();
    for (name, script) in PROGRAMS {
        let path = format!("programs/{name}");
        node.host.write(&path, format!("#!/bin/bash\n{script}\n"));
        fs::set_permissions(node.host.paths.at(path), fs::Permissions::from_mode(0o755)).unwrap();
    }
    node.host.write("other/n2/etc/corosync/uidgid.d/x", "");
    let conf = conf(&node) + "quorum {\n  provider: corosync_votequorum\n}\n";
    node.host.write("etc/pve/corosync.conf", conf);
    node
}

pub(super) fn set_up(node: &Fake, line: &str) -> CommandResult {
    let server = |_: &str, args: &[String]| {
        node.pass(Point::Other)?;
        let script = args.last().map_or("", String::as_str);
        Ok(match script {
            script if script.contains("certutil -s") => "c2lnbmVk".to_owned(),
            script if script.contains("qnetd-tool") => "ready\nCA\n".to_owned(),
            _ => String::new(),
        })
    };
    match command(line) {
        Command::Qdevice(QdeviceAction::Setup(args)) => {
            qdevice::make(&node.host, node, &args, &server)
        }
        Command::Qdevice(QdeviceAction::Remove(_)) => qdevice::take_away(&node.host, node),
        other => panic!("{other:?}"),
    }
}

fn conf(node: &Fake) -> String {
    fs::read_to_string(node.host.paths.cluster_conf()).unwrap()
}

#[test]
fn interrupted_qdevice_change_is_rolled_back() {
    skip::own_process!();
    let force = format!("{SETUP} --force");
    // The change that each needs before, and one way to interrupt it.
    let cases = [
        (None, SETUP, Break::Killed as fn(usize) -> Break),
        (Some("qdevice setup 10.0.0.8"), force.as_str(), Break::Fails),
        (Some(SETUP), "qdevice remove", Break::Killed),
    ];
    for (before, line, way) in cases {
        let make = || {
            let node = nodes();
            before.map_or(Ok(()), |line| set_up(&node, line)).unwrap();
            node
        };
        let command = |node: &Fake| set_up(node, line);
        let points = at_each_point(way, make, state, command, |node, at, (old, _), ended| {
            if state(node).0 != old {
                // Only what is deleted at the end was left to do.
                let has_device = conf(node).contains("device {");
                let is_setup = line != "qdevice remove";
                assert_eq!(has_device, is_setup, "{line} {at:?} {ended:?}");
                assert!(!journal::directory(&node.host.paths).exists());
            }
        });
        assert!(points >= 8, "{line}: {points}");
    }
}

#[test]
fn qdevice_remove_leaves_nothing() {
    skip::own_process!();
    let node = nodes();
    let (before, _) = state(&node);
    set_up(&node, SETUP).unwrap();
    conf(&node).assert_contains("host: 10.0.0.9\n");
    let key = root(&node.host, "n2").join("etc/corosync/qdevice/net/nssdb/qdevice-net-node.p12");
    assert_eq!(fs::metadata(key).unwrap().permissions().mode() & 0o77, 0);
    set_up(&node, "qdevice remove").unwrap();
    assert_eq!(state(&node).0, before);
    let refused = set_up(&node, "qdevice remove").unwrap_err();
    assert_eq!(refused, CommandError::refused("No QDevice configured!"));
}

#[test]
fn qdevice_setup_names_missing_parts_first() {
    skip::own_process!();
    let refusal = |spoil: &dyn Fn(&Fake), line: &str| {
        let node = nodes();
        spoil(&node);
        let before = state(&node);
        let failure = set_up(&node, line).unwrap_err();
        assert_eq!(failure.code(), code::REFUSED, "{failure}");
        assert_eq!(state(&node), before);
        failure.to_string()
    };
    let break_programs = |node: &Fake| {
        node.host.remove("programs/corosync-qdevice-net-certutil");
        node.host.write("programs/timeout", "#!/bin/sh\nexit 1\n");
    };
    let text = refusal(&break_programs, &format!("{SETUP} --network 10.9.0.0/24"));
    text.assert_contains("node 'n2' cannot reach the server at 10.0.0.9, TCP port 5403");
    text.assert_contains("from 10.0.0.1, which is not in --network");
    let offline = refusal(&|node| drop(node.ring.joined.replace([1].into())), SETUP);
    offline.assert_is("All nodes must be online! Node n2 is offline, aborting.");
    refusal(&|_| {}, "qdevice setup 10.0.0.2").assert_contains("10.0.0.2 is node 'n2'");
    let again = refusal(&|node| set_up(node, SETUP).unwrap(), SETUP);
    again.assert_starts_with("QDevice already configured!");
}
