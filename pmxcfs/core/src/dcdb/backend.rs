//! Interface between the file system and the replicated database.

use std::sync::{Arc, Mutex, mpsc::sync_channel};

use bytes::Bytes;
use thiserror::Error;

use super::Author;
use crate::memdb::{Change, Op, OpError, Tree};

/// Why a proposed change was not applied, or may not have been.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// The operation failed when it was applied.
    #[error(transparent)]
    Op(#[from] OpError),
    /// This node is not part of a majority.
    #[error("no quorum: this node is read-only until a majority of the nodes is connected")]
    NoQuorum,
    /// The group did not accept or order the change in time. It may still be applied.
    #[error(
        "the cluster did not order the change in time; check whether it was applied before retrying"
    )]
    Busy,
    /// The tree in which the caller saw the file was replaced by that of another member; nothing was
    /// changed.
    #[error("the file was replaced by that of another node")]
    Outdated,
    /// This node could not store the change; it was rolled back.
    #[error("the database could not be written: {0}")]
    Storage(String),
    /// No space is left, on the disk or within the limits of the tree.
    #[error("no space left: {0}")]
    NoSpace(String),
    /// The cluster's configuration has no entry with the ID or the name of this node.
    #[error(
        "corosync.conf does not list this node, so it is no member of the cluster any more; run 'pvecm leave' to \
         continue alone, or 'pvecm readd' to join again; if the file is wrong, correct it on a node that it lists, or \
         in local mode"
    )]
    Unlisted,
    /// The change would damage the cluster and is rejected before it is sent.
    #[error("{0}")]
    Forbidden(String),
    /// The new content is invalid.
    #[error("{0}")]
    InvalidContent(String),
}

impl ProposeError {
    /// The errno that callers of the file system get.
    #[must_use]
    pub fn errno(&self) -> i32 {
        match self {
            Self::Op(error) => error.errno(),
            Self::NoQuorum | Self::Unlisted => libc::EACCES,
            Self::Busy | Self::Outdated => libc::EBUSY,
            Self::Storage(_) => libc::EIO,
            Self::NoSpace(_) => libc::ENOSPC,
            Self::Forbidden(_) => libc::EPERM,
            Self::InvalidContent(_) => libc::EINVAL,
        }
    }
}

/// An applied change, as reported to observers.
#[derive(Clone, Debug)]
pub struct Applied {
    /// What changed.
    pub change: Change,
    /// Whether this node's own file system proposed it, so that its kernel already knows.
    pub own: bool,
    /// Who made it, if that was a known process of this node.
    pub author: Option<Author>,
}

/// What was published.
#[derive(Clone, Copy, Debug)]
pub enum Step<'a> {
    /// Single changes, in order.
    Changes(&'a [Applied]),
    /// The whole tree was replaced by that of another member.
    Replaced,
}

/// Follows the published trees, in order.
///
/// Called by the publishing thread, after the new tree is visible to readers and before the callers
/// of the changes are answered: implementations only record what changed and never block.
pub trait Observer: Send + Sync {
    /// A new tree was published.
    fn published(&self, old: &Arc<Tree>, new: &Arc<Tree>, step: Step<'_>);
    /// The result of [`Backend::writable`] may have changed.
    fn writability_changed(&self);
    /// Calls `done`, on any thread, as soon as every read that begins afterwards sees the last
    /// published tree. Never blocks, and never waits for a change of this node to be answered.
    fn when_seen(&self, done: Box<dyn FnOnce() + Send>) {
        done();
    }
}

/// Several observers, told in this order.
impl Observer for Vec<Arc<dyn Observer>> {
    fn published(&self, old: &Arc<Tree>, new: &Arc<Tree>, step: Step<'_>) {
        for observer in self {
            observer.published(old, new, step);
        }
    }

    fn writability_changed(&self) {
        for observer in self {
            observer.writability_changed();
        }
    }

    fn when_seen(&self, done: Box<dyn FnOnce() + Send>) {
        let last = Arc::new(OnDrop(Mutex::new(Some(done))));
        for observer in self {
            let share = Arc::clone(&last);
            observer.when_seen(Box::new(move || drop(share)));
        }
    }
}

/// Makes a call when it is dropped.
struct OnDrop(Mutex<Option<Box<dyn FnOnce() + Send>>>);

impl Drop for OnDrop {
    fn drop(&mut self) {
        if let Ok(Some(call)) = self.0.get_mut().map(Option::take) {
            call();
        }
    }
}

/// Callback for the result of a change: bytes written, or 0. May run on any thread and must not
/// block.
pub type Done = Box<dyn FnOnce(Result<u32, ProposeError>) + Send>;

/// The replicated database, as used by the file system.
pub trait Backend: Send + Sync + 'static {
    /// The last published tree. Never blocks.
    fn snapshot(&self) -> Arc<Tree>;

