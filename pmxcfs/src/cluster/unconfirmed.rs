//! The file that tells the next daemon which of the stored changes readers have not seen.
//!
//! It is in the runtime directory, where a write never waits for a disk, so it does not outlast a boot.
//!
//! # Layout
//!
//! | type | field |
//! |---|---|
//! | u32 | CRC-32 of the rest |
//! | list of roots | the trees that the database may have; a root is u64 version, u32 writer, u32 time |
//! | root | the tree that readers see |
//! | to the end | for each entry that differs: u64 inode, u32 length (0 if readers do not see it), the payload of an UPDATE |
//!
//! A list starts with its u32 length.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::Path,
};

use pmxcfs_core::{dcdb::commit::unconfirmed, memdb::Tree};

/// Name of the file in the runtime directory.
pub(super) const SHOWN_FILE: &str = "unconfirmed";

#[derive(Debug)]
pub(super) struct ShownFile {
    file: File,
    /// The trees before and after the last transaction; the database has one of them.
    stored: Vec<Tree>,
    len: usize,
    has_failed: bool,
}

impl ShownFile {
    /// Also returns the tree that the last daemon has shown, if `stored` is ahead of that.
    pub(super) fn open(path: &Path, stored: &Tree) -> io::Result<(Self, Option<Tree>)> {
        let mut options = File::options();
        let options = options.write(true).create(true).truncate(false);
        let file = options.mode(0o600).open(path)?;
        let record = fs::read(path)?;
        let opened = Self {
            file,
            stored: Vec::new(),
            len: record.len(),
            has_failed: false,
        };
        Ok((opened, unconfirmed::tree(stored, &record.into())))
    }

    /// To be called before a transaction starts.
    pub(super) fn storing(&mut self, shown: &Tree, old: &Tree, new: &Tree) {
        self.stored = vec![old.clone(), new.clone()];
        self.showing(shown);
    }

    /// To be called before anybody learns that a tree is published.
    pub(super) fn showing(&mut self, tree: &Tree) {
        let written = match unconfirmed::record(tree, &self.stored) {
            Some(record) => self.replace(&record),
            // Emptying the file would free its page, and every change would need a new one.
            None if self.len > 0 => self.file.write_all_at(&unconfirmed::CANCELLED, 0),
            None => Ok(()),
        };
        if let Err(error) = written {
            // An outdated record would hide changes that were confirmed since.
            drop(self.file.set_len(0));
            if !std::mem::replace(&mut self.has_failed, true) {
                tracing::warn!("cannot write '{SHOWN_FILE}' in the runtime directory: {error}");
            }
        }
    }

    fn replace(&mut self, record: &[u8]) -> io::Result<()> {
        self.file.write_all_at(record, 0)?;
        if record.len() < std::mem::replace(&mut self.len, record.len()) {
            self.file.set_len(record.len() as u64)?;
        }
        Ok(())
    }
}
