//! Files that name a VMID which the cluster may have given to another guest.

use super::*;

const GUEST: &str = "nodes/n1/qemu-server/101.conf";
const MOVED: &str = "nodes/n2/qemu-server/101.conf";
const UUID: &str = "smbios1: uuid=0b2f3c1e-5a47-4d0e-9c11-7e8f90a1b2c3\n";
const MAC: &str = "net0: virtio=BC:24:11:0A:1B:2C,bridge=vmbr0\n";

/// The node changes the firewall and an ACL of VMID 101, which has this guest at the fork. Returns whether those changes
/// are conflicts after `edit` in the cluster.
fn are_listed(guest: Option<&str>, edit: impl Fn(&mut Editor<'_>)) -> bool {
    let mut base = Tree::new();
    Editor(&mut base, 1)
        .put("user.cfg", "user:root\n")
        .put("nodes/n1/qemu-server/102.conf", "other");
    if let Some(text) = guest {
        Editor(&mut base, 1).put(GUEST, text);
    }
    // In local mode, the changes are found before the cluster's tree is known.
    let [early, late] = [false, true].map(|is_late| {
        let mut w = World::new(base.clone());
        w.session = Some(7);
        w.offline()
            .put("firewall/101.fw", "own")
            .put("firewall/103.fw", "own")
            .put("user.cfg", "user:root\nacl:1:/vms/101:bob:Admin:\n");
        if is_late {
            w.add(Scope::All, true);
        }
        edit(&mut w.online());
        if !is_late {
            w.add(Scope::All, true);
        }
        w.restart_after(0);
        w.finish();
        assert!(w.text("firewall/103.fw").is_some());
        let reasons = Vec::from_iter(w.records().into_iter().map(|record| record.reason));
        let is_listed = w.text("firewall/101.fw").is_none();
        let reason = "the cluster may have another guest under the VMID 101";
        assert_eq!(reasons, [reason].repeat(2 * usize::from(is_listed)));
        is_listed
    });
    assert_eq!(early, late);
    early
}

/// Writes a guest as Proxmox VE does.
fn save(cluster: &mut Editor<'_>, path: &str, text: &str) {
    cluster.put("guest.tmp.1", text).mv("guest.tmp.1", path);
}

#[test]
fn what_names_the_vmid_of_another_guest_is_a_conflict() {
    assert!(are_listed(None, |cluster| save(cluster, GUEST, UUID)));
    let other = UUID.replace("0b2f", "ffff") + &MAC.replace("2C", "FF");
    for path in [GUEST, MOVED, "nodes/n1/lxc/101.conf"] {
        let create_again = |cluster: &mut Editor<'_>| save(cluster.rm(GUEST), path, &other);
        assert!(are_listed(Some(&[UUID, MAC].concat()), create_again));
    }
    assert!(are_listed(Some(UUID), |cluster| {
        cluster.rm(GUEST).mv("nodes/n1/qemu-server/102.conf", GUEST);
    }));
}

#[test]
fn what_names_a_guest_that_was_edited_or_moved_is_merged() {
    for text in [UUID, MAC] {
        let edited = format!("memory: 512\n{text}");
        assert!(!are_listed(Some(text), |cluster| {
            save(cluster.mv(GUEST, MOVED), MOVED, &edited);
        }));
    }
    assert!(!are_listed(Some("plain"), |cluster| save(
        cluster, GUEST, "plain"
    )));
    assert!(!are_listed(Some("plain"), |cluster| {
        cluster.put(GUEST, "edited in place").mv(GUEST, MOVED);
    }));
}

/// No lineage shows the fork, and the trees have parted before the one that is assumed.
#[test]
fn guest_from_before_an_assumed_fork_can_be_another_one() {
    let mut base = Tree::new();
    Editor(&mut base, 1).put(GUEST, UUID).mkdir("firewall");
    let mut w = World::new(base);
    w.session = Some(7);
    w.online().rm(GUEST).put(GUEST, MAC);
    w.offline().put("a", "own").put("b", "own");
    w.base = w.own.clone();
    w.offline().put("firewall/101.fw", "own");
    w.merge(Scope::All, false);
    assert_eq!(w.conflicts(), ["write firewall/101.fw own"]);
}
