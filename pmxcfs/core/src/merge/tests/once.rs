//! Copies of one node that return more than once.

use super::*;
use crate::{
    merge::{Caution, paths::RECEIPTS},
    numbers::SessionId,
};

pub(super) const GUEST: &str = "nodes/n3/qemu-server/101.conf";

/// A node that has added a guest and a token, and changed a file, in one session.
pub(super) fn away() -> World {
    let mut base = Tree::new();
    Editor(&mut base, 1)
        .put("a", "old")
        .put("user.cfg", "user:root\n")
        .mkdir("priv");
    let mut w = World::new(base);
    w.session = Some(7);
    w.offline()
        .put(GUEST, "own")
        .put("priv/token.cfg", "own")
        .put("a", "own");
    w
}

/// The administrator undoes whatever the cluster has of those changes.
fn undo(w: &mut World) {
    for path in [GUEST, "priv/token.cfg"] {
        w.online().attempt(&Op::Delete { path: bytes(path) });
    }
    w.online().put("a", "old");
}

fn shown(w: &World) -> [Option<String>; 3] {
    [GUEST, "priv/token.cfg", "a"].map(|path| w.text(path))
}

/// A copy of the node meets the cluster as it is in `later`.
fn bring_back(mut image: World, later: &World) -> World {
    (image.cluster, image.copy) = (later.cluster.clone(), later.copy + 1);
    image.queue = MergeQueue::load(image.rows.clone());
    if image.rows.is_empty() {
        image.add(Scope::All, true);
    }
    image.finish();
    assert!(image.rows.is_empty());
    image
}

#[test]
fn image_from_before_merge_brings_nothing() {
    for node in [OWN, 2] {
        let mut w = away();
        let image = World { node, ..w.clone() };
        // The image has a file that the merge never sees.
        w.offline().rm("priv/token.cfg");
        w.merge(Scope::All, true);
        undo(&mut w);
        let w = bring_back(image, &w);
        assert_eq!(shown(&w), [None, None, Some("old".into())]);
        assert_eq!(w.conflicts(), [""; 0]);
    }
}

#[test]
fn member_waits_for_its_turn_after_a_restart_and_reports_nothing() {
    let mut first = away();
    let mut second = World {
        node: 2,
        ..first.clone()
    };
    second.add(Scope::All, true);
    second.queue.wait_for(1, &second.cluster);
    let rows = second.queue.take_unsaved();
    second.save(rows);
    second.restart_after(0);
    assert_eq!(second.next(), Step::Idle);
    first.merge(Scope::All, true);
    second.cluster = first.cluster.clone();
    second.finish();
    assert!(second.queue.is_empty() && second.log.is_empty());
    assert_eq!(second.cluster, first.cluster);
}

#[test]
fn image_from_any_step_repeats_nothing_after_any_later_step() {
    let mut image = away();
    image.add(Scope::All, true);
    let mut pairs = 0;
    while !image.rows.is_empty() {
        let mut w = image.clone();
        loop {
            let mut undone = w.clone();
            undo(&mut undone);
            let back = shown(&bring_back(image.clone(), &undone));
            for (had, back) in shown(&w).iter().zip(back) {
                let own = Some("own");
                assert!(
                    had.as_deref() != own || back.as_deref() != own,
                    "pair {pairs}"
                );
            }
            pairs += 1;
            let step = w.next();
            if !w.run(step) {
                break;
            }
        }
        image.run_steps(1);
    }
    assert!(pairs > 100, "{pairs}");
}

#[test]
fn member_that_went_on_brings_only_the_rest() {
    let mut first = away();
    let mut second = World {
        node: 2,
        ..first.clone()
    };
    second
        .offline()
        .put("new", "own")
        .put("priv/token.cfg", "own, and more")
        .rm(GUEST);
    first.merge(Scope::All, true);
    first.online().rm("priv/token.cfg").put("a", "old");
    let w = bring_back(second, &first);
    assert_eq!(w.text("new").as_deref(), Some("own"));
    assert_eq!(shown(&w), [Some("own".into()), None, Some("old".into())]);
    assert_eq!(
        w.conflicts(),
        [
            &format!("delete {GUEST}"),
            "write priv/token.cfg own, and more"
        ]
    );
}

