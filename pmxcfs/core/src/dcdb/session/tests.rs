use super::*;
use crate::numbers::{SessionId, Term, TreeVersion as V};

fn member(node: u32) -> MemberId {
    MemberId { node, pid: 1 }
}

/// As node 1 of five sees it.
fn session(confirming: &[u32], legacy: &[u32]) -> Session {
    let [confirming, legacy] =
        [confirming, legacy].map(|it| it.iter().copied().map(member).collect());
    let members = Members {
        confirming,
        legacy,
        lacks_witness: false,
        have_level: false,
    };
    let votes = Votes((1..=5).map(|node| (node, 1)).collect());
    Session::new(SessionId(7), Term::FIRST.next(), member(1), members, votes)
}

fn ack(session: &mut Session, node: u32, [stored, shown, synced]: [u64; 3]) {
    let progress = Progress {
        has_promised: true,
        stored: V(stored),
        shown: V(shown),
        synced: V(synced),
        wanted: V(0),
    };
    if node == 1 {
        session.set_own(progress, progress);
    }
    let note = Note::Ack {
        count: 1,
        session: SessionId(7),
        progress,
    };
    session.handle(member(node), &note);
}

#[test]
fn majority_commits_and_all_confirm() {
    let mut session = session(&[1, 2, 3, 4], &[]);
    ack(&mut session, 1, [10, 9, 9]);
    ack(&mut session, 2, [10, 9, 9]);
    assert!(!session.is_promised());
    assert_eq!(session.committed(), V(0));
    ack(&mut session, 3, [9, 9, 4]);
    assert!(session.is_promised());
    let all = |it: &Session| [it.committed(), it.confirmed(|_| true), it.durable(|_| true)];
    assert_eq!(all(&session), [9, 0, 4].map(V));
    ack(&mut session, 4, [10, 8, 8]);
    assert_eq!(all(&session), [10, 8, 8].map(V));
}

#[test]
fn legacy_members_count_once_note_has_come_back() {
    let mut session = session(&[1], &[2, 3]);
    assert_eq!((session.kind, session.is_alone()), (Kind::Mixed, false));
    assert_eq!(session.legacy(), [2, 3].map(member));
    let progress = Progress {
        stored: V(10),
        ..Progress::default()
    };
    session.set_own(progress, progress);
    assert_eq!(session.committed(), V(0));
    ack(&mut session, 1, [10, 10, 0]);
    assert_eq!(session.confirmed(|_| true), V(10));
}

/// A session of all five in which node 1 has applied and stored its own change, version 10.
fn writing() -> Session {
    let mut session = session(&[1, 2, 3, 4, 5], &[]);
    session.begin(V(9));
    session.applied(V(10), member(1), 1);
    ack(&mut session, 1, [10, 10, 10]);
    session
}

fn report(session: &mut Session, node: u32, applied: Position, [stored, shown]: [u64; 2]) {
    let report = Report {
        applied,
        stored: V(stored),
        shown: V(shown),
        synced: V(stored),
    };
    session.handle_report(member(node), report);
}

#[test]
fn direct_reports_commit_when_all_have_applied_and_majority_has_stored() {
    let mut session = writing();
    let position = session.position(V(10));
    for (node, stored) in [(2, 10), (3, 10), (4, 9)] {
        report(&mut session, node, position, [stored, 9]);
    }
    // Node 5 may have dropped out of the ring, with another change as version 10.
    assert_eq!(
        (session.committed(), session.durable(|_| true)),
        (V(0), V(0))
    );
    assert_eq!(session.unaware().count(), 0);
    report(&mut session, 5, position, [9, 9]);
    assert_eq!(
        (session.committed(), session.durable(|_| true)),
        (V(10), V(10))
    );
    assert_eq!(session.unaware().count(), 4);
    assert_eq!(session.confirmed(|_| true), V(9));
    (2..=5).for_each(|node| report(&mut session, node, position, [9, 10]));
    assert_eq!(session.confirmed(|_| true), V(10));
}

#[test]
fn reports_about_another_change_of_same_version_do_not_count() {
    let (mut session, mut other) = (writing(), writing());
    other.begin(V(9));
    other.applied(V(10), member(2), 1);
    (2..=5).for_each(|node| report(&mut session, node, other.position(V(10)), [10, 10]));
    assert_eq!(session.committed(), V(0));
    // Nor are those members told that their version 10 is committed.
    (2..=3).for_each(|node| ack(&mut session, node, [10, 9, 0]));
    assert_eq!((session.committed(), session.unaware().count()), (V(10), 0));
}

#[test]
fn report_that_overtakes_its_change_counts_when_that_arrives() {
    let (mut session, mut ahead) = (writing(), writing());
    ahead.applied(V(11), member(1), 2);
    (2..=5).for_each(|node| report(&mut session, node, ahead.position(V(11)), [11, 9]));
    assert_eq!(session.committed(), V(0));
    session.applied(V(11), member(1), 2);
    assert_eq!(session.committed(), V(11));
}

#[test]
fn notes_of_other_sessions_do_not_count() {
    let mut session = session(&[1, 2, 3], &[]);
    session.id = SessionId(8);
    for node in 1..=3 {
        ack(&mut session, node, [10, 10, 10]);
    }
    assert_eq!(
        (session.committed(), session.durable(|_| true)),
        (V(0), V(0))
    );
}

#[test]
fn direct_report_of_a_stored_change_shows_a_promise() {
    let mut session = writing();
    let report = Report {
        applied: session.position(V(10)),
        stored: V(10),
        ..Report::default()
    };
    for node in 2..=5 {
        session.handle_report(member(node), report);
    }
    assert_eq!((session.committed(), session.validate()), (V(10), Ok(())));
}
