//! Tests of the whole tree: digests of known trees, and behaviour compared with a plain map.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::test_support::*;

const STAMP: Stamp = stamp(0, 1234);

fn write(path: &str, data: &str) -> Op {
    write_at(path, 0, data, false)
}

fn apply(tree: &mut Tree, op: &Op) -> Result<u32, OpError> {
    tree.apply(op, STAMP).result
}

#[test]
fn checksum_of_known_tree_matches() {
    let tree = reference_tree();
    assert_eq!(tree.root().version, 201);
    assert_eq!(tree.last_inode(), Inode(200));
    assert_eq!(
        hex(&tree.checksum()),
        "6f4b756a5d212d894deba9c2485bf1e0a6a006d94883ff9bef1b941afa137d2b"
    );
}

#[test]
fn write_without_data_sets_exact_size() {
    let mut tree = built(STAMP, &[create("f"), truncate("f", 5)]);
    assert_eq!(tree.find(b"f").unwrap().content, Content::Sparse(5));
    assert_eq!(tree.find(b"f").unwrap().data(), Bytes::from_static(&[0; 5]));
    apply(&mut tree, &write("f", "ab")).unwrap();
    assert_eq!(tree.find(b"f").unwrap().data(), "ab");
}

#[test]
fn sparse_files_are_filled_for_digest() {
    let mut tree = built(STAMP, &[create("f"), truncate("f", 3)]);
    let before = tree.find(b"f").unwrap().digest();
    assert_eq!(tree.fill_sparse().len(), 1);
    let entry = tree.find(b"f").unwrap();
    assert_eq!(entry.content, Content::File(Bytes::from_static(&[0; 3])));
    assert_ne!(entry.digest(), before);
    assert_eq!(tree.total_bytes(), 3);
}

#[test]
fn write_at_offset_keeps_other_bytes() {
    let mut tree = built(STAMP, &[create("f"), write("f", "abcdef")]);
    assert_eq!(apply(&mut tree, &write_at("f", 2, "XY", false)), Ok(2));
    assert_eq!(tree.find(b"f").unwrap().data(), "abXYef");
    assert_eq!(apply(&mut tree, &write_at("f", 1, "-", true)), Ok(1));
    assert_eq!(tree.find(b"f").unwrap().data(), "a-");
    apply(&mut tree, &write_at("f", 4, "z", false)).unwrap();
    assert_eq!(&tree.find(b"f").unwrap().data()[..], b"a-\0\0z");
    apply(&mut tree, &truncate("f", 0)).unwrap();
    assert_eq!(
        tree.find(b"f").unwrap().content,
        Content::File(Bytes::new())
    );
}

#[test]
fn size_limit_includes_offset() {
    let mut tree = built(STAMP, &[create("f")]);
    let at = |offset, len: usize| write_at("f", offset, vec![1; len], false);
    assert_eq!(apply(&mut tree, &at(0, 1 << 20)), Ok(1 << 20));
    assert_eq!(apply(&mut tree, &at(1, 1 << 20)), Err(OpError::TooLarge));
    assert_eq!(apply(&mut tree, &at(u32::MAX, 1)), Err(OpError::TooLarge));
    assert_eq!(
        apply(&mut tree, &truncate("f", (1 << 20) + 1)),
        Err(OpError::TooLarge)
    );
}

#[test]
fn errors_are_checked_in_upstream_order() {
    let mut tree = built(STAMP, &[mkdir("d"), create("f"), create("d/x")]);
    let expect = |tree: &mut Tree, op: Op, error| {
        let before = tree.clone();
        assert_eq!(apply(tree, &op), Err(error), "{op:?}");
        assert_eq!(*tree, before, "{op:?} changed the tree");
    };
    expect(&mut tree, mkdir("no/d"), OpError::NotFound);
    expect(&mut tree, mkdir("f/d"), OpError::NotDirectory);
    expect(&mut tree, mkdir("d/.."), OpError::Access);
    expect(&mut tree, mkdir("d"), OpError::Exists);
    expect(&mut tree, create("d"), OpError::NotDirectory);
    expect(&mut tree, create("f"), OpError::Exists);
    expect(&mut tree, write("d", "x"), OpError::NotDirectory);
    expect(&mut tree, write("none", "x"), OpError::NotFound);
    expect(&mut tree, delete("d"), OpError::NotEmpty);
    expect(&mut tree, delete(""), OpError::Access);
    expect(&mut tree, delete("none"), OpError::NotFound);
    expect(&mut tree, rename("none", "x"), OpError::NotFound);
    expect(&mut tree, rename("f", "d"), OpError::NotEmpty);
    expect(&mut tree, rename("f", "no/f"), OpError::NotFound);
    expect(&mut tree, rename("f", "f"), OpError::Invalid);
    expect(&mut tree, rename("d", "d/y"), OpError::Invalid);
    expect(&mut tree, write("", "x"), OpError::Invalid);
}

