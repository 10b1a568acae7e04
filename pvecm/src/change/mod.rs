//! Changes of a node and its cluster, one module each.
//!
//! A change is a list of steps: see [`step`]. To add one, write a module with its options and a type
//! that implements [`Change`](step::Change), and name it in `cli::tree` and `cli::dispatch`. `begin` takes
//! the node's lock before the steps run.

pub mod add;
pub mod addnode;
mod apply_conf;
mod begin;
pub mod catch_up;
mod ceph;
pub mod certs;
mod contents;
pub mod create;
pub mod delnode;
mod departure;
mod dependents;
mod diff;
mod ha;
pub mod join;
pub mod keygen;
pub mod leave;
pub mod leftovers;
pub mod link;
pub(crate) mod mark;
mod mentions;
pub mod node;
pub(crate) mod plain;
pub mod probation;
pub(crate) mod proxmox_ve;
pub mod qdevice;
pub mod readd;
pub mod renumber;
pub(crate) mod rotate_keys;
pub mod ssh_keys;
pub mod sshd_options;
pub mod step;
pub mod task;
#[cfg(test)]
mod tests;
pub mod undo;
pub mod unfinished;
pub mod updatecerts;

pub use begin::{begin, begin_unless, need_root, warn_interrupted};
pub(crate) use begin::{node_lock, roll_back};
pub use step::show_plan;
