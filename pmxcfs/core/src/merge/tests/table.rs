//! What becomes of each kind of offline change.

use super::super::{
    detect, estimate_fork,
    receipts::{Receipt, key_of},
};
use super::*;
use crate::numbers::{SessionId, TreeVersion};

const GUEST_1: &str = "nodes/n1/qemu-server/100.conf";
const MOVED_2: &str = "nodes/n2/qemu-server/100.conf";
const MOVED_3: &str = "nodes/n3/qemu-server/100.conf";
const GUEST_3: &str = "nodes/n3/qemu-server/300.conf";
const NONE: [&str; 0] = [];

fn conf(version: u32, address: u8) -> String {
    format!(
        "quorum {{\n provider: corosync_votequorum\n}}\ntotem {{\n cluster_name: c\n version: 2\n \
         config_version: {version}\n}}\nnodelist {{\n node {{\n name: n3\n nodeid: 3\n \
         ring0_addr: 10.0.0.{address}\n }}\n}}\n"
    )
}

pub(super) fn world() -> World {
    let mut base = Tree::new();
    Editor(&mut base, 1)
        .put("corosync.conf", conf(5, 3))
        .put(GUEST_1, "guest")
        .put("nodes/n1/pve-ssl.pem", "cert")
        .put("nodes/n1/lrm_status", "idle")
        .put("nodes/n2/lxc/200.conf", "container")
        .put(GUEST_3, "own guest")
        .put("nodes/gone/lxc/900.conf", "old guest")
        .put("nodes/gone/lrm_status", "idle")
        .mkdir("priv/lock/held")
        .put("dir/file", "old")
        .put("a", "old")
        .put("b", "old");
    World::new(base)
}

/// The merged worlds with and without a known base, and with and without a restart of the daemon.
fn merged(scope: Scope, change: impl Fn(&mut World)) -> [World; 4] {
    [(true, false), (false, false), (true, true), (false, true)].map(|(has_base, restarts)| {
        let mut world = world();
        change(&mut world);
        world.add(scope, has_base);
        if restarts {
            world.restart_after(1);
        }
        world.finish();
        assert!(world.queue.is_empty());
        world
    })
}

#[test]
fn change_of_one_side_stands() {
    for w in merged(Scope::All, |w| {
        w.offline()
            .put("a", "own")
            .put("x/y/new", "new")
            .rm("nodes/n1/pve-ssl.pem")
            .rm(GUEST_3);
        w.offline()
            .mkdir("empty")
            .put("zero", "")
            .mv("dir/file", "renamed");
        w.online().put("b", "theirs").put("other", "theirs");
    }) {
        let texts = ["a", "x/y/new", "zero", "renamed", "b", "other"].map(|p| w.text(p).unwrap());
        assert_eq!(texts, ["own", "new", "", "old", "theirs", "theirs"]);
        assert_eq!((w.text(GUEST_3), w.text("dir/file")), (None, None));
        assert!(w.cluster.find(b"empty").unwrap().is_dir());
        assert_eq!(w.conflicts(), NONE);
        assert_eq!(w.log, ["offline changes: 8 merged"]);
    }
}

#[test]
fn alike_changes_need_nothing() {
    let mut w = world();
    w.offline().put("a", "same").rm("b").put("new", "same");
    w.online().put("new", "same").rm("b").put("a", "same");
    w.add(Scope::All, true);
    assert!(w.rows.is_empty());
    assert_eq!(w.next(), Step::Idle);
}

#[test]
fn rewrite_with_same_text_is_no_change() {
    let mut w = world();
    w.offline().put("a", "old").put("b", "own");
    w.online().put("a", "theirs").put("b", "old");
    w.merge(Scope::All, true);
    assert_eq!(
        [w.text("a").unwrap(), w.text("b").unwrap()],
        ["theirs", "own"]
    );
    assert_eq!(w.conflicts(), NONE);
}

#[test]
fn different_changes_conflict() {
    for w in merged(Scope::All, |w| {
        w.offline().put("a", "own").put("b", "own").rm("dir/file");
        w.online()
            .put("a", "theirs")
            .rm("b")
            .put("dir/file", "theirs");
    }) {
        assert_eq!(
            (w.text("a").unwrap().as_str(), w.text("b")),
            ("theirs", None)
        );
        assert_eq!(w.text("dir/file").unwrap(), "theirs");
        assert_eq!(
            w.conflicts(),
            ["delete dir/file", "write a own", "write b own"]
        );
        assert!(w.log.last().unwrap().contains("0 merged, 3 kept"));
    }
}

