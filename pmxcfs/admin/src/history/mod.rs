//! `pmxcfs history`: lists, compares, restores and forgets earlier versions of files.

mod api;
mod earlier;
mod file;
mod file_plan;
mod forget;
mod listing;
mod names;
mod past;
mod point;
mod reader;
mod removal;
mod restore;
mod withheld;

use std::{ffi::OsStr, path::Path};

use anyhow::Result;
use bytes::Bytes;

pub(crate) use self::earlier::{database_of, earlier_contents};
pub use self::{
    api::{Contents, HistoryError, PathHistory},
    file_plan::FilePlan,
    forget::{Forget, forget},
    past::{Change, Table},
    point::Moment,
    restore::{Rewind, RewindPlan, plan_rewind},
};
use self::{file::Versions, past::Past, reader::Reader};
use crate::database::Database;

/// The part of the history that a list shows.
#[derive(Clone, Copy, Debug)]
pub struct Selection<'a> {
    /// The database, if it is not this node's.
    pub database: Option<&'a Path>,
    /// A file or directory, as the user has typed it. Without one, the recent changes are listed.
    pub path: Option<&'a OsStr>,
    /// Whether this node's versions that are not the cluster's are listed too.
    pub lists_all: bool,
}

impl Selection<'_> {
    /// The list for people, in which long runs of changes are folded.
    ///
    /// # Errors
    /// If the history cannot be read, or has nothing of the path.
    pub fn table(self) -> Result<Table> {
        let (past, path) = self.read()?;
        Ok(match path {
            None => listing::recent(&past),
            Some(dir) if past.is_directory(&dir) => listing::below(&past, &dir),
            Some(file) => Versions::new(&past, &file)?.list(),
        })
    }

    /// The list for programs, oldest first. Nothing is folded.
    ///
    /// # Errors
    /// If the history cannot be read, or has nothing of the path.
    pub fn changes(self) -> Result<Vec<Change>> {
        let (past, path) = self.read()?;
        let changes = match path {
            None => listing::runs(&past).concat(),
            Some(dir) if past.is_directory(&dir) => listing::changes(&past, &dir),
            Some(file) => {
                let versions = Versions::new(&past, &file)?.numbered().into_iter();
                return Ok(versions.map(|it| past.change(it.0, it.1)).collect());
            }
        };
        Ok(changes
            .iter()
            .map(|it| listing::change(&past, it))
            .collect())
    }

    /// As much of the history as is listed, and the path in the tree.
    fn read(self) -> Result<(Past, Option<Vec<u8>>)> {
        let mut reader = Reader::open(Database::new(self.database))?;
        reader.lists_all = self.lists_all;
        match self.path.map(|typed| reader.path(typed)) {
            None => Ok((listing::read_runs(&reader)?, None)),
            Some(path) => Ok((reader.of(&path)?, Some(path))),
        }
    }
}

/// The history of one file.
pub struct FileHistory {
    past: Past,
    path: Vec<u8>,
}

impl std::fmt::Debug for FileHistory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FileHistory").finish_non_exhaustive()
    }
}

impl FileHistory {
    /// Reads it for a path as the user has typed it. Without a database, that of this node is taken.
    ///
    /// # Errors
    /// If the history cannot be read, or the path is that of a directory.
    pub fn read(database: Option<&Path>, typed: &OsStr) -> Result<Self> {
        let reader = Reader::open(Database::new(database))?;
        let path = reader.path(typed);
        let past = reader.of_file(&path)?;
        Ok(Self { past, path })
    }

    /// The content of a version.
    ///
    /// # Errors
    /// If there is no such version, or it is a removal.
    pub fn content(&self, version: &str) -> Result<Bytes> {
        self.versions()?.content(version).cloned()
    }

    /// What has changed since a version, as a unified diff; without one, what the last change did.
    ///
    /// # Errors
    /// If there is no such version.
    pub fn diff(&self, version: Option<&str>) -> Result<Vec<u8>> {
        let mut diff = Vec::new();
        self.versions()?.diff(version, &mut diff)?;
        Ok(diff)
    }

    /// Prepares to write a version back.
    ///
    /// # Errors
    /// If there is no such version, or the tree is not mounted.
    pub fn plan<'m>(&self, version: &str, mountpoint: &'m Path) -> Result<FilePlan<'m>> {
        self.versions()?.plan(version, mountpoint)
    }

    fn versions(&self) -> Result<Versions<'_>> {
        Versions::new(&self.past, &self.path)
    }
}
