//! Whose tree survives: where a tree comes from, which one leads, and what a returning node brings.

pub(super) mod election;
pub(super) mod ledger;
pub(super) mod offline;
pub(super) mod returning;
mod spans;
