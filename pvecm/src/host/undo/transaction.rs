//! Changes of this node that are rolled back if a later step fails.
//!
//! Everything is copied to the journal's directory, and synced to disk, before it is changed. A
//! command that fails rolls back its own changes; if it was killed, the next command does. That
//! only happens soon afterwards and before the next reboot: old copies of a file, above all of the
//! database, must not replace what was changed since. Later, the user decides.
//!
//! Invariant: with no journal on disk, each change has been made either completely or not at all.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::error::{CommandError, CommandResult};
use crate::host::corosync::conf_file;
use crate::host::files::{self, SECRET, failed};
use crate::host::lock::LockGuard;
use crate::host::services::Verb;
use crate::host::undo::journal::{self, Journal, Undo};
use crate::host::undo::rollback::{self, By, Control};
use crate::host::{Host, unix_time};

/// Changes that are not committed yet.
#[derive(Debug)]
#[must_use = "changes are rolled back unless they are committed"]
pub(crate) struct Transaction {
    directory: PathBuf,
    journal: Journal,
    /// Held until the changes are committed or rolled back.
    lock: Option<LockGuard>,
}

impl Transaction {
    /// Starts a transaction. `directory` must be used by the journal alone.
    ///
    /// # Errors
    /// If the journal cannot be written, or an earlier one still exists ([`recover`](rollback::recover) comes
    /// first).
    pub(crate) fn begin(directory: &Path, command: &str) -> CommandResult<Self> {
        if Journal::exists(directory) {
            return Err(CommandError::refused(format!(
                "changes of an earlier command are not rolled back yet: run 'pvecm undo' (the \
                 saved copies are in '{}')",
                directory.display()
            )));
        }
        files::make_directory(directory)?;
        let mut transaction = Self {
            directory: directory.to_owned(),
            journal: Journal::new(command),
            lock: None,
        };
        transaction.write().inspect_err(|_| {
            // No transaction was started.
            drop(fs::remove_dir(directory));
        })?;
        Ok(transaction)
    }

    /// Notes root's keys if their file is a link into the tree, since they would return with a saved database.
    pub(crate) fn note_keys(&mut self, path: &Path) {
        let text = path.is_symlink().then(|| fs::read(path).ok()).flatten();
        self.journal.linked_keys =
            text.map(|it| (path.to_owned(), String::from_utf8_lossy(&it).into_owned()));
    }

