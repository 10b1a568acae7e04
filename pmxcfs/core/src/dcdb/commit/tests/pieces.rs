//! Long messages go in pieces, between which everything else goes on.

use super::*;

const LARGE: usize = 500_000;

fn write_large(byte: u8) -> Op {
    Op::Write {
        path: "large".into(),
        offset: 0,
        data: vec![byte; LARGE].into(),
        truncate: true,
    }
}

fn with_file(count: u32) -> Cluster {
    let mut c = Cluster::new(count);
    c.create(1, "large").wait(1);
    c
}

#[track_caller]
fn assert_all_have(c: &Cluster, byte: u8) {
    let expected = Some(Bytes::from(vec![byte; LARGE]));
    let has_it = |node: &Node| node.core.tree().file(b"large") == expected;
    assert!(c.nodes.iter().all(has_it));
}

#[test]
fn changes_of_other_members_pass_a_large_file() {
    let mut c = with_file(3);
    let events = c.change(1, write_large(1)).mkdir(2, "small").wait(0);
    assert_eq!(events, "0: n2 done, n1 done");
    assert_all_have(&c, 1);
    assert!(c.longest < LARGE * 2 / 3, "{}", c.longest);
}

#[test]
fn short_change_passes_a_large_file_of_its_own_node() {
    let mut c = with_file(3);
    c.change(1, write_large(1)).mkdir(1, "large.d");
    while !c.node(2).shows("large.d") {
        assert!(c.step(&mut Vec::new()));
    }
    assert_eq!(c.node(2).core.tree().file(b"large"), Some(Bytes::new()));
    c.wait(0);
    assert_all_have(&c, 1);
}

#[test]
fn caller_does_not_hold_up_the_merge_of_a_large_file() {
    let (mut c, all) = (with_file(3), [1, 2, 3]);
    c.form(&[1], &[1, 2]).form(&[2, 3], &[2, 3]).wait(0);
    c.change(1, write_large(1)).mkdir(2, "other").wait(6);
    let events = c.form(&all, &all).mkdir(1, "small").wait(1);
    assert!(events.contains("n1 done"), "{events}");
    assert_all_have(&c, 1);
}

#[test]
fn changes_of_one_file_keep_their_order() {
    let mut c = with_file(2);
    let rename = |from: &'static str, to: &'static str| Op::Rename {
        from: from.into(),
        to: to.into(),
    };
    c.change(1, write_large(1))
        .change(1, rename("large", "moved"))
        .change(1, rename("moved", "last"))
        .wait(0);
    let last = c.node(2).core.tree().file(b"last");
    assert_eq!(last.map(|data| data.len()), Some(LARGE));
}

#[test]
fn large_entry_reaches_a_returning_member_in_pieces() {
    let (mut c, all) = (with_file(3), [1, 2, 3]);
    c.form(&[1, 2], &[1, 2]).form(&[3], &[3]).wait(1);
    c.change(1, write_large(1)).wait(1);
    c.form(&all, &all).wait(1);
    assert_all_have(&c, 1);
    assert!(c.longest < LARGE * 2 / 3, "{}", c.longest);
}

#[test]
fn large_file_is_written_once_whenever_the_members_change() {
    for steps in 0..15 {
        for ring in [&[1, 2][..], &[1]] {
            let (mut c, all, mut events) = (with_file(3), [1, 2, 3], Vec::new());
            let version = c.node(1).core.tree().version();
            c.change(1, write_large(1));
            for _ in 0..steps {
                c.step(&mut events);
            }
            for id in 1..=3 {
                c.form(&[id], &all);
            }
            events.push(c.form(ring, &all).wait(1));
            events.push(c.form(&all, &all).wait(5));
            let events = events.concat();
            assert!(events.contains("n1 done"), "{steps}, {ring:?}: {events}");
            assert_all_have(&c, 1);
            assert_eq!(c.node(3).core.tree().version(), version.next());
        }
    }
}

#[test]
fn piece_that_corosync_drops_is_sent_again() {
    let mut c = with_file(2);
    c.change(1, write_large(1)).step(&mut Vec::new());
    c.is_dropping = true;
    c.step(&mut Vec::new());
    c.is_dropping = false;
    assert!(c.wait(3).contains("n1 done"));
    assert_all_have(&c, 1);
}

#[test]
fn equal_files_in_a_row_both_arrive() {
    let mut c = with_file(2);
    let events = c
        .change(1, write_large(1))
        .change(1, write_large(1))
        .wait(0);
    assert_eq!(events.matches("n1 done").count(), 2, "{events}");
}

#[test]
fn large_file_gets_through_although_a_member_keeps_rejoining() {
    let (mut c, all, mut events) = (with_file(3), [1, 2, 3], Vec::new());
    c.change(1, write_large(1));
    // Each session ends after the first pieces.
    for ring in [&all[..2], &all].repeat(3) {
        c.form(&[3], &all).form(ring, &all);
        for _ in 0..10 {
            c.step(&mut events);
        }
    }
    assert!(c.node(2).core.tree().file(b"large") != Some(Bytes::new()));
    assert!(c.longest > LARGE);
}

#[test]
fn entries_that_fit_into_a_batch_are_sent_whole() {
    let (mut c, all) = (Cluster::new(3), [1, 2, 3]);
    c.form(&[1, 2], &[1, 2]).form(&[3], &[3]).wait(1);
    for number in 0..100 {
        let (path, data) = (Bytes::from(format!("f{number}")), vec![1; 40_000].into());
        c.change(1, Op::Create { path: path.clone() });
        let (offset, truncate) = (0, true);
        c.change(
            1,
            Op::Write {
                path,
                offset,
                data,
                truncate,
            },
        )
        .wait(0);
    }
    c.form(&all, &all);
    let steps = (0..1000).take_while(|_| c.step(&mut Vec::new())).count();
    assert!(steps < 60 && c.node(3).shows("f99"), "{steps}");
}

#[test]
fn daemon_with_the_process_id_of_an_earlier_one_must_say_hello_itself() {
    let mut c = with_file(2);
    c.form(&[1], &[1, 2]).form(&[2], &[1, 2]).wait(0);
    c.restart(2, |_, _| {});
    c.node(2).loses_hellos = true;
    c.form(&[1, 2], &[1, 2]).wait(1);
    c.change(1, write_large(1)).wait(0);
    assert!(c.longest > LARGE);
}
