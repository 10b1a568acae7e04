//! Lists directories.

use std::sync::{Arc, Mutex};

use corosync_os::locks::Unpoisoned as _;
use pmxcfs_core::memdb::{Inode, Name};

use super::{
    Fs, FsError, Kind, Virtual,
    directory::{Directory, Pass},
    ino_of,
    open::Handle,
};

/// An entry of a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Listed<'a> {
    /// Inode number, as `stat` shows it.
    pub ino: u64,
    /// Type.
    pub kind: Kind,
    /// Name in the directory.
    pub name: &'a [u8],
    /// Position after this entry.
    pub next: u64,
}

impl Fs {
    /// Opens a directory for listing and returns its handle.
    ///
    /// # Errors
    /// [`FsError::Stale`] if the directory was removed, [`FsError::NotDirectory`] if it is not a
    /// directory.
    pub(crate) fn opendir(&self, ino: u64) -> Result<u64, FsError> {
        let inode = self.directory(&self.snapshot(), ino)?;
        let pass = Mutex::default();
        let directory = Arc::new(Directory { inode, pass });
        Ok(self.open.open_other(Handle::Directory(directory)))
    }

    /// Passes the entries of an open directory to `take`, starting at `position`, until `take` has
    /// no room.
    ///
    /// Position 0 is the start, and refreshes the list of names.
    ///
    /// # Errors
    /// [`FsError::BadHandle`] if the handle is not open.
    pub(crate) fn read_dir(
        &self,
        handle: u64,
        position: u64,
        mut take: impl FnMut(Listed<'_>) -> bool,
    ) -> Result<(), FsError> {
        let Handle::Directory(dir) = self.open.get(handle)? else {
            return Err(FsError::BadHandle);
        };
        let tree = self.snapshot();
        let mut pass = dir.pass.lock().unpoisoned();
        if position == 0 {
            let names = tree.children(dir.inode).cloned().unwrap_or_default();
            *pass = Pass { names, read: None };
        }
        let fixed = self.fixed_lines(dir.inode, tree.get(dir.inode).map(|entry| entry.parent));
        let position = usize::try_from(position).unwrap_or(usize::MAX - 1);
        for (next, (ino, kind, name)) in (position as u64 + 1..).zip(fixed.iter().skip(position)) {
            let (ino, kind, name) = (*ino, *kind, name.as_bytes());
            if !take(Listed {
                ino,
                kind,
                name,
                next,
            }) {
                return Ok(());
            }
        }
        let mut last = None;
        let number = |inode| self.known().numbers.of(inode);
        for (place, (name, inode)) in pass.from(position.saturating_sub(fixed.len())) {
            let is_hidden = dir.inode == Inode::ROOT && Virtual::from_name(name).is_some();
            // Entries removed in the meantime are skipped.
            if let Some(entry) = tree.get(*inode).filter(|_| !is_hidden) {
                let line = Listed {
                    ino: number(*inode),
                    kind: if entry.is_dir() {
                        Kind::Directory
                    } else {
                        Kind::File
                    },
                    name,
                    next: (fixed.len() + place + 1) as u64,
                };
                if !take(line) {
                    break;
                }
            }
            last = Some((place + 1, name));
        }
        let read = last.map(|(read, name)| (read, Name::clone(name)));
        if read.is_some() {
            pass.read = read;
        }
        Ok(())
    }

    /// Entries of a directory that do not depend on its content.
    fn fixed_lines(&self, dir: Inode, parent: Option<Inode>) -> Vec<(u64, Kind, &'static str)> {
        let mut lines = vec![
            (ino_of(dir), Kind::Directory, "."),
            (ino_of(parent.unwrap_or(Inode::ROOT)), Kind::Directory, ".."),
        ];
        if dir == Inode::ROOT {
            lines.extend(Virtual::ALL.map(|entry| {
                let is_link = entry.link_target(&self.node).is_some();
                let kind = if is_link { Kind::Link } else { Kind::File };
                (entry.ino(), kind, entry.name())
            }));
        }
        lines
    }
}
