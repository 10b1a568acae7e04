//! Replaces a whole database with a backup, and keeps what even that must not take back.
//!
//! Only a standalone node keeps anything. A member gets the cluster's tree unless all nodes go back, and those must have the
//! same tree then.

use std::{io::Write, path::PathBuf};

use anyhow::{Context as _, Result};
use pmxcfs_core::{layout::USED_IDS, memdb::Tree, merge::paths::CONF, used_ids};

use super::{access, content::Content, offline, repair};
use crate::database::Database;

/// Returns where the old database is kept.
pub(super) fn put(
    database: &Database,
    content: &Content,
    out: &mut dyn Write,
) -> Result<Option<PathBuf>> {
    let present = database.path.exists().then(|| database.content().ok());
    let kept = repair::put(database, &content.source.database)?;
    if let Some(present) = present.flatten() {
        access::keep_rules(database, &present.tree, &content.tree, out).context(
            "the database was restored, but with the access rules of the backup; see 'pmxcfs access'",
        )?;
        keep_used_ids(database, &present.tree, &content.tree).with_context(|| {
            format!("the database was restored, but '{USED_IDS}' lacks the VMIDs since the backup")
        })?;
    }
    Ok(kept)
}

fn keep_used_ids(database: &Database, old: &Tree, new: &Tree) -> Result<()> {
    let list = |tree: &Tree| tree.file(USED_IDS.as_bytes()).unwrap_or_default();
    match used_ids::joined(&list(new), &list(old)) {
        Some(text) if new.find(CONF).is_none() => offline::store_file(database, USED_IDS, text),
        _ => Ok(()),
    }
}
