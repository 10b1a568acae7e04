//! Removes the keys that a node has shared with its former cluster.

use pmxcfs_core::layout::{self, ClusterKey};

use super::{ca, x509};
use crate::error::CommandResult;
use crate::host::keys::rotation;
use crate::host::keys::token::Tokens;
use crate::host::lock::{AUTHORITY, LockGuard};
use crate::host::{Host, files};

/// Whether a key goes in any case: one can log in with it, or issue certificates.
fn is_always_removed(key: ClusterKey) -> bool {
    match key {
        ClusterKey::Ticket
        | ClusterKey::TicketPublic
        | ClusterKey::OldTicketPublic
        | ClusterKey::Csrf
        | ClusterKey::Ca
        | ClusterKey::NextCa => true,
        ClusterKey::CaCertificate => false,
    }
}

/// Removes the shared keys, so that the next update creates others. An administrator's CA whose key is kept
/// elsewhere stays, and so does the node's certificate: nothing here could replace it.
///
/// # Errors
/// If a file cannot be read or removed.
pub(crate) fn forget(host: &Host) -> CommandResult {
    let paths = &host.paths;
    let _lock = LockGuard::take(&paths.locks(), AUTHORITY)?;
    let authority = x509::bundle(&ca::path(paths)).unwrap_or_default();
    // The key of the cluster's earlier CA may still be there.
    let key = x509::key(&paths.pve(layout::CA_KEY))?.or_nothing();
    let key = key.ok().flatten();
    let has_key = key.is_some_and(|key| authority.iter().any(|it| x509::is_of(it, &key)));
    let is_elsewhere = !has_key && authority.first().is_some_and(|it| !ca::is_ours(it));
    let keys = layout::cluster_keys().filter(|(_, key)| is_always_removed(*key));
    let mut old = Vec::from_iter(keys.map(|(path, _)| paths.pve(path)));
    old.push(paths.pve(layout::CA_SERIAL));
    if !is_elsewhere {
        old.push(ca::path(paths));
        let own = [layout::node::KEY, layout::node::CERTIFICATE];
        old.extend(own.map(|file| paths.node(host.name.as_str(), file)));
    }
    old.extend(Tokens::new(paths).files(None)?);
    old.push(rotation::path(paths));
    old.iter().try_for_each(|path| files::remove(path))
}

#[cfg(test)]
mod tests {
    use corosync_client::testing::answers::{check_paths, words};

    use super::*;
    use crate::host::test_node::TestNode;

    #[test]
    fn paths_have_their_recorded_answers() {
        check_paths("leaving", |path| {
            let node = TestNode::new("n1", &[]);
            node.write(&format!("etc/pve/{path}"), "text");
            words(&[(
                "removed",
                forget(&node).is_ok() && !node.paths.pve(path).exists(),
            )])
        });
    }
}
