//! Disks that hang or fail.

use super::*;

#[test]
fn majority_goes_on_without_hanging_disk() {
    let mut c = Cluster::new(3);
    c.node(1).disk = None;
    c.mkdir(1, "a").expect(1, "");
    c.ask(1, Request::Sync)
        .expect(9, "2000: n1 ro, n1 Error, n1 done, n1 done");
    assert!(!c.node(1).core.is_stored());
    c.node(1).disk = Some(Ok(()));
    c.expect(1, "0: n1 rw, n1 Notice");
    c.mkdir(1, "b").wait(1);
    c.node(1).disk = None;
    c.ask(1, Request::Sync)
        .expect(11, "3000: n1 done; 10000: n1 ro, n1 Error");
}

#[test]
fn member_leaves_if_others_wait_for_its_disk() {
    let mut c = Cluster::new(2);
    c.node(2).disk = FULL;
    c.mkdir(1, "a")
        .expect(4, "0: n2 ro, n2 Error; 3000: n2 leaves, n1 session");
    assert!(c.node(2).core.is_stored());
    c.node(2).disk = Some(Ok(()));
    c.expect(
        5,
        "2000: n2 Notice; 4000: n1 Warning, n1 session, n2 session, n2 rw, n1 done",
    );
}

#[test]
fn only_member_rolls_back_what_it_cannot_store() {
    let mut c = Cluster::new(1);
    c.node(1).disk = FULL;
    c.mkdir(1, "a").expect(1, "0: n1 ENOSPC");
    assert!(c.node(1).core.is_idle());
    c.node(1).disk = Some(Ok(()));
    c.mkdir(1, "a").expect(1, "0: n1 done");
    c.node(1).disk = FULL;
    c.ask(1, Request::Sync)
        .expect(1, "0: n1 ro, n1 ENOSPC, n1 Error");
    c.node(1).disk = Some(Ok(()));
    c.expect(2, "1000: n1 rw, n1 Notice");
}
