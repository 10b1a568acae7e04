//! Tests of importing guests, also when the join fails.

use std::collections::BTreeMap;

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
    let entry = |id| format!(r#""{id}":{{"node":"n1","type":"qemu","version":1}}"#);
    let taken = Vec::from_iter(taken.iter().map(entry)).join(",");
    let mut machine = Fake::joining();
    machine.cluster.files = vec![(".vmlist", format!(r#"{{"ids":{{{taken}}}}}"#))];
    let host = &machine.host;
    host.write("etc/pve/nodes/n2/qemu-server/100.conf", FIRST);
    host.write("etc/pve/nodes/n2/lxc/101.conf", SECOND);
    host.write("etc/pve/firewall/100.fw", "[OPTIONS]\n");
    let list = r#"{"version":1,"ids":{"100":{"node":"n2","type":"qemu"},"101":{"node":"n2","type":"lxc"}}}"#;
    host.write("etc/pve/.vmlist", list);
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
    said(false).assert_contains("(100, 101); '--import-guests' brings");
    assert_eq!(said(true), "");
    let list = r#"{"ids":{"100":{"node":"n2","type":"qemu"},"103":{"node":"old","type":"qemu"}}}"#;
    machine.host.write("etc/pve/.vmlist", list);
    said(true).assert_contains("would be lost: 103;");
}

#[test]
fn guests_keep_free_vmids() {
    let machine = machine(&[102]);
    run(&machine, &mut FakePeer::new()).unwrap();
    assert_eq!(read(&machine, "lxc/101.conf"), SECOND);
    assert!(read(&machine, "qemu-server/100.conf").starts_with("name: a\n"));
    assert_eq!(machine.host.read("etc/pve/firewall/100.fw"), "[OPTIONS]\n");
    machine.assert_said("guest 101 imported");
    machine.assert_said("storage 'fast' of guest 100 is not in");
}

#[test]
fn taken_vmids_stop_join() {
    let machine = machine(&[100, 102]);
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
             'nodes/n1/lxc/100.conf' ('a'): two different guests",
        ),
        (
            holder("n2", "qemu-server", "name: x\n"),
            "'nodes/n2/qemu-server/100.conf' ('x'): two different guests",
        ),
        (
            holder("n2", "lxc", FIRST),
            "'nodes/n2/lxc/100.conf' ('a'): two different guests",
        ),
    ];
    // Whether or not the cluster has an entry of this node.
    for (holder, words) in cases {
        peer.taken = Some(BTreeMap::from([(100, holder), (102, told(""))]));
        for again in [false, true] {
            let mut plan = with_guests(&machine);
            plan.again = again;
            let failure = rolled_back(&machine, &mut peer, &mut plan);
            assert_error(&failure, code::REFUSED, words);
            assert!(peer.requests.is_empty());
        }
    }

    // If the member does not say, the user decides; everything is rolled back.
    peer.taken = None;
    let mut plan = with_guests(&machine);
    let failure = rolled_back(&machine, &mut peer, &mut plan);
    assert_eq!(failure.code(), code::REFUSED);
    plan.force = true;
    let failure = rolled_back(&machine, &mut peer, &mut plan);
    let words = "'nodes/n1/qemu-server/100.conf': two different guests";
    assert_error(&failure, code::FAILED, words);
}

#[test]
fn import_keeps_guests_of_earlier_run() {
    let mut machine = machine(&[]);
    let files = |conf: &str| {
        let list = r#"{"ids":{"100":{"node":"n2","type":"qemu"}}}"#;
        let guest = ("nodes/n2/qemu-server/100.conf", conf.to_owned());
        vec![(".vmlist", list.to_owned()), guest]
    };
    let mut peer = FakePeer::new();
    peer.taken = Some(BTreeMap::from([(100, holder("n2", "qemu-server", FIRST))]));
    // Differs from what the member reported.
    machine.cluster.files = files("name: x\n");
    let failure = rolled_back(&machine, &mut peer, &mut with_guests(&machine));
    failure.assert_contains("two different guests have the same VMID");

    machine.cluster.files = files(FIRST);
    run(&machine, &mut peer).unwrap();
    assert_eq!(read(&machine, "qemu-server/100.conf"), FIRST);
    assert_eq!(read(&machine, "lxc/101.conf"), SECOND);
    machine.assert_said("guest 100 was imported before");
}

#[test]
fn import_uses_latest_state_of_guests() {
    let machine = machine(&[]);
    let mut plan = with_guests(&machine);
    let path = "etc/pve/nodes/n2/qemu-server/100.conf";
    machine.host.write(path, "name: new\n");
    let mut peer = FakePeer::new();
    join(&machine.host, &mut plan, &mut peer, &machine, false).unwrap();
    assert_eq!(read(&machine, "qemu-server/100.conf"), "name: new\n");

    let machine = self::machine(&[]);
    let mut plan = with_guests(&machine);
    let path = "etc/pve/nodes/n2/lxc/104.conf";
    machine.host.write(path, "hostname: late\n");
    let failure = join(&machine.host, &mut plan, &mut peer, &machine, false).unwrap_err();
    failure.assert_contains("after the checks: 104;");
}

#[test]
fn rollback_removes_imported_guests() {
    let machine = machine(&[]);
    machine.break_at(Break::Fails(Step::Imported as usize));
    rolled_back(&machine, &mut FakePeer::new(), &mut with_guests(&machine));
    machine.assert_said("guest 100 imported");
}

#[test]
fn dry_run_lists_imported_guests() {
    let machine = machine(&[]);
    let before = machine.tree();
    let mut plan = with_guests(&machine);
    let mut peer = FakePeer::new();
    join(&machine.host, &mut plan, &mut peer, &machine, true).unwrap();
    machine.assert_said("would import guest 100, 101");
    assert_eq!(machine.tree(), before);
}