#[test]
fn receipts_follow_changes_that_are_merged_twice_over() {
    let mut w = away();
    let image = w.clone();
    w.merge(Scope::All, true);
    // That was a partition with forced quorum, which returns to the cluster in turn.
    w.own = std::mem::replace(&mut w.cluster, w.base.clone());
    w.session = Some(8);
    w.merge(Scope::All, true);
    undo(&mut w);
    let w = bring_back(image, &w);
    assert_eq!(
        (shown(&w), w.conflicts()),
        ([None, None, Some("old".into())], vec![])
    );
}

#[test]
fn receipts_follow_changes_at_every_step_of_a_second_merge() {
    let mut w = away();
    let image = w.clone();
    w.merge(Scope::All, true);
    w.own = std::mem::replace(&mut w.cluster, w.base.clone());
    w.session = Some(8);
    w.add(Scope::All, true);
    let mut checked = 0;
    while !w.rows.is_empty() {
        w.run_steps(1);
        if w.text("priv/token.cfg").is_some() {
            let mut undone = w.clone();
            undo(&mut undone);
            assert_eq!(
                bring_back(image.clone(), &undone).text("priv/token.cfg"),
                None
            );
            checked += 1;
        }
    }
    assert!(checked > 3, "{checked}");
}

#[test]
fn beyond_the_receipts_changes_are_conflicts() {
    let mut w = away();
    let image = w.clone();
    w.merge(Scope::All, true);
    undo(&mut w);
    for session in 100..110 {
        (w.base, w.own, w.session) = (w.cluster.clone(), w.cluster.clone(), Some(session));
        for file in 0..900 {
            w.offline().put(format!("many/{file}"), session.to_string());
        }
        w.merge(Scope::All, true);
    }
    assert!(w.cluster.file(RECEIPTS).unwrap().len() < 65 << 10);
    let w = bring_back(image, &w);
    assert_eq!(shown(&w), [None, None, Some("old".into())]);
    assert_eq!(w.conflicts().len(), 3);
}

#[test]
fn merge_goes_on_if_receipt_cannot_be_written() {
    let mut w = away();
    w.online().mkdir("priv/.merged");
    w.merge(Scope::All, true);
    assert_eq!(w.text(GUEST).as_deref(), Some("own"));
    assert!(
        w.log[0].starts_with("cannot record this merge"),
        "{:?}",
        w.log
    );
}

/// The node has listed a conflict under forced quorum, and its first return was cut short.
#[test]
fn empty_file_of_a_conflict_is_filled() {
    let mut w = away();
    let path = format!("{CONFLICTS}/0123456789abcdef.data");
    w.offline().put(&path, "kept");
    w.online()
        .mkdir(CONFLICTS)
        .run(&Op::Create { path: bytes(&path) });
    w.merge(Scope::All, true);
    assert_eq!(w.text(&path).as_deref(), Some("kept"));
}

/// An old copy of the node is given quorum, and merges into its own tree before it returns.
#[test]
fn change_that_was_merged_into_both_trees_is_a_conflict() {
    let (mut w, mut alone) = (away(), away());
    w.merge(Scope::All, true);
    undo(&mut w);
    alone.merge(Scope::All, true);
    let mut image = World::new(w.base.clone());
    (image.own, image.session) = (alone.cluster, Some(8));
    let w = bring_back(image, &w);
    assert_eq!(shown(&w), [None, None, Some("old".into())]);
    assert_eq!(w.conflicts().len(), 3);
}

/// The node gives up the tree into which it has merged, for one that is as it was at the fork.
pub(super) fn give_up_cluster(w: &mut World, cluster: Tree) {
    w.own = std::mem::replace(&mut w.cluster, cluster);
    w.session = Some(8);
    w.add(Scope::All, true);
}

