//! `pmxcfs backup` and `pmxcfs restore`.

use std::{io::Write, path::Path};

use anyhow::{Context as _, Result, bail};

use super::{Database, repair};
use crate::{
    clock, confwatch,
    store::{self, Source, StoreError},
};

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
    store::copy(&database.path, &target)
        .with_context(|| format!("cannot back up '{from}' to '{to}'"))?;
    let entries = match store::check(&target) {
        Ok(report) => report.tree.entry_count() - 1,
        Err(_) => bail!("'{to}' was written, but has what '{from}' has: run 'pmxcfs check'"),
    };
    writeln!(out, "{to}")?;
    eprintln!("{entries} entries");
    Ok(())
}

pub(super) fn restore(database: &Database, file: &Path, out: &mut dyn Write) -> Result<()> {
    let (path, from) = (database.path.display(), file.display());
    let _lock = database.lock("restore")?;
    let source = Source::open(file, &store::scratch(&database.path))
        .with_context(|| format!("cannot restore '{from}'"))?;
    let report = match store::check(&source.database) {
        Ok(report) => report,
        Err(StoreError::Refused(refusal)) => {
            let problems = refusal
                .problems
                .iter()
                .map(|problem| format!("\n  - {problem}"));
            bail!(
                "cannot restore '{from}': the daemon would refuse it; run 'pmxcfs repair' on a copy of it \
                 first{}",
                problems.collect::<String>()
            )
        }
        Err(error) => return Err(error).with_context(|| format!("cannot restore '{from}'")),
    };
    if report.tree.entries().is_empty() {
        bail!("cannot restore '{from}': it holds no entries");
    }
    let kept = repair::put(database, &source.database)?;
    if let Some(kept) = kept {
        writeln!(out, "the files as they were are in '{}'", kept.display())?;
    }
    let (version, entries) = (report.tree.root().version, report.tree.entry_count() - 1);
    writeln!(
        out,
        "restored '{path}': version {version}, {entries} entries"
    )?;
    if report.tree.find(confwatch::TREE_NAME.as_bytes()).is_some() {
        writeln!(
            out,
            "the other nodes of the cluster overwrite it with their content, if theirs is newer; \
             'pmxcfs replace' sets a running cluster back"
        )?;
    }
    Ok(())
}
