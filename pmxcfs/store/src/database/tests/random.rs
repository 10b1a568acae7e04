//! Random histories, committed in batches of random size.

use proptest::prelude::*;

use super::*;

fn any_path() -> impl Strategy<Value = String> {
    let names = prop::sample::select(vec!["a", "b", "c", "nodes/n", "priv/lock/x"]);
    let below = prop::sample::select(vec!["", "/d"]);
    (names, below).prop_map(|(name, below)| format!("{name}{below}"))
}

fn any_op() -> impl Strategy<Value = Op> {
    let path = any_path;
    prop_oneof![
        path().prop_map(|path| mkdir(&path)),
        path().prop_map(|path| create(&path)),
        (path(), 0..2000_u32, 0..3000_usize, any::<bool>()).prop_map(
            |(path, offset, len, truncate)| write_at(&path, offset, vec![b'x'; len], truncate)
        ),
        (path(), 0..20_u32).prop_map(|(path, len)| truncate(&path, len)),
        (path(), path()).prop_map(|(from, to)| rename(&from, &to)),
        path().prop_map(|path| delete(&path)),
        (path(), any::<u32>()).prop_map(|(path, mtime)| touch(&path, mtime)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn stored_rows_match_tree(
        batches in prop::collection::vec(prop::collection::vec(any_op(), 1..8), 1..12),
        other in prop::collection::vec(any_op(), 0..20),
    ) {
        let (dir, mut opened) = filled(&["nodes", "priv", "priv/lock"].map(mkdir));
        for batch in &batches {
            let outcomes = batch.iter().map(|op| opened.tree.apply(op, STAMP));
            let changes: Vec<_> = outcomes.filter_map(|outcome| outcome.change).collect();
            opened.store.commit(&changes).unwrap();
        }
        let crashed = crash_copy(dir.path());
        let again = open(crashed.path());
        prop_assert_eq!(&again.tree, &opened.tree);
        prop_assert_eq!(again.tree.checksum(), opened.tree.checksum());

        let mut leader = Tree::new();
        for op in &other {
            leader.apply(op, STAMP);
        }
        opened.store.replace(&opened.tree, &leader).unwrap();
        let again = reopen(opened.store);
        prop_assert_eq!(&again.tree, &leader);
        prop_assert_eq!(again.tree.checksum(), leader.checksum());
    }

    #[test]
    fn names_can_have_any_bytes(name in prop::collection::vec(1..=255_u8, 1..40)) {
        prop_assume!(!name.contains(&b'/') && name != b"." && name != b"..");
        let (_dir, opened) = filled(&[Op::Create { path: name.into() }]);
        prop_assert_eq!(reopen(opened.store).tree, opened.tree);
    }
}
