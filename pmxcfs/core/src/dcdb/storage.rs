//! Interface between the configuration database and its disk storage.

use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

use super::ProposeError;
use crate::memdb::{Change, Tree};

/// Why a change could not be stored. It was rolled back.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum StorageError {
    /// The disk is full.
    #[error("{0}")]
    NoSpace(String),
    /// Another process has kept the database locked for too long.
    #[error("{0}")]
    Busy(String),
    /// Any other failure.
    #[error("{0}")]
    Failed(String),
}

impl From<StorageError> for ProposeError {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::NoSpace(text) => Self::NoSpace(text),
            StorageError::Busy(text) | StorageError::Failed(text) => Self::Storage(text),
        }
    }
}

/// How long a [`Storage`] waits for other processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BusyTimeout {
    /// Not at all: [`StorageError::Busy`] immediately.
    None,
    /// Some seconds, like other users of the database.
    Usual,
}

/// A row of the ledger: what a member keeps next to its tree, where other daemons ignore it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LedgerRow {
    /// What the row holds.
    pub kind: u8,
    /// Distinguishes rows of one kind.
    pub number: u64,
    /// The content.
    pub value: Bytes,
}

/// A change of the ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LedgerEdit {
    /// Adds or replaces a row.
    Put(LedgerRow),
    /// Removes the row with this kind and number.
    Delete(u8, u64),
    /// Removes all rows of this kind.
    Clear(u8),
}

/// Operations that do not need the [`Storage`] itself, so that they block no other thread.
pub trait Syncer: Send + Sync {
    /// Makes everything stored so far survive a power failure.
    ///
    /// # Errors
    /// If the disk fails to store it.
    fn sync(&self) -> Result<(), StorageError>;

    /// Checks whether a file of that length could be stored, as far as that is known. Does not
    /// block.
    ///
    /// # Errors
    /// [`StorageError::NoSpace`].
    fn check_room(&self, _len: u64) -> Result<(), StorageError> {
        Ok(())
    }
}

/// Keeps the tree on disk. Every call is one transaction: all of it or nothing.
///
/// Invariant: after an error the storage is still usable, and its content is unchanged.
pub trait Storage: Send {
    /// Sets how long to wait while another process has the database locked; default:
    /// [`BusyTimeout::Usual`].
    fn set_busy_timeout(&mut self, timeout: BusyTimeout);

    /// Stores changes, in order.
    ///
    /// # Errors
    /// If the changes could not be stored.
    fn commit(&mut self, changes: &[Change]) -> Result<(), StorageError>;

    /// Replaces the stored tree `old` with `new`.
    ///
    /// # Errors
    /// If `new` could not be stored, or does not read back correctly.
    fn replace(&mut self, old: &Tree, new: &Tree) -> Result<(), StorageError>;

    /// Like [`Storage::commit`], and changes the ledger in the same transaction. A storage without a
    /// ledger is a database without lineage.
    ///
    /// # Errors
    /// If the changes could not be stored.
    fn commit_with(&mut self, changes: &[Change], _: &[LedgerEdit]) -> Result<(), StorageError> {
        self.commit(changes)
    }

    /// Like [`Storage::replace`], and changes the ledger in the same transaction.
    ///
    /// # Errors
    /// As for [`Storage::replace`].
    fn replace_with(
        &mut self,
        old: &Tree,
        new: &Tree,
        _: &[LedgerEdit],
    ) -> Result<(), StorageError> {
        self.replace(old, new)
    }

    /// Reads the ledger.
    ///
    /// # Errors
    /// If it cannot be read.
    fn ledger(&self) -> Result<Vec<LedgerRow>, StorageError> {
        Ok(Vec::new())
    }

    /// The handle that makes stored changes durable.
    fn syncer(&self) -> Arc<dyn Syncer>;

    /// Backs up the current content before another history overwrites it.
    ///
    /// # Errors
    /// If the backup could not be written.
    fn backup(&mut self) -> Result<(), StorageError>;

    /// Like [`Storage::backup`], but later transactions need not wait until the backup is durable. The next
    /// [`Syncer::sync`] waits for it; a failure at that stage is only logged.
    ///
    /// # Errors
    /// If the backup could not be written.
    fn start_backup(&mut self) -> Result<(), StorageError> {
        self.backup()
    }

    /// Tests whether writing works again after a failure.
    ///
    /// # Errors
    /// If it still fails.
    fn probe(&mut self) -> Result<(), StorageError>;
}

/// Replaces a storage that was closed because the daemon is stopping.
#[derive(Clone, Copy, Debug)]
pub struct Closed;

impl Closed {
    fn refuse() -> Result<(), StorageError> {
        Err(StorageError::Failed("the daemon is stopping".into()))
    }
}

impl Storage for Closed {
    fn set_busy_timeout(&mut self, _: BusyTimeout) {}

    fn commit(&mut self, _: &[Change]) -> Result<(), StorageError> {
        Self::refuse()
    }

    fn replace(&mut self, _: &Tree, _: &Tree) -> Result<(), StorageError> {
        Self::refuse()
    }

    fn syncer(&self) -> Arc<dyn Syncer> {
        Arc::new(*self)
    }

    fn backup(&mut self) -> Result<(), StorageError> {
        Self::refuse()
    }

    fn probe(&mut self) -> Result<(), StorageError> {
        Self::refuse()
    }
}

impl Syncer for Closed {
    fn sync(&self) -> Result<(), StorageError> {
        Self::refuse()
    }
}
