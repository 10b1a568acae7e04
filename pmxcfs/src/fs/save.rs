//! Keeps a program's own temporary file on this node, so that its save is one change instead of three.
//!
//! Proxmox VE creates `NAME.tmp.PID` exclusively, writes it, and renames it to `NAME`. No other node reads that file. So
//! it is only added to the tree that the mount shows, where all other modules find it like any file, and its operations
//! are [routed](Fs::route) here:
//!
//! | operation | effect |
//! |---|---|
//! | a write, or the deletion | is applied on this node |
//! | the rename to `NAME` | becomes [`Op::Save`] |
//! | any other, also on its directory | follows when the file is published under its own name |
//!
//! `fsync`, the daemon's stop and the end of [`LIFETIME`] publish it too.
//!
//! Invariants:
//! * a name in the cluster gets the file with its content or not at all. The program's `close` has succeeded, so it would
//!   rename an empty file over `NAME`;
//! * while a file is being sent, its other operations wait. Readers never do;
//! * all of this state is under the lock under which trees are shown.

use std::{
    sync::{Arc, MutexGuard},
    thread,
    time::Duration,
};

use bytes::Bytes;
use corosync_os::locks::Unpoisoned as _;
use pmxcfs_client::clock;
use pmxcfs_core::{
    dcdb::{Backend, Caller, Done, ProposeError, guard},
    layout::{CONF, LAST_RULES, RULES},
    memdb::{Change, Content, Inode, Op, OpError, Stamp, Tree, TreeEntry, printable, split},
};

use super::{Fs, ino_of, known::Known, open::OpenFile, temporary::Temporary};

/// How long a file stays on this node.
const LIFETIME: Duration = Duration::from_secs(1);

/// Further files are ordinary ones, since each tree that is shown has to get all of these.
const FILES_MAX: usize = 64;

/// The shares name their records with a single digit, and other nodes read those.
const FIRST_PID: u32 = 10;

/// The path of `NAME`, if the thread `pid` creates its `NAME.tmp.PID`. The daemon itself acts on the changes of a few files.
fn target_of(path: &Bytes, pid: u32) -> Option<Bytes> {
    let target = path.strip_suffix(format!(".tmp.{pid}").as_bytes())?;
    let is_special = [CONF, RULES, LAST_RULES]
        .map(str::as_bytes)
        .contains(&target);
    (pid >= FIRST_PID && !is_special).then(|| path.slice_ref(target))
}

impl Fs {
    /// Creates a file on this node alone, if it is the temporary file of the thread `pid`. In doubt it does not, and leaves
    /// any error to the ordinary creation.
    pub(super) fn create_temporary(&self, path: &Bytes, pid: u32) -> bool {
        let is_possible = |_: &Bytes| {
            self.backend.takes_saves() && self.is_writable() && self.backend.check_room(0).is_ok()
        };
        let Some(target) = target_of(path, pid).filter(is_possible) else {
            return false;
        };
        let (mut known, (dir, name)) = (self.known(), split(path));
        let (tree, all) = (self.snapshot(), &known.temporaries);
        let has_room = !all.has_ended
            && all.files.len() < FILES_MAX
            && !all.files.contains_key(path)
            && guard::checked(&tree, Op::Create { path: path.clone() }).is_ok();
        let Some(dir) = tree.lookup(dir).filter(|_| has_room) else {
            return false;
        };
        let (inode, parent) = (
            Inode(known.numbers.fresh() - 1),
            dir.map_or(Inode::ROOT, |it| it.inode),
        );
        let (now, content) = ((self.clock)(), Content::File(Bytes::new()));
        let file = Temporary {
            entry: Some(TreeEntry::new(inode, parent, 0, 0, now, name.into(), content).into()),
            target,
            deadline: clock::monotonic() + LIFETIME,
            sending: None,
        };
        known.temporaries.files.insert(path.clone(), file);
        self.show_temporaries(&mut known);
        true
    }