/// Two nodes with the same changes. The first has merged them, its guest was deleted, and the second still waits.
fn merged_and_undone() -> (World, World) {
    let mut first = away();
    let mut w = World {
        node: 2,
        ..first.clone()
    };
    w.add(Scope::All, true);
    first.merge(Scope::All, true);
    first.online().rm(GUEST);
    (first, w)
}

#[test]
fn waiting_change_that_was_merged_and_undone_in_a_tree_that_is_given_up_is_a_conflict() {
    let (first, mut w) = merged_and_undone();
    w.cluster = first.cluster;
    give_up_cluster(&mut w, first.base);
    w.finish();
    assert_eq!(shown(&w), [None, Some("own".into()), Some("own".into())]);
    assert_eq!(w.conflicts(), [format!("write {GUEST} own")]);
}

#[test]
fn waiting_change_that_a_tree_has_had_all_along_and_undone_is_a_conflict() {
    let mut w = away();
    w.add(Scope::All, true);
    (w.cluster, w.earlier) = (
        w.own.clone(),
        vec![Stretch::new(SessionId(7), w.own.version())],
    );
    w.online().rm(GUEST);
    let base = w.base.clone();
    give_up_cluster(&mut w, base);
    w.finish();
    assert!(w.text(GUEST).is_none() && w.conflicts() == [format!("write {GUEST} own")]);
}

#[test]
fn file_that_is_created_again_is_not_taken_for_a_waiting_change() {
    let (first, mut w) = merged_and_undone();
    (w.base, w.cluster) = (first.cluster.clone(), first.cluster.clone());
    w.online().put(GUEST, "own");
    give_up_cluster(&mut w, first.cluster);
    w.finish();
    assert_eq!(w.conflicts(), [format!("write {GUEST} own")]);
}

#[test]
fn attempt_that_was_undone_in_a_tree_that_is_given_up_is_not_repeated() {
    let mut w = away();
    w.add(Scope::All, true);
    while w.text("a").as_deref() != Some("own") {
        w.run_steps(1);
    }
    w.restart_after(0);
    w.online().put("a", "old");
    let base = w.base.clone();
    give_up_cluster(&mut w, base);
    w.finish();
    assert_eq!(w.text("a").as_deref(), Some("old"));
}

#[test]
fn waiting_change_takes_the_earlier_fork_of_the_next_tree() {
    let (mut w, early) = (away(), away().base);
    for _ in 0..50 {
        Editor(&mut w.base, 1).put("other", "");
    }
    (w.own, w.cluster) = (w.base.clone(), w.base.clone());
    w.offline().put("a", "own");
    w.add(Scope::All, true);
    let fork = early.version();
    assert!(!w.queue.on_top_of(fork).is_empty());
    w.base = early.clone();
    give_up_cluster(&mut w, early);
    assert!(w.queue.on_top_of(fork).is_empty());
}

#[test]
fn receipt_is_not_closed_while_its_changes_wait_again() {
    let mut w = away();
    let image = w.clone();
    w.add(Scope::All, true);
    // Until only the rows of the batch are left.
    while w.rows.len() > 2 {
        w.run_steps(1);
    }
    give_up_cluster(&mut w, image.base.clone());
    while !w.queue.is_empty() {
        let back = bring_back(image.clone(), &w);
        let is_listed = back.conflicts().iter().any(|it| it.contains(GUEST));
        assert!(is_listed || back.text(GUEST).as_deref() == Some("own"));
        w.run_steps(1);
    }
}

#[test]
fn undone_change_that_another_node_merges_elsewhere_is_a_conflict() {
    for has_finished in [false, true] {
        let mut first = away();
        let mut w = World {
            node: 2,
            ..first.clone()
        };
        first.merge(Scope::All, true);
        w.offline().rm(GUEST);
        w.online().put("other", "side");
        w.add(Scope::All, true);
        if has_finished {
            w.finish();
            give_up_cluster(&mut w, first.cluster);
        } else {
            w.cluster = first.cluster;
        }
        w.finish();
        assert_eq!(w.conflicts(), [format!("delete {GUEST}")], "{has_finished}");
    }
}

