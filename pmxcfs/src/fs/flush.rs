//! Publishes the edits of a handle as one operation. Except for `Fs::flush_then`, this blocks
//! until the change is ordered.

use std::{
    ops::ControlFlow,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use pmxcfs_client::clock;
use pmxcfs_core::{
    dcdb::{Done, ProposeError, commit::PROPOSE_LIMIT, wait_for},
    layout::CONF,
    memdb::{Content, Op, OpError, Tree, TreeEntry},
};

use super::{
    Fs, FsError,
    open::{FileHandle, Handle, Lookalike, Publication, RemovedBy, State},
    pending_writes::{PendingWrites, WriteKind},
};

/// How often the path is looked up again if the file was renamed just before its operation.
const RENAME_RETRIES: usize = 3;

/// Callback for the result of a flush.
pub(crate) type FlushDone = Box<dyn FnOnce(Result<(), FsError>) + Send>;

/// An operation, and the tree for which it was made.
struct Planned {
    seen: Arc<Tree>,
    op: Op,
    kind: WriteKind,
}

/// An operation to submit.
enum Request {
    Write(Planned),
    Time(Op),
}

/// The steps of one publication: the write, repeated while it has had no effect, and then the time. The
/// caller submits each request, and waits for its answer or has a callback continue.
struct Steps {
    pending: PendingWrites,
    mtime: Option<u32>,
    attempts: Attempts,
    /// The path of the write that awaits its answer; `None` once the time does.
    writing: Option<Bytes>,
}

/// The next request of a publication, or its result.
type Next = ControlFlow<Result<(), FsError>, Request>;

impl Steps {
    fn write(&mut self, fs: &Fs, handle: &FileHandle) -> Next {
        let (path, planned) = fs.next_op(handle, self)?;
        self.writing = Some(path);
        match planned {
            Some(planned) => ControlFlow::Continue(Request::Write(planned)),
            None => self.answered(fs, handle, Ok(0)),
        }
    }

    fn answered(
        &mut self,
        fs: &Fs,
        handle: &FileHandle,
        answer: Result<u32, ProposeError>,
    ) -> Next {
        let Some(path) = self.writing.take() else {
            return ControlFlow::Break(after_time(&answer));
        };
        match answer {
            Ok(_) => match fs.time_op(&path, self.mtime) {
                Some(op) => ControlFlow::Continue(Request::Time(op)),
                None => ControlFlow::Break(Ok(())),
            },
            Err(error) => match self.attempts.fail(path, error) {
                Ok(()) => self.write(fs, handle),
                failed => ControlFlow::Break(failed),
            },
        }
    }
}

/// The attempts at one publication that have had no effect.
#[derive(Default)]
struct Attempts {
    /// The path where the file was just not found.
    last_path: Option<Bytes>,
    renames: usize,
    /// Since when other nodes keep changing the file just before an edit.
    raced_since: Option<Instant>,
}

impl Attempts {
    /// Records that the operation on a path has failed. Returns the error if no other attempt follows.
    fn fail(&mut self, path: Bytes, error: ProposeError) -> Result<(), FsError> {
        self.last_path = None;
        match error {
            ProposeError::Op(OpError::NotFound) => {
                self.last_path = Some(path);
                self.renames += 1;
                if self.renames >= RENAME_RETRIES {
                    return Err(FsError::Removed);
                }
            }
            ProposeError::Op(OpError::Exists) => {
                let now = clock::monotonic();
                if now >= *self.raced_since.get_or_insert(now) + PROPOSE_LIMIT {
                    return Err(ProposeError::Busy.into());
                }
            }
            ProposeError::Outdated => {}
            error => return Err(error.into()),
        }
        Ok(())
    }
}

/// Information to determine whether copies of a closed descriptor remain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlushProbe {
    /// Inode number of the file.
    pub ino: u64,
    /// Access mode and `O_APPEND`, as the descriptor shows them.
    pub flags: i32,
    /// ID of the process that opened it; 0 if unknown.
    pub opener: u32,
    /// ID of the process that wrote last; 0 if there was none.
    pub writer: u32,
    /// Number of other handles whose descriptors look the same.
    pub others: usize,
    /// Whether publishing now would leave an empty file, which justifies a more thorough search.
    pub emptied: bool,
}

