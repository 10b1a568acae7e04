//! Reversible changes: a [`transaction`] records in the [`journal`] how each one is undone, and
//! [`rollback`] does that.

pub mod journal;
pub mod rollback;
pub mod transaction;