#[test]
fn undone_change_that_another_node_merges_at_the_same_time_is_a_conflict() {
    let mut first = away();
    let mut second = World {
        node: 2,
        ..first.clone()
    };
    second.offline().rm(GUEST).put("new", "own");
    second.add(Scope::All, true);
    first.add(Scope::All, true);
    let mut late = first.clone();
    let mut early = second.clone();

    first.finish();
    second.cluster = first.cluster;
    second.finish();
    assert_eq!(second.conflicts(), [format!("delete {GUEST}")]);

    early.finish();
    late.cluster = early.cluster;
    late.finish();
    assert_eq!((late.text(GUEST), late.conflicts()), (None, vec![]));
}

#[test]
fn rest_of_a_merge_follows_what_it_has_made_in_a_tree_that_is_given_up() {
    let mut w = away();
    let mut local = World::new(w.own.clone());
    local.session = Some(9);
    local.offline().rm(GUEST);
    local.add(Scope::All, true);
    (w.queue, w.rows) = (local.queue, local.rows);
    while w.cluster.version() <= w.own.version() {
        w.online().put("user.cfg", "other");
    }
    w.add(Scope::All, true);
    w.base = w.cluster.clone();
    while !w.queue.is_empty() {
        let mut back = w.clone();
        give_up_cluster(&mut back, w.base.clone());
        back.finish();
        let is_listed = back.conflicts().iter().any(|it| it.contains(GUEST));
        assert!(is_listed || back.text(GUEST).is_none());
        w.run_steps(1);
    }
}

/// One submission reaches only this node, as it drops out of the ring. It finishes the merge under forced quorum.
#[test]
fn merge_that_a_dropout_has_finished_alone_is_not_lost() {
    finish_merge_alone(true);
}

/// The same if the others have missed it, while this node has proven it.
#[test]
fn merge_that_the_others_have_missed_as_they_dropped_out_is_not_lost() {
    finish_merge_alone(false);
}

fn finish_merge_alone(is_dropout: bool) {
    let mut w = away();
    w.online().put("a", "theirs");
    w.add(Scope::All, true);
    while !w.queue.is_empty() {
        let mut cluster = w.cluster.clone();
        w.run_steps(1);
        let unproven = (cluster.version(), w.cluster.version());
        while cluster.version() < unproven.1 {
            Editor(&mut cluster, 1).put("user.cfg", "other");
        }
        let mut alone = w.clone();
        alone.finish();
        let mut back = World::new(w.cluster.clone());
        (back.own, back.cluster, back.session) = (alone.cluster, cluster, Some(8));
        if is_dropout {
            back.doubt.unproven = Some(unproven);
        }
        back.merge(Scope::All, true);
        for path in [GUEST, "priv/token.cfg", "a"] {
            let is_listed = back.conflicts().contains(&format!("write {path} own"));
            let is_applied = back.text(path).as_deref() == Some("own");
            assert!(is_listed || is_applied, "{path} after {unproven:?}");
        }
    }
}

#[test]
fn file_of_a_conflict_that_a_dropout_has_filled_alone_is_not_lost() {
    let part = format!("{CONFLICTS}/0123456789abcdef{DATA_SUFFIX}");
    let mut cluster = Tree::new();
    Editor(&mut cluster, 1).mkdir(CONFLICTS);
    let mut base = cluster.clone();
    Editor(&mut base, OWN).run(&Op::Create { path: bytes(&part) });
    let mut w = World::new(base);
    w.doubt.unproven = Some((cluster.version(), w.base.version()));
    w.cluster = cluster;
    w.online().mkdir("other");
    w.offline().put(&part, "kept");
    w.merge(Scope::All, true);
    assert_eq!(w.text(&part).as_deref(), Some("kept"));
}

/// Whether a file that a node has deleted is in the cluster, and no conflict says so.
pub(super) fn is_silently_back(w: &World, path: &str) -> bool {
    w.text(path).is_some() && !w.records().iter().any(|record| record.path == path)
}