#[test]
fn vmid_in_two_places_conflicts() {
    for w in merged(Scope::All, |w| {
        w.offline()
            .put("nodes/n3/lxc/101.conf", "own")
            .mv(GUEST_1, MOVED_3);
        w.online()
            .put("nodes/n1/qemu-server/101.conf", "theirs")
            .mv(GUEST_1, MOVED_2);
    }) {
        assert_eq!(w.text(MOVED_2).unwrap(), "guest");
        let moved = format!("write {MOVED_3} guest");
        assert_eq!(w.conflicts(), ["write nodes/n3/lxc/101.conf own", &moved]);
        assert!(w.records().iter().any(|it| it.reason.contains(MOVED_2)));
        assert!(w.cluster.find(b"nodes/n3/lxc").is_some());
    }
}

#[test]
fn guest_of_another_member_moves() {
    for w in merged(Scope::All, |w| {
        w.offline()
            .mv(GUEST_1, MOVED_3)
            .put("edit", "edited")
            .mv("edit", MOVED_3);
        w.offline()
            .mv("nodes/n2/lxc/200.conf", "nodes/n3/lxc/200.conf")
            .mv("nodes/gone/lxc/900.conf", "nodes/n3/lxc/900.conf")
            .rm("nodes/gone");
    }) {
        assert_eq!(
            (w.text(GUEST_1), w.text(MOVED_3).unwrap().as_str()),
            (None, "edited")
        );
        assert_eq!(w.text("nodes/n3/lxc/200.conf").unwrap(), "container");
        assert_eq!(w.conflicts(), NONE);
    }
}

#[test]
fn moved_guest_stays_deleted() {
    for w in merged(Scope::All, |w| {
        w.offline().mv(GUEST_1, MOVED_3);
        w.online().rm(GUEST_1);
    }) {
        assert_eq!(w.conflicts(), [format!("write {MOVED_3} guest")]);
    }
}

#[test]
fn deletion_of_members_waits() {
    for w in merged(Scope::All, |w| {
        w.offline().rm("nodes/n1").rm("nodes/n2/lxc/200.conf");
        w.offline().rm("corosync.conf").rm("nodes/gone");
    }) {
        let kept = [
            "corosync.conf",
            "nodes/n1",
            "nodes/n1/pve-ssl.pem",
            "nodes/n1/qemu-server",
            GUEST_1,
            "nodes/n2/lxc/200.conf",
        ];
        assert_eq!(w.conflicts(), kept.map(|path| format!("delete {path}")));
        assert!(
            kept.iter()
                .all(|path| w.cluster.find(path.as_bytes()).is_some())
        );
        assert!(w.text("nodes/n1/lrm_status").is_some());
        assert!(w.cluster.find(b"nodes/gone").is_none());
    }
}

#[test]
fn locks_and_status_files_that_cannot_be_merged_leave_no_trace() {
    let mut w = world();
    w.offline().rm("priv/lock/held").mkdir("priv/lock/own");
    w.offline()
        .put("nodes/n1/lrm_status", "own")
        .rm("nodes/gone/lrm_status")
        .put("a.tmp.77", "half");
    w.online().put("nodes/n1/lrm_status", "theirs");
    w.returning_node.abandoned = crate::merge::held(&w.own);
    w.add(Scope::All, true);
    assert!(w.rows.is_empty());
    w.offline().put("a.tmp.", "without a process ID");
    w.add(Scope::All, true);
    assert_eq!(w.rows.len(), 1);
}

#[test]
fn repaired_conf_reaches_cluster_first() {
    for version in [5, 6] {
        let mut w = world();
        w.offline().put("a", "own");
        w.offline().put("corosync.conf", conf(version, 33));
        w.add(Scope::All, true);
        assert!(w.queue.has_conf() && !w.queue.is_empty());
        w.finish();
        assert!(!w.queue.has_conf());
        assert_eq!(w.text("corosync.conf").unwrap(), conf(version, 33));
        let written = |path: &[u8]| w.cluster.find(path).unwrap().version;
        assert!(written(b"corosync.conf") < written(b"a"));
    }
}

#[test]
fn broken_or_older_conf_conflicts() {
    for text in [conf(4, 33), "totem {".to_owned(), String::new()] {
        let mut w = world();
        w.offline().put("corosync.conf", &text);
        w.merge(Scope::All, true);
        assert_eq!(w.text("corosync.conf").unwrap(), conf(5, 3));
        assert_eq!(w.records()[0].kept.data(), text.as_bytes());
    }
}

