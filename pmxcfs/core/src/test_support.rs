//! Operations and trees for tests. The tests of the crates above this one include this file too.

use bytes::Bytes;

use super::memdb::{Change, Op, Stamp, Tree};

pub(crate) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn mkdir(path: &str) -> Op {
    Op::Mkdir { path: bytes(path) }
}

pub(crate) fn create(path: &str) -> Op {
    Op::Create { path: bytes(path) }
}

pub(crate) fn delete(path: &str) -> Op {
    Op::Delete { path: bytes(path) }
}

pub(crate) fn rename(from: &str, to: &str) -> Op {
    let (from, to) = (bytes(from), bytes(to));
    Op::Rename { from, to }
}

pub(crate) fn touch(path: &str, mtime: u32) -> Op {
    let path = bytes(path);
    Op::Mtime { path, mtime }
}

pub(crate) fn write_at(path: &str, offset: u32, data: impl AsRef<[u8]>, truncate: bool) -> Op {
    Op::Write {
        path: bytes(path),
        offset,
        data: Bytes::copy_from_slice(data.as_ref()),
        truncate,
    }
}

/// Replaces the content of a file.
pub(crate) fn put(path: &str, data: impl AsRef<[u8]>) -> Op {
    write_at(path, 0, data, true)
}

pub(crate) fn save(path: &str, data: impl AsRef<[u8]>) -> Op {
    let (path, data) = (bytes(path), Bytes::copy_from_slice(data.as_ref()));
    Op::Save { path, data }
}

pub(crate) fn truncate(path: &str, len: u32) -> Op {
    write_at(path, len, "", true)
}

/// Creates a file with that content.
pub(crate) fn new_file(path: &str, data: impl AsRef<[u8]>) -> [Op; 2] {
    [create(path), put(path, data)]
}

pub(crate) const fn stamp(writer: u32, mtime: u32) -> Stamp {
    Stamp { writer, mtime }
}

/// Applies operations that must succeed.
pub(crate) fn apply_all(tree: &mut Tree, stamp: Stamp, ops: &[Op]) -> Vec<Change> {
    let apply = |op| {
        let outcome = tree.apply(op, stamp);
        assert!(outcome.result.is_ok(), "{op}: {:?}", outcome.result);
        outcome.change.unwrap()
    };
    ops.iter().map(apply).collect()
}

/// The tree that these operations build.
pub(crate) fn built(stamp: Stamp, ops: &[Op]) -> Tree {
    let mut tree = Tree::new();
    apply_all(&mut tree, stamp, ops);
    tree
}

/// A tree whose digests in Proxmox VE's pmxcfs are known.
pub(crate) fn reference_tree() -> Tree {
    let names = (0..100).map(|number| format!("testfile{number}"));
    let file = |name: String| [create(&name), write_at(&name, 0, [0; 32768], false)];
    built(stamp(0, 1234), &names.flat_map(file).collect::<Vec<_>>())
}
