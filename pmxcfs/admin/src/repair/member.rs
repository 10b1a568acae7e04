//! Keeps a member in its cluster if its `corosync.conf` is among what is lost: without the file, it
//! would start as a standalone node, writable and alone.

use std::{fs, sync::Arc};

use pmxcfs_client::conf_check::HOST_FILE;
use pmxcfs_core::{
    confwatch,
    layout::CONF,
    memdb::{Content, Inode, Name, Tree, TreeEntry},
};
use pmxcfs_store::database::StoredRows;

use super::Plan;
use crate::database::Database;

/// Adds the host's file to the tree of a member that has none.
pub(super) fn keep_membership(database: &Database, stored: &StoredRows, plan: &mut Plan) {
    // Changes in local mode, such as a separation, have no writer. Damage can hide the last one.
    let was_member = stored.state().writer != 0
        || stored.is_damaged && stored.rows.iter().any(|row| row.writer != 0);
    if !database.is_own || !was_member || plan.tree.find(CONF.as_bytes()).is_some() {
        return;
    }
    let is_valid = |conf: &Vec<u8>| confwatch::check(conf, None, &database.node).is_ok();
    let Some(conf) = fs::read(HOST_FILE).ok().filter(is_valid) else {
        return;
    };
    // With a free number, so that the version of the tree does not grow.
    let root = plan.tree.root();
    let Some(number) = (2..=root.version).find(|it| plan.tree.get(Inode(*it)).is_none()) else {
        return;
    };
    let (name, content) = (Name::from(CONF.as_bytes()), Content::File(conf.into()));
    let entry = TreeEntry::new(Inode(number), Inode::ROOT, number, 0, 0, name, content);
    let entries = plan.tree.entries().values().cloned();
    if let Ok((tree, _)) = Tree::load(root, entries.chain([Arc::new(entry)]).collect()) {
        plan.tree = tree;
        let step = format!("'{CONF}': was missing: restored from '{HOST_FILE}'");
        plan.steps.push(step);
    }
}
