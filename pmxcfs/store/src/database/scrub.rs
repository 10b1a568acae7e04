//! Removes what was deleted or replaced from the files of the open database, for `pmxcfs history forget`.
//!
//! SQLite leaves old rows in unused parts of its pages, and in the log until that is overwritten. So both files are
//! replaced with a clean copy. All nodes do that at once, so changes must not wait while it is written.

use std::time::Duration;

use pmxcfs_client::clock;
use pmxcfs_core::{
    dcdb::{LedgerEdit, LedgerRow, earlier_content},
    memdb::TreeEntry,
};
use thiserror::Error;

use super::{Store, StoreError, checkpoint::WeakStore};

/// How long a step waits for this node's disk, or for another program that uses the database.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Nothing reports when that program has finished, so the step is repeated at this interval.
const INTERVAL: Duration = Duration::from_millis(20);

/// Why the files of the database may still have a secret.
#[derive(Debug, Error)]
pub(crate) enum ScrubError {
    /// The storage has been closed.
    #[error("the daemon is stopping")]
    Closed,
    /// The changes that removed the secret are not stored yet.
    #[error("the database has not stored the last changes; check its disk")]
    Behind,
    /// It would keep the old files, and miss all later changes.
    #[error("another program is using the database; end it")]
    InUse,
    /// A merge still needs a version that has the secret.
    #[error(
        "the database keeps a version until its offline changes are merged; bring all nodes together"
    )]
    KeptForMerge,
    /// The database could not be rewritten.
    #[error("{}", .0.chain())]
    Store(#[from] StoreError),
}

/// Clears the files of a database, for as long as its storage is open.
#[derive(Debug)]
pub struct Scrubber(pub(super) WeakStore);

impl Scrubber {
    /// Leaves in the files only what the database has now, once it has stored the entry `request`. When that has happened, the
    /// backups that were due before are complete too.
    ///
    /// The ledger keeps the files from before offline changes, and `is_secret` selects those that must go. A standalone node
    /// drops them: it has nothing to merge, and would keep them for ever.
    pub(crate) fn scrub(
        &self,
        request: &TreeEntry,
        is_standalone: bool,
        is_secret: impl Fn(&[u8]) -> bool,
    ) -> Result<(), ScrubError> {
        // A majority commits a change without this node's disk.
        let syncer = self.repeat(ScrubError::Behind, |store| {
            let stored = store.contents.entries.get(&request.inode);
            Ok(stored
                .filter(|it| ***it == *request)
                .map(|_| store.syncer()))
        })?;
        syncer.wait_for_backup();
        let is_kept = |row: &LedgerRow| earlier_content(row).is_some_and(|it| is_secret(&it));
        let (has_kept, (copy, source)) = self.repeat(ScrubError::InUse, |store| {
            store.recover()?;
            let kept = store.ledger()?.into_iter().filter(is_kept);
            let edits = Vec::from_iter(kept.map(|row| LedgerEdit::Delete(row.kind, row.number)));
            if is_standalone {
                store.commit_with(&[], &edits)?;
            }
            let has_kept = !is_standalone && !edits.is_empty();
            Ok(Some((has_kept, store.begin_clean_copy()?)))
        })?;
        copy.fill(source)?;
        let mut copy = Some(copy);
        let replaced = self.repeat(ScrubError::InUse, |store| {
            store.recover()?;
            let is_alone = !store.syncer.log().index.is_shared();
            Ok(copy.take_if(|_| is_alone).map(|copy| store.switch_to(copy)))
        })??;
        let synced = syncer.sync();
        self.0.checkpoint();
        drop(replaced);
        synced?;
        if has_kept {
            return Err(ScrubError::KeptForMerge);
        }
        Ok(())
    }

    /// Repeats a step until it has a result. It waits with the store unlocked, so that changes go on.
    fn repeat<T>(
        &self,
        overdue: ScrubError,
        mut step: impl FnMut(&mut Store) -> Result<Option<T>, StoreError>,
    ) -> Result<T, ScrubError> {
        let end = clock::monotonic() + TIMEOUT;
        while clock::monotonic() < end {
            let attempt = |store: &mut Store| store.without_waiting(&mut step);
            match self.0.between_checkpoints(attempt) {
                None => return Err(ScrubError::Closed),
                Some(Ok(Some(result))) => return Ok(result),
                Some(Err(error)) if !error.is_busy() => return Err(error.into()),
                Some(Ok(None) | Err(_)) => clock::pause(INTERVAL),
            }
        }
        Err(overdue)
    }
}
