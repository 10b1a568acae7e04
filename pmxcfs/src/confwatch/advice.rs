//! Says how to go back to an older `corosync.conf`, whose version the nodes would not take.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _, path::Path};

use corosync_os::text::ShellCommand;
use pmxcfs_core::{
    confwatch::{ConfError, Problem},
    layout::CONF,
    memdb::{Inode, Tree},
};

/// Why `text` was rejected. If a file next to `corosync.conf` has that text, the advice names it.
pub(crate) fn explain(error: &ConfError, text: &[u8], tree: &Tree) -> String {
    let Problem::VersionNotGrown { wanted, .. } = error.problem else {
        return error.to_string();
    };
    let mut names = tree.children(Inode::ROOT).into_iter().flatten();
    let copy = names.find(|(name, _)| tree.file(name).is_some_and(|data| data == text));
    let mount = Path::new("/etc/pve");
    let copy = copy.map_or("FILE".into(), |(name, _)| {
        mount.join(OsStr::from_bytes(name))
    });
    let command = ShellCommand::new("sed")
        .arg(format!("s/config_version:.*/config_version: {wanted}/"))
        .arg(copy);
    let target = mount.join(CONF);
    format!(
        "{error}. To go back to an older file, run: {} >{}",
        command.as_str(),
        target.display()
    )
}
