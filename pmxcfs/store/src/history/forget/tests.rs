//! Which records are erased, which files are named, and how nodes answer.

use bytes::Bytes;
use pmxcfs_core::merge::record::{Version, id_of};
use proptest::{collection::vec, prelude::*};

use super::{names::*, *};
use crate::history::{
    edge::{Edge, EdgeKind, Log},
    record::{Entry, Event, Kind, Record},
};

const SECRET: &str = "password: correct horse battery staple\n";

fn entry(path: &str, version: u64, event: Event) -> Entry {
    let record = Record {
        path: Bytes::copy_from_slice(path.as_bytes()),
        version,
        time: 0,
        node: 1,
        author: None,
        event,
    };
    Entry::new(record, Kind::Version)
}

fn written(path: &str, version: u64, text: &str) -> Entry {
    let (data, from) = (text.to_owned().into(), None);
    entry(path, version, Event::Written { data, from })
}

fn moved(path: &str, version: u64, to: &'static str) -> Entry {
    let to = Some(to.into());
    entry(path, version, Event::Removed { to })
}

fn edge(entries: Vec<Entry>) -> Edge {
    Edge {
        entries,
        ..Edge::default()
    }
}

/// Each record that has content, as `PATH@VERSION`.
fn with_content(entries: &[Entry]) -> Vec<String> {
    let records = entries.iter().map(|entry| &entry.record);
    let kept = records.filter(|record| record.event.content().is_some());
    let name = |record: &Record| format!("{}@{}", printable(&record.path), record.version);
    kept.map(name).collect()
}

/// Forgets `d/key`. Returns the records that are left, and the findings.
fn forget(log: &[Entry], present: &[Entry]) -> (Vec<String>, Vec<(String, Finding)>) {
    let eraser = Eraser::new(log.iter().chain(present), b"d/key", u64::MAX);
    let findings = eraser.leftovers(present);
    let mut left = log.to_vec();
    eraser.erase(&mut left);
    (with_content(&left), Vec::from_iter(findings))
}

#[test]
fn working_copies_are_recognized_by_name() {
    for name in [
        "key~",
        ".key.swp",
        ".key.swo",
        ".key.un~",
        "#key#",
        "key.save",
        "key.tmp.123",
    ] {
        let found = original(format!("d/{name}").as_bytes());
        assert_eq!(found.as_deref(), Some(&b"d/key"[..]), "{name}");
    }
    for name in ["key", "key.bak", "key.tmp", "key.swp", "~", "#", ".swp", ""] {
        assert_eq!(original(name.as_bytes()), None, "{name}");
    }
    for name in ["sedAb3xYz", "XXAb3xYz", ".key.Ab3xYz", "tmp.Ab3xYz0123"] {
        assert!(is_scratch(name.as_bytes()), "{name}");
    }
    for name in ["sed", "key.backup", "storage.cfg", "sed-notes"] {
        assert!(!is_scratch(name.as_bytes()), "{name}");
    }
}

#[test]
fn moved_file_keeps_its_other_versions() {
    let log = [
        written("user.cfg", 1, "user:alice\n"),
        written("user.cfg", 2, SECRET),
        moved("user.cfg", 3, "d/key"),
        written("user.cfg", 4, "user:bob\n"),
    ];
    let (left, findings) = forget(&log, &[]);
    assert_eq!(left, ["user.cfg@1", "user.cfg@4"]);
    assert_eq!(findings, []);
}

#[test]
fn conflicts_are_erased_or_named() {
    let id = id_of(b"d/key", &Version::File(SECRET.into()));
    let other = "0123456789abcdef";
    let file = |name: &str| format!("priv/conflicts/{name}");
    // The description of the first one is missing.
    let data = written(&file(&format!("{id}.data")), 1, SECRET);
    let log = [
        data.clone(),
        written(&file(&format!("{other}.data")), 2, "old\n"),
        written(&file(other), 3, "pmxcfs conflict 1\npath: d/key~\n"),
        written(&file("fedcba9876543210.data"), 4, "unrelated\n"),
    ];
    let (left, findings) = forget(&log, &[data]);
    assert_eq!(left, ["priv/conflicts/fedcba9876543210.data@4"]);
    assert_eq!(findings, [(id, Finding::Conflict)]);
}

#[test]
fn path_raises_no_alarm_for_equal_content() {
    let log = [
        written("d/key", 1, "lock: create\n"),
        written("d/key", 2, SECRET),
        written("clean", 3, "lock: create\n"),
        written("bak", 4, SECRET),
    ];
    let present = [log[2].clone(), written("d/.key.swp", 9, "b0VIM")];
    let (left, findings) = forget(&log, &present);
    assert_eq!(left, ["clean@3", "bak@4"]);
    assert_eq!(findings, [("d/.key.swp".to_owned(), Finding::Current)]);
}

