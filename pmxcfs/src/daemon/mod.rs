//! The daemon: startup, service and shutdown.

pub mod cli;
mod commands;
pub mod logging;
mod mount_commands;
mod own_address;
pub mod settings;
mod signals;
mod start;
mod syslog;
mod texts;

pub use commands::{
    Command, ConflictAction, HistoryAction, Mountpoint, Named, Replace, RestoreTo, Side,
    WatchOptions,
};
pub(crate) use commands::{Forgetting, MergeConflicts, Reading};
pub(crate) use mount_commands::{AccessAction, LockOptions, MountCommand, RolloutOptions};
pub use start::run;
pub use texts::Texts;

#[doc(hidden)]
pub use crate::released::in_daemon::*;
