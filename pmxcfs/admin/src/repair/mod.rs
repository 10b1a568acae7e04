//! `pmxcfs repair`: builds a database that the daemon accepts from everything that can be read.
//!
//! Works without questions, keeps the old files and loses no entry: entries whose place is unknown
//! are moved to `priv/recovered` in the tree.

mod member;
mod places;
mod plan;
#[cfg(test)]
mod tests;
mod work;

use std::{collections::BTreeMap, io::Write, path::Path};

use anyhow::{Context as _, Result, bail};
use pmxcfs_client::clock;
use pmxcfs_core::{cluster_id::has_nothing_else, dcdb, layout::CONF, memdb::Inode};
use pmxcfs_store::{
    backups::Source,
    database::{self, KIND_FILE, Problem, StoreError, StoredRow, StoredRows},
};

pub(crate) use places::Known;
pub(crate) use plan::{Plan, plan};

use crate::database::Database;

/// How many intact copies are searched for the names of lost directories. Damaged ones do not count:
/// earlier repairs leave them.
const COPIES_ASKED: usize = 3;

/// Repairs a database, keeps the replaced files, and writes what was done.
///
/// # Errors
/// If the daemon is running, or nothing can be saved.
pub fn run(database: &Database, out: &mut dyn Write) -> Result<()> {
    let path = &database.path;
    let _lock = database.lock("repair")?;
    // Until this is done, part of the old files may be gone already.
    if let Some(kept) = database::finish_install(path, clock::unix_seconds())? {
        writeln!(
            out,
            "finished an interrupted repair or restore: the files as they were are in '{}'",
            kept.display()
        )?;
    }
    refuse_other_file(database)?;
    let is_log_foreign = match database.check() {
        Ok(report) if report.issues.is_empty() && report.notes.is_empty() => {
            writeln!(out, "'{}' needs no repair", path.display())?;
            return Ok(());
        }
        Ok(_) if !path.exists() => {
            writeln!(
                out,
                "'{}' does not exist: the daemon creates an empty one",
                path.display()
            )?;
            if let Some(backup) = database::backups(path)?.first() {
                let backup = backup.display();
                writeln!(
                    out,
                    "'{backup}' is its newest backup: 'pmxcfs restore' brings it back"
                )?;
            }
            return Ok(());
        }
        Ok(_) => false,
        Err(StoreError::Refused(refusal)) => {
            for problem in &refusal.problems {
                writeln!(out, "found: {problem}")?;
            }
            refusal.problems.contains(&Problem::ForeignLog)
        }
        Err(error) => bail!("cannot check '{}': {}", path.display(), error.chain()),
    };
    let stored = database::stored_rows(path)?;
    let kept = if stored.rows.is_empty() {
        from_backup(database, out)?
    } else {
        from_rows(database, &stored, out)?
    };
    if let Some(kept) = kept {
        writeln!(out, "the files as they were are in '{}'", kept.display())?;
    }
    if is_log_foreign {
        writeln!(
            out,
            "changes of the old write-ahead log were not applied to this database"
        )?;
    }
    match database.check() {
        Ok(report) => {
            let entries = report.tree.entry_count() - 1;
            writeln!(out, "repaired '{}': {entries} entries", path.display())?;
            Ok(())
        }
        Err(error) => bail!("cannot repair '{}': {}", path.display(), error.chain()),
    }
}

/// Fails for a file that was most likely named by mistake.
fn refuse_other_file(database: &Database) -> Result<()> {
    let path = &database.path;
    let has_usual_name = path.ends_with(database::DB_FILE);
    if !has_usual_name && Source::is_packed(path) {
        bail!(
            "cannot repair '{}': it is a dump, an archive or compressed; 'pmxcfs check' says whether \
             it is whole, and 'pmxcfs restore' takes it as it is",
            path.display()
        );
    }
    // The daemon starts without a database. A note or a refusal shows that there was one.
    let has_no_trace = |report: database::Report| !has_usual_name || report.notes.is_empty();
    if !path.exists() && !database.is_own && database.check().is_ok_and(has_no_trace) {
        bail!("cannot repair '{}': there is no such file", path.display());
    }
    Ok(())
}

