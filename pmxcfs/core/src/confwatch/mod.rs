//! The rules for `corosync.conf` on which all nodes must agree.

mod check;
mod version;

pub use self::check::{ConfError, Problem, check, check_on};
pub use self::version::{config_version, with_version};

/// Name of the file in the root of the tree.
pub const TREE_NAME: &str = "corosync.conf";