#[test]
fn conf_that_ends_encryption_by_mistake_conflicts() {
    let with =
        |version, line: &str| conf(version, 3).replace("totem {", &format!("totem {{\n {line}"));
    for (line, is_merged) in [("secuath: on", false), ("secauth: off", true)] {
        let (active, edited) = (with(5, "secauth: on"), with(6, line));
        let mut base = Tree::new();
        Editor(&mut base, 1).put("corosync.conf", &active);
        let mut w = World::new(base);
        w.offline().put("corosync.conf", &edited);
        w.merge(Scope::All, true);
        let wanted = if is_merged { edited } else { active };
        assert_eq!(w.text("corosync.conf").unwrap(), wanted);
        assert_eq!(w.records().is_empty(), is_merged);
    }
}

#[test]
fn files_and_directories_swap() {
    for w in merged(Scope::All, |w| {
        w.offline()
            .rm("a")
            .put("a/in", "new")
            .rm("dir")
            .put("dir", "file");
    }) {
        assert_eq!(
            [w.text("a/in").unwrap(), w.text("dir").unwrap()],
            ["new", "file"]
        );
        assert_eq!(w.conflicts(), NONE);
    }
}

#[test]
fn missing_parents_are_created() {
    for w in merged(Scope::All, |w| {
        w.offline().put("dir/new", "own");
        w.online().rm("dir");
    }) {
        assert_eq!(
            (w.text("dir/new").unwrap().as_str(), w.text("dir/file")),
            ("own", None)
        );
    }
}

#[test]
fn damage_is_no_change() {
    for has_base in [false, true] {
        let mut w = world();
        w.offline().put("a", "own");
        let until = w.own.version();
        w.offline().rm(GUEST_3).put("b", "from a backup");
        w.merge(Scope::Repaired { until }, has_base);
        let texts = ["a", "b", GUEST_3].map(|path| w.text(path).unwrap());
        assert_eq!(texts, ["own", "old", "own guest"]);
        assert_eq!(w.records().len(), usize::from(has_base));
    }
}

#[test]
fn doubtful_versions_are_kept_but_not_applied() {
    let mut w = world();
    w.offline().put("b", "certainly outdated");
    w.doubt.above = Some(w.own.version());
    let mut own = w.offline();
    own.put("nodes/n3/lrm_status", "status")
        .put("alike", "same");
    let conflict = format!("{CONFLICTS}/0123456789abcdef.data");
    own.put("new/file", "doubtful")
        .put("a", "doubtful")
        .put(&conflict, "");
    w.base = w.own.clone();
    w.offline().put("later", "own");
    w.online().put("alike", "same").put(&conflict, "whole");
    let until = w.own.version();
    w.offline().put("made up", "by the repair");
    w.merge(Scope::Repaired { until }, false);
    assert_eq!(
        w.conflicts(),
        ["write a doubtful", "write new/file doubtful"]
    );
    let texts = ["a", "b", "later", &conflict].map(|path| w.text(path).unwrap());
    assert_eq!(texts, ["old", "old", "own", "whole"]);
}

/// The cluster may have lost the empty file in a repair, or never had it.
#[test]
fn file_of_a_conflict_that_was_filled_after_the_fork_is_not_taken_for_resolved() {
    let conflict = format!("{CONFLICTS}/0123456789abcdef.data");
    let mut w = world();
    w.offline().put(&conflict, "");
    w.base = w.own.clone();
    w.offline().put(&conflict, "the only copy");
    w.merge(Scope::All, true);
    assert_eq!(w.text(&conflict).unwrap(), "the only copy");
}

#[test]
fn doubtful_file_of_a_conflict_fills_the_clusters_empty_one() {
    let conflict = format!("{CONFLICTS}/0123456789abcdef.data");
    let mut w = world();
    w.doubt.above = Some(w.own.version());
    w.offline().put(&conflict, "the only copy");
    w.base = w.own.clone();
    let path = bytes(&conflict);
    w.online().mkdir(CONFLICTS).run(&Op::Create { path });
    w.merge(Scope::All, false);
    assert_eq!(w.text(&conflict).unwrap(), "the only copy");
}

#[test]
fn what_repaired_cluster_lacks_is_kept() {
    let conflict = format!("{CONFLICTS}/0123456789abcdef.data");
    let mut w = world();
    w.offline().put(&conflict, "kept earlier");
    w.base = w.own.clone();
    w.doubt.is_cluster_damaged = true;
    w.offline().put("new", "own");
    let mut cluster = w.online();
    cluster.rm("dir").put("a", "later").mv("b", "renamed");
    cluster
        .rm(GUEST_3)
        .put(GUEST_3.replace("n3", "n1"), "restored");
    w.merge(
        Scope::Unverified {
            until: TreeVersion::ZERO,
        },
        false,
    );
    assert_eq!(w.conflicts(), ["write dir/file old"]);
    let texts = ["new", &conflict].map(|path| w.text(path).unwrap());
    assert_eq!(texts, ["own", "kept earlier"]);
}

