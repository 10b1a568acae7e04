//! The configuration database: replicated by the core, or that of a standalone node.

mod local;

pub use local::LocalDb;
pub use pmxcfs_core::dcdb::*;
