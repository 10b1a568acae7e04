//! Notes which files have held keys that are retired, so that no restore or merge brings those back.

use pmxcfs_client::restore_rules::keys;
use pmxcfs_core::layout::{self, ClusterKey};

use crate::error::CommandResult;
use crate::host::Paths;
use crate::host::files::{self, SECRET};
use crate::host::lock::LockGuard;

/// Whether a key belongs to the cluster CA.
pub(crate) fn is_of_authority(key: ClusterKey) -> bool {
    match key {
        ClusterKey::CaCertificate | ClusterKey::Ca | ClusterKey::NextCa => true,
        ClusterKey::Ticket
        | ClusterKey::TicketPublic
        | ClusterKey::OldTicketPublic
        | ClusterKey::Csrf => false,
    }
}

/// The files of the cluster CA.
pub(crate) fn authority() -> Vec<&'static str> {
    let keys = layout::cluster_keys().filter(|(_, key)| is_of_authority(*key));
    keys.map(|(path, _)| path).collect()
}

/// Retires all that these files of the tree have held, except for the files of the nodes that are `spared`.
pub(crate) fn note(paths: &Paths, names: &[&str], spared: &[String]) -> CommandResult {
    let _lock = LockGuard::take(&paths.locks(), "retired-keys")?;
    let path = paths.pve(layout::RETIRED);
    let text = files::read(&path)?.unwrap_or_default();
    files::replace(&path, &keys::retire(&text, names, spared), SECRET)
}

/// Runs `work`, which replaces or removes these files. The first note holds if that is killed; the second also covers
/// a backup that was made in between.
pub(crate) fn by<T>(
    paths: &Paths,
    names: &[&str],
    spared: &[String],
    work: impl FnOnce() -> CommandResult<T>,
) -> CommandResult<T> {
    note(paths, names, spared)?;
    let done = work()?;
    note(paths, names, spared).map(|()| done)
}
