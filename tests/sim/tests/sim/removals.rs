//! Saves of `corosync.conf` that drop nodes.

use sim::replication::removal::{ConfRule, Ending, LISTED, ONE_SIDE, drop_nodes};

#[test]
fn no_save_leaves_two_writable_sides() {
    for nodes in [2, 3, 5] {
        let history = |seed| match drop_nodes(seed, nodes, None) {
            Ok(ending) => ending,
            Err(it) => panic!("{nodes} nodes, seed {seed}: {}: {}", it.checker, it.text),
        };
        let endings = Vec::from_iter((0..40).map(history));
        let count = |wanted| endings.iter().filter(|it| **it == wanted).count();
        assert!(count(Ending::Dropped) >= 10, "{endings:?}");
        assert_eq!(count(Ending::Refused) > 0, nodes > 2, "{endings:?}");
    }
}

#[test]
fn checks_notice_a_missing_rule() {
    for (rule, nodes, checker) in [
        (ConfRule::Listed, 2, LISTED),
        (ConfRule::CountsAll, 3, ONE_SIDE),
    ] {
        let failure = (0..200).find_map(|seed| drop_nodes(seed, nodes, Some(rule)).err());
        assert_eq!(failure.map(|it| it.checker), Some(checker), "{rule:?}");
    }
}