#[test]
fn failed_rename_loses_target_like_upstream() {
    let mut tree = built(STAMP, &[mkdir("full"), create("full/x"), mkdir("empty")]);
    let version = tree.root().version;
    let empty = tree.find(b"empty").unwrap().inode;
    let outcome = tree.apply(&rename("full", "empty"), STAMP);
    assert_eq!(outcome.result, Err(OpError::NotEmpty));
    let change = outcome.change.unwrap();
    assert_eq!((change.delete, change.upsert), (Some(empty), None));
    assert_eq!(tree.root().version, version);
    assert!(tree.find(b"empty").is_none() && tree.find(b"full/x").is_some());
}

#[test]
fn rename_keeps_inode_and_replaces_target() {
    let mut tree = built(STAMP, &[create("a"), write("a", "1"), create("b")]);
    let inode = tree.find(b"a").unwrap().inode;
    let replaced = tree.find(b"b").unwrap().inode;
    let outcome = tree.apply(&rename("a", "b"), STAMP);
    assert_eq!(outcome.change.unwrap().delete, Some(replaced));
    assert_eq!(tree.find(b"b").unwrap().inode, inode);
    assert_eq!(tree.find(b"b").unwrap().data(), "1");
    assert!(tree.find(b"a").is_none());
    assert_eq!(tree.entry_count(), 2);
}

#[test]
fn vmid_is_unique_across_nodes_and_types() {
    let mut tree = built(
        STAMP,
        &[
            mkdir("nodes"),
            mkdir("nodes/a"),
            mkdir("nodes/a/qemu-server"),
            mkdir("nodes/a/lxc"),
            mkdir("nodes/b"),
            mkdir("nodes/b/qemu-server"),
            create("nodes/a/qemu-server/100.conf"),
            create("tmp"),
            create("nodes/b/qemu-server/200.conf"),
        ],
    );
    let on_b = "nodes/b/qemu-server/100.conf";
    let exists = Err(OpError::GuestExists);
    assert_eq!(apply(&mut tree, &create(on_b)), exists);
    assert_eq!(apply(&mut tree, &create("nodes/a/lxc/100.conf")), exists);
    assert_eq!(apply(&mut tree, &rename("tmp", on_b)), exists);
    let moved = rename("nodes/a/qemu-server/100.conf", on_b);
    assert_eq!(apply(&mut tree, &moved), Ok(0));
    assert_eq!(&*tree.guests().get(100).unwrap().node, "b");
    assert_eq!(apply(&mut tree, &delete(on_b)), Ok(0));
    assert!(tree.guests().get(100).is_none());
    assert_eq!(apply(&mut tree, &create("nodes/a/lxc/100.conf")), Ok(0));
    // Removing a directory named like a guest's configuration removes the guest from the list, as
    // on every member.
    apply(&mut tree, &mkdir("nodes/a/qemu-server/200.conf")).unwrap();
    apply(&mut tree, &delete("nodes/a/qemu-server/200.conf")).unwrap();
    assert!(tree.guests().get(200).is_none());
}