    /// Whether the file of a handle is on this node alone.
    pub(crate) fn is_temporary(&self, handle: u64) -> bool {
        let file = self.open.file(handle);
        file.is_ok_and(|it| self.known().temporaries.path_of(it.file.inode()).is_some())
    }

    /// Has an operation applied: by `send`, unless it concerns a temporary file.
    pub(super) fn route(
        self: &Arc<Self>,
        op: Op,
        send: impl FnOnce(&dyn Backend, Op, Done) + Send + 'static,
        done: Done,
    ) {
        let mut known = self.known();
        let Some((path, file)) = known.temporaries.concerned_by(&op) else {
            drop(known);
            self.keep_rules_before(&op);
            return send(&*self.backend, op, done);
        };
        let path = path.clone();
        match &op {
            _ if file.sending.is_some() || *op.path() != path => {}
            Op::Write { .. } | Op::Delete { .. } => {
                let result = self.apply_here(&mut known, op);
                drop(known);
                return done(result);
            }
            Op::Rename { to, .. } if *to == file.target => {
                return self.send_temporary(known, path, to.clone(), done);
            }
            _ => {}
        }
        let fs = Arc::clone(self);
        let resume = move |published: Result<u32, ProposeError>| match published {
            Ok(_) => fs.route(op, send, done),
            Err(error) => done(Err(error)),
        };
        self.publish_temporary_then(known, path, Some(Box::new(Caller::keep(resume))));
    }

    /// Applies a write or deletion to a temporary file.
    fn apply_here(&self, known: &mut Known, op: Op) -> Result<u32, ProposeError> {
        let (mut tree, writer, mtime) = (Tree::clone(&self.snapshot()), 0, (self.clock)());
        if matches!(op, Op::Write { .. }) {
            self.backend.writable()?;
        }
        let op = guard::checked(&tree, op)?;
        let outcome = tree.apply(&op, Stamp { writer, mtime });
        if let Some(change) = outcome.change {
            if let Some(file) = known.temporaries.files.get_mut(op.path()) {
                file.entry.clone_from(&change.upsert);
            }
            self.follow_temporary(known, change, true);
            self.show_temporaries(known);
        }
        Ok(outcome.result?)
    }

    /// Makes an open file an ordinary one, if it is temporary. Blocks.
    pub(super) fn publish_temporary(self: &Arc<Self>, file: &OpenFile) -> Result<(), ProposeError> {
        loop {
            let known = self.known();
            let Some(path) = known.temporaries.path_of(file.inode()).cloned() else {
                return Ok(());
            };
            self.wait_for(|done| self.publish_temporary_then(known, path, Some(done)))?;
        }
    }

    /// Sends a file under its own name, unless it is being sent. After a rename that fails, it is still temporary.
    fn publish_temporary_then(
        self: &Arc<Self>,
        mut known: MutexGuard<'_, Known>,
        path: Bytes,
        then: Option<Done>,
    ) {
        let file = known.temporaries.files.get_mut(&path);
        if let Some((_, waiting)) = file.and_then(|it| it.sending.as_mut()) {
            return waiting.extend(then);
        }
        let fs = Arc::clone(self);
        let done = move |result| fs.resume(Vec::from_iter(then), result);
        self.send_temporary(known, path.clone(), path, Box::new(done));
    }

