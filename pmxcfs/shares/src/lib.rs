//! Shared services: brings the changes of a directory to its service, on one node at a time.
//!
//! Each module uses only those below it.
//!
//! | module | task |
//! |---|---|
//! | `commands`, `options` | the subcommands, and what they are asked to do |
//! | `turn` | when a node takes its turn, and the steps of one |
//! | `view` | the state of all services on all nodes, and their problems |
//! | `host` | all that a turn needs outside its process, which the tests fake; a share as this host has it |
//! | `systemd` | units, checks and probes |
//! | `copy` | the local copy, and the versions behind it |
//! | `source` | where the files of a share come from: a directory in the mount, or a stored revision |
//! | `records` | what the nodes tell each other |
//! | `cluster` | the tree, the members and the locks |
//! | `files` | listings, digests and modes, and calls that stay inside a directory |

mod cluster;
mod commands;
mod copy;
mod files;
mod host;
pub mod options;
mod records;
mod source;
mod systemd;
#[cfg(test)]
mod tests;
mod turn;
mod view;

use std::io;

use corosync_os::text;

pub use self::{
    commands::{
        deploy::deploy,
        rollout::run,
        share::{share, unshare},
        shares::shares,
    },
    host::settings::has_copy,
    view::{
        problems::{ServiceProblem, service_problems},
        shared_services,
    },
};

fn say(what: &str) {
    if cfg!(test) {
        // Only this is captured, and shown if the test fails.
        return eprintln!("pmxcfs: {what}");
    }
    // The rollout matters more than its log.
    text::write(&mut io::stderr(), &format!("pmxcfs: {what}\n")).ok();
}
