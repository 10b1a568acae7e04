//! `pmxcfs backup` and `pmxcfs restore`.

use std::{
    fs::File,
    io::{self, Write},
    path::Path,
};

use anyhow::{Context as _, Result, bail};

use super::{Database, host, output, repair};
use crate::{clock, confwatch, store};

/// What a backup has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    Database,
    /// The files of the host too, with the number of such backups to keep, if that is limited.
    Full(Option<usize>),
}

pub(super) fn backup(
    database: &Database,
    file: Option<&Path>,
    extent: Extent,
    out: &mut dyn Write,
) -> Result<()> {
    if !database.path.exists() {
        bail!(
            "cannot back up '{}': there is no such file",
            database.path.display()
        );
    }
    let place = match file {
        Some(file) => file.to_path_buf(),
        None => store::backup_folder(&database.path)?,
    };
    let now = clock::unix_seconds();
    let target = match (place.is_dir(), extent) {
        (true, Extent::Full(keep)) => {
            store::add_full_backup(&place, now, keep, |target| write(database, target, true))?
        }
        (true, Extent::Database) => {
            let target = store::new_backup(&place, now);
            write(database, &target, false).map(|()| target)?
        }
        (false, Extent::Full(Some(_))) => bail!(
            "--keep needs a directory, and '{}' is not one",
            place.display()
        ),
        (false, _) => {
            let name = place.as_os_str().as_encoded_bytes();
            let is_archive = [".tar", ".tar.gz", ".tgz"]
                .iter()
                .any(|end| name.ends_with(end.as_bytes()));
            write(database, &place, is_archive || extent != Extent::Database).map(|()| place)?
        }
    };
    Ok(writeln!(out, "{}", target.display())?)
}

fn write(database: &Database, target: &Path, is_full: bool) -> Result<()> {
    let (from, to) = (database.path.display(), target.display());
    if target.exists() {
        bail!("cannot back up to '{to}': the file exists");
    }
    let failed = || format!("cannot back up '{from}' to '{to}'");
    let source = database.source()?;
    if let Some(damage) = &source.damage {
        bail!("{}: {damage}; {}", failed(), database.salvage_advice());
    }
    let scratch = (output::is_compressed(target)? || is_full).then(store::new_scratch);
    let scratch = scratch.transpose().with_context(failed)?;
    let copy = scratch.as_ref().map(|dir| dir.path().join(store::DB_FILE));
    let copy = copy.as_deref().unwrap_or(target);
    store::copy(&source.database, copy).with_context(failed)?;
    if is_full {
        output::create(target, |out| host::write_archive(copy, &database.node, out))?;
    } else if scratch.is_some() {
        output::create(target, |out| {
            Ok(io::copy(&mut File::open(copy)?, out).map(drop)?)
        })?;
    }
    let Ok(report) = store::check(copy) else {
        bail!("'{to}' was written, but has the same damage as '{from}': run 'pmxcfs check'");
    };
    eprintln!("{} entries", report.tree.entry_count() - 1);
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
            "on a member of a cluster that has changed since, the content of the other nodes replaces it; \
             'pmxcfs replace' sets a running cluster back"
        )?;
    }
    Ok(())
}
