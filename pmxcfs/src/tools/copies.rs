//! `pmxcfs backup` and `pmxcfs restore`.

use std::{
    fs::File,
    io::{self, Write},
    path::Path,
};

use anyhow::{Context as _, Result, bail};

use super::{Database, output, repair};
use crate::{clock, confwatch, store};

pub(super) fn backup(database: &Database, file: Option<&Path>, out: &mut dyn Write) -> Result<()> {
    let from = database.path.display();
    if !database.path.exists() {
        bail!("cannot back up '{from}': there is no such file");
    }
    let target = match file {
        Some(file) if file.is_dir() => store::new_backup(file, clock::unix_seconds()),
        Some(file) => file.to_path_buf(),
        None => {
            let folder = store::backup_folder(&database.path)?;
            store::new_backup(&folder, clock::unix_seconds())
        }
    };
    let to = target.display();
    if target.exists() {
        bail!("cannot back up to '{to}': the file exists");
    }
    let failed = || format!("cannot back up '{from}' to '{to}'");
    let source = database.source()?;
    if let Some(damage) = &source.damage {
        bail!("{}: {damage}; {}", failed(), database.salvage_advice());
    }
    let scratch = output::is_compressed(&target)?.then(store::new_scratch);
    let scratch = scratch.transpose().with_context(failed)?;
    let copy = scratch.as_ref().map(|dir| dir.path().join(store::DB_FILE));
    let copy = copy.as_ref().unwrap_or(&target);
    store::copy(&source.database, copy).with_context(failed)?;
    if scratch.is_some() {
        output::create(&target, |out| {
            Ok(io::copy(&mut File::open(copy)?, out).map(drop)?)
        })?;
    }
    let entries = match store::check(copy) {
        Ok(report) => report.tree.entry_count() - 1,
        Err(_) => bail!("'{to}' was written, but has what '{from}' has: run 'pmxcfs check'"),
    };
    writeln!(out, "{to}")?;
    eprintln!("{entries} entries");
    Ok(())
}

pub(super) fn restore(
    database: &Database,
    file: &Path,
    any_mode: bool,
    out: &mut dyn Write,
) -> Result<()> {
    let (path, from) = (database.path.display(), file.display());
    let _lock = database.lock("restore")?;
    let failed = || format!("cannot restore '{from}'");
    let content = Database::new(Some(file))
        .whole_content()
        .with_context(failed)?;
    content.check_modes(|_| !any_mode).with_context(failed)?;
    let kept = repair::put(database, &content.source.database)?;
    if let Some(part) = &content.source.part {
        writeln!(out, "{part}")?;
    }
    if let Some(kept) = kept {
        writeln!(out, "the files as they were are in '{}'", kept.display())?;
    }
    let (version, entries) = (content.tree.root().version, content.tree.entry_count() - 1);
    writeln!(
        out,
        "restored '{path}': version {version}, {entries} entries"
    )?;
    if content.tree.find(confwatch::TREE_NAME.as_bytes()).is_some() {
        writeln!(
            out,
            "the other nodes of the cluster overwrite it with their content, if theirs is newer; \
             'pmxcfs replace' sets a running cluster back"
        )?;
    }
    Ok(())
}
