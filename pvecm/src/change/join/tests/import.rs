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
use crate::test_support::{AssertText as _, Future, assert_error};

/// The configurations of the two guests.
const FIRST: &str = "name: a\nscsi0: fast:vm-100-disk-0\n";
const SECOND: &str = "hostname: b\nrootfs: local:101/x.raw\n";

const USED: &str = "virtual-guest/used-guest-ids";
const UID: &str = "uid=wbpe6zwmorkg4g5th4gh";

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
            VmidOwner::Rejected("guest ID 100 was used before".to_owned()),
            "guest ID 100 was used before; turn 'enforce' off",
        ),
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

#[test]
fn import_records_vmids_and_keeps_unknown_lines() {
    for seed in 0..8 {
        let (mut machine, mut future) = (machine(&[102]), Future::new(seed));
        let conf = future.settings(&format!("meta: ctime=1,rtime=2,{UID}\ncores: 2\n"));
        let (holder, path) = (format!("meta: {UID}\n"), "nodes/n2/lxc/101.conf");
        machine.host.write(&format!("etc/pve/{path}"), &conf);
        machine.cluster.files.extend([
            (USED, format!("102\nfuture {seed}\n200-300\n")),
            ("nodes/n1/qemu-server/102.conf", holder),
        ]);
        run(&machine, &mut FakePeer::new()).unwrap();
        let used = machine.host.read(&format!("etc/pve/{USED}"));
        assert_eq!(used, format!("100-102\n200-300\nfuture {seed}\n"));
        let wanted = conf.replace(&format!(",rtime=2,{UID}"), "");
        assert_eq!(read(&machine, "lxc/101.conf"), wanted);
        machine.assert_said("guest 101 had the same uid as guest 102");
    }
}

#[test]
fn only_second_guest_loses_its_uid() {
    let snapshot = format!("\n[old]\nmeta: {UID}\n");
    let conf = format!("cores: 1\nmeta: {UID}\n{snapshot}");
    let files = ["qemu-server/100.conf", "lxc/101.conf"];
    let wanted = [conf.clone(), format!("cores: 1\n{snapshot}")];
    // The second time, an interrupted join has imported them already.
    for is_repeated in [false, true] {
        let (mut machine, mut peer) = (machine(&[]), FakePeer::new());
        for file in files {
            machine
                .host
                .write(&format!("etc/pve/nodes/n2/{file}"), &conf);
        }
        if is_repeated {
            machine.cluster.files = vec![
                (".vmlist", machine.host.read("etc/pve/.vmlist")),
                ("nodes/n2/qemu-server/100.conf", wanted[0].clone()),
                ("nodes/n2/lxc/101.conf", wanted[1].clone()),
                // Guests that exist are never rejected.
                (
                    "datacenter.cfg",
                    "next-id: lower=500,enforce=1\n".to_owned(),
                ),
            ];
            peer.taken = Some(BTreeMap::from([(101, holder("n2", "lxc", &wanted[1]))]));
        }
        run(&machine, &mut peer).unwrap();
        assert_eq!(files.map(|file| read(&machine, file)), wanted);
    }
}

#[test]
fn import_obeys_enforce() {
    for (options, refusal) in [
        ("lower=500,unique=1", None),
        ("enforce=1", None),
        ("lower=101,enforce=1", Some("guest ID 100 is below")),
        ("upper=101,enforce=1", Some("guest ID 101 is not below")),
        ("unique=1,enforce=1", Some("guest ID 101 was used before")),
    ] {
        let (mut machine, mut peer) = (machine(&[]), FakePeer::new());
        machine.cluster.files.extend([
            ("datacenter.cfg", format!("next-id: {options}\n")),
            (USED, "101\n".to_owned()),
        ]);
        let Some(words) = refusal else {
            run(&machine, &mut peer).unwrap();
            continue;
        };
        let failure = rolled_back(&machine, &mut peer, &mut with_guests(&machine));
        failure.assert_contains_all(&[words, "turn 'enforce' off"]);
    }
}

#[test]
fn own_list_of_used_vmids_needs_no_consent() {
    let machine = machine(&[]);
    machine.host.remove("etc/pve/storage.cfg");
    machine.host.write(&format!("etc/pve/{USED}"), "100-101\n");
    let mut plan = with_guests(&machine);
    plan.replaces_files = false;
    join(
        &machine.host,
        &mut plan,
        &mut FakePeer::new(),
        &machine,
        false,
    )
    .unwrap();
}
