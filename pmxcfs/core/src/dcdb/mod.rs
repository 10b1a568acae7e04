//! The replicated configuration database: orders, applies, stores and shows changes.

pub mod arrival;
mod author;
mod backend;
mod chain;
pub mod commit;
mod event;
pub mod guard;
mod lineage;
mod participant;
mod published;
mod replica;
mod session;
mod storage;
mod sync_schedule;
mod update;

pub use author::{Author, Caller};
pub use backend::wait_for;
pub use backend::{Applied, Backend, Done, Observer, ProposeError, Step};
pub use lineage::{
    ledger::{after_repair, earlier_content, for_copy},
    offline::offline_storage,
};
pub use published::Published;
pub use replica::{Effect, Replica};
pub use storage::{BusyTimeout, Closed, LedgerEdit, LedgerRow, Storage, StorageError, Syncer};
pub use sync_schedule::SyncSchedule;
