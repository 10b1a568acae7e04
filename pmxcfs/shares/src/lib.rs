//! Shared services: brings the changes of a directory to its service, on one node at a time.
//!
//! Each module uses only those below it.
//!
//! | module | task |
//! |---|---|
//! | `commands`, `options` | the subcommands, and what they are asked to do |
//! | `plan` | what a deploy will change, and what needs consent; no I/O |
//! | `turn` | when a node takes its turn, and the steps of one |
//! | `view` | the state of all services on all nodes, and their problems |
//! | `host` | all that a turn needs outside its process, which the tests fake; a share as this host has it |
//! | `systemd` | units, checks and probes |
//! | `copy` | the local copy, and the versions behind it |
//! | `source` | where the files of a share come from: a directory in the mount, or a stored revision |
//! | `records` | what the nodes tell each other |
//! | `cluster` | the tree, the members and the locks |
//! | `files` | listings, digests, modes and rules, and calls that stay inside a directory |

mod cluster;
mod commands;
mod copy;
mod files;
mod host;
pub mod options;
mod plan;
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
        deploys::{deploys, deploys_as_json},
        retention::forget_revisions,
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

/// Keeps a line break in a file's name from starting what would look like another message.
fn in_one_line(error: anyhow::Error) -> anyhow::Error {
    match format!("{error:#}") {
        message if message.contains('\n') => anyhow::anyhow!("{}", text::one_line(&message)),
        _ => error,
    }
}

fn say(what: &str) {
    let what = text::one_line(what);
    if cfg!(test) {
        // Only this is captured, and shown if the test fails.
        return eprintln!("pmxcfs: {what}");
    }
    // The rollout matters more than its log.
    text::write(&mut io::stderr(), &format!("pmxcfs: {what}\n")).ok();
}
