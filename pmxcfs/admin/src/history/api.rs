//! The history for other programs: what `pmxcfs history` lists, compares and restores.

use std::{cell::Cell, ffi::OsStr, path::Path};

use anyhow::{Result, ensure};
use pmxcfs_client::{mount::USUAL, typed_paths::tree_path};
use pmxcfs_core::memdb::printable;
use pmxcfs_store::history::{ListedVersion, Origin};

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

/// What a file has had in the past of this tree.
#[derive(Debug)]
pub struct Contents {
    /// The content of each version that is kept.
    pub all: Vec<Vec<u8>>,
    /// The number of its present version, if it exists.
    pub version: Option<u64>,
}

/// The history of a file or directory.
pub struct PathHistory {
    reader: Reader,
    path: Vec<u8>,
    /// Whether the path is known to be or have been one.
    is_directory: bool,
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
        Reader::open(Database::new(Some(database))).map(|reader| Self::new(reader, path))
    }

    /// Like [`PathHistory::read`], without waiting for what only other nodes have.
    ///
    /// # Errors
    /// As there.
    pub fn read_own(database: &Path, path: &str) -> Result<Self> {
        Reader::open_own(Database::new(Some(database))).map(|reader| Self::new(reader, path))
    }

    fn new(reader: Reader, path: &str) -> Self {
        let path = tree_path(
            OsStr::new(&format!("{USUAL}/{path}")),
            reader.node(),
            |_| true,
        );
        Self {
            is_directory: reader.was_directory(&path),
            reader,
            path,
            is_secret: Box::new(|_| false),
            seen: None,
            whole: Cell::default(),
        }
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
        let is_shown = |it: &&ListedVersion| {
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
        let last = self
            .is_directory
            .then(|| self.reader.last(&self.path, most as u64, suffices));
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
        let past = self.reader.of_file(&self.path);
        past.map_or_else(|_| Vec::new(), |past| self.contents_in(&past).all)
    }

    /// Every content that the file had in the past of this tree, as far as it is kept.
    ///
    /// # Errors
    /// If some may be missing: the history or the database cannot be read, or a node does not answer.
    pub fn try_contents(&self) -> Result<Contents> {
        self.check_lacks()?;
        Ok(self.contents_in(&self.reader.of_file(&self.path)?))
    }

    /// Like [`PathHistory::try_contents`], for a caller that needs only those after a `version` of the file. Also returns
    /// whether none of these is missing. While the file still has that version, the history is not read.
    ///
    /// # Errors
    /// As there.
    pub fn contents_after(&self, version: Option<u64>) -> Result<(Contents, bool)> {
        self.check_lacks()?;
        let tree = self.reader.tree_with(|path| path == self.path)?;
        if version.is_some() && version == tree.find(&self.path).map(|it| it.version) {
            let all = Vec::new();
            return Ok((Contents { all, version }, true));
        }
        let past = self.reader.of_file(&self.path)?;
        let known = past.timeline.lines.get(&self.path[..]).zip(version);
        let is_complete = known.is_some_and(|it| past.timeline.has_versions_after(it.0, it.1));
        Ok((self.contents_in(&past), is_complete))
    }

    fn check_lacks(&self) -> Result<()> {
        let lacks = &self.reader.lacks;
        ensure!(lacks.is_empty(), "it lacks {}", lacks.join("; and "));
        Ok(())
    }

    fn contents_in(&self, past: &Past) -> Contents {
        // This fails only if no version is kept.
        let versions = Versions::new(past, &self.path).map(|it| it.numbered());
        let versions = versions.into_iter().flatten();
        let own = versions.filter(|it| it.1.origin == Origin::Own);
        let contents = own.filter_map(|it| it.1.entry.record.event.content());
        Contents {
            all: contents.map(|it| it.to_vec()).collect(),
            version: past.tree.find(&self.path).map(|it| it.version),
        }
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