    /// Puts a file into the cluster's tree: in the place of its target, or under its own name.
    fn send_temporary(
        self: &Arc<Self>,
        mut known: MutexGuard<'_, Known>,
        path: Bytes,
        to: Bytes,
        done: Done,
    ) {
        let seen = Arc::clone(&known.temporaries.published);
        let file = known.temporaries.files.get_mut(&path);
        let Some((entry, file)) = file.and_then(|it| Some((it.entry.clone()?, it))) else {
            drop(known);
            return done(Err(OpError::NotFound.into()));
        };
        file.sending = Some((to.clone(), Vec::new()));
        let suffix = format!(".tmp.{}", ino_of(entry.inode));
        let spare = Bytes::from([&file.target[..], suffix.as_bytes()].concat());
        drop(known);
        let (fs, is_rename) = (Arc::clone(self), to != path);
        let end: Done = Box::new(move |result| {
            fs.end_sending(&path, is_rename, &result);
            done(result);
        });
        if !is_rename && seen.find(&to).is_some() {
            return end(Err(OpError::Exists.into()));
        }
        let (backend, data) = (Arc::clone(&self.backend), entry.data());
        let save = Op::Save {
            path: to.clone(),
            data: data.clone(),
        };
        let answer = Box::new(move |result| match result {
            Err(ProposeError::Op(OpError::Unsupported)) => {
                save_in_steps(backend, spare, to, data, end)
            }
            result => end(result),
        });
        match is_rename {
            true => self.backend.submit(save, answer),
            // It must not replace the file of a process with the same ID on another node.
            false => self.backend.edit(&seen, save, answer),
        }
    }

    fn end_sending(
        self: &Arc<Self>,
        path: &Bytes,
        is_rename: bool,
        result: &Result<u32, ProposeError>,
    ) {
        let mut known = self.known();
        let has_ended = known.temporaries.has_ended;
        let Some(file) = known.temporaries.files.get_mut(path) else {
            return;
        };
        let waiting = file.sending.take().unwrap_or_default().1;
        // While another node's file has the name, this one keeps hiding it from the program that will rename it.
        let is_taken = *result == Err(OpError::Exists.into()) && !has_ended;
        let stays = result.is_err() && (is_rename || is_taken);
        file.deadline = clock::monotonic() + LIFETIME;
        // After a success it is still there if it has arrived with another member's whole tree.
        let dropped = file.entry.take_if(|_| !stays);
        if let Some(entry) = &dropped {
            self.drop_temporary(&mut known, entry);
        }
        self.show_temporaries(&mut known);
        drop(known);
        let lost = result.as_ref().err().filter(|_| dropped.is_some());
        if let Some(error) = lost {
            self.status.report_lost_write(&format!(
                "the temporary file '{}' was not renamed, and could not be published: {error}",
                printable(path)
            ));
        }
        self.resume(waiting, lost.cloned().map_or(Ok(0), Err));
    }

    /// Continues operations that have waited. One may have to check `corosync.conf`, which the thread that answers must not.
    fn resume(self: &Arc<Self>, waiting: Vec<Done>, result: Result<u32, ProposeError>) {
        if waiting.is_empty() {
            return;
        }
        let fs = Arc::clone(self);
        let resume = move || {
            waiting.into_iter().for_each(|it| it(result.clone()));
            fs.commit_submitted();
        };
        if let Err(error) = thread::Builder::new()
            .name("pmxcfs-change".to_owned())
            .spawn(resume)
        {
            tracing::warn!(%error, "no thread for the calls on a temporary file; they fail");
        }
    }

    /// A change of this node has given a name to an entry, which may be a temporary file that was sent.
    pub(super) fn note_arrival(&self, known: &mut Known, new: &Arc<TreeEntry>) {
        let arrived = known.temporaries.files.values_mut().find_map(|file| {
            let (to, _) = file.sending.as_ref()?;
            file.entry
                .take_if(|it| it.parent == new.parent && *split(to).1 == *new.name)
        });
        if let Some(old) = arrived {
            known.rebind(old.inode, new.inode);
            self.open.rebind(old.inode, new);
        }
    }

    /// The tree to show for a published one.
    pub(super) fn with_temporaries(&self, known: &mut Known, published: Arc<Tree>) -> Arc<Tree> {
        known.temporaries.published = Arc::clone(&published);
        let (mut tree, mut orphans) = (published, Vec::new());
        known.temporaries.files.retain(|path, file| {
            let is_in =
                |dir| tree.is_dir(dir) && tree.path_of(dir).is_some_and(|it| it == split(path).0);
            orphans.extend(file.entry.take_if(|it| !is_in(it.parent)));
            if file.entry.is_some() {
                let (upsert, delete, root) = (file.entry.clone(), None, tree.root());
                Arc::make_mut(&mut tree).redo(&Change {
                    upsert,
                    delete,
                    root,
                });
            }
            file.entry.is_some() || file.sending.is_some()
        });
        orphans.iter().for_each(|it| self.drop_temporary(known, it));
        let all = &mut known.temporaries;
        if all.has_ended || !all.files.is_empty() && std::mem::take(&mut all.is_unwatched) {
            self.temporaries_changed.notify_all();
        }
        tree
    }

