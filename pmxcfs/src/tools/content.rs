//! The tree in a database or in any backup, and whether it is whole.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Result, anyhow, bail};
use corosync_os::text::ShellCommand;

use super::{Database, repair};
use crate::{
    fs::{dir_mode, file_mode},
    memdb::{Inode, Tree, printable},
    source::Source,
    store::{self, Note, Report, StoreError},
};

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
    pub(super) fn source(&self) -> Result<Source> {
        if self.path != Path::new("-") && !self.path.exists() {
            bail!(
                "cannot read '{}': there is no such file",
                self.path.display()
            );
        }
        Ok(Source::read(&self.path, &self.node)?)
    }

    pub(super) fn check_source(&self, source: &Source) -> Result<Report, StoreError> {
        match source.is_unpacked() {
            true => store::check(&source.database),
            false => self.check(),
        }
    }

    /// The next step for a backup that is not whole.
    pub(super) fn salvage_advice(&self) -> String {
        let export = ShellCommand::new("pmxcfs export --database").arg(&self.path);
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
                let stored = store::stored_rows(&source.database)?;
                let plan = repair::plan(&stored, &[], &repair::known(self), &self.node);
                let Some(plan) = plan.filter(|plan| !plan.tree.entries().is_empty()) else {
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
        if content.tree.entries().is_empty() {
            bail!("it holds no entries");
        }
        Ok(content)
    }
}

impl Content {
    /// Tells the user if the tree is not simply the content of the file.
    pub(super) fn warn(&self, database: &Database) {
        let path = database.path.display();
        if self.is_rejected {
            eprintln!("'{path}' is damaged: shown as 'pmxcfs repair' would leave it");
        } else if let Some(loss) = &self.loss {
            eprintln!("'{path}' is not whole: {loss}");
        }
    }

    /// Fails if files are missing in the output of a command.
    pub(super) fn check_whole(&self, database: &Database) -> Result<()> {
        let path = database.path.display();
        self.loss.as_ref().map_or(Ok(()), |loss| {
            Err(anyhow!("this is only what is left of '{path}': {loss}"))
        })
    }

    /// Rejects files that would become more accessible than in the archive: in the tree, the path
    /// determines the mode.
    pub(super) fn check_modes(&self, is_taken: impl Fn(&[u8]) -> bool) -> Result<()> {
        let is_exposed = |(path, mode): &(&Vec<u8>, &u32)| {
            let given = match self.tree.find(path).is_some_and(|entry| entry.is_dir()) {
                true => dir_mode(path, true),
                false => file_mode(path, true),
            };
            is_taken(path) && u32::from(given) & !**mode & 0o044 != 0
        };
        let mut exposed = self.source.modes.iter().filter(is_exposed);
        let Some((path, mode)) = exposed.next() else {
            return Ok(());
        };
        bail!(
            "'{}' (mode {:04o}) and {} more would become readable by the group www-data; put them \
             into a 'priv' directory, or add --any-mode",
            printable(path),
            mode & 0o7777,
            exposed.count()
        )
    }
}
