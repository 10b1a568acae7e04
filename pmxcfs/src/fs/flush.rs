//! Publishes a file's oldest unpublished writes as one operation. The [`Occasion`] says how many.

use std::{
    ops::ControlFlow,
    sync::{Arc, mpsc::sync_channel},
    time::Instant,
};

use bytes::Bytes;
use pmxcfs_client::clock;
use pmxcfs_core::{
    dcdb::{Backend, Done, ProposeError, commit::PROPOSE_LIMIT},
    layout::CONF,
    memdb::{Content, Op, OpError, Tree},
};

use super::{
    Fs, FsError,
    open::{OpenFile, Publication, RemovedBy, State, StateGuard},
    pending_writes::{PendingWrites, WriteKind},
};

/// How often the path is looked up again if the file was renamed just before its operation.
const RENAME_RETRIES: usize = 3;

/// Callback for the result of a flush.
pub(crate) type FlushDone = Box<dyn FnOnce(Result<(), FsError>) + Send>;

/// The rest of a call that has to wait before it can submit its change. It needs a thread that may block.
pub(crate) type Job = Box<dyn FnOnce() + Send>;

/// Why a file is published. After a failure, the writes that it has taken along wait for their own handles again.
#[derive(Debug)]
pub(super) enum Occasion {
    /// Takes the writes up to the last one of this handle. Its own are dropped on failure, since no retry follows.
    Close(u64),
    /// Takes the same, or all if the handle has none.
    Sync(u64),
    /// Takes all writes, and adds this one.
    Append {
        handle: u64,
        data: Bytes,
        /// The length that the kernel will give the file.
        expected_len: usize,
    },
    /// Takes all writes, and sets this length, for a caller without a handle.
    Truncation(usize),
    /// Takes all writes, so that the new name does not show a file without them.
    Rename,
}

impl Occasion {
    /// How many of the waiting batches it takes.
    fn count(&self, state: &State) -> usize {
        let of = |handle| state.unpublished.count_for(state.owner(handle));
        match *self {
            Self::Close(handle) => of(handle),
            Self::Sync(handle) if of(handle) > 0 => of(handle),
            _ => state.unpublished.count(),
        }
    }

    /// The edit that it adds to a file of that length.
    fn edit(&self, len: usize) -> PendingWrites {
        let mut edit = PendingWrites::default();
        match self {
            Self::Append { data, .. } => edit.append(data),
            Self::Truncation(size) => edit.truncate(len, *size),
            Self::Close(_) | Self::Sync(_) | Self::Rename => {}
        }
        edit
    }

