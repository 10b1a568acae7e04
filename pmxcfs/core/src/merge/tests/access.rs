//! No step of a merge gives a restricted file new readers.

use super::*;
use crate::{
    access_rules::RuleSet,
    layout::{LAST_RULES, RULES},
};

const CLOSED: &str = "db root 0600\n";

fn world(rules: Option<&str>) -> World {
    let mut base = Tree::new();
    Editor(&mut base, 1).mkdir("priv").put("db/old", "old");
    if let Some(rules) = rules {
        Editor(&mut base, 1).put(RULES, rules);
    }
    let mut world = World::new(base);
    world.session = Some(1);
    world
}

/// Merges, with a restart after each number of steps. While a file has the content "secret", only root may read `db`.
fn merged(start: &World) -> World {
    let run = |restart| {
        let mut world = start.clone();
        world.add(Scope::All, true);
        for count in 0.. {
            if count == restart {
                world.queue = MergeQueue::load(world.rows.clone());
            }
            match world.next() {
                Step::Idle => break,
                Step::Submit(ops) => {
                    let outcomes = ops.iter().map(|(op, condition)| {
                        let outcome = world.apply(op, *condition);
                        let texts = ["db/old", "db/key"].map(|path| world.text(path));
                        let is_closed = RuleSet::of(&world.cluster).grant("db").is_private();
                        assert!(is_closed || !texts.contains(&Some("secret".into())), "{op}");
                        outcome
                    });
                    let outcomes = outcomes.collect();
                    world.queue.submitted(outcomes);
                }
                step => drop(world.run(step)),
            }
        }
        assert!(world.queue.is_empty() && world.rows.is_empty());
        world
    };
    (0..40).for_each(|restart| drop(run(restart)));
    run(-1)
}

fn conflicting(world: &World) -> Vec<Bytes> {
    world.records().into_iter().map(|it| it.path).collect()
}

#[test]
fn new_rule_precedes_its_files() {
    for base in [None, Some("a g 0640\n")] {
        let mut world = world(base);
        let text = format!("# mine\n{CLOSED}bin root 0755\n");
        world.offline().put(RULES, &text).put("db/key", "secret");
        let world = merged(&world);
        assert_eq!(world.text(RULES), Some(text));
        assert_eq!(world.text("db/key").unwrap(), "secret");
        assert_eq!(world.conflicts(), [""; 0]);
    }
}

#[test]
fn conflicting_rules_leave_the_stricter_ones() {
    let mut world = world(Some("gone g 0640\n"));
    let own = "gone g 0640\ndb h 0640\nbin root 0755\nempty root 0600\n";
    world.offline().put(RULES, own).put("db/key", "secret");
    world.online().put(RULES, "db g 0640 # why\nweb g 0640\n");
    let world = merged(&world);
    let both = "db root 0600 # why\nweb g 0640\nempty root 0600\n";
    assert_eq!(world.text(RULES).unwrap(), both);
    assert_eq!(world.text("db/key").unwrap(), "secret");
    assert_eq!(conflicting(&world), [RULES]);
}

#[test]
fn rule_that_the_cluster_has_removed_returns_with_a_file() {
    let mut world = world(Some(CLOSED));
    world.online().put(RULES, "#\n");
    assert_eq!(merged(&world).text(RULES).unwrap(), "#\n");
    world.offline().put("db/key", "secret");
    let first = merged(&world);
    assert_eq!(first.text("db/key").unwrap(), "secret");

    // A copy of the node brings nothing new, so the admin's next decision stands.
    (world.cluster, world.copy) = (first.cluster, 1);
    world.online().put("db/key", "plain").put(RULES, "#\n");
    assert_eq!(merged(&world).text(RULES).unwrap(), "#\n");
}

#[test]
fn files_without_a_rule_are_restricted_on_plain_nodes() {
    let plain = || {
        let mut base = Tree::new();
        let mut editor = Editor(&mut base, 1);
        editor.mkdir("priv").put("db/old", "old");
        editor.put("nodes/n1/plain", "").put(RULES, "#\n");
        let mut world = World::new(base);
        world.session = Some(1);
        world
    };
    const OPEN: &str = "db www-data 0640\n";
    let mut world = plain();
    world.offline().put("db/key", "secret");
    world.online().put(RULES, OPEN);
    assert_eq!(merged(&world).text(RULES).unwrap(), CLOSED);

    let mut world = plain();
    world.offline().put(RULES, OPEN);
    world.online().put("db/key", "theirs");
    assert_eq!(conflicting(&merged(&world)), [RULES]);
}

#[test]
fn conflict_keeps_its_rule_and_is_not_named_in_the_log() {
    let mut world = world(Some(CLOSED));
    world.offline().put("db/key", "secret");
    world.online().put(RULES, "#\n").put("db/key", "plain");
    let world = merged(&world);
    assert_eq!(world.records()[0].rule.as_deref(), Some(CLOSED.trim()));
    assert!(!world.log.concat().contains("db/key"), "{:?}", world.log);
}

#[test]
fn directory_opens_last_and_only_with_what_the_admin_has_seen() {
    let mut base = world(Some(CLOSED)).base;
    Editor(&mut base, 1).put("db/old", "secret");
    let mut world = World::new(base);
    world.session = Some(1);
    world.offline().put("db/old", "plain").put(RULES, "#\n");
    assert_eq!(merged(&world).text(RULES).unwrap(), "#\n");
    world.online().put("db/key", "secret");
    assert_eq!(conflicting(&merged(&world)), [RULES]);
}

#[test]
fn missing_file_of_rules_opens_nothing() {
    let mut world = world(Some(CLOSED));
    let mut other = world.clone();
    world.offline().mv(RULES, LAST_RULES);
    world.online().put("db/key", "secret");
    assert_eq!(conflicting(&merged(&world)), [RULES]);

    other.online().mv(RULES, LAST_RULES).put("db/key", "secret");
    other.offline().put(LAST_RULES, "#\n");
    assert_eq!(merged(&other).conflicts(), [""; 0]);
}

#[test]
fn files_are_conflicts_if_their_rule_cannot_be_written() {
    let mut world = world(None);
    world.offline().put(RULES, CLOSED);
    world.offline().put("db/key", "secret").put("other", "x");
    world.online().mkdir(RULES);
    let world = merged(&world);
    assert!(conflicting(&world).contains(&"db/key".into()));
    assert_eq!(world.text("other").unwrap(), "x");
}
