//! The history for other programs: what `pmxcfs history` lists, compares and restores.

use std::{cell::Cell, ffi::OsStr, path::Path};

use anyhow::{Result, ensure};
use pmxcfs_client::{mount::USUAL, typed_paths::tree_path};
use pmxcfs_core::memdb::printable;
use pmxcfs_store::history::{Listed, Origin};

use super::{
    file::Versions,
    file_plan::FilePlan,
    listing,
    past::{Change, Past},
    reader::Reader,
    removal::removals,
    withheld::Withheld,
};
use crate::database::Database;

/// Why a [`PathHistory`] gives no answer.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The answer would show a secret under an earlier name.
    #[error("the content of '{0}' was moved to a secret file: use 'pmxcfs history' on a node")]
    Secret(String),
    /// The caller has an outdated list of versions.
    #[error(
        "'{0}' has changed since its history was listed; look at the newer versions, and try again"
    )]
    Changed(String),
    /// There is no such path or version, or reading or writing has failed.
    #[error(transparent)]
    Failed(#[from] anyhow::Error),
}

type IsSecret = Box<dyn Fn(&[u8]) -> bool>;

/// The history of a file or directory.
pub struct PathHistory {
    reader: Reader,
    path: Vec<u8>,
    is_secret: IsSecret,
    /// The version of the tree that the caller knows.
    seen: Option<u64>,
    /// The whole history, if the search for a last version had to read it.
    whole: Cell<Option<Past>>,
}

impl std::fmt::Debug for PathHistory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PathHistory").finish_non_exhaustive()
    }
}

impl PathHistory {
    /// Opens the history next to a database; `path` is relative to the mount. Each method reads what it needs of it.
    ///
    /// # Errors
    /// If the database cannot be read, and the history has nothing either.
    pub fn read(database: &Path, path: &str) -> Result<Self> {
        let reader = Reader::open_for_files(Database::new(Some(database)))?;
        let path = tree_path(
            OsStr::new(&format!("{USUAL}/{path}")),
            reader.node(),
            |_| true,
        );
        // Any other path may be or have been a directory.
        if !reader.is_file(&path) {
            reader.tree()?;
        }
        Ok(Self {
            reader,
            path,
            is_secret: Box::new(|_| false),
            seen: None,
            whole: Cell::default(),
        })
    }

    /// Leaves these paths out of lists. What their files had under earlier names is neither listed, compared nor restored.
    #[must_use]
    pub fn hiding(mut self, is_secret: impl Fn(&[u8]) -> bool + 'static) -> Self {
        self.is_secret = Box::new(is_secret);
        self
    }

    /// Compares and restores the file only if it has not changed since an earlier [`PathHistory::version`].
    #[must_use]
    pub fn seen_at(mut self, version: Option<u64>) -> Self {
        self.seen = version;
        self
    }

