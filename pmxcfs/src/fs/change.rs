//! Creates, moves and removes entries. Each change is one operation that is replicated immediately,
//! since it may decide a race between nodes; `save` has the exception. The result is passed to a
//! callback.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use corosync_os::locks::Unpoisoned as _;
use pmxcfs_core::{
    dcdb::{Done, ProposeError, wait_for},
    memdb::{Inode, Op, Tree},
};

use super::{
    Attr, Fs, FsError, Invalidation, Kind,
    cluster_id::check_target,
    flush::{Job, Occasion},
    ino_of,
    known::Retired,
    names::{Found, check_name, find, path_in},
    open::OpenFile,
};

/// Callback for the result of a change; may run on any thread.
pub(crate) type ChangeDone<T> = Box<dyn FnOnce(Result<T, FsError>) + Send>;

impl Fs {
    /// Creates a directory: [`FsError::Exists`], or any error of the change.
    pub(crate) fn mkdir_then(self: &Arc<Self>, dir: u64, name: &[u8], done: ChangeDone<Attr>) {
        self.make(dir, name, |path| Op::Mkdir { path }, done);
    }

    /// Creates an empty file without opening it: [`FsError::Exists`], or any error of the change.
    pub(crate) fn mknod_then(self: &Arc<Self>, dir: u64, name: &[u8], done: ChangeDone<Attr>) {
        self.make(dir, name, |path| Op::Create { path }, done);
    }

    /// Removes a file: [`FsError::IsDirectory`] for a directory, or any error of the change.
    pub(crate) fn unlink_then(self: &Arc<Self>, dir: u64, name: &[u8], done: ChangeDone<()>) {
        self.remove(dir, name, false, done);
    }

    /// Removes an empty directory: [`FsError::NotDirectory`] for a file, or any error of the
    /// change.
    pub(crate) fn rmdir_then(self: &Arc<Self>, dir: u64, name: &[u8], done: ChangeDone<()>) {
        self.remove(dir, name, true, done);
    }

    /// Moves a file or an empty directory: [`FsError::Immutable`] from or onto a virtual entry, or any
    /// error of the change. Returns a job if the file has to be published first.
    #[must_use]
    pub(crate) fn rename_then(
        self: &Arc<Self>,
        from: (u64, &[u8]),
        to: (u64, &[u8]),
        done: ChangeDone<()>,
    ) -> Option<Job> {
        let tree = self.snapshot();
        let planned = plan_rename(self, &tree, from, to);
        let Some(file) = planned.as_ref().ok().and_then(|it| self.unpublished(it)) else {
            self.submit_rename(tree, planned, done);
            return None;
        };
        let changing = [from.0, to.0].map(|dir| self.changing.enter(dir));
        let [from, to] = [from, to].map(|(dir, name)| (dir, name.to_vec()));
        let fs = Arc::clone(self);
        Some(Box::new(move || {
            let (published, tree) = (fs.publish(file, Occasion::Rename), fs.snapshot());
            let plan = |()| plan_rename(&fs, &tree, (from.0, &from.1), (to.0, &to.1));
            let planned = published.and_then(plan);
            fs.submit_rename(tree, planned, done);
            drop(changing);
            fs.commit_submitted();
        }))
    }

    /// The file of a rename, if it has writes to publish first. Those that were made private must not be published under
    /// a name with another mode than the new one.
    fn unpublished(&self, rename: &Rename) -> Option<Arc<OpenFile>> {
        // By its path, since a temporary file can get another inode at any time.
        let without_observer = self.known();
        let file = self
            .open
            .find(self.snapshot().find(rename.op.path())?.inode);
        drop(without_observer);
        file.filter(|file| {
            let state = file.state();
            let is_private = state.draft.as_ref().is_some_and(|it| it.left.is_some());
            state.is_dirty() && !(is_private && rename.mode_changes)
        })
    }

    fn submit_rename(
        self: &Arc<Self>,
        tree: Arc<Tree>,
        planned: Result<Rename, FsError>,
        done: ChangeDone<()>,
    ) {
        let Rename {
            op,
            ino,
            dirs,
            mode_changes,
        } = match planned {
            Ok(rename) => rename,
            Err(error) => return done(Err(error)),
        };
        let changing = dirs.map(|dir| self.changing.enter(dir));
        let fs = Arc::clone(self);
        let answer = move |result: Result<u32, ProposeError>| {
            if result.is_ok() && mode_changes {
                // The kernel updates the name itself, but keeps the mode of the old path.
                fs.invalidations.inode(ino, Invalidation::Attributes, &tree);
            }
            if result == Err(ProposeError::Busy) {
                fs.doubt_directory(&tree, Inode(ino - 1));
            }
            drop(changing);
            done(result.map(drop).map_err(FsError::from));
        };
        self.submit(op, Box::new(answer));
    }

    /// Submits an operation on entries that exist, and so may be temporary files.
    pub(super) fn submit(self: &Arc<Self>, op: Op, done: Done) {
        self.route(op, |backend, op, done| backend.submit(op, done), done);
    }

    /// Starts changes, and blocks until it has their result.
    pub(super) fn wait_for(&self, start: impl FnOnce(Done)) -> Result<u32, ProposeError> {
        wait_for(|done| {
            start(done);
            self.commit_submitted();
        })
    }

    /// A directory may have been renamed although the kernel is told otherwise.
    fn doubt_directory(&self, before: &Tree, inode: Inode) {
        let mut known = self.known();
        if let Some(entry) = before.get(inode).filter(|entry| entry.is_dir())
            && let Some(ino) = known.current(inode).filter(|ino| known.was_named(*ino))
        {
            known.retire(ino, Retired::new(entry, Self::path_of(before, entry)));
            known.drop_attributes(ino);
        }
    }

