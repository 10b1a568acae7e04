//! The rules for `corosync.conf` on which all nodes must agree.

mod check;
mod split;
mod version;

pub use self::check::{ConfError, Problem, check, check_draft, check_on, is_encrypted};
pub use self::split::{Partition, Split, check_split, dropped_nodes, listed_nodes};
pub use self::version::{config_version, with_version};
