//! Shared services: brings the changes of a directory to its service, on one node at a time.
//!
//! | module | task |
//! |---|---|
//! | `share` | `pmxcfs share` and `unshare` |
//! | `deploy`, `last_deploy`, `conclusion` | `pmxcfs deploy`, its record, and what ends it |
//! | `source`, `revision` | the files of a share: a directory in the mount, or a stored revision |
//! | `view`, `shares` | the state of all services on all nodes; `pmxcfs shares` |
//! | `rollout`, `agent`, `turn` | `pmxcfs rollout`, the program of `pmxcfs-watch@`: its loop, its decisions, and the steps of a turn |
//! | `host`, `systemd`, `cluster`, `time` | what a turn needs outside its process, behind traits that the tests fake |
//! | `confirm`, `knock` | whether new files have cut this node off, from the cluster or from SSH |
//! | `plan`, `partners` | when this node takes its turn, and which shares join it |
//! | `local`, `group` | a share as this host has it, and those with units in common |
//! | `record`, `members`, `turn_locks` | what the nodes tell each other, who they are, and the locks |
//! | `undo` | what to undo after a failure |
//! | `options` | what the commands are asked to do |
//! | `settings` | how this host shares a service |
//! | `copy`, `mirror`, `restricted_copy`, `access`, `files` | the local copy, its group and mode, and the digest |
//! | `place`, `directory`, `walk` | where a copy may be, and calls that stay inside it |
//! | `service`, `hook`, `unit`, `systemctl` | checking, reloading and probing |

mod access;
mod agent;
mod cluster;
mod conclusion;
mod confirm;
mod copy;
mod deploy;
mod directory;
mod files;
mod group;
mod hook;
mod host;
mod knock;
mod last_deploy;
mod local;
mod members;
mod mirror;
pub mod options;
mod partners;
mod place;
mod plan;
mod record;
mod restricted_copy;
mod revision;
mod rollout;
mod service;
mod settings;
mod share;
mod shares;
mod source;
mod systemctl;
mod systemd;
#[cfg(test)]
mod tests;
mod time;
mod turn;
mod turn_locks;
mod undo;
mod unit;
mod view;
mod walk;

use std::io;

use corosync_os::text;

pub use self::view::{ServiceProblem, service_problems, shared_services};
pub use self::{
    deploy::deploy,
    rollout::run,
    settings::has_copy,
    share::{share, unshare},
    shares::shares,
};

fn say(what: &str) {
    if cfg!(test) {
        // Only this is captured, and shown if the test fails.
        return eprintln!("pmxcfs: {what}");
    }
    // The rollout matters more than its log.
    text::write(&mut io::stderr(), &format!("pmxcfs: {what}\n")).ok();
}
