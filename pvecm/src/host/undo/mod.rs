//! Reversible changes: a [`transaction`] records in the [`journal`] how each one is undone, and
//! [`rollback`] does that.

pub(crate) mod journal;
pub(crate) mod rollback;
pub(crate) mod transaction;
