//! Locks without poisoning. The programs abort on a panic, so it only concerns tests.

use std::sync::{LockResult, PoisonError};

/// The result of taking a lock.
pub trait Unpoisoned<T> {
    /// The guard, even if another thread has panicked while it held the lock.
    fn unpoisoned(self) -> T;
}

impl<T> Unpoisoned<T> for LockResult<T> {
    fn unpoisoned(self) -> T {
        self.unwrap_or_else(PoisonError::into_inner)
    }
}
