//! The commands that show something or serve others, one module each. Those that change something
//! are in [`change`](crate::change).

mod conf;
pub(crate) mod doctor;
pub(crate) mod expected;
pub(crate) mod join_info;
pub(super) mod links;
pub(super) mod login;
pub(super) mod metrics;
pub(crate) mod mtunnel;
pub(crate) mod nextid;
pub(crate) mod nodes;
pub(crate) mod qdevice;
pub(crate) mod quorum;
pub(crate) mod serve;
pub(crate) mod status;
pub(crate) mod token;
pub(super) mod upkeep;
pub(crate) mod wait_quorum;
pub(super) mod watch;

use crate::cluster::version::API_VERSION;
use crate::error::CommandResult;
use crate::host::terminal::output::show;

/// Prints the version of the join API.
///
/// # Errors
/// If the output is closed.
pub(crate) fn apiver() -> CommandResult {
    show(&format!("{API_VERSION}\n"))
}
