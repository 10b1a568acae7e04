//! Single situations, set up by hand in the cluster that the parent module ages at random.

use super::*;

/// The status of 500 guests is sampled every ten minutes, and would fill the default size limit in eleven days.
#[test]
fn old_version_outlasts_large_status() {
    let mut cluster = Cluster::new(5, limits(64 << 10, 90), 0);
    cluster.nodes.truncate(1);
    let path = "storage.cfg";
    cluster.apply(0, &[create(path), put(path, "old"), put(path, "new")]);
    for _ in 0..12 * DAY / 600 {
        cluster.now += 600;
        cluster.apply(0, &[put(BUSY[0], format!("{:42000}", cluster.now))]);
    }
    let (log, timeline) = cluster.read(0, &[], Changes::All);
    cluster.check_limits(&cluster.nodes[0], &log);
    let first = &timeline.lines[path.as_bytes()].listed[0].entry.record;
    assert_eq!(first.event.content().unwrap(), "old");
}

#[test]
fn first_comparison_reads_the_log_in_parts() {
    let mut cluster = Cluster::new(6, limits(2048, 90), 2000);
    for _ in 0..300 {
        cluster.now += 1000;
        cluster.command(1);
    }
    // The same changes are then in other segments, and are divided into other parts.
    cluster.nodes[0] = Node::new(1);
    cluster.start(0);
    cluster.check(0);
    // It fetches a note with the author of each change.
    cluster.fetch(2);
    for node in &mut cluster.nodes {
        node.daemon = None;
        index::remove(node.dir.path()).unwrap();
        node.start(cluster.limits, cluster.now);
    }
    let bytes = cluster.fetch(0);
    assert!(bytes < 4000, "the sums agree: {bytes}");
    for (disk, _) in cluster.nodes.iter().filter_map(|it| it.daemon.as_ref()) {
        let (mut end, whole) = (u64::MAX, disk.read(Changes::All).unwrap().size());
        while end > 0 {
            let part = disk.read_part((0, end - 1)).unwrap();
            assert!(part.size() * 2 < whole, "{} of {whole}", part.size());
            end = part.since;
        }
    }
}

/// The log of node 0 ends in a state that the cluster never had, and the cluster has gone on. The second log is nearly full.
#[test]
fn edit_in_local_mode_costs_no_version_and_fetches_only_what_is_missing() {
    for versions in [60, 85] {
        let mut cluster = Cluster::new(9, limits(1024, 90), 0);
        let paths = Vec::from_iter((0..versions).map(|it| format!("f{it}")));
        for (at, path) in paths.iter().enumerate() {
            cluster.now += 100;
            cluster.apply(at % 3, &[create(path), put(path, format!("{at:10000}"))]);
        }
        cluster.apply(1, &Vec::from_iter(paths.iter().map(|it| put(it, "later"))));
        cluster.fetch(0);
        let size = |cluster: &Cluster| cluster.read(0, &[], Changes::All).0.size();
        let before = size(&cluster);

        let (mut local, seen) = (Arc::clone(&cluster.tree), cluster.now);
        let edit = Arc::make_mut(&mut local).apply(&put("f0", "local"), stamp(0, seen));
        let (change, author) = (edit.change.unwrap(), None);
        let made = SeenChange {
            change,
            author,
            seen,
        };
        cluster.nodes[0].follow(&local, Transition::Changes(vec![made]), seen);
        cluster.nodes[0].daemon = None;
        cluster.apply(1, &[put("f1", "missed"), put("f0", "local")]);
        cluster.start(0);

        assert!(size(&cluster) < before + 10_000, "{versions}");
        let (_, timeline) = cluster.read(0, &[], Changes::All);
        for path in &paths {
            let first = timeline.lines[path.as_bytes()].changes().next().unwrap();
            let len = first.record.event.content().map(|it| it.len());
            assert_eq!(len, Some(10_000), "{path} of {versions}");
        }
    }
}

#[test]
fn pruned_versions_are_fetched_again_only_under_a_higher_limit() {
    let mut cluster = Cluster::new(9, limits(1024, 90), 0);
    for at in 0..85 {
        cluster.now += 100;
        let path = format!("f{at}");
        cluster.apply(0, &[create(&path), put(&path, format!("{at:10000}"))]);
    }
    cluster.fetch(0);
    let mut restart = |kilobytes| {
        cluster.nodes[0].daemon = None;
        cluster.nodes[0].start(limits(kilobytes, 90), cluster.now);
        cluster.nodes[0].follow(&cluster.tree, Transition::Transfer, cluster.now);
        cluster.fetch(0)
    };
    let bytes = restart(512);
    assert!(bytes < 10_000, "{bytes}");
    let bytes = restart(1024);
    assert!(bytes > 300_000, "{bytes}");
}

