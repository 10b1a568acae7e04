//! The checks of a `corosync.conf` that need more than its text.
//!
//! - `here` resolves its names and reads its key files on this machine.
//! - `split` refuses a file that drops nodes which could have quorum; it asks the running Corosync.
//! - `rejection` looks up why the daemon has rejected a file.
//! - `example` recognizes the file that Debian's package installs.

mod example;
mod here;
mod rejection;
mod split;

pub use self::{
    example::{advice_on_example, is_example},
    here::check_here,
    rejection::with_reason,
    split::check_split,
};

/// The configuration that Corosync on this host runs with.
pub const HOST_FILE: &str = "/etc/corosync/corosync.conf";
