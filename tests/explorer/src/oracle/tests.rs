//! Shows the oracle results that were made up, right and wrong, so that its verdicts do not depend on the product.

use pmxcfs::memdb::{Op, Stamp, Tree};

use crate::{
    cluster::Cluster,
    event::Shape,
    objects::{FIRST_TEXT, LOCK, Object, guest_path, write},
};

/// n2 takes over the guests of n1, which then boots alone.
const IN_TURN: &str = "shutdown 1, work 2, alone 1";

fn after(shape: Shape, events: &str) -> Cluster {
    let mut cluster = Cluster::new(shape).unwrap().extended();
    cluster.play_all(&events.parse().unwrap()).unwrap();
    cluster
}

fn apply(tree: &mut Tree, writer: u32, op: &Op) {
    let outcome = tree.apply(op, Stamp { writer, mtime: 0 });
    outcome.result.unwrap();
}

fn create(tree: &mut Tree, path: &str, text: &str) {
    let (path, text) = (path.to_owned(), text.to_owned());
    apply(
        tree,
        1,
        &Op::Create {
            path: path.clone().into(),
        },
    );
    apply(tree, 1, &write(path.into(), text.into()));
}

fn tree_of(cluster: &Cluster, node: usize) -> Tree {
    cluster.hosts[node].disk.stored.tree.clone()
}

/// The tree of n2, in which n1 has its guests back.
fn with_guests_on_n1(cluster: &Cluster, is_listed: bool) -> Tree {
    let mut tree = tree_of(cluster, 1);
    let (from, to) = (guest_path(1, 100).into(), guest_path(0, 100).into());
    apply(&mut tree, 1, &Op::Rename { from, to });
    create(&mut tree, &guest_path(0, 101), FIRST_TEXT);
    apply(
        &mut tree,
        1,
        &Op::Mkdir {
            path: "priv/conflicts".into(),
        },
    );
    for id in [100, 101].into_iter().filter(|_| is_listed) {
        let text = format!("path: {}", guest_path(1, id));
        create(&mut tree, &format!("priv/conflicts/{id}"), &text);
    }
    tree
}

/// The tree of a node, with the lock of this writer or none.
fn with_lock(cluster: &Cluster, node: usize, writer: Option<u32>) -> Tree {
    let mut tree = tree_of(cluster, node);
    if tree.find(LOCK.as_bytes()).is_some() {
        apply(&mut tree, 1, &Op::Delete { path: LOCK.into() });
    }
    writer.inspect(|it| apply(&mut tree, *it, &Op::Mkdir { path: LOCK.into() }));
    tree
}

/// The rule that is violated if all nodes meet, and show this tree. The order in which they do makes no difference.
fn verdict(cluster: &Cluster, tree: &Tree) -> Option<&'static str> {
    let all = Vec::from_iter(0..cluster.hosts.len());
    let in_order = |nodes: Vec<usize>| {
        let mut oracle = cluster.oracle.clone();
        for &node in &nodes {
            oracle.watches(node, tree, &all)?;
            oracle.shows(node, tree, &all, None)?;
        }
        oracle.meet(&all);
        nodes
            .iter()
            .try_for_each(|node| oracle.rests(*node, tree, &all, true))
    };
    let verdicts = [all.clone(), all.iter().rev().copied().collect()].map(in_order);
    assert_eq!(verdicts[0].is_ok(), verdicts[1].is_ok(), "{verdicts:?}");
    verdicts[0].as_ref().err().map(|it| it.rule)
}

/// A tree with the status that n1 has saved, which no result may lack.
fn with_status_of_n1(cluster: &Cluster, mut tree: Tree) -> Tree {
    let (own, path) = (tree_of(cluster, 0), Object::LrmStatus(0).to_string());
    if let Some(status) = own.find(path.as_bytes()) {
        let path = bytes::Bytes::from(path);
        if tree.find(&path).is_none() {
            apply(&mut tree, 1, &Op::Create { path: path.clone() });
        }
        apply(&mut tree, 1, &write(path, status.data()));
    }
    tree
}

/// Whether the move of n2 may stand, and whether n1 may keep its guests.
fn allowed(shape: Shape, events: &str) -> [bool; 2] {
    let cluster = after(shape, events);
    [tree_of(&cluster, 1), with_guests_on_n1(&cluster, true)]
        .map(|it| verdict(&cluster, &with_status_of_n1(&cluster, it)).is_none())
}