/// The other nodes lack the authors of all saves, so each window differs.
#[test]
fn first_question_after_many_saves_reads_each_log_a_few_times() {
    let mut cluster = Cluster::new(8, limits(64 << 10, 90), 0);
    let paths = Vec::from_iter((0..130).map(|it| format!("f{it}")));
    cluster.apply(0, &Vec::from_iter(paths.iter().map(|it| create(it))));
    for round in 0..19 {
        let saves = paths.iter().map(|path| put(path, round.to_string()));
        cluster.apply(0, &Vec::from_iter(saves));
    }
    for reader in [0, 1] {
        let files = cluster.nodes.iter().map(|it| segments::list(it.dir.path()));
        let size: u64 = files.flat_map(Result::unwrap).map(|it| it.len).sum();
        let before = bytes_read();
        cluster.fetch(reader);
        let read = bytes_read() - before;
        assert!(read < 10 * size, "{read} bytes for logs of {size}");
    }
    let (_, timeline) = cluster.read(1, &[b"f7"], Changes::None);
    let listed = &timeline.lines[&b"f7"[..]].listed;
    assert!(
        listed[1..]
            .iter()
            .all(|it| it.entry.record.author.is_some())
    );
}

#[test]
fn log_that_cannot_be_read_is_not_taken_for_an_empty_one() {
    let mut cluster = Cluster::new(1, limits(256, 90), 0);
    fs::create_dir(segments::path(cluster.nodes[1].dir.path(), 1)).unwrap();
    let mut daemons = Vec::from_iter(cluster.nodes.iter_mut().filter_map(|it| it.daemon.as_mut()));
    let now = pmxcfs_client::clock::monotonic();
    let mut fetch = |at: usize, other: u32| {
        let (disk, exchange) = &mut *daemons[at];
        exchange.set_others([other].into());
        exchange.fetch_now();
        exchange.advance(Some(disk), now);
        exchange.take_outputs().pop().unwrap()
    };
    assert_eq!(fetch(1, 1), Output::Ended(vec![1]));
    let Output::Send(question) = fetch(0, 2) else {
        panic!()
    };
    let (disk, exchange) = &mut *daemons[1];
    exchange.receive(1, question, Some(disk), now);
    assert_eq!(exchange.take_outputs(), []);

    fs::remove_dir_all(&cluster.nodes[1].dir).unwrap();
    cluster.fetch(1);
}

#[test]
fn question_costs_no_more_after_a_request_to_forget() {
    let mut cluster = Cluster::new(3, limits(2048, 90), 1000);
    for _ in 0..600 {
        cluster.now += 1000;
        cluster.command(1);
    }
    // A request is a file that has no history, so its version is above that of all changes.
    cluster.apply(0, &[mkdir("priv")]);
    let cost = |cluster: &mut Cluster| {
        cluster.fetch(0);
        let before = bytes_read();
        cluster.fetch(0);
        bytes_read() - before
    };
    let usual = cost(&mut cluster);
    cluster.apply(0, &[mkdir(FORGET_REQUESTS)]);
    let (version, checksum) = (cluster.tree.root().version, checksum_of(&cluster.tree));
    let mut request = Edge::at(EdgeKind::Forget, version, checksum, cluster.now);
    request.path = "f0".into();
    for (disk, _) in cluster.nodes.iter_mut().filter_map(|it| it.daemon.as_mut()) {
        disk.store(std::slice::from_ref(&request)).unwrap();
    }
    let later = cost(&mut cluster);
    assert!(later < 2 * usual, "{later} bytes instead of {usual}");
}

#[test]
fn forgetting_leaves_nothing_in_any_file() {
    let mut cluster = Cluster::new(4, limits(256, 90), 100);
    let ops = [("hidden-name", "one"), ("other", "hidden-text")];
    for (path, text) in ops {
        cluster.apply(0, &[create(path), put(path, text), put(path, "later")]);
    }
    cluster.apply(0, &[delete("hidden-name")]);
    (0..5).for_each(|_| cluster.tick());
    let Node { dir, daemon, .. } = &mut cluster.nodes[0];
    let files_with = |text: &str| {
        let files = fs::read_dir(&dir).unwrap().map(|it| it.unwrap().path());
        let has_text = |bytes: Vec<u8>| bytes.windows(text.len()).any(|it| it == text.as_bytes());
        Vec::from_iter(files.filter(|it| has_text(fs::read(it).unwrap())))
    };
    assert!(files_with("hidden-name").contains(&dir.path().join("index.db")));
    let (disk, _) = daemon.as_mut().unwrap();
    for (text, subject) in [
        ("hidden-name", Subject::Path("hidden-name".into())),
        ("hidden-text", Subject::Text(Needle::new(b"hidden-text", 7))),
    ] {
        assert!(!files_with(text).is_empty());
        disk.erase(&subject, u64::MAX).unwrap();
        assert_eq!(files_with(text).first(), None);
        while disk.needs_maintenance() {
            disk.maintain().unwrap();
        }
        assert_eq!(files_with(text).first(), None);
    }
}

