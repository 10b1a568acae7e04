//! Tests of the cluster log with captured rings, and of its filter.

use proptest::prelude::*;

use super::*;
use crate::wire::vectors;

/// The log as it was on the node that sent `blob`.
fn log_from(blob: &Bytes) -> ClusterLog {
    let mut entries: Vec<LogEntry> = walk_blob(blob).unwrap().collect();
    entries.reverse();
    let mut log = ClusterLog::new("n1");
    for entry in &entries {
        // Bypasses the filter: in a sorted ring, the entries of a node need not ascend.
        note_newest(&mut log.newest, entry);
        log.ring.append(entry);
    }
    log
}

/// A state as the C daemon sends it: with the unused part of the ring.
fn whole(state: &Bytes) -> Vec<u8> {
    let mut blob = state.to_vec();
    blob.resize(RING_LEN, 0);
    blob[..4].copy_from_slice(&u32::try_from(RING_LEN).unwrap().to_le_bytes());
    blob
}

/// Merges the rings in `clog-NAME.bin` on every member; all must get the same ring, byte for byte.
fn assert_merge(members: &[&str], expected: &str) {
    let captured = |name: &str| vectors::bin(&format!("clog-{name}.bin"));
    let blobs: Vec<Bytes> = members.iter().copied().map(captured).collect();
    for (own, name) in members.iter().enumerate() {
        let mut log = log_from(&blobs[own]);
        assert!(whole(&log.state()) == blobs[own], "state of {name}");
        log.merge(&blobs, own);
        let merged = log.ring.encode();
        assert!(whole(&merged) == captured(expected), "merge on {name}");
        assert!(log.state() == merged, "next state of {name}");
    }
}

#[test]
fn merge_of_three_matches_capture() {
    assert_merge(&["state-n1", "state-n2", "state-n3"], "merged");
}

#[test]
fn merge_of_full_rings_matches_capture() {
    assert_merge(&["full-n1", "full-n2"], "full-merged");
}

#[test]
fn merge_of_equal_rings_changes_nothing() {
    for name in ["merged", "full-merged"] {
        assert_merge(&[name, name, name], name);
    }
}

#[test]
fn merge_survives_foreign_blobs() {
    let good = vectors::bin("clog-state-n1.bin");
    let mut damaged = vectors::bin("clog-state-n2.bin").to_vec();
    // Damages the newest entry.
    damaged[552..556].copy_from_slice(&[0xff; 4]);
    let blobs = [
        Bytes::new(),
        good.clone(),
        Bytes::from_static(b"junk junk"),
        damaged.into(),
    ];
    let mut log = log_from(&good);
    log.merge(&blobs, 1);
    assert!(whole(&log.ring.encode()) == good);
}

fn request<'a>(text: &'a str) -> LogRequest<'a> {
    LogRequest {
        pid: 9,
        priority: 6,
        ident: b"root@pam",
        tag: b"x",
        text: text.as_bytes(),
    }
}

fn stamps(log: &ClusterLog) -> Vec<(u32, u32)> {
    log.ring
        .walk()
        .map(|entry| (entry.time(), entry.uid()))
        .collect()
}

#[test]
fn own_entries_survive_clock_step_back() {
    let mut log = ClusterLog::new("n1");
    for now in [100, 100, 40, 101] {
        assert!(log.log(now, &request("x")).is_some());
    }
    assert_eq!(stamps(&log), [(101, 4), (100, 3), (100, 2), (100, 1)]);
}

#[test]
fn own_entries_follow_earlier_process() {
    let mut earlier = ClusterLog::new("n1");
    (0..5).for_each(|_| assert!(earlier.log(100, &request("old")).is_some()));
    let mut log = ClusterLog::new("n1");
    assert!(log.log(90, &request("first")).is_some());
    let blobs = [log.state(), earlier.state()];
    log.merge(&blobs, 0);
    assert!(log.log(95, &request("second")).is_some());
    assert_eq!(stamps(&log)[..2], [(100, 6), (100, 5)]);
    assert_eq!(stamps(&log).len(), 7);
}

#[test]
fn priorities_above_seven_are_not_logged() {
    let mut log = ClusterLog::new("n1");
    let mut request = request("x");
    request.priority = 8;
    assert_eq!(log.log(1, &request), None);
    assert_eq!(log.ring.walk().count(), 0);
}

#[test]
fn entries_seen_before_are_dropped() {
    let mut remote = ClusterLog::new("n2");
    let first = remote.log(10, &request("a")).unwrap();
    let second = remote.log(10, &request("b")).unwrap();
    let third = remote.log(11, &request("c")).unwrap();
    let mut log = ClusterLog::new("n1");
    let results = [&second, &first, &second, &third].map(|entry| log.insert(entry));
    assert_eq!(results, [true, false, false, true]);
}

