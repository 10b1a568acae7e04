//! Retires the keys of a rotation. Some are only removed, such as those of removed nodes, so nothing else shows that.

use pmxcfs_core::layout::{self, ClusterKey, NODE_CERTIFICATES, NODE_KEYS, TOKENS};

use super::cert::{self, rollover};
use super::retired;
use crate::error::CommandResult;
use crate::host::Host;

/// Whether a key belongs to the cluster CA.
fn is_of_authority(key: ClusterKey) -> bool {
    match key {
        ClusterKey::CaCertificate | ClusterKey::Ca | ClusterKey::NextCa => true,
        ClusterKey::Ticket
        | ClusterKey::TicketPublic
        | ClusterKey::OldTicketPublic
        | ClusterKey::Csrf => false,
    }
}

/// A rotation calls this at its start, and again at its end, for the backups in between.
pub(crate) fn retire(host: &Host) -> CommandResult {
    let replaces_ca = rollover::is_possible(host)?;
    let keys = layout::cluster_keys().filter(|(_, key)| replaces_ca || !is_of_authority(*key));
    let mut names = Vec::from_iter(keys.map(|(path, _)| path));
    names.extend([TOKENS, NODE_KEYS, NODE_CERTIFICATES]);
    retired::note(&host.paths, &names, &cert::certified_elsewhere(host)?)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use corosync_client::testing::answers::{check_paths, words};
    use pmxcfs_client::restore_rules::ledger;
    use pmxcfs_core::layout::RETIRED;

    use super::*;
    use crate::host::files;
    use crate::host::test_node::TestNode;

    #[test]
    fn paths_have_their_recorded_answers() {
        let node = TestNode::mounted(&["etc/pve/priv/lock"]);
        cert::tests::install(&node, Duration::from_secs(1_900_000_000));
        retire(&node).unwrap();
        let noted = ledger::numbers(&files::read(&node.paths.pve(RETIRED)).unwrap().unwrap());
        check_paths("rotation", |path| {
            let name = path.replace("nodes/n1/", "nodes/*/");
            words(&[
                ("retired", noted.contains_key(&name)),
                (
                    "of-ca",
                    layout::cluster_keys().any(|it| it.0 == path && is_of_authority(it.1)),
                ),
            ])
        });
    }
}
