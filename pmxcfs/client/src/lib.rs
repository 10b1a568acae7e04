//! What any program needs to use a node of `pmxcfs`: its mount, its sockets and its locks. Needs neither SQLite nor FUSE.
//!
//! | module | task |
//! |---|---|
//! | [`mount`], [`members`], [`guests`], [`typed_paths`] | reading and changing the mounted tree |
//! | [`lock`] | locks of the whole cluster |
//! | [`runtime`], [`report`], [`watch`], [`stop_waiting`] | the daemon's run-time directory, its report, and the protocols of its sockets |
//! | [`access`] | who may read which file |
//! | [`restore_rules`] | what happens to old content that is written into a tree |
//! | [`revisions`] | where the files of a deploy are stored |
//! | [`ssh_keys`], [`root_keys`] | `authorized_keys`, and what a change of it does |
//! | [`conf_check`], [`corosync`] | checks of `corosync.conf` that ask this host and its Corosync |
//! | [`address`], [`settings`] | the name, address and options of this host |
//! | [`systemctl`] | requests to systemd |
//! | [`commands`] | the names of the commands of both programs |
//! | [`clock`], [`files`], [`messages`] | helpers for time, for the host's files and for standard error |

pub mod access;
pub mod address;
pub mod clock;
pub mod commands;
pub mod conf_check;
pub mod corosync;
pub mod files;
pub mod guests;
pub mod lock;
pub mod members;
pub mod messages;
pub mod mount;
pub mod report;
pub mod restore_rules;
pub mod revisions;
pub mod root_keys;
pub mod runtime;
pub mod settings;
pub mod ssh_keys;
pub mod stop_waiting;
pub mod systemctl;
#[cfg(test)]
#[path = "../../core/src/test_support.rs"]
#[allow(dead_code, reason = "the tests of the core use the rest")]
mod test_support;
pub mod typed_paths;
pub mod watch;

// For `test_support`.
#[cfg(test)]
use pmxcfs_core::memdb;