    /// Whether changes are currently accepted; determines the mode bits.
    ///
    /// # Errors
    /// Why not: no quorum, or a database that cannot be written.
    fn writable(&self) -> Result<(), ProposeError>;

    /// Checks whether this node's disk could store a file of that length, as far as that is known
    /// in advance.
    ///
    /// # Errors
    /// [`ProposeError::NoSpace`].
    fn check_room(&self, _len: u64) -> Result<(), ProposeError> {
        Ok(())
    }

    /// Whether all members know [`Op::Save`]. If that ends before one is applied, it fails with [`OpError::Unsupported`].
    fn takes_saves(&self) -> bool {
        true
    }

    /// Has a change ordered and applied; returns bytes written, or 0. Waits for the result for a
    /// limited time.
    ///
    /// # Errors
    /// See [`ProposeError`].
    fn propose(&self, op: Op) -> Result<u32, ProposeError>;

    /// Like [`Backend::propose`], but passes the result to `done` instead of waiting for it.
    ///
    /// Waits neither for other nodes nor for the disk: changes may be stored only when the caller
    /// calls [`Backend::commit_submitted`], which it must do after submitting all of them.
    fn submit(&self, op: Op, done: Done) {
        done(self.propose(op));
    }

    /// Like [`Backend::submit`], for a write that depends on the content of the file in the tree `seen`. Fails with
    /// [`ProposeError::Outdated`] if another member's tree has replaced `seen` since.
    fn submit_for(&self, _seen: &Tree, op: Op, done: Done) {
        self.submit(op, done);
    }

    /// Like [`Backend::submit_for`], for an [`Op::Write`] whose data goes to the end of the file as it
    /// is when the change is applied. The offset is used only next to daemons that cannot do that.
    fn append(&self, seen: &Tree, op: Op, done: Done) {
        self.submit_for(seen, op, done);
    }

    /// Like [`Backend::submit_for`], for an [`Op::Write`] that repeats bytes of the file:
    /// [`OpError::Exists`] if another node has changed the file since, which the next snapshot shows.
    fn edit(&self, seen: &Tree, op: Op, done: Done) {
        self.submit_for(seen, op, done);
    }

    /// Calls `done` once a message has gone round the cluster, or with the error that a change would have got. Changes
    /// nothing, and never blocks.
    fn make_round(&self, done: Done) {
        done(Ok(0));
    }

    /// Returns at once while this node holds a read lease. Otherwise waits until the node has caught up; if that takes
    /// too long, gives up and leaves the node read-only. To be called before a read is answered.
    fn catch_up(&self) {}

    /// Whether the kernel may cache an answer that is given now.
    fn may_cache(&self) -> bool {
        true
    }

    /// The nodes whose daemons are silent, and for which nothing should wait.
    fn left_out_nodes(&self) -> Vec<u32> {
        Vec::new()
    }

    /// Stores all submitted changes in one transaction, waits for it, and answers them. If another
    /// thread is running a transaction, returns at once and leaves them to that thread.
    fn commit_submitted(&self) {}

    /// Makes everything published so far durable: in a cluster, on the disks of a majority.
    ///
    /// # Errors
    /// [`ProposeError::Storage`] if the disk fails to store it.
    fn sync(&self) -> Result<(), ProposeError>;

    /// Requests the release of a lock directory that its holder may have abandoned.
    ///
    /// The request is carried by a change of the lock's time, which the caller proposes afterwards.
    ///
    /// # Errors
    /// [`OpError::NotFound`] if the lock had expired and was removed.
    fn request_unlock(&self, path: &Bytes) -> Result<(), ProposeError>;
}

/// Starts a change and waits for its result.
///
/// # Errors
/// That of the change.
pub fn wait_for(start: impl FnOnce(Done)) -> Result<u32, ProposeError> {
    let (sender, receiver) = sync_channel(1);
    // The channel has room for the only answer.
    start(Box::new(move |answer| drop(sender.try_send(answer))));
    receiver.recv().unwrap_or(Err(ProposeError::Busy))
}
