//! Entry points to the core's private decoders, for the fuzz targets in `tests/fuzz`.

use std::fmt::Debug;

use bytes::Bytes;

use crate::{
    memdb::{Op, Stamp, Tree},
    merge::{
        self, Context, Divergence, MergeQueue, Outcome, Scope, Step, Uncertainty, record::Version,
    },
    numbers::{SessionId, Term, TreeVersion},
    wire::{
        MemberId,
        control::{Called, Control, LeaseState},
        direct::{Contact, DirectNote, Endpoint, Envelope, Key, Report, Secret},
        lineage::{Claim, Lineage, Span},
        note::{Note, Progress},
        piece::Piece,
    },
};

/// The writer and time of the sample files.
pub const STAMP: Stamp = Stamp {
    writer: 1,
    mtime: 1000,
};
/// The sender of the sample messages.
pub const MEMBER: MemberId = MemberId { node: 1, pid: 100 };

/// Writes files, with the directories that they lack.
fn with_files(mut tree: Tree, files: &[(&'static str, &'static str)]) -> Tree {
    for (path, text) in files {
        let (path, data) = (Bytes::from(*path), Bytes::from(*text));
        for end in (0..path.len()).filter(|at| path[*at] == b'/') {
            let path = path.slice(..end);
            tree.apply(&Op::Mkdir { path }, STAMP);
        }
        tree.apply(&Op::Create { path: path.clone() }, STAMP);
        let (offset, truncate) = (0, true);
        tree.apply(
            &Op::Write {
                path,
                offset,
                data,
                truncate,
            },
            STAMP,
        );
    }
    tree
}

/// A small tree with a guest and a private file.
pub fn tree() -> Tree {
    let guest = ("nodes/n1/qemu-server/100.conf", "name: a\nlock: b\n[c]\n");
    let files = [guest, ("priv/token.cfg", "a!b c\n"), ("user.cfg", "d\n")];
    with_files(Tree::new(), &files)
}

/// A claim, with its lineage, or a note of another member, from the ring or in a datagram.
///
/// # Panics
/// If what was decoded does not survive being encoded again.
pub fn notes(input: Bytes) -> impl Debug {
    let claim = Claim::decode(input.clone());
    if let Ok(claim) = &claim {
        assert_eq!(Claim::decode(claim.encode()).as_ref(), Ok(claim));
    }
    let key = Key::new(&Secret([0; 32]));
    assert_eq!(Envelope::open(&input, &key), None);
    let direct = Envelope::decode(input.clone());
    if let Ok(direct) = direct {
        assert_eq!(Envelope::open(&direct.seal(&key), &key), Some(direct));
    }
    if let Ok(Some(piece)) = Piece::decode(input.clone()) {
        assert_eq!(Piece::of(1, &piece.encode(1)), Some(piece));
    }
    let note = Note::decode(input);
    if let Ok(note) = &note {
        assert_eq!(Note::decode(note.encode()).as_ref(), Ok(note));
    }
    (claim.map(|claim| claim.lineage.offline), note, direct)
}

const HELLO: Control = Control::Hello {
    lease: LeaseState::Lost,
    lacks_past: true,
};