#[test]
fn text_is_erased_everywhere_and_not_taken_back() {
    let subject = Subject::Text(Needle::new(b"correct horse", 0x9e37_79b9_7f4a_7c15));
    let given = vec![
        written("a", 1, SECRET),
        written("a", 1, SECRET),
        written("a", 2, "correct hors"),
        written("b", 3, "correct horse"),
        written("priv/conflicts/0123456789abcdef.data", 4, SECRET),
    ];
    let eraser = Eraser::for_subject(given.iter(), &subject, u64::MAX);
    let findings = [
        ("0123456789abcdef", Finding::Conflict),
        ("b", Finding::Current),
    ];
    assert_eq!(
        eraser.leftovers(&given[2..]),
        findings.map(|it| (it.0.to_owned(), it.1)).into()
    );
    assert_eq!(versions_by_file(&Vec::from_iter(&given))["a"], 2);
    let mut own = edge(given.clone());
    eraser.erase(&mut own.entries);
    assert_eq!(with_content(&own.entries), ["a@2"]);

    let request = |path, version| Edge {
        path,
        ..Edge::at(EdgeKind::Forget, version, 0, 0)
    };
    let (mut forgotten, mut given) = (Forgotten::default(), [edge(given)]);
    forgotten.learn(&[request("older".into(), 1), own, request(subject.path(), 9)]);
    forgotten.erase(&mut given);
    assert_eq!(with_content(&given[0].entries), ["a@2"]);
}

#[test]
fn earlier_releases_ignore_new_requests() {
    let text = Subject::Text(Needle::new(b"hunter2", 7));
    let path = Subject::Path("text 1 1 1 1\n".into());
    for (subject, is_dry) in [(&path, false), (&path, true), (&text, false), (&text, true)] {
        let order = Order {
            subject: subject.clone(),
            is_dry,
        };
        let content = order.encode();
        assert_eq!(content.ends_with(b"\0"), *subject == path && !is_dry);
        assert_eq!(Order::parse(&content), Some(order));
    }
    for odd in ["", "\n", "path a\n", "text 0 1 1 1\n", "text 5 1 1\n"] {
        assert_eq!(Order::parse(odd.as_bytes()), None, "{odd}");
    }
}

proptest! {
    #[test]
    fn needle_agrees_with_plain_search(text in vec(0..3u8, 1..5), data in vec(0..3u8, 0..40), salt: u64) {
        let is_there = data.windows(text.len()).any(|window| window == text);
        prop_assert_eq!(Needle::new(&text, salt).is_in(&data), is_there);
    }
}

#[test]
fn erased_copy_is_not_taken_back() {
    let copy = written("draft", 1, SECRET);
    let mut log = Log {
        edges: vec![edge(vec![copy.clone(), moved("draft", 2, "d/key")])],
        ..Log::default()
    };
    Eraser::new(log.entries(), b"d/key", 9).erase_all(&mut log);
    log.edges.push(Edge {
        path: "d/key".into(),
        ..Edge::at(EdgeKind::Forget, 9, 0, 0)
    });
    let mut stored = Log::default();
    stored.read(log.encode().into());
    let mut forgotten = Forgotten::default();
    forgotten.learn(&stored.edges);
    // A move, and in the next message what was moved.
    forgotten.learn(&[edge(vec![moved("sedAb3xYz", 4, "d/key")])]);
    let mut given = [edge(vec![
        written("sedAb3xYz", 3, "thinned\n"),
        written("draft", 5, "other\n"),
        written("d/key", 9, "later\n"),
    ])];
    forgotten.erase(&mut given);
    assert_eq!(with_content(&given[0].entries), ["draft@5", "d/key@9"]);

    // The checksum is enough, without the move.
    let (mut forgotten, mut given) = (Forgotten::default(), [edge(vec![copy])]);
    stored.edges[0].entries.truncate(1);
    forgotten.learn(&stored.edges);
    forgotten.erase(&mut given);
    assert!(given[0].entries[0].is_erased());
}

#[test]
fn answer_is_parsed_as_it_was_encoded() {
    let mut answer = Answer {
        records: 3,
        backups: vec!["/b 1".to_owned()],
        ..Answer::new(Outcome::Done)
    };
    answer.findings.insert("a b".to_owned(), Finding::Conflict);
    answer.removed.insert("c d".to_owned(), 2);
    assert_eq!(Answer::parse(&answer.encode()).as_ref(), Some(&answer));
    let many = (0..500).map(|number| (number.to_string(), Finding::Current));
    answer.findings.extend(many);
    let cut = Answer::parse(&answer.encode()).unwrap();
    assert_eq!((cut.omitted, cut.findings["a b"]), (301, Finding::Conflict));
    let unknown_lines = Answer::parse("done 2\ncopy a\nsimilar b\n");
    assert_eq!(unknown_lines, Some(Answer::new(Outcome::Done)));
    assert_eq!(Answer::parse(""), None);
}
