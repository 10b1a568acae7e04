//! The history for other programs: what `pmxcfs history` lists, compares and restores.

use std::{ffi::OsStr, path::Path};

use anyhow::Result;
use serde_json::{Value, json};

use super::{file::Versions, listing, past::Past};
use crate::{
    history::{Entry, Kind},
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
        let all: Vec<(String, &Entry)> = if self.past.is_directory(&self.path) {
            let changes = listing::changes(&self.past, &self.path).into_iter();
            changes
                .map(|it| (it.record.version.to_string(), it))
                .collect()
        } else {
            Versions::new(&self.past, &self.path)?.numbered()
        };
        let change = |(number, entry): (String, &Entry)| {
            let record = &entry.record;
            let path = str::from_utf8(&record.path)
                .ok()
                .filter(|it| is_shown(it))?;
            let line = self.past.timeline.lines.get(&record.path)?;
            let is_current = line
                .current
                .is_some_and(|at| std::ptr::eq(&line.entries[at], entry));
            let size = record.event.content().filter(|_| !path.ends_with('/'));
            let [version, _, node, user, command, _, note] =
                self.past.row(number, entry, None, is_current);
            Some(json!({
                "path": path,
                "version": (entry.kind != Kind::Gap).then_some(version),
                "time": record.time,
                "node": node,
                "user": user,
                "command": command,
                "size": size.map(|data| data.len()),
                "current": is_current,
                "note": note,
            }))
        };
        Ok(all
            .into_iter()
            .rev()
            .filter_map(change)
            .take(most)
            .collect())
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
