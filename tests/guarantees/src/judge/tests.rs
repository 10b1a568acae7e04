use super::super::call::{Request, Source};
use super::*;
use Answer::{Done, Failed, Present, Synced, Unknown, Value};
use Request::{Append, Create, Move, Stat, Write};

const READ: Request = Request::Read(Source::Mount);

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Calls of half a second, each with its second and node. The cluster is whole at second 100.
fn history(object: Object, calls: &[(u64, usize, Request, Answer)]) -> History {
    let call = |(second, node, request, answer): &(u64, usize, Request, Answer)| {
        let time = at(*second)..=at(*second) + Duration::from_millis(500);
        Call::new(*node, object, *request, answer.clone(), time)
    };
    History {
        nodes: 3,
        calls: calls.iter().map(call).collect(),
        healed: at(90),
        whole: at(100),
        quiet: at(100),
        ..History::default()
    }
}

fn kinds(history: &History) -> Vec<Kind> {
    history.judge().iter().map(|it| it.kind).collect()
}

#[test]
fn only_ebusy_leaves_outcome_open() {
    let verdict = |answer, read: &[u32]| {
        let calls = [(1, 1, Write(1), answer), (101, 2, READ, Value(read.into()))];
        kinds(&history(Object::Replaced, &calls))
    };
    assert_eq!(verdict(Done, &[1]), []);
    assert_eq!(verdict(Done, &[]), [Kind::Lost]);
    assert_eq!(verdict(Unknown(libc::EBUSY), &[1]), []);
    assert_eq!(verdict(Unknown(libc::EBUSY), &[]), []);
    assert_eq!(verdict(Failed(EACCES), &[1]), [Kind::Lost]);
}

#[test]
fn reads_may_be_old_only_while_away() {
    let verdict = |second, read| {
        let calls = [
            (1, 1, Write(1), Done),
            (3, 1, Write(2), Done),
            (20, 3, Write(3), Done),
            (second, 3, READ, Value(vec![read])),
        ];
        let mut history = history(Object::Replaced, &calls);
        history.away.push((3, at(6)..=at(10)));
        kinds(&history)
    };
    assert_eq!(verdict(4, 1), [Kind::Old]);
    assert_eq!(verdict(7, 1), []);
    assert_eq!(verdict(15, 1), []);
    assert_eq!(verdict(21, 2), [Kind::Old]);
    assert_eq!(verdict(7, 3), [Kind::Invented]);
}

#[test]
fn slow_node_shows_no_old_file_with_write_bits() {
    let verdict = |slow: &[usize], is_writable| {
        let calls = [
            (1, 1, Write(1), Done),
            (7, 1, Write(2), Done),
            (9, 3, READ, Value(vec![1])),
        ];
        let mut history = history(Object::Replaced, &calls);
        history.away.push((3, at(6)..=at(10)));
        history.slow = slow.into();
        history.calls[2].is_writable = is_writable;
        kinds(&history)
    };
    assert_eq!(verdict(&[3], true), [Kind::Old]);
    assert_eq!(verdict(&[3], false), []);
    assert_eq!(verdict(&[], true), []);
}

#[test]
fn power_cut_undoes_only_recent_unsynced_changes() {
    let verdict = |second, answer, read: &[u32]| {
        let calls = [
            (second, 1, Append(1), answer),
            (18, 2, Append(2), Done),
            (19, 3, READ, Value(vec![1, 2])),
            (101, 3, READ, Value(read.into())),
        ];
        let mut history = history(Object::Appended, &calls);
        history.power_cut = Some(at(20)..=at(21));
        kinds(&history)
    };
    for read in [&[][..], &[1], &[1, 2]] {
        assert_eq!(verdict(16, Done, read), []);
    }
    assert_eq!(verdict(16, Synced, &[1]), []);
    assert_eq!(verdict(16, Synced, &[]), [Kind::Lost]);
    assert_eq!(verdict(14, Done, &[]), [Kind::Lost]);
}

#[test]
fn power_cut_undoes_the_release_of_a_lock_only_until_another_change_is_synced() {
    let verdict = |object, other_change_at| {
        let calls = [
            (1, 1, Create(1), Done),
            (5, 1, Request::Remove(1), Done),
            (101, 2, Stat(1), Present(true)),
        ];
        let mut history = history(object, &calls);
        let other = [(other_change_at, 1, Append(1), Done)];
        history
            .calls
            .extend(self::history(Object::Appended, &other).calls);
        history.power_cut = Some(at(20)..=at(21));
        kinds(&history)
    };
    assert_eq!(verdict(Object::Lock, 3), []);
    assert_eq!(verdict(Object::Lock, 17), []);
    assert_ne!(verdict(Object::Lock, 10), []);
    assert_ne!(verdict(Object::Exclusive, 3), []);
}

#[test]
fn late_node_brings_back_only_unchanged_objects() {
    let verdict = |object, between| {
        let calls = [
            (19, 1, Create(1), Done),
            (30, 2, Stat(1), Present(false)),
            (31, 2, Create(1), between),
            (32, 2, Request::Remove(1), Unknown(libc::EBUSY)),
            (33, 2, Stat(1), Present(false)),
            (101, 2, Stat(1), Present(true)),
        ];
        let mut history = history(object, &calls);
        history.power_cut = Some(at(20)..=at(21));
        kinds(&history)
    };
    assert_eq!(verdict(Object::Exclusive, Failed(libc::EIO)), []);
    assert_eq!(verdict(Object::Exclusive, Done), [Kind::Old]);
    assert_eq!(verdict(Object::Lock, Failed(libc::EIO)), [Kind::Old]);
}

#[test]
fn reads_fail_only_without_daemon() {
    let mut history = history(Object::Replaced, &[(5, 1, READ, Failed(libc::ESTALE))]);
    history.away.push((1, at(4)..=at(6)));
    assert_eq!(kinds(&history), [Kind::FailedRead]);
    let (node, span, dead) = (1, at(4)..=at(6), at(4));
    history.down.push(Down { node, span, dead });
    assert_eq!(kinds(&history), []);
}

#[test]
fn proof_has_only_needed_calls() {
    let mut moves = vec![(0, 1, Create(1), Done)];
    for second in 1..20 {
        moves.push((3 * second, 1, Move(1, 2), Done));
        moves.push((3 * second + 1, 3, Stat(2), Present(true)));
        moves.push((3 * second + 2, 2, Move(2, 1), Done));
    }
    assert_eq!(kinds(&history(Object::Guest, &moves)), []);
    moves.push((70, 3, Create(3), Done));
    let proof = history(Object::Guest, &moves).judge()[0].proof(3);
    let expected = "  (in any state)
  59.0000 +0.5000 n2 Guest Move(2, 1): Done
  70.0000 +0.5000 n3 Guest Create(3): Done\n";
    assert_eq!(proof, expected);

    let mut appends: Vec<_> = (1..30).map(|it| (it.into(), 1, Append(it), Done)).collect();
    let read = (1..30).filter(|it| *it != 7).collect();
    appends.push((101, 2, READ, Value(read)));
    let proof = history(Object::Appended, &appends).judge()[0].proof(3);
    let expected = "  7.0000 +0.5000 n1 Appended Append(7): Done
  101.0000 +0.5000 n2 Appended Read(Mount): Value([])\n";
    assert_eq!(proof, expected);
}