    /// Saves what is at `path` before it is changed.
    ///
    /// # Errors
    /// If it cannot be copied; it must not be changed then.
    pub(crate) fn save(&mut self, path: &Path) -> CommandResult {
        let undo = match fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Undo::Absent {
                path: path.to_owned(),
            },
            Err(error) => return Err(failed("look at", path, &error)),
            Ok(found) if found.is_symlink() => Undo::Link {
                path: path.to_owned(),
                target: fs::read_link(path).map_err(|error| failed("read", path, &error))?,
            },
            Ok(found) => {
                let copy = format!("{}", self.journal.undo.len());
                files::copy(path, &self.directory.join(&copy), SECRET)?;
                Undo::File {
                    path: path.to_owned(),
                    copy,
                    mode: found.mode() & 0o7777,
                    owner: None,
                }
            }
        };
        self.remember(undo)
    }

    /// Replaces a file after saving the old one.
    ///
    /// # Errors
    /// As for [`files::replace`].
    pub(crate) fn replace(&mut self, path: &Path, content: &[u8], mode: u32) -> CommandResult {
        self.save(path)?;
        files::replace(path, content, mode)
    }

    /// Replaces the content of a file but keeps its owner and mode. If `path` is a symbolic link,
    /// its target is changed.
    ///
    /// # Errors
    /// If the file does not exist, and as for [`files::replace`].
    pub(crate) fn rewrite(&mut self, path: &Path, content: &[u8]) -> CommandResult {
        let place = fs::canonicalize(path).map_err(|error| failed("find", path, &error))?;
        let found = fs::metadata(&place).map_err(|error| failed("look at", path, &error))?;
        self.save(&place)?;
        let owner = (found.uid(), found.gid());
        if let Some(Undo::File { owner: saved, .. }) = self.journal.undo.last_mut() {
            *saved = Some(owner);
        }
        self.write()?;
        files::replace_as(&place, content, found.mode() & 0o7777, Some(owner))
    }

    /// Removes a file after saving it.
    ///
    /// # Errors
    /// As for [`files::remove`].
    pub(crate) fn remove(&mut self, path: &Path) -> CommandResult {
        self.save(path)?;
        files::remove(path)
    }

    /// Runs `verb` on services with the service manager `control`; the rollback runs `undo` on them.
    ///
    /// # Errors
    /// Any error of the service manager.
    pub(crate) fn services(
        &mut self,
        control: Control<'_>,
        verb: Verb,
        units: &[&str],
        undo: Verb,
    ) -> CommandResult {
        self.remember(Undo::Services {
            verb: undo.word().to_owned(),
            units: units.iter().map(|&unit| unit.to_owned()).collect(),
        })?;
        control(verb.word(), units)
    }

    /// Records how to roll back the next change, which cannot be done with files and services of this
    /// node. `line` must also work if that change was not made, or only in part.
    ///
    /// # Errors
    /// If it cannot be recorded; the change must not be made then.
    pub(crate) fn undo_with(
        &mut self,
        description: impl Into<String>,
        line: Vec<String>,
    ) -> CommandResult {
        let description = description.into();
        self.remember(Undo::Command {
            says: description,
            line,
        })
    }

    /// Moves a file into the journal's directory, where it stays until the changes are committed.
    /// Returns its new path. The directory must be on the same file system as the file.
    ///
    /// # Errors
    /// If the file cannot be moved, or the move cannot be recorded.
    pub(crate) fn move_away(&mut self, from: &Path) -> CommandResult<PathBuf> {
        let to = self
            .directory
            .join(format!("moved-{}", self.journal.undo.len()));
        self.remember(Undo::Moved {
            from: from.to_owned(),
            to: to.clone(),
        })?;
        fs::rename(from, &to).map_err(|error| failed("move away", from, &error))?;
        Ok(to)
    }

    /// Creates a directory and its parents, and records which of them are new.
    ///
    /// # Errors
    /// As for [`files::make_directory`].
    pub(crate) fn make_directory(&mut self, path: &Path) -> CommandResult {
        let missing: Vec<PathBuf> = path
            .ancestors()
            .take_while(|above| above.symlink_metadata().is_err())
            .map(Path::to_owned)
            .collect();
        for path in missing.into_iter().rev() {
            self.remember(Undo::NoDirectory { path })?;
        }
        files::make_directory(path)
    }

    /// Copies a directory to a new one. One record covers all of its files, since each record rewrites the journal.
    ///
    /// # Errors
    /// If something is at `to` already, and as for [`files::copy_directory`].
    pub(crate) fn copy_directory(&mut self, from: &Path, to: &Path) -> CommandResult {
        if to.symlink_metadata().is_ok() {
            return Err(failed(
                "make directory",
                to,
                &io::ErrorKind::AlreadyExists.into(),
            ));
        }
        self.remember(Undo::Copy {
            path: to.to_owned(),
        })?;
        files::copy_directory(from, to)
    }

    /// Holds a lock of the cluster configuration until the changes are committed or rolled back.
    pub(crate) fn hold(&mut self, lock: Option<LockGuard>) {
        self.lock = lock;
    }

    /// Hands the lock over to the code that rolls back.
    pub(crate) fn release(&mut self) -> Option<LockGuard> {
        self.lock.take()
    }

    /// Writes the cluster configuration, after saving the one before the first such change.
    ///
    /// # Errors
    /// If it cannot be written or saved, or if the lock was lost.
    pub(crate) fn write_conf(&mut self, host: &Host, text: &[u8]) -> CommandResult {
        let path = host.paths.cluster_conf();
        self.lock.as_ref().map_or(Ok(()), LockGuard::renew)?;
        let lock = self.lock.as_ref().map(LockGuard::number);
        let place =
            self.journal.undo.iter().position(
                |undo| matches!(undo, Undo::Conf { path: changed, .. } if *changed == path),
            );
        let number = match place {
            Some(place) => place,
            None => {
                let number = self.journal.undo.len();
                let old = format!("{number}");
                let content = fs::read(&path).map_err(|error| failed("read", &path, &error))?;
                files::replace(&self.directory.join(&old), &content, SECRET)?;
                self.journal.undo.push(Undo::Conf {
                    path: path.clone(),
                    old,
                    new: Vec::new(),
                    lock,
                });
                number
            }
        };
        if let Some(Undo::Conf { new, .. }) = self.journal.undo.get_mut(number) {
            let copy = format!("{number}-{}", new.len());
            files::replace(&self.directory.join(&copy), text, SECRET)?;
            new.push(copy);
        }
        self.write()?;
        conf_file::write(&path, text)
    }

    /// Commits the changes.
    ///
    /// # Errors
    /// If the journal cannot be removed: the next command would roll the changes back.
    pub(crate) fn commit(self) -> CommandResult {
        journal::forget(&self.directory)
    }

    /// Rolls all changes back, the last one first; returns what could not be rolled back. `before` is
    /// called before each change is rolled back, with the number of those that are left, and at the
    /// end with 0.
    pub(crate) fn rollback(
        mut self,
        control: Control<'_>,
        before: &mut dyn FnMut(usize),
    ) -> Vec<String> {
        let by = By::Command;
        rollback::roll_back(&self.directory, &mut self.journal, control, by, before)
    }

    /// Number of changes that would be rolled back.
    #[must_use]
    pub(crate) fn changes(&self) -> usize {
        self.journal.undo.len()
    }

    fn remember(&mut self, undo: Undo) -> CommandResult {
        self.journal.undo.push(undo);
        self.write()
    }

    fn write(&mut self) -> CommandResult {
        self.journal.at = unix_time().as_secs();
        self.journal.write(&self.directory)
    }
}
