//! The tree in a database or in any backup, and whether it is whole.

use std::{collections::BTreeSet, io::Write, os::unix::ffi::OsStrExt as _};

use anyhow::{Result, anyhow, bail};
use corosync_os::text::ShellCommand;
use pmxcfs_client::{access::Rules, files::is_standard_stream};
use pmxcfs_core::{
    access_rules::MountGroups,
    cluster_id::has_nothing_else,
    memdb::{Inode, Tree},
};
use pmxcfs_store::{
    backups::{Request, Source, UNKNOWN_FORMAT, Undecided},
    database::{self, Note, Report, StoreError},
};

use super::{
    effects::Effects,
    loss::{self, Loss},
    repair, secrets,
};
use crate::database::Database;

/// What can be read of a database or backup.
pub(super) struct Content {
    pub(super) tree: Tree,
    pub(super) source: Source,
    /// Why files or changes are missing.
    loss: Option<String>,
    /// Whether the daemon rejects the database; the tree is then that of a repair.
    is_rejected: bool,
    /// Files whose end is lost.
    pub(super) cut: BTreeSet<Inode>,
}

impl Database {
    /// Why there is nothing to read, if so.
    pub(super) fn absence(&self) -> Option<String> {
        if is_standard_stream(&self.path) || self.path.exists() {
            return None;
        }
        let dir = self.dir();
        let is_copy = ["nodes", "storage.cfg", "etc/pve"].map(|name| dir.join(name).exists());
        let tar = ShellCommand::new("tar -cf pve.tar -C").arg(dir).words(".");
        Some(
            match self.path.ends_with(database::DB_FILE) && is_copy.contains(&true) {
                true => format!(
                    "there is no such file; to use the files of that directory, pack them with {tar}"
                ),
                false => "there is no such file".to_owned(),
            },
        )
    }

    /// The error is an [`Undecided`] if an archive has no backup that the command can take.
    pub(super) fn source(&self) -> Result<Source> {
        if let Some(absence) = self.absence() {
            bail!("cannot read '{}': {absence}", self.path.display());
        }
        let request = Request {
            node: Some(&self.node),
            place: self.place.as_ref().map(|place| place.as_bytes()),
            need: self.need,
        };
        Source::select(&self.path, request).map_err(|error| {
            let undecided = match &error {
                StoreError::Io { source, .. } => source.get_ref(),
                _ => None,
            };
            match undecided.and_then(|cause| cause.downcast_ref::<Undecided>()) {
                Some(undecided) => undecided.clone().into(),
                None => error.into(),
            }
        })
    }

    pub(super) fn check_source(&self, source: &Source) -> Result<Report, StoreError> {
        match source.is_unpacked() {
            true => database::check(&source.database),
            false => self.check(),
        }
    }

    /// Whether a file that the daemon would reject shows no sign of having been a database.
    pub(super) fn is_no_database(&self, source: &Source) -> bool {
        let file = &source.database;
        !self.is_of_a_daemon()
            && Source::is_unknown(file)
            && database::stored_rows(file).is_ok_and(|stored| stored.rows.is_empty())
    }

    /// The next step for a backup that is not whole.
    pub(super) fn salvage_advice(&self) -> String {
        let export = ShellCommand::new("pmxcfs export --database").arg(&self.path);
        let export = match &self.place {
            Some(place) => export.words("--from").arg(place),
            None => export,
        };
        let export = export.words("rest.tar");
        format!("use another backup, or save what can be read with {export}")
    }

