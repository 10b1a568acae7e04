//! `pmxcfs backup` and `pmxcfs restore`.

use std::{
    fs::File,
    io::{self, Write},
    path::{self, Path},
};

use anyhow::{Context as _, Result, bail};
use pmxcfs_client::{
    clock,
    files::{self, is_standard_stream},
};
use pmxcfs_core::layout::CONF;
use pmxcfs_store::database;

use super::{host, output, restored, secrets};
use crate::{Consent, database::Database, lifetime::Lifetime};

/// What a backup has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// Only the database.
    Database,
    /// The files of the host too, with the number of such backups to keep, if that is limited.
    Full(Option<usize>),
}

/// Copies a database into a file or a directory, by default its own directory of backups; the file `-` is `out`.
///
/// # Errors
/// If the database cannot be read, the file exists or cannot be written, or backups that are to be kept
/// would be discarded.
pub fn backup(
    database: &Database,
    file: Option<&Path>,
    extent: Extent,
    out: &mut dyn Write,
) -> Result<()> {
    if let Some(absence) = database.absence() {
        bail!("cannot back up '{}': {absence}", database.path.display());
    }
    let place = match file {
        Some(file) => file.to_path_buf(),
        None => database::backup_folder(&database.path)?,
    };
    let now = clock::unix_seconds();
    let is_stream = is_standard_stream(&place);
    // A single backup may be there only until the next command sends it away.
    let lifetime = match extent {
        Extent::Full(Some(_)) => Lifetime::of(&place),
        _ => Lifetime::Lasting,
    };
    if lifetime == Lifetime::UntilUnitStops {
        bail!(
            "cannot keep backups in '{}': systemd discards it when this unit stops; choose another \
             directory, or set 'PrivateTmp=no'",
            place.display()
        );
    }
    let mut write = |target: &Path, is_full| write(database, target, is_full, out);
    let target = match (place.is_dir() && !is_stream, extent) {
        (true, Extent::Full(keep)) => {
            database::add_full_backup(&place, now, keep, |target| write(target, true))?
        }
        (true, Extent::Database) => {
            let target = database::new_backup(&place, now);
            write(&target, false).map(|()| target)?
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
            write(&place, is_archive || extent != Extent::Database).map(|()| place)?
        }
    };
    if !is_stream {
        if lifetime == Lifetime::UntilReboot && file.is_some() {
            eprintln!(
                "warning: '{}' is in memory, so a reboot deletes this backup, and 'pvecm doctor' does not \
                 count it",
                files::directory_of(&target).display()
            );
        } else if let Err(error) = note_place(database, &target) {
            eprintln!("warning: 'pvecm doctor' will not know of this backup: {error}");
        }
        writeln!(out, "{}", target.display())?;
    }
    Ok(())
}

/// Tells `pvecm` of a backup of this node that it would not find.
fn note_place(database: &Database, target: &Path) -> io::Result<()> {
    let target = path::absolute(target)?;
    let is_usual = || database::backups(&database.path).is_ok_and(|usual| usual.contains(&target));
    if !database.is_own || is_usual() {
        return Ok(());
    }
    let line = format!("{}\n", target.display());
    let note = database.dir().join(database::LAST_BACKUP);
    files::replace(&note, line.as_bytes(), 0o600)
}

fn write(database: &Database, target: &Path, is_full: bool, out: &mut dyn Write) -> Result<()> {
    let (from, to) = (database.path.display(), target.display());
    if target.exists() && !is_standard_stream(target) {
        bail!("cannot back up to '{to}': the file exists");
    }
    let failed = || format!("cannot back up '{from}' to '{to}'");
    let source = database.source().with_context(failed)?;
    if let Some(damage) = &source.damage {
        bail!("{}: {damage}; {}", failed(), database.salvage_advice());
    }
    let is_plain = output::is_plain(target)? && !is_full;
    let scratch = match is_plain {
        true => output::scratch_beside(target)?,
        false => database::new_scratch().with_context(failed)?,
    };
    let copy = &scratch.path().join(database::DB_FILE);
    database::copy(&source.database, copy).with_context(failed)?;
    let report = database::check(copy).ok();
    let exposure = report.as_ref();
    let exposure = exposure.and_then(|report| {
        let groups = secrets::groups_for(&report.tree);
        secrets::exposure(&source, &report.tree, None, &groups, |_| true)
    });
    if let Some(exposure) = exposure.filter(|it| it.is_certain) {
        bail!("{}: {}", failed(), exposure.text);
    }
    match is_plain {
        true => output::rename(copy, target)?,
        false => output::create(target, out, |out| match is_full {
            true => host::write_archive(copy, &database.node, out),
            false => Ok(io::copy(&mut File::open(copy)?, out).map(drop)?),
        })?,
    }
    let Some(report) = report else {
        bail!("'{to}' was written, but has the same damage as '{from}': run 'pmxcfs check'");
    };
    eprintln!("{} entries", report.tree.entry_count() - 1);
    Ok(())
}

/// Replaces a database with a backup, and keeps the replaced files.
///
/// # Errors
/// If the daemon is running, or the backup is not whole or needs a consent that the user has not given.
pub fn restore(
    database: &Database,
    backup: &Database,
    consent: Consent,
    out: &mut dyn Write,
) -> Result<()> {
    let Consent {
        any_mode,
        allows_loss,
        ..
    } = consent;
    let (path, from) = (database.path.display(), backup.path.display());
    let _lock = database.lock("restore")?;
    let failed = || format!("cannot restore '{from}'");
    let content = backup.whole_content().with_context(failed)?;
    content
        .check_secrets(any_mode, None, &secrets::groups_for(&content.tree), |_| {
            true
        })
        .with_context(failed)?;
    content.print_findings(backup, out)?;
    content
        .compare(database, allows_loss, out)
        .with_context(failed)?;
    let kept = restored::put(database, &content, out)?;
    if let Some(kept) = kept {
        writeln!(out, "the files as they were are in '{}'", kept.display())?;
    }
    let (version, entries) = (content.tree.root().version, content.tree.entry_count() - 1);
    writeln!(
        out,
        "restored '{path}': version {version}, {entries} entries"
    )?;
    if content.tree.find(CONF.as_bytes()).is_some() {
        writeln!(
            out,
            "on a member of a cluster that has changed since, the content of the other nodes replaces it; \
             'pmxcfs replace' rolls a running cluster back"
        )?;
    }
    Ok(())
}
