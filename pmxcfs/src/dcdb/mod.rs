//! The replicated configuration database: orders, applies, stores and publishes changes.

mod author;
mod backend;
pub mod commit;
mod election;
pub mod guard;
mod ledger;
mod lineage;
mod local;
mod offline;
mod participant;
mod published;
mod replica;
mod returning;
mod session;
pub(crate) mod shown;
mod storage;
mod update;

pub use author::{Author, Caller};
pub(crate) use backend::wait_for;
pub use backend::{Applied, Backend, Done, Observer, ProposeError, Step};
pub use ledger::after_repair;
pub use local::LocalDb;
pub use offline::offline_storage;
pub use published::Published;
pub use replica::{Effect, Replica};
pub use storage::{BusyTimeout, Closed, LedgerEdit, LedgerRow, Storage, StorageError, Syncer};

#[doc(hidden)]
pub use crate::released::in_dcdb::*;
