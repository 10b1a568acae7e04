//! Large, odd and damaged input; merges on top of each other; the cost.

use std::time::Duration;

use nix::time::ClockId;

use super::super::conflicts::{MAX_BYTES, MAX_COUNT};
use super::super::record::Version;
use super::table::world;
use super::*;
use crate::memdb::{MAX_FILE_SIZE, MAX_TOTAL_BYTES};

/// Removes the files of a conflict.
fn resolve(world: &mut World, record: &Record) {
    let path = format!("{CONFLICTS}/{}", record.id());
    world.online().rm(&path).rm(&format!("{path}{DATA_SUFFIX}"));
}

#[test]
fn odd_names_and_largest_file_are_kept() {
    let path = [b"priv/\xff\n%41: ", &[b'x'; 240][..]].concat();
    let data = vec![0xfe; MAX_FILE_SIZE as usize];
    let mut w = world();
    w.offline().put(&path, &data);
    w.online().put(&path, "theirs");
    w.merge(Scope::All, true);
    let record = w.records().remove(0);
    assert_eq!(record.path, path);
    assert!(record.kept == Version::File(data.into()));
    assert!(
        w.log[0].ends_with("did not write a private file"),
        "{:?}",
        w.log
    );
}

#[test]
fn conflicts_beyond_limits_wait_on_node() {
    let large = usize::try_from(MAX_BYTES).unwrap() / 100;
    for (size, fitting) in [(large, 99), (1, usize::try_from(MAX_COUNT).unwrap())] {
        let mut w = world();
        for n in 0..fitting + 2 {
            w.offline().put(format!("f{n}"), vec![b'o'; size]);
            w.online().put(format!("f{n}"), "theirs");
        }
        w.add(Scope::All, true);
        w.finish();
        let records = w.records();
        assert_eq!((records.len(), w.queue.len()), (fitting, 2));
        let is_full = |line: &&String| line.contains("it is full");
        assert_eq!(w.log.iter().filter(is_full).count(), 1);
        assert!(w.log.len() < 15, "{}", w.log.len());
        w.online().put("a", "other change");
        assert_eq!(w.next(), Step::Idle);

        records[..2]
            .iter()
            .for_each(|record| resolve(&mut w, record));
        w.finish();
        assert_eq!((w.records().len(), w.queue.len()), (fitting, 0));
    }
}

#[test]
fn file_in_place_of_directory_blocks_conflicts() {
    let mut w = world();
    w.offline().put("a", "own");
    w.online().put("a", "theirs").put(CONFLICTS, "in the way");
    w.add(Scope::All, true);
    w.finish();
    assert!(w.log[0].contains("'priv/conflicts' is not a directory"));
    w.online().rm(CONFLICTS);
    w.finish();
    assert_eq!(w.conflicts(), ["write a own"]);
}

#[test]
fn conflicts_about_conflicts_do_not_nest() {
    let mut w = world();
    w.offline().put("a", "own");
    w.online().put("a", "theirs");
    let mut again = w.clone();
    w.merge(Scope::All, true);
    // Both sides have the same conflict, found by different nodes.
    let record = Record {
        node: "n2".to_owned(),
        ..w.records().remove(0)
    };
    again
        .offline()
        .put(format!("{CONFLICTS}/{}", record.id()), record.description());
    again.offline().put(format!("{CONFLICTS}/notes"), "own");
    again.cluster = w.cluster;
    again.online().put(format!("{CONFLICTS}/notes"), "theirs");
    again.merge(Scope::All, true);
    assert_eq!(
        again.conflicts(),
        ["write a own", "write priv/conflicts/notes own"]
    );
}

#[test]
fn conflict_that_cluster_gets_meanwhile_does_not_nest() {
    for (name, conflicts) in [("0123456789abcdef.data", 0), ("cafe", 1)] {
        let mut w = world();
        w.offline().put(format!("{CONFLICTS}/{name}"), "own");
        w.add(Scope::All, true);
        w.online().put(format!("{CONFLICTS}/{name}"), "theirs");
        w.finish();
        assert_eq!(w.records().len(), conflicts, "{name}");
    }
}

#[test]
fn rejected_change_becomes_conflict() {
    let mut w = world();
    w.offline().put("a", "own");
    w.add(Scope::All, true);
    let mut attempts = 0;
    for _ in 0..100 {
        match w.next() {
            Step::Submit(ops) if ops[0].0.path() == "a" => {
                attempts += 1;
                w.queue
                    .submitted(vec![Outcome::Refused("no space".to_owned())]);
            }
            step => drop(w.run(step)),
        }
    }
    assert_eq!(w.records()[0].reason, "the cluster rejected it: no space");
    assert_eq!(attempts, 3);
}

