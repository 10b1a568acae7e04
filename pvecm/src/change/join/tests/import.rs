//! Tests of importing guests, also when the join fails.

use std::collections::BTreeMap;
use std::fs;

use super::checks::texts;
use super::steps::{FakePeer, rolled_back};
use super::{Step, plan};
use crate::change::join::checks::local;
use crate::change::join::guests::gather;
use crate::change::join::{Plan, join};
use crate::change::tests::fake::{Break, Fake};
use crate::error::{CommandResult, code};
use crate::host::remote::peer::{ClusterGuest, VmidOwner};
use crate::test_support::{AssertText as _, assert_error};

/// The configurations of the two guests.
const FIRST: &str = "name: a\nscsi0: fast:vm-100-disk-0\n";
const SECOND: &str = "hostname: b\nrootfs: local:101/x.raw\n";

/// A machine with two guests; the cluster has guests with the VMIDs `taken` on n1.
fn machine(taken: &[u32]) -> Fake {
    let ids = taken
        .iter()
        .map(|id| format!(r#""{id}":{{"node":"n1","type":"qemu","version":1}}"#));
    let taken = ids.collect::<Vec<_>>().join(",");
    let mut machine = Fake::joining();
    machine.cluster.files = vec![(".vmlist", format!(r#"{{"ids":{{{taken}}}}}"#))];
    for (path, text) in [
        ("nodes/n2/qemu-server/100.conf", FIRST),
        ("nodes/n2/lxc/101.conf", SECOND),
        ("firewall/100.fw", "[OPTIONS]\n"),
        (
            ".vmlist",
            r#"{"version":1,"ids":{"100":{"node":"n2","type":"qemu"},"101":{"node":"n2","type":"lxc"}}}"#,
        ),
    ] {
        machine.host.write(&format!("etc/pve/{path}"), text);
    }
    machine
}

fn with_guests(machine: &Fake) -> Plan {
    Plan {
        import: Some(gather(&machine.host).unwrap()),
        ..plan()
    }
}

/// What a member reports about a VMID.
fn holder(node: &str, folder: &str, conf: &str) -> VmidOwner {
    VmidOwner::Guest(ClusterGuest {
        node: node.to_owned(),
        folder: folder.to_owned(),
        conf: conf.as_bytes().to_vec(),
    })
}

fn run(machine: &Fake, peer: &mut FakePeer) -> CommandResult {
    let mut plan = with_guests(machine);
    join(&machine.host, &mut plan, peer, machine, false)
}

fn read(machine: &Fake, path: &str) -> String {
    machine.host.read(&format!("etc/pve/nodes/n2/{path}"))
}

#[test]
fn guests_prevent_join_without_import() {
    let machine = machine(&[]);
    let said = |import: bool| {
        let guests = import.then(|| gather(&machine.host).unwrap());
        let links = &mut BTreeMap::new();
        texts(&local(&machine.host, &machine, links, guests.as_deref())).join("\n")
    };
    let text = said(false);
    text.assert_contains("(100, 101); '--import-guests' brings");
    assert_eq!(said(true), "");
    let list = r#"{"ids":{"100":{"node":"n2","type":"qemu"},"103":{"node":"old","type":"qemu"}}}"#;
    fs::write(machine.host.paths.pve(".vmlist"), list).unwrap();
    said(true).assert_contains("would be lost: 103;");
}

#[test]
fn guests_keep_free_vmids() {
    let machine = machine(&[102]);
    run(&machine, &mut FakePeer::new()).unwrap();
    assert_eq!(read(&machine, "lxc/101.conf"), SECOND);
    assert!(read(&machine, "qemu-server/100.conf").starts_with("name: a\n"));
    let rules = machine.host.paths.pve("firewall/100.fw");
    assert_eq!(fs::read_to_string(rules).unwrap(), "[OPTIONS]\n");
    let said = machine.said();
    said.assert_contains("guest 101 imported");
    said.assert_contains("storage 'fast' of guest 100 is not in");
}

#[test]
fn taken_vmids_stop_join() {
    let machine = machine(&[100, 102]);
    let before = machine.tree();
    let mut peer = FakePeer::new();
    let told = |whose: &str| VmidOwner::Unknown(whose.to_owned());
    let cases = [
        (told(""), "taken in the cluster: 100;"),
        (
            told("qemu 'a' on node 'n3'"),
            "taken in the cluster: 100 (qemu 'a' on node 'n3');",
        ),
        (
            holder("n1", "lxc", FIRST),
            "'nodes/n2/qemu-server/100.conf' of this node is not what the cluster has as \
             'nodes/n1/lxc/100.conf' ('a'): one number",
        ),
        (
            holder("n2", "qemu-server", "name: x\n"),
            "'nodes/n2/qemu-server/100.conf' ('x'): one",
        ),
        (
            holder("n2", "lxc", FIRST),
            "'nodes/n2/lxc/100.conf' ('a'): one",
        ),
    ];
    // Whether or not the cluster has an entry of this node.
    for (again, (holder, words)) in [false, true]
        .into_iter()
        .flat_map(|again| cases.clone().into_iter().map(move |case| (again, case)))
    {
        peer.taken = Some(BTreeMap::from([(100, holder), (102, told(""))]));
        let mut plan = with_guests(&machine);
        plan.again = again;
        let failure = rolled_back(&machine, &mut peer, &mut plan);
        assert_error(&failure, code::REFUSED, words);
        assert!(peer.requests.is_empty());
    }

    // If the member does not say, the user decides; everything is rolled back.
    peer.taken = None;
    assert_eq!(run(&machine, &mut peer).unwrap_err().code(), code::REFUSED);
    let mut plan = with_guests(&machine);
    plan.force = true;
    let failure = join(&machine.host, &mut plan, &mut peer, &machine, false).unwrap_err();
    assert_error(
        &failure,
        code::FAILED,
        "'nodes/n1/qemu-server/100.conf': one number",
    );
    assert_eq!(machine.tree(), before);
}

#[test]
fn import_keeps_guests_of_earlier_run() {
    let mut machine = machine(&[]);
    let list = r#"{"ids":{"100":{"node":"n2","type":"qemu"}}}"#.to_owned();
    let files = |conf: &str| {
        vec![
            (".vmlist", list.clone()),
            ("nodes/n2/qemu-server/100.conf", conf.to_owned()),
        ]
    };
    let mut peer = FakePeer::new();
    peer.taken = Some(BTreeMap::from([(100, holder("n2", "qemu-server", FIRST))]));
    // Differs from what the member reported.
    machine.cluster.files = files("name: x\n");
    let failure = rolled_back(&machine, &mut peer, &mut with_guests(&machine));
    failure.assert_contains("one number, two guests");

    machine.cluster.files = files(FIRST);
    run(&machine, &mut peer).unwrap();
    assert_eq!(read(&machine, "qemu-server/100.conf"), FIRST);
    assert_eq!(read(&machine, "lxc/101.conf"), SECOND);
    machine
        .said()
        .assert_contains("guest 100 was imported before");
}

#[test]
fn import_uses_latest_state_of_guests() {
    let machine = machine(&[]);
    let mut plan = with_guests(&machine);
    let change =
        |path: &str| fs::write(machine.host.paths.node("n2", path), "name: new\n").unwrap();
    change("qemu-server/100.conf");
    let mut peer = FakePeer::new();
    join(&machine.host, &mut plan, &mut peer, &machine, false).unwrap();
    assert_eq!(read(&machine, "qemu-server/100.conf"), "name: new\n");

    let machine = self::machine(&[]);
    let mut plan = with_guests(&machine);
    let path = machine.host.paths.node("n2", "lxc/104.conf");
    fs::write(path, "hostname: late\n").unwrap();
    let failure = join(&machine.host, &mut plan, &mut peer, &machine, false).unwrap_err();
    failure.assert_contains("after the checks: 104;");
}

#[test]
fn rollback_removes_imported_guests() {
    let machine = machine(&[]);
    machine.break_at(Break::Fails(Step::Imported as usize));
    rolled_back(&machine, &mut FakePeer::new(), &mut with_guests(&machine));
    machine.said().assert_contains("guest 100 imported");
}

#[test]
fn dry_run_lists_imported_guests() {
    let machine = machine(&[]);
    let before = machine.tree();
    let mut plan = with_guests(&machine);
    let mut peer = FakePeer::new();
    join(&machine.host, &mut plan, &mut peer, &machine, true).unwrap();
    machine
        .said()
        .assert_contains("would import guest 100, 101");
    assert_eq!(machine.tree(), before);
}
