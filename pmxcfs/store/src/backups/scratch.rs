//! A private directory that is created when it is needed, and removed with its content.

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use crate::database::{DB_FILE, files::new_scratch};

#[derive(Debug, Default)]
pub(super) struct Scratch {
    wanted: Option<PathBuf>,
    made: Option<PathBuf>,
    names: u64,
}

impl Scratch {
    pub(super) fn at(dir: &Path) -> Self {
        let mut scratch = Self::default();
        scratch.wanted = Some(dir.to_path_buf());
        scratch
    }

    pub(super) fn is_used(&self) -> bool {
        self.made.is_some()
    }

    /// A path that no file has yet.
    pub(super) fn new_file(&mut self) -> io::Result<PathBuf> {
        let dir = match (self.made.take(), self.wanted.take()) {
            (Some(dir), _) => dir,
            (None, Some(dir)) => DirBuilder::new().mode(0o700).create(&dir).map(|()| dir)?,
            (None, None) => new_scratch()?.keep(),
        };
        self.names += 1;
        Ok(self.made.insert(dir).join(self.names.to_string()))
    }

    /// A path in an empty directory, since the files next to a database count as its own.
    pub(super) fn new_database(&mut self) -> io::Result<PathBuf> {
        let dir = self.new_file()?;
        fs::create_dir(&dir)?;
        Ok(dir.join(DB_FILE))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Some(dir) = &self.made
            && let Err(error) = fs::remove_dir_all(dir)
        {
            tracing::warn!("cannot remove '{}': {error}", dir.display());
        }
    }
}
