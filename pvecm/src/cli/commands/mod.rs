//! The commands that show something or serve others, one module each. Those that change something
//! are in [`change`](crate::change).

mod conf;
pub mod doctor;
pub mod expected;
pub mod join_info;
pub(super) mod links;
pub(super) mod login;
pub(super) mod metrics;
pub mod mtunnel;
pub mod nextid;
pub mod nodes;
pub mod qdevice;
pub mod quorum;
pub mod serve;
pub mod status;
pub mod token;
pub(super) mod upkeep;
pub mod wait_quorum;
pub(super) mod watch;

use crate::cluster::version::API_VERSION;
use crate::error::CommandResult;
use crate::host::terminal::output::show;

/// Prints the version of the join API.
///
/// # Errors
/// If the output is closed.
pub fn apiver() -> CommandResult {
    show(&format!("{API_VERSION}\n"))
}
