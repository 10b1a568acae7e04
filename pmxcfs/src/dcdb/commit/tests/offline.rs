//! Sessions without a majority, and the merge of their changes.

use super::*;

#[test]
fn too_few_daemons_accept_changes_after_grace_and_merge_them() {
    let mut c = Cluster::new(3);
    c.mkdir(1, "base").wait(1);
    c.form(&[1], &[1, 2]).form(&[2, 3], &[2, 3]).wait(0);
    c.mkdir(1, "a")
        .mkdir(2, "b")
        .expect(6, "0: n2 done; 5000: n1 Warning, n1 done");
    assert!(c.node(1).core.summary().is_offline && !c.node(2).core.summary().is_offline);
    // The copy of the old tree is made at each attempt to replace it.
    c.node(1).disk = FULL;
    assert!(c.form(&[1, 2, 3], &[1, 2, 3]).wait(1).contains("n1 copy"));
    // One sync is for the promise. Nothing is submitted before the next one, and callers wait.
    (c.node(1).disk, c.node(1).syncs_left) = (Some(Ok(())), 1);
    c.expect(2, "1000: n1 copy, n1 rw, n1 Notice");
    c.mkdir(1, "a").expect(1, "");
    assert!(c.node(3).core.tree().find(b"a").is_none());
    c.node(1).syncs_left = u32::MAX;
    c.expect(1, "0: n1 Notice, n1 EEXIST");
}

#[test]
fn minority_shows_committed_tree_and_writes_at_once_if_forced() {
    let mut c = Cluster::new(5);
    c.form(&[1, 2, 3], &[1, 2, 3]).form(&[4, 5], &[4, 5]);
    c.mkdir(1, "a").wait(1);
    c.form(&[2, 3, 5], &[2, 3, 5]).form(&[1, 4], &[1, 4]);
    c.wait(1);
    assert!(c.node(4).core.publisher.is_empty() && c.node(4).core.tree().find(b"a").is_some());
    for node in c.nodes.iter_mut().filter(|it| it.reaches == [1, 4]) {
        let mut quorum = node.core.quorum.clone();
        (quorum.is_quorate, quorum.is_forced) = (true, true);
        node.core.handle_quorum(c.now, quorum);
    }
    assert!(c.mkdir(1, "b").wait(0).ends_with("n1 done"));
    assert_eq!(c.node(1).core.dfsm.app().offline_kind, OfflineKind::Forced);
}