    /// Makes published changes durable on this node.
    ///
    /// # Errors
    /// If the disk fails to store them.
    pub(crate) fn sync(&self) -> Result<(), FsError> {
        Ok(self.backend.sync()?)
    }

    fn make(
        self: &Arc<Self>,
        dir: u64,
        name: &[u8],
        op: impl FnOnce(Bytes) -> Op,
        done: ChangeDone<Attr>,
    ) {
        let path = match self.free_path(dir, name) {
            Ok(path) => path,
            Err(error) => return done(Err(error)),
        };
        let changing = self.changing.enter(dir);
        let (fs, name) = (Arc::clone(self), name.to_vec());
        let op = op(path);
        let kind = match op {
            Op::Mkdir { .. } => Kind::Directory,
            _ => Kind::File,
        };
        let answer = move |result: Result<u32, ProposeError>| {
            let made = result.map(|_| fs.find_made(&mut fs.known(), dir, &name, kind));
            drop(changing);
            done(made.map_err(FsError::from));
        };
        self.backend.submit(op, Box::new(answer));
    }

    /// The path of a name that must not exist yet.
    pub(super) fn free_path(&self, dir: u64, name: &[u8]) -> Result<Bytes, FsError> {
        check_name(name)?;
        let tree = self.snapshot();
        let parent = self.directory(&tree, dir)?;
        if find(&tree, parent, name).is_some() {
            return Err(FsError::Exists);
        }
        let path = path_in(&tree, parent, name)?;
        check_target(&path).map(|()| path)
    }

    fn remove(self: &Arc<Self>, dir: u64, name: &[u8], is_dir: bool, done: ChangeDone<()>) {
        let tree = self.snapshot();
        let parent = self.directory(&tree, dir);
        let path = match parent.and_then(|dir| removable_path(&tree, dir, name, is_dir)) {
            Ok(path) => path,
            Err(error) => return done(Err(error)),
        };
        // An older daemon can have made a directory in the place of the ID.
        if !is_dir && let Err(error) = self.check_removal(&path) {
            return done(Err(error));
        }
        let changing = self.changing.enter(dir);
        let answer = move |result: Result<u32, ProposeError>| {
            drop(changing);
            done(result.map(drop).map_err(FsError::from));
        };
        self.submit(Op::Delete { path }, Box::new(answer));
    }
}

/// A rename that passed the local checks.
struct Rename {
    op: Op,
    /// Inode number of the moved entry.
    ino: u64,
    /// Old and new directory, as the kernel knows them.
    dirs: [u64; 2],
    /// Whether the mode may change with the path.
    mode_changes: bool,
}

fn plan_rename(
    fs: &Fs,
    tree: &Tree,
    (dir, name): (u64, &[u8]),
    (new_dir, new_name): (u64, &[u8]),
) -> Result<Rename, FsError> {
    check_name(new_name)?;
    let (from_dir, to_dir) = (fs.directory(tree, dir)?, fs.directory(tree, new_dir)?);
    let entry = match find(tree, from_dir, name) {
        None => return Err(FsError::NotFound),
        Some(Found::Virtual(_)) => return Err(FsError::Immutable),
        Some(Found::Entry(entry)) => entry,
    };
    match find(tree, to_dir, new_name) {
        Some(Found::Virtual(_)) => return Err(FsError::Immutable),
        Some(Found::Entry(target)) if target.is_dir() && !entry.is_dir() => {
            return Err(FsError::IsDirectory);
        }
        Some(Found::Entry(target)) if !target.is_dir() && entry.is_dir() => {
            return Err(FsError::NotDirectory);
        }
        _ => {}
    }
    let from = path_in(tree, from_dir, name)?;
    let to = path_in(tree, to_dir, new_name)?;
    fs.check_removal(&from)?;
    check_target(&to)?;
    let rules = fs.access.rules();
    Ok(Rename {
        ino: ino_of(entry.inode),
        dirs: [dir, new_dir],
        mode_changes: entry.is_dir() || rules.grant(&from, false) != rules.grant(&to, false),
        op: Op::Rename { from, to },
    })
}

fn removable_path(tree: &Tree, dir: Inode, name: &[u8], is_dir: bool) -> Result<Bytes, FsError> {
    match find(tree, dir, name) {
        None => return Err(FsError::NotFound),
        Some(Found::Virtual(_)) if is_dir => return Err(FsError::NotDirectory),
        Some(Found::Virtual(_)) => return Err(FsError::Immutable),
        Some(Found::Entry(entry)) => match (entry.is_dir(), is_dir) {
            (true, false) => return Err(FsError::IsDirectory),
            (false, true) => return Err(FsError::NotDirectory),
            _ => {}
        },
    }
    path_in(tree, dir, name)
}

/// Directories in which changes of this node are in progress.
#[derive(Clone, Debug, Default)]
pub(super) struct Changing(Arc<Mutex<BTreeMap<u64, usize>>>);

impl Changing {
    /// Counts a change until the returned guard is dropped.
    pub(super) fn enter(&self, dir: u64) -> ChangingGuard {
        *self.lock().entry(dir).or_default() += 1;
        ChangingGuard(self.clone(), dir)
    }

    pub(super) fn contains(&self, dir: u64) -> bool {
        self.lock().contains_key(&dir)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, usize>> {
        self.0.lock().unpoisoned()
    }
}

/// A change in progress.
pub(super) struct ChangingGuard(Changing, u64);

impl Drop for ChangingGuard {
    fn drop(&mut self) {
        let mut changing = self.0.lock();
        if let Some(count) = changing.get_mut(&self.1) {
            *count -= 1;
            if *count == 0 {
                changing.remove(&self.1);
            }
        }
    }
}
