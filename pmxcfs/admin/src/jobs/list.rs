//! `pmxcfs locks`: lists the locks, with their holders and waiters.
//!
//! Only the database knows which node has a lock, also for the locks of other programs.

use std::{collections::BTreeMap, fs::Metadata, os::unix::fs::MetadataExt as _, path::Path};

use anyhow::Result;
use pmxcfs_client::{lock::queue::parse_ticket, members::Members, mount::Mount};
use pmxcfs_core::{
    layout::LOCKS,
    memdb::{printable, split},
};
use pmxcfs_store::database::Outline;
use serde::Serialize;

use crate::database::Database;

#[derive(Default)]
struct Row {
    /// Unknown if the database lags behind the mount.
    node: Option<String>,
    /// `None` if the lock is free.
    refreshed: Option<u32>,
    /// The nodes of the waiters, by the number of their ticket.
    waiting: BTreeMap<u64, String>,
}

/// A lock that is held or waited for.
#[derive(Debug, Serialize)]
pub struct ListedLock {
    /// Its name in `priv/lock`.
    pub name: String,
    /// The node that holds it; unknown if the database lags behind the mount.
    pub node: Option<String>,
    /// When it was taken or refreshed, in seconds since 1970; `None` if it is free.
    pub refreshed: Option<u32>,
    /// The nodes of the waiters, in their order.
    pub waiting: Vec<String>,
}

/// The locks of a mount, by name. Without a database, that of this node is taken.
///
/// # Errors
/// If the tree is not mounted, or the database cannot be read.
pub fn list(mountpoint: &Path, database: Option<&Path>) -> Result<Vec<ListedLock>> {
    let rows = rows(&Mount::open(mountpoint)?, &Database::new(database))?;
    let listed = |(name, row): (String, Row)| ListedLock {
        name,
        node: row.node,
        refreshed: row.refreshed,
        waiting: row.waiting.into_values().collect(),
    };
    Ok(rows.into_iter().map(listed).collect())
}

fn rows(mount: &Mount<'_>, database: &Database) -> Result<BTreeMap<String, Row>> {
    let members = mount.members()?;
    let paths = mount.list(LOCKS.as_bytes())?;
    let tree = match Outline::read(&database.path) {
        Some(outline) => outline.directories().clone(),
        None => database.content()?.tree,
    };
    let mut rows = BTreeMap::<_, Row>::new();
    for path in paths {
        // It may have been released by now.
        let Some(found) = mount.at(&path).metadata().ok().filter(Metadata::is_dir) else {
            continue;
        };
        let (_, name) = split(&path);
        if let Some((lock, node)) = parse_ticket(name) {
            let row = rows.entry(printable(lock)).or_default();
            row.waiting.insert(found.ino(), printable(node));
            continue;
        }
        // The mount counts inodes from 1.
        let stored = tree.find(&path).filter(|it| it.inode.0 + 1 == found.ino());
        let row = rows.entry(printable(name)).or_default();
        row.node = stored.map(|entry| node_name(&members, entry.writer));
        row.refreshed = found.mtime().try_into().ok();
    }
    Ok(rows)
}

/// A standalone node has the ID 0.
fn node_name(members: &Members, id: u32) -> String {
    let mut nodes = members.nodelist.iter();
    let name = match members.is_clustered() {
        true => nodes.find(|(_, node)| node.id == id).map(|(name, _)| name),
        false => (id == 0).then_some(&members.nodename),
    };
    name.map_or_else(|| format!("node {id}"), |name| printable(name.as_bytes()))
}