/// What happens to edits that could not be published.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnFailure {
    /// Keep them, so that the caller can retry.
    Keep,
    /// Drop them, because there will be no retry.
    Discard,
    /// Drop them, but accept later ones: they are an append whose `write` fails, as in a log.
    Skip,
}

impl Fs {
    /// What to check before a flush; `None` if there is nothing to publish.
    ///
    /// # Errors
    /// [`FsError::BadHandle`] if the handle is not open; the error of an earlier flush.
    pub fn flush_probe(&self, handle: u64) -> Result<Option<FlushProbe>, FsError> {
        let Handle::File(file) = self.open.get(handle)? else {
            return Ok(None);
        };
        let ino = self.known().numbers.of(file.file.inode);
        let state = file.file.state();
        state.check_whole(handle)?;
        let Some(edits) = state.edits.get(&handle) else {
            return Ok(None);
        };
        Ok(Some(FlushProbe {
            ino,
            flags: file.flags,
            opener: file.pid,
            writer: edits.writer_pid,
            others: state.others_like(handle, file.flags).count(),
            // After a refused edit, the file keeps its old content.
            emptied: edits.pending.is_emptied() && edits.failed.is_none(),
        }))
    }

    /// Records that the last descriptor of a handle is closed.
    pub(crate) fn note_closed(&self, handle: u64) {
        if let Ok(file) = self.open.file(handle)
            && let Some(it) = file.file.state().handles.get_mut(&handle)
        {
            it.is_closed = true;
        }
    }

    /// Where the last write of a handle ended, and the handles that [`FlushProbe::others`] counts.
    pub(crate) fn position_and_others(&self, handle: u64) -> (u64, Vec<Lookalike>) {
        let Ok(file) = self.open.file(handle) else {
            return (0, Vec::new());
        };
        let state = file.file.state();
        let position = state.handles.get(&handle).map_or(0, |it| it.position);
        (position, state.others_like(handle, file.flags).collect())
    }

    /// When a handle was opened, since the boot.
    pub(crate) fn opened_at(&self, handle: u64) -> Duration {
        self.open
            .file(handle)
            .map_or(Duration::ZERO, |file| file.opened_at)
    }

    /// The inode numbers that the descriptors of a handle may show in `/proc`.
    pub(crate) fn shown_as(&self, handle: u64) -> Vec<u64> {
        let file = self.open.file(handle);
        file.map_or(Vec::new(), |file| self.known().shown_as(file.ino))
    }

    /// The handle that was opened last for writing the file of this one.
    pub(crate) fn newest_writer(&self, handle: u64) -> Option<u64> {
        Some(self.open.file(handle).ok()?.file.state().newest)
    }

    /// Publishes the edits of a handle, and drops them on failure.
    #[cfg(test)]
    pub(crate) fn flush(&self, handle: u64) -> Result<(), FsError> {
        self.flush_or(handle, OnFailure::Discard)
    }

    /// Publishes the edits of a handle on `close`. `on_failure` decides the fate of edits that fail.
    ///
    /// # Errors
    /// Any error of the change; [`FsError::Removed`].
    pub(crate) fn flush_or(&self, handle: u64, on_failure: OnFailure) -> Result<(), FsError> {
        match self.open.get(handle)? {
            Handle::File(file) => self.publish(&file, on_failure),
            Handle::Virtual(..) | Handle::Directory(_) => Ok(()),
        }
    }

