//! Files that name a guest which is a conflict.

use super::{
    once::{GUEST, away},
    *,
};
use crate::merge::companions::guests_of;

#[test]
fn what_names_a_vmid_waits_with_its_guest() {
    // The cluster takes the VMID before the node returns, or while its changes wait.
    for is_late in [false, true] {
        let mut w = away();
        w.offline()
            .put("firewall/101.fw", "own")
            .put("firewall/102.fw", "own")
            .put("jobs.cfg", "vmid 1010\nserver 10.0.0.101\n")
            .put("user.cfg", "user:root\nacl:1:/vms/101:bob\n");
        if is_late {
            w.add(Scope::All, true);
        }
        w.online().put("nodes/n1/lxc/101.conf", "theirs");
        if !is_late {
            w.add(Scope::All, true);
        }
        w.finish();
        let mut waiting = w.records();
        waiting.retain(|record| guests_of(record) == [101].into());
        waiting.sort_by_key(|record| record.path.clone());
        let paths: Vec<_> = waiting.iter().map(|record| &record.path).collect();
        assert_eq!(paths, ["firewall/101.fw", "user.cfg"]);
        assert_eq!((w.records().len(), w.text("firewall/101.fw")), (3, None));
        assert!(w.text("firewall/102.fw").is_some() && w.text("jobs.cfg").is_some());
    }
}

#[test]
fn deletion_that_names_a_vmid_waits_with_its_guest() {
    let mut base = Tree::new();
    Editor(&mut base, 1)
        .put(GUEST, "old")
        .put("firewall/101.fw", "old")
        .put("firewall/102.fw", "old")
        .put("ha/resources.cfg", "vm: 102\n")
        .put("replication.cfg", "local: 101-0\n");
    let mut w = World::new(base);
    w.offline()
        .put(GUEST, "own")
        .rm("firewall/101.fw")
        .rm("firewall/102.fw")
        .rm("ha")
        .rm("replication.cfg");
    // As for local mode, the changes are found before the cluster's tree is known.
    w.add(Scope::All, true);
    w.online().put(GUEST, "theirs");
    w.finish();
    let write = format!("write {GUEST} own");
    assert_eq!(
        w.conflicts(),
        ["delete firewall/101.fw", "delete replication.cfg", &write]
    );
    assert!(w.text("firewall/102.fw").is_none() && w.cluster.find(b"ha").is_none());
}