    fn show_temporaries(&self, known: &mut Known) {
        let published = Arc::clone(&known.temporaries.published);
        self.show(known, published);
    }

    /// Treats a file that is still shown as if another node had deleted it.
    fn drop_temporary(&self, known: &mut Known, entry: &TreeEntry) {
        let (upsert, delete, root) = (None, Some(entry.inode), self.snapshot().root());
        self.follow_temporary(
            known,
            Change {
                upsert,
                delete,
                root,
            },
            false,
        );
    }

    /// Publishes each file when its time is up. Blocks until [`Self::end_temporaries`].
    pub(crate) fn expire_temporaries(self: &Arc<Self>) {
        let (mut known, mut is_quiet) = (self.known(), true);
        while !known.temporaries.has_ended {
            let (now, changed) = (clock::monotonic(), &self.temporaries_changed);
            known = match known.temporaries.next_due() {
                Some((at, path)) if at <= now => {
                    self.publish_temporary_then(known, path, None);
                    self.commit_submitted();
                    self.known()
                }
                Some((at, _)) => changed.wait_timeout(known, at - now).unpoisoned().0,
                None if std::mem::take(&mut is_quiet) => {
                    known.temporaries.is_unwatched = true;
                    changed.wait(known).unpoisoned()
                }
                // Most files are gone before this thread runs. A busy node must not wake it for each.
                None => {
                    is_quiet = true;
                    changed.wait_timeout(known, LIFETIME).unpoisoned().0
                }
            };
        }
    }

    /// Publishes all temporary files, and waits up to `limit` for that. Later ones are ordinary files.
    pub(crate) fn end_temporaries(self: &Arc<Self>, limit: Duration) {
        let mut known = self.known();
        known.temporaries.has_ended = true;
        self.temporaries_changed.notify_all();
        while let Some((_, path)) = known.temporaries.next_due() {
            self.publish_temporary_then(known, path, None);
            self.commit_submitted();
            known = self.known();
        }
        let has_files = |known: &mut Known| !known.temporaries.files.is_empty();
        drop(
            self.temporaries_changed
                .wait_timeout_while(known, limit, has_files),
        );
    }
}

/// Saves a file with the operations that every daemon knows. No program uses the name `spare`, so none renames it early.
fn save_in_steps(backend: Arc<dyn Backend>, spare: Bytes, to: Bytes, data: Bytes, done: Done) {
    let (path, offset, truncate) = (spare.clone(), 0, true);
    let steps = vec![
        Op::Create {
            path: spare.clone(),
        },
        Op::Write {
            path,
            offset,
            data,
            truncate,
        },
        Op::Rename {
            from: spare.clone(),
            to,
        },
    ];
    let cleaner = Arc::clone(&backend);
    let end = move |result: Result<u32, ProposeError>| {
        if result.is_err() {
            cleaner.submit(Op::Delete { path: spare }, Box::new(drop));
        }
        done(result);
    };
    submit_each(backend, steps.into_iter(), Box::new(end));
}

/// Submits each operation when the one before has succeeded.
fn submit_each(backend: Arc<dyn Backend>, mut ops: std::vec::IntoIter<Op>, done: Done) {
    let Some(op) = ops.next() else {
        return done(Ok(0));
    };
    let next = Arc::clone(&backend);
    let answer = move |result: Result<u32, ProposeError>| match result {
        Ok(_) => submit_each(next, ops, done),
        failed => done(failed),
    };
    backend.submit(op, Box::new(answer));
}
