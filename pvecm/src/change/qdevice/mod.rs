//! `qdevice`: an external vote, from a `corosync-qnetd` server outside the cluster.
//!
//! | module | owns |
//! |---|---|
//! | `setup`, `remove` | the two changes of the cluster |
//! | `repair` | the certificate and service of this node |
//! | `server` | the server, over SSH |
//! | `nodes` | the certificates and services of the nodes |
//! | `task` | what is done on a node, over SSH or its API |
//! | `checks` | checks of the nodes before anything changes |

mod checks;
mod nodes;
mod remove;
mod repair;
mod server;
mod setup;
mod task;

use std::time::Duration;

use clap::Args;

pub(crate) use nodes::DepartingNode;
#[cfg(test)]
pub(crate) use remove::make as take_away;
pub(crate) use remove::remove;
pub(crate) use repair::install;
pub(crate) use repair::repair;
#[cfg(test)]
pub(crate) use setup::make;
pub(crate) use setup::{Setup, setup};
pub(crate) use task::{On, Task};

/// How long the server may take to give its vote to all nodes.
const VOTE: Duration = Duration::from_secs(45);

/// `qdevice remove` and `qdevice repair`.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct DryRun {
    /// Print the steps without changing anything
    #[arg(long)]
    pub dry_run: bool,
}
