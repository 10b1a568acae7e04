//! Rings that break while nodes write, so that one version names different changes.

use super::{lost_databases::repair_with_ledger, offline::conflicts, *};
use crate::test_support::{apply_all, create, delete, new_file, put, stamp};

/// Node 1 misses the acknowledged directory `kept`, and is delivered its own changes when the ring breaks. Then
/// all daemons restart.
fn with_dropout() -> Cluster {
    let mut c = Cluster::new(3);
    c.create(1, "base").create(1, "other").wait(1);
    assert!(c.pause(1).mkdir(3, "kept").wait(4).ends_with("n3 done"));
    c.node(1).paused = None;
    c.pause(2).pause(3).mkdir(1, "a").mkdir(1, "b");
    c.step(&mut Vec::new());
    assert!(c.node(1).core.tree().find(b"b").is_some());
    for id in 1..=3 {
        c.restart(id, |_, _| {});
    }
    c
}

#[test]
fn dropout_with_other_changes_does_not_win_the_election() {
    let mut c = with_dropout();
    c.form(&[1, 2], &[1, 2]).wait(1);
    assert!(c.node(1).shows("kept") && !c.node(1).shows("b"));
}

/// Node 2 loses an entry, and with it the record of what is proven. So the dropout leads.
#[test]
fn committed_change_of_a_repaired_node_is_listed_if_a_dropout_leads() {
    let mut c = with_dropout();
    repair_with_ledger(&mut c, 2, Some("base"));
    c.form(&[3], &[3]).form(&[1, 2], &[1, 2]).wait(2);
    assert!(c.node(2).shows("b"));
    assert_eq!(conflicts(c.node(1).core.tree()), ["kept"]);
}

#[test]
fn offline_changes_of_a_dropout_delete_nothing_that_it_has_missed() {
    for is_local in [true, false] {
        let mut c = with_dropout();
        if is_local {
            c.change_locally(1, &[create("offline")]);
        } else {
            c.force(&[1]).make(1, [create("offline")]);
        }
        assert_eq!(
            c.meet(["kept", "offline"]),
            ([true, true], vec!["kept".into()])
        );
    }
}

/// Nodes 1 and 2 create `one` and `two`. As the ring breaks, each is delivered its own change; with `is_one_whole`,
/// node 1 then gets the other too. Each answers its caller when it is alone.
fn split_while_writing(c: &mut Cluster, is_one_whole: bool) {
    let now = c.now;
    for (id, path) in [(1, "one"), (2, "two")] {
        let sent = c.create(id, path).node(id).step_unheard(now);
        for to in [1, 2]
            .into_iter()
            .filter(|to| *to == id || (*to < id && is_one_whole))
        {
            for message in &sent {
                let message = Input::Message(member(id), message.clone());
                c.node(to).receive(now, message);
            }
        }
    }
    for id in [1, 2] {
        let quorum = QuorumState {
            is_quorate: true,
            is_forced: true,
            ring: vec![id],
        };
        c.node(id).reaches = vec![id];
        c.node(id).core.handle_quorum(now, quorum);
    }
    assert_eq!(c.wait(1).matches("done").count(), 2);
}