    /// Publishes the edits of a handle and makes them durable; on failure they are kept, so that a
    /// retry cannot report success for lost data. Only an append that may have been made is dropped as
    /// by [`Self::flush_or`]: a retry could add it twice.
    ///
    /// # Errors
    /// Any error of the change; [`FsError::Removed`].
    pub(crate) fn fsync(&self, handle: u64) -> Result<(), FsError> {
        match self.open.get(handle)? {
            Handle::File(file) => {
                self.publish(&file, OnFailure::Keep)?;
                self.sync()
            }
            Handle::Virtual(..) | Handle::Directory(_) => Ok(()),
        }
    }

    /// Whether a handle has edits to publish when it is released.
    #[must_use]
    pub(crate) fn has_edits(&self, handle: u64) -> bool {
        let file = self.open.file(handle);
        file.is_ok_and(|file| file.file.state().edits.contains_key(&handle))
    }

    /// Releases a handle. `published` is the result of the last publication of its edits. No caller
    /// is left to get an error, so it is reported to
    /// [`StatusSource::report_lost_write`](super::StatusSource).
    pub(crate) fn close(&self, handle: u64, published: Result<(), FsError>) {
        if let (Ok(file), Err(error)) = (self.open.file(handle), published) {
            self.report_lost(&file, &error);
        }
        let mut known = self.known();
        if let Ok(file) = self.open.file(handle)
            && known.closed(&file)
        {
            self.closed.notify_all();
        }
        if let Some((entry, pid)) = self.open.close(handle) {
            self.reserved.add(&entry, pid);
        }
        drop(known);
        let used = self.snapshot().total_bytes() + self.open.claimed();
        self.memory.observe(used);
    }

    /// Like [`Self::flush_or`], but passes the result to `done` instead of blocking. Returns `done` if
    /// it would have to wait for another publication of the file.
    ///
    /// # Errors
    /// `done` itself, not called.
    pub(crate) fn flush_then(
        self: &Arc<Self>,
        handle: u64,
        on_failure: OnFailure,
        done: FlushDone,
    ) -> Result<(), FlushDone> {
        let handle = match self.open.get(handle) {
            Ok(Handle::File(handle)) => handle,
            Ok(Handle::Virtual(..) | Handle::Directory(_)) => {
                done(Ok(()));
                return Ok(());
            }
            Err(error) => {
                done(Err(error));
                return Ok(());
            }
        };
        if !handle.file.state().leftovers_before(handle.id).is_empty() {
            return Err(done);
        }
        if !handle.file.state().edits.contains_key(&handle.id) {
            let whole = handle.file.state().check_whole(handle.id);
            done(whole);
            return Ok(());
        }
        let Some(publication) = handle.file.try_publication() else {
            return Err(done);
        };
        let begun = self.begin(&handle);
        let flush = Flush {
            fs: Arc::clone(self),
            handle,
            publication,
            on_failure,
            done,
        };
        match begun {
            Ok(Some(mut steps)) => {
                let next = steps.write(self, &flush.handle);
                flush.proceed(steps, next);
            }
            Ok(None) => flush.end(Ok(())),
            Err(error) => flush.end(Err(error)),
        }
        Ok(())
    }

    fn publish(&self, handle: &FileHandle, on_failure: OnFailure) -> Result<(), FsError> {
        let state = handle.file.state();
        if !state.edits.contains_key(&handle.id) && state.leftovers_before(handle.id).is_empty() {
            return state.check_whole(handle.id);
        }
        drop(state);
        let _alone = handle.file.begin_publication();
        self.publish_leftovers(handle);
        self.publish_edits(handle, on_failure)
    }

    /// Publishes the edits of one handle. The caller has begun a publication of the file.
    pub(super) fn publish_edits(
        &self,
        handle: &FileHandle,
        on_failure: OnFailure,
    ) -> Result<(), FsError> {
        let result = self.begin(handle).and_then(|begun| match begun {
            Some(steps) => self.wait_through(handle, steps),
            None => Ok(()),
        });
        self.conclude(handle, result, on_failure)
    }

