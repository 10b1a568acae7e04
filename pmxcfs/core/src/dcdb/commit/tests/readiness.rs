//! What readers and callers get while offline changes are merged. The explorer checks the results;
//! these are the waits and their limits.

use super::*;
use crate::test_support::mkdir;

const ALL: [u32; 3] = [1, 2, 3];

/// n1 has made `a` offline, and n2 and n3 have made `b`. They are about to meet, and n1 cannot finish its merge.
fn with_stuck_merge() -> Cluster {
    let mut c = Cluster::new(3);
    c.mkdir(1, "base").wait(1);
    c.form(&[1], &[1, 2]).form(&[2, 3], &[2, 3]).wait(0);
    c.mkdir(1, "a").mkdir(2, "b").wait(6);
    // For its promise.
    c.node(1).syncs_left = 1;
    c
}

fn restart(c: &mut Cluster, id: u32) {
    c.restart(id, |_, _| {});
}

#[test]
fn merging_node_keeps_its_old_tree_and_its_callers_wait() {
    let mut c = with_stuck_merge();
    c.form(&ALL, &ALL).wait(1);
    assert!(c.node(1).was_writable && c.node(1).shows("a") && !c.node(1).shows("b"));
    assert_eq!(c.node(1).core.reads(), Reads::AfterBarrier);
    c.mkdir(2, "c").expect(1, "0: n2 done");
    c.mkdir(1, "b").ask(1, Request::Sync).expect(1, "");
    c.node(1).syncs_left = u32::MAX;
    let events = c.wait(1);
    assert!(
        events.contains("n1 EEXIST") && events.contains("n1 done"),
        "{events}"
    );
    assert!(c.node(1).shows("a") && c.node(1).shows("b"));
}

#[test]
fn serving_majority_does_not_wait_for_the_merge_of_a_node_that_arrives() {
    let mut c = with_stuck_merge();
    restart(&mut c, 1);
    c.node(1).syncs_left = 1;
    c.form(&ALL, &ALL).wait(1);
    c.mkdir(2, "c").expect(1, "0: n2 done");
    assert!(!c.node(1).was_writable);
}

#[test]
fn node_that_arrives_waits_for_the_merge_of_another_but_not_for_ever() {
    for is_finished in [true, false] {
        let mut c = with_stuck_merge();
        restart(&mut c, 3);
        c.form(&ALL, &ALL).wait(40);
        assert!(!c.node(3).was_writable);
        if is_finished {
            c.node(1).syncs_left = u32::MAX;
        }
        let events = c.wait(if is_finished { 1 } else { 6 });
        assert!(events.contains("n3 rw"), "{events}");
        assert_eq!(c.node(3).shows("a"), is_finished);
    }
}

/// Its old tree may have had a change that only the other node can bring.
#[test]
fn fsync_on_a_node_that_arrives_waits_for_the_merge_of_another() {
    let mut c = with_stuck_merge();
    restart(&mut c, 3);
    c.form(&ALL, &ALL).wait(1);
    c.ask(3, Request::Sync).expect(1, "");
    c.node(1).syncs_left = u32::MAX;
    let events = c.wait(1);
    assert!(
        events.contains("n3 done") && c.node(3).shows("a"),
        "{events}"
    );
}

#[test]
fn step_of_a_merge_that_is_sent_again_passes_the_callers_that_wait_for_it() {
    let mut c = with_stuck_merge();
    c.form(&ALL, &ALL).wait(1);
    c.mkdir(1, "c").wait(1);
    let (now, node) = (c.now, c.node(1));
    node.syncs_left = u32::MAX;
    node.serve(now, &mut Vec::new());
    let sent = node.step_unheard(now);
    assert!(sent.iter().any(|it| it.starts_with(&[0, 0])));
    // Its node is left alone before the step comes back, and so puts it off.
    c.form(&[1], &ALL).form(&[2, 3], &ALL).wait(0);
    for message in &sent {
        c.node(1).core.handle_message(now, member(1), message);
    }
    let events = c.form(&ALL, &ALL).wait(2);
    assert!(
        events.contains("n1 done") && c.node(2).shows("a"),
        "{events}"
    );
}

/// n1 and n2 have made offline changes together, and n2 cannot finish its merge.
#[test]
fn merging_node_waits_for_the_lock_of_another_but_not_for_ever() {
    for (path, waits) in [("priv/lock/job", true), ("priv/other", false)] {
        let mut c = Cluster::new(5);
        c.make(1, ["priv", "priv/lock"].map(mkdir));
        c.form(&[3, 4, 5], &[3, 4, 5]).force(&[1, 2]);
        c.make(2, [mkdir(path)]).make(3, [mkdir("theirs")]);
        c.node(2).syncs_left = 1;
        let all = [1, 2, 3, 4, 5];
        c.form(&all, &all).wait(2);
        assert_eq!(c.node(1).shows("theirs"), !waits, "{path}");
        assert!(c.node(1).shows(path));
        c.wait(50);
        assert!(c.node(1).shows("theirs"));
    }
}
