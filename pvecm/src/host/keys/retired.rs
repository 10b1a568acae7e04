//! Notes which keys and tokens were revoked, so that no restore or merge brings those back.

use pmxcfs_client::restore_rules::keys;
use pmxcfs_core::layout;

use crate::error::CommandResult;
use crate::host::Paths;
use crate::host::files::{self, SECRET};
use crate::host::lock::LockGuard;

/// Retires all that these files of the tree have held, except for the files of the nodes that are `spared`.
pub(crate) fn note(paths: &Paths, names: &[&str], spared: &[String]) -> CommandResult {
    let _lock = LockGuard::take(&paths.locks(), "retired-keys")?;
    let path = paths.pve(layout::RETIRED);
    let text = files::read(&path)?.unwrap_or_default();
    files::replace(&path, &keys::retire(&text, names, spared), SECRET)
}

/// Runs `work`, which removes these files. The first note holds if that is killed; the second also covers a backup that
/// was made in between.
pub(crate) fn by(
    paths: &Paths,
    names: &[&str],
    work: impl FnOnce() -> CommandResult,
) -> CommandResult {
    note(paths, names, &[])?;
    work()?;
    note(paths, names, &[])
}
