//! The cluster's ID, the list of used VMIDs, and the `uid`s of guests.

use super::*;
use crate::layout::{CLUSTER_ID, USED_IDS};

const ID: &str = "qmu7vwq2pixxzuhlqjh4\n";
const OTHER_ID: &str = "wbpe6zwmorkg4g5th4gh\n";
const TAKEOVER: Scope = Scope::Takeover { parted: None };

/// Two sides that have had these files in common.
fn world(files: &[(&str, &str)]) -> World {
    let mut base = Tree::new();
    for (path, text) in [("common", "")].iter().chain(files) {
        Editor(&mut base, 1).put(path, text);
    }
    World {
        session: Some(7),
        ..World::new(base)
    }
}

/// What the cluster has at a path after a merge, which must list no conflict.
fn merged(mut w: World, scope: Scope, path: &str) -> Option<String> {
    w.merge(scope, true);
    assert_eq!(w.conflicts(), [""; 0]);
    w.text(path)
}

#[test]
fn id_of_the_cluster_stays() {
    let edits: [fn(&mut Editor<'_>); 3] = [
        |it| _ = it.rm(CLUSTER_ID),
        |it| _ = it.rm(CLUSTER_ID).put(CLUSTER_ID, OTHER_ID),
        |it| _ = it.rm(CLUSTER_ID).mkdir(CLUSTER_ID),
    ];
    for edit in edits {
        let mut w = world(&[(CLUSTER_ID, ID)]);
        edit(&mut w.offline());
        assert_eq!(merged(w, Scope::All, CLUSTER_ID).unwrap(), ID);
    }
    // Here the roles are swapped: the tree that leads is that of a legacy member which was away.
    for edit in &edits[..2] {
        let mut w = world(&[(CLUSTER_ID, ID)]);
        edit(&mut w.online());
        assert_eq!(merged(w, TAKEOVER, CLUSTER_ID).unwrap(), ID);
    }
}

#[test]
fn missing_id_is_brought_unless_made_alone() {
    for (writer, wanted) in [(2, Some(ID)), (0, None)] {
        let mut w = world(&[]);
        Editor(&mut w.own, writer).put(CLUSTER_ID, ID);
        assert_eq!(merged(w, Scope::All, CLUSTER_ID).as_deref(), wanted);
    }
}

#[test]
fn used_vmids_of_both_sides_are_joined() {
    for base in [&[(USED_IDS, "100\n")][..], &[]] {
        // The cluster's list grows while the change waits, at each of its steps.
        for steps in 0..12 {
            let mut w = world(base);
            w.offline().put(USED_IDS, "100-101\n");
            w.add(Scope::All, true);
            w.restart_after(steps);
            let list = w.text(USED_IDS).unwrap_or_default();
            w.online().put(USED_IDS, format!("{list}200\n"));
            w.finish();
            assert_eq!(w.text(USED_IDS).unwrap(), "100-101\n200\n", "{steps}");
            assert_eq!(w.conflicts(), [""; 0], "{steps}");
        }
    }
    let mut w = world(&[(USED_IDS, "100\n")]);
    w.offline().put(USED_IDS, "100\n300\n");
    w.online().put(USED_IDS, "100\n200\n");
    for scope in [Scope::All, TAKEOVER] {
        let list = merged(w.clone(), scope, USED_IDS);
        assert_eq!(list.unwrap(), "100\n200\n300\n");
    }
}

#[test]
fn used_vmids_are_never_taken_away() {
    let mut w = world(&[(USED_IDS, "100-105\n")]);
    w.offline().put(USED_IDS, "100\n");
    let shortened = merged(w.clone(), Scope::All, USED_IDS);
    w.offline().rm(USED_IDS);
    let deleted = merged(w, Scope::All, USED_IDS);
    assert_eq!([shortened.unwrap(), deleted.unwrap()], ["100-105\n"; 2]);
}

#[test]
fn merge_gives_no_uid_to_a_second_guest() {
    let (old, new) = ("nodes/n3/lxc/100.conf", "nodes/n3/lxc/200.conf");
    let text = "cores: 1\nmeta: rtime=5,uid=a\n";
    let mut w = world(&[(old, text)]);
    w.offline().rm(old).put(new, text);
    assert_eq!(merged(w, Scope::All, new).unwrap(), text);

    let mut w = world(&[]);
    w.offline().put(new, text);
    w.online().put("nodes/n1/lxc/100.conf", text);
    assert_eq!(merged(w, Scope::All, new).unwrap(), "cores: 1\n");
}

/// The conflicts if the node changes a file that names guest 101, whose configuration the cluster has replaced.
fn conflicts_of(path: &str, [old, new]: [&str; 2]) -> Vec<String> {
    let guest = "nodes/n1/lxc/101.conf";
    let mut w = world(&[(guest, old)]);
    w.offline().put(path, "vm:101");
    w.online().put("new.tmp.1", new).mv("new.tmp.1", guest);
    w.merge(Scope::All, true);
    w.conflicts()
}

#[test]
fn only_equal_uids_prove_something() {
    let mac = "net0: hwaddr=BC:24:11:00:00:01\n";
    for (old, new, is_listed) in [
        ("meta: uid=a\n", "cores: 2\nmeta: uid=a\n", false),
        ("meta: uid=a\n", "cores: 2\nmeta: uid=b\n", true),
        (
            &format!("meta: uid=a\n{mac}"),
            &format!("meta: uid=b\n{mac}"),
            false,
        ),
    ] {
        let conflicts = conflicts_of("firewall/101.fw", [old, new]);
        assert_eq!(conflicts.len(), usize::from(is_listed), "{new}");
    }
}

#[test]
fn unknown_file_may_name_a_guest() {
    for (path, count) in [
        ("new.cfg", 1),
        ("ha/new.cfg", 1),
        ("storage.cfg", 0),
        ("a/b.cfg", 0),
    ] {
        assert_eq!(conflicts_of(path, ["one", "other"]).len(), count, "{path}");
    }
}