#[test]
fn node_that_has_been_writable_must_keep_its_guests() {
    for (shape, events) in [
        (Shape::QDevice, "shutdown 1, work 2, alone 1, run 1"),
        (Shape::QDevice, "shutdown 1, work 2, alone 1, run 1, stop 1"),
        (Shape::Three, "shutdown 1, work 2, alone 1, run 1"),
        (Shape::TwoNode, "run 1, cut 1, work 2"),
        (Shape::Three, "run 1, stop 2, local 2"),
    ] {
        let cluster = after(shape, events);
        let rule = verdict(&cluster, &tree_of(&cluster, 1));
        assert_eq!(rule, Some("a running guest stays"), "{events}");
        assert_eq!(allowed(shape, events), [false, true], "{events}");
        assert!(verdict(&cluster, &with_guests_on_n1(&cluster, false)).is_some());
    }
}

#[test]
fn isolated_node_vetoes_nothing() {
    for events in ["run 1, cut 1, work 2", "run 1, stop 1, work 2"] {
        assert_eq!(allowed(Shape::QDevice, events), [true, false], "{events}");
    }
}

#[test]
fn node_that_merely_boots_first_vetoes_nothing() {
    for more in ["", "run 1, halt 1"] {
        let events = format!("{IN_TURN}, {more}");
        assert_eq!(allowed(Shape::QDevice, &events), [true, false], "{events}");
    }
}

#[test]
fn serving_majority_overrules_a_running_guest() {
    let events = "cut 1, work 2, force 1, run 1";
    assert_eq!(allowed(Shape::Three, events), [true, false]);
}

#[test]
fn guest_that_runs_on_both_sides_may_go_back() {
    let events = "run 1, cut 1, work 2, run 2";
    assert!(allowed(Shape::TwoNode, events)[1]);
}

#[test]
fn running_holder_keeps_its_lock() {
    let cluster = after(Shape::QDevice, "shutdown 1, lock 2, alone 1, lock 1");
    assert_eq!(
        [Some(1), Some(2), None].map(|it| verdict(&cluster, &with_lock(&cluster, 0, it))),
        [
            None,
            Some("no lock outlives a boot to displace another"),
            Some("a running holder keeps its lock")
        ]
    );
}

#[test]
fn lock_of_local_mode_must_go_once_the_cluster_has_released_its_own() {
    let cluster = after(Shape::Three, "stop 1, local 1, lock 2, lock 2");
    assert_eq!(
        [None, Some(1)].map(|it| verdict(&cluster, &with_lock(&cluster, 0, it))),
        [None, Some("an outdated lock of local mode is dropped")]
    );
}

#[test]
fn node_without_its_database_completes_no_majority() {
    let cluster = after(Shape::Three, "shutdown 3, work 1, outage, wipe 2, boot 3");
    let pairs = [[0, 1], [1, 2], [0, 2]];
    assert_eq!(
        pairs.map(|it| cluster.oracle.is_majority(&it)),
        [false, false, true]
    );
    assert_eq!(verdict(&cluster, &tree_of(&cluster, 0)), None);
    assert!(verdict(&cluster, &tree_of(&cluster, 2)).is_some());
}

#[test]
fn work_on_c_daemons_may_be_listed_only_if_it_meets_a_serving_majority() {
    for (events, may_be_listed) in [
        ("c-work 2, boot 1", false),
        ("c-work 2, boot 1, boot 3", true),
    ] {
        let cluster = after(Shape::Three, events);
        assert_eq!(verdict(&cluster, &tree_of(&cluster, 1)), None);
        let listed = verdict(&cluster, &with_guests_on_n1(&cluster, true));
        assert_eq!(listed.is_none(), may_be_listed, "{events}");
        assert!(verdict(&cluster, &with_guests_on_n1(&cluster, false)).is_some());
    }
}

#[test]
fn write_bits_need_a_change_unless_its_caller_still_waits() {
    let cluster = after(Shape::Three, "stop 1, edit 2");
    let rule = |unanswered| {
        let (mut oracle, old) = (cluster.oracle.clone(), tree_of(&cluster, 0));
        let verdict = oracle.shows(0, &old, &[0, 1, 2], unanswered);
        verdict.err().map(|it| it.rule)
    };
    let edit = cluster.oracle.changes.len() - 1;
    assert_eq!(rule(None), Some("write bits come with all changes"));
    assert_eq!(rule(Some(edit - 1)), rule(None));
    assert_eq!(rule(Some(edit)), None);
}