    /// The version of the tree.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.reader.version
    }

    /// The `most` newest changes, newest first.
    ///
    /// # Errors
    /// If the history cannot be read, or has nothing to show of the path.
    pub fn changes(&self, most: usize) -> Result<Vec<Change>, HistoryError> {
        let is_shown = |it: &&Listed| {
            let path = &it.entry.record.path;
            str::from_utf8(path).is_ok() && !(self.is_secret)(path)
        };
        let suffices = |past: &Past| {
            let changes = listing::changes(past, &self.path);
            listing::final_part(&changes)
                .iter()
                .filter(|it| is_shown(it))
                .count()
                > most
        };
        // A path that is gone may have been a directory, too.
        let is_file = self.reader.is_file(&self.path);
        let last = (!is_file).then(|| self.reader.last(&self.path, most as u64, suffices));
        let past = match last.transpose()? {
            Some(past) if past.is_directory(&self.path) => past,
            _ => self.reader.of(&self.path)?,
        };
        if past.is_directory(&self.path) {
            let withheld = self.withheld(&past)?;
            let changes = listing::changes(&past, &self.path).into_iter().rev();
            let changes = changes.filter(|it| is_shown(it) && !withheld.has(it));
            let change = |it| listing::change(&past, it);
            return Ok(changes.take(most).map(change).collect());
        }
        let versions = self.versions(&past, None)?.numbered().into_iter();
        let versions = versions.rev().filter(|it| is_shown(&it.1)).take(most);
        Ok(versions.map(|it| past.change(it.0, it.1)).collect())
    }

    /// The version with which the removal of the path began, if its history ends with one. The command `stepwise` is
    /// known to remove only one entry at a time.
    ///
    /// # Errors
    /// If the history cannot be read, or one of the files is a secret now.
    pub fn start_of_removal(&self, stepwise: &str) -> Result<Option<u64>, HistoryError> {
        let past = self.reader.of(&self.path)?;
        let changes = match past.is_directory(&self.path) {
            true => listing::changes(&past, &self.path),
            false => {
                let versions = Versions::new(&past, &self.path)?.numbered();
                versions.into_iter().map(|it| it.1).collect()
            }
        };
        let (removals, withheld) = (
            removals(&changes, stepwise.as_bytes()),
            self.withheld(&past)?,
        );
        match removals.iter().find(|it| withheld.has(it)) {
            Some(it) => Err(HistoryError::Secret(printable(&it.entry.record.path))),
            None => Ok(removals.iter().map(|it| it.entry.record.version).min()),
        }
    }

    fn withheld(&self, past: &Past) -> Result<Withheld> {
        Withheld::find(&self.reader, past, &self.path, &self.is_secret)
    }

    /// The versions of the file that the caller may have. Fails unless it may have the `wanted` one, or else any.
    fn versions<'a>(
        &'a self,
        past: &'a Past,
        wanted: Option<&str>,
    ) -> Result<Versions<'a>, HistoryError> {
        let mut versions = Versions::new(past, &self.path)?;
        if (self.seen).is_some_and(|seen| versions.has_changed_since(seen)) {
            return Err(HistoryError::Changed(printable(&self.path)));
        }
        let withheld = self.withheld(past)?;
        let numbers = versions.withhold(|it| withheld.has(it));
        if versions.numbered().is_empty() || numbers.iter().any(|it| Some(&**it) == wanted) {
            return Err(HistoryError::Secret(printable(&self.path)));
        }
        Ok(versions)
    }

    /// The number of the last version with content that any file had in the past of this tree; `path` is
    /// relative to the mount.
    ///
    /// # Errors
    /// If the history cannot be read.
    pub fn try_last_version(&self, path: &str) -> Result<Option<String>> {
        let path = path.as_bytes();
        let past = self.whole.take().map_or_else(|| self.reader.of(path), Ok)?;
        let last = Versions::new(&past, path).ok().and_then(|versions| {
            let own = versions.numbered().into_iter();
            let mut own = own.filter(|it| it.1.origin == Origin::Own);
            Some(
                own.rfind(|it| it.1.entry.record.event.content().is_some())?
                    .0,
            )
        });
        self.whole.set(past.is_whole.then_some(past));
        Ok(last)
    }

    /// Like [`PathHistory::try_contents`], with as much as can be read in place of an error.
    #[must_use]
    pub fn contents(&self) -> Vec<Vec<u8>> {
        self.known_contents().unwrap_or_default()
    }

    /// Every content that the file had in the past of this tree, as far as it is kept.
    ///
    /// # Errors
    /// If some may be missing: the history or the database cannot be read, or a node does not answer.
    pub fn try_contents(&self) -> Result<Vec<Vec<u8>>> {
        let lacks = &self.reader.lacks;
        ensure!(lacks.is_empty(), "it lacks {}", lacks.join("; and "));
        self.known_contents()
    }

    fn known_contents(&self) -> Result<Vec<Vec<u8>>> {
        let past = self.reader.of_file(&self.path)?;
        // This fails only if no version is kept.
        let versions = Versions::new(&past, &self.path).map(|it| it.numbered());
        let versions = versions.into_iter().flatten();
        let own = versions.filter(|it| it.1.origin == Origin::Own);
        let contents = own.filter_map(|it| it.1.entry.record.event.content());
        Ok(contents.map(|it| it.to_vec()).collect())
    }

    /// What has changed since a version of the file, as a unified diff; without one, what the last
    /// change did.
    ///
    /// # Errors
    /// If there is no such version, or the caller may not have it.
    pub fn diff(&self, version: Option<&str>) -> Result<String, HistoryError> {
        let mut text = Vec::new();
        let past = self.reader.of_file(&self.path)?;
        self.versions(&past, version)?.diff(version, &mut text)?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// Prepares to write a version of the file back, as `pmxcfs history restore` does.
    ///
    /// # Errors
    /// If there is no such version, the caller may not have it, or the tree is not mounted.
    pub fn plan<'m>(
        &self,
        version: &str,
        mountpoint: &'m Path,
    ) -> Result<FilePlan<'m>, HistoryError> {
        let past = self.reader.of_file(&self.path)?;
        Ok(self
            .versions(&past, Some(version))?
            .plan(version, mountpoint)?)
    }
}
