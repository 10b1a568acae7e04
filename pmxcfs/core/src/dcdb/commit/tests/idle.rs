//! Nodes with old files start first, and write only their status.

use super::*;
use crate::test_support::{apply_all, create, delete, mkdir, new_file, put, stamp};

const GUEST: &str = "nodes/n3/lxc/100.conf";
const STATUS: &str = "nodes/n2/lrm_status";

fn first_changes() -> Vec<Op> {
    let dirs = ["nodes", "nodes/n2", "nodes/n3", "nodes/n3/lxc"].map(mkdir);
    let files = ["old", STATUS, GUEST, "user.cfg"].map(|path| new_file(path, "old"));
    [&dirs[..], files.as_flattened()].concat()
}

fn work() -> [Op; 4] {
    [
        delete(GUEST),
        put("user.cfg", "new"),
        create("new"),
        put("new", "new"),
    ]
}

/// n2 and n3 save a status, and `user.cfg` as it is.
fn idle(c: &mut Cluster) -> &mut Cluster {
    c.form(&[1], &[1]).form(&[2, 3], &[2, 3]).wait(1);
    let same = c.node(2).core.tree().file(b"user.cfg").unwrap();
    c.make(2, [put(STATUS, "idle"), put("user.cfg", same)])
}

#[track_caller]
fn assert_work_applies(c: &mut Cluster) {
    assert_eq!(c.meet([GUEST, "new"]), ([false, true], vec![]));
    let tree = c.node(3).core.tree();
    let texts = ["user.cfg", STATUS].map(|path| tree.file(path.as_bytes()).unwrap());
    assert_eq!(texts, ["new", "idle"]);
}

/// n1 and n2 work while n3 is off. Returns an image of n2 from before that.
fn worked_without_n3() -> (Cluster, (Tree, Standing)) {
    let mut c = Cluster::new(3);
    let image = c.make(1, first_changes()).image(2);
    c.form(&[3], &[3]).form(&[1, 2], &[1, 2]).wait(1);
    c.make(1, work());
    (c, image)
}

#[test]
fn node_that_has_lost_its_database_is_no_witness() {
    let (mut c, _) = worked_without_n3();
    c.wipe(2);
    c.form(&[1], &[1]).form(&[2, 3], &[2, 3]).overrule(3);
    assert!(idles_offline(&mut c));
    c.restart(2, |_, _| {});
    assert!(idles_offline(&mut c));
    assert_work_applies(&mut c);
    assert!(!idles_offline(&mut c), "it has synchronized with all nodes");
}

/// Whether n2 and n3 make offline changes.
fn idles_offline(c: &mut Cluster) -> bool {
    idle(c).node(3).core.summary().is_offline
}

#[test]
fn majority_with_an_old_image_gets_the_work_that_it_has_forgotten() {
    let (mut c, image) = worked_without_n3();
    c.put_back(2, &image);
    assert_work_applies(idle(&mut c));
}

/// n1 has worked alone under the C daemon, and the others have made these changes under it.
fn switched(theirs: &[Op]) -> Cluster {
    switched_after(&work(), theirs)
}

fn switched_after(first: &[Op], theirs: &[Op]) -> Cluster {
    let mut c = Cluster::new(3);
    for id in 1..=3 {
        let mut tree = Tree::new();
        apply_all(&mut tree, stamp(3, 1), &first_changes());
        let own = if id == 1 { first } else { theirs };
        apply_all(&mut tree, stamp(id.min(2), 2), own);
        c.put_back(id, &(tree.clone(), Ledger::load(tree, &[]).1));
    }
    c
}

#[track_caller]
fn assert_work_is_listed(c: &mut Cluster) {
    let (shown, mut listed) = c.meet([GUEST, "new"]);
    listed.sort();
    assert_eq!(shown, [true, false]);
    assert_eq!(listed, ["new", GUEST, "user.cfg"]);
}

/// The others have written one status, and so have the lower version.
#[test]
fn work_under_the_c_daemon_leads_unless_a_majority_is_serving() {
    for is_serving in [true, false] {
        let mut c = switched(&[]);
        idle(&mut c);
        if is_serving {
            assert_work_is_listed(&mut c);
        } else {
            for id in [2, 3] {
                c.restart(id, |_, _| {});
            }
            assert_work_applies(&mut c);
        }
    }
}

#[test]
fn version_of_a_node_that_has_idled_alone_counts_as_it_is() {
    for (saves, check) in [
        (1, assert_work_applies as fn(&mut Cluster)),
        (9, assert_work_is_listed),
    ] {
        let mut c = switched(&[]);
        c.form(&[1], &[1]).form(&[3], &[3]).force(&[2]);
        c.make(2, vec![put(STATUS, "idle"); saves]);
        check(&mut c);
    }
}

/// n1 has only written its status, and came further than n2 and n3, which have created a file.
#[test]
fn higher_version_at_the_switch_deletes_nothing_of_a_majority_that_has_passed_it() {
    for is_serving in [true, false] {
        let mut c = switched_after(&vec![put(STATUS, "alone"); 5], &new_file("theirs", "new"));
        idle(&mut c).make(2, vec![put(STATUS, "idle"); 5]);
        for id in [2, 3].into_iter().filter(|_| !is_serving) {
            c.restart(id, |_, _| {});
        }
        assert_eq!(c.meet(["theirs"]), ([true], vec!["theirs".into()]));
    }
}

#[test]
fn node_that_was_off_during_the_switch_lists_nothing() {
    let mut c = switched_after(&[], &work());
    idle(&mut c).make(2, [delete("old"), create("later")]);
    assert_eq!(
        c.meet([GUEST, "old", "new"]),
        ([false, false, true], vec![])
    );
}

/// C daemons would drop it. Nothing shows that the leader has not made the differences.
#[test]
fn work_with_the_lower_version_under_the_c_daemon_is_listed() {
    assert_work_is_listed(&mut switched(&vec![put(STATUS, "idle"); 9]));
}

#[test]
fn work_of_a_majority_is_not_overwritten() {
    let mut c = switched(&[]);
    idle(&mut c).make(2, [create("theirs")]);
    let (shown, listed) = c.meet(["theirs", GUEST]);
    assert!(shown == [true; 2] && listed.contains(&"new".into()));

    // They have worked under the C daemon too, and n1 had the higher version.
    let mut c = switched(&[put("old", "edited"), create("theirs")]);
    assert_eq!(idle(&mut c).meet(["theirs", GUEST]).0, [true; 2]);
}