/// Only the move shows that the first version of `draft` is a copy, and the two are in different parts of the log.
#[test]
fn forgotten_copy_is_not_fetched_back() {
    let mut cluster = Cluster::new(7, limits(1024, 90), 2000);
    cluster.apply(1, &[create("draft"), put("draft", "hidden-text")]);
    for ops in [vec![rename("draft", "secret")], vec![delete("secret")]] {
        for _ in 0..60 {
            cluster.now += 1000;
            cluster.command(1);
        }
        cluster.apply(1, &ops);
    }
    let has_text = |cluster: &Cluster| {
        let (log, _) = cluster.read(0, &[], Changes::All);
        let mut contents = log.entries().filter_map(|it| it.record.event.content());
        contents.any(|it| it == "hidden-text")
    };
    assert!(has_text(&cluster));
    let (version, checksum) = (cluster.tree.root().version, checksum_of(&cluster.tree));
    let mut request = Edge::at(EdgeKind::Forget, version, checksum, cluster.now);
    (request.path, request.since) = ("secret".into(), version + 1);
    // The other nodes have not heard of the request.
    let (disk, _) = cluster.nodes[0].daemon.as_mut().unwrap();
    disk.store(&[request]).unwrap();
    cluster.fetch(0);
    assert!(!has_text(&cluster));
}

#[test]
fn part_of_a_tree_is_enough_only_if_the_log_ends_in_it() {
    let mut cluster = Cluster::new(3, limits(2048, 90), 100);
    cluster.apply(0, &[create("f"), put("f", "1"), create("other")]);
    cluster.now += 1000;
    cluster.apply(0, &[put("f", "2"), put("other", "1")]);
    let (earlier, _) = cluster.read(0, &[b"f"], Changes::None);
    cluster.apply(0, &[put("f", "3")]);
    // A lock leaves no edge.
    cluster.apply(0, &["priv", "priv/lock", "priv/lock/job"].map(mkdir));
    let (log, whole) = cluster.read(0, &[b"f"], Changes::None);
    let covered = cluster.nodes[0].daemon.as_ref().unwrap().0.covered();
    assert!(covered.as_ref().is_some_and(|it| it.start() < it.end()));
    let listed = |log: &Log, covered: &Option<_>, unrecorded: &[Op]| {
        let (mut log, mut tree) = (log.clone(), (*cluster.tree).clone());
        log.covered.clone_from(covered);
        for op in unrecorded {
            tree.apply(op, stamp(1, cluster.now)).change.unwrap();
        }
        let files = [&b"f"[..], b"corosync.conf"].map(|path| tree.find(path).cloned());
        let files = files.into_iter().flatten().collect();
        let (part, _) = Tree::load(tree.root(), files).unwrap();
        let timeline = Timeline::of_part(&log, &part, Some(1))?;
        Some(timeline.lines[&b"f"[..]].listed.clone())
    };
    assert_eq!(
        listed(&log, &covered, &[]).as_ref(),
        Some(&whole.lines[&b"f"[..]].listed)
    );
    assert_eq!(listed(&log, &None, &[]), None);
    // Someone has deleted the end of the log.
    assert_eq!(listed(&earlier, &covered, &[]), None);
    for op in [delete("f"), put("f", "4"), delete("other")] {
        assert_eq!(listed(&log, &covered, &[op]), None);
    }
}

#[test]
fn question_costs_no_more_in_a_longer_log() {
    let mut cluster = Cluster::new(3, limits(2048, 90), 100);
    cluster.apply(
        0,
        &[create("wanted"), put("wanted", "1"), put("wanted", "2")],
    );
    for _ in 0..1500 {
        cluster.now += 1000;
        cluster.command(1);
    }
    cluster.fetch(0);
    for node in &mut cluster.nodes {
        node.start(cluster.limits, cluster.now);
    }
    let (all, _) = cluster.read(0, &[], Changes::All);
    let (part, timeline) = cluster.read(0, &[b"wanted"], Changes::None);
    assert_eq!(timeline.lines[&b"wanted"[..]].listed.len(), 2);
    assert!(
        part.edges.len() * 10 < all.edges.len(),
        "{}",
        part.edges.len()
    );
    let bytes = cluster.fetch(0);
    assert!(bytes < 4000, "the last comparison is remembered: {bytes}");
    for (disk, _) in cluster.nodes.iter().filter_map(|it| it.daemon.as_ref()) {
        let offered = disk
            .read_part((disk.indexed_until() + 1, u64::MAX))
            .unwrap();
        assert!(offered.edges.len() * 10 < all.edges.len());
    }

    // What is deleted comes back.
    let dir = cluster.nodes[0].dir.path();
    fs::remove_file(segments::path(dir, segments::numbers(dir).unwrap()[0])).unwrap();
    cluster.fetch(0);
    let (_, timeline) = cluster.read(0, &[b"wanted"], Changes::None);
    assert_eq!(timeline.lines[&b"wanted"[..]].listed.len(), 2);
}