fn from_rows(
    database: &Database,
    stored: &StoredRows,
    out: &mut dyn Write,
) -> Result<Option<std::path::PathBuf>> {
    let path = &database.path;
    let lost = if stored.is_damaged {
        lost_files(database, stored)
    } else {
        Vec::new()
    };
    let mut planned = plan(stored, &lost, &known(database), &database.node);
    if let Some(plan) = &mut planned {
        member::keep_membership(database, stored, plan);
    }
    let Some(Plan { tree, steps }) = planned else {
        bail!(
            "cannot repair '{}': its rows make no tree; restore a backup",
            path.display()
        );
    };
    if stored.is_damaged {
        let count = stored.rows.len();
        writeln!(out, "pages are damaged: {count} rows could be read")?;
    }
    for step in steps {
        writeln!(out, "{step}")?;
    }
    // What the repair has lost or made up is not a change that the cluster should get.
    let ledger = if tree.find(CONF.as_bytes()).is_some() {
        dcdb::after_repair(
            &tree,
            stored.state().version,
            &database::readable_ledger(path),
        )
    } else {
        Vec::new()
    };
    database::install(path, clock::unix_seconds(), |new| {
        database::write_tree(new, &tree)?;
        database::write_ledger(new, &ledger)
    })
    .with_context(|| format!("cannot replace '{}'", path.display()))
}

/// The rows of older copies, newest first; unreadable copies are ignored.
fn copies(database: &Database) -> impl Iterator<Item = StoredRows> {
    let backups = database::backups(&database.path).unwrap_or_default();
    backups.into_iter().filter_map(|backup| {
        let source = Source::read(&backup, &database.node).ok()?;
        let mut stored = database::stored_rows(&source.database).ok()?;
        stored.is_damaged |= source.damage.is_some();
        Some(stored)
    })
}

/// Places of entries in older copies.
pub(super) fn known(database: &Database) -> Known {
    let (mut known, mut intact) = (Known::default(), 0);
    for copy in copies(database) {
        known.add(&copy.rows);
        intact += usize::from(!copy.is_damaged);
        if intact == COPIES_ASKED {
            break;
        }
    }
    known
}

/// Files of the newest intact backup, and of damaged ones since, that are not among the readable rows,
/// or only in part. It is unknown whether the missing ones were lost or deleted.
fn lost_files(database: &Database, stored: &StoredRows) -> Vec<StoredRow> {
    let names: BTreeMap<_, _> = stored
        .rows
        .iter()
        .map(|row| (row.inode, &row.name))
        .collect();
    let mut lost = BTreeMap::new();
    for copy in copies(database) {
        let known = || {
            let rows = copy.rows.iter();
            rows.filter_map(|row| Some((row, names.get(&row.inode)?)))
        };
        // In the database of another cluster, the same inodes are other files.
        let alike = known().filter(|(row, name)| row.name == ***name).count();
        if alike <= 1 || 2 * alike <= known().count() {
            continue;
        }
        let is_whole = |inode: &Inode| names.contains_key(inode) && !stored.cut.contains_key(inode);
        for row in copy.rows.into_iter().filter(|row| row.inode != Inode::ROOT) {
            if row.kind == KIND_FILE && !is_whole(&row.inode) && !copy.cut.contains_key(&row.inode)
            {
                lost.entry(row.inode).or_insert(row);
            }
        }
        if !copy.is_damaged {
            break;
        }
    }
    lost.into_values().collect()
}

/// Restores the newest valid backup if the database itself has no content.
fn from_backup(database: &Database, out: &mut dyn Write) -> Result<Option<std::path::PathBuf>> {
    let path = &database.path;
    for backup in database::backups(path)? {
        let source = Source::read(&backup, &database.node);
        let Ok(source) = source else { continue };
        let is_good = source.damage.is_none()
            && database::check(&source.database)
                .is_ok_and(|report| !has_nothing_else(&report.tree));
        if is_good {
            let kept = put(database, &source.database)?;
            writeln!(out, "nothing can be read: restored '{}'", backup.display())?;
            return Ok(kept);
        }
    }
    bail!(
        "cannot repair '{}': it holds no entries, and there is no backup next to it; run 'pmxcfs restore \
         FILE' with a copy, or move config.db away to start empty",
        path.display()
    )
}

/// Replaces this database with a copy of a valid one.
pub(super) fn put(database: &Database, good: &Path) -> Result<Option<std::path::PathBuf>> {
    let path = &database.path;
    let keys = crate::database::stored_root_keys(database);
    let kept = database::install(path, clock::unix_seconds(), |new| database::copy(good, new))
        .with_context(|| format!("cannot replace '{}'", path.display()))?;
    if let Ok(report) = database.check() {
        pmxcfs_client::root_keys::warn(&keys, &report.tree);
    }
    Ok(kept)
}
