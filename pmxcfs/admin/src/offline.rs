//! Changes the tree in a database that no daemon is using.

use anyhow::Result;
use bytes::Bytes;
use pmxcfs_client::clock;
use pmxcfs_core::{
    memdb::{Change, Op, Stamp, Tree, is_lock_path, split},
    merge::record::Version,
};
use pmxcfs_store::database::{self, Store};

use crate::database::Database;

/// Writes one file into a database, together with its directory at the top of the tree.
pub(super) fn store_file(database: &Database, path: &str, text: Bytes) -> Result<()> {
    let (path, mtime) = (path.as_bytes(), clock::unix_seconds_u32());
    let opened = Store::open(database.dir(), mtime)?;
    let (mut tree, mut changes) = (opened.tree.clone(), Vec::new());
    for (path, version) in [
        (split(path).0, Version::Directory),
        (path, Version::File(text)),
    ] {
        for op in operations(&tree, path, &version, mtime) {
            let outcome = tree.apply(&op, Stamp { writer: 0, mtime });
            outcome.result?;
            changes.extend(outcome.change);
        }
    }
    commit(database, opened.store, &opened.tree, &changes)
}

/// Stores changes of the tree `before`; durable on return. On a member, these are offline changes.
pub(super) fn commit(
    database: &Database,
    store: Store,
    before: &Tree,
    changes: &[Change],
) -> Result<()> {
    let backups = database::backup_folder(&database.path)?;
    let storage = Box::new(database::SqliteStorage::new(store, backups));
    let mut storage = pmxcfs_core::dcdb::offline_storage(before, storage, getrandom::u64()?)?;
    storage.commit(changes)?;
    Ok(storage.syncer().sync()?)
}

/// Operations that make an entry of the tree match one of the backup.
pub(super) fn operations(tree: &Tree, path: &[u8], version: &Version, mtime: u32) -> Vec<Op> {
    let path = Bytes::copy_from_slice(path);
    let data = match version {
        Version::File(data) => Some(data.clone()),
        _ => None,
    };
    let known = tree.find(&path);
    let is_same = known.is_some_and(|entry| match &data {
        None => entry.is_dir(),
        Some(data) => !entry.is_dir() && entry.data() == data,
    });
    let mut ops = Vec::new();
    match &data {
        None if known.is_none() => ops.push(Op::Mkdir { path: path.clone() }),
        Some(data) if !is_same => {
            if known.is_none() {
                ops.push(Op::Create { path: path.clone() });
            }
            if known.is_some() || !data.is_empty() {
                ops.push(Op::Write {
                    path: path.clone(),
                    offset: 0,
                    data: data.clone(),
                    truncate: true,
                });
            }
        }
        // The operation itself rejects a file in place of a directory.
        None if !is_same => ops.push(Op::Mkdir { path: path.clone() }),
        _ => {}
    }
    let is_on_time = known.is_some_and(|entry| entry.mtime == mtime);
    // The time of a lock shows its age, so it is not overwritten.
    if !(is_same && is_on_time || is_lock_path(&path)) {
        ops.push(Op::Mtime { path, mtime });
    }
    ops
}