#[test]
fn submission_that_is_under_way_during_another_whole_merge_undoes_nothing() {
    let mut first = away();
    let mut second = World {
        node: 2,
        ..first.clone()
    };
    second.offline().rm(GUEST).put("a", "old");
    first.add(Scope::All, true);
    while !first.rows.is_empty() {
        let mut slow = first.clone();
        let step = slow.next();
        slow.cluster = bring_back(second.clone(), &slow).cluster;
        slow.run(step);
        slow.finish();
        assert!(!is_silently_back(&slow, GUEST));
        let is_listed = slow.conflicts().contains(&"write a old".to_owned());
        assert!(is_listed || slow.text("a").as_deref() == Some("old"));
        first.run_steps(1);
    }
}

#[test]
fn created_file_is_filled_although_another_merge_of_it_ends_first() {
    const STATUS: &str = "nodes/n3/lrm_status";
    let mut first = away();
    first.offline().put(STATUS, "own");
    let second = World {
        node: 2,
        ..first.clone()
    };
    first.add(Scope::All, true);
    while !first.rows.is_empty() {
        for restarts in [false, true] {
            let mut slow = first.clone();
            slow.cluster = bring_back(second.clone(), &slow).cluster;
            if restarts {
                slow.restart_after(0);
            }
            slow.finish();
            for path in [GUEST, STATUS] {
                assert_ne!(slow.text(path).as_deref(), Some(""), "{path}");
            }
        }
        first.run_steps(1);
    }
}

#[test]
fn undone_change_is_listed_after_a_restart_and_among_any_number_of_files() {
    for files in [0, 2100] {
        let mut first = away();
        for file in 0..files {
            first.offline().put(format!("many/{file}"), "own");
        }
        let mut second = World {
            node: 2,
            ..first.clone()
        };
        second.offline().rm(GUEST);
        second.add(Scope::All, true);
        first.merge(Scope::All, true);
        Editor(&mut first.cluster, OWN).put("later", "own");
        let w = bring_back(second, &first);
        assert_eq!(w.conflicts(), [format!("delete {GUEST}")], "{files}");
    }
}

#[test]
fn file_that_is_deleted_before_it_is_filled_is_not_created_again() {
    let mut w = away();
    w.add(Scope::All, true);
    while w.text(GUEST).is_none() {
        w.run_steps(1);
    }
    w.online().rm(GUEST);
    w.finish();
    assert_eq!(w.text(GUEST), None);
    assert_eq!(w.conflicts(), [format!("write {GUEST} own")]);
}

/// One step reaches a node that then goes on alone, and is repeated in the cluster.
#[test]
fn step_that_reaches_both_sides_of_a_split_is_applied_once() {
    let mut w = away();
    w.add(Scope::All, true);
    while !w.rows.is_empty() {
        let mut alone = World::new(w.cluster.clone());
        w.run_steps(1);
        (alone.own, alone.session, alone.node) = (w.cluster.clone(), Some(8), 2);
        let mut cluster = w.clone();
        cluster.finish();
        undo(&mut cluster);
        assert_eq!(bring_back(alone, &cluster).text(GUEST), None);
    }
}

/// Two nodes have made the changes. The tree of one becomes the cluster's; the other merges into a third.
#[test]
fn tree_that_has_had_the_changes_all_along_meets_one_that_has_merged_them() {
    for is_deleted_in_cluster in [false, true] {
        let mut w = away();
        let (mut cluster, end) = (w.own.clone(), w.own.version());
        w.merge(Scope::All, true);
        let tree = if is_deleted_in_cluster {
            &mut cluster
        } else {
            &mut w.cluster
        };
        Editor(tree, 1).rm(GUEST);
        w.past = vec![Stretch::new(SessionId(7), end)];
        give_up_cluster(&mut w, cluster);
        w.finish();
        assert!(!is_silently_back(&w, GUEST), "{is_deleted_in_cluster}");
        assert_eq!(w.records().len(), 1);
    }
}

