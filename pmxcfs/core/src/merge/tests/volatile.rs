//! Status files, locks and temporary files, and guests that were taken over and destroyed.

use super::super::held;
use super::table::world;
use super::*;

const STATUS: &str = "nodes/n1/lrm_status";
const LOCK: &str = "priv/lock/job";

fn holder(w: &World, path: &str) -> Option<u32> {
    Some(w.cluster.find(path.as_bytes())?.writer)
}

fn merge(w: &mut World) {
    w.session = Some(1);
    w.merge(Scope::All, true);
    assert_eq!(w.conflicts(), [""; 0]);
}

#[test]
fn status_that_only_the_node_has_changed_is_merged() {
    let mut w = world();
    w.offline()
        .put(STATUS, "own")
        .put("ha/manager_status", "new");
    merge(&mut w);
    assert_eq!(w.text(STATUS).unwrap(), "own");
    assert_eq!(w.text("ha/manager_status").unwrap(), "new");
}

#[test]
fn status_that_both_have_changed_is_that_of_the_side_that_was_serving() {
    for (has_newer_status, text) in [(false, "theirs"), (true, "own")] {
        let mut w = world();
        w.returning_node.has_newer_status = has_newer_status;
        w.offline().put(STATUS, "own");
        w.online().put(STATUS, "theirs");
        merge(&mut w);
        assert_eq!(w.text(STATUS).unwrap(), text);
    }
}

#[test]
fn status_gives_way_to_one_that_is_written_during_the_merge() {
    let mut w = world();
    w.offline().put(STATUS, "own");
    w.add(Scope::All, true);
    w.online().put(STATUS, "later");
    w.finish();
    assert_eq!(
        (w.text(STATUS).unwrap(), w.conflicts()),
        ("later".into(), vec![])
    );
}

#[test]
fn lock_and_temporary_file_are_merged_unless_the_host_has_booted_since() {
    for has_booted in [false, true] {
        let mut w = world();
        w.offline().mkdir(LOCK).put("a.tmp.77", "half");
        if has_booted {
            w.returning_node.abandoned = held(&w.own);
        }
        merge(&mut w);
        let holders = [LOCK, "a.tmp.77"].map(|path| holder(&w, path));
        assert_eq!(holders, [(!has_booted).then_some(OWN); 2]);
    }
}

#[test]
fn lock_of_another_node_is_left_to_it_if_it_is_there() {
    for (node, merged) in [(2, None), (4, Some(OWN))] {
        let mut w = world();
        Editor(&mut w.own, node).mkdir(LOCK);
        merge(&mut w);
        assert_eq!(holder(&w, LOCK), merged);
    }
}

#[test]
fn node_brings_its_lock_and_temporary_file_after_another_has_merged_the_rest() {
    let mut w = world();
    Editor(&mut w.own, OWN)
        .mkdir(LOCK)
        .put("a.tmp.77", "half")
        .put("new", "own");
    let mut first = w.clone();
    (first.node, first.returning_node.id) = (2, 2);
    merge(&mut first);
    assert_eq!(
        [LOCK, "a.tmp.77", "new"].map(|it| holder(&first, it)),
        [None, None, Some(2)]
    );
    w.session = first.session;
    w.add(Scope::All, true);
    w.cluster = first.cluster;
    w.finish();
    assert_eq!([LOCK, "a.tmp.77"].map(|it| holder(&w, it)), [Some(OWN); 2]);
}

#[test]
fn lock_is_taken_from_another_node_only_if_it_has_expired_there_too() {
    const HELD: &str = "priv/lock/held";
    for (is_refreshed, node) in [(false, OWN), (true, 1)] {
        let mut w = world();
        w.offline().rm(HELD).mkdir(HELD).mkdir(LOCK);
        w.online().mkdir(LOCK);
        if is_refreshed {
            let (path, mtime) = (bytes(HELD), 8);
            w.online().run(&Op::Mtime { path, mtime });
        }
        merge(&mut w);
        assert_eq!([HELD, LOCK].map(|it| holder(&w, it)), [Some(node), Some(1)]);
    }
}

#[test]
fn node_releases_and_refreshes_only_its_own_locks() {
    let mut base = world().base;
    Editor(&mut base, OWN).mkdir(LOCK).mkdir("priv/lock/kept");
    let mut w = World::new(base);
    w.offline().rm(LOCK).rm("priv/lock/held");
    let (path, mtime) = (bytes("priv/lock/kept"), 8);
    Editor(&mut w.own, OWN).run(&Op::Mtime { path, mtime });
    merge(&mut w);
    assert_eq!(
        [LOCK, "priv/lock/held"].map(|it| holder(&w, it)),
        [None, Some(1)]
    );
    let kept = w.cluster.find(b"priv/lock/kept").unwrap();
    assert!(kept.changed() > w.base.version());
}

#[test]
fn guest_that_was_taken_over_and_destroyed_goes_unless_the_cluster_has_changed_it() {
    const GUEST: &str = "nodes/n1/qemu-server/100.conf";
    for (is_changed, conflicts) in [(false, 0), (true, 1)] {
        let mut w = world();
        w.offline().rm(GUEST);
        w.returning_node.departure.get_or_insert_default().deleted = [(100, true)].into();
        if is_changed {
            w.online().put(GUEST, "changed");
        }
        w.merge(Scope::All, true);
        assert_eq!(
            (w.text(GUEST).is_some(), w.conflicts().len()),
            (is_changed, conflicts)
        );
    }
}