    fn handle(&self) -> Option<u64> {
        match *self {
            Self::Close(handle) | Self::Sync(handle) | Self::Append { handle, .. } => Some(handle),
            Self::Truncation(_) | Self::Rename => None,
        }
    }
}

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
/// caller submits each request, and continues with its answer.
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
    fn write(&mut self, fs: &Fs, file: &OpenFile) -> Next {
        let (path, planned) = fs.next_op(file, self)?;
        self.writing = Some(path);
        match planned {
            Some(planned) => ControlFlow::Continue(Request::Write(planned)),
            None => self.answered(fs, file, Ok(0)),
        }
    }

    fn answered(&mut self, fs: &Fs, file: &OpenFile, answer: Result<u32, ProposeError>) -> Next {
        let Some(path) = self.writing.take() else {
            return ControlFlow::Break(after_time(&answer));
        };
        match answer {
            Ok(_) => match fs.time_op(&path, self.mtime) {
                Some(op) => ControlFlow::Continue(Request::Time(op)),
                None => ControlFlow::Break(Ok(())),
            },
            Err(error) => match self.attempts.fail(path, error) {
                Ok(()) => self.write(fs, file),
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

impl Fs {
    /// Publishes a file, and passes the result to `done`. Returns a job if that has to wait for another publication.
    #[must_use]
    pub(super) fn publish_then(
        self: &Arc<Self>,
        file: Arc<OpenFile>,
        occasion: Occasion,
        done: FlushDone,
    ) -> Option<Job> {
        let (fs, at_once) = (Arc::clone(self), file.try_publication());
        let start = move |fs, file, publication| {
            let flush = Flush {
                fs,
                file,
                publication,
                occasion,
                done,
            };
            flush.start();
        };
        if let Some(publication) = at_once {
            start(fs, file, publication);
            return None;
        }
        Some(Box::new(move || {
            let publication = file.begin_publication();
            start(Arc::clone(&fs), file, publication);
            fs.commit_submitted();
        }))
    }

    /// Like [`Self::publish_then`], but blocks until it has the result.
    pub(super) fn publish(
        self: &Arc<Self>,
        file: Arc<OpenFile>,
        occasion: Occasion,
    ) -> Result<(), FsError> {
        let (sender, receiver) = sync_channel(1);
        // The channel has room for the only answer.
        let done = move |result| drop(sender.try_send(result));
        match self.publish_then(file, occasion, Box::new(done)) {
            Some(job) => job(),
            None => self.commit_submitted(),
        }
        receiver.recv().unwrap_or(Err(ProposeError::Busy.into()))
    }

    /// Builds the view of a file again, and has the kernel's pages dropped if that changes it.
    pub(super) fn rebuild(&self, file: &OpenFile, mut state: StateGuard<'_>) {
        let differs = state.rebuild();
        drop(state);
        if differs {
            self.pages_are_stale(&mut self.known(), file.inode());
        }
    }

    fn send(self: &Arc<Self>, request: Request, done: Done) {
        let Planned { seen, op, kind } = match request {
            Request::Write(planned) => planned,
            Request::Time(op) => return self.submit(op, done),
        };
        let send = move |backend: &dyn Backend, op: Op, done| match kind {
            WriteKind::Own => backend.submit_for(&seen, op, done),
            WriteKind::Append => backend.append(&seen, op, done),
            // A second attempt would check the configuration on a thread that must not wait for a name server.
            WriteKind::Edit if op.path() == CONF => backend.submit_for(&seen, op, done),
            WriteKind::Edit => backend.edit(&seen, op, done),
        };
        self.route(op, send, done);
    }

    /// Path and operation to propose, if any, or the final result.
    fn next_op(
        &self,
        file: &OpenFile,
        steps: &Steps,
    ) -> ControlFlow<Result<(), FsError>, (Bytes, Option<Planned>)> {
        let (pending, attempts) = (&steps.pending, &steps.attempts);
        let without_observer = self.known();
        let (tree, inode, gone) = (self.snapshot(), file.inode(), file.state().gone);
        drop(without_observer);
        let live = Self::live_entry(&tree, inode);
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
}

/// A publication in progress.
struct Flush {
    fs: Arc<Fs>,
    file: Arc<OpenFile>,
    publication: Publication,
    occasion: Occasion,
    done: FlushDone,
}

impl Flush {
    fn start(self) {
        match self.take_writes() {
            Ok(Some(mut steps)) => {
                let next = steps.write(&self.fs, &self.file);
                self.proceed(steps, next);
            }
            Ok(None) => self.end(Ok(())),
            Err(error) => self.end(Err(error)),
        }
    }

    /// Takes the writes to publish; `None` if there are none.
    fn take_writes(&self) -> Result<Option<Steps>, FsError> {
        let mut state = self.file.state();
        if state.gone != Some(RemovedBy::ThisNode) {
            state.refuse_incomplete();
        }
        if let Some(handle) = self.occasion.handle() {
            state.check_whole(handle)?;
        }
        let (count, last) = (self.occasion.count(&state), self.occasion.edit(state.len()));
        if count == 0 && last.is_empty() {
            return Ok(None);
        }
        let base = state.entry.size() as usize;
        let (pending, mtime) = state.unpublished.send(count, last, base);
        // From now on, the content is available to others, according to the mode of its path.
        state.draft = None;
        Ok(Some(Steps {
            pending,
            mtime,
            attempts: Attempts::default(),
            writing: None,
        }))
    }

    fn proceed(self, mut steps: Steps, next: Next) {
        let request = match next {
            ControlFlow::Continue(request) => request,
            ControlFlow::Break(result) => return self.end(result),
        };
        let fs = Arc::clone(&self.fs);
        let answered = move |answer| {
            let next = steps.answered(&self.fs, &self.file, answer);
            self.proceed(steps, next);
        };
        fs.send(request, Box::new(answered));
    }

    /// The writes are now applied, dropped, or waiting again.
    fn end(self, mut result: Result<(), FsError>) {
        let mut state = self.file.state();
        if state.gone == Some(RemovedBy::ThisNode) {
            // Another process on this node may have removed the file while the operation was in progress.
            state.keep_to_itself();
            let handle = self.occasion.handle();
            result = handle.map_or(Ok(()), |handle| state.check_whole(handle));
        } else if let Err(error) = &result {
            self.fail(&mut state, error);
        } else {
            state.unpublished.note_published();
        }
        // The kernel has its own idea of the result: the end where it has expected it, or no change after an error.
        let is_unexpected = match self.occasion {
            Occasion::Append { expected_len, .. } => state.len() != expected_len,
            Occasion::Truncation(_) => true,
            Occasion::Close(_) | Occasion::Sync(_) | Occasion::Rename => false,
        };
        self.fs.rebuild(&self.file, state);
        if is_unexpected {
            let fs = &self.fs;
            fs.pages_are_stale(&mut fs.known(), self.file.inode());
        }
        drop(self.publication);
        (self.done)(result);
    }

    fn fail(&self, state: &mut State, error: &FsError) {
        let is_unknown = *error == FsError::Change(ProposeError::Busy);
        for handle in state.unpublished.take_back(is_unknown) {
            state.refuse(handle, error);
        }
        state.drop_refused(error);
        match self.occasion {
            Occasion::Close(handle) => state.refuse(handle, error),
            // A log continues after a line that fails, but a file that was truncated for it must not be left empty.
            Occasion::Append { handle, .. } => state.fail_edit(handle, state.len(), error),
            Occasion::Sync(_) | Occasion::Truncation(_) | Occasion::Rename => {}
        }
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
