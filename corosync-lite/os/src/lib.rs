//! What the programs of this workspace need from the operating system. Knows nothing of clusters.

pub mod background;
#[cfg(feature = "output")]
pub mod cli;
pub mod clock;
pub mod file;
pub mod file_locks;
#[cfg(feature = "output")]
pub mod journal_lines;
pub mod limits;
pub mod locks;
pub mod log_limit;
#[cfg(feature = "output")]
pub mod memory;
pub mod net;
pub mod readiness;
pub mod scrapes;
mod sys;
pub mod system_log;
pub mod text;
pub mod watchdog;
