//! The history for other programs: what `pmxcfs history` lists, compares and restores.

use std::{cell::Cell, ffi::OsStr, path::Path};

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{file::Versions, listing, past::Past, reader::Reader};
use crate::{
    history::{Listed, Origin},
    tools::{Database, mount::USUAL, paths::tree_path},
};

/// The history of a file or directory.
pub struct PathHistory {
    reader: Reader,
    path: Vec<u8>,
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
        let reader = Reader::open(&Database::new(Some(database)))?;
        let path = tree_path(OsStr::new(&format!("{USUAL}/{path}")), &reader.node, |_| {
            true
        });
        let whole = Cell::default();
        Ok(Self {
            reader,
            path,
            whole,
        })
    }

    /// The `most` newest changes whose path `is_shown`, newest first, as JSON objects.
    ///
    /// # Errors
    /// If the history cannot be read, or nothing is known of the path.
    pub fn changes(&self, most: usize, is_shown: impl Fn(&str) -> bool) -> Result<Vec<Value>> {
        let is_shown = |it: &&Listed| str::from_utf8(&it.entry.record.path).is_ok_and(&is_shown);
        let suffices = |past: &Past| {
            let changes = listing::changes(past, &self.path);
            listing::final_part(&changes)
                .iter()
                .filter(|it| is_shown(it))
                .count()
                > most
        };
        // A path that is gone may have been a directory, too.
        let is_file = self
            .reader
            .tree
            .find(&self.path)
            .is_some_and(|it| !it.is_dir());
        let last = (!is_file).then(|| self.reader.last(&self.path, most as u64, suffices));
        let past = match last.transpose()? {
            Some(past) if past.is_directory(&self.path) => past,
            _ => self.reader.of(&self.path)?,
        };
        if past.is_directory(&self.path) {
            let changes = listing::changes(&past, &self.path).into_iter();
            let changes = changes.rev().filter(is_shown).take(most);
            return Ok(changes.map(|it| listing::object(&past, it)).collect());
        }
        let versions = Versions::new(&past, &self.path)?.numbered().into_iter();
        let versions = versions.rev().filter(|it| is_shown(&it.1)).take(most);
        Ok(versions.map(|it| past.object(it.0, it.1)).collect())
    }

    /// Like [`PathHistory::try_last_version`], with `None` for an error.
    #[must_use]
    pub fn last_version(&self, path: &str) -> Option<String> {
        self.try_last_version(path).ok()?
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
    /// If there is no such version.
    pub fn diff(&self, version: Option<&str>) -> Result<String> {
        let mut text = Vec::new();
        let past = self.reader.of_file(&self.path)?;
        Versions::new(&past, &self.path)?.diff(version, &mut text)?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// Writes a version of the file back, as `pmxcfs history restore` does.
    ///
    /// # Errors
    /// If there is no such version, or the mount does not take it.
    pub fn restore(&self, version: &str, mountpoint: &Path) -> Result<()> {
        let past = self.reader.of_file(&self.path)?;
        Versions::new(&past, &self.path)?.restore(version, mountpoint, false, &mut Vec::new())
    }
}