    /// Reads as much as possible.
    pub(super) fn content(&self) -> Result<Content> {
        let path = self.path.display();
        let mut source = self.source()?;
        let (mut loss, mut cut) = (source.damage.take(), BTreeSet::new());
        let (tree, is_rejected) = match self.check_source(&source) {
            Ok(report) => {
                let note = report.notes.iter().find(|note| **note == Note::DamagedLog);
                loss = loss.or(note.map(Note::to_string));
                (report.tree, false)
            }
            Err(StoreError::Refused(_)) => {
                let stored = database::stored_rows(&source.database)?;
                let plan = repair::plan(&stored, &[], &repair::known(self), &self.node);
                let Some(plan) = plan.filter(|plan| !has_nothing_else(&plan.tree)) else {
                    if self.is_no_database(&source) {
                        bail!("cannot read '{path}': {UNKNOWN_FORMAT}; use another backup");
                    }
                    bail!("cannot read '{path}': it holds no entries; run 'pmxcfs check'");
                };
                loss = loss.or(stored.is_damaged.then(|| "pages are damaged".to_owned()));
                cut.extend(stored.cut.into_keys());
                (plan.tree, true)
            }
            Err(error) => bail!("cannot read '{path}': {}", error.chain()),
        };
        Ok(Content {
            tree,
            source,
            loss,
            is_rejected,
            cut,
        })
    }

    /// Reads a backup that is to replace or change other files: all of it, or nothing.
    pub(super) fn whole_content(&self) -> Result<Content> {
        let content = self.content()?;
        if let Some(loss) = &content.loss {
            bail!("{loss}; {}", self.salvage_advice());
        }
        if content.is_rejected {
            bail!(
                "it is damaged, and the daemon would refuse it; 'pmxcfs check' says how; {}",
                self.salvage_advice()
            );
        }
        if has_nothing_else(&content.tree) {
            bail!("it holds no entries");
        }
        Ok(content)
    }
}

impl Content {
    /// Tells the user if the tree is not simply the content of the file.
    pub(super) fn warn(&self, database: &Database) {
        let path = database.path.display();
        for note in &self.source.notes {
            eprintln!("'{path}': {note}");
        }
        if self.is_rejected {
            eprintln!("'{path}' is damaged: shown as 'pmxcfs repair' would leave it");
        } else if let Some(loss) = &self.loss {
            eprintln!("'{path}' is incomplete: {loss}");
        }
    }

    /// Fails if files are missing in the output of a command.
    pub(super) fn check_whole(&self, database: &Database) -> Result<()> {
        let path = database.path.display();
        self.loss.as_ref().map_or(Ok(()), |loss| {
            Err(anyhow!("this is only what is left of '{path}': {loss}"))
        })
    }

    /// What was found in `backup` and where, and what else is in it; one line each.
    pub(super) fn findings(&self, backup: &Database) -> Vec<String> {
        let found = self.source.finding(&backup.path, &self.tree);
        [found]
            .into_iter()
            .chain(self.source.notes.clone())
            .collect()
    }

    pub(super) fn print_findings(&self, backup: &Database, out: &mut dyn Write) -> Result<()> {
        Ok(writeln!(out, "{}", self.findings(backup).join("\n"))?)
    }

    /// Prints what `database` loses if this replaces it, and fails if that needs a choice of the user.
    pub(super) fn compare(
        &self,
        database: &Database,
        allows_loss: bool,
        out: &mut dyn Write,
    ) -> Result<()> {
        let Ok(present) = database.content() else {
            if let Some(absent) = loss::absent_kinds(&self.source, &self.tree) {
                writeln!(out, "warning: {absent}")?;
            }
            if database.absence().is_none() {
                let path = database.path.display();
                writeln!(out, "not compared with '{path}': it cannot be read")?;
            }
            return Ok(());
        };
        let loss = Loss::of_trees(&present.tree, &self.tree);
        loss.warnings()
            .chain(Effects::of_trees(&present.tree, &self.tree).warnings())
            .try_for_each(|line| writeln!(out, "{line}"))?;
        loss.check(&self.source, allows_loss)
    }

    /// Rejects files that would become more accessible than in the archive: in the tree, the path
    /// determines the mode. `staying`: the access rules of the target, if the backup does not replace them.
    pub(super) fn check_secrets(
        &self,
        any_mode: bool,
        staying: Option<&Rules>,
        groups: &MountGroups,
        is_taken: impl Fn(&[u8]) -> bool,
    ) -> Result<()> {
        match secrets::exposure(&self.source, &self.tree, staying, groups, is_taken) {
            Some(exposure) if exposure.is_certain || !any_mode => bail!(exposure.text),
            _ => Ok(()),
        }
    }
}