/// Valid inputs for [`notes`].
pub fn note_seeds() -> Vec<Bytes> {
    let (session, count, term, version) = (SessionId(1), 2, Term::new(4), TreeVersion(5));
    let lineage = Lineage {
        spans: vec![Span {
            session,
            start: TreeVersion(3),
            term,
        }],
        nodes: vec![1, 2],
        ..Lineage::default()
    };
    let claim = Claim {
        votes: vec![(1, 1)],
        continuous_members: vec![2],
        lineage,
        ..Claim::default()
    };
    let (progress, member) = (Progress::default(), MEMBER);
    let ack = Note::Ack {
        session,
        count,
        progress,
    };
    let controls = [
        HELLO,
        Control::Away,
        Control::Disk { has_failed: true },
        Control::Probe {
            count,
            resumes: true,
            called: Called::of([member]),
        },
        Control::Revoke { member, id: count },
        Control::Exclude { member, among: 1 },
    ];
    let endpoint = Endpoint::new(1, ([10, 0, 0, 1], 5404).into());
    let contact = Contact {
        secret: Secret([1; 32]),
        endpoints: vec![endpoint],
    };
    let direct = [
        DirectNote::Ping(endpoint.path()),
        DirectNote::Report(Report::default()),
        DirectNote::Commit(version),
    ];
    let direct = direct.map(|note| Envelope {
        session,
        from: member,
        to: member,
        note,
    });
    let (contact, poll) = (
        Note::Contact { session, contact },
        Note::Poll { session, version },
    );
    let notes = [ack, contact, poll]
        .into_iter()
        .chain(controls.map(Note::Control));
    notes
        .map(|note| note.encode())
        .chain(direct.map(|envelope| envelope.encode().freeze()))
        .chain([claim.encode()])
        .collect()
}

/// Rows with offline changes. Merging them must come to an end.
///
/// # Panics
/// If it does not.
pub fn merge(rows: Vec<Bytes>) -> impl Debug {
    let node = Context {
        id: 1,
        name: "n1".to_owned(),
        members: vec!["n1".to_owned(), "n2".to_owned()],
        now: STAMP.mtime,
        nonce: 1,
        past: Vec::new(),
        lost_receipts: None,
    };
    let most = 100 * (rows.len() + 1);
    let (mut queue, mut tree) = (MergeQueue::load((0..).zip(rows)), tree());
    let mut submitted = Vec::new();
    for _ in 0..most {
        match queue.next(&tree, &node) {
            Step::Idle => return submitted,
            Step::Submit(ops) => {
                let apply = |(op, _): &(Op, _)| match tree.apply(op, STAMP).result {
                    Ok(_) => Outcome::Done,
                    Err(error) => Outcome::Refused(error.to_string()),
                };
                let outcomes: Vec<_> = ops.iter().map(apply).collect();
                submitted.extend(outcomes.clone());
                queue.submitted(outcomes);
            }
            _ => {}
        }
    }
    panic!("the merge does not end");
}

/// Valid inputs for [`merge()`].
pub fn merge_seeds() -> Vec<Bytes> {
    let base = tree();
    let files = [("user.cfg", "own\n"), ("nodes/n2/lxc/101.conf", "new\n")];
    let mut own = with_files(base.clone(), &files);
    let path = "priv/token.cfg".into();
    own.apply(&Op::Delete { path }, STAMP);
    let trees = Divergence {
        own: &own,
        cluster: &base,
        fork: base.version(),
        doubt: Uncertainty::default(),
        base: Some(&base),
        scope: Scope::All,
        sessions: &[merge::Stretch::new(SessionId(1), own.version())],
        caution: None,
        node: &merge::ReturningNode::default(),
    };
    let mut queue = MergeQueue::default();
    queue.add(&trees);
    queue.take_unsaved().into_values().flatten().collect()
}

fn conflict_record() -> merge::record::Record {
    merge::record::Record {
        path: "a/b %\n".into(),
        kept: Version::File("c".into()),
        reason: "d".to_owned(),
        node: "n1".to_owned(),
        time: STAMP.mtime,
        is_timed: true,
        base: Some(merge::record::base_digest(b"old")),
        cluster: Some("e".to_owned()),
        rule: None,
    }
}

/// The description of a conflict.
///
/// # Panics
/// If what was decoded does not survive being encoded again.
pub fn conflict(description: &[u8]) -> impl Debug + use<> {
    let id = conflict_record().id();
    let parse = |text: &[u8]| merge::record::Record::parse(&id, text, Some("c".into()));
    let record = parse(description);
    if let Ok(record) = &record {
        assert_eq!(parse(record.description().as_bytes()).as_ref(), Ok(record));
    }
    record.map(drop)
}

/// A valid input for [`conflict`].
pub fn conflict_seed() -> String {
    conflict_record().description()
}