#[test]
fn dump_has_documented_format() {
    let mut log = ClusterLog::new("n1");
    assert_eq!(log.dump(50, None), "{\n\"data\": [\n]\n}\n");
    let start = LogRequest {
        pid: 8682,
        priority: 6,
        ident: b"root",
        tag: b"cluster",
        text: b"starting cluster log",
    };
    log.log(1_795_299_296, &start);
    let hello = LogRequest {
        pid: 9769,
        priority: 5,
        ident: b"root@pam",
        tag: b"pvedaemon",
        text: "hello \"x\" \t \u{e4}".as_bytes(),
    };
    log.log(1_795_299_327, &hello);
    let expected = r##"{
"data": [
{"uid": 2, "time": 1795299327, "pri": 5, "tag": "pvedaemon", "pid": 9769, "node": "n1", "user": "root@pam", "msg": "hello \"x\" #009 \u00e4"},
{"uid": 1, "time": 1795299296, "pri": 6, "tag": "cluster", "pid": 8682, "node": "n1", "user": "root", "msg": "starting cluster log"}
]
}
"##;
    assert_eq!(log.dump(50, None), expected);
    let uids = |dump: String| [1, 2].map(|uid| dump.contains(&format!("\"uid\": {uid},")));
    assert_eq!(uids(log.dump(50, Some(b"root"))), [true, false]);
    assert_eq!(uids(log.dump(1, None)), [false, true]);
}

#[test]
fn captured_rings_dump_as_json() {
    for name in &vectors::names("clog-", ".bin") {
        let dump = log_from(&vectors::bin(name)).dump(usize::MAX, None);
        let value: serde_json::Value = serde_json::from_str(&dump).expect(name);
        let count = walk_blob(&vectors::bin(name)).unwrap().count();
        assert_eq!(value["data"].as_array().unwrap().len(), count);
    }
}

/// The log of a node that created these entries: (seconds since the previous entry, length of the
/// text).
fn log_of(node: &str, steps: &[(u8, usize)]) -> ClusterLog {
    let mut log = ClusterLog::new(node);
    let mut now = 1000;
    for (step, len) in steps {
        now += u32::from(*step);
        log.log(now, &request(&"t".repeat(*len)));
    }
    log
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn merge_gives_same_result_on_all_members(
        nodes in prop::collection::vec(
            prop::collection::vec((0_u8..3, 0_usize..2000), 0..120), 1..4
        ),
    ) {
        let names = ["n1", "n2", "n3"];
        let mut logs: Vec<ClusterLog> =
            nodes.iter().zip(names).map(|(steps, name)| log_of(name, steps)).collect();
        let blobs: Vec<Bytes> = logs.iter_mut().map(ClusterLog::state).collect();
        for (own, log) in logs.iter_mut().enumerate() {
            log.merge(&blobs, own);
        }
        let rings: Vec<Bytes> = logs.iter().map(|log| log.ring.encode()).collect();
        prop_assert!(rings.iter().all(|ring| *ring == rings[0]));
        let newest: Vec<_> = logs.iter().map(|log| log.newest.clone()).collect();
        prop_assert!(newest.iter().all(|table| *table == newest[0]));
    }

    #[test]
    fn dump_always_parses(
        strings in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..30), 3),
        text in r#"[\\u"0-9a-fx\n]{0,40}"#,
    ) {
        let mut log = ClusterLog::new("n\"1");
        for text in [text.as_bytes(), &strings[2]] {
            log.log(
                1,
                &LogRequest { pid: 1, priority: 1, ident: &strings[0], tag: &strings[1], text },
            );
        }
        let value: serde_json::Value = serde_json::from_str(&log.dump(50, None)).unwrap();
        prop_assert_eq!(value["data"].as_array().unwrap().len(), 2);
    }

    #[test]
    fn damaged_blobs_merge_without_panic(
        damage in prop::collection::vec((0_usize..800, any::<u8>()), 0..40),
    ) {
        let mut blob = vectors::bin("clog-merged.bin").to_vec();
        for (at, byte) in damage {
            blob[at] = byte;
        }
        let mut log = log_of("n1", &[(0, 5)]);
        let own = log.state();
        log.merge(&[own, blob.into()], 0);
        prop_assert!(log.ring.walk().count() >= 1);
        let _: serde_json::Value = serde_json::from_str(&log.dump(50, None)).unwrap();
    }
}