#[test]
fn creation_that_was_never_submitted_is_tried_again() {
    let mut w = world();
    w.offline().mkdir("new");
    w.add(Scope::All, true);
    w.run_steps(1);
    w.queue.interrupted();
    w.online().put("b", "meanwhile");
    w.finish();
    assert!(w.cluster.find(b"new").is_some());
}

#[test]
fn damaged_row_is_kept_and_reported() {
    let mut w = world();
    w.offline().put("a", "own").put("b", "own");
    w.add(Scope::All, true);
    let row = w.rows[&1].clone();
    // The first has a valid checksum, but more fields than this version knows.
    let mut damaged = vec![[&row[..], &crc32fast::hash(&row).to_le_bytes()].concat()];
    for at in 0..row.len() {
        let mut flipped = row.to_vec();
        flipped[at] ^= 1;
        damaged.extend([flipped, row[..at].to_vec()]);
    }
    for row in damaged {
        let mut w = w.clone();
        w.rows.insert(1, row.into());
        w.restart_after(0);
        w.finish();
        assert_eq!([w.text("a").unwrap(), w.text("b").unwrap()], ["own", "old"]);
        assert!(w.log[0].starts_with("cannot read 1 saved") && w.rows.contains_key(&1));
    }
}

#[test]
fn second_return_during_merge_repeats_nothing() {
    for steps in 0..6 {
        let mut w = world();
        w.offline().put("a", "own").put("new", "own");
        w.add(Scope::All, true);
        // The node applies these steps alone, and then takes the cluster's tree again.
        let cluster = w.cluster.clone();
        w.run_steps(steps);
        w.own = std::mem::replace(&mut w.cluster, cluster);
        w.offline().put("b", "later");
        w.merge(Scope::All, true);
        let texts = ["a", "b"].map(|path| w.text(path).unwrap());
        assert_eq!(texts, ["own", "later"]);
        if steps < 5 {
            assert_eq!(w.text("new").as_deref(), Some("own"), "{steps}");
            assert!(w.records().is_empty(), "{steps}: {:?}", w.conflicts());
        } else {
            // The content was submitted: the cluster may have had the file, and deleted it.
            assert_eq!(w.conflicts(), ["write new own"]);
        }
    }
}

#[test]
fn later_change_of_waiting_path_is_kept() {
    let mut w = world();
    for (text, rows) in [("own", 1), ("own", 1), ("later", 2)] {
        w.offline().put("a", text);
        w.add(Scope::All, true);
        assert_eq!((w.rows.len(), w.queue.has_conf()), (rows, false));
    }
    let mut moot = w.clone();
    w.finish();
    assert_eq!(w.conflicts(), ["write a later"]);
    assert!(w.log[0].contains("did not write 'a'"));
    // The first change becomes a conflict, and then the cluster gets its content.
    moot.online().put("a", "later");
    moot.run_steps(1);
    moot.online().put("a", "own");
    moot.finish();
    assert!(moot.conflicts().is_empty());
}

#[test]
fn later_change_of_attempted_path_is_kept() {
    let mut w = world();
    w.offline().put("a", "own");
    w.add(Scope::All, true);
    w.run_steps(1);
    // Under forced quorum, the node writes with its own ID, as the merge does.
    Editor(&mut w.own, OWN).put("a", "later");
    w.merge(Scope::All, true);
    assert_eq!(w.conflicts(), ["write a later"]);
}

#[test]
fn nodes_restore_together_after_takeover() {
    let mut w = world();
    w.offline().put("new", "quorate");
    w.add(Scope::Takeover { parted: None }, true);
    // Another node has come as far as the empty file.
    w.online().run(&Op::Create { path: bytes("new") });
    w.finish();
    assert_eq!(w.text("new").unwrap(), "quorate");
    assert!(w.records().is_empty());
}

