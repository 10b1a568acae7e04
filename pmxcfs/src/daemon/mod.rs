//! The daemon: startup, service and shutdown.
//!
//! These details differ from the C daemon on purpose:
//!
//! - It changes to `/`, so it does not keep its working directory busy.
//! - It logs its own process ID, where the C daemon first logs that of a process that has exited.
//! - It stops at once, or within seconds if changes are pending. The C daemon takes about 2 s, and
//!   hangs if a timer tick is lost.
//! - It has `--version`, and options for paths, group and threads, with upstream's defaults.
//! - It does not import a `corosync.conf` over 1 MiB, which the C daemon imports as an empty file.
//! - It warns if the host has a `corosync.conf` and the database has none, which the C daemon ignores.
//!   If nothing was written to the tree yet, it imports that file at the next start.

pub mod logging;
mod own_address;
pub mod settings;
mod signals;
mod start;
mod syslog;
mod texts;

pub use start::run;