/// Clusters in whose session nodes 1 and 2 take part, each with a description of that session.
fn shared_sessions() -> [(Cluster, &'static str); 5] {
    let [two, mut upgraded, five, mut forced, mut changed] = [2, 2, 5, 5, 5].map(|count| {
        let mut c = Cluster::new(count);
        c.create(1, "base").create(1, "other").wait(1);
        c
    });
    for id in 1..=2 {
        upgraded.restart(id, |tree, standing| {
            *standing = Ledger::load(tree.clone(), &[]).1;
        });
        upgraded.form(&[id], &[id]).wait(1);
    }
    upgraded.meet([]);
    for c in [&mut forced, &mut changed] {
        c.form(&[3, 4, 5], &[3, 4, 5]).force(&[1, 2]);
    }
    changed.make(1, [create("forced")]);
    [
        (two, "of two nodes"),
        (upgraded, "first after an upgrade"),
        (five, "of five nodes"),
        (forced, "forced"),
        (changed, "forced, with earlier changes"),
    ]
}

#[test]
fn changes_that_two_nodes_acknowledge_under_one_version_are_both_kept() {
    for (goes_on, meet_first) in [(false, true), (true, true), (false, false), (true, false)] {
        for (mut c, session) in shared_sessions() {
            let others = Vec::from_iter(c.nodes.iter().skip(2).map(|node| node.id));
            c.form(&others, &others);
            split_while_writing(&mut c, false);
            if goes_on {
                c.make(1, [create("a")]).make(2, [create("b")]);
            }
            if meet_first {
                c.force(&[1, 2]);
            } else if !others.is_empty() {
                c.form(&[1, 3, 4, 5], &[1, 3, 4, 5]).wait(2);
            }
            let (shown, conflicts) = c.meet(["one", "two"]);
            assert!(
                shown[0] && (shown[1] || conflicts.contains(&"two".into())),
                "{session}, {goes_on}, {meet_first}: {shown:?} {conflicts:?}"
            );
        }
    }
}

#[test]
fn change_that_a_dropout_has_acknowledged_outlasts_its_repair() {
    for (goes_on, works_later) in [(false, false), (true, false), (false, true), (true, true)] {
        for (mut c, session) in shared_sessions() {
            let others = Vec::from_iter(c.nodes.iter().skip(2).map(|node| node.id));
            c.form(&others, &others);
            split_while_writing(&mut c, false);
            if goes_on {
                c.make(1, [create("a")]).make(2, [create("b")]);
            }
            repair_with_ledger(&mut c, 2, None);
            if works_later {
                c.force(&[2]).make(2, [create("later")]);
            }
            let (shown, conflicts) = c.force(&[1, 2]).meet(["two"]);
            let is_kept = shown[0] || conflicts.contains(&"two".into());
            assert!(
                is_kept,
                "{session}, {goes_on}, {works_later}: {conflicts:?}"
            );
        }
    }
}

#[test]
fn file_that_a_dropout_has_deleted_is_listed_if_the_leader_has_it_under_a_later_version() {
    for (mut c, session) in shared_sessions() {
        let others = Vec::from_iter(c.nodes.iter().skip(2).map(|node| node.id));
        c.form(&others, &others);
        split_while_writing(&mut c, true);
        c.make(1, ["a", "b"].map(create)).make(2, [delete("two")]);
        let (shown, conflicts) = c.force(&[1, 2]).meet(["two"]);
        assert!(!shown[0] || conflicts.contains(&"two".into()), "{session}");
    }
}

#[test]
fn file_that_a_dropout_has_deleted_does_not_return_with_a_repaired_node() {
    for (mut c, session) in shared_sessions() {
        let others = Vec::from_iter(c.nodes.iter().skip(2).map(|node| node.id));
        c.form(&others, &others);
        split_while_writing(&mut c, true);
        repair_with_ledger(c.make(2, [delete("two")]), 1, None);
        let (shown, conflicts) = c.force(&[1, 2]).meet(["two"]);
        assert!(!shown[0] || conflicts.contains(&"two".into()), "{session}");
    }
}

/// Nodes 4 and 5 have stored different changes under one version, and cannot tell whether those were committed.
#[test]
fn receipt_for_an_open_change_does_not_cover_another_of_its_version() {
    let mut c = Cluster::new(5);
    c.create(1, "base").create(1, "other").wait(1);
    for (id, path) in [(4, "four"), (5, "five")] {
        c.restart(id, |tree, _| {
            apply_all(tree, stamp(id, 1), &[create(path)]);
        });
    }
    c.force(&[1]).make(1, [create("forced")]);
    let image = c.image(4);
    c.force(&[1, 4]).force(&[1, 4, 5]);
    let (_, mut conflicts) = c.meet([]);
    conflicts.sort();
    assert_eq!(conflicts, ["five", "four"]);

    // An equal copy is still recognized.
    let tree = c.node(1).core.tree();
    let dir = tree.find(b"priv/conflicts").unwrap().inode;
    let names = tree.children(dir).unwrap().keys();
    let paths = names.map(|name| [b"priv/conflicts/", &name[..]].concat().into());
    let resolved = Vec::from_iter(paths.map(|path| Op::Delete { path }));
    c.make(1, resolved).put_back(4, &image);
    assert_eq!(c.meet(["four"]), ([false], vec![]));
}

/// Both have stored changes that the other has missed. Node 1 shows its own under forced quorum.
#[test]
fn open_change_does_not_overwrite_an_unproven_one_of_the_leader() {
    let mut c = Cluster::new(2);
    c.create(1, "base").create(1, "file").wait(1);
    let [[_, own], [_, theirs]] = ["one", "two"].map(|it| new_file("file", it));
    for (id, ops) in [(1, vec![own]), (2, vec![create("a"), theirs])] {
        c.restart(id, |tree, _| drop(apply_all(tree, stamp(id, 1), &ops)));
    }
    c.force(&[1]).make(1, [create("forced")]);
    assert!(c.meet([]).1.contains(&"file".into()));
    assert_eq!(c.node(2).core.tree().file(b"file"), Some("one".into()));
}

/// Their first session ends during a change, and the second one between two.
#[test]
fn unproven_change_that_two_nodes_share_makes_no_conflicts_of_later_ones() {
    for order in [[1, 2], [2, 1]] {
        let mut c = Cluster::new(5);
        c.create(1, "base").create(1, "other").wait(1);
        c.form(&[3, 4, 5], &[3, 4, 5]).force(&[1, 2]);
        c.make(3, [create("majority")]).make(1, [create("first")]);
        c.pause(2).create(1, "unproven").wait(0);
        c.restart(2, |_, _| {});
        c.force(&[1]).force(&[1, 2]).make(1, [create("shared")]);
        c.form(&[2], &[2]).force(&[1]).make(1, [create("later")]);
        let ids = [order[0], 3, 4, 5];
        c.form(&[order[1]], &[order[1]]).form(&ids, &ids).wait(2);
        assert_eq!(c.meet(["unproven", "later"]), ([true, true], vec![]));
    }
}

/// Node 2 dies after the last change of their session, which node 1 then undoes.
#[test]
fn change_that_all_members_of_a_minority_have_reported_is_not_doubted() {
    let mut c = Cluster::new(5);
    c.create(1, "base").create(1, "other").wait(1);
    c.form(&[3, 4, 5], &[3, 4, 5]).force(&[1, 2]);
    c.make(1, [create("file")]);
    let (now, node) = (c.now, c.node(2));
    let (tree, mut rows) = (node.core.tree().clone(), node.rows.clone());
    rows.reverse();
    *node = Node::new(now, 2, 5, tree, &rows);
    c.force(&[1]).make(1, [delete("file"), create("later")]);
    c.form(&[2, 3, 4, 5], &[2, 3, 4, 5]).wait(2);
    assert_eq!(
        c.meet(["file", "later"]),
        ([true, true], vec!["file".into()])
    );
}

/// Node 3 misses the directory `kept`, and so has `new` under a lower version than node 1. It deletes that file.
/// Node 1 is given quorum too, and makes these changes.
fn with_forced_dropout(is_acknowledged: bool, changes: Vec<Op>) -> Cluster {
    let mut c = Cluster::new(3);
    c.create(1, "base").create(1, "other").wait(1);
    let before = c.image(3);
    c.pause(3).mkdir(1, "kept").wait(4);
    c.pause(2).create(1, "new").wait(0);
    c.restart(1, |_, standing| {
        if !is_acknowledged {
            *standing = before.1.clone();
        }
    });
    c.restart(2, |_, _| {});
    c.restart(3, |tree, standing| {
        (*tree, *standing) = before;
        apply_all(tree, stamp(3, 1), &[create("new")]);
    });
    c.force(&[1]).make(1, changes);
    c.force(&[3]).make(3, [delete("new")]);
    c.make(3, ["a", "b", "c"].map(create));
    c
}

#[test]
fn file_that_a_dropout_has_had_under_another_version_and_deleted_stays_deleted() {
    let mut c = with_forced_dropout(false, vec![create("forced")]);
    c.form(&[1, 3], &[1, 3]).wait(2);
    let (shown, conflicts) = c.meet(["new", "forced"]);
    assert!(shown == [false, true] && conflicts.contains(&"new".into()));

    // Node 1 has only shown the file, and the dropout leads a majority.
    let mut c = with_forced_dropout(false, vec![]);
    c.put_back_blank(2);
    c.form(&[2, 3], &[2, 3]).wait(2);
    let (shown, conflicts) = c.meet(["new"]);
    assert!(shown == [false] && conflicts.contains(&"new".into()));

    // Node 2 is known to have lost its database, so the dropout does not lead.
    let mut c = with_forced_dropout(false, vec![]);
    c.wipe(2);
    c.form(&[2, 3], &[2, 3]).wait(2);
    let (shown, conflicts) = c.meet(["new", "kept", "a"]);
    assert!(shown == [true; 3] && conflicts.contains(&"new".into()));
}

#[test]
fn dropout_that_leads_erases_nothing_that_it_has_missed() {
    let mut c = with_forced_dropout(true, vec![create("forced")]);
    c.form(&[1, 3], &[1, 3]).wait(2);
    let (shown, conflicts) = c.meet(["kept"]);
    assert!(shown == [true] || conflicts.contains(&"kept".into()));
}

#[test]
fn offline_change_that_takes_back_an_open_one_is_not_lost() {
    for open in [put("file", "open"), delete("file")] {
        let mut c = Cluster::new(3);
        c.make(1, [create("base")]).make(1, new_file("file", "old"));
        c.pause(2).pause(3).change(1, open.clone()).wait(0);
        // Nodes 2 and 3 get the open change, and nothing after it.
        let queues = [2, 3].map(|id| (id, c.node(id).paused.replace(Vec::new())));
        assert!(c.wait(5).contains("n1 done"));
        let [again, write] = new_file("file", "old");
        c.make(1, (open == delete("file")).then_some(again));
        c.make(1, [write]).force(&[1]);
        for (id, queue) in queues {
            c.node(id).paused = queue;
            c.resume(id);
        }
        c.form(&[2, 3], &[2, 3]).make(2, [create("later")]);
        assert_eq!(c.meet([]).1, ["file"], "{open:?}");
    }
}