#[test]
fn lock_is_refreshed_only_by_holder() {
    let mut tree = built(STAMP, &[mkdir("priv"), mkdir("priv/lock")]);
    let taken = tree.apply(&mkdir("priv/lock/x"), stamp(1, 100));
    assert!(matches!(taken.lock, Some(LockEffect::Started(..))));
    let mut refresh = |mtime, stamp| tree.apply(&touch("priv/lock/x", mtime), stamp).result;
    assert_eq!(refresh(0, stamp(1, 101)), Err(OpError::Access));
    assert_eq!(refresh(102, stamp(2, 102)), Err(OpError::Access));
    assert_eq!(refresh(102, stamp(1, 102)), Ok(0));
    assert_eq!(tree.root().mtime, 102);
    let checksum = tree.find(b"priv/lock/x").unwrap().lock_checksum();
    let mut unlock = |checksum| {
        let path = bytes("priv/lock/x");
        tree.apply(&Op::Unlock { path, checksum }, stamp(1, 300))
    };
    assert_eq!(unlock([0; 32]).result, Err(OpError::Access));
    assert_eq!(unlock(checksum).result, Ok(0));
    tree.apply(&mkdir("priv/lock/y"), stamp(1, 1));
    let renamed = tree.apply(&rename("priv/lock/y", "z"), stamp(1, 1));
    assert_eq!(renamed.result, Err(OpError::Access));
}

#[test]
fn lock_age_counts_from_first_sight() {
    let mut tree = built(STAMP, &[mkdir("priv"), mkdir("priv/lock")]);
    let mut table = LockTable::default();
    let outcome = tree.apply(&mkdir("priv/lock/x"), STAMP);
    table.follow(&outcome.lock.unwrap(), 1000);
    let path = bytes("priv/lock/x");
    let checksum = tree.find(&path).unwrap().lock_checksum();
    assert!(!table.expired(&path, &checksum, 1120));
    assert!(table.expired(&path, &checksum, 1121));
    assert!(table.rebuilt(&tree, 1121).expired(&path, &checksum, 1121));
    assert!(
        !table.expired(&path, &[0; 32], 1121),
        "another state restarts the timer"
    );
    assert!(
        !LockTable::default()
            .rebuilt(&tree, 1121)
            .expired(&path, &checksum, 1241)
    );
}

fn row(inode: u64, parent: u64, version: u64, name: &str, content: Content) -> Arc<TreeEntry> {
    let (inode, parent, name) = (Inode(inode), Inode(parent), Name::from(name.as_bytes()));
    Arc::new(TreeEntry::new(inode, parent, version, 0, 0, name, content))
}

fn root_at(version: u64) -> Root {
    Root {
        version,
        writer: 0,
        mtime: 0,
    }
}

#[test]
fn load_reports_each_problem_with_row() {
    let entry = |inode, parent, name, content| row(inode, parent, inode, name, content);
    let file = || Content::File(Bytes::new());
    let root = root_at(50);
    let rows = vec![
        entry(2, 0, "a", file()),
        entry(3, 0, "a", file()),
        entry(4, 99, "lost", file()),
        entry(6, 7, "child-before-parent", file()),
        entry(7, 0, "dir", Content::Directory),
    ];
    let issues = Tree::load(root, rows).unwrap_err();
    assert_eq!(issues.len(), 2);
    assert!(
        issues[0]
            .to_string()
            .contains("inode 3 (name 'a', parent 0): same directory")
    );
    assert!(issues[1].to_string().contains("inode 4"));

    let rows = vec![
        entry(8, 9, "x", Content::Directory),
        entry(9, 8, "y", Content::Directory),
        entry(60, 0, "late", file()),
        entry(61, 60, "below-a-file", file()),
    ];
    let (tree, issues) = Tree::load(root, rows).unwrap();
    assert_eq!(tree.entry_count(), 5);
    let count = |problem| issues.iter().filter(|it| it.problem == problem).count();
    assert_eq!(count(LoadProblem::Cycle), 2);
    assert_eq!(count(LoadProblem::InodeAboveVersion), 2);
    assert_eq!(count(LoadProblem::ParentIsFile), 1);
    assert_eq!(tree.path_of(Inode(8)), None);
}

/// Reference implementation: a plain map from path to content; `None` is a directory.
#[derive(Default)]
struct Model(BTreeMap<String, Option<Vec<u8>>>);

impl Model {
    fn parent_ok(&self, path: &str) -> Result<(), OpError> {
        match path.rsplit_once('/') {
            None => Ok(()),
            Some((dir, _)) => match self.0.get(dir) {
                None => Err(OpError::NotFound),
                Some(None) => Ok(()),
                Some(Some(_)) => Err(OpError::NotDirectory),
            },
        }
    }