#[test]
fn guest_that_one_member_replaces_and_another_destroys_is_a_conflict() {
    let [mut editor, mut destroyer] = [OWN, 2].map(|node| {
        let mut w = World { node, ..away() };
        let end = w.own.version();
        w.earlier = vec![Stretch::new(SessionId(7), end)];
        w.session = Some(u64::from(node));
        w
    });
    editor.offline().put("tmp", "edited").mv("tmp", GUEST);
    destroyer.offline().rm(GUEST);
    for (mut first, second) in [(editor.clone(), destroyer.clone()), (destroyer, editor)] {
        first.merge(Scope::All, true);
        let records = bring_back(second, &first).records();
        assert!(
            matches!(&records[..], [only] if only.path == GUEST),
            "{records:?}"
        );
    }
}

#[test]
fn file_that_was_restored_after_another_member_left_is_not_lost() {
    let mut first = away();
    first.offline().rm("a");
    let mut second = World {
        node: 2,
        ..first.clone()
    };
    second.offline().put("a", "old");
    first.merge(Scope::All, true);
    assert_eq!(bring_back(second, &first).conflicts(), ["write a old"]);
}

#[test]
fn node_that_leaves_during_a_merge_has_not_undone_its_later_steps() {
    let mut w = away();
    for file in 0..300 {
        w.offline().put(format!("many/{file}"), "own");
    }
    w.add(Scope::All, true);
    while w.text("many/0").is_none() {
        w.run_steps(1);
    }
    let mut left = World::new(w.cluster.clone());
    (left.session, left.node) = (Some(8), 2);
    left.offline().put("new", "own");
    w.finish();
    let w = bring_back(left, &w);
    assert_eq!((w.text("new"), w.conflicts()), (Some("own".into()), vec![]));
}

#[test]
fn conflict_that_the_cluster_may_have_had_is_not_dropped() {
    let mut w = away();
    let part = format!("{CONFLICTS}/0123456789abcdef{DATA_SUFFIX}");
    w.offline().put(&part, "kept");
    w.caution = Some(Caution {
        until: None,
        new_after: None,
        reason: "unknown",
    });
    w.merge(Scope::All, true);
    assert_eq!((w.text(&part), w.text(GUEST)), (Some("kept".into()), None));
}

/// The node gives up its tree for an unrelated one, and that for the tree of a member which it had left.
#[test]
fn deletion_of_a_file_that_the_first_leader_lacks_reaches_the_next() {
    let member = away();
    let shared = Stretch::new(SessionId(7), member.own.version());
    let mut w = World::new(member.own.clone());
    (w.cluster, w.doubt.shared) = (member.base.clone(), Some(member.base.version()));
    (w.session, w.before) = (Some(9), vec![shared]);
    w.offline().rm(GUEST);
    w.merge(Scope::All, true);
    (w.base, w.before, w.past) = (member.base, Vec::new(), vec![shared]);
    give_up_cluster(&mut w, member.own);
    w.finish();
    assert!(!is_silently_back(&w, GUEST));
}

/// A file is created offline and deleted in local mode. Two merges of that are cut short, each by another tree.
#[test]
fn changes_of_one_path_keep_their_order_through_any_number_of_trees() {
    for (first, second) in (0..10).flat_map(|first| (0..10).map(move |second| (first, second))) {
        let mut w = away();
        let (fork, mut cluster) = (w.base.clone(), w.base.clone());
        Editor(&mut cluster, 1).put("other", "side");
        w.offline().put("first", "own").rm("a");
        (w.base, w.cluster) = (w.own.clone(), w.own.clone());
        w.session = Some(6);
        w.offline().rm("priv/token.cfg");
        w.add(Scope::All, true);
        w.run_steps(first);

        w.base = fork;
        give_up_cluster(&mut w, cluster.clone());
        w.run_steps(second);

        w.base = cluster.clone();
        w.own = std::mem::replace(&mut w.cluster, cluster);
        w.session = Some(9);
        w.add(Scope::All, true);
        w.finish();
        assert!(!is_silently_back(&w, "priv/token.cfg"), "{first}, {second}");
    }
}
