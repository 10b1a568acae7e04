//! Removes the keys that a node has shared with its former cluster.

use super::{ca, x509};
use crate::error::CommandResult;
use crate::host::keys::rotation;
use crate::host::keys::token::Tokens;
use crate::host::{Host, files};

/// Keys in the tree with which one can log in, or issue certificates.
const KEYS: [&str; 7] = [
    "priv/authkey.key",
    "authkey.pub",
    "authkey.pub.old",
    "pve-www.key",
    "priv/pve-root-ca.key",
    "priv/pve-root-ca-next.key",
    "priv/pve-root-ca.srl",
];

/// Removes them, so that the next update creates others. An administrator's CA whose key is kept
/// elsewhere stays, and so does the node's certificate: nothing here could replace it.
///
/// # Errors
/// If a file cannot be read or removed.
pub(crate) fn forget(host: &Host) -> CommandResult {
    let paths = &host.paths;
    let authority = x509::bundle(&ca::path(paths)).unwrap_or_default();
    // The key of the cluster's earlier CA may still be there.
    let key = x509::key(&paths.pve("priv/pve-root-ca.key"))?.or_nothing();
    let key = key.ok().flatten();
    let has_key = key.is_some_and(|key| authority.iter().any(|it| x509::is_of(it, &key)));
    let is_elsewhere = !has_key && authority.first().is_some_and(|it| !ca::is_ours(it));
    let mut old = KEYS.map(|key| paths.pve(key)).to_vec();
    if !is_elsewhere {
        old.push(ca::path(paths));
        old.extend(["pve-ssl.key", "pve-ssl.pem"].map(|file| paths.node(host.name.as_str(), file)));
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
