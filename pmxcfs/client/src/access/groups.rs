//! The numbers that this host has for groups.

use std::io;

use nix::unistd::Group;

/// Asks the host for the number of a group. May block for any time.
///
/// # Errors
/// If the name service fails; a group that it does not know is `None`.
pub fn find_group(name: &str) -> io::Result<Option<u32>> {
    match fixed_group(name) {
        Some(id) => Ok(Some(id)),
        None => Ok(Group::from_name(name)?.map(|group| group.gid.as_raw())),
    }
}

/// The number of a group that needs no lookup.
pub fn fixed_group(name: &str) -> Option<u32> {
    name.parse().ok().or((name == "root").then_some(0))
}
