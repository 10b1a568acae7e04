//! Hard links: implemented as copies, which serve as backups.
//!
//! The members of a cluster cannot store one file under two names. Some programs create a link to
//! keep the old file while they replace it, and fail without one: `known_hosts` becomes
//! `known_hosts.old`. A copy is enough for that. Other programs check whether a link is what they
//! expect, or use it as a lock; they have a fallback for file systems without hard links.

use std::sync::Arc;

use bytes::Bytes;
use pmxcfs_core::{
    dcdb::ProposeError,
    memdb::{Op, OpError},
};

use super::{Attr, ChangeDone, Fs, FsError, Kind, Node, open::OpenFile};

impl Fs {
    /// Copies a file to a longer name that starts with its own, in the same directory:
    /// [`FsError::Exists`], or any error of the change.
    ///
    /// [`FsError::NotPermitted`] for any other name, and for a file that a process on this node has
    /// open for writing, because later writes would be missing in the copy.
    pub(crate) fn link_then(
        self: &Arc<Self>,
        ino: u64,
        dir: u64,
        name: &[u8],
        done: ChangeDone<Attr>,
    ) {
        let (path, data) = match self.plan_link(ino, dir, name) {
            Ok(plan) => plan,
            Err(error) => return done(Err(error)),
        };
        let changing = self.changing.enter(dir);
        let (fs, name) = (Arc::clone(self), name.to_vec());
        let answer = move |result: Result<u32, ProposeError>| {
            let made = result.map(|_| fs.find_made(&mut fs.known(), dir, &name, Kind::File));
            drop(changing);
            done(made.map_err(FsError::from));
        };
        let fs = Arc::clone(self);
        let op = Op::Create { path: path.clone() };
        let fill = move |result: Result<u32, ProposeError>| match result {
            Ok(_) if !data.is_empty() => fs.fill(path, data, Box::new(answer)),
            result => answer(result),
        };
        self.backend.submit(op, Box::new(fill));
    }

    /// Path and content of the copy.
    fn plan_link(&self, ino: u64, dir: u64, name: &[u8]) -> Result<(Bytes, Bytes), FsError> {
        let Node::Entry(inode) = self.known().node(ino) else {
            return Err(FsError::NotPermitted);
        };
        let new = self.free_path(dir, name)?;
        let tree = self.snapshot();
        let entry = tree.get(inode).ok_or(FsError::NotFound)?;
        let is_backup =
            entry.parent == self.directory(&tree, dir)? && name.starts_with(&entry.name);
        let is_written = |open: Arc<OpenFile>| open.state().can_be_written();
        if entry.is_dir() || !is_backup || self.open.find(inode).is_some_and(is_written) {
            return Err(FsError::NotPermitted);
        }
        Ok((new, entry.data()))
    }

    /// Writes the content of the new file; removes the file if that fails.
    fn fill(&self, path: Bytes, data: Bytes, answer: pmxcfs_core::dcdb::Done) {
        let write = Op::Write {
            path: path.clone(),
            offset: 0,
            data,
            truncate: true,
        };
        let backend = Arc::clone(&self.backend);
        let check = move |result: Result<u32, ProposeError>| match result {
            Ok(_) | Err(ProposeError::Op(OpError::NotFound)) => answer(result),
            Err(error) => {
                let failed = move |_| answer(Err(error));
                backend.submit(Op::Delete { path }, Box::new(failed));
            }
        };
        self.backend.submit(write, Box::new(check));
    }
}