#[test]
fn unverified_tree_gives_local_changes_only() {
    let mut w = world();
    let until = w.own.version();
    Editor(&mut w.own, 2).put("b", "stale");
    w.offline().put("a", "own").rm(GUEST_3);
    w.merge(Scope::Unverified { until }, false);
    let texts = ["a", "b", GUEST_3].map(|path| w.text(path).unwrap());
    assert_eq!(texts, ["own", "old", "own guest"]);
}

#[test]
fn base_overrules_versions_of_other_history() {
    let mut w = world();
    w.offline().put("a", "own").put("new", "own");
    w.cluster = Tree::new();
    w.online().put("a", "theirs").put("new", "theirs");
    let until = w.own.version();
    w.merge(Scope::Unverified { until }, true);
    assert_eq!(w.conflicts(), ["write a own", "write new own"]);
}

#[test]
fn last_write_before_fork_is_no_change() {
    let mut w = world();
    w.cluster = Tree::new();
    w.online().put("b", "of another history");
    w.add(Scope::All, false);
    assert!(w.rows.is_empty());
}

#[test]
fn takeover_swaps_roles() {
    for w in merged(Scope::Takeover { parted: None }, |w| {
        w.offline()
            .put("a", "quorate")
            .put("new", "quorate")
            .put("nodes/n3/lxc/301.conf", "quorate")
            .rm("nodes/n2/lxc/200.conf");
        w.online().put("a", "away").put("b", "away").rm("dir/file");
        w.online().rm("nodes/n1").rm("corosync.conf");
        w.online().mv(GUEST_3, "nodes/n2/lxc/300.conf");
        w.online().mv("nodes/gone/lxc/900.conf", "aside");
    }) {
        let texts = ["a", "new", "b", GUEST_1, "nodes/n1/pve-ssl.pem"].map(|p| w.text(p).unwrap());
        assert_eq!(texts, ["quorate", "quorate", "away", "guest", "cert"]);
        assert_eq!(w.text("corosync.conf").unwrap(), conf(5, 3));
        assert_eq!(
            (w.text("dir/file"), w.text("nodes/n2/lxc/200.conf")),
            (None, None)
        );
        let conflicts = w.conflicts();
        assert_eq!(conflicts.len(), 7, "{conflicts:?}");
        assert!(conflicts.contains(&format!("delete {GUEST_1}")));
        assert!(conflicts.contains(&"write a away".to_owned()));
    }
}

#[test]
fn merged_file_is_listed_once_unless_the_cluster_has_it_in_the_same_directory() {
    let create = |path: &str| Op::Create { path: bytes(path) };
    for (theirs, is_doubted, has_later_twin, listed) in [
        ("dir/new", false, false, 0),
        ("priv/new", false, false, 1),
        ("priv/new", true, false, 1),
        ("priv/new", false, true, 1),
    ] {
        let mut w = world();
        w.doubt.above = is_doubted.then(|| w.own.version());
        w.offline().run(&create("dir/new"));
        w.online().run(&create(theirs));
        let fork = w.own.version();
        if has_later_twin {
            // Two merges of one change make the same entry in trees that have parted.
            Editor(&mut w.own, 1).run(&create("twin"));
            w.online().run(&create("twin"));
        }
        let trees = Divergence {
            own: &w.own,
            cluster: &w.cluster,
            fork,
            doubt: w.doubt,
            base: None,
            scope: Scope::All,
            sessions: &[],
            caution: None,
            node: &w.returning_node,
        };
        let mut merged = Receipt::default();
        merged.add_file(key_of(b"dir/new"), SessionId(1), TreeVersion(1));
        let found = detect::changes(&trees, &merged, true);
        let own = found.iter().filter(|change| change.path == "dir/new");
        assert_eq!(
            own.filter(|it| it.is_conflict()).count(),
            listed,
            "{theirs} {is_doubted} {has_later_twin}"
        );
    }
}

#[test]
fn fork_is_highest_common_entry() {
    let mut w = world();
    w.offline().put("a", "own");
    w.online().put("c", "theirs");
    let last = w.own.version();
    assert_eq!(estimate_fork(&w.own, &w.cluster, last), w.base.version());
    assert_eq!(estimate_fork(&w.own, &Tree::new(), last), TreeVersion::ZERO);
}