#[test]
fn file_that_another_node_created_meanwhile_stays() {
    for (scope, steps, text) in [
        (Scope::All, 0, None),
        (Scope::All, 1, None),
        (Scope::Takeover { parted: None }, 0, Some("theirs")),
        (Scope::Takeover { parted: None }, 0, Some("")),
    ] {
        let mut w = world();
        w.offline().put("new", "own");
        w.add(scope, true);
        w.restart_after(steps);
        w.online().run(&Op::Create { path: bytes("new") });
        if let Some(text) = text {
            w.online().put("new", text);
        }
        w.finish();
        assert_eq!(w.conflicts(), ["write new own"]);
    }
}

#[test]
fn change_that_does_not_fit_becomes_conflict_once_there_is_room() {
    let mut w = world();
    w.offline().put("w", "large").put("x", "fits");
    w.offline().put("y", "too");
    while let Some(free @ 1..) = (MAX_TOTAL_BYTES - 4).checked_sub(w.cluster.total_bytes()) {
        let size = usize::try_from(free.min(MAX_FILE_SIZE.into())).unwrap();
        w.online().put(format!("large/{free}"), vec![0; size]);
    }
    w.add(Scope::All, true);
    w.finish();
    assert_eq!((w.text("x").unwrap().as_str(), w.queue.len()), ("fits", 2));
    // Other nodes can take the tree beyond its limit. What does not grow still fits.
    let mut beyond = w.clone();
    beyond.online().put("b", "longer");
    beyond.offline().put("a", "own");
    beyond.add(Scope::All, true);
    beyond.finish();
    assert_eq!(beyond.text("a").unwrap(), "own");
    w.online().rm("large");
    w.finish();
    assert_eq!(w.records()[0].reason, "the cluster file system is full");
}

#[test]
fn record_with_invalid_path_is_rejected() {
    for (path, is_valid) in [("a/b", true), ("a/../b", false), ("a\0", false)] {
        let record = Record {
            path: bytes(path),
            kept: Version::Directory,
            reason: "why".to_owned(),
            node: "n1".to_owned(),
            time: 1,
            is_timed: false,
            base: None,
            cluster: None,
            rule: None,
        };
        let parsed = Record::parse(&record.id(), record.description().as_bytes(), None);
        assert_eq!(parsed.ok(), is_valid.then_some(record));
    }
}

fn cpu_time() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().unwrap().into()
}

#[test]
#[ignore = "a measurement: run with --ignored --nocapture"]
fn cost() {
    println!("files    changed  compare  merge    saves  syncs");
    for (files, every) in [(10_000, 100), (100_000, 100), (10_000, 1), (100_000, 1)] {
        let path = |n: usize| format!("dir{}/file{n}", n % 100);
        let mut base = Tree::new();
        for n in 0..files {
            Editor(&mut base, 1).put(path(n), [b'b'; 500]);
        }
        let mut w = World::new(base);
        for n in (0..files).step_by(every) {
            w.offline().put(path(n), [b'o'; 500]);
        }
        let start = cpu_time();
        w.add(Scope::All, true);
        let (compared, changed) = (cpu_time(), w.queue.len());
        let (mut saves, mut syncs) = (0, 0);
        while !w.queue.is_empty() {
            let step = w.next();
            saves += usize::from(matches!(step, Step::Save(_)));
            syncs += usize::from(step == Step::Sync);
            w.run(step);
        }
        let [compare, merge] = [compared - start, cpu_time() - compared];
        println!("{files:<8} {changed:<8} {compare:<8.0?} {merge:<8.0?} {saves:<6} {syncs}");
    }
}

/// The VMIDs that a firewall must not name are looked up once for each chunk.
#[test]
#[ignore = "a measurement: run with --ignored --nocapture"]
fn cost_of_firewalls() {
    println!("guests  directory  merge");
    for (guests, dir) in [
        (2000, "other"),
        (2000, "firewall"),
        (10_000, "other"),
        (10_000, "firewall"),
    ] {
        let mut base = Tree::new();
        for id in 100..100 + guests {
            let text = format!(
                "net0: virtio=BC:24:11:00:{:02X}:{:02X}\n",
                id >> 8,
                id & 255
            );
            let text = text + &"key: value\n".repeat(45);
            Editor(&mut base, 1).put(format!("nodes/n1/qemu-server/{id}.conf"), text);
        }
        let mut w = World::new(base);
        w.session = Some(1);
        for id in 100..100 + guests {
            w.offline().put(format!("{dir}/{id}.fw"), "rules");
        }
        let start = cpu_time();
        w.merge(Scope::All, true);
        assert!(w.conflicts().is_empty());
        println!("{guests:<7} {dir:<10} {:.0?}", cpu_time() - start);
    }
}
