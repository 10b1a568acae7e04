//! Changes of a node and its cluster, one module each.
//!
//! A change is a list of steps: see `step`. To add one, write a module with its options and a type
//! that implements `step::Change`, and name it in `cli::tree` and `cli::dispatch`. `begin` takes
//! the node's lock before the steps run.

pub(crate) mod add;
pub mod addnode;
mod apply_conf;
mod begin;
pub(crate) mod ca;
pub(crate) mod catch_up;
mod ceph;
pub(crate) mod certs;
mod contents;
pub(crate) mod create;
pub(crate) mod delnode;
mod departure;
mod dependents;
mod diff;
mod ha;
mod jobs;
pub(crate) mod join;
pub(crate) mod keygen;
pub(crate) mod leave;
pub(crate) mod leftovers;
pub(crate) mod link;
pub(crate) mod mark;
mod mentions;
pub(crate) mod node;
pub(crate) mod plain;
pub(crate) mod probation;
pub(crate) mod proxmox_ve;
pub(crate) mod qdevice;
pub(crate) mod readd;
pub(crate) mod renumber;
pub(crate) mod rotate_keys;
pub(crate) mod ssh_keys;
pub(crate) mod sshd_options;
mod stall;
pub(crate) mod step;
pub(crate) mod task;
#[cfg(test)]
mod tests;
pub(crate) mod undo;
pub(crate) mod unfinished;
pub(crate) mod updatecerts;

pub(crate) use begin::{begin, begin_unless, need_root, warn_interrupted};
pub(crate) use begin::{node_lock, roll_back};
pub(crate) use step::show_plan;