    fn is_full(&self, path: &str) -> bool {
        self.0
            .keys()
            .any(|key| key.starts_with(&format!("{path}/")))
    }

    fn apply(&mut self, op: &Op) -> Result<(), OpError> {
        let path = String::from_utf8(op.path().to_vec()).unwrap();
        match op {
            Op::Mkdir { .. } | Op::Create { .. } => {
                self.parent_ok(&path)?;
                let dir = matches!(op, Op::Mkdir { .. });
                match self.0.get(&path) {
                    Some(None) if !dir => return Err(OpError::NotDirectory),
                    Some(_) => return Err(OpError::Exists),
                    None => {}
                }
                self.0.insert(path, (!dir).then(Vec::new));
            }
            Op::Write {
                offset,
                data,
                truncate,
                ..
            } => {
                self.parent_ok(&path)?;
                let content = self.0.get_mut(&path).ok_or(OpError::NotFound)?;
                let content = content.as_mut().ok_or(OpError::NotDirectory)?;
                let end = *offset as usize + data.len();
                if end > content.len() || *truncate {
                    content.resize(end, 0);
                }
                content[*offset as usize..end].copy_from_slice(data);
            }
            Op::Delete { .. } => {
                self.0.get(&path).ok_or(OpError::NotFound)?;
                if self.is_full(&path) {
                    return Err(OpError::NotEmpty);
                }
                self.0.remove(&path);
            }
            Op::Rename { to, .. } => {
                let to = String::from_utf8(to.to_vec()).unwrap();
                self.0.get(&path).ok_or(OpError::NotFound)?;
                if !self.0.contains_key(&to) {
                    self.parent_ok(&to)?;
                }
                if self.is_full(&to) {
                    return Err(if path == to {
                        OpError::Invalid
                    } else {
                        OpError::NotEmpty
                    });
                }
                if path == to || to.rsplit_once('/').is_some_and(|(dir, _)| dir == path) {
                    return Err(OpError::Invalid);
                }
                if self.is_full(&path) {
                    self.0.remove(&to);
                    return Err(OpError::NotEmpty);
                }
                let content = self.0.remove(&path).unwrap();
                self.0.insert(to, content);
            }
            Op::Mtime { .. } => {
                self.parent_ok(&path)?;
                self.0.get(&path).ok_or(OpError::NotFound)?;
            }
            Op::Save { .. } | Op::Unlock { .. } => {}
        }
        Ok(())
    }
}

fn any_path() -> impl Strategy<Value = String> {
    prop::collection::vec(prop::sample::select(vec!["a", "b", "c"]), 1..4)
        .prop_map(|parts| parts.join("/"))
}

fn any_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        3 => any_path().prop_map(|path| mkdir(&path)),
        3 => any_path().prop_map(|path| create(&path)),
        3 => (any_path(), 0_u32..20, prop::collection::vec(any::<u8>(), 1..10), any::<bool>())
            .prop_map(|(path, offset, data, truncate)| write_at(&path, offset, data, truncate)),
        1 => any_path().prop_map(|path| truncate(&path, 0)),
        3 => (any_path(), any_path()).prop_map(|(from, to)| rename(&from, &to)),
        2 => any_path().prop_map(|path| delete(&path)),
        1 => (any_path(), any::<u32>()).prop_map(|(path, mtime)| touch(&path, mtime)),
    ]
}

fn contents(tree: &Tree) -> BTreeMap<String, Option<Vec<u8>>> {
    let entries = tree.entries().values().map(|entry| {
        let path = String::from_utf8(tree.path_of(entry.inode).unwrap()).unwrap();
        (path, (!entry.is_dir()).then(|| entry.data().to_vec()))
    });
    entries.collect()
}

fn save_in_steps(tree: &mut Tree, path: &str, data: &[u8]) -> Result<u32, OpError> {
    let temporary = format!("{path}.tmp.10");
    apply(tree, &create(&temporary))?;
    apply(tree, &put(&temporary, data))?;
    apply(tree, &rename(&temporary, path))
}

