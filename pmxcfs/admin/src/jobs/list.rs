//! `pmxcfs locks`: lists the locks, with their holders and waiters.
//!
//! Only the database knows which node has a lock, also for the locks of other programs.

use std::{
    collections::BTreeMap, fs::Metadata, io::Write, os::unix::fs::MetadataExt as _, path::Path,
};

use anyhow::Result;
use pmxcfs_client::{lock::queue::parse_ticket, members::Members, mount::Mount};
use pmxcfs_core::{
    layout::LOCKS,
    memdb::{printable, split},
};
use serde_json::{Value, json};

use crate::{database::Database, time::utc};

#[derive(Default)]
struct Row {
    /// Unknown if the database lags behind the mount.
    node: Option<String>,
    /// `None` if the lock is free.
    refreshed: Option<u32>,
    /// The nodes of the waiters, by the number of their ticket.
    waiting: BTreeMap<u64, String>,
}

pub fn list(
    mountpoint: &Path,
    database: Option<&Path>,
    is_json: bool,
    out: &mut dyn Write,
) -> Result<()> {
    let rows = rows(&Mount::open(mountpoint)?, &Database::new(database))?;
    if is_json {
        let row = |(name, row): (String, Row)| {
            let waiting = Vec::from_iter(row.waiting.into_values());
            json!({"name": name, "node": row.node, "refreshed": row.refreshed, "waiting": waiting})
        };
        writeln!(out, "{}", Value::from_iter(rows.into_iter().map(row)))?;
        return Ok(());
    }
    if rows.is_empty() {
        return Ok(writeln!(out, "no lock is held")?);
    }
    let mut lines = vec![["lock", "node", "refreshed", "waiting"].map(String::from)];
    lines.extend(rows.into_iter().map(|(name, row)| {
        let holder = row
            .refreshed
            .map(|time| (row.node.unwrap_or_else(|| "unknown".into()), utc(time)));
        let (node, time) = holder.unwrap_or_else(|| ("-".into(), "-".into()));
        let waiting = Vec::from_iter(row.waiting.into_values()).join(", ");
        [name, node, time, waiting]
    }));
    let width = |at: usize| lines.iter().map(|it| it[at].chars().count()).max();
    let [first, second, third] = [0, 1, 2].map(|at| width(at).unwrap_or(0));
    for [name, node, time, waiting] in &lines {
        let line = format!("{name:first$}  {node:second$}  {time:third$}  {waiting}");
        writeln!(out, "{}", line.trim_end())?;
    }
    Ok(())
}

fn rows(mount: &Mount<'_>, database: &Database) -> Result<BTreeMap<String, Row>> {
    let members = mount.members()?;
    let paths = mount.list(LOCKS.as_bytes())?;
    let tree = database.content()?.tree;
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
    let name = match &members.nodelist {
        Some(nodes) => nodes
            .iter()
            .find(|(_, node)| node.id == id)
            .map(|(name, _)| name),
        None => (id == 0).then_some(&members.nodename),
    };
    name.map_or_else(|| format!("node {id}"), |name| printable(name.as_bytes()))
}