    fn conclude(
        &self,
        handle: &FileHandle,
        mut result: Result<(), FsError>,
        on_failure: OnFailure,
    ) -> Result<(), FsError> {
        if result.is_err() && handle.file.state().gone == Some(RemovedBy::ThisNode) {
            // Another process on this node removed the file while the operation was in progress.
            result = Ok(());
        }
        self.finish(handle, result.as_ref().err(), on_failure);
        result
    }

    /// Takes the edits to publish; `None` if nothing is left to do.
    fn begin(&self, handle: &FileHandle) -> Result<Option<Steps>, FsError> {
        let mut state = handle.file.state();
        state.check_whole(handle.id)?;
        let gone = state.gone;
        let Some(edits) = state.edits.get_mut(&handle.id) else {
            return Ok(None);
        };
        if gone == Some(RemovedBy::ThisNode) {
            return Ok(None);
        }
        if let Some((_, error)) = edits.failed.take() {
            state.refuse(handle.id, &error);
            return Err(error);
        }
        let mtime = edits.mtime;
        let pending = std::mem::take(&mut edits.pending);
        edits.publishing = Some(pending.clone());
        // From now on, the content is available to others, according to the mode of its path.
        state.draft = None;
        if gone == Some(RemovedBy::OtherNode) {
            return Err(FsError::Removed);
        }
        Ok(Some(Steps {
            pending,
            mtime,
            attempts: Attempts::default(),
            writing: None,
        }))
    }

    fn wait_through(&self, handle: &FileHandle, mut steps: Steps) -> Result<(), FsError> {
        let mut next = steps.write(self, handle);
        loop {
            let request = match next {
                ControlFlow::Continue(request) => request,
                ControlFlow::Break(result) => return result,
            };
            let answer = wait_for(|done| {
                self.send(request, done);
                self.backend.commit_submitted();
            });
            next = steps.answered(self, handle, answer);
        }
    }

    fn send(&self, request: Request, done: Done) {
        let Planned { seen, op, kind } = match request {
            Request::Write(planned) => planned,
            Request::Time(op) => return self.backend.submit(op, done),
        };
        self.keep_rules_before(&op);
        match kind {
            WriteKind::Own => self.backend.submit_for(&seen, op, done),
            WriteKind::Append => self.backend.append(&seen, op, done),
            // A second attempt would check the configuration on a thread that must not wait for a name server.
            WriteKind::Edit if op.path() == CONF => self.backend.submit_for(&seen, op, done),
            WriteKind::Edit => self.backend.edit(&seen, op, done),
        }
    }

    /// Path and operation to propose, if any, or the final result.
    fn next_op(
        &self,
        handle: &FileHandle,
        steps: &Steps,
    ) -> ControlFlow<Result<(), FsError>, (Bytes, Option<Planned>)> {
        let (pending, attempts) = (&steps.pending, &steps.attempts);
        let without_observer = self.known();
        let (tree, gone) = (self.snapshot(), handle.file.state().gone);
        drop(without_observer);
        let live = Self::live_entry(&tree, handle.file.inode);
        let Some((path, entry)) = live.filter(|_| gone.is_none()) else {
            return ControlFlow::Break(match gone {
                Some(RemovedBy::ThisNode) => Ok(()),
                Some(RemovedBy::OtherNode) | None => Err(FsError::Removed),
            });
        };
        if attempts.last_path.as_ref() == Some(&path) {
            return ControlFlow::Break(Err(FsError::Removed));
        }
        // A partial write would shorten a file without data, and could mix the configuration that was checked with
        // another node's.
        let is_fragile = matches!(entry.content, Content::Sparse(_)) || path == CONF;
        let base = entry.data();
        let op = pending.publication(path.clone(), &base, is_fragile && pending.has_extents());
        // Writes that leave the content as it is still set the time, unless the caller has chosen one.
        let sets_time = !pending.is_empty() && steps.mtime.is_none();
        let op = op.or_else(|| self.time_op(&path, sets_time.then(self.clock)));
        let planned = op.map(|op| Planned {
            kind: pending.kind_of(&op, base.len()),
            seen: tree,
            op,
        });
        ControlFlow::Continue((path, planned))
    }