#[test]
fn save_follows_guests_and_observed_files() {
    let dirs = ["nodes", "nodes/a", "nodes/a/lxc", "nodes/b", "nodes/b/lxc"];
    let mut tree = built(STAMP, &dirs.map(mkdir));
    let mut in_steps = tree.clone();
    for (path, result) in [
        ("nodes/a/lxc/100.conf", Ok(0)),
        ("nodes/a/lxc/100.conf", Ok(0)),
        ("user.cfg", Ok(0)),
        ("nodes/b/lxc/100.conf", Err(OpError::GuestExists)),
    ] {
        assert_eq!(apply(&mut tree, &save(path, "text")), result);
        assert_eq!(save_in_steps(&mut in_steps, path, b"text"), result);
        assert_eq!(tree.guests(), in_steps.guests());
        assert_eq!(tree.observed(), in_steps.observed());
    }
    assert!(tree.apply(&save("corosync.conf", ""), STAMP).touched_conf);
    let large = vec![0; MAX_FILE_SIZE as usize + 1];
    assert_eq!(apply(&mut tree, &save("f", large)), Err(OpError::TooLarge));
}

proptest! {
    #[test]
    fn save_leaves_the_tree_of_its_steps(
        ops in prop::collection::vec(any_op(), 0..60),
        path in any_path(),
        data in prop::collection::vec(any::<u8>(), 0..4),
    ) {
        let mut before = Tree::new();
        ops.iter().for_each(|op| drop(before.apply(op, STAMP)));
        let (mut tree, mut in_steps) = (before.clone(), before.clone());
        let outcome = tree.apply(&save(&path, &data), STAMP);
        match before.find(path.as_bytes()).is_some_and(|it| it.is_dir()) {
            true => prop_assert_eq!(outcome.result, Err(OpError::NotDirectory)),
            false => prop_assert_eq!(outcome.result, save_in_steps(&mut in_steps, &path, &data)),
        }
        prop_assert!(tree == in_steps && tree.total_bytes() == in_steps.total_bytes());
        outcome.change.inspect(|it| before.redo(it));
        prop_assert!(before == tree);
    }

    #[test]
    fn tree_matches_plain_map(ops in prop::collection::vec(any_op(), 0..60)) {
        let (mut tree, mut model) = (Tree::new(), Model::default());
        for op in &ops {
            let before = tree.clone();
            let version = tree.root().version;
            let outcome = tree.apply(op, STAMP);
            let expected = model.apply(op);
            prop_assert_eq!(outcome.result.map(|_| ()), expected, "{:?}", op);
            let stepped = tree.root().version - version;
            prop_assert_eq!(stepped, u64::from(outcome.result.is_ok()));
            prop_assert_eq!(outcome.change.is_none(), tree == before);
        }
        prop_assert_eq!(contents(&tree), model.0);
        let bytes: u64 = tree.entries().values().map(|e| u64::from(e.size())).sum();
        prop_assert_eq!(tree.total_bytes(), bytes);
        let rows = tree.entries().values().cloned();
        let (loaded, issues) = Tree::load(tree.root(), rows.collect()).unwrap();
        prop_assert!(issues.is_empty());
        prop_assert_eq!(loaded.checksum(), tree.checksum());
        prop_assert!(loaded == tree);
    }
}

/// If the cost were quadratic in the depth, this test would take minutes.
#[test]
fn deep_chain_is_loaded_linearly() {
    const DEPTH: u64 = 100_000;
    let root = root_at(DEPTH);
    let entry = |inode, parent| row(inode, parent, 1, "d", Content::Directory);
    let chain = || (1..=DEPTH).map(|inode| entry(inode, inode - 1));
    let (tree, issues) = Tree::load(root, chain().collect()).unwrap();
    assert_eq!(issues, []);
    let deepest = tree.path_of(Inode(DEPTH)).unwrap();
    assert_eq!(deepest.len() as u64, 2 * DEPTH - 1);
    // The same chain, closed to a cycle.
    let ring = chain().skip(1).chain([entry(1, DEPTH)]);
    let (_, issues) = Tree::load(root, ring.collect()).unwrap();
    assert_eq!(issues.len() as u64, DEPTH);
}
