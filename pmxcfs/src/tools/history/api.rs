//! The history for other programs: what `pmxcfs history` lists, compares and restores.

use std::{ffi::OsStr, path::Path};

use anyhow::Result;
use serde_json::Value;

use super::{file::Versions, listing, past::Past};
use crate::{
    history::{Listed, Origin},
    tools::{Database, mount::USUAL},
};

/// The history of a file or directory.
pub struct PathHistory {
    past: Past,
    path: Vec<u8>,
}

impl std::fmt::Debug for PathHistory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PathHistory").finish_non_exhaustive()
    }
}

impl PathHistory {
    /// Reads the history next to a database; `path` is relative to the mount.
    ///
    /// # Errors
    /// If the history or the database cannot be read.
    pub fn read(database: &Path, path: &str) -> Result<Self> {
        let past = Past::read(&Database::new(Some(database)))?;
        let path = past.path(OsStr::new(&format!("{USUAL}/{path}")));
        Ok(Self { past, path })
    }

    /// The `most` newest changes whose path `is_shown`, newest first, as JSON objects.
    ///
    /// # Errors
    /// If nothing is known of the path.
    pub fn changes(&self, most: usize, is_shown: impl Fn(&str) -> bool) -> Result<Vec<Value>> {
        let is_shown = |it: &&Listed| str::from_utf8(&it.entry.record.path).is_ok_and(&is_shown);
        if self.past.is_directory(&self.path) {
            let changes = listing::changes(&self.past, &self.path).into_iter();
            let changes = changes.rev().filter(is_shown).take(most);
            return Ok(changes.map(|it| listing::object(&self.past, it)).collect());
        }
        let versions = Versions::new(&self.past, &self.path)?
            .numbered()
            .into_iter();
        let versions = versions.rev().filter(|it| is_shown(&it.1)).take(most);
        Ok(versions.map(|it| self.past.object(it.0, it.1)).collect())
    }

    /// The number of the last version with content that any file had in the past of this tree; `path` is
    /// relative to the mount.
    #[must_use]
    pub fn last_version(&self, path: &str) -> Option<String> {
        let versions = Versions::new(&self.past, path.as_bytes()).ok()?.numbered();
        let mut own = versions.into_iter().filter(|it| it.1.origin == Origin::Own);
        let last = own.rfind(|it| it.1.entry.record.event.content().is_some());
        last.map(|it| it.0)
    }

    /// Every content that the file had in the past of this tree, as far as it is kept.
    #[must_use]
    pub fn contents(&self) -> Vec<&[u8]> {
        let versions = Versions::new(&self.past, &self.path).map(|it| it.numbered());
        let own = versions
            .into_iter()
            .flatten()
            .filter(|it| it.1.origin == Origin::Own);
        own.filter_map(|it| Some(&it.1.entry.record.event.content()?[..]))
            .collect()
    }

    /// What has changed since a version of the file, as a unified diff; without one, what the last
    /// change did.
    ///
    /// # Errors
    /// If there is no such version.
    pub fn diff(&self, version: Option<&str>) -> Result<String> {
        let mut text = Vec::new();
        Versions::new(&self.past, &self.path)?.diff(version, &mut text)?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// Writes a version of the file back, as `pmxcfs history restore` does.
    ///
    /// # Errors
    /// If there is no such version, or the mount does not take it.
    pub fn restore(&self, version: &str, mountpoint: &Path) -> Result<()> {
        Versions::new(&self.past, &self.path)?.restore(version, mountpoint, false, &mut Vec::new())
    }
}