    /// The operation that gives a file this time, if it has another one.
    fn time_op(&self, path: &Bytes, mtime: Option<u32>) -> Option<Op> {
        let mtime = mtime?;
        let tree = self.snapshot();
        let differs = tree.find(path).is_some_and(|entry| entry.mtime != mtime);
        differs.then(|| Op::Mtime {
            path: path.clone(),
            mtime,
        })
    }

    /// Ends a publication: its edits are applied, dropped, or pending again.
    pub(super) fn finish(
        &self,
        handle: &FileHandle,
        error: Option<&FsError>,
        on_failure: OnFailure,
    ) {
        let tree = self.snapshot();
        let mut state = handle.file.state();
        if error.is_none() && state.gone == Some(RemovedBy::ThisNode) {
            keep_to_itself(&mut state);
        } else if let Some(edits) = state.edits.get_mut(&handle.id) {
            let sent = edits.publishing.take();
            let is_unknown = error == Some(&FsError::Change(ProposeError::Busy));
            let may_repeat = |sent: &PendingWrites| {
                on_failure == OnFailure::Keep && !(is_unknown && sent.has_tail())
            };
            match (error, sent.filter(may_repeat)) {
                (None, _) => {}
                (Some(_), Some(mut pending)) => {
                    let later = std::mem::take(&mut edits.pending);
                    pending.extend(tree_len(&tree, handle), later);
                    edits.pending = pending;
                }
                (Some(_), None) if on_failure == OnFailure::Skip => {}
                (Some(error), None) => state.refuse(handle.id, error),
            }
        }
        let differs = state.rebuild();
        drop(state);
        if differs {
            self.pages_are_stale(&mut self.known(), handle.file.inode);
        }
    }
}

/// A flush in progress.
struct Flush {
    fs: Arc<Fs>,
    handle: FileHandle,
    publication: Publication,
    on_failure: OnFailure,
    done: FlushDone,
}

impl Flush {
    fn proceed(self, mut steps: Steps, next: Next) {
        let request = match next {
            ControlFlow::Continue(request) => request,
            ControlFlow::Break(result) => return self.end(result),
        };
        let fs = Arc::clone(&self.fs);
        let answered = move |answer| {
            let next = steps.answered(&self.fs, &self.handle, answer);
            self.proceed(steps, next);
        };
        fs.send(request, Box::new(answered));
    }

    fn end(self, result: Result<(), FsError>) {
        let result = self.fs.conclude(&self.handle, result, self.on_failure);
        drop(self.publication);
        (self.done)(result);
    }
}

/// The result of a publication whose last step has set the time. The content is published by then, which every error
/// but `EBUSY` would deny.
fn after_time(result: &Result<u32, ProposeError>) -> Result<(), FsError> {
    match result {
        Ok(_) | Err(ProposeError::Op(OpError::NotFound)) => Ok(()),
        Err(_) => Err(ProposeError::Busy.into()),
    }
}

/// Applies the edits to the removed file itself, for its remaining handles.
fn keep_to_itself(state: &mut State) {
    let Some(view) = state.view.take() else {
        return;
    };
    state.edits.clear();
    let entry = &state.entry;
    state.entry = Arc::new(TreeEntry::new(
        entry.inode,
        entry.parent,
        entry.version,
        entry.writer,
        entry.mtime,
        Arc::clone(&entry.name),
        Content::File(Bytes::from(view)),
    ));
}

fn tree_len(tree: &Tree, handle: &FileHandle) -> usize {
    let entry = tree.get(handle.file.inode);
    entry.map_or(0, |entry| entry.size() as usize)
}
